# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for the fence agents. The attribute `bmc` of a machine is the address of its BMC."""

from __future__ import annotations

import shlex

from fake_pair.machine import BOOT_TIME
from fake_pair.registry import on, program, remote, script

from mailha.node.sockets import canonical
from mailha.pair.node import ProgramResult
from mailha.site.hardware import devices
from mailha.steps import fencing

BMCS = {"alice": "192.0.2.124", "bob": "192.0.2.125"}


@on("new")
def add_bmc(machine):
    machine.bmc = BMCS.get(machine.name, "")
    machine.write("/usr/sbin/fence_ipmi", "", 0o755)


@on("serving pair")
def store_password(machine, site):
    machine.write(devices.BMC_PASSWORD, "# The password for the fencing devices.\n", 0o700)


@program("bmc-password")
def print_password(machine, command):
    return "".join(shlex.split(machine.read(devices.BMC_PASSWORD), comments=True)[-1:])


@script(devices.RUN_AGENTS)
def run_agents(machine, command):
    targets = {target.bmc: target for target in machine.pair.machines.values()}
    for text in command.arguments[1::2]:
        request = dict(line.split("=", 1) for line in text.splitlines())
        target, action = targets.get(request["ip"]), request["action"]
        if target is None or not machine.files.exists(request["password_script"]):
            return ProgramResult(1, "1\n", f"ERROR: cannot log in to {request['ip']}")
        if action == "status" and not target.is_up:
            return ProgramResult(1, "2\n", "")
        if action == "off":
            target.power_off(is_clean=False)
        if action == "on":
            machine.clock.after(BOOT_TIME, target.power_on)
    return 0


@script(fencing.REPEAT_POWER_ON)
def repeat_power_on(machine, command):
    """Do nothing: run_agents() sends its "on" even if it has powered off its own machine."""


@program("ipmitool", "lan", "print")
def lan_settings(machine, command):
    return f"IP Address Source : Static Address\nIP Address        : {machine.bmc}\n"


@remote("bmc.query_guid")
def no_guid(machine, **login):
    return ""


@program("systemd-detect-virt")
def no_hypervisor(machine, command):
    return ProgramResult(1, "none\n", "")


@program("getent", "hosts")
@program("getent", "ahosts")
def resolve(machine, command):
    name = command.arguments[-1]
    if name in machine.pair.machines:
        return f"{machine.pair.machines[name].address} {name}\n"
    return f"{name} {name}\n" if canonical(name) else 2


@program("cmp", "-s")
def compare(machine, command):
    first, second = map(machine.read, command.operands)
    return first is not None and first == second
