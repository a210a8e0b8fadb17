# SPDX-License-Identifier: GPL-2.0-or-later
"""The commands of the runbooks in the manual, to be played in a cluster word by word.

In the sources of the manual each block of commands stands behind a comment that names it::

    .\\" PLAYED night.fencing
    .EX
    stonith_admin ...
    .EE

A command within a sentence is a line of .B or .BR behind such a comment.

Tests play it by that name, and tests/unit/test_runbooks.py proves that none is left out. A block
that is CHECKED instead is played by none: only the names in it are known to be right.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import Any, Dict, List, NamedTuple

MANUAL = Path(__file__).resolve().parents[1] / "man"
sys.path.insert(0, str(MANUAL))

from manpages import page as manual  # noqa: E402

PAGES = ("mailha-kopano", "mailha-bluemind", "mailha-cyrus", "mailha-cyrus-buddies",
         "mailha-dovecot")
"""A page for each mail server; what several of them have is played with the names of the first."""

LIMIT = 240.0
"""Seconds for one block; a changeover that it waits for is part of it."""

_BLOCK = re.compile(r'(?:^\.\\" (PLAYED|CHECKED) (\S+)\n)?^\.RS 4\n\.EX\n(.*?)^\.EE$',
                    re.MULTILINE | re.DOTALL)

_INLINE = re.compile(r'^\.\\" (PLAYED|CHECKED) (\S+)\n\.(?:B (.*)|BR "(.*)" \S+)$', re.MULTILINE)


class Block(NamedTuple):
    """Commands of a page. name: "" for none. played: whether a test has to play them."""

    name: str
    text: str
    played: bool


def blocks(page: str) -> List[Block]:
    """Return the commands of a page, which is in section 7 unless its name says otherwise."""
    text = manual.render(page if "." in page else f"{page}.7")
    inline = [(word, name, f"{bold or quoted}\n")
              for word, name, bold, quoted in _INLINE.findall(text)]
    return [Block(name, plain(roff), word == "PLAYED")
            for word, name, roff in [*_BLOCK.findall(text), *inline]]


def plain(roff: str) -> str:
    """Return the text that a reader of the page copies."""
    for escape, character in (("\\-", "-"), ("\\(aq", "'"), ("\\(at", "@"), ("\\e", "\\")):
        roff = roff.replace(escape, character)
    return roff


def script(name: str, page: str = "", **words: str) -> str:
    """Return the commands of a block as a script of the shell.

    page: one of PAGES; without it, the first that has the block. words: what stands for a word of
    the manual, as in bob="alice", kopano_services="mail".
    """
    found = next(each.text for place in ([page] if page else PAGES) for each in blocks(place)
                 if each.name == name)
    known = _pattern(words)
    return known.sub(lambda match: words[match.group()], found) if words else found


def play(lab: Any, node: str, name: str, page: str = "", **words: str) -> str:
    """Run a block on a node, where each command has to succeed; return what they printed.

    lab: of twonode.lab.Lab. page, words: as of script.
    """
    # Debian's cluster has init scripts as well, and the nodes no runlevels to take them out of.
    said: str = lab.execute(node, ["env", "SYSTEMCTL_SKIP_SYSV=1", "/bin/sh", "-euc",
                                   script(name, page, **words)], timeout=LIMIT).stdout
    return said


def _pattern(words: Dict[str, str]) -> "re.Pattern[str]":
    return re.compile(r"\b(?:" + "|".join(map(re.escape, words)) + r")\b")
