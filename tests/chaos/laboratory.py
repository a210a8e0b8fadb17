# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair that `mailha setup` has made, with continuous mail delivery."""

from __future__ import annotations

import contextlib
import re
import subprocess
import threading
import time
from typing import Callable, List, Set, Tuple
from xml.etree import ElementTree

from bare_machines import ADDRESS, set_up_unattended
from chaos.harm import NODES, wake
from chaos.judge import Spell
from chaos.observers import FlowWatch, Witness
from chaos.recipients import RecipientWatch
from chaos.sites import SITES
from failover import mailboxes, record
from failover.guardian import Guardian
from failover.mail import MailSender, Smtp
from failover.product import once_delivered
from journeys import repeat_until_success
from mirrored import query
from twonode.lab import LabError, members

MESSAGES_PER_SECOND = 1.0
"""Each round reads all messages since the start."""

CALM = 10.0
"""Seconds for which the cluster must be healthy without a break."""

SILENCE = 5.0
"""The address counts as down after this many seconds without an acknowledgement."""

DELIVERY = 20.0
"""Mail counts as stuck after this many seconds without a new message in the mailbox."""

QUEUE_LIMIT = 420.0
"""Seconds for Postfix to deliver what it has deferred. It retries after five minutes."""

REPAIRED_WITHIN = 240.0

HOME = "bob"
"""The active node at the beginning of each round."""

# A cleanup during a resource's first monitor would make the transition wait for two minutes.
TIDY_UP = """
cibadmin --delete-all --force --xpath '//rsc_location[starts-with(@id, "cli-")]'
crm_resource --wait --timeout 60s
crm_resource --cleanup
stonith_admin --cleanup --history '*'
"""

TROUBLE = (LabError, AssertionError, subprocess.SubprocessError)


class Laboratory:
    """The pair of a product's site, with mail to its floating address."""

    def __init__(self, product: str) -> None:
        """Create the single server and the empty second machine."""
        self.site = SITES[product]
        self._cleanups = contextlib.ExitStack()
        self.lab = self._cleanups.enter_context(self.site.single_server())
        self._guardian = Guardian(self.lab.name)
        self.sender = MailSender(self._port(25), [self.site.user.address], MESSAGES_PER_SECOND,
                                 protocol=Smtp)
        self.flow = FlowWatch(self.lab, lambda: mailboxes.log_in(
            self._port(143), self.site.user.login, self.site.user.password, SILENCE))
        self.recipients = RecipientWatch(self.lab, self._port(25), self.site.user.address)
        self._witnesses = [Witness(self.lab, node) for node in NODES]
        self._lost: Set[str] = set()

    def _port(self, number: int) -> mailboxes.Connect:
        return lambda timeout: self.lab.connect(ADDRESS, number, timeout)

    def set_up(self) -> None:
        """Run `mailha setup`, and start the sender and the observers. Raises one of TROUBLE."""
        tester = self.site.tester
        with contextlib.redirect_stdout(None):
            result = set_up_unattended(self.lab, f"test-mailbox: {tester.address}",
                                       f"test-user: {tester.login}",
                                       f"test-password: {tester.password}")
        assert result.returncode == 0, f"setup has failed: {result.stderr}"
        threading.Thread(target=self._wake, name="waker", daemon=True).start()
        self.flow.arrived = time.time()
        for thread in (self.sender, self.flow, self.recipients, *self._witnesses):
            thread.start()

    def _wake(self) -> None:
        while not self.flow.dismissed:
            for node in NODES:
                wake(self.lab, node)
            time.sleep(1)

    def down(self) -> None:
        """Stop the sender and the observers, and remove the lab."""
        for observer in (self.flow, self.recipients, *self._witnesses):
            observer.dismissed = True
        if self.sender.is_alive():
            self.sender.finish(0)
        self._cleanups.close()
        self._guardian.dismiss(keep=False)

    # -- state --------------------------------------------------------------------------------

    def trouble(self) -> str:
        """Return what is wrong, or "" if the cluster is healthy."""
        monitor = query(self.lab, HOME, "crm_mon -1 --inactive --output-as=xml")
        if missing := set(NODES) - members(monitor):
            return f"not online: {', '.join(sorted(missing))}"
        for resource in ElementTree.fromstring(monitor).iterfind("resources//resource"):
            if resource.get("role") != "Started" or resource.get("failed") == "true":
                return f"{resource.get('id')} is not running"
        if not self.mail_flows():
            return "the address accepts no mail"
        return "" if time.time() - self.flow.arrived < DELIVERY else "no mail is delivered"

    def mail_flows(self) -> bool:
        """Return True if the address has accepted a message in the last seconds."""
        return bool(self.sender.acknowledged_since(time.time() - SILENCE))

    def wait_until_well(self, within: float) -> str:
        """Return "" once the cluster has been healthy for CALM, or the problem at the timeout."""
        limit, well_since = time.monotonic() + within, 0.0
        while True:
            trouble = self.trouble()
            if trouble:
                well_since = 0.0
                if time.monotonic() > limit:
                    return trouble
            else:
                well_since = well_since or time.monotonic()
                if time.monotonic() - well_since >= CALM:
                    return ""
            time.sleep(1)

    # -- observations -------------------------------------------------------------------------

    def spells(self) -> List[Spell]:
        """Return the periods in which the nodes held disks and addresses."""
        return [spell for witness in self._witnesses for spell in witness.spells]

    def fencings(self, since: float) -> List[Tuple[float, str]]:
        """Return the time and target of each fencing that reported success."""
        return sorted({(round(event.when), event.subject) for node in NODES
                       for event in record.since(self.lab, [node], since, node)
                       if event.kind == "fenced"})

    def tracebacks(self, since: float) -> List[str]:
        """Return the journal lines that start a Python traceback.

        The stand-ins for BlueMind and Kopano are ignored, because a fault may crash them.
        """
        return [f"{node}: {line}" for node in NODES for line in self.lab.execute(
            node, ["journalctl", "--quiet", "--no-pager", "--output=short", f"--since=@{since:.0f}",
                   "--grep=Traceback .most recent call last"],
            timeout=60, check=False).stdout.splitlines()
            if not re.search(r" (java|kopano-\w+)\[", line)]

    def lost(self, say: Callable[[str], None]) -> Set[str]:
        """Return the acknowledged messages that are missing or damaged, each only once.

        Raises CannotLook.
        """
        wanted = {receipt.message_id for receipt in list(self.sender.receipts)} - self._lost
        for node in NODES:
            query(self.lab, node, "mailha here && postqueue -f")
        user = self.site.user
        readable = once_delivered(
            lambda: mailboxes.by_imap(self._port(143), [(user.login, user.password)]), wanted,
            QUEUE_LIMIT, say)
        self._lost |= wanted - readable
        return wanted - readable

    # -- manual repair ------------------------------------------------------------------------

    def repair(self) -> str:
        """Repair the cluster as an administrator would. Return the step that helped, or ""."""
        for what, action in (("a cleanup", self._clean_up), ("a reset of both nodes", self._reset)):
            for node in NODES:
                self.lab.bmc_on(node)
                self.lab.resume_ipmi(node)
                self.lab.heal(node)
                self.lab.heal(node, "management")
                self.lab.poweron(node)
            action()
            if not self.wait_until_well(REPAIRED_WITHIN):
                return what
        return ""

    def _clean_up(self) -> None:
        for node in NODES:
            query(self.lab, node, "crm_resource --cleanup")

    def _reset(self) -> None:
        for node in NODES:
            self.lab.reset(node)

    def send_home(self) -> None:
        """Clean up all failures and constraints, and make HOME the active node of a green pair.

        This makes a round independent of the earlier ones. Raises one of TROUBLE.
        """
        self.lab.execute(HOME, ["sh", "-c", TIDY_UP], timeout=300, check=False)
        with contextlib.redirect_stdout(None):
            repeat_until_success(self.lab, HOME, "status", "--probe")
            repeat_until_success(self.lab, HOME, "switchover", HOME, "--yes")
