# SPDX-License-Identifier: GPL-2.0-or-later
"""carol, the spare of alice and bob. The network 192.0.2.0/24 stands for the second location."""

from __future__ import annotations

import io
import json
import os
import re
import tarfile
from pathlib import Path

from journeys import succeed
from mailha.tasks import description
from mailserver.recipe import IMAPFILTER
from mirrored import task
from twonode import layer
from waiting import wait_for
from whole_sites import sh

CHECKOUT = Path(__file__).resolve().parents[2]

NODES = ("alice", "bob", "carol")

SPARE, COPIES = "192.0.2.13", "/var/backups/mailha-spare"

MOVE_TO_SECOND_SITE = """ip address flush dev eth0; ip address flush dev eth1
ip route add 198.51.100.0/24 dev eth2; ip route add default via 192.0.2.1"""

_PREPARE_FETCH = """cd /; tar -tf /run/tools.tar | grep -v '/$' |
    while read -r file; do [ -e "$file" ] || echo "$file"; done >/run/tools.new
tar -xf /run/tools.tar --skip-old-files
ssh-keygen -q -t ecdsa -N '' -f /root/.ssh/id_ecdsa
ssh-keyscan -t ed25519 {address} >>/root/.ssh/known_hosts; cat /root/.ssh/id_ecdsa.pub"""


def join(lab, node, guest, *arguments):
    """Run a command that lacks a login, and then the join command that it prints."""
    line = re.search(r"mailha setup --join '.*'", task(lab, node, *arguments).stdout)
    sh(lab, guest, line.group())


def join_and_run(lab, node, guest, *arguments):
    join(lab, node, guest, *arguments)
    return succeed(lab, node, *arguments)


def finished_copies(lab):
    """Wait until the spare has stored and tested what it has, and return the copies' paths."""
    busy = "systemctl --no-legend list-units 'mailha-spare-store*' 'mailha-spare-proof*'"
    wait_for("the spare to rest", lambda: not sh(lab, "carol", busy), timeout=900)
    return sh(lab, "carol", f"ls -d {COPIES}/2*").split()


def copy_and_prove(lab, node):
    succeed(lab, node, "spare", "--copy")
    finished_copies(lab)
    return task(lab, "carol", "spare", "--prove")


def fetch_old_mail(lab, node, copy):
    """Follow "If the old pair comes back" on carol. copy: the path of the restored copy."""
    # The lab's machines have no documents, and their archive lacks imapfilter.
    programs = layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), IMAPFILTER, print)
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        tar.add(programs / "usr", "usr")
        tar.add(CHECKOUT / "examples/old-pair", "usr/share/doc/mailha/examples/old-pair")
    lab.copy_in("carol", "/run/tools.tar", archive.getvalue())
    address = {"alice": "192.0.2.11", "bob": "192.0.2.12"}[node]
    key = sh(lab, "carol", _PREPARE_FETCH.format(address=address))
    sh(lab, node, f"echo '{key}' >>/root/.ssh/authorized_keys")
    began = json.loads(sh(lab, "carol", f"cat {copy}{description.FILE}"))["time"]
    [command] = re.findall(r"bash \S+/fetch-mail .*", (CHECKOUT / "docs/spare.md").read_text())
    command = command.replace("198.51.100.11", address)
    sh(lab, "carol", command.replace("2026-03-14 09:15", f"@{int(began)}"))
    sh(lab, "carol", "cd /; xargs rm -f </run/tools.new; rm /root/.ssh/id_ecdsa*")
