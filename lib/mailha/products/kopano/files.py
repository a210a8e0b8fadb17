# SPDX-License-Identifier: GPL-2.0-or-later
"""The files of Kopano outside its configuration: what a dead service leaves behind, and what a new
one expects to find.
"""

from __future__ import annotations

import errno
import re
from typing import Iterable

from mailha.common import errors
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.node.processes import Process
from mailha.products.kopano.configuration import run_path
from mailha.services.service import Service

RUN_DIRECTORY = "/run/kopano"
UPGRADE_LOCK = "/tmp/kopano-upgrade-lock"
_DEFAULTS_FILES = ("/etc/default/kopano", "/etc/sysconfig/kopano")
"""The file of defaults on Debian, and on Red Hat and SUSE."""

ATTACHMENT_LEVELS = 2
"""Of directories below attachment_path: "files" makes 1/2/FILE, "files_v2" makes 1f/2e/NEW/FILE
(ECAttachmentStorage.cpp)."""

_TIMEOUT = 10.0
_LONGEST_PID = 32
_LOCALE = r"[A-Za-z0-9_.@-]{1,64}"
_SETTING = r"\s*(?:export\s+)?(KOPANO_[A-Z_]*LOCALE)=(\"[^\"]*\"|'[^']*'|[^\s#]*)"


def clear(machine: Machine, services: Iterable[Service], *, timeout: float = _TIMEOUT
          ) -> list[str]:
    """Remove the pid files, sockets and upgrade lock of dead services, and return their paths.

    Kopano never removes its pid files and sockets, neither at a clean end nor after kill -9
    (measured). A stale pid file keeps spooler and monitor from starting if its pid is that of a
    zombie or of a kernel thread, and a stale upgrade lock made the init scripts refuse every stop.

    The files of a living process stay, and so does a file that is not of the type that the
    configuration says. timeout: seconds for all files that are not in /run. Raises errors.Failed
    for a file that cannot be removed.
    """
    deadline = machine.clock.monotonic() + timeout
    wanted = [service for service in services if service.program]
    running = machine.processes.find_each({service.program for service in wanted})
    sockets = {run_path(path) for path in machine.sockets.unix_listeners()}
    removed = []
    for service in wanted:
        living = [process for process in running[service.program] if service.claims(process)]
        if service.pid_file and _is_stale(machine, service, living, deadline):
            removed.append(service.pid_file)
        if living:
            continue
        removed += [path for path in service.pipes
                    if run_path(path) not in sockets and _is_socket(machine, path, deadline)]
        if service.name == "server" and not running[service.program]:
            removed.append(UPGRADE_LOCK)
    return [path for path in removed if machine.files.remove(path)]


def make_run_directory(machine: Machine) -> None:
    """Create /run/kopano as Kopano's init scripts do, if it is missing.

    Without it the server cannot bind its sockets, and up to 8.7 then kills its process group
    (measured). Raises errors.Failed.
    """
    if machine.files.exists(RUN_DIRECTORY):
        return
    # In a child, because looking up the user may ask a directory service that is dead.
    try:
        machine.children.run(["install", "-d", "-m", "0775", "-o", "kopano", "-g", "kopano",
                              RUN_DIRECTORY], timeout=_TIMEOUT)
    except ChildFailed as error:
        raise errors.Failed(f"cannot make {RUN_DIRECTORY} for user kopano: {error.reason}",
                            remedy="see whether /run can be written and the user exists") from None


def environment(machine: Machine) -> dict[str, str]:
    """Return the environment that Kopano's init scripts give to the services.

    KOPANO_LOCALE and KOPANO_USERSCRIPT_LOCALE come from the distribution's file of defaults, and
    are "C" where that says nothing. For services that systemd does not start.
    """
    found: dict[str, str] = {}
    for path in _DEFAULTS_FILES:
        try:
            content = machine.files.read(path)
        except OSError:
            continue
        for line in content.decode("utf-8", "replace").splitlines():
            match = re.match(_SETTING, line)
            if match and re.fullmatch(_LOCALE, match.group(2).strip("\"'")):
                found[match.group(1)] = match.group(2).strip("\"'")
    locale = found.get("KOPANO_LOCALE", "C")
    return {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "LC_ALL": locale, "LANG": locale,
            "KOPANO_USERSCRIPT_LOCALE": found.get("KOPANO_USERSCRIPT_LOCALE", "C")}


def _is_stale(machine: Machine, service: Service, living: list[Process],
              deadline: float) -> bool:
    """Tell whether a service's pid file names no living process of it.

    Kopano itself compares the command line. That is empty for a zombie and for a kernel thread, and
    Kopano takes these for its own process (measured with pid 2). Here the program is compared.
    """
    content = _read_small_file(machine, service.pid_file, _LONGEST_PID, deadline)
    if content is None:
        return False
    text = content.strip(b" \t\r\n\0")
    if text and not text.isdigit():
        return False
    return int(text or 0) not in [process.pid for process in living]


def _is_socket(machine: Machine, path: str, deadline: float) -> bool:
    """Tell whether a path is a socket: it cannot be opened as a file."""
    return _read_small_file(machine, path, 0, deadline) == b""


def _read_small_file(machine: Machine, path: str, limit: int, deadline: float) -> bytes | None:
    """Return a small file's content, b"" for a socket, None for what is large, no file, or absent.

    It is read in a child process with a timeout unless it is in /run: the configuration may name
    any path, also one on the shared disk.
    """
    def read_leftover() -> bytes:
        # "pid_file = /dev/null" is a way to have none, and reads like an empty one.
        if machine.files.is_device(path):
            return b"-"
        try:
            return b"+" + machine.files.read(path, limit)
        except OSError as error:
            return b"+" if error.errno == errno.ENXIO else b"-"
        except errors.MailhaError:
            return b"-"

    if path.startswith(("/run/", "/var/run/")):
        found = read_leftover()
    else:
        try:
            left = deadline - machine.clock.monotonic()
            found = machine.children.bounded(read_leftover, timeout=max(0.1, left))
        except ChildFailed:
            return None
    return found[1:] if found[:1] == b"+" else None
