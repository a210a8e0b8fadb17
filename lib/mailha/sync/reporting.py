# SPDX-License-Identifier: GPL-2.0-or-later
"""What a sender says of itself: to the monitor, to the administrator's tool, to crm_mon.

The verdict names the gravest finding first, because Pacemaker shows 128 characters of it.
"""

from __future__ import annotations

import contextlib
import os
import time
from typing import Any, Iterable, Mapping

import mailha
from mailha.common import errors
from mailha.sync.cluster import show
from mailha.sync.comparing import WITHHELD
from mailha.sync.control import Handler
from mailha.sync.replica import IN_STEP, UNREACHABLE, Replica
from mailha.sync.source import SyncSource

LAG = 5.0
"""Seconds after which a change that has not been acknowledged is something to be reported."""

CONNECTED = 5.0
"""Seconds that a monitor waits for the first connection to a peer, which is just being made."""

AGAIN = 2.0
"""Seconds that a monitor waits for a new attempt at a peer that could not be reached. A stop has to
wait for a monitor, and a peer that is dead takes all of them."""

SHOWN = 3
MOST_LISTED = 1000


class SyncReport:
    """What there is to be said of a sender. unpaired: why nothing is sent to a node, by name."""

    def __init__(self, source: SyncSource) -> None:
        self.replicas: list[Replica] = []
        self.unpaired: Mapping[str, errors.MailhaError] = {}
        self._source = source
        self._shown: dict[str, str] = {}

    def handlers(self) -> dict[str, Handler]:
        """Return what can be asked for over the control socket."""
        return {"monitor": self._monitor, "status": lambda request: self.status(),
                "push": self._push, "verify": self._push, "flush": self._flush,
                "pause": self._pause, "resume": self._resume, "reload": self._reload}

    def status(self) -> dict[str, Any]:
        """Return everything, for the administrator's tool."""
        source = self._source
        return {
            "resource": source.settings.resource, "node": source.settings.node,
            "release": mailha.__version__,
            "pid": os.getpid(), "since": source.since, "generation": source.settings.generation,
            "paused": source.pause.reason(), "trouble": source.trouble,
            "files": source.files, "due": source.due, "withheld": dict(source.withheld),
            "peers": [*map(_status, self.replicas), *(
                {"node": name, "state": "not paired", "reason": error.reason,
                 "remedy": error.remedy, "unsent": 0, "oldest": 0.0, "conflicts": 0,
                 "set_aside": 0, "differing": [], "problems": [], "verified": 0.0}
                for name, error in self.unpaired.items())]}

    def verdict(self) -> tuple[int, str]:
        """Return what a monitor answers, and why."""
        source = self._source
        said: list[str] = []
        if not self.replicas and not self.unpaired:
            said.append("nothing is replicated: this node is paired with no other; 'mailha sync "
                        "pair NODE'")
        for replica in self.replicas:
            said += self._of_peer(replica)
        said += map(str, self.unpaired.values())
        if source.trouble:
            said.append(source.trouble)
        if source.due:
            said.append(f"what {source.settings.node} was sent before is not in force there, since "
                        f"this failed: {', '.join(source.due)}; mend it, then 'crm_resource "
                        f"--restart -r {source.settings.resource}'")
        return (errors.DEGRADED, "; ".join(dict.fromkeys(said))) if said else (errors.SUCCESS, "")

    def _attributes(self) -> dict[str, str]:
        """Return what crm_mon -A shows: a word or two, and numbers."""
        states = [f"{replica.node} {replica.state}" for replica in self.replicas]
        states += [f"{name} not paired" for name in self.unpaired]
        lag = int(max([replica.age() for replica in self.replicas] or [0.0]))
        # In steps that grow, since each new value is work for the cluster.
        return {"state": ", ".join(states) or "no peer",
                "lag": str(1 << lag.bit_length() >> 1),
                "differing": str(sum(len(replica.differing) + len(replica.problems)
                                     for replica in self.replicas)),
                "conflicts": str(sum(replica.conflicts + replica.set_aside
                                     for replica in self.replicas))}

    def _of_peer(self, replica: Replica) -> list[str]:
        """Return what is to be reported of a peer."""
        node, said = replica.node, []
        paths, age = replica.unsent(), replica.age()
        trouble = replica.trouble
        if trouble or not replica.connected:
            trouble = trouble or errors.Failed(f"{node} is being connected to")
            waiting = f", {len(paths)} unsent for {age:.0f} s" if paths else ""
            said.append(str(errors.Failed(trouble.reason + waiting, remedy=trouble.remedy)))
        elif age > LAG:
            said.append(f"{node} has not taken {_some(paths, 1)} for {age:.0f} s")
        if replica.missing:
            path, *others = replica.missing
            by = self._source.selection.references.get(path)
            said.append(f"{node} has no {path}{f', which {by} names' if by else ''}, and it is not "
                        f"sent: {self._source.not_sent.get(path)}; copy it, or name it in "
                        "'include'" + (f"; {len(others)} more are missing there" if others else ""))
        for code, reason in list(replica.problems.values())[:1]:
            verb = "keeps" if code == WITHHELD else "cannot take"
            said.append(f"{node} {verb} {_some(replica.problems, 1)}: {reason}")
        if replica.differing:
            said.append(f"only on {node}: {_some([each['path'] for each in replica.differing])}; "
                        "remove or 'exclude' it")
        said += [f"{node}: {name}: {reason}" for name, reason in replica.failed_hooks.items()]
        if replica.crowded:
            said.append(f"{node}: {replica.crowded}")
        if replica.conflicts or replica.set_aside:
            # An earlier release only counts them.
            which = f": {_some(replica.waiting)}" if replica.waiting else ""
            said.append(f"{node} keeps copies of files that were changed there{which}; see "
                        "'mailha sync kept' there")
        return said

    def _monitor(self, request: Mapping[str, Any]) -> str:
        """Answer from the last comparison, in plain text as release 0.1.0 does.

        A peer that could not be reached is tried again first: it may be back.
        """
        end = time.monotonic() + min(CONNECTED, float(request.get("timeout", CONNECTED)))
        for replica in self.replicas:
            left = max(0.0, end - time.monotonic())
            if replica.state == UNREACHABLE:
                with contextlib.suppress(errors.Failed):        # the attempt goes on
                    replica.compare(min(AGAIN, left))
            else:
                replica.wait_begun(left)
        code, reason = self.verdict()
        if self._source.settings.in_cluster:
            show(self._source.machine, self._source.places.resource, self._attributes(),
                 self._shown)
        return f"{code} {' '.join(reason.split())}\n"

    def _flush(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        """Wait until every peer has acknowledged all that has changed."""
        self._source.drain()
        end = time.monotonic() + float(request.get("timeout", 60))
        for replica in self.replicas:
            if not replica.wait_done(max(0.0, end - time.monotonic())):
                paths = replica.unsent()
                raise errors.Failed(
                    f"{replica.node} has not acknowledged {len(paths)} changes"
                    f"{f', such as {_some(paths)}' if paths else ''}"
                    f"{f': {replica.trouble}' if replica.trouble else ''}")
        return {"acknowledged": max([replica.acknowledged for replica in self.replicas],
                                    default=0.0)}

    def _push(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        """Compare every peer now, and say how all is then."""
        end = time.monotonic() + float(request.get("timeout", 600))
        for replica in self.replicas:
            replica.compare(max(0.0, end - time.monotonic()), force=bool(request.get("force")))
        code, reason = self.verdict()
        return {**self.status(), "reason": reason, "equal": code == errors.SUCCESS and all(
            replica.state == IN_STEP for replica in self.replicas)}

    def _pause(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        self._source.pause.begin(str(request.get("reason", "")))
        for replica in self.replicas:
            replica.wake()          # it shows that it may not send
        return {}

    def _resume(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        self._source.pause.end()
        for replica in self.replicas:
            replica.wake()
        return {}

    def _reload(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        self._source.reload()
        return {}


def _status(replica: Replica) -> dict[str, Any]:
    """Return all that is known of a peer."""
    trouble = replica.trouble or errors.Failed("")
    unsent = replica.unsent()
    return {"node": replica.node, "state": replica.state,
            "reason": trouble.reason, "remedy": trouble.remedy,
            "unsent": len(unsent), "oldest": replica.age(), "waiting": unsent[:MOST_LISTED],
            "conflicts": replica.conflicts, "set_aside": replica.set_aside,
            "differing": replica.differing[:MOST_LISTED],
            "problems": [{"path": path, "code": code, "reason": reason}
                         for path, (code, reason) in replica.problems.items()],
            "hooks": dict(replica.failed_hooks), "crowded": replica.crowded,
            "missing": replica.missing, "verified": replica.verified}


def _some(paths: Iterable[str], most: int = SHOWN) -> str:
    """Return the first paths, and how many more there are."""
    first, more = list(paths)[:most], len(list(paths)) - most
    return ", ".join(first) + (f" and {more} more" if more > 0 else "")
