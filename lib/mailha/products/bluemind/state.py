# SPDX-License-Identifier: GPL-2.0-or-later
"""What the services of BlueMind report of themselves beyond their greetings: the state of bm-core,
the health of Elasticsearch, the socket of bm-ysnp, and the heap dumps of Java machines.
"""

from __future__ import annotations

import re

from mailha.common import errors
from mailha.node.commands import ChildFailed
from mailha.node.files import of_resource
from mailha.node.machine import Machine
from mailha.node.sockets import ANYWHERE, ConnectionFailed
from mailha.products.bluemind.profile import STATE_PORT
from mailha.services import http_request
from mailha.services.banners import reachable
from mailha.services.evidence import Health
from mailha.services.service import Service

RUNNING = "RUNNING"
STARTING = "STARTING"
NOT_INSTALLED = "NOT_INSTALLED"
"""bm-core does not find its installation in the database, and lets any visitor begin a new one."""
ADMINISTRATIVE = ("UPGRADE", "MAINTENANCE", "CLONING", "DEMOTED")
"""States into which an administrator brings bm-core, with a wizard that needs it to run. There are
also STOPPING and UNKNOWN, which are not waited for."""

_STATE = rb"CORE_STATE_([A-Z_]+)"
_HEALTH = rb'"status"\s*:\s*"(green|yellow|red)'
_ACCEPT = "Accept: application/json\r\n"

_SASLAUTHD_SOCKET = "/saslauthd/mux"

_LOGS = "/var/log"
_BEGIN, _END = "java_pid", ".hprof"
REPORTED_DIRECTORY = "/run/mailha/heap-dumps"
FORMAT = 1


# The state of bm-core

class Mute(errors.Failed):
    """bm-core does not report its state: its port is closed, or it does not answer."""


def ask(machine: Machine, timeout: float) -> str:
    """Return the state of bm-core without "CORE_STATE_", "" if its answer has none.

    It reports that to any client on this node (IInstallation.getSystemState). Its port is open and
    systemd calls it active before it is ready (ApplicationLauncher notifies systemd first), and in
    every state but RUNNING its IMAP accepts connections and sends nothing. So this is the best
    single check. Only the names of the states are certain, so the rest of the answer is ignored.

    timeout: seconds. Raises Mute.
    """
    host = reachable(machine, ANYWHERE, STATE_PORT)
    name = f"bm-core at {host}:{STATE_PORT}"
    try:
        status, body = http_request.send(
            machine, (host, STATE_PORT), "GET /api/system/installation/state", timeout,
            headers=_ACCEPT)
    except (ConnectionFailed, http_request.InvalidHttpResponse) as error:
        raise Mute(f"{name} does not answer as it should: {error.reason}") from None
    state = parse(body)
    if not state and status >= 500:
        raise Mute(f"{name} answers with status {status} when asked for its state")
    return state


def parse(answer: bytes) -> str:
    """Return the state in an answer, "" if there is none."""
    found = re.search(_STATE, answer)
    return found[1].decode("ascii") if found else ""


# The other services

def require_saslauthd(machine: Machine, service: Service) -> None:
    """Raise errors.Failed if the service is bm-ysnp and does not listen on saslauthd's socket.

    Cyrus and Postfix check passwords there. The socket lies on Postfix's spool, so on the shared
    disk, which may be dead. So the kernel's table of sockets is read, which does not touch the disk
    and leaves no failed login in a log.
    """
    if service.name != "ysnp":
        return
    if not any(path.endswith(_SASLAUTHD_SOCKET) for path in machine.sockets.unix_listeners()):
        raise errors.Failed(f"ysnp does not listen on /var/run{_SASLAUTHD_SOCKET}, where Cyrus "
                            "and Postfix ask it for passwords")


def health(machine: Machine, services: list[Service], timeout: float) -> str:
    """Return what is wrong with Elasticsearch's index, "" if nothing or if it does not run here.

    Its health is green, yellow (a second copy is missing) or red. One machine has no second copies,
    so yellow is healthy, as it is for BlueMind's own check_es.sh. Neither a restart nor the other
    node cures red, as the index is the same there: the administrator has to repair it, and it is
    never a reason to take mail down. timeout: seconds.
    """
    listening = next((each for service in services if service.name == "elasticsearch"
                      for each in service.listens), None)
    if listening is None:
        return ""
    try:
        host = reachable(machine, listening.host, listening.port)
        _, body = http_request.send(machine, (host, listening.port), "GET /_cluster/health",
                                    timeout, headers=_ACCEPT)
    except (ConnectionFailed, http_request.InvalidHttpResponse) as error:
        return f"Elasticsearch does not tell its health: {error.reason}"
    status = parse_health(body)
    if status == "red":
        return ("the health of Elasticsearch is red: parts of the index are missing, searches are "
                "incomplete")
    return "" if status else "Elasticsearch does not tell its health"


def parse_health(answer: bytes) -> str:
    """Return the value of "status" in an answer, "" if it is not a known one."""
    found = re.search(_HEALTH, answer)
    return found[1].decode("ascii") if found else ""


# Heap dumps

def new_heap_dumps(machine: Machine, resource: str, seen: list[Health], timeout: float
                   ) -> list[str]:
    """Return a message for each new heap dump of a running service.

    A Java machine that runs out of memory writes /var/log/java_pidNUMBER.hprof and goes on, half
    dead. Its service is known only as long as it lives, so it is reported at once, and only once.
    timeout: seconds for the disk with the logs. Errors are ignored: a directory that cannot be read
    is not a finding.
    """
    try:
        found = dumped(machine.children.bounded(
            lambda: "\n".join(machine.files.names(_LOGS)).encode("utf-8", "replace"),
            timeout=timeout).decode("utf-8", "replace").split("\n"))
        living = [(each.service.name, each.service.unit, process) for each in seen
                  for process in each.processes if process.pid in found]
        if not living:
            return []
        reported = _reported(machine, resource)
        fresh = [(name, unit, process) for name, unit, process in living
                 if f"{process.pid} {process.start_time}" not in reported]
        if fresh:
            _record_reported(machine, resource, [f"{process.pid} {process.start_time}"
                                                 for _, _, process in living])
    except (errors.MailhaError, ChildFailed, OSError):
        return []
    return [f"service {name} ran out of memory: {_LOGS}/{_BEGIN}{process.pid}{_END} is the "
            f"heap of its living process {process.pid}; keep the file for BlueMind's support, then "
            f"restart {unit} at a quiet time, give it more memory in /etc/bm/local, and see that "
            f"{_LOGS} is not full" for name, unit, process in fresh]


def dumped(names: list[str]) -> set[int]:
    """Return the pids in those names of a directory that are heap dumps."""
    return {int(name[len(_BEGIN):-len(_END)]) for name in names
            if name.startswith(_BEGIN) and name.endswith(_END)
            and name[len(_BEGIN):-len(_END)].isascii() and name[len(_BEGIN):-len(_END)].isdigit()
            and len(name) < 40}


def _reported(machine: Machine, resource: str) -> set[str]:
    """Return the processes that have been reported, as "pid start-time"."""
    try:
        lines = machine.files.read(of_resource(REPORTED_DIRECTORY, resource)).decode().split("\n")
    except (OSError, ValueError):
        return set()
    return set(lines[1:]) if lines[0] == f"format {FORMAT}" else set()


def _record_reported(machine: Machine, resource: str, processes: list[str]) -> None:
    """Record which processes have been reported."""
    machine.files.make_directory(REPORTED_DIRECTORY, 0o755)
    machine.files.write_atomic(of_resource(REPORTED_DIRECTORY, resource),
                               "\n".join([f"format {FORMAT}", *processes]).encode())
