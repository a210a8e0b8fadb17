# SPDX-License-Identifier: GPL-2.0-or-later
"""The words of a command line. Tab completion uses this, so it imports nothing of mailha."""

from __future__ import annotations

from typing import Sequence


def remainder(words: Sequence[str]) -> list[str]:
    """Return the value of an argument with nargs=REMAINDER, without the "--" before it."""
    return list(words[1:] if words and words[0] == "--" else words)
