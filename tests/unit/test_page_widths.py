# SPDX-License-Identifier: GPL-2.0-or-later
"""The pages of the manual fit a terminal, because messages send the reader to these files."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).resolve().parents[2]

PROSE_WIDTH = 80
COMMAND_WIDTH = 100
"""The columns of a command, of quoted output, and of a row of a table."""

PAGES = [
    str(path.relative_to(CHECKOUT))
    for pattern in ("*.md", "docs/*.md", "examples/**/*.md")
    for path in sorted(CHECKOUT.glob(pattern))
]

_MARK = r" *(?:- |\d+\. )?"
_ONLY_LINK = re.compile(_MARK + r"[(*!]*(?:\[[^]]*\]|\S*\])\([^)\s]*\)[)*.,;:]*")
"""Matches a line with only a link, or only the last word of one. A target cannot be broken."""
_ONLY_COMMAND = re.compile(_MARK + r"[(*]*`[^`]*`[)*.,;:]*")


def too_wide(text: str) -> list[str]:
    """Return the lines of a page that are wider than their kind may be."""
    found = []
    is_fenced = is_indented = False
    previous = ""
    for line in text.splitlines():
        if line.lstrip().startswith("```"):
            is_fenced = not is_fenced
        # An indented command follows an empty line; the rest of a list's item does not.
        is_indented = line.startswith("    ") and (is_indented or not previous)
        previous = line
        if is_fenced or is_indented or line.startswith("|") or _ONLY_COMMAND.fullmatch(line):
            width = COMMAND_WIDTH
        elif _ONLY_LINK.fullmatch(line):
            continue
        else:
            width = PROSE_WIDTH
        if len(line) > width:
            found.append(line)
    return found


@pytest.mark.parametrize("page", PAGES)
def test_page_fits_a_terminal(page: str) -> None:
    assert too_wide((CHECKOUT / page).read_text()) == []


@pytest.mark.parametrize(
    ("page", "width"),
    [
        ("{}", PROSE_WIDTH),
        ("- a\n  - b\n    {}", PROSE_WIDTH),
        ("see [a](b.md) {}", PROSE_WIDTH),
        ("```sh\n```\n{}", PROSE_WIDTH),
        ("```sh\n{}", COMMAND_WIDTH),
        ("text\n\n    a\n    {}", COMMAND_WIDTH),
        ("| {} |", COMMAND_WIDTH),
        ("`{}`.", COMMAND_WIDTH),
    ],
)
def test_one_column_too_many_is_noticed(page: str, width: int) -> None:
    room = width - len(page.format("").rpartition("\n")[2])
    assert too_wide(page.format("x" * room)) == []
    assert len(too_wide(page.format("x" * (room + 1)))) == 1


def test_line_with_only_a_link_may_be_wider() -> None:
    assert too_wide(f"- [a page]({'x' * COMMAND_WIDTH}.md#part).") == []
