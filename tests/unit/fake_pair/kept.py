# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for a mail server that keeps its addresses.

A test can set these attributes of a machine:
aliases: the addresses that each boot adds to machine.address.
logged_in_at: the local addresses of setup's SSH session.
uses_dhcp: True if machine.address is a lease.
"""

from __future__ import annotations

import re

from fake_pair.registry import on, program, remote, run_unchanged, script

from mailha.products import programs
from mailha.products.postfix.settings import MASTER_CF
from mailha.steps import address_unit

run_unchanged("kept.boot_files")


@on("new")
def have_one_static_address(machine):
    machine.aliases, machine.logged_in_at, machine.uses_dhcp = [], [], False


@on("boot")
def add_aliases(machine):
    machine.sockets.addresses.update(machine.aliases)


def _listed(machine):
    return re.findall(r"(?m)^keep (\S+)/", machine.read(address_unit.SCRIPT))


@on("start", address_unit.UNIT)
def add_addresses(machine):
    for ip in _listed(machine):
        record = machine.read(address_unit.BOOT_RECORD) or ""
        if f"{ip} " not in record:
            state = address_unit.PRESENT if ip in machine.sockets.addresses else address_unit.ABSENT
            machine.write(address_unit.BOOT_RECORD, f"{record}{ip} {state}\n")
        if machine.pair.reach(ip) is machine.other:
            machine.systemd.installed[address_unit.UNIT].active = "failed"
        else:
            machine.sockets.addresses.add(ip)


@program(address_unit.SCRIPT.rpartition("/")[2], "stop")
def remove_addresses(machine, command):
    machine.sockets.addresses.difference_update(_listed(machine))


@script(programs.BIND_VARIABLES + programs.POSTFIX.bind)
def bind_postfix(machine, command):
    source = command.arguments[-2]
    machine.write(MASTER_CF, f"smtp unix - - y - - smtp -o smtp_bind_address={source}\n")


@program("postconf", "-xh", "inet_interfaces")
def listen_everywhere(machine, command):
    return "all\n"


@program("ip", "-4", "route", "show")
def ipv4_routes(machine, command):
    return f"203.0.113.0/24 dev eth0 proto kernel scope link src {machine.address}\n"


@program("ip", "-6", "route", "show")
def no_ipv6_routes(machine, command):
    return ""


@remote("keeping.session_addresses")
def session_addresses(machine):
    return machine.logged_in_at
