# SPDX-License-Identifier: GPL-2.0-or-later
"""An installation by pip gives a cluster that fails over. Other tests use the deb."""

from __future__ import annotations

import contextlib

import pytest

import dovecot_site
from bare_machines import drill, let_in, machines, set_up_unattended
from dovecot_site import PASSWORD
from mailserver.recipe import DOVECOT
from pip_install import ALL_START, INSTALL, PIP, VENV, install
from twonode import package
from whole_sites import sh, succeeds, wait_for_pair

pytestmark = pytest.mark.weekly     # test_journey_bluemind installs the wheel

USER = "anna@town.example"

FILES = r"""
find usr -type f \( -path '*mailha*' -o -name 'fence_*' -newer /opt/mailha/pyvenv.cfg \) \
    -printf '%p %m\n' | sort"""


@contextlib.contextmanager
def without_package():
    """Yield two machines that have pip and Dovecot, and not mailha."""
    with machines("p", dovecot_site.package_defaults, disks={"mail": 128}, layers=(DOVECOT, PIP)
                  ) as lab:
        for node in lab.plan.nodes:
            sh(lab, node, f"dpkg --purge {' '.join(package.NAMES)}; {VENV}")
        yield lab


def test_installation_from_git_fails_over(image):
    with without_package() as lab:
        for node in lab.plan.nodes:
            install(lab, node, f"{INSTALL['git']}\n/opt/mailha/bin/mailha install")
        lab.execute("alice", ["sh", "-eux"], input=dovecot_site.VIRTUAL, timeout=120)
        let_in(lab)
        assert set_up_unattended(lab).returncode == 0
        assert "/opt/mailha" not in sh(lab, "alice", "findmnt --list")
        drill(lab, USER, PASSWORD)
        wait_for_pair(lab)

        # pip deletes the package before it installs it again.
        before = sh(lab, "bob", "pgrep -x dovecot")
        install(lab, "bob", f"""
            /opt/mailha/bin/pip uninstall --yes mailha
            {ALL_START}
            /opt/mailha/bin/pip install /root/mailha; /opt/mailha/bin/mailha install
            if /opt/mailha/bin/mailha install --undo; then exit 1; fi""")
        assert sh(lab, "bob", "pgrep -x dovecot") == before
        sh(lab, "bob", ALL_START)


def test_installation_has_the_files_of_make_install_and_can_be_undone(image):
    with without_package() as lab:
        install(lab, "alice", "/opt/mailha/bin/pip install /root/mailha")
        sh(lab, "alice", "/opt/mailha/bin/mailha install")
        current = sh(lab, "alice", "/opt/mailha/bin/python -c 'import mailha; "
                                   "print(mailha.__version__)'")
        install(lab, "alice", "make -s -C /root/mailha install DESTDIR=/root/made")
        assert sh(lab, "alice", f"cd /root/made; {FILES}") == sh(lab, "alice", f"cd /; {FILES}")
        assert sh(lab, "alice", ALL_START).split() == ["mailha", *current.split()]
        assert not sh(lab, "alice", "find /usr /etc -lname '/opt/mailha/*'").strip()

        assert not succeeds(lab, "alice", "mailha install")     # this is the copy in /usr
        sh(lab, "alice", "/opt/mailha/bin/mailha install --undo")
        assert not sh(lab, "alice", "find /usr -type f -path '*mailha*'").strip()
