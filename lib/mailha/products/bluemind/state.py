# SPDX-License-Identifier: GPL-2.0-or-later
"""Checks of BlueMind's services in addition to their banners.

They cover bm-core's state, Elasticsearch's health, bm-ysnp's socket, and JVM heap dumps.
"""

from __future__ import annotations

import re

from mailha.common import errors
from mailha.node.commands import ChildFailed
from mailha.node.files import resource_path
from mailha.node.machine import Machine
from mailha.node.sockets import ANY_ADDRESS, ConnectionFailed
from mailha.products.bluemind.profile import STATE_PORT
from mailha.services import http_request
from mailha.services.banners import reachable_address
from mailha.services.health import Health
from mailha.services.service import Service

RUNNING = "RUNNING"
STARTING = "STARTING"
NOT_INSTALLED = "NOT_INSTALLED"
"""bm-core has no bm-core.tok, and lets any visitor initialise its database (StartingState.java)."""
UPGRADE = "UPGRADE"
"""bm-core enters this state at its start, if its database has another version or none."""
ADMINISTRATIVE = (UPGRADE, "MAINTENANCE", "CLONING", "DEMOTED")
"""The states that an administrator ends with a wizard, which needs bm-core to be running. The
remaining states, STOPPING and UNKNOWN, are not tolerated.
"""

_STATE_PATTERN = rb"CORE_STATE_([A-Z_]+)"
_HEALTH_PATTERN = rb'"status"\s*:\s*"(green|yellow|red)'
_ACCEPT_HEADER = "Accept: application/json\r\n"

_SASLAUTHD_SOCKET = "/saslauthd/mux"

_LOGS = "/var/log"
_DUMP_PREFIX, _DUMP_SUFFIX = "java_pid", ".hprof"
REPORTED_DIRECTORY = "/run/mailha/heap-dumps"
FORMAT = 1


# The state of bm-core

class CoreUnresponsive(errors.Failed):
    """bm-core does not report its state: its port is closed, or it does not respond.

    is_down: True if the connection was refused.
    """

    is_down = False


def query(machine: Machine, timeout: float) -> str:
    """Return the state of bm-core without "CORE_STATE_", or "" if its response has none.

    bm-core reports its state to any local client (IInstallation.getSystemState). This is the best
    single check, because bm-core's port is open and its unit is active before it is ready
    (ApplicationLauncher notifies systemd first). In every state except RUNNING, its IMAP server
    accepts connections but sends nothing. The format of the response is undocumented, so it is
    only searched for a state name.

    The timeout is in seconds.

    Raises CoreUnresponsive.
    """
    host = reachable_address(machine, ANY_ADDRESS, STATE_PORT)
    name = f"bm-core at {host}:{STATE_PORT}"
    try:
        status, body = http_request.send(
            machine, (host, STATE_PORT), "GET /api/system/installation/state", timeout,
            headers=_ACCEPT_HEADER)
    except (ConnectionFailed, http_request.InvalidHttpResponse) as error:
        failure = CoreUnresponsive(f"cannot query the state of {name}: {error.reason}")
        failure.is_down = isinstance(error, ConnectionFailed) and error.cause == "refused"
        raise failure from None
    state = parse(body)
    if not state and status >= 500:
        raise CoreUnresponsive(f"cannot query the state of {name}: HTTP status {status}")
    return state


def parse(body: bytes) -> str:
    """Return the state in a response body, or ""."""
    match = re.search(_STATE_PATTERN, body)
    return match[1].decode("ascii") if match else ""


# The other services

def require_saslauthd(machine: Machine, service: Service) -> None:
    """Raise errors.Failed if the service is bm-ysnp and is not listening on saslauthd's socket.

    Cyrus and Postfix check passwords through this socket. It is in Postfix's spool on the shared
    disk, which may be dead. This function therefore reads the kernel's socket table, which neither
    accesses the disk nor logs a failed login.
    """
    if service.name != "ysnp":
        return
    if not any(path.endswith(_SASLAUTHD_SOCKET) for path in machine.sockets.unix_listeners()):
        raise errors.Failed(f"ysnp is not listening on /var/run{_SASLAUTHD_SOCKET}, where Cyrus "
                            "and Postfix check passwords")


def find_index_problem(machine: Machine, services: list[Service], timeout: float) -> str:
    """Return the problem with Elasticsearch's index, or "" if it is healthy or not running here.

    The health is green, yellow (a replica is missing) or red. A single machine has no replicas, so
    yellow counts as healthy, as in BlueMind's check_es.sh. Neither a restart nor a failover fixes
    red, because the index stays the same. The administrator must repair the index, and red is never
    a reason to stop the mail service.

    The timeout is in seconds.
    """
    listening = next((address for service in services if service.name == "elasticsearch"
                      for address in service.listens), None)
    if listening is None:
        return ""
    try:
        host = reachable_address(machine, listening.host, listening.port)
        _, body = http_request.send(machine, (host, listening.port), "GET /_cluster/health",
                                    timeout, headers=_ACCEPT_HEADER)
    except (ConnectionFailed, http_request.InvalidHttpResponse) as error:
        return f"Elasticsearch does not report its health: {error.reason}"
    status = parse_health(body)
    if status == "red":
        return ("the health of Elasticsearch is red: parts of the index are missing, so searches "
                "are incomplete")
    return "" if status else "Elasticsearch does not report its health"


def parse_health(body: bytes) -> str:
    """Return the value of "status" in a response body, or "" if it is not a known one."""
    match = re.search(_HEALTH_PATTERN, body)
    return match[1].decode("ascii") if match else ""


# Heap dumps

def new_heap_dumps(machine: Machine, resource: str, states: list[Health], timeout: float
                   ) -> list[str]:
    """Return a message for each new heap dump of a running service.

    A JVM that runs out of memory writes /var/log/java_pidNUMBER.hprof and keeps running, but does
    not work properly. The dump can be matched to a service only while the process is running, so it
    is reported at once, and only once. If the log directory cannot be read, nothing is reported.

    timeout: the timeout for reading the log directory, in seconds.
    """
    try:
        pids = heap_dump_pids(machine.children.bounded(
            lambda: "\n".join(machine.files.names(_LOGS)).encode("utf-8", "replace"),
            timeout=timeout).decode("utf-8", "replace").split("\n"))
        processes = [(state.service.name, state.service.unit, process) for state in states
                     for process in state.processes if process.pid in pids]
        if not processes:
            return []
        reported = _read_reported(machine, resource)
        unreported = [(name, unit, process) for name, unit, process in processes
                      if f"{process.pid} {process.start_time}" not in reported]
        if unreported:
            _record_reported(machine, resource, [f"{process.pid} {process.start_time}"
                                                 for _, _, process in processes])
    except (errors.MailhaError, ChildFailed, OSError):
        return []
    return [f"service {name} ran out of memory: {_LOGS}/{_DUMP_PREFIX}{process.pid}{_DUMP_SUFFIX} "
            f"is the heap dump of its running process {process.pid}; keep the file for BlueMind's "
            f"support, restart {unit} at a quiet time, give it more memory in /etc/bm/local, and "
            f"check that {_LOGS} is not full" for name, unit, process in unreported]


def heap_dump_pids(names: list[str]) -> set[int]:
    """Return the pids of the heap dumps among these file names."""
    return {int(name[len(_DUMP_PREFIX):-len(_DUMP_SUFFIX)]) for name in names
            if name.startswith(_DUMP_PREFIX) and name.endswith(_DUMP_SUFFIX)
            and name[len(_DUMP_PREFIX):-len(_DUMP_SUFFIX)].isascii()
            and name[len(_DUMP_PREFIX):-len(_DUMP_SUFFIX)].isdigit()
            and len(name) < 40}


def _read_reported(machine: Machine, resource: str) -> set[str]:
    """Return the processes that have been reported, as "pid start-time"."""
    try:
        lines = machine.files.read(resource_path(REPORTED_DIRECTORY, resource)).decode().split("\n")
    except (OSError, ValueError):
        return set()
    return set(lines[1:]) if lines[0] == f"format {FORMAT}" else set()


def _record_reported(machine: Machine, resource: str, processes: list[str]) -> None:
    """Record which processes have been reported."""
    machine.files.make_directory(REPORTED_DIRECTORY, 0o755)
    machine.files.write_atomic(resource_path(REPORTED_DIRECTORY, resource),
                               "\n".join([f"format {FORMAT}", *processes]).encode())
