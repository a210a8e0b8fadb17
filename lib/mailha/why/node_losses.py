# SPDX-License-Identifier: GPL-2.0-or-later
"""Why and when a node vanished, or all of them: what the logs say."""

from __future__ import annotations

import re
import shlex
from typing import NamedTuple, Sequence

from mailha.common.errors import listed
from mailha.why import watchdogs
from mailha.why.logs import Logs
from mailha.why.record import STARTED, clock

FENCED = 120
"""Seconds until a node that died has been switched off."""

BACK = 3600
"""Seconds until it has booted, and systemd has put away the last words of its kernel."""

NOTICED = 60
"""Seconds from Corosync's token timeout to the first input about it, at most."""

RUNS_ON = ("network", "corosync-died", "shutdown", "stall")
"""The kinds of loss after which the services of a node may still have answered."""


class Explanation(NamedTuple):
    """A cause in words. text: what stands behind "because". more: a sentence, or nothing."""

    kind: str
    text: str
    more: str = ""


class End(NamedTuple):
    """How the cluster ended on a node. last: its last log entry, 0 if unknown. back: its return."""

    orderly: bool
    last: float
    back: float


class Deaths:
    """Explains lost nodes by the logs."""

    def __init__(self, logs: Logs) -> None:
        self._logs = logs

    def explain(self, node: str, when: int, fenced: float = 0, cut_from: str = "") -> Explanation:
        """Return why a node was gone at that second.

        fenced: when it was switched off, if that is known. cut_from: who recorded its loss while
        the node recorded theirs.
        """
        silent = self.silent_since(node, when)
        reset = watchdogs.reset(self._logs, node, silent - NOTICED, max(fenced, when) + 3)
        if reset and reset.when <= silent + 1:
            return Explanation("watchdog", f"{node} reset itself", self._reset(node, reset))
        loss = self._loss(node, when, fenced, cut_from)
        return loss._replace(more=f"{loss.more} {self._reset(node, reset)}".strip()) if reset \
            else loss

    def _reset(self, node: str, reset: watchdogs.Reset) -> str:
        """Say when and why a node has reset itself, and whether it had the witness."""
        away = [absence.text for absence in watchdogs.absences(self._logs, reset.when, reset.when)
                if absence.node == node]
        return " ".join([f"{node} reset itself at {clock(reset.when)}, because {reset.reason}.",
                         *away])

    def _loss(self, node: str, when: int, fenced: float, cut_from: str) -> Explanation:
        search, others = self._logs.search, self._others(node)
        if search("by sysadmin", others, when - 5, when + 2):
            return Explanation("shutdown", f"Corosync was stopped on {node}")
        if search("corosync.*process exited", [node], self.silent_since(node, when) - 10, when + 3):
            return Explanation("corosync-died", f"Corosync died on {node}",
                               f"See 'journalctl -u corosync' on {node}.")
        end = max((boot.last for boot in self._logs.boots(node)
                   if when - 300 < boot.last < when + 3), default=0)
        panic = self._panic(node, when)
        if panic:
            return Explanation("panic", f"the kernel of {node} panicked", f"Its last words{panic}.")
        last = f"Its log ends at {clock(end)}. " if end else ""
        power = self._power(node, when, fenced)
        if power == "off":
            return Explanation("power-cut", f"{node} lost its power", f"{last}Its BMC said 'off' "
                               "before the cluster switched it off.")
        # A node that continues after a stall also logs that it has lost the others.
        signs = search(f"{watchdogs.STALLS}|no active links|Members left|A processor failed",
                       [node], self.silent_since(node, when) - 3, when + 3)
        if signs and watchdogs.STALLS in signs[0].text:
            return Explanation("stall", f"{node} or its Corosync stalled",
                               f"sbd noticed that at {clock(signs[0].when)}.")
        if cut_from:
            return Explanation("network", f"the network between {node} and {cut_from} was cut",
                               "Each took the other one for dead.")
        # A node that starts has no links yet.
        if any(not search(STARTED, [node], line.when - 3, line.when + 1) for line in search(
                "no active links|Members left", [node], when - 10, when + 3)):
            return Explanation("network", f"the network between {node} and the others was cut",
                               f"{node} lost them at the same time, and lived on.")
        # Its own log from before would tell of a cut network.
        known = bool(search("", [node], until=when + 3))
        maybe, hint = ("a kernel panic or a hang", "") if known else (
            "a kernel panic, a hang or its network", " Its own log tells more when it is back.")
        if power:
            return Explanation("hang" if known else "node-lost", f"{node} was lost with its power "
                               "on", f"{last}That was {maybe}.{hint}")
        return Explanation("node-lost", f"{node} {'died' if known else 'was lost'}",
                           f"{last}Power, hardware, {maybe}: ask its BMC with "
                           f"--bmc {shlex.quote(node)}.{hint}")

    def silent_since(self, node: str, when: int) -> int:
        """Return since when the others had no token from a node that was lost at that second."""
        for line in reversed(self._logs.search("A processor failed|Members joined",
                                               self._others(node), when - NOTICED, when)):
            if "joined" in line.text:
                break
            timeout = re.search(r"token timed out \((\d+)ms", line.text)
            return int(line.when) - (int(timeout[1]) // 1000 if timeout else 0)
        return when

    def explain_restart(self, nodes: Sequence[str], since: int, until: int) -> Explanation:
        """Return why the cluster stopped between two inputs. nodes: those that ran in the first."""
        ends = {node: self._end(node, since, until) for node in nodes}
        crashed = [node for node, end in ends.items() if end and not end.orderly]
        stopped = [node for node, end in ends.items() if end and end.orderly]
        unknown = [node for node, end in ends.items() if not end]
        if not crashed and not unknown:
            return Explanation("shutdown", f"Corosync was stopped on {listed(stopped)}")
        for node in crashed:
            reset = watchdogs.reset(self._logs, node, since, until)
            if reset:
                return Explanation("watchdog", f"{node} reset itself, and no other node took over",
                                   self._reset(node, reset))
        more = [self._crash(node, end, since) for node, end in ends.items()
                if end and not end.orderly]
        if stopped:
            more.append(f"Corosync was stopped on {listed(stopped)}.")
        if unknown:
            more.append(f"No record says what happened on {listed(unknown)} after {clock(since)}.")
        guess = "A power failure looks like this, and so does a reset or a crash" if crashed \
            else "It may have been a power failure"
        more.append(f"{guess}: ask the BMC with --bmc {shlex.quote([*crashed, *unknown][0])}.")
        text = f"{listed(crashed)} stopped without a shutdown"
        if not crashed:
            text = "the cluster stopped for a reason that these records do not show"
        elif unknown:
            text += f", and no record shows that {listed(unknown)} took over"
        return Explanation("restart" if unknown else "blackout", text, " ".join(more))

    def last_entry(self, nodes: Sequence[str], since: int, until: int) -> int:
        """Return when the last log of some nodes ends before a restart; 0 unless all say it.

        A node without such a record may have taken over.
        """
        ends = [end.last if end else 0 for end in (self._end(node, since, until) for node in nodes)]
        return int(max(since, *ends)) if ends and all(ends) else 0

    def started(self, node: str, since: int, until: int) -> int:
        """Return when Corosync last started on a node in a period; its end if no log says it."""
        lines = self._logs.search(STARTED, [node], since, until)
        return int(lines[-1].when) if lines else until

    def _end(self, node: str, since: int, until: int) -> End | None:
        """Return how the cluster ended on a node between two inputs; None if no log says it."""
        lines = self._logs.search(f"{STARTED}|exiting normally", [node], since)
        if lines and "exiting" in lines[0].text and lines[0].when <= until:
            return End(True, lines[0].when, 0)
        boots = self._logs.boots(node)
        for old, new in zip(boots, boots[1:]):
            if old.first <= since < new.first:
                return End(False, old.last, new.first) if old.last <= until else None
        # Corosync started again, and had not logged its end. A container has no list of boots.
        if lines and "exiting" not in lines[0].text and self._logs.search("", [node], until=since):
            return End(False, 0, lines[0].when)
        return None

    def _crash(self, node: str, end: End, since: int) -> str:
        """Say when a node stopped without a shutdown."""
        panic = self._panic(node, end.last or since)
        text = f"The log of {node} ends at {clock(end.last)}, and it booted at {clock(end.back)}." \
            if end.last else f"{node} stopped between {clock(since)} and {clock(end.back)}."
        return f"{text} Its kernel panicked{panic}." if panic else text

    def _panic(self, node: str, when: float) -> str:
        """Return the last words of a kernel that died then, as its next boot has saved them."""
        later = [boot.first for boot in self._logs.boots(node) if boot.first > when]
        lines = self._logs.search("Kernel panic", [node], later[0] - 5 if later else when - 60,
                                  min([when + BACK, *(first - 5 for first in later[1:])]))
        return lines[0].text.partition("Kernel panic")[2] if lines else ""

    def _power(self, node: str, when: int, fenced: float) -> str:
        """Return "on" or "off" as a fence agent read it before the first order; else ""."""
        orders = self._logs.search(f"action=(off|reboot) node={re.escape(node)} .*(orders|found)=",
                                   self._others(node), when - 5,
                                   fenced + 3 if fenced else when + FENCED)
        reading = re.search("found=(on|off)", orders[0].text) if orders else None
        return reading[1] if reading else ""

    def _others(self, node: str) -> list[str]:
        return [name for name in self._logs.nodes if name != node]
