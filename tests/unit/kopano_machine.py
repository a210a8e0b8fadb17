# SPDX-License-Identifier: GPL-2.0-or-later
"""A fake machine with the six services of Kopano as units, and the group that runs them."""

from __future__ import annotations

from typing import Any, Dict, List, Sequence

from fake_machine import FakeMachine, FakeUnit, Program, Script
from mailha.services.service import SYSTEMD, Group, Listening, Service

ADDRESS = "192.0.2.100"
RESOURCE = "kopano_services"
BANNERS = {"http": b"HTTP/1.1 200 OK\r\n", "lmtp": b"220 2.1.5 LMTP server is ready\r\n",
           "imap": b"* OK [CAPABILITY IMAP4rev1 LITERAL+ AUTH=PLAIN] IMAP gateway ready\r\n",
           "pop3": b"+OK POP3 gateway ready\r\n", "caldav": b"HTTP/1.1 200 OK\r\n"}
LISTENS = {"server": [("http", 236)], "dagent": [("lmtp", 2003)],
           "gateway": [("imap", 143), ("pop3", 110)], "ical": [("caldav", 8080)]}
NAMES = ("server", "spooler", "dagent", "monitor", "gateway", "ical")


class Log:
    """Collects log messages."""

    def __init__(self) -> None:
        self.lines: List[str] = []

    def error(self, text: str) -> None:
        self.lines.append("ERROR: " + text)

    def warning(self, text: str) -> None:
        self.lines.append("WARNING: " + text)

    def info(self, text: str) -> None:
        self.lines.append("INFO: " + text)

    def debug(self, text: str) -> None:
        self.lines.append("DEBUG: " + text)

    def warnings(self) -> str:
        """Return all warnings as one text."""
        return "\n".join(line for line in self.lines if line.startswith("WARNING"))


def service(name: str) -> Service:
    """Return a service as a start defines it."""
    listens = [Listening(protocol, ADDRESS, port) for protocol, port in LISTENS.get(name, [])]
    return Service(name, unit=f"kopano-{name}.service", program=f"/usr/sbin/kopano-{name}",
                   arguments=["-l" if name == "dagent" else "-F"],
                   configuration=f"/etc/kopano/{name}.cfg",
                   default_configuration=f"/etc/kopano/{name}.cfg", listens=listens,
                   pipes=["/var/run/kopano/server.sock"] if name == "server" else [],
                   pid_file=f"/var/run/kopano/{name}.pid",
                   needs=[] if name == "server" else ["server"], touches_data=name == "server",
                   stop_timeout=0)


def program(name: str, **behaviour: Any) -> Program:
    """Return the program of a healthy service."""
    listens: Dict[Any, Script] = {}
    for protocol, port in LISTENS.get(name, []):
        banner = BANNERS[protocol]
        listens[(ADDRESS, port)] = Script(answers={b"HTTP/1.1": banner}) \
            if banner.startswith(b"HTTP") else Script(banner=banner, mode="closes")
    if name == "server":
        listens["/var/run/kopano/server.sock"] = Script()
    path = f"/usr/sbin/kopano-{name}"
    return Program(path, arguments=[path, "-l" if name == "dagent" else "-F"], listens=listens,
                   pid_file=f"/var/run/kopano/{name}.pid", **behaviour)


def group(names: Sequence[str] = NAMES, *, manager: str = SYSTEMD,
          optional: Sequence[str] = ()) -> Group:
    """Return the group."""
    return Group(RESOURCE, manager, [service(name) for name in names], optional)


def machine(names: Sequence[str] = NAMES, **behaviour: Dict[str, Any]) -> FakeMachine:
    """Return a machine with a unit for each service. behaviour: Program arguments, by service."""
    fake = FakeMachine()
    fake.sockets.addresses.add(ADDRESS)
    fake.files.directories.add("/var/run/kopano")
    fake.mount("/var/lib/kopano", "ext4", "/dev/vdb")
    for name in names:
        daemon = program(name, **behaviour.get(name, {}))
        fake.systemd.add(f"kopano-{name}.service", FakeUnit(program=daemon))
        fake.children.programs[daemon.executable] = daemon
    return fake


def unit(fake: FakeMachine, name: str) -> FakeUnit:
    """Return the unit of a service."""
    return fake.systemd._units[f"kopano-{name}.service"]
