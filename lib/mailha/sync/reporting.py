# SPDX-License-Identifier: GPL-2.0-or-later
"""The sender's status reports for the monitor, for `mailha sync` and for crm_mon.

The monitor's reason begins with the most serious problem, because Pacemaker shows only 128
characters.
"""

from __future__ import annotations

import contextlib
import os
import time
from typing import Any, Iterable, Mapping

import mailha
from mailha.common import errors
from mailha.sync import needed
from mailha.sync.cluster import set_attributes
from mailha.sync.comparing import NEWER, WITHHELD
from mailha.sync.control import Handler
from mailha.sync.kept import OVERWRITTEN, REVIEW_COMMAND
from mailha.sync.replica import IN_STEP, UNREACHABLE, Replica
from mailha.sync.source import SyncSource

LAG_THRESHOLD = 5.0
"""Seconds after which an unacknowledged change is reported."""

CONNECT_WAIT = 5.0
"""How long a monitor waits for the first connection to a peer, in seconds."""

RETRY_WAIT = 2.0
"""How long a monitor waits while an unreachable peer is tried again, in seconds.

With a dead peer, every monitor waits this long. Pacemaker cannot stop the resource until the
monitor has finished, so a longer wait would delay a switchover.
"""

HOOK_WAIT = 10.0
"""How long a push waits while the peer runs its hooks, in seconds."""

SHOWN = 3
"""The maximum number of paths that a message names."""

MAX_LISTED = 1000
"""The maximum number of unsent or differing paths in the JSON status."""


class SyncReport:
    """The status of a sender.

    unpaired: for each node that is not paired, the reason why nothing is sent to it.
    """

    def __init__(self, source: SyncSource) -> None:
        self.replicas: list[Replica] = []
        self.unpaired: Mapping[str, errors.MailhaError] = {}
        self._source = source

    def handlers(self) -> dict[str, Handler]:
        """Return the handlers for the control socket, by request name."""
        return {"monitor": self._monitor, "status": lambda request: self.status(),
                "push": self._push, "verify": self._push, "flush": self._flush,
                "pause": self._pause, "resume": self._resume, "reload": self._reload}

    def status(self) -> dict[str, Any]:
        """Return the full status, for `mailha sync status`."""
        source = self._source
        return {
            "resource": source.settings.resource, "node": source.settings.node,
            "release": mailha.__version__,
            "pid": os.getpid(), "since": source.since, "generation": source.settings.generation,
            "paused": source.pause.reason(), "trouble": source.trouble, "reason": self.verdict()[1],
            "files": source.files, "due": source.due, "withheld": dict(source.withheld),
            "peers": [*map(_status, self.replicas), *(
                {"node": name, "state": "not paired", "reason": error.reason,
                 "remedy": error.remedy, "unsent": 0, "oldest": 0.0, "conflicts": 0,
                 "set_aside": 0, "differing": [], "problems": [], "verified": 0.0}
                for name, error in self.unpaired.items())]}

    def verdict(self) -> tuple[int, str]:
        """Return an exit code, and the reasons why a peer may be unfit to take over."""
        source = self._source
        messages: list[str] = []
        if not self.replicas and not self.unpaired:
            messages.append("nothing is replicated: this node is not paired with any node; run "
                            "'mailha sync pair NODE'")
        for replica in self.replicas:
            messages += self._peer_messages(replica)
        messages += map(str, self.unpaired.values())
        if source.trouble:
            messages.append(source.trouble)
        if source.due:
            messages.append(
                f"changes that {source.settings.node} received are not in effect, because these "
                f"commands failed: {', '.join(source.due)}; fix the cause, then run "
                "'mailha sync push'")
        if messages:
            return errors.DEGRADED, "; ".join(dict.fromkeys(messages))
        return errors.SUCCESS, ""

    def _attributes(self) -> dict[str, str]:
        """Return the node attributes that crm_mon -A shows."""
        states = [f"{replica.node} {replica.present_state()}" for replica in self.replicas]
        states += [f"{name} not paired" for name in self.unpaired]
        lag = int(max([replica.age() for replica in self.replicas] or [0.0]))
        # Round the lag down to a power of two, because each new value makes work for the cluster.
        return {"state": ", ".join(states) or "no peer",
                "lag": str(1 << lag.bit_length() >> 1),
                "differing": str(sum(len(replica.differing) + len(replica.problems)
                                     for replica in self.replicas)),
                "conflicts": str(sum(replica.conflicts + replica.set_aside
                                     for replica in self.replicas))}

    def _peer_messages(self, replica: Replica) -> list[str]:
        """Return the messages that describe the problems with one peer."""
        node, messages = replica.node, []
        paths, age = replica.unsent(), replica.age()
        trouble = replica.trouble
        if trouble or not replica.connected:
            trouble = trouble or errors.Failed(f"still connecting to {node}")
            waiting = f", {len(paths)} unsent for {age:.0f} s" if paths else ""
            messages.append(str(errors.Failed(trouble.reason + waiting, remedy=trouble.remedy)))
        elif age > LAG_THRESHOLD:
            messages.append(f"{node} has not acknowledged {_format_paths(paths, 1)} "
                            f"for {age:.0f} s")
        if replica.missing:
            path, *others = replica.missing
            messages.append(
                f"{node} lacks {self._with_user(path)}, which is not sent: "
                f"{self._source.not_sent.get(path)}; {needed.IF_MISSING}"
                + (f"; {len(others)} more files are missing" if others else ""))
        if replica.unequal:
            path, *others = replica.unequal
            messages.append(
                f"{node} has another version of {self._with_user(path)}, which is not sent; "
                f"{needed.REMEDY}" + (f"; {len(others)} more files differ" if others else ""))
        problems = {path: problem for path, problem in replica.problems.items()
                    if problem[0] != NEWER}
        for code, reason in list(problems.values())[:1]:
            verb = "keeps" if code == WITHHELD else "cannot install"
            messages.append(f"{node} {verb} {_format_paths(problems, 1)}: {reason}")
        if replica.differing:
            extra = [difference["path"] for difference in replica.differing]
            messages.append(f"only on {node}: {_format_paths(extra)}; remove or 'exclude' it")
        messages += [f"{node}: {name}: {reason}" for name, reason in replica.failed_hooks.items()]
        if replica.crowded:
            messages.append(f"{node}: {replica.crowded}")
        if replica.conflicts or replica.set_aside:
            messages.append(f"{node} keeps copies of locally changed files: "
                            f"{_format_paths(replica.waiting)}; run '{REVIEW_COMMAND}' on {node}")
        if replica.set_aside:
            messages.append(OVERWRITTEN)
        return messages

    def _with_user(self, path: str) -> str:
        user = self._source.used_by.get(path)
        return f"{path} (used by {user})" if user else path

    def _monitor(self, request: Mapping[str, Any]) -> str:
        """Report the result of the last comparison, as an exit code and a reason in plain text.

        An unreachable peer is retried first, because it may be up again.
        """
        deadline = time.monotonic() + min(CONNECT_WAIT, float(request.get("timeout", CONNECT_WAIT)))
        for replica in self.replicas:
            remaining = max(0.0, deadline - time.monotonic())
            if replica.state == UNREACHABLE:
                with contextlib.suppress(errors.Failed):        # the attempt continues
                    replica.compare(min(RETRY_WAIT, remaining))
            else:
                replica.wait_for_first_attempt(remaining)
        code, reason = self.verdict()
        for replica in self.replicas:
            if paths := replica.newer():
                advice = (f"{replica.node} has later changes to {_format_paths(paths, 1)}; see "
                          "'mailha sync status'")
                code, reason = errors.DEGRADED, "; ".join(filter(None, (advice, reason)))
        if self._source.settings.in_cluster:
            set_attributes(self._source.machine, self._source.places.resource, self._attributes())
        return f"{code} {' '.join(reason.split())}\n"

    def _flush(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        """Wait until every peer has acknowledged all changes."""
        self._source.drain()
        deadline = time.monotonic() + float(request.get("timeout", 60))
        for replica in self.replicas:
            if not replica.wait_done(max(0.0, deadline - time.monotonic())):
                paths = replica.unsent()
                raise errors.Failed(
                    f"{replica.node} has not acknowledged {len(paths)} changes"
                    f"{f', such as {_format_paths(paths)}' if paths else ''}"
                    f"{f': {replica.trouble}' if replica.trouble else ''}")
        return {"acknowledged": max([replica.acknowledged for replica in self.replicas],
                                    default=0.0)}

    def _push(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        """Compare every peer now, and return the resulting status."""
        deadline = time.monotonic() + float(request.get("timeout", 600))
        for replica in self.replicas:
            replica.compare(max(0.0, deadline - time.monotonic()), force=bool(request.get("force")))
            if replica.unsent() and not replica.trouble:    # changed during that comparison
                replica.compare(max(0.0, deadline - time.monotonic()))
            replica.wait_for_hooks(min(HOOK_WAIT, max(0.0, deadline - time.monotonic())))
        status = self.status()
        return {**status, "equal": not status["reason"] and all(
            replica.state == IN_STEP for replica in self.replicas)}

    def _pause(self, request: Mapping[str, Any]) -> Mapping[str, Any]:
        self._source.pause.begin(str(request.get("reason", "")))
        for replica in self.replicas:
            replica.wake()          # so that its state becomes "paused"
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
    """Return the status of a peer, as a JSON object."""
    trouble = replica.trouble or errors.Failed("")
    unsent = replica.unsent()
    return {"node": replica.node, "state": replica.present_state(),
            "reason": trouble.reason, "remedy": trouble.remedy,
            "unsent": len(unsent), "oldest": replica.age(), "waiting": unsent[:MAX_LISTED],
            "conflicts": replica.conflicts, "set_aside": replica.set_aside,
            "differing": replica.differing[:MAX_LISTED],
            "problems": [{"path": path, "code": code, "reason": reason}
                         for path, (code, reason) in replica.problems.items()],
            "hooks": dict(replica.failed_hooks), "crowded": replica.crowded,
            "missing": replica.missing, "unequal": replica.unequal, "verified": replica.verified}


def _format_paths(paths: Iterable[str], limit: int = SHOWN) -> str:
    """List the first `limit` paths, and say how many more there are."""
    first, more = list(paths)[:limit], len(list(paths)) - limit
    return ", ".join(first) + (f" and {more} more" if more > 0 else "")
