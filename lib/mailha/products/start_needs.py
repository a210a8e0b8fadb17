# SPDX-License-Identifier: GPL-2.0-or-later
"""What a server needs only at its start: its listeners, programs and accounts.

The servers' own tests accept a misspelt port name, or an address that no node has, and a running
server does not notice it. The next start then fails on both nodes.
"""

from __future__ import annotations

import contextlib
import functools
import grp
import os
import pwd
import re
from dataclasses import dataclass, field
from typing import Callable, Iterator

from mailha.common import errors
from mailha.node import sockets
from mailha.node.disks import read_sys_file
from mailha.node.machine import Machine
from mailha.node.systemd import Unit
from mailha.products.dovecot import doveconf
from mailha.products.postfix import instances
from mailha.products.postfix.listeners import is_disabled, port_number

_POSTFIX_HOSTS = {"all": sockets.ANY_ADDRESS, "loopback-only": "localhost"}


@dataclass
class StartNeeds:
    """What one configuration names.

    daemon: the name of the processes that hold the listeners.
    listeners: each host and port. The port is a name only if no number is known for it.
    """

    source: str
    daemon: str
    listeners: list[tuple[str, str]] = field(default_factory=list)
    paths: list[str] = field(default_factory=list)
    users: list[str] = field(default_factory=list)
    groups: list[str] = field(default_factory=list)


def _of_postfix(machine: Machine, unit: Unit, timeout: float) -> Iterator[StartNeeds]:
    for instance in instances.running(machine):
        settings = instance.settings
        needs = StartNeeds(f"{instance.directory}/master.cf or inet_interfaces", "master")
        for service, row in instance.services.items():
            name, _, kind = service.rpartition("/")
            if kind != "inet" or is_disabled(name, settings.get("master_service_disable", "")):
                continue
            host, _, port = name.rpartition(":")
            port = str(port_number(port, settings.get("known_tcp_ports", "")) or port)
            for word in instances.words(host or settings["inet_interfaces"]):
                needs.listeners.append((_POSTFIX_HOSTS.get(word.lower(), word.strip("[]")), port))
            needs.paths.append(f"{settings['daemon_directory']}/{row.program}")
        yield needs


def _of_dovecot(machine: Machine, unit: Unit, timeout: float) -> Iterator[StartNeeds]:
    if any("-c" in command for command in unit.commands):
        return  # doveconf would read another file
    settings, needs = doveconf.read(machine, timeout), StartNeeds("/etc/dovecot", "dovecot")
    for service in settings.started_services():
        for _, hosts, port in settings.open_ports(service):
            needs.listeners += [(host, str(port)) for host in hosts]
        if program := service["executable"].partition(" ")[0]:
            needs.paths.append(os.path.join(settings.all["libexec_dir"], program))
        for block in (service, *service.blocks):
            if int(block["mode"] or "0600", 8):  # mode 0 disables a listener
                needs.users.append(block["user"])
                needs.groups.append(block["group"])
    needs.paths += map(os.path.dirname, settings.unix_listeners())
    yield needs


def _of_exim(program: str, machine: Machine, unit: Unit, timeout: float) -> Iterator[StartNeeds]:
    if any("-oX" in process.arguments for process in machine.processes.find_named([program])):
        return  # this option replaces the configured listeners

    def read_list(option: str) -> list[str]:
        command = [program, "-n", "-bP", option]
        text = os.fsdecode(machine.children.run(command, timeout=timeout).stdout).strip()
        separator, text = (text[1], text[2:]) if text.startswith("<") else (":", text)
        # A doubled separator stands for itself.
        items = text.replace(2 * separator, "\0").split(separator)
        return [item.replace("\0", separator).strip() for item in items]

    needs = StartNeeds("daemon_smtp_ports or local_interfaces", program)
    ports = [str(port_number(name, "") or name) for name in read_list("daemon_smtp_ports") if name]
    for host in filter(sockets.canonical, read_list("local_interfaces")):
        needs.listeners += [(host, port) for port in ports]
    yield needs


READERS: dict[str, Callable[[Machine, Unit, float], Iterator[StartNeeds]]] = {
    "postfix": _of_postfix,
    "dovecot": _of_dovecot,
    "exim4": functools.partial(_of_exim, "exim4"),
    "exim": functools.partial(_of_exim, "exim"),
}
"""By program. The agents for Cyrus and Kopano validate the same things."""

_OWN_FILE_SYSTEM = re.compile(rb"(?m)^\s*(Root(Directory|Image)|Bind\w*Paths|\w+Images)=")


def find_missing(
    machine: Machine, program: str, unit: Unit, timeout: float
) -> Iterator[errors.NotAllowedHere]:
    """Yield why a running server in READERS would not start again. Raises errors.MailhaError."""
    for needs in READERS[program](machine, unit, timeout):
        remedy = f"correct {needs.source}"
        for host, port in dict.fromkeys(needs.listeners):
            if problem := _listener_problem(machine, needs.daemon, host, port, timeout):
                yield errors.NotAllowedHere(problem, remedy=remedy)
        for path in dict.fromkeys(needs.paths):
            if path.startswith("/") and not machine.files.exists(path):
                yield errors.NotAllowedHere(f"{path} does not exist", remedy=remedy)
        for name in _unknown(needs.users, pwd.getpwnam):
            yield errors.NotAllowedHere(f"the user {name} does not exist", remedy=remedy)
        for name in _unknown(needs.groups, grp.getgrnam):
            yield errors.NotAllowedHere(f"the group {name} does not exist", remedy=remedy)


def missing_program(machine: Machine, unit: Unit) -> str:
    """Return the program of a running unit if it no longer exists, and otherwise ""."""
    program = unit.commands[0][0] if unit.commands else ""
    if unit.sub != "running" or not program.startswith("/") or machine.files.exists(program):
        return ""
    for path in unit.files:
        with contextlib.suppress(OSError):
            if _OWN_FILE_SYSTEM.search(machine.files.read(path)):
                return ""
    return program


def _unknown(names: list[str], look_up: Callable[[str], object]) -> Iterator[str]:
    for name in dict.fromkeys(names):
        if re.fullmatch(r"[A-Za-z_][\w.-]*", name):  # not a number or a variable
            try:
                look_up(name)
            except KeyError:
                yield name


def _listener_problem(machine: Machine, daemon: str, host: str, port: str, timeout: float) -> str:
    if not port.isdigit() or int(port) > 65535:
        return f"it must listen on the unknown port {port}"
    addresses, local = [host], machine.sockets.local_addresses()
    if not sockets.is_local(host, local) and not sockets.canonical(host):
        try:
            addresses = sockets.resolve_host(machine.children, host, timeout)
        except errors.Failed as error:
            return f"it must listen on {host}: {error.reason}"
    for address in addresses:
        family = "ipv6" if ":" in address else "ipv4"
        binds_any = read_sys_file(machine, f"/proc/sys/net/{family}/ip_nonlocal_bind") == "1"
        if binds_any or sockets.is_local(address, local):
            return _conflict(machine, daemon, address, int(port))
    return f"it must listen on {host} port {port}, which is not an address of this node"


def _conflict(machine: Machine, daemon: str, address: str, port: int) -> str:
    """Name a port that has been added to the configuration, and that another service has."""
    on_port = [listener for listener in machine.sockets.listeners() if listener.port == port]
    if not any(sockets.listens(listener, address, port) for listener in on_port):
        return ""
    inodes = {listener.inode for listener in on_port}
    processes = machine.processes.find_named([daemon])
    if not processes:
        return ""  # the server runs under another name, so its ports are unknown
    for process in processes:
        if machine.sockets.owned_inodes(process.pid, inodes) & inodes:
            return ""
    return f"it must listen on port {port}, which another program uses"
