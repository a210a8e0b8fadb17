# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair with continuous mail delivery and its observers, however it was made."""

from __future__ import annotations

import abc
import contextlib
import re
import subprocess
import threading
import time
from typing import Callable, Dict, List, NamedTuple, Set, Tuple, Type
from xml.etree import ElementTree

from bare_machines import ADDRESS
from chaos.harm import NODES, wake
from chaos.judge import Spell
from chaos.observers import FlowWatch, Witness
from chaos.recipients import RecipientWatch
from failover import mailboxes, record
from failover.cluster import NotInTime
from failover.guardian import Guardian
from failover.mail import MailSender, Smtp
from failover.product import once_delivered
from mirrored import query
from twonode.lab import Lab, LabError, members

SILENCE = 5.0
"""The address counts as down after this many seconds without an acknowledgement."""

DELIVERY = 20.0
"""Mail counts as stuck after this many seconds without a new message in the mailbox."""

REPAIRED_WITHIN = 240.0

HOME = "bob"
"""The node that is active first."""

TROUBLE = (LabError, AssertionError, subprocess.SubprocessError, NotInTime)


class Account(NamedTuple):
    """A user of the mail server."""

    address: str
    login: str
    password: str


class Laboratory(abc.ABC):
    """A pair, with mail to its floating address.

    well_within: seconds from the last healing until the cluster must have recovered without help.
    calm: seconds for which the cluster must be healthy without a break.
    queue_limit: seconds for Postfix to deliver what it has deferred.
    """

    well_within: float
    calm: float
    queue_limit: float

    def __init__(self, lab: Lab, cleanups: contextlib.ExitStack, user: Account,
                 intake: Tuple[int, Type[Smtp]], per_second: float) -> None:
        """Prepare the sender and the observers.

        cleanups: removes the lab. intake: the port and the protocol by which mail arrives.
        """
        self.lab = lab
        self._cleanups = cleanups
        self._user = user
        self._guardian = Guardian(lab.name)
        port, protocol = intake
        self.sender = MailSender(self._port(port), [user.address], per_second, protocol=protocol)
        self.flow = FlowWatch(lab, lambda: mailboxes.log_in(
            self._port(143), user.login, user.password, SILENCE))
        self.recipients = RecipientWatch(lab, lambda: protocol(self._port(port)), user.address)
        self._witnesses = [Witness(lab, node) for node in NODES]
        self._observers = [self.flow, self.recipients, *self._witnesses]
        self._lost: Set[str] = set()

    @abc.abstractmethod
    def _make_cluster(self) -> None:
        """Make the cluster. Raises one of TROUBLE."""

    @abc.abstractmethod
    def environment(self, node: str) -> Dict[str, str]:
        """Return the variables for the scripts that run on a node."""

    @abc.abstractmethod
    def send_home(self) -> None:
        """Make the next round independent of the earlier ones. Raises one of TROUBLE."""

    def _port(self, number: int) -> mailboxes.Connect:
        return lambda timeout: self.lab.connect(ADDRESS, number, timeout)

    def set_up(self) -> None:
        """Make the cluster, and start the sender and the observers. Raises one of TROUBLE."""
        self._make_cluster()
        threading.Thread(target=self._wake, name="waker", daemon=True).start()
        self.flow.arrived = time.time()
        for thread in (self.sender, *self._observers):
            thread.start()

    def _wake(self) -> None:
        while not self.flow.dismissed:
            for node in NODES:
                wake(self.lab, node)
            time.sleep(1)

    def down(self) -> None:
        """Stop the sender and the observers, and remove the lab."""
        for observer in self._observers:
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

    def has_delivered_since(self, when: float) -> bool:
        """Return True if a message was accepted after a moment, and the user then saw a new one."""
        receipts = self.sender.acknowledged_since(when)
        return bool(receipts) and self.flow.arrived > receipts[0].when

    def wait_until_well(self, within: float) -> str:
        """Return "" once the cluster stays healthy, or the problem at the timeout."""
        limit, well_since = time.monotonic() + within, 0.0
        while True:
            trouble = self.trouble()
            if trouble:
                well_since = 0.0
                if time.monotonic() > limit:
                    return trouble
            else:
                well_since = well_since or time.monotonic()
                if time.monotonic() - well_since >= self.calm:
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
        user = self._user
        readable = once_delivered(
            lambda: mailboxes.by_imap(self._port(143), [(user.login, user.password)]), wanted,
            self.queue_limit, say)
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
            if not self.wait_until_well(min(REPAIRED_WITHIN, self.well_within)):
                return what
        return ""

    def _clean_up(self) -> None:
        for node in NODES:
            query(self.lab, node, "crm_resource --cleanup")

    def _reset(self) -> None:
        for node in NODES:
            self.lab.reset(node)
