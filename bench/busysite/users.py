# SPDX-License-Identifier: GPL-2.0-or-later
"""Mail programs that wait in IDLE, and what they notice of a fault.

Each connects again as soon as its session ends, and RETRY_AFTER seconds after an error. None sends
a keepalive. After a power cut, the inbox of each program that has not returned is opened, too.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import statistics
import threading
import time
from concurrent.futures import Future
from typing import Any, Callable, Coroutine, Iterator, Sequence

from busysite import load
from failovertime.pairs import WITH_PORTBLOCK, BySetup, NotMeasured, Pair
from failovertime.report import Results
from failovertime.rounds import Returns, Run
from failovertime.sites import POWER_CUT
from mailserver.pairs import ADDRESS, sh
from mailserver.sites import PASSWORD
from sidebyside import command, ending
from sidebyside.table import render

TARGET = 1.0
"""The largest allowed ratio of a program's time to its time with portblock."""

RETRY_AFTER = 5.0
LOGIN_TIMEOUT = 60.0

AGE = 25.0
"""Seconds from the last login to the fault. Most sessions of a real site are old."""

PATIENCE = 90.0
"""Seconds from the fault until a program counts as not back, unless new mail takes longer."""

ATTEMPTS = 2
"""How often an inbox is tried. Dovecot repairs some damage when it finds it."""

AT_ONCE = 10
"""The number of inboxes that are tried at the same time."""

Session = tuple[asyncio.StreamReader, asyncio.StreamWriter]
Choice = Callable[[list[float]], float]

_PROGRAMS: dict[str, Choice] = {"median": statistics.median, "last": max}


class InboxError(ConnectionAbortedError):
    """The login has succeeded, but the inbox does not open."""


@contextlib.contextmanager
def waiting(pair: Pair, fault: str) -> Iterator[Returns]:
    """Keep load.SESSIONS programs waiting for new mail. Raises NotMeasured."""
    returns, ready, end = Returns(), threading.Event(), threading.Event()
    programs = _start(pair, _run_programs(returns, ready, end))
    try:
        while not ready.wait(1):
            if programs.done():
                raise NotMeasured(f"the sessions do not open: {programs.exception()!r}")
        deadline = time.monotonic() + PATIENCE
        yield returns
        while len(returns.times) < load.SESSIONS and time.monotonic() < deadline:
            time.sleep(0.5)
    finally:
        end.set()
    programs.result()
    if fault == POWER_CUT:
        _start(pair, _try_other_inboxes(returns)).result()
        _repair_inboxes(pair, list(returns.failed_opens))


def _start(pair: Pair, clients: Coroutine[Any, Any, None]) -> Future[None]:
    """Run clients outside the cluster. In the main thread, asyncio could swallow a signal."""

    def run() -> None:
        with pair.lab.network():
            asyncio.run(clients)

    return ending.in_background(run)


async def _run_programs(returns: Returns, ready: threading.Event, end: threading.Event) -> None:
    tasks = []
    for user in range(1, load.SESSIONS + 1):
        session = await asyncio.wait_for(_begin_idle(user), LOGIN_TIMEOUT)
        tasks.append(asyncio.create_task(_stay_connected(user, session, returns)))
    await asyncio.sleep(AGE)
    ready.set()
    while not end.is_set():
        await asyncio.sleep(0.2)


async def _try_other_inboxes(returns: Returns) -> None:
    """Open the inbox of each program that is not back, and count the failures."""
    users = (user for user in range(1, load.SESSIONS + 1) if user not in returns.times)

    async def try_inboxes() -> None:
        for user in users:
            while returns.failed_opens[user] < ATTEMPTS and not await _opens(user):
                returns.failed_opens[user] += 1

    await asyncio.gather(*(try_inboxes() for _ in range(AT_ONCE)))


async def _opens(user: int) -> bool:
    try:
        _, writer = await asyncio.wait_for(_begin_idle(user), LOGIN_TIMEOUT)
    except (OSError, asyncio.TimeoutError):
        return False
    writer.close()
    return True


def _repair_inboxes(pair: Pair, users: Sequence[int]) -> None:
    """Delete the indexes of some inboxes, so that the next run begins with a healthy site."""
    if users:
        command.say(f"{pair.title}: {len(users)} inboxes did not open, and get new indexes")
        indexes = " ".join(f"user{user}/Maildir/dovecot*" for user in users)
        sh(pair.lab, pair.wait_until_idle(), f"cd /var/vmail; rm -f {indexes}; sync -f .")


async def _stay_connected(user: int, session: Session, returns: Returns) -> None:
    while True:
        reader, writer = session
        with contextlib.closing(writer), contextlib.suppress(OSError):
            await reader.read()
        returns.times.pop(user, None)
        while user not in returns.times:
            try:
                session = await asyncio.wait_for(_begin_idle(user), LOGIN_TIMEOUT)
                returns.times[user] = time.time()
            except (OSError, asyncio.TimeoutError) as error:
                returns.with_error.add(user)
                if isinstance(error, InboxError):
                    returns.failed_opens[user] += 1
                await asyncio.sleep(RETRY_AFTER)


async def _begin_idle(user: int) -> Session:
    reader, writer = await asyncio.open_connection(ADDRESS, 143)
    with contextlib.ExitStack() as after_failure:
        after_failure.callback(writer.close)
        await reader.readline()
        login = f"1 LOGIN user{user}@shop.example {PASSWORD}"
        writer.write(f"{login}\r\n2 SELECT INBOX\r\n3 IDLE\r\n".encode())
        error = ConnectionAbortedError
        while not (reply := await reader.readline()).startswith(b"+"):
            if not reply or reply.split()[1] in (b"NO", b"BAD", b"BYE"):
                raise error(f"user{user} cannot open the inbox: {reply!r}")
            if reply.startswith(b"1 OK"):
                error = InboxError
        after_failure.pop_all()
    return reader, writer


def _delays(run: Run) -> list[float]:
    """Return the seconds from the fault to the return of each program."""
    return [moment - run.begin for moment in run.returns.times.values()]


def table(results: Results) -> str:
    """Return a row for each run. The times count from the fault."""
    rows = []
    for (fault, pair), runs in results.items():
        for run in runs:
            delays, times = _delays(run), ["", ""]
            if delays and run.phases:
                times = [f"{statistics.median(delays):.1f}", f"{max(delays):.1f}"]
            errors, inboxes = str(len(run.returns.with_error)), ["", ""]
            if fault == POWER_CUT:
                inboxes = [str(_count_inboxes(run, failures)) for failures in (1, ATTEMPTS)]
            rows.append((fault, pair, str(len(delays)), *times, errors, *inboxes))
    heads = ("fault", "pair", "programs back", "median s", "last s", "saw an error")
    return render((*heads, "inboxes that did not open", "nor at the second attempt"), rows, texts=2)


def _count_inboxes(run: Run, failures: int) -> int:
    """Return how many inboxes have failed to open at least so many times."""
    return sum(count >= failures for count in run.returns.failed_opens.values())


def verdicts(results: Results) -> dict[str, bool]:
    """Return each target with its measurement, and whether it is met."""
    met = {}
    for fault in load.SITE.faults:
        runs, peer = results[fault, BySetup.title], results[fault, WITH_PORTBLOCK]
        back = min(len(run.returns.times) for run in runs)
        errors = max(len(run.returns.with_error) for run in runs)
        met[f"{fault}: {back} of {load.SESSIONS} programs are back"] = back == load.SESSIONS
        met[f"{fault}: {errors} saw an error"] = not errors
        for name, choose in _PROGRAMS.items():
            ratio = _typical(runs, choose) / _typical(peer, choose)
            line = f"{fault}, {name} program: {ratio:.2f} of the time with portblock"
            met[f"{line}, target {TARGET:g}"] = ratio <= TARGET
    damaged = max(_count_inboxes(run, 1) for run in results[POWER_CUT, BySetup.title])
    met[f"{POWER_CUT}: {damaged} of {load.SESSIONS} inboxes did not open, target 0"] = not damaged
    return met


def _typical(runs: Sequence[Run], choose: Choice) -> float:
    """Return the median over the runs of one program's delay."""
    return statistics.median(choose(_delays(run) or [math.inf]) for run in runs)
