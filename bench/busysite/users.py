# SPDX-License-Identifier: GPL-2.0-or-later
"""Mail programs that wait in IDLE, and what they notice of a fault.

Each connects again as soon as its session ends, and RETRY_AFTER seconds after an error. None sends
a keepalive.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import statistics
import threading
import time
from typing import Callable, Iterator, Sequence

from busysite import load
from failovertime.pairs import WITH_PORTBLOCK, BySetup, NotMeasured, Pair
from failovertime.report import Results
from failovertime.rounds import Returns, Run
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

PATIENCE = 45.0
"""Seconds to wait for the programs once new connections get mail."""

Session = tuple[asyncio.StreamReader, asyncio.StreamWriter]
Choice = Callable[[list[float]], float]

_PROGRAMS: dict[str, Choice] = {"median": statistics.median, "last": max}


@contextlib.contextmanager
def waiting(pair: Pair) -> Iterator[Returns]:
    """Keep load.SESSIONS programs waiting for new mail. Raises NotMeasured."""
    returns, ready, end = Returns(), threading.Event(), threading.Event()

    def run() -> None:
        with pair.lab.network():
            asyncio.run(_run_programs(pair, returns, ready, end))

    programs = ending.in_background(run)
    try:
        while not ready.wait(1):
            if programs.done():
                raise NotMeasured(f"the sessions do not open: {programs.exception()!r}")
        yield returns
        deadline = time.monotonic() + PATIENCE
        while len(returns.times) < load.SESSIONS and time.monotonic() < deadline:
            time.sleep(0.5)
    finally:
        end.set()
    programs.result()


async def _run_programs(
    pair: Pair, returns: Returns, ready: threading.Event, end: threading.Event
) -> None:
    tasks = []
    for user in range(1, load.SESSIONS + 1):
        try:
            session = await asyncio.wait_for(_begin_idle(user), LOGIN_TIMEOUT)
        except (ConnectionAbortedError, asyncio.TimeoutError):
            _repair_inbox(pair, user)
            session = await asyncio.wait_for(_begin_idle(user), LOGIN_TIMEOUT)
        tasks.append(asyncio.create_task(_stay_connected(user, session, returns)))
    await asyncio.sleep(AGE)
    ready.set()
    while not end.is_set():
        await asyncio.sleep(0.2)


def _repair_inbox(pair: Pair, user: int) -> None:
    """Delete the index of an inbox that does not open after the previous power cut."""
    command.say(f"{pair.title}: the inbox of user{user} does not open, and gets a new index")
    sh(pair.lab, pair.wait_until_idle(), f"rm -f /var/vmail/user{user}/Maildir/dovecot*")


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
            except (OSError, asyncio.TimeoutError):
                returns.with_error.add(user)
                await asyncio.sleep(RETRY_AFTER)


async def _begin_idle(user: int) -> Session:
    reader, writer = await asyncio.open_connection(ADDRESS, 143)
    with contextlib.ExitStack() as after_failure:
        after_failure.callback(writer.close)
        await reader.readline()
        login = f"1 LOGIN user{user}@shop.example {PASSWORD}"
        writer.write(f"{login}\r\n2 SELECT INBOX\r\n3 IDLE\r\n".encode())
        while not (reply := await reader.readline()).startswith(b"+"):
            if not reply or reply.split()[1] in (b"NO", b"BAD", b"BYE"):
                raise ConnectionAbortedError(f"user{user} cannot open the inbox: {reply!r}")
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
            rows.append((fault, pair, str(len(delays)), *times, str(len(run.returns.with_error))))
    heads = ("fault", "pair", "programs back", "median s", "last s", "saw an error")
    return render(heads, rows, texts=2)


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
    return met


def _typical(runs: Sequence[Run], choose: Choice) -> float:
    """Return the median over the runs of one program's delay."""
    return statistics.median(choose(_delays(run) or [math.inf]) for run in runs)
