# SPDX-License-Identifier: GPL-2.0-or-later
"""One round: inject the faults, heal them, wait for the recovery, and check the invariants."""

from __future__ import annotations

import concurrent.futures
import functools
import subprocess
import time
from pathlib import Path
from typing import List, Sequence, Union

from chaos import faults
from chaos.faults import Fault, Strike
from chaos.harm import NODES, Harm, other
from chaos.judge import Seen, active_twice, judge
from chaos.laboratory import HOME, SILENCE, Laboratory
from failover import record, timeline
from failover.mail import Receipt
from failover.product import CannotLook
from twonode import evidence
from twonode.lab import LabError

WELL_WITHIN = 720.0
"""Seconds from the last healing until the cluster must have recovered without help.

Two faults may ban a resource from both nodes, and setup expires a failure after ten minutes.
"""

SCRIPT_TAKES = 900.0
"""Seconds. A task may have to wait for the recovery from the other fault of its round."""


class Round:
    """A round and its result.

    findings: the violated invariants. silence: the longest mail outage, in seconds.
    took: seconds until the recovery. beyond_repair: the next round needs a new lab.
    asked: how often `mailha status` was asked, because no mail had arrived for long.
    """

    def __init__(self, strikes: Sequence[Strike]) -> None:
        """Prepare a round with one fault or several."""
        self.strikes = strikes
        self.findings: List[str] = []
        self.silence = self.took = 0.0
        self.asked = 0
        self.beyond_repair = False
        self._began = time.time()
        self._notes: List[str] = []     # each action, with its time and output
        self._kept = False

    def run(self, laboratory: Laboratory, product: str, logs: Path) -> None:
        """Run the round, and repair the cluster if necessary. Raises one of laboratory.TROUBLE.

        logs: the directory for the logs of the nodes, which are saved before a repair.
        """
        kinds = [faults.of(product)[strike.name] for strike in self.strikes]
        self._began, asked_before = time.time(), laboratory.flow.asked
        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(functools.partial(self._strike, laboratory), kinds, self.strikes))
        if len(kinds) > 1:
            for node in NODES:      # if both nodes are off, neither can power the other on
                laboratory.lab.poweron(node)
        for kind in kinds:
            if kind.finish:
                self._finish(laboratory, kind.finish)
        seen = Seen(self._began, trouble=laboratory.wait_until_well(WELL_WITHIN),
                    away=kinds[0].away if len(kinds) == 1 else faults.UNTIL_HEALED,
                    may_fence=any(kind.fenced for kind in kinds))
        self.took = time.time() - self._began
        self.silence = seen.silence = _silence(laboratory.sender.receipts, self._began, time.time())
        if seen.trouble:
            self.keep(laboratory, logs)
            remedy = laboratory.repair()
            self._note(f"repaired by {remedy or 'nothing'}")
            self.beyond_repair = not remedy
        try:
            seen.lost = laboratory.lost(self._note)
        except CannotLook as error:
            seen.unread = str(error)
        seen.spells = laboratory.spells()
        self.asked = laboratory.flow.asked - asked_before
        seen.greens = laboratory.flow.greens
        seen.rejections = laboratory.recipients.rejections
        seen.fencings = laboratory.fencings(self._began)
        seen.chassis = laboratory.lab.chassis_log()
        seen.tracebacks = laboratory.tracebacks(self._began)
        self.findings += judge(seen)
        # A disk that two nodes have written to would spoil all further rounds.
        self.beyond_repair |= any(active_twice(seen.spells, self._began))

    def keep(self, laboratory: Laboratory, logs: Path) -> None:
        """Save the actions and events. The first call also saves the logs of the nodes."""
        if not self._kept:
            evidence.save(laboratory.lab, logs)
            self._kept = True
        happened = record.since(laboratory.lab, NODES, self._began, NODES[0])
        greens = [green.text for green in laboratory.flow.greens if green.when >= self._began]
        (logs / "round").write_text("\n".join([
            *map(str, self.strikes), *self.findings, "", *self._notes, "", *greens[:1],
            *(f"{event.when - self._began:6.1f} s  {event.text}" for event in happened)]) + "\n")

    def _note(self, text: str) -> None:
        self._notes.append(f"{time.time() - self._began:6.1f} s  {text}")

    def _strike(self, laboratory: Laboratory, fault: Fault, strike: Strike) -> None:
        """Inject a fault, and heal it."""
        time.sleep(strike.after)
        node, alone = strike.node, len(self.strikes) == 1
        code = self._do(laboratory, fault.hurt, node)
        if code == faults.NOTHING_HERE:
            node = other(node)
            code = self._do(laboratory, fault.hurt, node)
        if code == faults.SESSION_ENDED and alone:
            self.findings.append("a user's session was ended, although the server was only full")
        elif code > 0 and alone:
            self.findings.append(f"{strike.name} had no effect: its script exited with {code}")
        if not fault.heal:
            return
        limit = time.time() + fault.away + SILENCE
        time.sleep(fault.lasts)
        if alone and fault.away != faults.UNTIL_HEALED:
            while not laboratory.mail_flows() and time.time() < limit:
                time.sleep(0.5)
        # A group may have moved, but a cable has not.
        for target in (node,) if callable(fault.heal) else NODES:
            self._do(laboratory, fault.heal, target, struck=node)

    def _finish(self, laboratory: Laboratory, command: str) -> None:
        """Repeat a task until it succeeds, as its administrator does when both nodes are back."""
        limit = time.time() + WELL_WITHIN
        while time.time() < limit:
            are_back = laboratory.lab.online(HOME) == set(NODES)
            if are_back and self._do(laboratory, command, HOME) == 0:
                return
            time.sleep(10)
        self.findings.append(f"'{command}' does not finish the task")

    def _do(self, laboratory: Laboratory, harm: Union[str, Harm], node: str,
            struck: str = "") -> int:
        """Call a function, or run a script on a node. Return the exit code, negative if it died.

        struck: the node with the fault, if that is not `node`.
        """
        lab, tester = laboratory.lab, laboratory.site.tester
        if callable(harm):
            self._note(f"{node}: {harm}")
            try:
                harm(lab, node)
            except (LabError, subprocess.SubprocessError) as error:
                if len(self.strikes) == 1:
                    raise
                self._note(f"{node}: {error}")      # the other fault has taken a node away
                return -1
            return 0
        struck = struck or node
        try:
            result = lab.execute(node, ["/bin/sh", "-c", faults.PREAMBLE + harm], check=False,
                                 timeout=SCRIPT_TAKES,
                                 environment={"NODE": struck, "OTHER": other(struck),
                                              "TESTER": tester.address, "LOGIN": tester.login,
                                              "PASSWORD": tester.password})
        except (LabError, subprocess.SubprocessError) as error:
            self._note(f"{node}: {harm.strip()}: {error}")
            return -1       # the node has gone, perhaps by the other fault of the round
        self._note(
            f"{node}: {harm.strip()}: {result.returncode} {result.stdout}{result.stderr}".rstrip())
        return result.returncode


def _silence(receipts: Sequence[Receipt], begin: float, end: float) -> float:
    """Return the longest time without a receipt between two moments, in seconds."""
    pause = timeline.longest_pause(receipts, begin, end)
    return pause.length() if pause else end - begin
