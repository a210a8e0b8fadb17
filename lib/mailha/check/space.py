# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about free space and inodes. With a full disk, all mail is refused."""

from __future__ import annotations

from typing import Iterator, Mapping, Sequence

from mailha.check.cluster import Situation
from mailha.findings import catalog
from mailha.findings.finding import CRITICAL, NOTE, WARNING, Finding
from mailha.node.space import Space, format_size
from mailha.services.data import MIN_FREE

WARNING_PERCENT = 90
"""The disk usage, in percent, at which a warning is reported."""

NOTE_PERCENT = 88
"""The disk usage, in percent, at which a note is reported. An alert is cleared only below this
value, so a disk that hovers around WARNING_PERCENT does not cause an alert every hour.
"""

ENOUGH_LOCAL_SPACE = 2 << 30
"""This many free bytes are enough on a local disk of any size, because it stores no mail."""


def describe(space: Space) -> str:
    """Return how full a file system is."""
    if space.lacks_inodes and space.percent >= NOTE_PERCENT:
        return f"{space.path} has used {space.percent} % of its inodes, {space.free_inodes} left"
    return f"{space.path} is {space.percent} % full, {format_size(space.free)} left"


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield findings for mail file systems that are full or nearly full."""
    spaces = {node: facts.space for node, facts in situation.facts.items()}
    for node, space in _nearly_full(spaces):
        is_full = space.free < MIN_FREE or space.inodes and not space.free_inodes
        # A service that runs with a full disk may not start with it.
        kind = catalog.DISK_FULL if is_full else catalog.DISK_SPACE
        yield Finding(kind, CRITICAL if is_full else _level(space),
                      f"the mail disk {describe(space)}",
                      "Mail is refused, and waits on the sending servers." if is_full
                      else "When it is full, mail is refused.",
                      "enlarge the disk with 'mailha grow', or delete what is not needed; "
                      + _usage_hint(space), node)


def find_local_problems(situation: Situation) -> Iterator[Finding]:
    """Yield findings for the local file systems of all nodes."""
    return local_disk_findings({node: facts.own_space for node, facts in situation.facts.items()})


def local_disk_findings(spaces: Mapping[str, Sequence[Space]]) -> Iterator[Finding]:
    """Yield findings for local file systems that are nearly full.

    spaces: the usage of the file systems, by node.
    """
    for node, space in _nearly_full(spaces):
        if space.free < ENOUGH_LOCAL_SPACE or space.lacks_inodes:
            yield Finding(catalog.OWN_DISK_SPACE, _level(space), f"on {node}, {describe(space)}",
                          "When it is full, Pacemaker and the services cannot write their files.",
                          f"delete what is not needed; {_usage_hint(space)}", node)


def _nearly_full(spaces: Mapping[str, Sequence[Space]]) -> list[tuple[str, Space]]:
    return [(node, space) for node in spaces for space in spaces[node]
            if space.percent >= NOTE_PERCENT or space.free < MIN_FREE]


def _level(space: Space) -> str:
    return WARNING if space.percent >= WARNING_PERCENT else NOTE


def _usage_hint(space: Space) -> str:
    return f"'du -xh{' --inodes' * space.lacks_inodes} -d 3 {space.path} | sort -h' shows what " \
        "uses the space"
