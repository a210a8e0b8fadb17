# SPDX-License-Identifier: GPL-2.0-or-later
"""Run programs and functions in child processes, each with a deadline.

Everything that mailha lets another program do goes through :class:`Children`. A child gets its own
session, so that its whole group can be killed at the deadline, and so that a daemon which signals
its own process group (kopano-server up to 8.7 does when it cannot bind) never hits the agent. It
inherits no open file, no environment and no standard output of ours: a daemon that keeps the
agent's output open makes Pacemaker wait for it.

A forked child never returns into the caller's code: it ends with os._exit, so that no handler, no
`finally` and no buffered output of the parent runs a second time.
"""

from __future__ import annotations

import errno
import os
import select
import signal
import subprocess
import time
from typing import Callable, Mapping, NamedTuple, NoReturn, Sequence

from mailha.common import errors

ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
               "LC_ALL": "C", "SYSTEMD_BUS_TIMEOUT": "1h"}
"""What a child gets unless it is given an environment of its own. By itself systemctl gives up
after 25 s, on a busy machine too early; how long it may take is said where it is called."""

LARGEST_OUTPUT = 64 << 20
"""Bytes beyond which a program that goes on printing is killed, before it takes all memory."""

_LOOK = 0.1
"""Seconds between two looks at a program that has not closed its output."""

_GRACE = 0.5
"""Seconds for which the output of a program that has ended is still read: a grandchild may hold it
open for ever."""

_RESULT, _EXCEPTION = b"+", b"-"
"""What a function in a child answers begins with one of these."""


class ChildFailed(errors.Failed):
    """A child could not be started or did not end as it should.

    command: its argument list. exit_code: the child's, negative for a signal, None when it never
    ended (`code` is what the agent ends with, as in every MailhaError). errno: of the
    failure to start it, or of the OSError in a bounded function; else 0. stdout, stderr: what it
    wrote.
    """

    def __init__(self, reason: str, *, command: Sequence[str], exit_code: int | None = None,
                 stdout: bytes = b"", stderr: bytes = b"", errno: int = 0,
                 remedy: str = "") -> None:
        super().__init__(reason, remedy=remedy)
        self.command = list(command)
        self.exit_code = exit_code
        self.stdout = stdout
        self.stderr = stderr
        self.errno = errno


class ChildTimedOut(ChildFailed):
    """A child did not end in its time and was killed, or cannot even be killed (state D)."""


class ChildMissing(ChildFailed):
    """There is no such program here, or it may not be executed."""


class Finished(NamedTuple):
    """What a child left: its exit code and all that it wrote."""

    code: int
    stdout: bytes = b""
    stderr: bytes = b""


class Children:
    """Starts programs and functions in children."""

    def run(self, argv: Sequence[str], *, timeout: float, stdin: bytes = b"",
            environment: Mapping[str, str] | None = None,
            accept: Sequence[int] = (0,)) -> Finished:
        """Run a program to its end and return what it left.

        argv[0] is looked up on the PATH of the child's environment, which is ENVIRONMENT unless
        given. Raises ChildMissing, ChildTimedOut, and ChildFailed when the exit code is not among
        accept or no child can be made. Secrets go through stdin, never through argv.
        """
        deadline = time.monotonic() + timeout
        command = [str(argument) for argument in argv]
        try:
            # In memory, so that nobody has to wait until the program takes it.
            with open(os.memfd_create("stdin"), "w+b") as file:
                file.write(stdin)
                file.seek(0)
                child = subprocess.Popen(
                    command, stdin=file, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                    env=dict(ENVIRONMENT if environment is None else environment), cwd="/",
                    start_new_session=True)
        except (OSError, ValueError, subprocess.SubprocessError) as error:
            raise _not_started(command, error) from None
        try:
            stdout, stderr, is_killed = _communicate(child, deadline)
        except BaseException:
            _kill(child.pid)
            raise
        if is_killed:
            what = f"did not end within {timeout:g} s" if time.monotonic() >= deadline else \
                f"printed more than {LARGEST_OUTPUT >> 20} MB"
            stuck = "; it hangs in the kernel and cannot be killed"
            raise ChildTimedOut(
                f"{name_of(command)} {what}{stuck if child.returncode is None else ''}",
                command=command, stdout=stdout, stderr=stderr)
        code = child.returncode
        if code not in accept:
            raise ChildFailed(f"{name_of(command)} {ending(code)}{_last_line(stderr or stdout)}",
                              command=command, exit_code=code, stdout=stdout, stderr=stderr)
        return Finished(code, stdout, stderr)

    def bounded(self, function: Callable[[], bytes], *, timeout: float) -> bytes:
        """Run function() in a forked child and return the bytes that it returns.

        For everything that may touch a dead file system: a process that waits for a dead NFS
        server cannot be killed, so it must not be ours. Raises ChildTimedOut, then without
        waiting for the child any longer, and ChildFailed with the text of any exception that the
        function raised (its errno too, when it was an OSError).
        """
        name = getattr(function, "__name__", "function")
        deadline = time.monotonic() + timeout
        pipe: tuple[int, ...] = ()
        try:
            pipe = reader, writer = os.pipe()
            pid = os.fork()
        except OSError as error:
            for descriptor in pipe:
                os.close(descriptor)
            raise _not_started([name], error) from None
        if pid == 0:
            _answer(function, writer, timeout)
        os.close(writer)
        answer = _read_answer(reader, deadline)
        if answer is None:
            _kill(pid)
            _wait(pid, 0.05)
            raise ChildTimedOut(f"{name} did not end within {timeout:g} s", command=[name],
                                remedy="look for a dead file system: a process in state D")
        code = _wait(pid, _GRACE)
        if answer[:1] == _RESULT:
            return answer[1:]
        if answer[:1] == _EXCEPTION:
            number, _, text = answer[1:].partition(b" ")
            raise ChildFailed(text.decode("utf-8", "backslashreplace"), command=[name],
                              exit_code=1, errno=int(number))
        raise ChildFailed(f"{name} {ending(code or 0)} without an answer", command=[name],
                          exit_code=code)

    def spawn_detached(self, argv: Sequence[str], *, environment: Mapping[str, str],
                       output: str | None = None) -> int:
        """Start a daemon in a session of its own and return its pid.

        output: a file that its standard output and error are appended to (made with mode 0640),
        else they go to /dev/null. Its environment is exactly the one given. Returns when the
        program has been executed; raises ChildMissing or ChildFailed.
        """
        command = [str(argument) for argument in argv]
        try:
            target = os.open(output or "/dev/null", os.O_WRONLY | os.O_CREAT | os.O_APPEND
                             | os.O_NOFOLLOW | os.O_CLOEXEC, 0o640)
            try:
                child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=target,
                                         stderr=target, env=dict(environment), cwd="/",
                                         umask=0o022, start_new_session=True)
            finally:
                os.close(target)
        except (OSError, ValueError, subprocess.SubprocessError) as error:
            raise _not_started(command, error) from None
        # It outlives us, which Popen would complain about.
        child.returncode = 0
        return child.pid


def name_of(command: Sequence[str]) -> str:
    """Return the command for a message: one line, cut where it is long."""
    text = errors.plain(" ".join(command))
    return f"`{text}`" if len(text) <= 120 else f"`{text[:117]}...`"


def ending(code: int) -> str:
    """Return in words how a child ended."""
    return f"was killed by signal {-code}" if code < 0 else f"ended with code {code}"


def _last_line(output: bytes) -> str:
    """Return ": " and the last line that says something; "" when there is none."""
    for line in reversed(output.decode("utf-8", "backslashreplace").splitlines()):
        text = errors.plain(line)
        if text:
            return ": " + text[:300]
    return ""


def _not_started(command: Sequence[str], error: Exception) -> ChildFailed:
    """Return the failure that says why the child could not be started."""
    number = getattr(error, "errno", None) or 0
    text = getattr(error, "strerror", None) or str(error)
    if number in (errno.ENOENT, errno.EACCES, errno.ENOEXEC, errno.ENOTDIR, errno.ELOOP):
        return ChildMissing(f"cannot execute {command[0] if command else ''!r}: {text}",
                            command=command, errno=number,
                            remedy="install it, or put it where PATH finds it")
    remedies = {errno.EAGAIN: "too many processes: raise the limit or find who makes them",
                errno.ENOMEM: "no memory left: find who takes it",
                errno.EMFILE: "too many open files: raise the limit"}
    return ChildFailed(f"cannot start {name_of(command)}: {text}", command=command, errno=number,
                       remedy=remedies.get(number, ""))


def _communicate(child: subprocess.Popen[bytes], deadline: float) -> tuple[bytes, bytes, bool]:
    """Read a program until it ends or has to be killed; return its outputs, and whether it was.

    Its returncode stays None if it cannot be killed (state D).
    """
    is_killed = False
    while child.returncode is None and not is_killed:
        try:
            left = max(0.0, deadline - time.monotonic())
            return (*child.communicate(timeout=min(_LOOK, left)), False)
        except subprocess.TimeoutExpired as error:
            printed = len(error.stdout or b"") + len(error.stderr or b"")
            if child.poll() is None and (time.monotonic() >= deadline
                                         or printed > LARGEST_OUTPUT):
                _kill(child.pid)
                is_killed = True
    try:
        return (*child.communicate(timeout=_GRACE), is_killed)
    except subprocess.TimeoutExpired as error:
        return error.stdout or b"", error.stderr or b"", is_killed
    finally:
        for pipe in (child.stdout, child.stderr):
            if pipe is not None:
                pipe.close()


def _answer(function: Callable[[], bytes], writer: int, timeout: float) -> NoReturn:
    """Be the child of Children.bounded."""
    try:
        try:
            for each in set(signal.Signals) - {signal.SIGKILL, signal.SIGSTOP}:
                signal.signal(each, signal.SIG_DFL)
            os.setsid()
            # Should the parent be killed, this ends us too, once we can end at all.
            signal.alarm(int(timeout) + 2)
            _let_go(writer)
            answer = _RESULT + bytes(function())
        except MemoryError:
            answer = _EXCEPTION + b"%d no memory left" % errno.ENOMEM
        except errors.MailhaError as error:
            answer = _EXCEPTION + b"0 " + _one_line(str(error))
        except Exception as error:
            number = error.errno or 0 if isinstance(error, OSError) else 0
            answer = _EXCEPTION + b"%d %s" % (number,
                                              _one_line(f"{type(error).__name__}: {error}"))
        with open(writer, "wb") as pipe:
            pipe.write(answer)
    finally:
        os._exit(0)


def _one_line(text: str) -> bytes:
    return " ".join(text.split()).encode("utf-8", "backslashreplace")


def _let_go(writer: int) -> None:
    """Close every file of the parent but the pipe to it; the standard ones become /dev/null.

    A child that hangs in the kernel would otherwise hold the agent's output, for which Pacemaker
    waits, and every lock that the agent has.
    """
    null = os.open("/dev/null", os.O_RDWR)
    for standard in range(3):
        os.dup2(null, standard)
    for name in os.listdir("/proc/self/fd"):
        if int(name) > 2 and int(name) != writer:
            try:
                os.close(int(name))
            except OSError:         # that of the list itself
                pass


def _read_answer(reader: int, deadline: float) -> bytes | None:
    """Return all that comes through the pipe, None if its end does not come in time; close it."""
    data = b""
    try:
        while select.select([reader], [], [], max(0.0, deadline - time.monotonic()))[0]:
            piece = os.read(reader, 1 << 17)
            if not piece:
                return data
            data += piece
        return None
    finally:
        os.close(reader)


def _kill(pid: int) -> None:
    """Kill a child and, when it has come so far as to have one, its group.

    It has not been waited for yet, so the number is still its own.
    """
    for kill in (os.killpg, os.kill):
        try:
            kill(pid, signal.SIGKILL)
        except (ProcessLookupError, PermissionError):
            pass


def _wait(pid: int, seconds: float) -> int | None:
    """Return the code of a forked child that ends in time, None when it does not (state D)."""
    deadline = time.monotonic() + seconds
    while True:
        found, status = os.waitpid(pid, os.WNOHANG)
        if found:
            return os.waitstatus_to_exitcode(status)
        if time.monotonic() > deadline:
            return None
        time.sleep(0.002)
