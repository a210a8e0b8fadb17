# SPDX-License-Identifier: GPL-2.0-or-later
"""Read a password from a program or from a file.

No error message here contains the program's arguments or output, or the content of the file.
"""

from __future__ import annotations

import os
import shlex
import shutil
import stat

from mailha.common import text_files
from mailha.fencing.deadline import Deadline
from mailha.fencing.failures import FencingFailed, InvalidOption
from mailha.node import commands

MAX_PASSWORD = 4096
"""Maximum length of a password in bytes, far more than any BMC accepts."""

TIME_SHARE = 0.5
"""The share of the remaining time that password_script may use. The action needs the rest."""


def check(script: str | None, path: str | None) -> None:
    """Raise FencingFailed if the password options are invalid. Nothing is run or read."""
    if script and path:
        raise InvalidOption("options password_script and password_file: set only one of them")
    if script:
        _require_safe_program(script)


def from_program(command: str, deadline: Deadline) -> str:
    """Run a command and return the password that it prints as one line. Raises FencingFailed.

    A shell runs the command, as in fence_ipmilan. The line ending is removed, but spaces are kept.
    A non-zero exit status is an error, whatever the output is. (fence_ipmilan continues with an
    empty password and then blames the BMC.)
    """
    script_label = f"the password script {_require_safe_program(command)}"
    timeout = deadline.time_left() * TIME_SHARE
    try:
        result = commands.Children().run(["/bin/sh", "-c", command], timeout=timeout,
                                         environment=os.environ)
    except commands.ChildTimedOut:
        raise FencingFailed(
            f"{script_label} did not finish within {timeout:.1f} s and was killed") from None
    except commands.ChildFailed as failure:
        problem = commands.describe_exit(failure.exit_code) if failure.exit_code \
            else "cannot be started"
        raise FencingFailed(f"{script_label} {problem}",
                            remedy="run it by hand to see why") from None
    return _parse_password(result.stdout, script_label + " printed")


def _require_safe_program(command: str) -> str:
    """Return the program of a command (its first word). Raises FencingFailed if it is unsafe.

    The program runs as root, so other users must not be able to change it.
    """
    words = command.split()
    if not words:
        raise InvalidOption("option password_script: the value is empty, expected a command")
    program = words[0].strip("'\"")
    path = shutil.which(program)
    if not path:
        if "/" in program:
            raise InvalidOption(f"option password_script: {program} does not exist on this node or "
                                "is not executable")
        return program      # a shell builtin
    info = os.stat(path)
    if info.st_uid not in (0, os.geteuid()):
        raise FencingFailed(f"the password script {path} is owned by uid {info.st_uid}, who could "
                            "change what runs as root",
                            remedy=f"chown root {shlex.quote(path)}")
    if info.st_mode & stat.S_IWOTH or info.st_mode & stat.S_IWGRP and info.st_gid:
        raise FencingFailed(f"the password script {path} has mode "
                            f"{stat.S_IMODE(info.st_mode):04o}, so other users could change what "
                            "runs as root", remedy=f"chmod go-w {shlex.quote(path)}")
    return path


def from_file(path: str) -> str:
    """Return the password from a one-line file.

    The file must be owned by root or by the calling user, and other users must not have access to
    it.

    Raises FencingFailed.
    """
    source = f"the password file {path}"
    try:
        # O_NONBLOCK, because opening a FIFO would wait for a writer.
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK | os.O_NOCTTY)
    except OSError as error:
        raise FencingFailed(f"cannot open {source}: {error.strerror}") from None
    try:
        info = os.fstat(descriptor)
        if not stat.S_ISREG(info.st_mode):
            raise FencingFailed(f"{source} is not a regular file")
        if info.st_uid not in (0, os.geteuid()):
            raise FencingFailed(f"{source} is owned by uid {info.st_uid}, who could change it",
                                remedy=f"chown root {shlex.quote(path)}")
        if info.st_mode & 0o077:
            raise FencingFailed(f"{source} has mode {stat.S_IMODE(info.st_mode):04o}, so other "
                                "users can read or write it",
                                remedy=f"chmod 0600 {shlex.quote(path)}, and change the password")
        content = os.read(descriptor, 4 * MAX_PASSWORD)      # with room for the line ends
    except OSError as error:
        raise FencingFailed(f"cannot read {source}: {error.strerror}") from None
    finally:
        os.close(descriptor)
    return _parse_password(content, source + " contains")


def _parse_password(content: bytes, message_start: str) -> str:
    """Return the single line of the content. Trailing empty lines are ignored.

    Quotes, spaces and "#" are part of the password.

    message_start: how an error message begins, such as "the password file X contains".
    """
    line = text_files.decode(content, "surrogateescape").rstrip("\r\n")
    if not line:
        raise FencingFailed(f"{message_start} no password")
    if len(line.encode("utf-8", "surrogateescape")) > MAX_PASSWORD:
        raise FencingFailed(f"{message_start} more than {MAX_PASSWORD} bytes, expected a password")
    if "\n" in line or "\r" in line or "\0" in line:
        raise FencingFailed(f"{message_start} more than one line or a NUL, expected a password",
                            remedy="save the password as one line in UTF-8")
    return line
