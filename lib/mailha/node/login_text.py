# SPDX-License-Identifier: GPL-2.0-or-later
"""Separate the output of a remote command from the text that the login shell prints.

sshd starts each command through root's shell. Its startup files may print any bytes, on stdout and
stderr, before and after the command.

With a full login, frame() marks where the command's output begins and ends. A forced command cannot
be framed, because the other node chooses it and may run an earlier release. Its reply is recognised
by its form: see document() and rsync_shell().
"""

from __future__ import annotations

import json
import os
import re
import shlex
import sys
from typing import Sequence

from mailha.common import errors

BEGIN, END = b"\036mailha-begin\036", b"\036mailha-end\036"

# The marks are written with escapes, so that they do not occur in the output of ps or `set -x`.
_MARK_BOTH = r'mark() { printf "\036mailha-$1\036"; printf "\036mailha-$1\036" >&2; }; '
_MARK_STDOUT = r'mark() { printf "\036mailha-$1\036"; }; '
_FRAME = ('eval "set -- $(printf %b "$1")"; '
          'mark begin; "$@"; code=$?; mark end; printf "$code;"; exit $code')

RSYNC_PATH = r"""exec /bin/sh -c 'printf "\036mailha-begin\036" >&2; exec rsync "$@"' sh"""
"""The value of --rsync-path with a full login. rsync replaces the shell, so no text can follow."""

_LONGEST_QUOTE = 100


def frame(argv: Sequence[str], *, marks_stderr: bool = True) -> str:
    """Return a shell command that runs a program, and marks its output on stdout and stderr.

    The login shell may be fish or tcsh. Even between single quotes, these interpret a backslash,
    "!" or a newline. So such bytes are sent as octal escapes, which /bin/sh decodes.

    marks_stderr: False if stderr goes to the administrator's terminal.
    """
    words = os.fsencode(shlex.join(argv))
    escaped = re.sub(rb"[^ -~]|[\\!]", lambda match: b"\\0%03o" % ord(match[0]), words)
    script = (_MARK_BOTH if marks_stderr else _MARK_STDOUT) + _FRAME
    return shlex.join(["/bin/sh", "-c", script, "sh", escaped.decode("ascii")])


def unframe(output: bytes) -> bytes:
    """Return the output of a framed command; all of `output` if the command has not started."""
    return output.split(BEGIN, 1)[-1].rsplit(END, 1)[0]


def has_exited(output: bytes, code: int) -> bool:
    """Return True if the stdout of a framed command shows that it has exited with this code."""
    return END + b"%d;" % code in output


def document(output: bytes, form: str) -> bytes:
    """Return the JSON document that a command has printed; b"" if there is none.

    form: a regular expression that occurs in the document, because the shell may print JSON too.
    """
    text, end = output.decode("latin-1"), 0         # one character for each byte
    for start in re.finditer(r'\{\s*"|\[(?=\s*["{])', text):
        if start.start() < end:
            continue
        try:
            _, end = json.JSONDecoder().raw_decode(text, start.start())
        except ValueError:
            continue
        if re.search(form, text[start.start():end]):
            return output[start.start():end]
    return b""


def message(stderr: bytes) -> bytes:
    """Return the error message of a remote `mailha`; all of stderr if there is none."""
    messages: list[bytes] = re.findall(rb"(?<!/)mailha: .*", stderr)
    return messages[-1] if messages else stderr


def rsync_shell(login: Sequence[str]) -> str:
    """Return the value of rsync's option --rsh for an ssh command."""
    program = os.path.join(os.path.dirname(os.path.abspath(__file__)), "rsync_shell.py")
    return shlex.join([sys.executable, "-IS", program, *login])


def no_reply(node: str, output: bytes) -> errors.Failed:
    """Return the error for a login that has succeeded, but has not given the command's reply."""
    text = errors.one_line(output.decode("utf-8", "surrogateescape"))[-_LONGEST_QUOTE:]
    quote = f"'{text}'" if text else "nothing"
    return errors.Failed(
        f"root's login on {node} printed {quote} instead of a reply",
        remedy=f"on {node}, check root's account and the startup files of its shell, such as "
               "/root/.bashrc: they must not exit, read input or start another shell")
