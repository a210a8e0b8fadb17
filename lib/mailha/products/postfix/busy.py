# SPDX-License-Identifier: GPL-2.0-or-later
"""Find out why a running Postfix sends no banner.

master starts a new smtpd for a client that finds no idle one. So while master works, a restart
cannot help: the new smtpd would meet the same limit, milter, resolver or lookup table. master
works if showq answers, which clients cannot occupy.
"""

from __future__ import annotations

import os
import re

from mailha.common import errors
from mailha.node.cgroups import default_path
from mailha.node.machine import Machine
from mailha.node.sockets import ConnectionFailed, Endpoint
from mailha.products.postfix.listeners import port_number
from mailha.services import banners, causes, silence
from mailha.services.banners import BadBanner
from mailha.services.causes import Obstacle
from mailha.services.service import Service

MILTER_TIMEOUT = 2.0
"""Seconds for which a milter is asked. Its silence changes only the text of the finding."""

_PARAMETERS = ("queue_directory", "default_process_limit", "smtpd_milters", "known_tcp_ports")


def find_cause(
    machine: Machine, service: Service, error: BadBanner, timeout: float
) -> errors.Degraded | None:
    """Return why a restart would not help, or None if it might. Raises errors.Failed.

    timeout: for each question, in seconds.
    """
    if error.cause == "answer":
        return Obstacle(error.reason, remedy="the mail log names the limit or the filter")
    common = causes.find(machine, service, error)
    if error.cause == "slow" or common is None and error.is_down:
        return common
    settings = {}
    for line in _postconf(machine, timeout, *_PARAMETERS):
        name, _, value = line.partition(" =")
        settings[name] = value.strip()
    with machine.sockets.connect(f"{settings['queue_directory']}/public/showq", timeout) as showq:
        showq.receive(4096, timeout)
    if common is not None:
        return common
    port = error.address.port
    milter = _find_silent_milter(machine, settings)
    if milter:
        return Obstacle(
            f"Postfix is waiting for the milter {milter}, which does not answer",
            remedy="restart the milter",
        )
    full = _find_full(machine, service, port, _postconf(machine, timeout, "-M"), settings)
    if full:
        return Obstacle(
            f"Postfix is full: {full}", remedy="raise the limit, and run 'postfix reload'"
        )
    load = silence.describe_load(machine, default_path(service.unit))
    if any(listener.waiting and listener.port == port for listener in machine.sockets.listeners()):
        return causes.NotServing(
            f"Postfix accepts no client on port {port}: {load or 'smtpd does not start'}",
            remedy="search the mail log for 'fatal'",
        )
    return Obstacle(
        f"Postfix is slow on port {port}: "
        + (load or "smtpd is waiting for the resolver, a lookup table or a filter"),
        remedy="see the mail log",
    )


def _postconf(machine: Machine, timeout: float, *arguments: str) -> list[str]:
    output = machine.children.run(["postconf", "-x", *arguments], timeout=timeout).stdout
    return os.fsdecode(output).splitlines()


def _find_full(
    machine: Machine, service: Service, port: int, master: list[str], settings: dict[str, str]
) -> str:
    """Name the limit that the smtpd behind a port has reached. Return "" if there is none."""
    names = []
    for pid in machine.cgroups.processes(default_path(service.unit)):
        arguments = machine.processes.arguments_of(pid)
        if arguments[:1] == ["smtpd"]:
            # master omits "-n NAME" if the service has the name of its program.
            names.append(arguments[arguments.index("-n") + 1] if "-n" in arguments else "smtpd")
    for name, kind, _, _, _, _, maxproc, *_ in map(str.split, master):
        number = port_number(name.rpartition(":")[2], settings.get("known_tcp_ports", ""))
        if kind == "pass" or kind == "inet" and number == port:  # postscreen uses "pass"
            limit = settings["default_process_limit"] if maxproc == "-" else maxproc
            if limit.isdigit() and 0 < int(limit) <= names.count(name):
                setting = "default_process_limit" if maxproc == "-" else "master.cf"
                return f"service {name} has reached maxproc ({limit}, from {setting})"
    return ""


def _find_silent_milter(machine: Machine, settings: dict[str, str]) -> str:
    """Return the address of a milter that lets its clients wait, or ""."""
    for kind, address in re.findall(r"(inet|unix|local):([^\s,}]+)", settings["smtpd_milters"]):
        host, _, port = address.rpartition(":")
        in_chroot = f"{settings['queue_directory']}/{address.lstrip('/')}"
        endpoint: Endpoint
        if kind == "inet":
            endpoint = (host.strip("[]"), port_number(port, ""))
        else:
            endpoint = in_chroot if machine.files.exists(in_chroot) else address
        try:
            with machine.sockets.connect(endpoint, MILTER_TIMEOUT) as connection:
                banners.probe_milter(connection, lambda: MILTER_TIMEOUT)
        except ConnectionFailed as error:
            if error.cause == "timeout":
                return f"{kind}:{address}"
    return ""
