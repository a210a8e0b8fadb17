# SPDX-License-Identifier: GPL-2.0-or-later
"""What the tests with a real DRBD have in common."""

from __future__ import annotations

import re
import subprocess
import time

from failover import mail
from mailha.node import drbd
from twonode.lab import LabError
from waiting import wait_for

PATIENCE = 1200.0
"""Seconds for what a machine does in one minute that is not simulated."""

ANSWER = 30.0
"""Seconds for an answer of such a machine's mail server."""

SOME = 10
"""Messages after which mail counts as flowing."""


def ask(lab, node, script):
    """Return what a script prints, whether it succeeds or not; "" if the node is down."""
    try:
        return lab.execute(node, ["sh", "-c", script], timeout=20, check=False).stdout
    except (LabError, subprocess.TimeoutExpired):
        return ""


def task(lab, node, *arguments, answer=""):
    """Call `mailha` on a node with what the administrator types; return the call."""
    done = lab.execute(node, ["mailha", *arguments], input=answer, timeout=PATIENCE, check=False)
    print(f"{node}# mailha", *arguments, f"\n{done.stdout}{done.stderr}")
    return done


def replace(lab, node, new, *options, answer=""):
    """Call `mailha replace` on a node; if it asks for that, let it in on the new one first."""
    done = task(lab, node, "replace", new, "--yes", *options, answer=answer)
    if line := re.search(r"mailha setup --join '.*'", done.stdout):
        lab.execute(new, ["sh", "-euc", line.group()], timeout=60)
        return task(lab, node, "replace", new, "--yes", *options, answer=answer)
    return done


def active(lab):
    """Return the active node, "" if there is none."""
    return next((node for node in lab.plan.nodes if ask(lab, node, "mailha here && echo yes")), "")


def other(lab, node):
    """Return the node that is not this one."""
    return next(name for name in lab.plan.nodes if name != node)


def can_fail_over(lab):
    """Return whether the standby could take over."""
    node = active(lab)
    said = node and ask(lab, node, "drbdadm status all; cibadmin --query --scope constraints")
    mirrors = drbd.parse(said).values()
    return bool(mirrors) and not any(mirror.why_behind for mirror in mirrors) \
        and "drbd-newest" not in said and lab.online(node) == set(lab.plan.nodes)


def wait_for_both_copies(lab):
    """Return the active node as soon as the standby could take over."""
    wait_for("both copies", lambda: can_fail_over(lab), timeout=PATIENCE)
    return active(lab)


def hurry(lab):
    """With one core for everything, Pacemaker would do one thing at a time, and wait in between."""
    lab.execute("alice", ["crm_attribute", "--name", "load-threshold", "--update", "10000%"],
                timeout=60)


class Traffic:
    """Messages that arrive during one test.

    postman: sends them. read: returns the Message-IDs of all that users can read whole.
    """

    def __init__(self, monkeypatch, postman, read):
        monkeypatch.setattr(mail, "ANSWER_LIMIT", ANSWER)
        self._postman, self._read = postman, read
        postman.per_second = 0.5
        postman.start()

    def flows(self, when):
        """Wait until some more messages were acknowledged."""
        before = len(self._postman.receipts)
        wait_for(f"mail {when}", lambda: len(self._postman.receipts) >= before + SOME,
                 timeout=PATIENCE)

    def cut_power(self, lab, node):
        """Cut the power of a node under running mail, and wait until the other one accepts mail."""
        self.flows("before the power cut")
        lab.poweroff(node)
        print(f"{node}: {self.pause_since(time.time()):.0f} s without mail")
        assert active(lab) == other(lab, node)

    def pause_since(self, fault):
        """Wait until mail flows; return the seconds from a fault to the first message after it."""
        self.flows("after the fault")
        return self._postman.acknowledged_since(fault + 1)[0].when - fault

    def require_all(self):
        """Send no more, and fail unless each acknowledged message can be read."""
        self._postman.finish(0)
        wanted = {receipt.message_id for receipt in self._postman.receipts}

        def are_there():
            try:
                return wanted <= self._read()
            except (OSError, LabError):
                return False

        wait_for(f"all {len(wanted)} acknowledged messages", are_there, timeout=PATIENCE)
        print(f"{len(wanted)} messages acknowledged, none lost")
