# SPDX-License-Identifier: GPL-2.0-or-later
"""Helpers for the tests with a real DRBD and the tests of the tasks."""

from __future__ import annotations

import re
import subprocess
import time

from failover import mail
from mailha.node import drbd
from twonode.lab import LabError
from waiting import wait_for

LONG_TIMEOUT = 1200.0
"""Seconds for an operation that takes one minute on real hardware."""

LONG_PAUSE = 10.0
"""Seconds between two queries of an emulated machine. Each one keeps its only core busy."""

REPLY_TIMEOUT = 30.0
"""Seconds for a reply from the mail server of an emulated machine."""

MIN_MESSAGES = 10
"""Messages after which mail counts as flowing."""


def query(lab, node, script):
    """Return the output of a script, even if it fails; "" if the node is down."""
    try:
        return lab.execute(node, ["sh", "-c", script], timeout=20, check=False).stdout
    except (LabError, subprocess.TimeoutExpired):
        return ""


def task(lab, node, *arguments, answer=""):
    """Run `mailha` on a node, and return the result. answer: its standard input."""
    result = lab.execute(node, ["mailha", *arguments], input=answer, timeout=LONG_TIMEOUT,
                         check=False)
    print(f"{node}# mailha", *arguments, f"\n{result.stdout}{result.stderr}")
    return result


def replace(lab, node, new, *options, answer=""):
    """Run `mailha replace` on a node. If it prints a join command, run that and retry."""
    result = task(lab, node, "replace", new, "--yes", *options, answer=answer)
    if line := re.search(r"mailha setup --join '.*'", result.stdout):
        lab.execute(new, ["sh", "-euc", line.group()], timeout=60)
        return task(lab, node, "replace", new, "--yes", *options, answer=answer)
    return result


def active(lab):
    """Return the active node, "" if there is none."""
    return next((node for node in lab.plan.nodes if query(lab, node, "mailha here && echo yes")),
                "")


def other(lab, node):
    """Return the other node of the pair."""
    return next(name for name in lab.plan.nodes if name != node)


def can_fail_over(lab):
    """Return True if the standby could take over."""
    node = active(lab)
    output = node and query(lab, node, "drbdadm status all; cibadmin --query --scope constraints")
    status, _, constraints = output.partition("<constraints")
    mirrors = drbd.parse(status).values()
    return bool(mirrors) and not any(mirror.why_behind for mirror in mirrors) \
        and "drbd-newest" not in constraints and lab.online(node) == set(lab.plan.nodes)


def wait_for_both_copies(lab):
    """Return the active node as soon as the standby could take over."""
    wait_for("both copies", lambda: can_fail_over(lab), timeout=LONG_TIMEOUT, max_pause=LONG_PAUSE)
    return active(lab)


def disable_throttling(lab):
    """Raise Pacemaker's load threshold. On one core it would serialize and delay actions."""
    lab.execute("alice", ["crm_attribute", "--name", "load-threshold", "--update", "10000%"],
                timeout=60)


class Traffic:
    """Messages that arrive during one test.

    sender: sends them. read: returns the Message-IDs of all messages that users can read in full.
    enough: the messages after which mail counts as flowing.
    """

    def __init__(self, monkeypatch, sender, read, enough=MIN_MESSAGES, per_second=0.5):
        monkeypatch.setattr(mail, "ANSWER_LIMIT", REPLY_TIMEOUT)
        self._sender, self._read, self._enough = sender, read, enough
        sender.per_second = per_second
        sender.start()

    def flows(self, when, enough=0):
        """Wait until some more messages are acknowledged."""
        wanted = len(self._sender.receipts) + (enough or self._enough)
        wait_for(f"mail {when}", lambda: len(self._sender.receipts) >= wanted, timeout=LONG_TIMEOUT)

    def cut_power(self, lab, node):
        """Cut the power of a node while mail flows, and wait until the other node accepts mail."""
        self.flows("before the power cut")
        lab.poweroff(node)
        print(f"{node}: {self.pause_since(time.time()):.0f} s without mail")
        assert active(lab) == other(lab, node)

    def pause_since(self, fault):
        """Wait until mail flows; return the seconds from a fault to the first message after it."""
        self.flows("after the fault")
        return self._sender.acknowledged_since(fault + 1)[0].when - fault

    def rejections(self):
        """Return the permanent errors that the sender has got."""
        return [reason for _, reason in self._sender.refusals if re.search(r"\(5\d\d,", reason)]

    def acknowledged(self):
        """Return the messages that have been acknowledged so far."""
        return {receipt.message_id for receipt in self._sender.receipts}

    def missing(self):
        """Return the acknowledged messages that cannot be read now."""
        return self.acknowledged() - self._read()

    def stop(self):
        """Stop sending."""
        self._sender.finish(0)

    def require_all(self):
        """Stop sending, and assert that each acknowledged message can be read."""
        self.stop()
        self.wait_for_all()

    def wait_for_all(self):
        """Wait until each message that has been acknowledged so far can be read."""
        wanted = self.acknowledged()

        def are_stored():
            try:
                return wanted <= self._read()
            except (OSError, LabError):
                return False

        wait_for(f"all {len(wanted)} acknowledged messages", are_stored, timeout=LONG_TIMEOUT)
        print(f"{len(wanted)} messages acknowledged, none lost")
