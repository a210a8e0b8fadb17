# SPDX-License-Identifier: GPL-2.0-or-later
"""One round: inject the faults, heal them, wait for the recovery, and check the invariants."""

from __future__ import annotations

import concurrent.futures
import subprocess
import time
from pathlib import Path
from typing import Dict, List, Sequence, Tuple, Union

from chaos import faults
from chaos.faults import Fault
from chaos.harm import NODES, Harm, other
from chaos.judge import Seen, active_twice, judge
from chaos.laboratory import HOME, SILENCE, Laboratory
from chaos.strikes import Strike
from failover import record, timeline
from failover.mail import Receipt
from failover.product import CannotLook
from twonode import evidence
from twonode.lab import LabError

SCRIPT_TAKES = 900.0
"""Seconds. A task may have to wait for the recovery from the other fault of its round."""


class Round:
    """A round and its result.

    findings: the violated invariants. silence: the longest mail outage, in seconds.
    took: seconds until the recovery. beyond_repair: the next round needs a new lab.
    asked: how often `mailha status` was asked, because no mail had arrived for long.
    remarks: what else the report says about the round.
    """

    def __init__(self, laboratory: Laboratory, product: str, strikes: Sequence[Strike]) -> None:
        """Prepare a round with one fault or several."""
        self._laboratory = laboratory
        self._product = product
        self.remarks: List[str] = []
        self.strikes = strikes
        self.findings: List[str] = []
        self.silence = self.took = 0.0
        self.asked = 0
        self.beyond_repair = False
        self._began = time.time()
        self._notes: List[str] = []     # each action, with its time and output
        self._kept = False

    def run(self, logs: Path) -> None:
        """Run the round, and repair the cluster if necessary. Raises one of laboratory.TROUBLE.

        logs: the directory for the logs of the nodes, which are saved before a repair.
        """
        laboratory = self._laboratory
        self._began, asked_before = time.time(), laboratory.flow.asked
        seen = self._play()
        seen.trouble = laboratory.wait_until_well(laboratory.well_within)
        self.took = time.time() - self._began
        self.silence = seen.silence = _silence(laboratory.sender.receipts, self._began, time.time())
        if seen.trouble:
            self.keep(logs)
            remedy = laboratory.repair()
            self._note(f"repaired by {remedy or 'nothing'}")
            self.beyond_repair = not remedy
        self._observe(seen)
        self.asked = laboratory.flow.asked - asked_before
        self.findings += judge(seen)
        # A disk that two nodes have written to would spoil all further rounds.
        self.beyond_repair |= any(active_twice(seen.spells, self._began))

    def _play(self) -> Seen:
        """Inject the faults, and heal them. Return what they may cause."""
        kinds = [faults.of(self._product)[strike.name] for strike in self.strikes]
        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(self._strike, kinds, self.strikes))
        if len(kinds) > 1:
            for node in NODES:      # if both nodes are off, neither can power the other on
                self._laboratory.lab.poweron(node)
        for kind in kinds:
            if kind.finish:
                self._finish(kind.finish)
        return Seen(self._began, away=kinds[0].away if len(kinds) == 1 else faults.UNTIL_HEALED,
                    may_fence=set(NODES) if any(kind.fenced for kind in kinds) else set())

    def _observe(self, seen: Seen) -> None:
        """Add what the observers and the logs have recorded."""
        laboratory = self._laboratory
        try:
            seen.lost = laboratory.lost(self._note)
        except CannotLook as error:
            seen.unread = str(error)
        seen.spells = laboratory.spells()
        seen.greens = laboratory.flow.greens
        seen.rejections = laboratory.recipients.rejections
        seen.fencings = laboratory.fencings(self._began)
        seen.chassis = laboratory.lab.chassis_log()
        seen.tracebacks = laboratory.tracebacks(self._began)

    def keep(self, logs: Path) -> None:
        """Save the actions and events. The first call also saves the logs of the nodes."""
        laboratory = self._laboratory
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

    def _strike(self, fault: Fault, strike: Strike) -> str:
        """Inject a fault, and heal it. Return the node that it has hit."""
        time.sleep(strike.after)
        node, alone = strike.node, len(self.strikes) == 1
        code = self._do(fault.hurt, node)
        if code == faults.NOTHING_HERE:
            node = other(node)
            code = self._do(fault.hurt, node)
        if code == faults.SESSION_ENDED and alone:
            self.findings.append("a user's session was ended, although the server was only full")
        elif code > 0 and alone:
            self.findings.append(f"{strike.name} had no effect: its script exited with {code}")
        if not fault.heal:
            return node
        limit = time.time() + fault.away + SILENCE
        time.sleep(fault.lasts)
        if alone and fault.away != faults.UNTIL_HEALED:
            while not self._laboratory.mail_flows() and time.time() < limit:
                time.sleep(0.5)
        # A group may have moved, but a cable has not.
        for target in (node,) if callable(fault.heal) else NODES:
            self._do(fault.heal, target, struck=node)
        return node

    def _finish(self, command: str) -> None:
        """Repeat a task until it succeeds, as its administrator does when both nodes are back."""
        limit = time.time() + self._laboratory.well_within
        while time.time() < limit:
            are_back = self._laboratory.lab.online(HOME) == set(NODES)
            if are_back and self._do(command, HOME) == 0:
                return
            time.sleep(10)
        self.findings.append(f"'{command}' does not finish the task")

    def _do(self, harm: Union[str, Harm], node: str, struck: str = "") -> int:
        """Call a function, or run a script on a node. Return the exit code, negative if it died.

        struck: the node with the fault, if that is not `node`.
        """
        if callable(harm):
            self._note(f"{node}: {harm}")
            try:
                harm(self._laboratory.lab, node)
            except (LabError, subprocess.SubprocessError) as error:
                if len(self.strikes) == 1:
                    raise
                self._note(f"{node}: {error}")      # the other fault has taken a node away
                return -1
            return 0
        struck = struck or node
        variables = {**self._laboratory.environment(node), "NODE": struck, "OTHER": other(struck)}
        return self._script(node, faults.PREAMBLE, harm, variables)[0]

    def _script(self, node: str, preamble: str, script: str,
                variables: Dict[str, str]) -> Tuple[int, str]:
        """Run a script on a node. Return the exit code, negative if it died, and stdout."""
        try:
            result = self._laboratory.lab.execute(node, ["/bin/sh", "-c", preamble + script],
                                                  check=False, timeout=SCRIPT_TAKES,
                                                  environment=variables)
        except (LabError, subprocess.SubprocessError) as error:
            self._note(f"{node}: {script.strip()}: {error}")
            return -1, ""       # the node has gone, perhaps by the other fault of the round
        output = f"{result.returncode} {result.stdout}{result.stderr}".rstrip()
        self._note(f"{node}: {script.strip()}: {output}")
        return result.returncode, result.stdout


def _silence(receipts: Sequence[Receipt], begin: float, end: float) -> float:
    """Return the longest time without a receipt between two moments, in seconds."""
    pause = timeline.longest_pause(receipts, begin, end)
    return pause.length() if pause else end - begin
