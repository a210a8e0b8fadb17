# SPDX-License-Identifier: GPL-2.0-or-later
"""What the directories of a queue show, without the cost of opening each message."""

from __future__ import annotations

import contextlib
import itertools
import os
from typing import Iterator, Sequence

LONG = 2000
"""A queue with more messages is long: Postfix needs noticeable time to list it."""

_QUEUES = ("maildrop", "incoming", "active", "deferred", "hold")

_DIGITS = "0123456789BCDFGHJKLMNPQRSTVWXYZbcdfghjklmnpqrstvwxy"
"""The digits of the inode number in a long queue id; see enable_long_queue_ids in postconf(5)."""


def messages(queue: str, names: Sequence[str] = _QUEUES) -> Iterator[os.DirEntry[str]]:
    """Yield the file of each message in the named subdirectories. Raises OSError."""
    directories = [f"{queue}/{name}" for name in names]
    while directories:
        with contextlib.suppress(FileNotFoundError), os.scandir(directories.pop()) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    directories.append(entry.path)
                else:
                    yield entry


def count(queue: str, limit: int) -> int:
    """Return the number of messages, but at most `limit`. Raises OSError."""
    return sum(1 for _ in itertools.islice(messages(queue), limit))


def is_original(message: os.DirEntry[str]) -> bool:
    """Return True if a queue id ends with the file's inode number, as it does until a copy."""
    _, is_long_id, digits = message.name.rpartition("z")
    if not is_long_id:
        return message.name[5:] == f"{message.inode():X}"
    inode = 0
    for digit in digits:
        inode = inode * len(_DIGITS) + _DIGITS.find(digit)
    return inode == message.inode()
