# SPDX-License-Identifier: GPL-2.0-or-later
"""Work on either node of the pair: directly on this one, over SSH as root on the other.

A program gets a list of arguments, and no value ever becomes shell text. A failure is an exception,
never an empty answer. Only call() and rewrite() need the same release of mailha on the node.
"""

from __future__ import annotations

import json
import logging
import os
import shlex
import signal
from typing import Any, Callable, Container, NamedTuple, TypeVar, Union

from mailha.common import errors
from mailha.node import editing, login_text, routes, stalls
from mailha.node.commands import ENVIRONMENT, ChildFailed, ChildMissing, ChildResult, exit_error
from mailha.node.machine import Machine
from mailha.pair import calls, ssh
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.peering.peers import short_name
from mailha.peering.ssh import close_shared

TIMEOUT = 60.0

NO_SUCH_PROGRAM = 127
"""The exit code if the program is not installed."""

_NO_SUCH_FILE = 66

READ = f'[ -e "$1" ] || exit {_NO_SUCH_FILE}; exec cat -- "$1"'

LIST = '[ ! -e "$1" ] || exec find "$1/" -mindepth 1 -maxdepth 1 -printf "/%f/"'

MAKE_DIRECTORY = 'umask 022; mkdir -p -m "$2" -- "$1"'

WRITE = """umask 022; mkdir -p "${1%/*}/"; umask 077
cat >"$1.new"; chmod "$2" "$1.new"
[ ! -e "$1" ] || chcon --reference="$1" "$1.new" 2>/dev/null || :
sync "$1.new"; mv "$1.new" "$1"; sync "${1%/*}/"
"""

EDIT = 'edit "$@"'

DEFINE_EDIT = 'eval "$(cat)"\n'
"""Reads the shell function `edit` from stdin."""

HAS_PROGRAM = 'command -v "$1"'

LOG = logging.getLogger("mailha")
"""Logs every command; --debug shows them."""

Argv = Union[list[str], tuple[str, ...]]
"""A program and its arguments. Sequence[str] would also admit shell text."""

T = TypeVar("T")


class NodeUnreachable(errors.Failed):
    """A node did not respond. Its state is unknown, so this is never treated as "no"."""


class CommandFailed(errors.Failed):
    """A node ran a command, and the command failed."""


class ProgramResult(NamedTuple):
    """The exit code and the exact output of a program."""

    code: int
    stdout: str
    stderr: str


def shell(text: str, *arguments: str) -> list[str]:
    """Return the command that runs a constant script, which ends at its first failing command.

    The script gets its values as "$1", "$2" and so on.
    """
    return ["sh", "-euc", text, "sh", *arguments]


class Node:
    """One of the two nodes.

    name: its host name.
    address: its SSH address, or "" for this machine.

    Each method raises NodeUnreachable if SSH fails or the time runs out. Pass secrets on stdin,
    which --debug does not show.
    """

    def __init__(self, machine: Machine, name: str, address: str = "") -> None:
        self._machine = machine
        self.name = name
        self.address = address

    def attempt(
        self, argv: Argv, *, stdin: str = "", timeout: float = TIMEOUT, watched: str = ""
    ) -> ProgramResult:
        """Run a program, and leave it to the caller to judge its exit code.

        watched: the name of a long job. On this machine, it then raises errors.Failed if it stalls.
        """
        LOG.debug("%s: %s", self.name, shlex.join(argv))
        data = stdin.encode("utf-8", "surrogateescape")
        try:
            if self.address:
                result = self._run_over_ssh(argv, data, timeout)
            else:
                result = self._run_here(argv, data, timeout, watched)
        except ChildFailed as error:
            raise NodeUnreachable(
                f"{self.name} does not answer: {error.reason}", remedy=error.remedy
            ) from None
        if result.code != 0:
            LOG.debug("%s: exit code %s: %s", self.name, result.code, result.stderr.strip())
        return result

    def run(
        self,
        argv: Argv,
        *,
        stdin: str = "",
        timeout: float = TIMEOUT,
        accept: Container[int] = (0,),
    ) -> str:
        """Run a program, and return its output without the white space around it.

        accept: the exit codes that are answers. Any other one raises CommandFailed.
        """
        result = self.attempt(argv, stdin=stdin, timeout=timeout)
        if result.code not in accept:
            raise CommandFailed(f"on {self.name}: {_reason(argv, result)}")
        return result.stdout.strip()

    def succeeds(self, argv: Argv, *, timeout: float = TIMEOUT) -> bool:
        """Return True if a program exits with 0."""
        return self.attempt(argv, timeout=timeout).code == 0

    def script(self, text: str, *arguments: str, stdin: str = "", timeout: float = TIMEOUT) -> str:
        """Run a constant script; see shell(). Use one for what must finish without a connection."""
        return self.run(shell(text, *arguments), stdin=stdin, timeout=timeout)

    def call(self, function: Callable[..., T], *, timeout: float = TIMEOUT, **arguments: Any) -> T:
        """Return the result of function(machine, **arguments) on this node.

        The function must be marked with @remote. The arguments and the result are sent as JSON.
        """
        name = calls.name_of(function)
        if name not in calls.FUNCTIONS:
            raise LookupError(f"{name} is not marked with @remote")
        LOG.debug("%s: %s()", self.name, name)
        request = json.dumps({"function": name, "arguments": arguments})
        result: T = json.loads(
            self.run(["mailha", "setup", "--answer"], stdin=request, timeout=timeout)
        )
        return result

    def has_program(self, name: str) -> bool:
        """Return True if a program is in the PATH."""
        return self.succeeds(shell(HAS_PROGRAM, name))

    def addresses(
        self, *, version: int = 0, only_global: bool = False, to: str = ""
    ) -> list[routes.OwnAddress]:
        """Return addresses of this node; see routes.address_query()."""
        query = routes.address_query(version=version, only_global=only_global, to=to)
        return routes.parse_addresses(self.run(query))

    def exists(self, path: str) -> bool:
        """Return True if a path exists."""
        return self.succeeds(["test", "-e", path])

    def read(self, path: str) -> str | None:
        """Return the exact text of a file; None only if the file is missing."""
        result = self.attempt(shell(READ, path))
        if result.code == _NO_SUCH_FILE:
            return None
        if result.code != 0:
            raise CommandFailed(f"on {self.name}: {_reason(['cat', path], result)}")
        return result.stdout

    def names(self, directory: str) -> list[str]:
        """Return the sorted names in a directory. A missing directory has none."""
        return sorted(self.script(LIST, directory).split("/")[1::2])

    def make_directory(self, path: str, mode: int = 0o755) -> None:
        """Create a directory and its parents. An existing directory keeps its mode."""
        self.script(MAKE_DIRECTORY, path, f"{mode:o}")

    def write(self, path: str, text: str, mode: int = 0o644) -> None:
        """Write one of mailha's own files atomically, with its directory, and flush it."""
        self.script(WRITE, path, f"{mode:o}", stdin=text)

    def remove(self, *paths: str) -> None:
        """Delete files. A missing file is no error."""
        self.run(["rm", "-f", "--", *paths])

    def edit(self, path: str, verb: str, *words: str) -> None:
        """Change lines in a file of the administrator; see mailha.node.editor.main()."""
        self.run_editor(EDIT, path, verb, *words)

    def run_editor(self, text: str, *arguments: str, timeout: float = TIMEOUT) -> str:
        """Run a constant script that may call `edit`, with the arguments of edit()."""
        return self.script(
            DEFINE_EDIT + text, *arguments, stdin=editing.shell_function(), timeout=timeout
        )

    def rewrite(self, path: str, text: str) -> None:
        """Give a file of the administrator a new text."""
        self.call(_rewrite, path=path, text=text)

    def back_up(self, path: str) -> None:
        """Back up a file before its first change, for a rollback."""
        if self.exists(path) and not self.exists(path + BACKUP_SUFFIX):
            self.run(["cp", "-a", "--", path, path + BACKUP_SUFFIX])

    def _run_here(self, argv: Argv, stdin: bytes, timeout: float, watched: str) -> ProgramResult:
        observe = stalls.Watch(self._machine, watched).observe if watched else None
        try:
            code, stdout, stderr = self._machine.children.run(
                argv, timeout=timeout, stdin=stdin, accept=range(-signal.NSIG, 256), observe=observe
            )
        except ChildMissing as error:
            return ProgramResult(NO_SUCH_PROGRAM, "", error.reason)
        return _decode(code, stdout, stderr)

    def _run_over_ssh(self, argv: Argv, stdin: bytes, timeout: float) -> ProgramResult:
        """Run a program, and drop the login shell's text."""
        # The program gets the same environment on both nodes, whatever their profiles set.
        variables = [f"{name}={value}" for name, value in ENVIRONMENT.items()]
        command = login_text.frame(["env", *variables, *argv])
        code, stdout, stderr = ssh.run_as_root(
            self._machine, self.address, command, stdin=stdin, timeout=timeout
        )
        if code != ssh.SSH_FAILED and login_text.BEGIN not in stdout:
            close_shared(self._machine, ssh.login(self.address))
            raise NodeUnreachable(str(login_text.no_reply(self.name, stdout + stderr)))
        result = _decode(code, login_text.unframe(stdout), login_text.unframe(stderr))
        # Some programs exit with the same code as ssh.
        if code == ssh.SSH_FAILED and not login_text.has_exited(stdout, code):
            raise NodeUnreachable(f"{self.name} does not answer: {_reason(argv, result)}")
        return result


def _decode(code: int, stdout: bytes, stderr: bytes) -> ProgramResult:
    return ProgramResult(
        code, stdout.decode("utf-8", "surrogateescape"), stderr.decode("utf-8", "replace")
    )


def _reason(argv: Argv, result: ProgramResult) -> str:
    """Return the last error message of a program, or else its exit code."""
    for line in reversed(result.stderr.splitlines()):
        # Skip mount's last line, which only refers to dmesg.
        if line.strip() and "dmesg(1)" not in line:
            return line.strip().removeprefix("mailha: ")
    return exit_error(argv, ChildResult(result.code, os.fsencode(result.stdout))).reason


@calls.remote
def _rewrite(machine: Machine, path: str, text: str) -> None:
    editing.rewrite(machine, path, text)


def local(machine: Machine) -> Node:
    """Return this machine as a node."""
    return Node(machine, short_name(machine))
