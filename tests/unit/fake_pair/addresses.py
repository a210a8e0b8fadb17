# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for the choice and the change of a floating address.

A test can set these attributes of a machine:
address6: its fixed IPv6 address in a /64, or "".
listening: the "ADDRESS:PORT" of each listener that ss shows.
"""

from __future__ import annotations

import json
import re

from fake_machine import ip_listing
from fake_pair.registry import on, program, remote, run_unchanged

run_unchanged(
    "addresses.required_address",
    "addresses.bound_sources",
    "addresses.leftovers",
    "addresses.files_to_correct",
    "addresses.correct",
)


@on("new")
def use_only_ipv4(machine):
    machine.address6, machine.listening = "", ["0.0.0.0:25", "0.0.0.0:143"]


@remote("address_questions.host_name_of_the_mail")
def mail_has_its_own_name(machine):
    return ""


@program("ip", "-json", "-6", "address", "show", "scope", "global")
def ipv6_addresses(machine, command):
    if not machine.address6:
        return "[]"
    own = {"local": machine.address6, "prefixlen": 64}
    return json.dumps([{"ifname": "eth0", "addr_info": [own]}])


@program("ip", "-json", "address", "show", "to")
def own_address(machine, command):
    address = command.arguments[-1]
    if address not in machine.sockets.addresses:
        return "[]"
    return ip_listing(f"{address}/64" if ":" in address else f"{address}/24")


@program("ip", "neighbour", "show")
def no_neighbours(machine, command):
    return ""


@program("ping", "-c", "1", "-W")
def ping(machine, command):
    return machine.pair.reach(command.arguments[-1]) is not None


@program("ss", "-Hltn")
@program("ss", "-Hltnp")
def listeners(machine, command):
    return "".join(f"LISTEN 0 100 {socket} *:*\n" for socket in machine.listening)


@program("grep", "-rIlsEZ")
def find_files(machine, command):
    pattern, *places = command.operands
    found = ""
    for place in places:
        for file in machine.path(place).rglob("*"):
            if file.is_file() and re.search(pattern, file.read_text(), re.MULTILINE):
                found += str(file).removeprefix(machine.root) + "\0"
    return found or 1
