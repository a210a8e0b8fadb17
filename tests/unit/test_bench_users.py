# SPDX-License-Identifier: GPL-2.0-or-later
"""How the benchmarks count what users notice: late messages, and inboxes that do not open."""

import asyncio
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "bench"), str(ROOT / "lab")]

from busysite import load, users  # noqa: E402
from failovertime import rounds, sender  # noqa: E402

ARRIVED = "smtpd[7]: 4A1F: client=unknown[198.51.100.1]"
ACTIVE = "qmgr[5]: 4A1F: from=<switchover@sender.example>, size=201, nrcpt=1 (queue active)"
SENT = "smtp[9]: 4A1F: to=<anna@shop.example>, dsn=2.0.0, status=sent (250 2.0.0 Ok)"
DEFERRED = "smtp[9]: 4A1F: to=<anna@shop.example>, dsn=4.4.1, status=deferred (Connection refused)"


@pytest.mark.parametrize(
    "events, delay, is_met",
    [
        ({110: SENT}, "10.0", True),
        ({110.5: SENT}, "10.5", False),
        ({101: DEFERRED, 500: ACTIVE, 501: SENT}, "401.0", False),
        ({101: DEFERRED, 500: ACTIVE, 530: DEFERRED, 990: ACTIVE, 991: SENT}, "over 400.0", False),
        ({}, "over", False),
        ({101: SENT, 200: ARRIVED, 201: ACTIVE, 202: SENT}, "2.0", True),
    ],
    ids=["in time", "late", "retry", "retry in a later fault", "never tried", "reused queue id"],
)
def test_longest_delay_is_read_from_the_log(events, delay, is_met):
    log = ""
    for stamp, text in {100: ARRIVED, 100.1: ACTIVE, **events}.items():
        log += f"{stamp:.6f} carol postfix/{text}\n"
    [(line, verdict)] = sender.verdicts({("switchover", "mailha setup"): sender.parse(log)}).items()
    assert line.startswith(f"switchover: longest delay {delay} ")
    assert verdict is is_met


def test_inbox_that_dovecot_repairs_is_counted_once(monkeypatch):
    replies = {2: [True], 3: [False, True], 4: [False, False]}

    async def opens(user):
        return replies[user].pop(0)

    monkeypatch.setattr(load, "SESSIONS", 4)
    monkeypatch.setattr(users, "_opens", opens)
    returns = rounds.Returns(times={1: 5.0})
    asyncio.run(users._try_other_inboxes(returns))
    assert returns.failed_opens == {3: 1, 4: 2}
