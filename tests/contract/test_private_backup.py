# SPDX-License-Identifier: GPL-2.0-or-later
"""The manual's commands that make and extract a backup show other users no private file."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest
from test_restore_advice import FUNCTIONS, START, SUITE

from mailha.site.backup import programs
from mailserver.recipe import DOVECOT
from twonode import image, layer
from twonode.bare import BareSandbox

DOCS = Path(__file__).resolve().parents[2] / "docs"

SITE = """
chmod 700 /root; echo secret >/root/dump.sh; mkdir -p /mnt/backup /var/backups
mailha() { shift 2; (umask 077; "$@" /root/dump.sh /var/vmail); }
reads() { runuser -u "$1" -- test -r "$2"; }
"""
"""Only /root protects the script. The stand-in appends the paths, as `mailha backup` does."""


@pytest.fixture(scope="module")
def sh():
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    with BareSandbox(image.ensure(SUITE), layers=[layer.ensure(SUITE, DOVECOT, print)]) as sandbox:

        def run(script):
            result = sandbox.run(["sh", "-ec", FUNCTIONS + SITE + script], timeout=300)
            assert result.returncode == 0, result.stderr
            return result.stdout

        run(START.replace("FIELDS", "") + "save INBOX old")
        yield run


def documented(page, word):
    blocks = re.findall(r"```sh\n(.*?)```", (DOCS / page).read_text(), re.DOTALL)
    [block] = [block for block in blocks if word in block]
    return block


def test_extracted_backup_is_private_and_gives_a_mailbox_back(sh):
    sh("mailha backup -- tar -cf /mnt/backup/mail.tar")
    sh(documented("restore.md", "tar --extract"))
    sh("cd /var/backups/restore; test -f root/dump.sh; ! reads nobody $PWD/root/dump.sh")
    before = sh("ls /var/tmp")
    sh(documented("restore.md", "Restored all"))
    assert sh("doveadm fetch $anna hdr.subject mailbox 'Restored*'").strip() == "hdr.subject: old"
    assert sh("ls /var/tmp") == before


def test_copy_by_rsync_is_private_and_keeps_its_paths_and_modes(sh):
    sh(documented("backup.md", "rsync -a"))
    modes = "stat -c '%n %a %u' root root/dump.sh var var/vmail var/vmail/anna/Maildir"
    assert sh(f"cd /mnt/backup/mail; {modes}") == sh(f"cd /; {modes}")
    sh("! reads nobody /mnt/backup/mail/root/dump.sh")


def test_only_the_named_group_can_fetch_an_archive(sh):
    sh(documented("backup.md", "umask 027"))
    sh("reads backup /mnt/backup/fetched/mail.tar; ! reads nobody /mnt/backup/fetched/mail.tar")


WHILE_MAIL_ARRIVES = r"""
# Repeat the program until it has seen a change. Print its exit code and its command.
mailha() {
    shift 2; touch /run/arriving; code=0
    (cd /var/vmail/anna/Maildir; number=0
     while [ -e /run/arriving ]; do
         echo x >new/arrived$((number += 1)); rm -f new/arrived$((number - 1))
     done; rm -f new/arrived*) &
    until [ $code != 0 ]; do "$@" /var/vmail || code=$?; done
    rm /run/arriving; wait
    printf '%s\n' $code "$@"
}
"""


@pytest.mark.weekly
def test_backup_counts_as_a_success_while_messages_arrive_and_leave(sh):
    [tar] = re.findall(r"(?m)^    (mailha backup -- .*)", (DOCS / "backup.md").read_text())
    for script in tar, documented("backup.md", "rsync -a"), documented("backup.md", "umask 027"):
        code, *command = sh(WHILE_MAIL_ARRIVES + script).splitlines()
        assert programs.has_saved(programs.parse(command, {}, "/"), int(code)), (code, command)
