# SPDX-License-Identifier: GPL-2.0-or-later
"""Convert sections of a manual page to Markdown. Only the requests of the runbooks are
supported."""

from __future__ import annotations

import re
import textwrap
from typing import Callable, Dict, Iterator, List, Tuple

WIDTH = 80
"""The columns of a line of prose."""

COMMAND_WIDTH = 100
"""The columns of a line with a command, or of a row of a table."""

_ESCAPES = {"\\-": "-", "\\(aq": "'", "\\(at": "@", "\\(lq": '"', "\\(rq": '"', "\\(bu": "-",
            "\\e": "\\", "\\&": ""}

_WORD = re.compile(r'"([^"]*)"|(\S+)')

_SENTENCE = re.compile(r"[.?,]$|^\d\. ")
"""Matches bold text that is emphasis. All other bold text is a name or a command."""

_ITEM = re.compile(r"- |\d\. ")

_UNBROKEN = re.compile(r"`[^`]*`|\[[^]]*\]\([^)]*\)")
"""Matches a command or a link."""

_BEFORE_MARK = re.compile(r" (?=(?:[-+*>]|#+|\d+[.)])(?: |$))")
"""Matches the space before a word that would begin a list or a heading at the start of a line."""


def chapters(page: str, edit: Callable[[str], str] = str) -> Dict[str, str]:
    """Return the text of each section .SS of a page by its title.

    edit: changes each paragraph before it is wrapped.
    """
    return {title: convert(text, edit) for level, title, text in sections(page) if level == 2}


def sections(page: str) -> Iterator[Tuple[int, str, str]]:
    """Yield the level (1 for .SH, 2 for .SS), the title and the roff text below each heading."""
    parts = re.split(r"^\.S([HS]) (.*)\n", page, flags=re.MULTILINE)
    for kind, title, text in zip(parts[1::3], parts[2::3], parts[3::3]):
        yield (1 if kind == "H" else 2), plain(title), text


def convert(text: str, edit: Callable[[str], str] = str) -> str:
    """Return the text of one section as Markdown. edit: see chapters()."""
    return _joined([*_blocks(text.splitlines(), edit)])


def _joined(blocks: List[str]) -> str:
    """Return blocks with an empty line between them, but not between the items of a list."""
    text = blocks[0]
    for last, block in zip(blocks, blocks[1:]):
        text += ("\n" if _ITEM.match(last) and _ITEM.match(block) else "\n\n") + block
    return text


def anchor(title: str) -> str:
    """Return GitHub's link anchor for a heading."""
    return re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")


def plain(text: str) -> str:
    """Return a text without the escapes of roff."""
    return re.sub(r"\\(?:\(..|.)", lambda match: _ESCAPES[match.group()], text)


def _blocks(lines: List[str], edit: Callable[[str], str]) -> Iterator[str]:
    """Yield paragraphs, items of lists, and commands."""
    words: List[str] = []       # of the paragraph so far
    mark = ""                   # its bullet or number in a list
    commands: List[str] = []
    is_command = False
    for line in [*lines, ".PP"]:
        request, _, rest = line[1:].partition(" ") if line.startswith(".") else ("", "", line)
        if request == "EE":
            is_command = False
            yield "\n".join(["```sh", *commands, "```"])
            commands = []
        elif is_command:
            commands.append(plain(line))
        elif not request:
            words.append(plain(line))
        elif set(request) <= set("BIR"):
            words.append(_in_fonts(request, rest))
        elif request != '\\"':
            if words:
                yield wrap(edit(" ".join(words)), mark)
            words, mark = [], f"{plain(rest.split()[0])} " if request == "IP" and rest else ""
            is_command = request == "EX"


def wrap(text: str, mark: str = "") -> str:
    """Wrap a paragraph. A command stays on one line if it fits, so that it can be copied.

    mark: the bullet or the number, if the paragraph is an item of a list.
    """
    def protect(match: re.Match[str]) -> str:
        is_too_long = match[0].startswith("`") and len(mark + match[0]) >= COMMAND_WIDTH
        return match[0] if is_too_long else match[0].replace(" ", "\0")

    text = _BEFORE_MARK.sub("\0", _UNBROKEN.sub(protect, text))
    return textwrap.fill(text, WIDTH, initial_indent=mark, subsequent_indent=" " * len(mark),
                         break_long_words=False, break_on_hyphens=False).replace("\0", " ")


def _in_fonts(request: str, rest: str) -> str:
    """Convert a font request such as .B, or .BR, which alternates between two fonts."""
    if len(request) == 1:
        return _marked(plain(rest.replace('"', "")))
    spans: List[List[str]] = []
    for number, match in enumerate(_WORD.finditer(rest)):
        font, text = request[number % 2], plain(match[1] if match[2] is None else match[2])
        if spans and "R" not in (font, spans[-1][0]):
            spans[-1][1] += text
        else:
            spans.append([font, text])
    return "".join(text if font == "R" else _marked(text) for font, text in spans)


def _marked(text: str) -> str:
    """Return a name or a command as code, and a sentence in bold."""
    return f"**{text}**" if _SENTENCE.search(text) else f"`{text}`"
