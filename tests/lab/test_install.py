# SPDX-License-Identifier: GPL-2.0-or-later
"""Each way to install mailha with pip gives a cluster that fails over. Other tests use the deb."""

from __future__ import annotations

import contextlib

import pytest

import dovecot_site
from bare_machines import drill, let_in, machines, set_up_unattended
from dovecot_site import PASSWORD
from mailserver.recipe import DOVECOT
from twonode import layer, package
from whole_sites import sh, succeeds, wait_for_pair

pytestmark = pytest.mark.matrix

USER = "anna@town.example"

PIP = layer.Recipe("pip", ("git", "python3-venv", "python3-build", "make", "python3-setuptools-whl",
                           "python3-wheel-whl"))

# The nodes reach no index. Debian has the build requirements as wheels, and lxml as a package.
OFFLINE = "export PIP_NO_INDEX=1 PIP_FIND_LINKS=/usr/share/python-wheels"

VENV = "python3 -m venv --system-site-packages /opt/mailha"

BUILD = "python3 -m build --outdir /root/dist /root/mailha >/dev/null"

INSTALL = {
    "wheel": f"{BUILD}; /opt/mailha/bin/pip install /root/dist/*.whl",
    "sdist": f"{BUILD} --sdist; /opt/mailha/bin/pip install /root/dist/*.tar.gz",
    "git": """
        cd /root/mailha; git init -q; git add .
        git -c user.name=root -c user.email=root@localhost commit -qm release; cd /
        /opt/mailha/bin/pip install 'mailha[ipmi] @ git+file://localhost/root/mailha'"""}

RELEASE = "7455e9c"

AS_IN_ITS_MANUAL = """
/opt/mailha/bin/pip install /root/mailha
ln -s /opt/mailha/lib/ocf/resource.d/mailha /usr/lib/ocf/resource.d/
ln -s /opt/mailha/bin/mailha* /opt/mailha/bin/fence_* /usr/sbin/
ln -s /opt/mailha/share/doc/mailha /usr/share/doc/; cp -rs /opt/mailha/share/man /usr/local/share/
systemctl link /opt/mailha/lib/systemd/system/*.service
"""

ALL_START = """
for agent in $(crm_resource --list-agents ocf:mailha); do
    crm_resource --show-metadata ocf:mailha:$agent >/dev/null
done
OCF_RESOURCE_INSTANCE=none /usr/lib/ocf/resource.d/mailha/fencing-guard monitor || [ $? = 7 ]
stonith_admin --metadata --agent fence_ipmi | grep -q 'name="fence_ipmi"'
systemctl cat mailha-sync@.service >/dev/null
mailha --version
"""

FILES = r"""
find usr -type f \( -path '*mailha*' -o -name 'fence_*' -newer /opt/mailha/pyvenv.cfg \) \
    -printf '%p %m\n' | sort"""


@contextlib.contextmanager
def without_package():
    """Yield two machines that have pip and Dovecot, and not mailha."""
    with machines("p", dovecot_site.package_defaults, disks={"mail": 128}, layers=(DOVECOT, PIP)
                  ) as lab:
        for node in lab.plan.nodes:
            sh(lab, node, f"dpkg --purge mailha; {VENV}")
        yield lab


def install(lab, node, script, sources=None):
    """Run a script that installs from /root/mailha, and delete the sources afterwards."""
    lab.execute(node, ["tar", "-C", "/root", "-xf", "-"], input=sources or package.sources(),
                timeout=60)
    lab.execute(node, ["sh", "-euc", f"{OFFLINE}\n{script}\nrm -rf /root/mailha /root/dist"],
                timeout=900)


@pytest.mark.parametrize("form", INSTALL)
def test_installation_by_pip_fails_over(image, form):
    with without_package() as lab:
        for node in lab.plan.nodes:
            install(lab, node, f"{INSTALL[form]}\n/opt/mailha/bin/mailha install")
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


def test_links_of_an_earlier_release_survive_the_update(image):
    with without_package() as lab:
        install(lab, "alice", AS_IN_ITS_MANUAL, package.sources_of(RELEASE))
        assert sh(lab, "alice", "mailha --version").split() == ["mailha", "0.2.0"]

        # The command of that manual. Without an index, lxml cannot be reinstalled.
        install(lab, "alice", "/opt/mailha/bin/pip install --force-reinstall --no-deps ~/mailha")
        current = sh(lab, "alice", "/opt/mailha/bin/python -c 'import mailha; "
                                   "print(mailha.__version__)'")
        assert sh(lab, "alice", ALL_START).split() == ["mailha", *current.split()]

        sh(lab, "alice", "mailha install")
        install(lab, "alice", "make -s -C /root/mailha install DESTDIR=/root/made")
        assert sh(lab, "alice", f"cd /root/made; {FILES}") == sh(lab, "alice", f"cd /; {FILES}")
        assert sh(lab, "alice", ALL_START).split() == ["mailha", *current.split()]
        assert not sh(lab, "alice", "find /usr /etc -lname '/opt/mailha/*'").strip()

        assert not succeeds(lab, "alice", "mailha install")     # this is the copy in /usr
        sh(lab, "alice", "/opt/mailha/bin/mailha install --undo")
        assert not sh(lab, "alice", "find /usr -type f -path '*mailha*'").strip()
