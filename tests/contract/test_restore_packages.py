# SPDX-License-Identifier: GPL-2.0-or-later
"""The versions that a fresh machine gets from a backup, with the real apt."""

import json
import os
import re

import pytest

from twonode import image
from twonode.bare import BareSandbox

SAVED = "2.3.21-1~bpo12+1"
NAMES = ("dovecot-core", "dovecot-imapd", "libmail")

REPOSITORIES = r"""
rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*
offer() {    # SUITE VERSION NOT-AUTOMATIC
    mkdir -p /srv/$1 /tmp/p/DEBIAN; cd /srv/$1
    for line in "libmail dpkg" "dovecot-core libmail(>=$2)" "dovecot-imapd dovecot-core(=$2)"; do
        printf 'Package: %s\nDepends: %s\n' $line >/tmp/p/DEBIAN/control
        printf 'Version: %s\nArchitecture: all\nMaintainer: root\nDescription: x\n' $2 \
            >>/tmp/p/DEBIAN/control
        file=${line% *}.deb; dpkg-deb -b /tmp/p $file >/dev/null
        { cat /tmp/p/DEBIAN/control; echo Filename: ./$file; stat -c 'Size: %s' $file
          printf 'SHA256: %.64s\n\n' "$(sha256sum $file)"; } >>Packages
    done
    printf 'Suite: %s\nDate: Sat, 01 Jan 2000 00:00:00 UTC\nNotAutomatic: %s\n' $1 $3 >Release
    printf 'SHA256:\n %.64s %s Packages\n' "$(sha256sum Packages)" $(stat -c %s Packages) >>Release
    echo "deb [trusted=yes] file:/srv/$1 ./" >>/etc/apt/sources.list
}
echo '#!/bin/sh
dpkg-query -W dovecot-core | cut -f 2 | cut -d - -f 1' >/usr/sbin/dovecot
chmod +x /usr/sbin/dovecot
offer bookworm 2.3.19-1 no; offer next 2.4.1-1 yes; dpkg -i /srv/bookworm/libmail.deb
"""

# The steps of a restore that concern the packages. The backup is this machine, with Dovecot.
PROGRAM = f"""
import json, sys, types
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.services import contents, release
from mailha.steps import packages
from mailha.tasks.description import Description
from mailha.tasks.restore import extracted, record, software

machine, saved = Machine(), object.__new__(extracted.ExtractedBackup)
saved.directory, saved.files, saved.ignored = "", machine, ["iputils-ping"]
saved.site, saved.facts = contents.Contents(), Description("", 0, [], {{"/srv": ""}})
saved.facts.needed = ["dovecot-core", "dovecot-imapd"]
release.write(machine, "/srv", release.Record("dovecot", Version("2.3.21"), "alice", 0), 60)
if "described" in sys.argv:
    saved.facts.software = packages.list_software(machine, [])
    for name in {NAMES}:
        package = dict(version="{SAVED}", source=name, kind="site", automatic=name == "libmail")
        saved.facts.software["packages"][name] = package
planned = record.RestoreRecord("", "", [], "")
notes = list(software.plan(machine, saved, planned))
software.install(machine, saved, planned)
try:
    saved.newer_products(machine)
except errors.Failed as error:
    notes.append(str(error))
print(json.dumps(notes))
"""


@pytest.fixture
def sh(checkout_layer):
    """Runs a script on a fresh machine, and returns its output."""
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    with BareSandbox(image.ensure("bookworm"), layers=[checkout_layer]) as sandbox:

        def run(script):
            result = sandbox.run(["sh", "-ec", script], timeout=600)
            assert result.returncode == 0, result.stdout + result.stderr
            return result.stdout.strip()

        sandbox.run(["tee", "/root/program"], input=PROGRAM, timeout=60)
        yield run


def restore(sh, *arguments):
    return " ".join(json.loads(sh(" ".join(["python3 /root/program", *arguments]))))


def versions(sh):
    return sh(f"dpkg-query -Wf '${{Version}} ' {' '.join(NAMES)}").split()


@pytest.mark.parametrize("offered", [SAVED, "2.3.22-1~bpo12+1"])
def test_package_from_the_backports_comes_back_without_a_hold(sh, offered):
    sh(f"{REPOSITORIES} offer bookworm-backports {offered} yes")
    assert "warning" not in restore(sh, "described")
    assert versions(sh) == [offered] * 3 and sh("apt-mark showhold") == ""


def test_next_debian_does_not_replace_backports_that_are_gone(sh):
    sh(REPOSITORIES)
    assert "in an older version" in restore(sh, "described")
    assert versions(sh) == ["2.3.19-1"] * 3


def test_remedy_for_too_old_a_mail_server_works(sh):
    sh(f"{REPOSITORIES} offer bookworm-backports {SAVED} yes")
    [command] = re.findall(r"'(apt install.*?)'", restore(sh))
    sh(f"{command} --yes")
    assert "update Dovecot" not in restore(sh) and versions(sh) == [SAVED] * 3
