# SPDX-License-Identifier: GPL-2.0-or-later
"""carol, the spare of alice and bob. The network 192.0.2.0/24 stands for the second site."""

from __future__ import annotations

import re

from journeys import succeed
from mirrored import task
from waiting import wait_for
from whole_sites import sh

NODES = ("alice", "bob", "carol")

SPARE, COPIES = "192.0.2.13", "/var/backups/mailha-spare"

MOVE_TO_SECOND_SITE = """ip address flush dev eth0; ip address flush dev eth1
ip route add 198.51.100.0/24 dev eth2; ip route add default via 192.0.2.1"""


def join(lab, node, guest, *arguments):
    """Run a command that lacks a login, and then the join command that it prints."""
    line = re.search(r"mailha setup --join '.*'", task(lab, node, *arguments).stdout)
    sh(lab, guest, line.group())


def join_and_run(lab, node, guest, *arguments):
    join(lab, node, guest, *arguments)
    return succeed(lab, node, *arguments)


def finished_copies(lab):
    """Wait until the spare has stored and proved what it has, and return the copies' paths."""
    busy = "systemctl --no-legend list-units 'mailha-spare-store*' 'mailha-spare-proof*'"
    wait_for("the spare to rest", lambda: not sh(lab, "carol", busy), timeout=900)
    return sh(lab, "carol", f"ls -d {COPIES}/2*").split()


def copy_and_prove(lab, node):
    succeed(lab, node, "spare", "--copy")
    finished_copies(lab)
    return task(lab, "carol", "spare", "--prove")
