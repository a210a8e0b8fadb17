# SPDX-License-Identifier: GPL-2.0-or-later
"""The commands of the manual's three ways to a cluster made by hand, in their order.

A comment such as "# on bob, with pcs" in a block says where the next commands run.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple

DOCS = Path(__file__).resolve().parents[1] / "docs"

PAGES = {
    "BlueMind 5": ("bluemind.md", "Cluster made by hand"),
    "Kopano": ("kopano.md", "Cluster made by hand"),
    "several Cyrus servers": ("cyrus-buddies.md", "Build the cluster"),
}
"""The page and the section of each way, by its name in the table of by-hand.md."""

_BLOCK_OR_LINK = re.compile(r"(?s)```sh\n(.*?)```|\[steps? (\d)(?: to (\d))?\]\(by-hand\.md#")
_PLACE = re.compile(r"# on (bob|alice|both nodes)(?:, with (pcs|crmsh))?")


class Command(NamedTuple):
    node: str
    text: str


def commands(way, tool):
    """Return the commands for pcs or crmsh. A command for both nodes appears twice."""
    page, heading = PAGES[way]
    row = re.search(rf"(?m)^\| \[{way}\]\S+ \| `(\S+)` \| `(.*)` \|", _page("by-hand.md"))
    guarded = re.search(rf"(?m)^\| {way.rstrip(' 5')} \| `(\w+)` \|", _page("by-hand.md"))
    found = []
    for node, text in _commands(_section(page, heading), tool):
        text = text.replace("FOLDER", row[1]).replace("ACCOUNTS", row[2])
        found.append(Command(node, text.replace("RESOURCE", guarded[1])))
    return found


def _commands(section, tool):
    for match in _BLOCK_OR_LINK.finditer(section):
        if match[1]:
            yield from _block(match[1], tool)
        else:
            for number in range(int(match[2]), int(match[3] or match[2]) + 1):
                yield from _commands(_section("by-hand.md", rf"{number}\. .*"), tool)


def _block(text, tool):
    nodes = None
    for line in text.replace("\\\n", "").splitlines():
        if place := _PLACE.fullmatch(line.strip()):
            nodes = ("bob", "alice") if place[1] == "both nodes" else (place[1],)
            if place[2] not in (None, tool):
                nodes = ()
        elif line.strip():
            assert nodes is not None, f"the manual does not say where to run {line}"
            for node in nodes:
                yield Command(node, line.strip())


def _section(page, heading):
    return re.search(rf"(?m)^## {heading}\n((?:(?!##).*\n)*)", _page(page))[1]


def _page(name):
    return (DOCS / name).read_text()
