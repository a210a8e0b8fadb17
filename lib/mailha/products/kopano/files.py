# SPDX-License-Identifier: GPL-2.0-or-later
"""Remove the stale files of Kopano's services, and prepare their directory and environment."""

from __future__ import annotations

import errno
import re
from typing import Iterable

from mailha.common import errors
from mailha.node import selinux
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.node.processes import Process
from mailha.products.kopano.configuration import run_path
from mailha.services.service import Service

RUN_DIRECTORY = "/run/kopano"
UPGRADE_LOCK = "/tmp/kopano-upgrade-lock"
_DEFAULTS_FILES = ("/etc/default/kopano", "/etc/sysconfig/kopano")
"""The defaults file on Debian, and on Red Hat and SUSE."""

ATTACHMENT_LEVELS = 2
"""The number of directory levels below attachment_path. The "files" storage creates 1/2/FILE, and
"files_v2" creates 1f/2e/NEW/FILE (ECAttachmentStorage.cpp).
"""

_TIMEOUT = 10.0
_MAX_PID_FILE_SIZE = 32
_LOCALE = r"[A-Za-z0-9_.@-]{1,64}"
_SETTING = r"\s*(?:export\s+)?(KOPANO_[A-Z_]*LOCALE)=(\"[^\"]*\"|'[^']*'|[^\s#]*)"


def clear(machine: Machine, services: Iterable[Service], *, timeout: float = _TIMEOUT
          ) -> list[str]:
    """Remove the pid files, sockets and upgrade lock of dead services, and return their paths.

    Kopano never removes its pid files and sockets, not even after a clean stop (measured). A stale
    pid file keeps spooler and monitor from starting if the pid now belongs to a zombie or a kernel
    thread. A stale upgrade lock makes the init scripts refuse every stop.

    The files of a running process are kept, and so is a file that does not have the expected type.

    timeout: the total time for all files outside /run, in seconds.

    Raises errors.Failed if a file cannot be removed.
    """
    deadline = machine.clock.monotonic() + timeout
    with_program = [service for service in services if service.program]
    running = machine.processes.find_each({service.program for service in with_program})
    sockets = {run_path(path) for path in machine.sockets.unix_listeners()}
    stale_paths = []
    for service in with_program:
        processes = [process for process in running[service.program] if service.claims(process)]
        if service.pid_file and _is_stale(machine, service, processes, deadline):
            stale_paths.append(service.pid_file)
        if processes:
            continue
        stale_paths += [path for path in service.pipes
                        if run_path(path) not in sockets and _is_socket(machine, path, deadline)]
        if service.name == "server" and not running[service.program]:
            stale_paths.append(UPGRADE_LOCK)
    return [path for path in stale_paths if machine.files.remove(path)]


def make_run_directory(machine: Machine) -> None:
    """Create /run/kopano as Kopano's init scripts do, if it is missing.

    Without it the server cannot bind its sockets. Up to 8.7, it then kills its whole process group
    (measured).

    Raises errors.Failed.
    """
    if machine.files.exists(RUN_DIRECTORY):
        return
    # This runs in a child process, because the user lookup may hang on a dead directory service.
    try:
        machine.children.run(["install", "-d", "-m", "0775", "-o", "kopano", "-g", "kopano",
                              RUN_DIRECTORY], timeout=_TIMEOUT)
    except ChildFailed as error:
        raise errors.Failed(f"cannot create {RUN_DIRECTORY} for user kopano: {error.reason}",
                            remedy="check that /run is writable and the user exists") from None
    selinux.label_directory(machine, RUN_DIRECTORY)


def environment(machine: Machine) -> dict[str, str]:
    """Return the environment that Kopano's init scripts give to the services.

    It is used for services that run without systemd. KOPANO_LOCALE and KOPANO_USERSCRIPT_LOCALE
    come from the distribution's defaults file, and default to "C".
    """
    locales: dict[str, str] = {}
    for path in _DEFAULTS_FILES:
        try:
            content = machine.files.read(path)
        except OSError:
            continue
        for line in content.decode("utf-8", "replace").splitlines():
            match = re.match(_SETTING, line)
            if match and re.fullmatch(_LOCALE, match.group(2).strip("\"'")):
                locales[match.group(1)] = match.group(2).strip("\"'")
    locale = locales.get("KOPANO_LOCALE", "C")
    return {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "LC_ALL": locale, "LANG": locale,
            "KOPANO_USERSCRIPT_LOCALE": locales.get("KOPANO_USERSCRIPT_LOCALE", "C")}


def _is_stale(machine: Machine, service: Service, processes: list[Process],
              deadline: float) -> bool:
    """Return True if the pid file of a service does not name one of its running processes.

    Kopano's own check compares the command line, which is empty for a zombie or a kernel thread, so
    Kopano mistakes such a process for a running instance (measured with pid 2). This function
    compares the program instead.
    """
    content = _read_small_file(machine, service.pid_file, _MAX_PID_FILE_SIZE, deadline)
    if content is None:
        return False
    text = content.strip(b" \t\r\n\0")
    if text and not text.isdigit():
        return False
    return int(text or 0) not in [process.pid for process in processes]


def _is_socket(machine: Machine, path: str, deadline: float) -> bool:
    """Return True if the path is a socket, which open() reports with ENXIO."""
    return _read_small_file(machine, path, 0, deadline) == b""


def _read_small_file(machine: Machine, path: str, limit: int, deadline: float) -> bytes | None:
    """Return the content of a small file, b"" for a socket, and None in every other case.

    A path outside /run is read in a child process with a timeout, because the configuration may
    name a path on the shared disk.
    """
    def read_leftover() -> bytes:
        # The result is "+" and the content, or "-" for a file that must be left alone.
        # "pid_file = /dev/null" disables the pid file, so do not mistake a device for an empty one.
        if machine.files.is_device(path):
            return b"-"
        try:
            return b"+" + machine.files.read(path, limit)
        except OSError as error:
            return b"+" if error.errno == errno.ENXIO else b"-"
        except errors.MailhaError:
            return b"-"

    if path.startswith(("/run/", "/var/run/")):
        result = read_leftover()
    else:
        try:
            left = deadline - machine.clock.monotonic()
            result = machine.children.bounded(read_leftover, timeout=max(0.1, left))
        except ChildFailed:
            return None
    return result[1:] if result[:1] == b"+" else None
