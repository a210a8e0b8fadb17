# SPDX-License-Identifier: GPL-2.0-or-later
"""Format text as roff, escaped so that it is not read as a request."""

from __future__ import annotations

import re
import textwrap
from typing import List

WIDTH = 73
"""The width of an example. On a terminal of 80 columns, man indents by seven."""

_COMMENT = re.compile(r" *# *")
_ITEM = re.compile(r"# \S+(?:,? \S+)*  \S")
"""Matches a comment that begins with a parameter name and two spaces."""

_BELOW_ITEM = "#" + 14 * " "
"""The prefix of the continuation lines of that comment."""

_BLANK_OR_QUOTED = re.compile(r"""'[^']*'|"(?:\\.|[^"\\])*"|\\ | """)

PLACEHOLDER = re.compile(r"\b(?!STONITH\b|IPMI\b|NOT_INSTALLED\b|UPGRADE\b)[A-Z]{3,}\b")
"""Matches a placeholder in a message."""

PLACEHOLDER_OR_TEXT = re.compile(rf"{PLACEHOLDER.pattern}|(?:(?!{PLACEHOLDER.pattern}).)+")


def escape(text: str) -> str:
    """Escape a line of text. A hyphen becomes a minus sign, so that copied commands work."""
    text = text.replace("\\", "\\e").replace("-", "\\-")
    return "\\&" + text if text[:1] in (".", "'") else text


def literal(text: str) -> List[str]:
    """Return the lines of an example for crmsh or a shell, shown in a fixed width.

    Lines longer than WIDTH are continued with a backslash, which crmsh and the shell both accept.
    """
    return [".PP", ".EX", *map(escape, fitted(text)), ".EE"]


def fitted(text: str) -> List[str]:
    """Wrap a configuration to WIDTH. Comments of several lines are refilled."""
    lines: List[str] = []
    rest = ""
    source = text.rstrip("\n").split("\n")
    for line, following in zip(source, [*source[1:], ""]):
        comment = _COMMENT.match(line)
        if comment is None:
            lines += folded(line)
            continue
        if rest:
            line = f"{comment.group()}{rest} {line[comment.end():]}"
        indent = _BELOW_ITEM if _ITEM.match(line) else comment.group()
        parts = textwrap.wrap(line, WIDTH, subsequent_indent=indent, break_on_hyphens=False,
                              break_long_words=False)
        rest = parts.pop()[len(indent):] if len(parts) > 1 and _continues(line, following, indent) \
            else ""
        lines += parts
    return lines


def _continues(line: str, following: str, indent: str) -> bool:
    """Return True if the following line continues this comment, and is not a new item."""
    comment = _COMMENT.match(following)
    return comment is not None and comment.group() == indent and len(following) > len(indent) \
        and not _ITEM.match(following) and line[-1] not in ".:"


def folded(line: str) -> List[str]:
    """Wrap a line of code to WIDTH, but never inside quotes."""
    if len(line) <= WIDTH:
        return [line]
    blanks = [match.start() for match in _BLANK_OR_QUOTED.finditer(line) if match.group() == " "]
    begin = len(line) - len(line.lstrip())
    fitting = [place for place in blanks if begin < place <= WIDTH - 2]
    if not fitting or line[fitting[-1]:].strip() == "\\":
        return [line]
    return [f"{line[:fitting[-1]]} \\",
            *folded(" " * max(begin, min(begin + 4, 8)) + line[fitting[-1]:].lstrip())]


def paragraphs(text: str, request: str = ".PP") -> List[str]:
    """Convert text with empty lines between paragraphs. request: the roff separator."""
    lines: List[str] = []
    for number, paragraph in enumerate(re.split(r"\n\s*\n", text.strip())):
        if number:
            lines.append(request)
        lines += [escape(" ".join(line.split())) for line in paragraph.split("\n")]
    return lines


def item(head: str, body: List[str]) -> List[str]:
    """Return an entry of a list: the head, and below it, indented, the body."""
    return [".TP", head, *body]


def message(text: str) -> str:
    """Return a message in bold, with its placeholders in italics."""
    return "".join(f"\\fI{escape(part)}\\fR" if PLACEHOLDER.fullmatch(part) else bold(part)
                   for part in PLACEHOLDER_OR_TEXT.findall(text))


def bold(text: str) -> str:
    """Return words in bold, to be put into a line."""
    return f"\\fB{escape(text)}\\fR"
