# SPDX-License-Identifier: GPL-2.0-or-later
"""Measure the deliveries per second, and the bytes that they write to the mail disk."""

from __future__ import annotations

import os
import statistics
import time
from pathlib import Path
from typing import NamedTuple, Sequence

from busysite.load import USERS, WAIT_FOR_QUEUE
from failovertime.pairs import NotMeasured, Pair
from mailserver.pairs import sh
from sidebyside.order import rotated
from sidebyside.table import render

TARGET = 0.9
"""The lowest allowed ratio of mailha's rate to the rate of the pair built by hand."""

_SECTOR = 512

_SENDERS = """
python3 - <<'END'
import smtplib
from concurrent.futures import ThreadPoolExecutor
message = b"Subject: busy\\r\\n\\r\\n" + b"%098d\\r\\n" % 0 * ({size} // 100)
def send(numbers):
    with smtplib.SMTP("127.0.0.1") as server:
        for number in numbers:
            server.sendmail("anna@shop.example", "user%d@shop.example" % number, message)
with ThreadPoolExecutor(8) as pool:
    list(pool.map(send, [range(first, {messages} + 1, 8) for first in range(1, 9)]))
END
"""
"""A script in which eight clients send one message to each of the first users."""


class Batch(NamedTuple):
    """Messages of one size, in bytes."""

    messages: int
    size: int


BATCHES = {"20 kB": Batch(1500, 20_000), "1 MB": Batch(200, 1_000_000)}


class Cost(NamedTuple):
    """rate: deliveries per second. written: bytes written for each byte of mail."""

    rate: float
    written: float


def create_mailboxes(pair: Pair) -> None:
    """Deliver the first message of each user, which costs more than a later one."""
    deliver(pair, Batch(USERS, 2000))


def compare(ours: Pair, theirs: Pair, runs: int) -> tuple[str, dict[str, bool]]:
    """Return the table of both pairs, and each target as a line with whether it is met."""
    rows, verdicts = [], {}
    for name, batch in BATCHES.items():
        costs: dict[Pair, list[Cost]] = {ours: [], theirs: []}
        for number in range(runs):
            for pair in rotated([ours, theirs], number):
                costs[pair].append(deliver(pair, batch))
        for pair, measured in costs.items():
            rate, written = _median(measured)
            each = " ".join(f"{cost.rate:.0f}" for cost in measured)
            rows.append((name, pair.title, f"{rate:.0f}", f"{written:.1f}", each))
        ratio = _median(costs[ours]).rate / _median(costs[theirs]).rate
        verdicts[f"{name}: {ratio:.2f} of the rate by hand, target {TARGET}"] = ratio >= TARGET
    head = ("message", "pair", "deliveries per second", "bytes written per byte", "each run")
    return render(head, rows, texts=2), verdicts


def deliver(pair: Pair, batch: Batch) -> Cost:
    """Send a batch, and wait for its delivery. Raises NotMeasured if a message is missing."""
    node = pair.wait_until_idle()
    stored, written = _count_messages(pair, node), _bytes_written(pair, node)
    os.sync()  # both disks are files on the host, which may still be writing the previous batch
    begin = time.monotonic()
    sh(pair.lab, node, _SENDERS.format(**batch._asdict()) + WAIT_FOR_QUEUE)
    seconds = time.monotonic() - begin
    written = _bytes_written(pair, node) - written
    arrived = _count_messages(pair, node) - stored
    if arrived != batch.messages:
        raise NotMeasured(f"{pair.title}: {arrived} of {batch.messages} messages have arrived")
    return Cost(batch.messages / seconds, written / (batch.messages * batch.size))


def _median(costs: Sequence[Cost]) -> Cost:
    rate = statistics.median(cost.rate for cost in costs)
    return Cost(rate, statistics.median(cost.written for cost in costs))


def _count_messages(pair: Pair, node: str) -> int:
    return int(sh(pair.lab, node, "find /var/vmail/ -path '*/user*/new/*' | wc -l"))


def _bytes_written(pair: Pair, node: str) -> int:
    """Return the counter of the mail disk, after it has written all that was waiting."""
    device = sh(pair.lab, node, "sync -f /var/vmail/; stat -c %Hd:%Ld /var/vmail/").strip()
    counters = Path("/sys/dev/block", device, "stat").read_text().split()
    return int(counters[6]) * _SECTOR
