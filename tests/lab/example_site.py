# SPDX-License-Identifier: GPL-2.0-or-later
"""The cluster of an example under mail load, and the tasks that must work in each layout."""

from __future__ import annotations

import contextlib
import time

import pytest
from failover import mail
from failover.products import bluemind, buddies, kopano
from journeys import succeed
from mirrored import LONG_TIMEOUT, REPLY_TIMEOUT, other
from restoring import ARCHIVE, DIRECTORY, extract, save
from twonode.lab import LabError
from waiting import wait_for
from whole_sites import sh

READERS = {
    "kopano": [kopano.by_pop3],
    "bluemind": [bluemind.by_imap],
    "buddies": [
        lambda connect: buddies.by_imap(buddies.SERVERS[0], connect),
        lambda connect: buddies.by_imap(buddies.SERVERS[1], connect),
    ],
}


@contextlib.contextmanager
def under_load(cluster, per_second=0.5):
    """Send messages to each server of a running cluster, and yield its ExampleSite."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(mail, "ANSWER_LIMIT", REPLY_TIMEOUT)
        site = ExampleSite(cluster, per_second)
        yield site
        for sender in site.senders:
            sender.finish(0)


class ExampleSite:
    """Of the two buddies, the tasks select the first, which is not mailha's default."""

    def __init__(self, cluster, per_second):
        self.cluster, self.lab, self.name = cluster, cluster.lab, cluster.product.name
        self.selection = ["--server", "server1"] if self.name == "buddies" else []
        self.senders = cluster.product.senders(cluster.connect)
        self._set_aside = set()
        for sender in self.senders:
            sender.per_second = per_second
            sender.start()

    def roles(self):
        """Wait until all resources run, and return the active node and the other one."""
        state = wait_for("all resources", self.cluster.all_run, timeout=LONG_TIMEOUT)
        node = state.only_place(self.cluster.product.main)
        return node, other(self.lab, node)

    def flows(self):
        """Wait until each server has acknowledged another message."""
        now = time.time()
        for sender in self.senders:
            wait_for("mail", lambda: sender.acknowledged_since(now), timeout=LONG_TIMEOUT)

    def require_all(self):
        """Wait until each message can be read that is acknowledged, and not set aside."""
        for sender, read in zip(self.senders, READERS[self.name]):
            wanted = {receipt.message_id for receipt in sender.receipts} - self._set_aside

            def are_stored():
                try:
                    return wanted <= read(self.cluster.connect)
                except (OSError, LabError):
                    return False

            wait_for(f"all {len(wanted)} messages", are_stored)
            print(f"{len(wanted)} messages acknowledged, none lost")

    def require_backup(self):
        """Assert that the same backup command runs its program on the active node alone."""
        for node, is_active in zip(self.roles(), (True, False)):
            output = succeed(self.lab, node, "backup", *self.selection, "--", "echo", "saved")
            assert ("saved /" in output) == is_active

    def switch_over(self):
        node, standby = self.roles()
        succeed(self.lab, node, "switchover", *self.selection, "--yes")
        assert self.roles() == (standby, node)
        self.flows()

    def maintain(self, node, work="true"):
        """Take a node out of service, run a script there, and put the node back."""
        succeed(self.lab, node, "maintenance", "on", "--yes")
        assert self.cluster.survivor_runs(other(self.lab, node))
        sh(self.lab, node, work)
        self.flows()
        succeed(self.lab, node, "maintenance", "off", "--yes")
        assert self.roles()[1] == node

    def back_up_and_restore(self, *options, damage=lambda node: node):
        """Assert that a restore turns the mail back to the backup, and no further.

        damage: returns the node that has the disks afterwards.
        """
        node, began = self.roles()[0], time.time()
        self.require_all()  # a restore does not bring back the queue
        archive = save(self.lab, node, *self.selection, *options)
        self.flows()
        newer = self.senders[0].receipts[-1].message_id
        self.require_all()
        node = damage(node)
        extract(self.lab, node, archive)
        succeed(self.lab, node, "restore", *self.selection, "--yes", DIRECTORY)
        for receipt in self.senders[0].acknowledged_since(began):
            self._set_aside.add(receipt.message_id)
        self.flows()
        self.require_all()
        assert newer not in READERS[self.name][0](self.cluster.connect)
        sh(self.lab, node, f"rm -r {DIRECTORY} {ARCHIVE}")
