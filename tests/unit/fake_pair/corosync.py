# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for the steps that form a cluster and load its configuration."""

from __future__ import annotations

import json
import time

from fake_pair.registry import program

INTERFACE, GATEWAY = "eth0", "203.0.113.1"
PREFIX = 24


@program("ip", "-json", "-4", "address", "show", "scope", "global")
def addresses(machine, command):
    own = [{"local": machine.address, "prefixlen": PREFIX, "dynamic": machine.uses_dhcp}]
    for ip in sorted(machine.sockets.addresses - {machine.address, "127.0.0.1"}):
        if ":" not in ip:
            is_near = ip.rpartition(".")[0] == machine.address.rpartition(".")[0]
            own.append({"local": ip, "prefixlen": 24 if is_near else 32, "secondary": is_near})
    return json.dumps([{"ifname": INTERFACE, "addr_info": own}])


@program("ip", "-json", "-details", "link", "show")
def links(machine, command):
    return json.dumps([{"ifname": INTERFACE}])


@program("ip", "-json", "-4", "route", "show", "default")
def default_route(machine, command):
    return json.dumps([{"dev": INTERFACE, "gateway": GATEWAY}])


@program("ip", "-json", "route", "get")
def route(machine, command):
    return json.dumps([{"dev": INTERFACE, "gateway": GATEWAY, "prefsrc": machine.address}])


@program("corosync-cfgtool", "-R")
def reload_configuration(machine, command):
    return machine.is_active("corosync.service")


@program("corosync-cmapctl", "-s", "quorum.cancel_wait_for_all")
def cancel_wait_for_all(machine, command):
    machine.pair.cluster.has_quorum = True
    machine.pair.cluster.place()


@program("crm_simulate", "--quiet", "--xml-file")
def simulate_harmless_draft(machine, command):
    assert machine.read(command.value("--xml-file"))
    if graph := command.value("--save-graph"):
        machine.write(graph, "<transition_graph/>", 0o600)


@program("date", "-u", "-d", "1 hour")
def in_one_hour(machine, command):
    return time.strftime("%FT%TZ", time.gmtime(machine.clock.wall() + 3600))


@program("date", "-u", "-d", "5 minutes")
def in_five_minutes(machine, command):
    return time.strftime("%FT%TZ", time.gmtime(machine.clock.wall() + 300))


@program("mailha", "guards", "on")
def guard_units(machine, command):
    return bool(machine.pair.cluster.members(command.arguments[-1]))
