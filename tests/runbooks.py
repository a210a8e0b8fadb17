# SPDX-License-Identifier: GPL-2.0-or-later
"""Extract the commands of the runbooks from the manual, so that tests run them verbatim.

In the sources of the manual, a comment names each block of commands::

    .\\" PLAYED night.fencing
    .EX
    stonith_admin ...
    .EE

A command within a sentence is a .B or .BR line after the comment.

Tests run a PLAYED block by its name, and tests/unit/test_runbooks.py checks that none is left out.
No test runs a CHECKED block; only its syntax and resource names are checked.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import Any, Dict, List, NamedTuple

MANUAL = Path(__file__).resolve().parents[1] / "man"
sys.path.insert(0, str(MANUAL))

from manpages import page as manual  # noqa: E402

PAGES = ("mailha-kopano", "mailha-bluemind", "mailha-cyrus", "mailha-cyrus-buddies",
         "mailha-dovecot")
"""One page for each mail server. A block that several pages have is taken from the first."""

LIMIT = 900.0
"""Timeout in seconds for one block. On a busy machine, a task with its probes takes minutes."""

_STATE = "crm_mon -1rf; crm_resource --wait --timeout 3s 2>&1; journalctl -n 40 -u pacemaker"

_BLOCK = re.compile(r'(?:^\.\\" (PLAYED|CHECKED) (\S+)\n)?^\.RS 4\n\.EX\n(.*?)^\.EE$',
                    re.MULTILINE | re.DOTALL)

_INLINE = re.compile(r'^\.\\" (PLAYED|CHECKED) (\S+)\n\.(?:B (.*)|BR "(.*)" \S+)$', re.MULTILINE)


class Block(NamedTuple):
    """Commands of a page. name: "" if unnamed. must_run: True if a test must run them."""

    name: str
    text: str
    must_run: bool


def blocks(page: str) -> List[Block]:
    """Return the commands of a page. A name without a section means section 7."""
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
    """Return the commands of a block as a shell script.

    page: one of PAGES; by default the first that has the block. words: replacements for words of
    the manual, as in bob="alice", kopano_services="mail".
    """
    text = next(block.text for place in ([page] if page else PAGES) for block in blocks(place)
                if block.name == name)
    known = _pattern(words)
    return known.sub(lambda match: words[match.group()], text) if words else text


def run(lab: Any, node: str, name: str, page: str = "", **words: str) -> str:
    """Run a block on a node and return its output. Each command must succeed.

    lab: a twonode.lab.Lab. page, words: as for script().
    """
    # Debian's cluster packages also have init scripts, but the nodes have no runlevels to update.
    command = ["env", "SYSTEMCTL_SKIP_SYSV=1", "/bin/sh", "-euc", script(name, page, **words)]
    try:
        output: str = lab.execute(node, command, timeout=LIMIT).stdout
    except subprocess.TimeoutExpired:
        # A hosted run may keep only this output, and not the logs of the nodes.
        print(lab.execute(node, ["sh", "-c", _STATE], timeout=LIMIT, check=False).stdout)
        raise
    return output


def _pattern(words: Dict[str, str]) -> "re.Pattern[str]":
    return re.compile(r"\b(?:" + "|".join(map(re.escape, words)) + r")\b")


def from_document(page: str, word: str, **words: str) -> str:
    """Return the shell block of a page in docs/ that contains a word. words: as for script()."""
    text = (MANUAL.parent / "docs" / page).read_text()
    [block] = [block for block in re.findall(r"```sh\n(.*?)```", text, re.DOTALL) if word in block]
    return _pattern(words).sub(lambda match: words[match.group()], block) if words else block
