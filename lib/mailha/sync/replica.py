# SPDX-License-Identifier: GPL-2.0-or-later
"""One peer, from the sender's side: bring it what has changed, compare it, and say how it is.

Each peer has a thread, so that one that is down or slow holds up no other. A changed file goes at
once. Every half minute, at the start and after each failure everything is compared by its content:
only that is complete, and it also repairs what somebody has changed on the peer.
"""

from __future__ import annotations

import threading
import time
from dataclasses import replace
from typing import Any, Collection, Mapping

from mailha.agent import defect
from mailha.common import errors
from mailha.sync.comparing import FOREIGN, WITHHELD
from mailha.sync.link import Order, PeerLink, require_rsync
from mailha.sync.peers import Peer
from mailha.sync.protocol import HOOKS, PeerFailed, Refused
from mailha.sync.scanning import EVERYTHING
from mailha.sync.source import SyncSource

EVERY = 30.0
"""Promise: the nodes are compared every so many seconds, whatever the kernel has reported. Also the
longest pause between two attempts that fail."""

RETRY = 1.0
"""Seconds after the first attempt that fails; then each time twice as long."""

COLLECT = 0.05
"""Seconds after a change in which others gather: a call costs more than a file."""

SETTLED = 1.0
"""Seconds without a change after which the peer does what is due, such as a reload."""

ANSWER_TIMEOUT = 180.0
"""Seconds in which a call has to be answered; the disk over there may be a busy one."""

IN_STEP, BEHIND, CONNECTING = "in step", "behind", "connecting"
UNREACHABLE, REFUSED, PAUSED = "unreachable", "refused", "paused"


class Paused(errors.Failed):
    """Nothing is to be sent now."""


class Replica(threading.Thread):
    """A peer.

    state: one of the words above. trouble: why nothing can be brought to it. replaced: whether its
    own sender was started later than this one. problems: what the peer cannot do, (code, reason) by
    path. differing: what only the peer has, as mailha.sync.comparing describes it. conflicts,
    set_aside: copies that it keeps until somebody has looked at them; waiting: some of their paths.
    failed_hooks: what it could not do after changes, with the reason. crowded: that it keeps too
    many copies, or "". missing: files that the configuration names, that are not sent, and that it
    has not. verified: when both sides were last found equal, in seconds since 1970. acknowledged:
    when it last answered for a change, on the monotonic clock.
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
        self.verified = self.acknowledged = 0.0
        self._source = source
        self._link = PeerLink(source.machine, peer, source.places.resource)
        self._session = 0
        self._due: list[str] = []
        self._changed = threading.Condition()
        # When each path changed first, on the monotonic clock; EVERYTHING for a comparison.
        self._waiting: dict[str, float] = {EVERYTHING: time.monotonic()}
        self._under_way: dict[str, float] = {}
        self._compare_at = self._failed_at = 0.0
        self._stopping = self._at_once = self._force = False

    # For other threads

    def add(self, paths: Collection[str]) -> None:
        """Have what has changed brought to the peer; EVERYTHING if it is not known what has."""
        now = time.monotonic()
        with self._changed:
            for path in paths:
                self._waiting.setdefault(path, now)
            self._changed.notify_all()

    def compare(self, timeout: float, *, force: bool = False) -> None:
        """Compare everything now and bring what differs; return when that is done or has failed.

        force: delete without a limit. Raises errors.Failed if it takes longer than timeout seconds.
        """
        with self._changed:
            self._force = self._force or force
            self.wake()
            asked = self._waiting[EVERYTHING]
            if not self._changed.wait_for(lambda: (EVERYTHING, asked) not in self._changes()
                                          or self._failed_at > asked, timeout):
                raise errors.Failed(f"{self.node} could not be compared within {timeout:.0f} s")

    def wake(self) -> None:
        """Compare everything now, even if the last attempt has failed a moment ago."""
        with self._changed:
            self._waiting[EVERYTHING] = time.monotonic()
            self._at_once = True
            self._changed.notify_all()

    def wait_done(self, timeout: float, *, reachable: bool = False) -> bool:
        """Wait until all that has changed by now is there; tell whether it is.

        reachable: give up as soon as the peer cannot be reached.
        """
        with self._changed:
            wanted = self._changes()
            self._changed.wait_for(lambda: wanted.isdisjoint(self._changes()) or (
                reachable and not self.connected), timeout)
            return wanted.isdisjoint(self._changes())

    def wait_begun(self, timeout: float) -> None:
        """Wait until it is known whether the peer can be reached at all."""
        with self._changed:
            self._changed.wait_for(lambda: self.state != CONNECTING, timeout)

    def stop(self) -> None:
        """End the thread when its call has been answered."""
        with self._changed:
            self._stopping = True
            self._changed.notify_all()

    @property
    def connected(self) -> bool:
        """Whether the peer takes what is sent to it."""
        return self.state in (IN_STEP, BEHIND)

    def unsent(self) -> list[str]:
        """Return the paths that it has not acknowledged, in order."""
        return sorted({path for path, _ in self._changes()} - {EVERYTHING})

    def age(self) -> float:
        """Return for how many seconds the oldest of them has been waiting."""
        since = [moment for path, moment in self._changes() if path != EVERYTHING]
        return time.monotonic() - min(since) if since else 0.0

    def _changes(self) -> set[tuple[str, float]]:
        """Return what it has not acknowledged, and since when. A path may have changed again while
        it is under way.
        """
        with self._changed:
            return {*self._waiting.items(), *self._under_way.items()}

    # The thread

    def run(self) -> None:
        """Bring what has changed, again and again."""
        pause = RETRY
        while not self._stopping:
            try:
                self._turn()
                pause = RETRY
            # A thread that ended for a defect of ours would leave a peer that nobody serves.
            except Exception as error:
                self._fail(error if isinstance(error, errors.MailhaError) else errors.Failed(
                    f"defect of mailha: {type(error).__name__} at {defect.place_of(error)}: "
                    f"{error}", remedy="report it to the authors of mailha"))
                with self._changed:
                    self._changed.wait_for(lambda: self._at_once or self._stopping, pause)
                pause = min(EVERY, 2 * pause)

    def _turn(self) -> None:
        """Wait for something to do, and do it. Raises errors.MailhaError."""
        with self._changed:
            self._at_once = False
            if not self._waiting and not self._changed.wait_for(
                    lambda: self._waiting or self._stopping,
                    SETTLED if self._due else self._compare_at - time.monotonic()):
                if self._due:
                    self._run_hooks()
                    return
                self._waiting[EVERYTHING] = time.monotonic()
        time.sleep(COLLECT)
        self._source.drain()
        reason = self._source.pause.reason()
        if reason:
            raise Paused(reason)
        with self._changed:
            # A changed file does not wait for a comparison.
            named = self._waiting.keys() - {EVERYTHING} if self._session else set()
            self._under_way = {path: self._waiting.pop(path) for path in named or [*self._waiting]}
        if not self._stopping:
            self._bring(self._source.order(
                named or [EVERYTHING], self._session), compare=not named)

    def _bring(self, order: Order, *, compare: bool) -> None:
        """Make the peer what an order says. compare: ask first which files it needs."""
        places, wanted = self._source.places, list(order.entries)
        if compare:
            require_rsync()
            order.force, self._force = self._force, False
            answer = self._link.compare(order, ANSWER_TIMEOUT)
            order, wanted = replace(order, session=answer["session"]), answer["wanted"]
        if wanted:
            answer = self._link.carry(places, order, wanted, ANSWER_TIMEOUT)
        elif not compare:
            answer = self._link.compare(order, ANSWER_TIMEOUT)
        self._take(order, answer)

    def _take(self, order: Order, answer: Mapping[str, Any]) -> None:
        """Take in what the peer has answered to an order."""
        self._session, self._due = answer["session"], answer["due"]
        problems = {each["path"]: (each["code"], each["reason"]) for each in answer["problems"]}
        skipped = {*answer["skipped"],
                   *(path for path, (code, _) in problems.items() if code == WITHHELD)}
        self._source.agree(self.node, order, {*problems, *answer["wanted"], *skipped}, skipped)
        self.problems = {**{path: problem for path, problem in self.problems.items()
                            if not order.covers(path)}, **problems}
        if EVERYTHING in order.whole:
            self.conflicts, self.set_aside = answer["conflicts"], answer["unsent"]
            self.waiting = answer["waiting"]
            self.crowded, self.missing = answer["crowded"], answer["missing"]
            self.differing = [each for each in answer["differing"] if each["known"] == FOREIGN]
            self._compare_at = time.monotonic() + EVERY
            if not self.problems and not self.differing:
                self.verified = time.time()
        with self._changed:
            self._under_way = {}
            self.acknowledged = time.monotonic()
            self._show(BEHIND if self.problems or self.differing else IN_STEP)

    def _run_hooks(self) -> None:
        """Let the peer do what is due after the last changes; what fails is due again."""
        self._due = []
        order = self._source.order([], self._session)
        self.failed_hooks = self._link.ask("hooks", order.resource, order.to_message(), HOOKS,
                                           ANSWER_TIMEOUT)["hooks"]

    def _fail(self, error: errors.MailhaError) -> None:
        """Show why the peer does not take anything; then everything has to be compared."""
        refusal = error.refusal if isinstance(error, Refused) else ""
        self.replaced = refusal == "replaced"
        self._session = 0
        with self._changed:
            self._waiting = {EVERYTHING: time.monotonic(), **self._waiting, **self._under_way}
            self._under_way = {}
            self._failed_at = time.monotonic()
            self._show(PAUSED if isinstance(error, Paused) or refusal == "busy" else
                       REFUSED if refusal else
                       BEHIND if isinstance(error, PeerFailed) else UNREACHABLE, error)

    def _show(self, state: str, trouble: errors.MailhaError | None = None) -> None:
        self.state, self.trouble = state, trouble
        self._changed.notify_all()
