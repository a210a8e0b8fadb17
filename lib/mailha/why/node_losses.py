# SPDX-License-Identifier: GPL-2.0-or-later
"""Explain from the logs why and when one node or all nodes were lost."""

from __future__ import annotations

import re
import shlex
from typing import NamedTuple, Sequence

from mailha.common.errors import join_names
from mailha.why import watchdogs
from mailha.why.logs import Logs
from mailha.why.record import COROSYNC_STARTED, time_of_day

MAX_FENCING_DELAY = 120
"""The maximum time in seconds from the loss of a node to its fencing."""

MAX_BOOT_DELAY = 3600
"""How many seconds a dead node may take to boot and have systemd save its panic message."""

MAX_DETECTION_TIME = 60
"""The maximum time in seconds from Corosync's token timeout to the first input that shows it."""

STILL_RUNNING = ("network", "corosync-died", "shutdown", "stall")
"""The kinds of loss after which the services of a node may still have responded."""


class Explanation(NamedTuple):
    """The description of a cause.

    kind: the name of the cause, for scripts.
    text: the words that follow "because".
    more: any further sentences.
    """

    kind: str
    text: str
    more: str = ""


class NodeStop(NamedTuple):
    """How the cluster stopped on a node.

    orderly: True if Corosync was shut down, False after a crash or a power cut.
    last: the time of the node's last log entry, or 0 if unknown.
    back: the time when it came back.
    """

    orderly: bool
    last: float
    back: float


class LossAnalyzer:
    """Explains the loss of nodes from the logs."""

    def __init__(self, logs: Logs) -> None:
        self._logs = logs

    def explain(self, node: str, when: int, fenced: float = 0, cut_from: str = "") -> Explanation:
        """Return why a node was lost at the time `when`.

        fenced: the time when it was fenced, if known.
        cut_from: the peer, if the node and the peer each recorded the loss of the other.
        """
        lost_at = self.unresponsive_since(node, when)
        reset = watchdogs.find_reset(self._logs, node, lost_at - MAX_DETECTION_TIME,
                                     max(fenced, when) + 3)
        if reset and reset.when <= lost_at + 1:
            return Explanation("watchdog", f"{node} reset itself",
                               self._describe_reset(node, reset))
        loss = self._explain_loss(node, when, fenced, cut_from)
        return loss._replace(more=f"{loss.more} {self._describe_reset(node, reset)}".strip()) \
            if reset else loss

    def _describe_reset(self, node: str, reset: watchdogs.Reset) -> str:
        """Describe when and why a node reset itself, and whether the witness was unreachable."""
        absences = [absence.text
                    for absence in watchdogs.absences(self._logs, reset.when, reset.when)
                    if absence.node == node]
        text = f"{node} reset itself at {time_of_day(reset.when)}, because {reset.reason}."
        return " ".join([text, *absences])

    def _explain_loss(self, node: str, when: int, fenced_at: float, cut_from: str) -> Explanation:
        search, others = self._logs.search, self._others(node)
        if search("by sysadmin", others, when - 5, when + 2):
            return Explanation("shutdown", f"Corosync was stopped on {node}")
        if search("corosync.*process exited", [node], self.unresponsive_since(node, when) - 10,
                  when + 3):
            return Explanation("corosync-died", f"Corosync died on {node}",
                               f"See 'journalctl -u corosync' on {node}.")
        end = max((boot.last for boot in self._logs.boots(node)
                   if when - 300 < boot.last < when + 3), default=0)
        panic = self._panic_message(node, when)
        if panic:
            return Explanation("panic", f"the kernel of {node} panicked",
                               f"Its log shows: Kernel panic{panic}.")
        log_end_sentence = f"Its log ends at {time_of_day(end)}. " if end else ""
        power = self._power_state(node, when, fenced_at)
        if power == "off":
            return Explanation("power-cut", f"{node} lost its power",
                               f"{log_end_sentence}Its BMC reported "
                               "'off' before the cluster fenced it.")
        # A node that continues after a stall also logs that it has lost the others, as after a
        # network cut. So the first of these lines decides.
        signs = search(f"{watchdogs.COROSYNC_STALLED}|no active links|Members left|A processor "
                       "failed",
                       [node], self.unresponsive_since(node, when) - 3, when + 3)
        if signs and watchdogs.COROSYNC_STALLED in signs[0].text:
            return Explanation("stall", f"{node} or its Corosync stalled",
                               f"sbd noticed that at {time_of_day(signs[0].when)}.")
        if cut_from:
            return Explanation("network", f"the network between {node} and {cut_from} was cut",
                               "Each side treated the other as dead.")
        # Ignore these lines around a start of Corosync, which has no links yet at that time.
        if any(not search(COROSYNC_STARTED, [node], line.when - 3, line.when + 1)
               for line in search(
                "no active links|Members left", [node], when - 10, when + 3)):
            return Explanation("network", f"the network between {node} and the others was cut",
                               f"{node} lost the other nodes at the same time, and kept running.")
        # If we have the node's log, it would have shown a network cut, so that cause is ruled out.
        has_log = node not in self._logs.unread and bool(search("", [node], until=when + 3))
        causes, hint = ("a kernel panic or a hang", "") if has_log else (
            "a kernel panic, a hang or a network failure",
            " Its log could not be read in time." if node in self._logs.unread
            else " Its log will show more when it is back.")
        if power:
            return Explanation("hang" if has_log else "node-lost", f"{node} was lost with its "
                               "power on", f"{log_end_sentence}The cause was {causes}.{hint}")
        return Explanation("node-lost", f"{node} {'died' if has_log else 'was lost'}",
                           f"{log_end_sentence}Possible causes: power, hardware, {causes}. "
                           f"Check its BMC with --bmc {shlex.quote(node)}.{hint}")

    def unresponsive_since(self, node: str, when: int) -> int:
        """Return when a node that was lost at `when` last passed on Corosync's token."""
        for line in reversed(self._logs.search("A processor failed|Members joined",
                                               self._others(node), when - MAX_DETECTION_TIME,
                                               when)):
            if "joined" in line.text:
                break
            timeout = re.search(r"token timed out \((\d+)ms", line.text)
            return int(line.when) - (int(timeout[1]) // 1000 if timeout else 0)
        return when

    def explain_restart(self, nodes: Sequence[str], since: int, until: int) -> Explanation:
        """Return why the cluster stopped between two inputs.

        nodes: the nodes that are online in the first input.
        """
        stops = {node: self._find_stop(node, since, until) for node in nodes}
        crashed = [node for node, end in stops.items() if end and not end.orderly]
        stopped = [node for node, end in stops.items() if end and end.orderly]
        unknown = [node for node, end in stops.items() if not end]
        if not crashed and not unknown:
            return Explanation("shutdown", f"Corosync was stopped on {join_names(stopped)}")
        for node in crashed:
            reset = watchdogs.find_reset(self._logs, node, since, until)
            if reset:
                return Explanation("watchdog", f"{node} reset itself, and no other node took over",
                                   self._describe_reset(node, reset))
        more = [self._describe_crash(node, end, since) for node, end in stops.items()
                if end and not end.orderly]
        if stopped:
            more.append(f"Corosync was stopped on {join_names(stopped)}.")
        if unknown:
            more.append(
                f"No record shows what happened on {join_names(unknown)} after "
                f"{time_of_day(since)}.")
        guess = "The cause may be a power failure, a reset or a crash" if crashed \
            else "The cause may be a power failure"
        more.append(f"{guess}. Check the BMC with --bmc {shlex.quote([*crashed, *unknown][0])}.")
        text = f"{join_names(crashed)} stopped without a shutdown"
        if not crashed:
            text = "the cluster stopped for a reason that these records do not show"
        elif unknown:
            text += f", and no record shows that {join_names(unknown)} took over"
        return Explanation("restart" if unknown else "blackout", text, " ".join(more))

    def last_entry(self, nodes: Sequence[str], since: int, until: int) -> int:
        """Return the time of the given nodes' last log entry before a restart.

        Return 0 if the time is unknown for any node, because that node may have taken over.
        """
        ends = [end.last if end else 0
                for end in (self._find_stop(node, since, until) for node in nodes)]
        return int(max(since, *ends)) if ends and all(ends) else 0

    def started(self, node: str, since: int, until: int) -> int:
        """Return when Corosync last started on a node in a period, or `until` if not logged."""
        lines = self._logs.search(COROSYNC_STARTED, [node], since, until)
        return int(lines[-1].when) if lines else until

    def _find_stop(self, node: str, since: int, until: int) -> NodeStop | None:
        """Return how the cluster stopped on a node between two inputs, or None if not logged."""
        lines = self._logs.search(f"{COROSYNC_STARTED}|exiting normally", [node], since)
        if lines and "exiting" in lines[0].text and lines[0].when <= until:
            return NodeStop(True, lines[0].when, 0)
        boots = self._logs.boots(node)
        for old, new in zip(boots, boots[1:]):
            if old.first <= since < new.first:
                return NodeStop(False, old.last, new.first) if old.last <= until else None
        # A container has no list of boots. There, a start of Corosync without a logged exit before
        # it shows the crash.
        if lines and "exiting" not in lines[0].text and self._logs.search("", [node], until=since):
            return NodeStop(False, 0, lines[0].when)
        return None

    def _describe_crash(self, node: str, end: NodeStop, since: int) -> str:
        """Describe when a node stopped without a shutdown."""
        panic = self._panic_message(node, end.last or since)
        back = time_of_day(end.back)
        text = f"The log of {node} ends at {time_of_day(end.last)}, and it booted at {back}." \
            if end.last else f"{node} stopped between {time_of_day(since)} and {back}."
        return f"{text} Its kernel panicked{panic}." if panic else text

    def _panic_message(self, node: str, when: float) -> str:
        """Return the message of a kernel panic at that time, as saved during the next boot."""
        later = [boot.first for boot in self._logs.boots(node) if boot.first > when]
        lines = self._logs.search("Kernel panic", [node], later[0] - 5 if later else when - 60,
                                  min([when + MAX_BOOT_DELAY, *(first - 5 for first in later[1:])]))
        return lines[0].text.partition("Kernel panic")[2] if lines else ""

    def _power_state(self, node: str, when: int, fenced_at: float) -> str:
        """Return the power state ("on", "off") that a fence agent read before it acted, or ""."""
        commands = self._logs.search(
            f"action=(off|reboot) node={re.escape(node)} .*(orders|found)=", self._others(node),
            when - 5, fenced_at + 3 if fenced_at else when + MAX_FENCING_DELAY)
        reading = re.search("found=(on|off)", commands[0].text) if commands else None
        return reading[1] if reading else ""

    def _others(self, node: str) -> list[str]:
        return [name for name in self._logs.nodes if name != node]
