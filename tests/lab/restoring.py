# SPDX-License-Identifier: GPL-2.0-or-later
"""Make a backup with the manual's tar commands, lose the machines, and extract it elsewhere."""

from __future__ import annotations

import base64
import re
from pathlib import Path

from bare_machines import start_ssh
from mirrored import task
from whole_sites import sh, tar_succeeded

MANUAL = Path(__file__).resolve().parents[2] / "docs/restore.md"

ARCHIVE, DIRECTORY = "/var/backups/mail.tar", "/var/backups/restore"


def documented(word):
    """Return the manual's shell block that contains a word."""
    blocks = re.findall(r"```sh\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    [block] = [block for block in blocks if word in block]
    return block.replace("/mnt/backup/mail.tar", ARCHIVE)


def save(lab, node, *options):
    """Run `mailha backup`, and return the archive."""
    result = task(lab, node, "backup", *options, "--", "tar", "--acls", "--xattrs", "-cf", ARCHIVE)
    assert tar_succeeded(result) and "does not describe" not in result.stderr, result.stderr
    return base64.b64decode(sh(lab, node, f"base64 -w 0 {ARCHIVE}"))


def extract(lab, node, archive):
    """Extract an archive to DIRECTORY."""
    lab.copy_in(node, ARCHIVE, archive, 0o600)
    sh(lab, node, f"rm -rf {DIRECTORY}\n{documented('tar --extract')}")


def lose_everything(lab):
    """Destroy both machines and the mail disk. Only alice boots again, freshly installed."""
    for node in lab.plan.nodes:
        lab.pull_plug(node)
    install_fresh(lab, "alice")
    erase_mail_disk(lab, "alice")


def install_fresh(lab, node):
    """Boot a freshly installed machine in place of one that has no power."""
    lab.renew(node)
    lab.plug_in(node)
    lab.poweron(node)
    start_ssh(lab, node)


def erase_mail_disk(lab, node):
    sh(lab, node, "blkdiscard --force --zeroout /dev/san-mail")
