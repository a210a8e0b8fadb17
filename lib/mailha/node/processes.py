# SPDX-License-Identifier: GPL-2.0-or-later
"""Read processes from /proc.

A process is identified by its pid together with its start time. Pids are reused, and after a reboot
that can happen within seconds, so a stale pid file can point to a different process (Pacemaker pull
request 1147). If a process disappears between two reads, the result is None, never an exception.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import time
from typing import Collection, Iterable, Iterator, Sequence

from mailha.common import errors

DELETED = " (deleted)"
"""The suffix that the kernel appends to the path of a removed executable."""

_GONE = (errno.ENOENT, errno.ESRCH)


class Processes:
    """The processes in our pid namespace.

    Processes in containers also appear in /proc, but are ignored. A mail server in a container is
    not managed by this node and must never be killed.
    """

    def __init__(self, root: str = "") -> None:
        self._proc = root + "/proc"
        self._namespace: str | None = None

    def read(self, pid: int) -> Process | None:
        """Return the process, or None if it does not exist or the pid is invalid.

        A thread id also gives None, because a pid file that points to a thread is stale.
        """
        if pid <= 0:
            return None
        fields = parse_stat(self._read_file(pid, "stat"))
        if fields is None or fields[4]:
            return None
        command, state, parent, start_time, _ = fields
        return Process(pid, start_time, state, parent, command, self._executable(pid), self)

    def all(self) -> Iterator[Process]:
        """Yield every process in our pid namespace, including zombies and kernel threads."""
        for pid in self._pids():
            if self._is_in_namespace(pid):
                process = self.read(pid)
                if process is not None:
                    yield process

    def find(self, executable: str) -> list[Process]:
        """Return the processes that are running this program, except zombies."""
        return self.find_each([executable])[executable]

    def find_each(self, executables: Iterable[str], skipped: Collection[int] = ()
                  ) -> dict[str, list[Process]]:
        """Return the result of find() for each of several programs, except the skipped pids.

        A process also matches if an upgrade has removed its file ("(deleted)"), or if it is a
        Python interpreter that is running the program as a script.
        """
        matches: dict[str, list[Process]] = {executable: [] for executable in executables}
        for pid in self._pids():
            if pid in skipped:
                continue
            # For most processes, only this link needs to be read.
            program = self._executable(pid)
            if program not in matches and not (program and is_interpreter(program)):
                continue
            process = self.read(pid)
            if process is None or not process.alive or not self._is_in_namespace(pid):
                continue
            for executable in matches:
                if process.runs(executable):
                    matches[executable].append(process)
        return matches

    def find_java(self, mains: Iterable[str]) -> dict[str, list[Process]]:
        """Map each main class name to the running Java processes whose arguments contain it.

        All Java services run the same executable and differ only in their class or application.
        """
        java = self.find_named(["java"])
        return {main: [process for process in java
                       if any(main in argument for argument in process.arguments)]
                for main in mains}

    def find_named(self, names: Sequence[str]) -> list[Process]:
        """Return the running processes whose executable has one of these base names."""
        processes = (self.read(pid) for pid in self._pids()
                     # For most processes, only this link needs to be read.
                     if self._executable(pid).rpartition("/")[2] in names
                     and self._is_in_namespace(pid))
        return [process for process in processes if process is not None and process.alive]

    def find_using(self, device: str) -> list[Process]:
        """Return the processes with a directory or an open file on a device, such as "8:17".

        This finds them after a lazy unmount too, when their files no longer have a path.
        """
        number = os.makedev(*map(int, device.split(":")))
        return [process for process in self.all() if number in self._devices_of(process.pid)]

    def _links_of(self, pid: int) -> list[str]:
        links = ["cwd", "root"]
        with contextlib.suppress(OSError):          # the process has exited
            links += [f"fd/{name}" for name in os.listdir(f"{self._proc}/{pid}/fd")]
        return [f"{self._proc}/{pid}/{link}" for link in links]

    def _devices_of(self, pid: int) -> Iterator[int]:
        for link in self._links_of(pid):
            with contextlib.suppress(OSError):
                yield os.stat(link).st_dev

    def paths_of(self, pid: int) -> Iterator[str]:
        """Yield the directories and the open files of a pid."""
        for link in self._links_of(pid):
            with contextlib.suppress(OSError):      # the file has been closed
                yield os.readlink(link)

    def is_same(self, process: Process) -> bool:
        """Return True if this process is still running: same pid and start time, not a zombie."""
        current = self.read(process.pid)
        return current is not None and current.start_time == process.start_time and current.alive

    def signal(self, process: Process, number: int) -> bool:
        """Send a signal to the process. Return False if the process has already exited.

        The start time is compared right before kill(), so a later process with the same pid gets no
        signal.

        Raises errors.Failed if the kernel refuses.
        """
        if not self.is_same(process):
            return False
        try:
            os.kill(process.pid, number)
        except ProcessLookupError:
            return False
        except OSError as error:
            raise errors.Failed(
                f"cannot send signal {number} to process {process.pid} "
                f"({process.executable or process.command}): {error.strerror}") from None
        return True

    def age(self, process: Process) -> float:
        """Return how long the process has been running, in seconds (with a resolution of 10 ms)."""
        ticks = os.sysconf("SC_CLK_TCK")
        return max(0.0, time.clock_gettime(time.CLOCK_BOOTTIME) - process.start_time / ticks)

    def arguments_of(self, pid: int) -> list[str]:
        """Return the arguments of a pid; [] for an exited process, a zombie or a kernel thread."""
        data = self._read_file(pid, "cmdline")
        if not data:
            return []
        return [os.fsdecode(part) for part in data[:-1 if data[-1] == 0 else None].split(b"\0")]

    def cgroup_of(self, pid: int) -> str:
        """Return the control group of a pid; "" if the process has exited."""
        return parse_cgroup(self._read_file(pid, "cgroup"))

    def directory_of(self, pid: int) -> str:
        """Return a process's working directory; "" if it has exited or access is denied."""
        try:
            return os.readlink(f"{self._proc}/{pid}/cwd")
        except OSError:
            return ""

    def reached_file_limit(self, pid: int) -> int:
        """Return a process's limit of open files if it has reached it, and otherwise 0."""
        with contextlib.suppress(OSError, IndexError, ValueError):
            limit = int(self._read_file(pid, "limits").partition(b"Max open files")[2].split()[0])
            if len(os.listdir(f"{self._proc}/{pid}/fd")) >= limit:
                return limit
        return 0

    def _pids(self) -> list[int]:
        try:
            return [int(name) for name in os.listdir(self._proc) if name.isdigit()]
        except OSError as error:
            raise errors.Failed(f"cannot list processes: {self._proc}: {error.strerror}",
                                remedy="mount /proc") from None

    def _read_file(self, pid: int, name: str) -> bytes:
        """Read a file in /proc/PID; return b"" if the process has exited or access is denied."""
        path = f"{self._proc}/{pid}/{name}"
        try:
            with open(path, "rb") as file:
                return file.read()
        except OSError as error:
            if error.errno in _GONE or error.errno in (errno.EACCES, errno.EPERM):
                return b""
            raise errors.Failed(f"cannot read {path}: {error.strerror}") from None

    def _executable(self, pid: int) -> str:
        """Return the path of the executable; "" if it cannot be read."""
        try:
            path = os.readlink(f"{self._proc}/{pid}/exe")
        except OSError:
            return ""
        return path[:-len(DELETED)] if path.endswith(DELETED) else path

    def _is_in_namespace(self, pid: int) -> bool:
        """Return True if the process is in our pid namespace, or if that is unknown."""
        if self._namespace is None:
            try:
                self._namespace = os.readlink(f"{self._proc}/self/ns/pid")
            except OSError:
                self._namespace = ""
        try:
            return self._namespace in ("", os.readlink(f"{self._proc}/{pid}/ns/pid"))
        except OSError:
            return True


class Process:
    """A snapshot of one process.

    pid, parent: process ids.
    start_time: clock ticks since boot.
    state: as in proc(5): "R", "S", "D", "T", "t", "Z" or "X".
    command: the kernel's short name.
    executable: the path of the program, without the suffix " (deleted)" that a package upgrade
        causes. It is "" for kernel threads and zombies, and if it cannot be read.
    """

    __slots__ = ("pid", "start_time", "state", "parent", "command", "executable", "_source",
                 "_arguments")

    def __init__(self, pid: int, start_time: int, state: str, parent: int, command: str,
                 executable: str, source: Processes) -> None:
        self.pid = pid
        self.start_time = start_time
        self.state = state
        self.parent = parent
        self.command = command
        self.executable = executable
        self._source = source
        self._arguments: list[str] | None = None

    @property
    def arguments(self) -> list[str]:
        """The argument list, read on first use; empty for kernel threads."""
        if self._arguments is None:
            self._arguments = self._source.arguments_of(self.pid)
        return self._arguments

    @property
    def alive(self) -> bool:
        """False for a zombie, which holds no resources and only waits for its parent."""
        return self.state not in ("Z", "X", "x")

    @property
    def stopped(self) -> bool:
        """True while stopped by SIGSTOP. SIGTERM stays pending; only SIGKILL and SIGCONT work."""
        return self.state == "T"

    def cgroup(self) -> str:
        """Return its control group ("/system.slice/x.service"); "" if it has exited."""
        return self._source.cgroup_of(self.pid)

    def directory(self) -> str:
        """Return its working directory; "" if it has exited or access is denied."""
        return self._source.directory_of(self.pid)

    def is_other_instance(self, unit: str, directory: str) -> bool:
        """Return True if it runs in another service than `unit`, and does not use the directory.

        The caller's own service does not count, because a daemon without a unit runs there.
        """
        cgroup = self.cgroup()
        if not cgroup.endswith(".service") or cgroup.endswith(f"/{unit}") \
                or cgroup == self._source.cgroup_of(os.getpid()):
            return False
        prefix = os.path.join(os.path.realpath(directory), "")
        return not any(f"{path}/".startswith(prefix) for path in self._source.paths_of(self.pid))

    def runs(self, executable: str) -> bool:
        """Return True if the process is running this program, directly or through an interpreter.

        executable: the path with all links resolved, as the kernel reports it. The script path on
            the command line may contain links, so it is resolved for the comparison.
        """
        if self.executable == executable or not is_interpreter(self.executable):
            return self.executable == executable
        script = script_of(self.arguments)
        return script == executable or os.path.basename(script) == os.path.basename(executable) \
            and os.path.realpath(script) == executable

    def __repr__(self) -> str:
        return f"<process {self.pid} {self.executable or self.command} {self.state}>"


def is_interpreter(executable: str) -> bool:
    """Return True if the program is a Python interpreter (kopano-search is a Python script)."""
    return executable.rpartition("/")[2].startswith("python")


def runs_any_program(executable: str) -> bool:
    """Return True for an interpreter or a shell: its processes have nothing else in common."""
    names = (r"perl|python|platform-python|pypy|ruby|php|lua|luajit|tclsh|node|nodejs|java|dotnet|"
             r"mono-sgen|beam\.smp|[gm]?awk|(ba|da|k|z)?sh|busybox|env")
    return bool(re.fullmatch(rf"({names})(-?\d.*)?", os.path.basename(executable)))


def script_of(arguments: list[str]) -> str:
    """Return the script on an interpreter's command line: the first non-option argument."""
    skip_next = False
    for argument in arguments[1:]:
        if skip_next:
            skip_next = False
        elif argument in ("-c", "-m", "-"):
            return ""
        elif argument in ("-W", "-X", "--check-hash-based-pycs"):
            skip_next = True
        elif not argument.startswith("-"):
            return argument
    return ""


def parse_stat(data: bytes) -> tuple[str, str, int, int, bool] | None:
    """Parse /proc/PID/stat into (command, state, parent, start time, is a thread).

    Returns None if the data is malformed. The command is in parentheses and may contain spaces and
    parentheses, so it ends at the last ")" (proc(5)).

    /proc/ID/stat also exists for the id of a thread, although /proc does not list it. A thread is
    recognized by its missing exit signal (CLONE_THREAD in the kernel's fork.c).
    """
    opening, closing = data.find(b"("), data.rfind(b")")
    fields = data[closing + 1:].split()
    if opening < 0 or closing < opening or len(fields) < 20:
        return None
    try:
        parent, start_time = int(fields[1]), int(fields[19])
    except ValueError:
        return None
    is_thread = fields[35:36] == [b"-1"]
    return (os.fsdecode(data[opening + 1:closing]), os.fsdecode(fields[0]), parent, start_time,
            is_thread)


def parse_cgroup(data: bytes) -> str:
    """Return the control group from /proc/PID/cgroup: the unified one, otherwise name=systemd.

    If the unified hierarchy is mounted but unused, every process is in its root "/", and
    name=systemd has the right group.
    """
    unified_group = systemd_group = ""
    for line in data.split(b"\n"):
        parts = line.split(b":", 2)
        if len(parts) == 3 and parts[0] == b"0":
            unified_group = os.fsdecode(parts[2])
        elif len(parts) == 3 and parts[1] == b"name=systemd":
            systemd_group = os.fsdecode(parts[2])
    path = systemd_group if unified_group in ("", "/") and systemd_group else unified_group
    return path[:-len(DELETED)] if path.endswith(DELETED) else path


def config_file_in_arguments(arguments: Sequence[str], default: str, option: str = "-c") -> str:
    """Return the configuration file that a command line names with `option` or --config.

    Returns the default if it names none.

    Handles all getopt forms: "-c FILE", "-cFILE", and "-dc FILE" after options without a value.
    """
    for index, argument in enumerate(arguments):
        if argument == "--config" and index + 1 < len(arguments):
            return arguments[index + 1]
        if argument.startswith("--config="):
            return argument[len("--config="):]
        if not argument.startswith("-") or argument.startswith("--"):
            continue
        before, flag, value = argument[1:].partition(option[1:])
        if not flag or before and not before.isalpha():
            continue
        if value.startswith("/"):
            return value
        if not value and index + 1 < len(arguments):
            return arguments[index + 1]
    return default
