# SPDX-License-Identifier: GPL-2.0-or-later
"""The sender's view of one peer: send changes to it, compare it, and track its state.

Each peer has its own thread, so that a slow or dead peer does not delay the others. A changed file
is sent immediately. A full comparison of the content runs at startup, every 30 seconds and after
each failure. Only that comparison finds every difference, and it also reverts changes made on the
peer.
"""

from __future__ import annotations

import threading
import time
from typing import Any, Collection, Mapping

from mailha.agent import internal_error
from mailha.common import errors
from mailha.peering.peers import Peer
from mailha.peering.protocol import HOOKS, PeerFailed, Refused
from mailha.sync import needed
from mailha.sync.comparing import FOREIGN, NEWER, WITHHELD
from mailha.sync.link import PeerLink, SyncRequest, require_rsync
from mailha.sync.path_limit import TooManyPaths
from mailha.sync.scanning import EVERYTHING
from mailha.sync.source import SyncSource

COMPARE_INTERVAL = 30.0
"""Guarantee: the nodes are compared at this interval in seconds, with or without inotify events.
This is also the longest delay between two failed attempts.
"""

FIRST_RETRY_DELAY = 1.0
"""Seconds to wait after the first failed attempt. The delay doubles after each further failure."""

BATCH_DELAY = 0.05
"""Seconds to wait for more changes, because an extra call costs more than an extra file."""

HOOK_DELAY = 1.0
"""Seconds without a change before the peer runs its hooks (commands such as a service reload)."""

ANSWER_TIMEOUT = 180.0
"""Seconds to wait for a reply. The peer's disk may be busy."""

IN_STEP, BEHIND, CONNECTING = "in step", "behind", "connecting"
UNREACHABLE, REFUSED, PAUSED = "unreachable", "refused", "paused"


class Paused(errors.Failed):
    """Replication is paused."""


class Replica(threading.Thread):
    """The thread that serves one peer.

    state: one of the constants above, as of the last attempt; see present_state().
    trouble: why nothing can be sent to the peer.
    replaced: True if the peer is running a sender that was started after this one.
    problems: the paths that the peer cannot install, each with (code, reason).
    differing: the paths that exist only on the peer; see mailha.sync.comparing.
    conflicts: how many unreviewed copies the peer keeps of files changed on it as the standby.
    set_aside: how many unreviewed copies it keeps of changes that it had not sent when it was last
        the active node.
    waiting: the original paths of some of those copies.
    failed_hooks: the reason for each failed hook.
    crowded: a warning about too many kept copies, or "".
    missing: files that the configuration refers to, but that are not sent and do not exist on the
        peer.
    unequal: such files that the peer has with another content.
    verified: the Unix time when the nodes were last found to be identical.
    acknowledged: the monotonic time of the last acknowledgement.
    """

    def __init__(self, peer: Peer, source: SyncSource) -> None:
        super().__init__(name=f"replica {peer.node}", daemon=True)
        self.node = peer.node
        self.state = CONNECTING
        self.trouble: errors.MailhaError | None = None
        self.replaced = False
        self.problems: dict[str, tuple[str, str]] = {}
        self.differing: list[dict[str, str]] = []
        self.conflicts = self.set_aside = 0
        self.waiting: list[str] = []
        self.failed_hooks: dict[str, str] = {}
        self.crowded = ""
        self.missing: list[str] = []
        self.unequal: list[str] = []
        self.verified = self.acknowledged = 0.0
        self._source = source
        self._link = PeerLink(source.machine, peer, source.places.resource)
        self._session = 0
        self._pending_hooks: list[str] = []
        self._changed = threading.Condition()
        # The paths to send, each with the monotonic time of its first change. The path EVERYTHING
        # requests a full comparison. Only that sends a directory, whose path ends with "/".
        self._queued: dict[str, float] = {EVERYTHING: time.monotonic()}
        self._in_flight: dict[str, float] = {}
        self._compare_at = self._failed_at = 0.0
        self._stopping = self._retry_now = self._force = False

    # Methods called from other threads

    def add(self, paths: Collection[str]) -> None:
        """Queue changed paths for the peer. EVERYTHING requests a full comparison."""
        now = time.monotonic()
        with self._changed:
            for path in paths:
                self._queued.setdefault(path, now)
            self._changed.notify_all()

    def compare(self, timeout: float, *, force: bool = False) -> None:
        """Run a full comparison now, send the differences, and wait for success or failure.

        force: ignore the limits on deletions, and replace the peer's newer files.
        Raises errors.Failed after `timeout` seconds.
        """
        with self._changed:
            self._force = self._force or force
            self.wake()
            requested_at = self._queued[EVERYTHING]
            if not self._changed.wait_for(lambda: (EVERYTHING, requested_at) not in self._changes()
                                          or self._failed_at > requested_at, timeout):
                raise errors.Failed(
                    f"the comparison with {self.node} timed out after {timeout:.0f} s")

    def wake(self) -> None:
        """Start a full comparison now, even if the last attempt has just failed."""
        with self._changed:
            self._queued[EVERYTHING] = time.monotonic()
            self._retry_now = True
            self._changed.notify_all()

    def wait_done(self, timeout: float, *, reachable: bool = False) -> bool:
        """Wait until the peer has all changes made so far. Return True if it has them.

        reachable: give up as soon as the peer is unreachable.
        """
        with self._changed:
            pending = self._changes()
            self._changed.wait_for(lambda: pending.isdisjoint(self._changes()) or (
                reachable and not self.connected), timeout)
            return pending.isdisjoint(self._changes())

    def wait_for_hooks(self, timeout: float) -> None:
        """Wait until the peer has run its pending hooks, or cannot be asked to."""
        with self._changed:
            self._changed.wait_for(lambda: not self._pending_hooks or self.trouble, timeout)

    def wait_for_first_attempt(self, timeout: float) -> None:
        """Wait until the first connection attempt has succeeded or failed."""
        with self._changed:
            self._changed.wait_for(lambda: self.state != CONNECTING, timeout)

    def stop(self) -> None:
        """Stop the thread after its current call."""
        with self._changed:
            self._stopping = True
            self._changed.notify_all()

    @property
    def connected(self) -> bool:
        """True if the peer accepts changes."""
        return self.state in (IN_STEP, BEHIND)

    def present_state(self) -> str:
        """Return the state, which is IN_STEP only if every known change has arrived."""
        with self._changed:
            return BEHIND if self.state == IN_STEP and self.unsent() else self.state

    def unsent(self) -> list[str]:
        """Return the sorted paths that the peer has not acknowledged."""
        return sorted({path for path, _ in self._changes()} - {EVERYTHING})

    def newer(self) -> list[str]:
        """Return the sorted paths that the peer keeps, because its version is the newer one."""
        return sorted(path for path, (code, _) in self.problems.items() if code == NEWER)

    def age(self) -> float:
        """Return the age of the oldest unacknowledged change, in seconds."""
        change_times = [changed_at for path, changed_at in self._changes() if path != EVERYTHING]
        return time.monotonic() - min(change_times) if change_times else 0.0

    def _changes(self) -> set[tuple[str, float]]:
        """Return the unacknowledged paths, each with the time of its change.

        A path occurs twice if it changed again during its transfer.
        """
        with self._changed:
            return {*self._queued.items(), *self._in_flight.items()}

    # Methods that run in this thread

    def run(self) -> None:
        """Send changes until the thread is stopped."""
        retry_delay = FIRST_RETRY_DELAY
        while not self._stopping:
            try:
                self._step()
                retry_delay = FIRST_RETRY_DELAY
            # Catch bugs too: if the thread ended, this peer would get no more changes.
            except Exception as error:
                self._fail(error if isinstance(error, errors.MailhaError) else errors.Failed(
                    f"internal error: {type(error).__name__} at "
                    f"{internal_error.location_of(error)}: {error}",
                    remedy="report it to the authors of mailha"))
                with self._changed:
                    self._changed.wait_for(lambda: self._retry_now or self._stopping, retry_delay)
                retry_delay = min(COMPARE_INTERVAL, 2 * retry_delay)

    def _step(self) -> None:
        """Wait for the next task and run it. Raises errors.MailhaError."""
        with self._changed:
            self._retry_now = False
            if not self._queued and not self._changed.wait_for(
                    lambda: self._queued or self._stopping,
                    HOOK_DELAY if self._pending_hooks else self._compare_at - time.monotonic()):
                if not self._pending_hooks:
                    self._queued[EVERYTHING] = time.monotonic()
            is_idle = not self._queued and not self._stopping
        if is_idle:
            self._run_hooks()
            return
        time.sleep(BATCH_DELAY)
        self._source.drain()
        reason = self._source.pause.reason()
        if reason:
            raise Paused(reason)
        with self._changed:
            # Send changed files first; a pending full comparison stays queued. Without a session
            # (at the start or after a failure), only a full comparison will do.
            files = {path for path in self._queued if self._session and not path.endswith("/")}
            self._in_flight = {path: self._queued.pop(path) for path in files or [*self._queued]}
        if not self._stopping:
            self._send(self._source.make_request(
                files or [EVERYTHING], self._session), compare=not files)

    def _send(self, request: SyncRequest, *, compare: bool) -> None:
        """Apply a request to the peer.

        compare: True to ask the peer first which files it needs.
        """
        places, paths = self._source.places, list(request.entries)
        if compare:
            require_rsync()
            request.force, self._force = self._force, False
            answer = self._link.reconcile(places, request, ANSWER_TIMEOUT, self._count_as_unsent)
        elif paths:
            answer = self._link.send(places, request, paths, ANSWER_TIMEOUT)
        else:
            answer = self._link.compare(request, ANSWER_TIMEOUT)
        self._process_reply(request, answer)

    def _count_as_unsent(self, paths: list[str]) -> None:
        """Record the differences that a comparison has found. They may have caused no event."""
        now = time.monotonic()
        with self._changed:
            self._in_flight = {**dict.fromkeys(paths, now), **self._in_flight}

    def _process_reply(self, request: SyncRequest, answer: Mapping[str, Any]) -> None:
        """Update the state from the peer's reply to a request."""
        self._session, self._pending_hooks = answer["session"], answer["due"]
        self.failed_hooks = {name: reason for name, reason in self.failed_hooks.items()
                             if name in answer["due"]}
        problems = {item["path"]: (item["code"], item["reason"]) for item in answer["problems"]}
        skipped = {*answer["skipped"],
                   *(path for path, (code, _) in problems.items() if code == WITHHELD)}
        self._source.agree(self.node, request, {*problems, *answer["wanted"], *skipped}, skipped,
                           int(answer.get("revision", 0)))
        self.problems = {**self._undecided_problems(request), **problems}
        if EVERYTHING in request.whole:
            self._source.record_newer(self.node, self.newer())
            self.conflicts, self.set_aside = answer["conflicts"], answer["unsent"]
            self.waiting = answer["waiting"]
            self.crowded, self.missing = answer["crowded"], answer["missing"]
            self.unequal = needed.unequal(self._source.machine, request, answer["digests"])
            self.differing = [item for item in answer["differing"] if item["known"] == FOREIGN]
            self._compare_at = time.monotonic() + COMPARE_INTERVAL
            if self._is_equal():
                self.verified = time.time()
        with self._changed:
            self._in_flight = {}
            self.acknowledged = time.monotonic()
            self._set_state(IN_STEP if self._is_equal() else BEHIND)

    def _is_equal(self) -> bool:
        return not (self.problems or self.differing or self.missing or self.unequal)

    def _undecided_problems(self, request: SyncRequest) -> dict[str, tuple[str, str]]:
        """Return the earlier problems that the reply to a request says nothing about."""
        undecided = {}
        for path, problem in self.problems.items():
            # No request covers a path that was excluded later, so its problem would never end.
            is_excluded = EVERYTHING in request.whole and request.selection.why_not(path)
            if not is_excluded and not request.covers(path):
                undecided[path] = problem
        return undecided

    def _run_hooks(self) -> None:
        """Ask the peer to run its pending hooks. A hook that fails stays pending."""
        request = self._source.make_request([], self._session)
        self.failed_hooks = self._link.query("hooks", request.resource, request.to_message(), HOOKS,
                                             ANSWER_TIMEOUT)["hooks"]
        with self._changed:
            self._pending_hooks = []
            self._changed.notify_all()

    def _fail(self, error: errors.MailhaError) -> None:
        """Record why the peer is not accepting changes, and request a full comparison."""
        refusal = error.refusal if isinstance(error, Refused) else ""
        self.replaced = refusal == "replaced"
        self._session = 0
        if not isinstance(error, (Paused, Refused)):
            self._link.close()
        with self._changed:
            self._queued = {EVERYTHING: time.monotonic(), **self._queued, **self._in_flight}
            self._in_flight = {}
            self._failed_at = time.monotonic()
            self._set_state(PAUSED if isinstance(error, Paused) or refusal == "busy" else
                            REFUSED if refusal or isinstance(error, TooManyPaths) else
                            BEHIND if isinstance(error, PeerFailed) else UNREACHABLE, error)

    def _set_state(self, state: str, trouble: errors.MailhaError | None = None) -> None:
        self.state, self.trouble = state, trouble
        self._changed.notify_all()
