# SPDX-License-Identifier: GPL-2.0-or-later
"""A machine in memory, with the attributes of mailha.node.machine.Machine.

The machine is deterministic. Time passes only when the caller sleeps or waits for a reply. This
example is a server that takes three seconds to start::

    machine = FakeMachine()
    machine.sockets.addresses.add("192.0.2.1")
    machine.mount("/var/lib/kopano", "ext4", "/dev/drbd0")
    server = Program("/usr/sbin/kopano-server", listen_after=3.0, term_takes=1.5,
                     listens={("192.0.2.1", 236): Script(answers={b"HEAD": b"HTTP/1.1 200 OK"})})
    machine.systemd.add("kopano-server.service", FakeUnit(program=server))
    machine.systemd.start("kopano-server.service")
    machine.clock.sleep(3.0)
    with machine.sockets.connect(("192.0.2.1", 236), 1.0) as connection: ...

Tests can configure these parts; each class describes its settings:
- Program: dies, ignores SIGTERM, leaves children, cannot be killed, listens late, does not respond
- Script: the replies of an endpoint
- FakeUnit and FakeSystemd: masked, queued and restarting units, and systemd as a whole
- FakeChildren: the output of commands
- FakeFiles: full and read-only disks
- FakeMachine.reboot: a power loss
"""

from __future__ import annotations

import errno
import heapq
import json
import os
from typing import Any, Callable, Dict, List, Mapping, NamedTuple, Optional, Sequence, Set, Union

from fake_programs import (FakeCgroups, FakeConnection, FakeProcesses, FakeSockets, Program,
                           Running, Script)
from fake_systemd import FakeSystemd, FakeUnit

from mailha.common import errors
from mailha.node import files as node_files
from mailha.node.commands import ChildFailed, ChildMissing, ChildResult, ChildTimedOut

__all__ = ["FakeChildren", "FakeClock", "FakeConnection", "FakeFiles", "FakeMachine",
           "FakeSystemd", "FakeUnit", "Program", "Running", "Script"]


class FakeClock:
    """A clock that advances only in sleep(), which runs each scheduled action at its time."""

    def __init__(self) -> None:
        self._now = 1000.0
        self._reads = 0
        self._sequence = 0
        self._due: List[tuple[float, int, Callable[[], None]]] = []
        self.wall_offset = 1_700_000_000.0
        self.slept = 0.0

    def monotonic(self) -> float:
        self._reads += 1
        assert self._reads < 100_000, "a loop waits without sleeping"
        return self._now

    def wall(self) -> float:
        return self._now + self.wall_offset

    def sleep(self, seconds: float) -> None:
        self._reads = 0
        end = self._now + max(0.0, seconds)
        while self._due and self._due[0][0] <= end:
            self._now, _, action = heapq.heappop(self._due)
            action()
        self.slept += max(0.0, seconds)
        self._now = end

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        """Schedule an action, or run it at once if seconds is 0."""
        if seconds <= 0:
            action()
            return
        self._sequence += 1
        heapq.heappush(self._due, (self._now + seconds, self._sequence, action))

    def forget(self) -> None:
        """Drop all scheduled actions."""
        self._due = []


def ip_listing(*addresses):
    """Return what `ip -json address show` prints for these ADDRESS/PREFIX on eth0."""
    infos = []
    for address in addresses:
        local, _, prefix = address.partition("/")
        infos.append({"local": local, "prefixlen": int(prefix)})
    return json.dumps([{"ifname": "eth0", "addr_info": [*infos, {}]}])


class FakeLock:
    """A fake of node.files.FileLock."""

    def __init__(self, files: FakeFiles, path: str) -> None:
        self._files, self._path = files, path

    __enter__ = node_files.FileLock.__enter__
    __exit__ = node_files.FileLock.__exit__

    def release(self) -> None:
        self._files.locked.discard(self._path)


class FakeFiles:
    """A fake of node.files.Files.

    content: data by path; directories are implied.
    links: the targets of symbolic links, by path.
    failing: errno by path. Writing or removing at or below the path fails with it (ENOSPC, EROFS).
    With EACCES or EIO, reading fails too.
    """

    def __init__(self, machine: FakeMachine) -> None:
        self._machine = machine
        self.content: Dict[str, bytes] = {}
        self.modes: Dict[str, int] = {}
        self.times: Dict[str, float] = {}
        self.directories: Set[str] = {"/", "/run", "/etc", "/var", "/tmp"}
        self.failing: Dict[str, int] = {}
        self.locked: Set[str] = set()
        self.locked_by_others: Set[str] = set()
        self.links: Dict[str, str] = {}

    def put(self, path: str, data: bytes) -> None:
        """Create a file as another process would, ignoring `failing`."""
        self.content[path] = data
        self.times[path] = self._machine.clock.wall()

    def read(self, path: str, limit: int = 1 << 20) -> bytes:
        number = self._failure(path)
        if number in (errno.EACCES, errno.EIO):
            raise OSError(number, os.strerror(number), path)
        if path not in self.content:
            if self._is_directory(path):
                raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), path)
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        if len(self.content[path]) > limit:
            raise errors.Failed(f"{path} is larger than {limit} bytes")
        return self.content[path]

    text = node_files.Files.text
    edited_text = node_files.Files.edited_text

    def write_atomic(self, path: str, data: bytes, mode: int = 0o644) -> None:
        self._check_writable("write", path)
        if not self._is_directory(os.path.dirname(path)):
            raise node_files.failure("write", path, _os_error(errno.ENOENT))
        self.put(path, bytes(data))
        self.modes[path] = mode

    def remove(self, path: str) -> bool:
        if path not in self.content:
            return False
        self._check_writable("remove", path)
        del self.content[path]
        return True

    def exists(self, path: str) -> bool:
        return path in self.content or self._is_directory(path)

    def modified(self, path: str) -> Optional[float]:
        return self.times.get(path) if path in self.content else None

    def is_locked(self, path: str) -> bool:
        return path in self.locked or path in self.locked_by_others

    def link(self, path: str) -> str:
        return self.links.get(path, "")

    def block_device(self, path: str) -> str:
        return ""

    def is_device(self, path: str) -> bool:
        return path.startswith("/dev/")

    def names(self, path: str) -> List[str]:
        base = path.rstrip("/") + "/"
        return sorted({entry[len(base):].partition("/")[0]
                       for entry in [*self.content, *self.directories]
                       if entry.startswith(base) and entry != base})

    def make_directory(self, path: str, mode: int = 0o755) -> None:
        if self._is_directory(path):
            return
        self._check_writable("create directory", path)
        while path not in ("", "/"):
            if not self._is_directory(path):
                self.modes[path] = mode
            self.directories.add(path)
            path = os.path.dirname(path)

    def lock(self, path: str) -> Optional[FakeLock]:
        """locked_by_others: paths whose lock another process holds."""
        self._check_writable("create the lock file", path)
        self.content.setdefault(path, b"")
        if path in self.locked or path in self.locked_by_others:
            return None
        self.locked.add(path)
        return FakeLock(self, path)

    def _is_directory(self, path: str) -> bool:
        base = path.rstrip("/")
        if base in self.directories or not base:
            return True
        # One string search is faster than a loop, and a test calls this thousands of times.
        return f"\n{base}/" in "\n".join(["", *self.directories, *self.content])

    def _failure(self, path: str) -> int:
        for prefix, number in self.failing.items():
            if path == prefix or path.startswith(prefix.rstrip("/") + "/"):
                return number
        return 0

    def _check_writable(self, verb: str, path: str) -> None:
        number = self._failure(path)
        if number:
            raise node_files.failure(verb, path, _os_error(number))


def _os_error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class Ran(NamedTuple):
    """A command that was run."""

    argv: List[str]
    stdin: bytes
    environment: Optional[Mapping[str, str]]
    timeout: float


class _Reply(NamedTuple):
    code: int
    stdout: bytes
    stderr: bytes
    takes: float


class FakeChildren:
    """A fake of node.commands.Children.

    answer() sets the result of a command. A command without a result is not installed.
    programs: the programs that spawn_detached() starts, by executable.
    ran, spawned, detached: the recorded calls. There is no background, so a test runs the last.
    hanging: names of functions (or "*") that time out in bounded().
    """

    def __init__(self, machine: FakeMachine) -> None:
        self._machine = machine
        self._answers: Dict[tuple[str, ...], Union[_Reply, Callable[[Ran], ChildResult]]] = {}
        self.programs: Dict[str, Program] = {}
        self.ran: List[Ran] = []
        self.spawned: List[tuple[List[str], Dict[str, str], Optional[str]]] = []
        self.hanging: Set[str] = set()
        self.detached: List[Callable[[], None]] = []

    def answer(self, prefix: Sequence[str], code: int = 0, stdout: bytes = b"",
               stderr: bytes = b"", takes: float = 0.0,
               function: Optional[Callable[[Ran], ChildResult]] = None) -> None:
        """Set the result of commands that begin with prefix; the longest prefix wins.

        takes: the duration in seconds; use more than the timeout for a command that hangs.
        function: computes the result instead.
        """
        self._answers[tuple(prefix)] = function or _Reply(code, stdout, stderr, takes)

    def run(self, argv: Sequence[str], *, timeout: float, stdin: bytes = b"",
            environment: Optional[Mapping[str, str]] = None,
            accept: Sequence[int] = (0,),
            observe: Optional[Callable[[int], None]] = None) -> ChildResult:
        ran = Ran(list(argv), stdin, environment, timeout)
        self.ran.append(ran)
        matching = [prefix for prefix in self._answers if tuple(argv[:len(prefix)]) == prefix]
        if not matching:
            raise ChildMissing(f"cannot execute {argv[0]!r}: No such file or directory",
                               command=argv, errno=errno.ENOENT)
        answer = self._answers[max(matching, key=len)]
        if callable(answer):
            result = answer(ran)
        else:
            if answer.takes > timeout:
                self._machine.clock.sleep(timeout)
                raise ChildTimedOut(f"`{' '.join(argv)}` timed out after {timeout:g} s",
                                    command=argv)
            self._machine.clock.sleep(answer.takes)
            result = ChildResult(answer.code, answer.stdout, answer.stderr)
        if result.code not in accept:
            raise ChildFailed(f"`{' '.join(argv)}` exited with code {result.code}: "
                              f"{result.stderr.decode(errors='replace').strip()}", command=argv,
                              exit_code=result.code, stdout=result.stdout,
                              stderr=result.stderr)
        return result

    def connect(self, argv: Sequence[str], *, environment: Mapping[str, str]) -> Any:
        raise ChildMissing(f"cannot execute {argv[0]!r}: No such file or directory",
                           command=argv, errno=errno.ENOENT)

    def bounded(self, function: Callable[[], bytes], *, timeout: float) -> bytes:
        name = getattr(function, "__name__", "function")
        if name in self.hanging or "*" in self.hanging:
            self._machine.clock.sleep(timeout)
            raise ChildTimedOut(f"{name} timed out after {timeout:g} s", command=[name])
        try:
            return bytes(function())
        except errors.MailhaError as error:
            raise ChildFailed(str(error), command=[name], exit_code=1) from None
        except Exception as error:
            raise ChildFailed(f"{type(error).__name__}: {error}", command=[name], exit_code=1,
                              errno=getattr(error, "errno", None) or 0) from None

    def unmount(self, process: str, point: str, below: Sequence[str], *, timeout: float) -> None:
        """Ask the answers for umount."""
        namespace = [] if process == "self" else ["--namespace", process]
        for path in [*below, point]:
            self.run(["umount", *namespace, path], timeout=timeout)

    def detach(self, function: Callable[[], None], *, timeout: float) -> None:
        self.detached.append(function)

    def spawn_detached(self, argv: Sequence[str], *, environment: Mapping[str, str],
                       output: Optional[str] = None, directory: str = "/") -> int:
        self.spawned.append((list(argv), dict(environment), output))
        program = self.programs.get(argv[0])
        if program is None:
            raise ChildMissing(f"cannot execute {argv[0]!r}: No such file or directory",
                               command=argv, errno=errno.ENOENT)
        if not program.arguments:
            program.arguments = list(argv)
        return self._machine.processes.run(program, cgroup="/system.slice/pacemaker.service").pid


class FakeMachine:
    """A fake of Machine; see the module docstring. Annotate parameters that take it as Machine."""

    root = ""

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.files = FakeFiles(self)
        self.processes = FakeProcesses(self)
        self.cgroups = FakeCgroups(self)
        self.sockets = FakeSockets(self)
        self.systemd = FakeSystemd(self)
        self.children = FakeChildren(self)
        self._mounts: Dict[str, tuple[str, str]] = {}
        self._bound: Dict[str, str] = {}
        self.mount("/", "ext4", "/dev/vda1")

    def mount(self, path: str, kind: str = "ext4", source: str = "/dev/vdb",
              options: str = "rw") -> None:
        """Add a mount to /proc/self/mountinfo."""
        self._mounts[path] = (kind, f"{source} {options}")
        self._write_mounts()

    def bind(self, path: str, source: str) -> None:
        """Bind-mount a directory of the root file system."""
        self._bound[path] = source
        self.mount(path, *self._mounts["/"][0:1], source="/dev/vda1")

    def unmount(self, path: str) -> None:
        """Remove a mount."""
        del self._mounts[path]
        self._write_mounts()

    def reboot(self) -> None:
        """Lose power and boot: processes, /run, jobs and floating addresses are gone."""
        self.clock.forget()
        self.processes.table.clear()
        self.systemd.forget()
        self.sockets.addresses = {"127.0.0.1", "::1"}
        for path in [file for file in self.files.content if file.startswith("/run/")]:
            del self.files.content[path]
        self.files.directories = {directory for directory in self.files.directories
                                  if not directory.startswith("/run/")}
        self._mounts = {"/": self._mounts["/"]}
        self._write_mounts()

    def _write_mounts(self) -> None:
        lines = []
        numbers = {path: 20 + number for number, path in enumerate(self._mounts)}
        for path, (kind, rest) in self._mounts.items():
            source, options = rest.split(" ")
            escaped = "".join(f"\\{ord(char):03o}" if char in " \t\n\\" else char for char in path)
            # The kernel lists the parent mount. The parent of the root is not visible.
            below = [other for other in self._mounts
                     if other != path and path.startswith(other.rstrip("/") + "/")]
            parent = numbers[max(below, key=len)] if below else 1
            device = numbers["/" if path in self._bound else path]
            root = self._bound.get(path, "/")
            lines.append(f"{numbers[path]} {parent} 8:{device} {root} {escaped} "
                         f"{options},relatime shared:1 - {kind} {source} {options}\n")
        self.files.put("/proc/self/mountinfo", "".join(lines).encode())

    def call(self, function: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        """Call function(machine, ...); saves tests a cast to Machine."""
        return function(self, *arguments, **named)
