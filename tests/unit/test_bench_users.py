# SPDX-License-Identifier: GPL-2.0-or-later
"""How bench/busy counts the inboxes that do not open."""

import asyncio
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "bench"), str(ROOT / "lab")]

from busysite import load, users  # noqa: E402
from failovertime import rounds  # noqa: E402


def test_inbox_that_dovecot_repairs_is_counted_once(monkeypatch):
    replies = {2: [True], 3: [False, True], 4: [False, False]}

    async def opens(user):
        return replies[user].pop(0)

    monkeypatch.setattr(load, "SESSIONS", 4)
    monkeypatch.setattr(users, "_opens", opens)
    returns = rounds.Returns(times={1: 5.0})
    asyncio.run(users._try_other_inboxes(returns))
    assert returns.failed_opens == {3: 1, 4: 2}
