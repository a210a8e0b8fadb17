# SPDX-License-Identifier: GPL-2.0-or-later
"""Run programs and functions in child processes, each with a deadline.

mailha starts all other programs through :class:`Children`. Each child runs in a new session, for
two reasons. First, its whole process group can be killed at the deadline. Second, a daemon that
signals its process group cannot hit the agent (kopano-server up to 8.7 does that when it cannot
bind).

A child does not inherit open files, the environment or stdout, because Pacemaker keeps waiting as
long as a daemon holds the agent's output open.

A forked child never returns to the caller's code. It exits with os._exit, so that the parent's
handlers, `finally` blocks and buffered output do not run twice.
"""

from __future__ import annotations

import errno
import os
import select
import signal
import socket
import subprocess
import time
from typing import Callable, Mapping, NamedTuple, NoReturn, Sequence

from mailha.common import errors
from mailha.node import libc, namespaces

ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
               "LC_ALL": "C", "SYSTEMD_BUS_TIMEOUT": "1h"}
"""The default environment of a child. SYSTEMD_BUS_TIMEOUT keeps systemctl from giving up after
25 s, which is too early on a busy machine. The timeout that the caller passes applies instead."""

MAX_OUTPUT = 64 << 20
"""A program that prints more than this many bytes is killed, before it uses up all memory."""

_POLL_INTERVAL = 0.1
"""Seconds between two checks of a program that has not closed its output."""

_GRACE = 0.5
"""Seconds to keep reading after a program has exited. A grandchild may keep the pipe open
forever."""

_EXIT_TIMEOUT = 2.0
"""Seconds in which a connected program must exit after its connection is closed."""

_RESULT, _EXCEPTION = b"+", b"-"
"""The first byte that a forked function sends to the parent: a result follows, or an error text."""


class ChildFailed(errors.Failed):
    """A child could not be started, or it failed.

    command: its argument list.
    exit_code: its exit code; negative for a signal, None if it did not exit. (`code` is the exit
        code of the agent, as in every MailhaError.)
    errno: the error number from the failed start, or from an OSError in a forked function;
        otherwise 0.
    stdout, stderr: its output.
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
    """A child timed out. It was killed, unless it is stuck in the kernel (process state D)."""


class ChildMissing(ChildFailed):
    """The program does not exist or is not executable."""


class ChildResult(NamedTuple):
    """The exit code and the output of a child."""

    code: int
    stdout: bytes = b""
    stderr: bytes = b""


class ConnectedChild:
    """A running program whose stdin and stdout are the other end of `connection`."""

    def __init__(self, child: subprocess.Popen[bytes], connection: socket.socket) -> None:
        self._child = child
        self.connection = connection

    def finish(self) -> str:
        """Close the connection, and return the program's stderr. It is killed unless it exits."""
        self.connection.close()
        return os.fsdecode(_communicate(self._child, time.monotonic() + _EXIT_TIMEOUT)[1])


class Children:
    """Runs programs and functions in child processes.

    trace: receives a line for the start and for the end of each program.
    """

    trace: Callable[[str], None] | None = None

    def run(self, argv: Sequence[str], *, timeout: float, stdin: bytes = b"",
            environment: Mapping[str, str] | None = None,
            accept: Sequence[int] = (0,),
            observe: Callable[[int], None] | None = None) -> ChildResult:
        """Run a program, wait for it, and return its exit code and output.

        argv[0] is looked up in the PATH of the child's environment, which defaults to ENVIRONMENT.
        Pass secrets through stdin, never through argv.

        observe: called again and again with the child's pid. If it raises, the child is killed.

        Raises ChildMissing or ChildTimedOut. Raises ChildFailed if the child cannot be started or
        its exit code is not in accept.
        """
        deadline = time.monotonic() + timeout
        command = [str(argument) for argument in argv]
        self._trace("running", *command)
        try:
            # Use an in-memory file, because a write to a pipe blocks until the program reads.
            with libc.memory_file("stdin") if stdin else open(os.devnull, "r+b") as file:
                file.write(stdin)
                file.seek(0)
                child = subprocess.Popen(
                    command, stdin=file, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                    env=dict(ENVIRONMENT if environment is None else environment), cwd="/",
                    start_new_session=True)
        except (OSError, ValueError, subprocess.SubprocessError) as error:
            raise _start_error(command, error) from None
        try:
            stdout, stderr, is_killed = _communicate(child, deadline, observe)
        except BaseException:
            _kill(child.pid)
            raise
        if is_killed:
            problem = f"timed out after {timeout:g} s" if time.monotonic() >= deadline else \
                f"printed more than {MAX_OUTPUT >> 20} MB"
            stuck = "; it is stuck in the kernel and cannot be killed"
            raise ChildTimedOut(
                f"{format_command(command)} {problem}{stuck if child.returncode is None else ''}",
                command=command, stdout=stdout, stderr=stderr)
        result = ChildResult(child.returncode, stdout, stderr)
        self._trace(command[0], describe_exit(result.code))
        if result.code not in accept:
            raise exit_error(command, result)
        return result

    def _trace(self, *words: str) -> None:
        if self.trace is not None:
            self.trace(" ".join(words))

    def connect(self, argv: Sequence[str], *, environment: Mapping[str, str]) -> ConnectedChild:
        """Start a program for a dialogue. The caller must call finish(). Raises ChildFailed."""
        ours, theirs = socket.socketpair()
        with theirs:
            try:
                return ConnectedChild(subprocess.Popen(
                    argv, stdin=theirs.fileno(), stdout=theirs.fileno(), stderr=subprocess.PIPE,
                    env=dict(environment), cwd="/", start_new_session=True), ours)
            except (OSError, ValueError, subprocess.SubprocessError) as error:
                ours.close()
                raise _start_error(argv, error) from None

    def bounded(self, function: Callable[[], bytes], *, timeout: float) -> bytes:
        """Run function() in a forked child and return its result.

        Use this for any access to a file system that may be dead. A process that waits for a dead
        NFS server cannot be killed, so the agent itself must not be the one that waits.

        Raises ChildTimedOut at the timeout, without waiting for the child. If the function raises
        an exception, raises ChildFailed with its text (and the errno of an OSError).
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
            raise _start_error([name], error) from None
        if pid == 0:
            _run_in_child(function, writer, timeout)
        os.close(writer)
        result = _read_result(reader, deadline)
        if result is None:
            _kill(pid)
            _wait(pid, 0.05)
            raise ChildTimedOut(f"{name} timed out after {timeout:g} s", command=[name],
                                remedy="check for a dead file system (a process in state D)")
        code = _wait(pid, _GRACE)
        if result[:1] == _RESULT:
            return result[1:]
        if result[:1] == _EXCEPTION:
            number, _, text = result[1:].partition(b" ")
            raise ChildFailed(text.decode("utf-8", "backslashreplace"), command=[name],
                              exit_code=1, errno=int(number))
        raise ChildFailed(f"{name} {describe_exit(code or 0)} without a result", command=[name],
                          exit_code=code)

    def unmount(self, process: str, point: str, below: Sequence[str], *, timeout: float) -> None:
        """Run namespaces.unmount() in a child. Raises ChildFailed."""
        self._trace("unmounting", *below, point, "for process", process)
        self.bounded(lambda: namespaces.unmount(process, point, below), timeout=timeout)

    def detach(self, function: Callable[[], None], *, timeout: float) -> None:
        """Run function() in a forked child that outlives this process, until the timeout.

        The child has no output, and its failure is not reported. Raises OSError.
        """
        def run_function() -> bytes:
            os.chdir("/")
            function()
            return b""

        with open(os.devnull, "wb") as nowhere:
            if os.fork() == 0:
                _run_in_child(run_function, nowhere.fileno(), timeout)

    def spawn_detached(self, argv: Sequence[str], *, environment: Mapping[str, str],
                       output: str | None = None, directory: str = "/") -> int:
        """Start a daemon in a new session, with exactly the given environment, and return its pid.

        output: the file to append its stdout and stderr to (created with mode 0640); by default,
            /dev/null.
        directory: its working directory.

        Returns as soon as the program has been executed. Raises ChildMissing or ChildFailed.
        """
        command = [str(argument) for argument in argv]
        self._trace("starting the daemon", command[0])
        try:
            target = os.open(output or "/dev/null", os.O_WRONLY | os.O_CREAT | os.O_APPEND
                             | os.O_NOFOLLOW | os.O_CLOEXEC, 0o640)
            try:
                child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=target,
                                         stderr=target, env=dict(environment), cwd=directory,
                                         umask=0o022, start_new_session=True)
            finally:
                os.close(target)
        except (OSError, ValueError, subprocess.SubprocessError) as error:
            raise _start_error(command, error) from None
        # The daemon outlives this process. Without a return code, Popen would warn about that.
        child.returncode = 0
        return child.pid


def exit_error(command: Sequence[str], result: ChildResult) -> ChildFailed:
    """Return the error for a program that has ended with an unexpected exit code."""
    code, stdout, stderr = result
    return ChildFailed(
        f"{format_command(command)} {describe_exit(code)}{_last_line(stderr or stdout)}",
        command=command, exit_code=code, stdout=stdout, stderr=stderr)


def format_command(command: Sequence[str]) -> str:
    """Format a command for a message: on one line, and truncated if it is long."""
    text = errors.one_line(" ".join(command))
    return f"`{text}`" if len(text) <= 120 else f"`{text[:117]}...`"


def describe_exit(code: int) -> str:
    """Describe an exit code for a message."""
    return f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"


def _last_line(output: bytes) -> str:
    """Return ": " and the last non-empty line, or "" if there is none."""
    for line in reversed(output.decode("utf-8", "backslashreplace").splitlines()):
        text = errors.one_line(line)
        if text:
            return ": " + text[:300]
    return ""


def _start_error(command: Sequence[str], error: Exception) -> ChildFailed:
    """Return the error for a child that could not be started."""
    number = getattr(error, "errno", None) or 0
    text = getattr(error, "strerror", None) or str(error)
    if number in (errno.ENOENT, errno.EACCES, errno.ENOEXEC, errno.ENOTDIR, errno.ELOOP):
        return ChildMissing(f"cannot execute {command[0] if command else ''!r}: {text}",
                            command=command, errno=number,
                            remedy="install its package")
    remedies = {errno.EAGAIN: "too many processes: raise the limit or find what starts them",
                errno.ENOMEM: "out of memory: find the process that is using it up",
                errno.EMFILE: "too many open files: raise the limit"}
    return ChildFailed(f"cannot start {format_command(command)}: {text}", command=command,
                       errno=number, remedy=remedies.get(number, ""))


def _communicate(child: subprocess.Popen[bytes], deadline: float,
                 observe: Callable[[int], None] | None = None) -> tuple[bytes, bytes, bool]:
    """Read a program's output until it exits or is killed. Return (stdout, stderr, is_killed).

    child.returncode stays None if the program cannot be killed (state D).
    """
    is_killed = False
    while child.returncode is None and not is_killed:
        try:
            remaining = max(0.0, deadline - time.monotonic())
            return (*child.communicate(timeout=min(_POLL_INTERVAL, remaining)), False)
        except subprocess.TimeoutExpired as error:
            output_size = len(error.stdout or b"") + len(error.stderr or b"")
            if child.poll() is None and (time.monotonic() >= deadline
                                         or output_size > MAX_OUTPUT):
                _kill(child.pid)
                is_killed = True
            elif observe and child.returncode is None:
                observe(child.pid)
    try:
        return (*child.communicate(timeout=_GRACE), is_killed)
    except subprocess.TimeoutExpired as error:
        return error.stdout or b"", error.stderr or b"", is_killed
    finally:
        for pipe in (child.stdout, child.stderr):
            if pipe is not None:
                pipe.close()


def _run_in_child(function: Callable[[], bytes], writer: int, timeout: float) -> NoReturn:
    """Run the function in the forked child, write the result to the pipe, and exit."""
    try:
        try:
            for signal_number in set(signal.Signals) - {signal.SIGKILL, signal.SIGSTOP}:
                signal.signal(signal_number, signal.SIG_DFL)
            # A write to a closed connection must raise an exception, as it does in the parent.
            signal.signal(signal.SIGPIPE, signal.SIG_IGN)
            os.setsid()
            # If the parent is killed, the alarm ends this child as soon as it leaves state D.
            signal.alarm(int(timeout) + 2)
            _close_inherited(writer)
            result = _RESULT + bytes(function())
        except MemoryError:
            result = _EXCEPTION + b"%d out of memory" % errno.ENOMEM
        except errors.MailhaError as error:
            result = _EXCEPTION + b"0 " + _one_line(str(error))
        except Exception as error:
            number = error.errno or 0 if isinstance(error, OSError) else 0
            result = _EXCEPTION + b"%d %s" % (
                number, _one_line(f"{type(error).__name__}: {error}"))
        with open(writer, "wb") as pipe:
            pipe.write(result)
    finally:
        os._exit(0)


def _one_line(text: str) -> bytes:
    return " ".join(text.split()).encode("utf-8", "backslashreplace")


def _close_inherited(writer: int) -> None:
    """Close all inherited files except the pipe, and redirect 0, 1 and 2 to /dev/null.

    Otherwise a child that hangs in the kernel would keep holding the agent's locks, and also its
    output, which Pacemaker waits on.
    """
    null = os.open("/dev/null", os.O_RDWR)
    for standard in range(3):
        os.dup2(null, standard)
    for name in os.listdir("/proc/self/fd"):
        if int(name) > 2 and int(name) != writer:
            try:
                os.close(int(name))
            except OSError:         # the descriptor that listdir used
                pass


def _read_result(reader: int, deadline: float) -> bytes | None:
    """Read the pipe to its end and close it. Return None if the deadline passes first."""
    data = b""
    try:
        while select.select([reader], [], [], max(0.0, deadline - time.monotonic()))[0]:
            chunk = os.read(reader, 1 << 17)
            if not chunk:
                return data
            data += chunk
        return None
    finally:
        os.close(reader)


def _kill(pid: int) -> None:
    """Kill a child, and its process group if it has already created one.

    The child has not been reaped yet, so its pid cannot have been reused.
    """
    for kill in (os.killpg, os.kill):
        try:
            kill(pid, signal.SIGKILL)
        except (ProcessLookupError, PermissionError):
            pass


def _wait(pid: int, seconds: float) -> int | None:
    """Return the exit code of a forked child, or None if it does not exit in time (state D)."""
    deadline = time.monotonic() + seconds
    while True:
        reaped, status = os.waitpid(pid, os.WNOHANG)
        if reaped:
            return os.waitstatus_to_exitcode(status)
        if time.monotonic() > deadline:
            return None
        time.sleep(0.002)
