# SPDX-License-Identifier: GPL-2.0-or-later
"""Read the text files that a person writes. For the output of a program, use os.fsdecode().

Windows editors add a byte order mark and end lines with CRLF. The administrator cannot see these
differences, so they must not change the meaning of a file.
"""

from __future__ import annotations

import codecs
import re
from typing import Iterator

from mailha.common import errors

MAX_SIZE = 1 << 20
"""Maximum size of a settings file, in bytes."""

UTF_16_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)

_QUOTED_OR_COMMENT = re.compile(r"""
    (?<![^\s,]) (?: "([^"]*)" | '([^']*)' | “([^”]*)” | ‘([^’]*)’ ) (?![^\s,])
    | (?: ^\#(?!\S) | \s\#(?!\d) ) .*""", re.VERBOSE)


def decode(data: bytes, invalid: str = "replace") -> str:
    """Return the text of a file in UTF-8, without a byte order mark and with LF for CRLF.

    invalid: Python's error handler for bytes that are not valid UTF-8.
    """
    # The codec "utf-8-sig" is a module, which each monitor would have to load.
    return data.decode("utf-8", invalid).removeprefix("\ufeff").replace("\r\n", "\n")


def from_utf_16(data: bytes) -> bytes:
    """Convert UTF-16 to UTF-8. The manual promises this for the answers file and for prove."""
    return data.decode("utf-16", "replace").encode() if data.startswith(UTF_16_MARKS) else data


def load(path: str, limit: int = MAX_SIZE) -> bytes:
    """Read a file that was named on the command line; "-" is the standard input.

    Raises errors.Failed if the file is unreadable or larger than limit bytes. Reading stops as soon
    as the limit is exceeded.
    """
    try:
        with open(0 if path == "-" else path, "rb", closefd=path != "-") as file:
            data = file.read(limit + 1)
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}") from None
    return require_size(path, data, limit)


def require_size(path: str, data: bytes, limit: int) -> bytes:
    """Return the data unchanged. Raises errors.Failed if it exceeds limit bytes."""
    if len(data) > limit:
        raise errors.Failed(f"{path} is larger than the limit of {limit >> 20} MiB",
                            remedy="check that it is the right file")
    return data


def parse_value(text: str) -> str:
    """Remove the quotes around the words of a value, and a trailing comment.

    A comment begins with a space and "#", unless a digit follows: "Outlet #2" is a name. Never use
    this function for a password.
    """
    return _QUOTED_OR_COMMENT.sub(lambda match: match[match.lastindex] if match.lastindex else "",
                                  text.strip()).strip()


def parse_list(text: str) -> list[str]:
    """Parse a list with one entry per line."""
    lines = [parse_value(line) for line in text.splitlines() if not line.lstrip().startswith("#")]
    return [line for line in lines if line]


def parse_settings(data: bytes, path: str, title: str) -> dict[str, str]:
    """Parse the "name: answer" lines of a file.

    title: what to call the file in messages.

    If a name is repeated with the same spelling, the last line wins, because scripts append to the
    file. Quotes and comments are removed, except from passwords, which may contain them.

    Raises errors.Failed for an invalid line, or if names that differ only in case ("Load" and
    "load") have different answers.
    """
    answers = {}
    seen: dict[str, tuple[int, str, str]] = {}
    for number, name, raw in parse_pairs(decode(data, "surrogateescape"), title):
        answer = raw if name.lower().endswith("password") else parse_value(raw)
        if re.search("[\udc80-\udcff]", answer):
            raise errors.Failed(f"line {number} of {title} is not in UTF-8",
                                remedy=f"save {path} as UTF-8")
        first, first_spelling, first_answer = seen.setdefault(name.lower(), (number, name, answer))
        if name != first_spelling and answer != first_answer:
            # The answers are not shown: they may be passwords.
            raise errors.Failed(f"lines {first} and {number} have different answers for '{name}'",
                                remedy=f"remove one of them from {path}")
        answers[name] = answer
    return answers


def parse_pairs(text: str, title: str) -> Iterator[tuple[int, str, str]]:
    """Yield (line number, name, answer) for each line except comments. Raises errors.Failed."""
    for number, line in enumerate(text.splitlines(), 1):
        if line.strip() not in ("", "---") and not line.lstrip().startswith("#"):   # as in YAML
            match = re.fullmatch(r"\s*([a-z0-9_.@/\\-]+):\s*(.*?)\s*", line, re.IGNORECASE)
            if match is None and re.search("[\0\ufeff]", line):
                raise errors.Failed(f"line {number} of {title} has a NUL or a byte order mark",
                                    remedy="remove it, and save the file as UTF-8")
            if match is None:
                raise errors.Failed(f"line {number} of {title} is not 'name: answer'",
                                    remedy="correct it")
            yield number, match[1], match[2]
