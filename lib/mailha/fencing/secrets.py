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
from mailha.fencing.failures import FencingFailed, WrongInput
from mailha.node import commands

LONGEST = 4096
"""Bytes of a password, far more than any controller takes."""

SHARE = 0.5
"""Of what is left of the deadline; the rest is for what the password is needed for."""


def check(script: str | None, path: str | None) -> None:
    """Raise FencingFailed for ways to the password that cannot be right; nothing is run or read."""
    if script and path:
        raise WrongInput("options password_script and password_file: only one of them can have the "
                         "password")
    if script:
        _program(script)


def from_program(command: str, deadline: Deadline) -> str:
    """Return the password that a command prints on its one line. Raises FencingFailed.

    A shell runs it, as for fence_ipmilan. The end of the line is not part of the password, blanks
    are. An exit status other than 0 is a failure, whatever was printed: fence_ipmilan would go on
    with an empty password and say that the controller is broken.
    """
    program = f"the program for the password, {_program(command)},"
    timeout = deadline.left() * SHARE
    try:
        done = commands.Children().run(["/bin/sh", "-c", command], timeout=timeout,
                                       environment=os.environ)
    except commands.ChildTimedOut:
        raise FencingFailed(f"{program} did not end within {timeout:.1f} s and was killed"
                            ) from None
    except commands.ChildFailed as failure:
        how = commands.ending(failure.exit_code) if failure.exit_code else "cannot be started"
        raise FencingFailed(f"{program} {how}", remedy="run it by hand to see why") from None
    return _password(done.stdout, program + " printed")


def _program(command: str) -> str:
    """Return the first word of a command, the program. Raises FencingFailed if it is not safe.

    It is run as root, so nobody else may be able to change it.
    """
    words = command.split()
    if not words:
        raise WrongInput("option password_script: it is empty, where a command is expected")
    program = words[0].strip("'\"")
    path = shutil.which(program)
    if not path:
        if "/" in program:
            raise WrongInput(f"option password_script: {program} is no program that can be "
                             "executed here")
        return program      # something of the shell's own
    state = os.stat(path)
    if state.st_uid not in (0, os.geteuid()):
        raise FencingFailed(f"the program for the password, {path}, belongs to the user with id "
                            f"{state.st_uid}, who could change what is run as root",
                            remedy=f"chown root {shlex.quote(path)}")
    if state.st_mode & stat.S_IWOTH or state.st_mode & stat.S_IWGRP and state.st_gid:
        raise FencingFailed(f"the program for the password, {path}, has the mode "
                            f"{stat.S_IMODE(state.st_mode):04o}, so that others could change what "
                            "is run as root", remedy=f"chmod go-w {shlex.quote(path)}")
    return path


def from_file(path: str) -> str:
    """Return the password that is the one line of a file. Raises FencingFailed.

    The file must belong to root or to who runs the agent, and nobody else may read or write it.
    """
    where = f"the password file {path}"
    try:
        # A FIFO would wait for a writer.
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK | os.O_NOCTTY)
    except OSError as error:
        raise FencingFailed(f"{where} cannot be opened: {error.strerror}") from None
    try:
        state = os.fstat(descriptor)
        if not stat.S_ISREG(state.st_mode):
            raise FencingFailed(f"{where} is no regular file")
        if state.st_uid not in (0, os.geteuid()):
            raise FencingFailed(f"{where} belongs to the user with id {state.st_uid}, who could "
                                "change it", remedy=f"chown root {shlex.quote(path)}")
        if state.st_mode & 0o077:
            raise FencingFailed(f"{where} has the mode {stat.S_IMODE(state.st_mode):04o}, so that "
                                "others than its owner can read or write it",
                                remedy=f"chmod 0600 {shlex.quote(path)}, and change the password")
        content = os.read(descriptor, 4 * LONGEST)      # enough for UTF-16 with its line end
    except OSError as error:
        raise FencingFailed(f"{where} cannot be read: {error.strerror}") from None
    finally:
        os.close(descriptor)
    return _password(content, where + " has")


def _password(content: bytes, where: str) -> str:
    """Return the one line that is there; empty ones behind it do not count.

    Quotes, blanks and "#" are a part of the password.
    """
    line = text_files.normalize(content).rstrip(b"\r\n")
    if not line:
        raise FencingFailed(f"{where} no password")
    if len(line) > LONGEST:
        raise FencingFailed(f"{where} more than {LONGEST} bytes, where a password is expected")
    if b"\n" in line or b"\r" in line or b"\0" in line:
        raise FencingFailed(f"{where} more than one line, or a NUL, where a password is expected")
    return line.decode("utf-8", "surrogateescape")
