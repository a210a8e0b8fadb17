# SPDX-License-Identifier: GPL-2.0-or-later
"""Text that an administrator has typed, in whatever form the editor has saved it.

Windows editors add a byte order mark and end lines with CRLF, and PowerShell writes UTF-16. None
of that is visible, so none of it may change the meaning of a file.
"""

from __future__ import annotations

import codecs
import re
from typing import Iterator

from mailha.common import errors

LARGEST = 1 << 20
"""Bytes in a file of settings."""

_MARKS = re.compile(b"^(?:" + codecs.BOM_UTF8 + b")+", re.MULTILINE)
"""Files that were concatenated have a byte order mark in the middle, too."""

_QUOTED_OR_COMMENT = re.compile(r"""
    (?<![^\s,]) (?: "([^"]*)" | '([^']*)' | “([^”]*)” | ‘([^’]*)’ ) (?![^\s,])
    | (?: ^\#(?!\S) | \s\#(?!\d) ) .*""", re.VERBOSE)


def normalize(data: bytes) -> bytes:
    """Return a file without byte order mark, with LF at the end of lines, and not in UTF-16."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        data = data.decode("utf-16", "replace").encode()
    data = re.sub(rb"(?<!\r)\r+\n", b"\n", _MARKS.sub(b"", data))
    return data if b"\n" in data else data.replace(b"\r", b"\n")


def decode(data: bytes, invalid: str = "replace") -> str:
    """Return the text of a file. invalid: Python's error handler for bytes that are not UTF-8."""
    return normalize(data).decode("utf-8", invalid)


def load(path: str, limit: int = LARGEST) -> bytes:
    """Return the content of a file that a command line names; "-" is the standard input.

    Raises errors.Failed, also for more than limit bytes; the rest is not read.
    """
    try:
        with open(0 if path == "-" else path, "rb", closefd=path != "-") as file:
            data = file.read(limit + 1)
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}") from None
    return require_size(path, data, limit)


def require_size(path: str, data: bytes, limit: int) -> bytes:
    """Return the content of a file. Raises errors.Failed for more than limit bytes."""
    if len(data) > limit:
        raise errors.Failed(f"{path} is larger than the limit of {limit >> 20} MiB",
                            remedy="check that it is the right file")
    return data


def value(text: str) -> str:
    """Return a value without the quotes around its words, and without a comment after it.

    A comment begins with a blank and "#", unless a digit follows: "Outlet #2" is a name. Never use
    this for a password.
    """
    return _QUOTED_OR_COMMENT.sub(lambda match: match[match.lastindex] if match.lastindex else "",
                                  text.strip()).strip()


def names(text: str) -> list[str]:
    """Return the entries of a list that has one on each line."""
    lines = [value(line) for line in text.splitlines() if not line.lstrip().startswith("#")]
    return [line for line in lines if line]


def settings(data: bytes, path: str, title: str) -> dict[str, str]:
    """Return the lines "name: answer" of a file. title: what messages call the file.

    Of lines with the very same name the last one counts: scripts append to the file. Quotes and
    a comment are removed from every answer but a password, of which they may be a part.
    Raises errors.Failed, also for "Load" next to "load".
    """
    answers = {}
    seen: dict[str, tuple[int, str, str]] = {}
    for number, name, written in pairs(decode(data, "surrogateescape"), title):
        answer = written if name.lower().endswith("password") else value(written)
        if re.search("[\udc80-\udcff]", answer):
            raise errors.Failed(f"line {number} of {title} is not in UTF-8",
                                remedy=f"save {path} as UTF-8")
        first, spelling, earlier = seen.setdefault(name.lower(), (number, name, answer))
        if name != spelling and answer != earlier:
            # The answers are not shown: they may be passwords.
            raise errors.Failed(f"lines {first} and {number} have different answers for '{name}'",
                                remedy=f"remove one of them from {path}")
        answers[name] = answer
    return answers


def pairs(text: str, title: str) -> Iterator[tuple[int, str, str]]:
    """Yield number, name and answer of each line that is no comment. Raises errors.Failed."""
    for number, line in enumerate(text.splitlines(), 1):
        if line.strip() not in ("", "---") and not line.lstrip().startswith("#"):   # as in YAML
            match = re.fullmatch(r"\s*([a-z0-9_.@/\\-]+):\s*(.*?)\s*", line, re.IGNORECASE)
            if match is None:
                raise errors.Failed(f"line {number} of {title} is not 'name: answer'",
                                    remedy="correct it")
            yield number, match[1], match[2]
