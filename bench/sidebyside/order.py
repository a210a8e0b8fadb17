# SPDX-License-Identifier: GPL-2.0-or-later
"""The order of the candidates in a round.

The load of the machine varies, so every round runs all candidates under similar conditions. The
order rotates, so that no candidate always follows the same one, whose files are still cached.
"""

from __future__ import annotations

from typing import List, Sequence, TypeVar

Item = TypeVar("Item")


def rotated(turns: Sequence[Item], number: int) -> List[Item]:
    """Return the order of a round. Each item gets every position, and follows both adjacent items.

    number: the round, from 0. Every second round is the previous one reversed. If those rounds were
    rotated too, an even number of items would get only half of the positions.
    """
    if not turns:
        return []
    offset = number // 2 % len(turns)
    order = [*turns[offset:], *turns[:offset]]
    return order[::-1] if number % 2 else order


def comes(number: int, times: int, rounds: int) -> bool:
    """Return True if a candidate with `times` turns in total runs in this round.

    The turns are spread evenly, at most one a round, and include the last round.
    number: the round, from 0. rounds: the total number of rounds.
    """
    return (number + 1) * times // rounds > number * times // rounds
