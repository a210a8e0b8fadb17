# SPDX-License-Identifier: GPL-2.0-or-later
"""Each machine can switch the other one off, and it is the right one.

Two addresses, outlets or virtual machines that are exchanged look healthy until a node dies: then
the wrong machine goes dark, and the one that should order "on" may be the dark one. So before there
is mail each device switches its machine off and on again.
"""

from __future__ import annotations

import contextlib
import json
from typing import Mapping, Sequence

from mailha.check.fencing import TRIED
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services.contents import Contents
from mailha.site import devices
from mailha.site.devices import FencingDevice
from mailha.site.node import DIRECTORY, CommandFailed, SiteNode, Unreachable, in_time
from mailha.steps import bmc, units
from mailha.steps.step import Step

FIRED = f"{DIRECTORY}/fired"
"""What is written down before a device is tried: this machine may be the one that restarts."""

UUID = "/sys/class/dmi/id/product_uuid"

RESTART = 900.0
"""Seconds for a server's firmware and boot."""

POWER_ON = "mailha-power-on"
"""The unit that orders "on" again and again. It is on both machines: the one that was to do it may
be the one that is off."""

FIRST_ON, NEXT_ON, LAST_ON = 30, 15, 300
"""Seconds until that unit orders "on", does so again, and ends."""


class Swapped(errors.Failed):
    """A device is that of another machine."""

    def __init__(self, place: str, belongs_to: str, node: str) -> None:
        super().__init__(f"{place} is for {belongs_to}, and not for {node}",
                         remedy="exchange the answers")


def compare(hosts: Mapping[str, SiteNode], controllers: Mapping[str, FencingDevice]) -> None:
    """Raise Swapped if a controller says that it is that of another machine.

    Many have a number of their own, which says nothing. Only IPMI is asked for it.
    """
    machines = {name: host.ask(f"cat {UUID}") for name, host in hosts.items()}
    if len(set(machines.values())) < len(machines):
        return
    for node, device in controllers.items():
        if device.agent != bmc.IPMI:
            continue
        by = next(host for name, host in hosts.items() if name != node)
        try:
            identity = by.call(bmc.ask_identity, address=device.parameters["ip"],
                               user=device.parameters["username"],
                               privilege=device.parameters["privlvl"])
        except CommandFailed:
            continue
        for name, machine in machines.items():
            if identity and name != node and bmc.is_of(identity, machine):
                raise Swapped(device.place, name, node)


def boots(hosts: Mapping[str, SiteNode]) -> dict[str, str]:
    """Return what differs from boot to boot, by node; those that do not answer are missing."""
    found = {}
    for name, host in hosts.items():
        with contextlib.suppress(Unreachable):      # it is switched off on purpose
            found[name] = host.ask("systemctl show --value -p UserspaceTimestampMonotonic -p "
                                   "UserspaceTimestamp", timeout=15)
    return {name: boot for name, boot in found.items() if boot}


def place(several: Sequence[FencingDevice]) -> str:
    """Return where the power of one machine comes from."""
    return " and ".join(each.place for each in several)


def is_tried(machine: Machine, node: str, where: str = "") -> bool:
    """Tell whether this node has been switched off and on by its device.

    where: as of place(), for this one and no other.
    """
    return any(each == f"{node} {where}" if where else each.startswith(f"{node} ")
               for each in _tried(machine))


def _tried(machine: Machine) -> set[str]:
    """Return the devices that have been tried, as in TRIED."""
    try:
        return set(machine.files.read(TRIED).decode().splitlines())
    except OSError:
        return set()


def fire(machine: Machine, hosts: Mapping[str, SiteNode], node: str,
         several: Sequence[FencingDevice]) -> None:
    """Let all devices of a node switch it off and on, and see that it is this node that restarts.

    Raises errors.Failed if it is not. Where it is this machine that restarts, finish() of the next
    call says what that means.
    """
    on = "\n".join(f"{each.command('on')} >/dev/null 2>&1 || :" for each in several)
    for host in hosts.values():
        host.write(f"/run/{POWER_ON}", f"sleep {FIRST_ON}\nwhile :; do\n{on}\nsleep {NEXT_ON}\n"
                   "done\n", 0o600)
        host.run(f"systemctl stop {POWER_ON} 2>/dev/null || :\n"
                 f"systemd-run --quiet --collect --unit={POWER_ON} -p RuntimeMaxSec={LAST_ON} "
                 f"sh /run/{POWER_ON}")
        # Whichever it is, it ends as if its power had gone.
        host.run("sync")
    note = {"node": node, "address": place(several), "boots": boots(hosts)}
    machine.files.write_atomic(FIRED, json.dumps(note).encode(), 0o600)
    other = next(host for name, host in hosts.items() if name != node)
    try:
        devices.switch_off_and_on(other, several)
    except errors.Failed:
        # Either the order was refused, or the machine that gave it is off.
        if boots(hosts) == note["boots"]:
            machine.files.remove(FIRED)
            raise
    if not in_time(RESTART, lambda: finish(machine, hosts)):
        machine.files.remove(FIRED)
        raise errors.Failed(f"no machine has restarted within {RESTART:.0f} s after "
                            f"{place(several)} was switched off and on",
                            remedy="a second power supply or a UPS behind it may have kept it "
                                   "running; a machine that stays off has to start when the power "
                                   "returns (BIOS: after power failure)")


def finish(machine: Machine, hosts: Mapping[str, SiteNode]) -> bool:
    """Tell whether the last trial is over, and note what it has proved.

    Raises Swapped if another machine restarted.
    """
    try:
        note = json.loads(machine.files.read(FIRED))
    except (OSError, ValueError):
        return True
    now = boots(hosts)
    restarted = [name for name, boot in now.items() if boot != note["boots"].get(name)]
    if len(now) < len(hosts) or not restarted:
        return False
    machine.files.remove(FIRED)
    for host in hosts.values():
        host.ask(f"systemctl stop {POWER_ON}")
    if len(restarted) == 1:
        # Also where it is the wrong one: it need not be switched off again for that.
        known = _tried(machine) | {f"{restarted[0]} {note['address']}"}
        text = "".join(f"{each}\n" for each in sorted(known))
        machine.files.write_atomic(TRIED, text.encode())
        for host in hosts.values():
            if host.address:
                host.write(TRIED, text)
    if restarted != [note["node"]]:
        raise Swapped(note["address"], " and ".join(restarted), note["node"])
    return True


class TryFencing(Step):
    """Switch a node off and on by its fencing devices, and see that it is this node that restarts.

    nodes: both, by name. listed: the site if it runs on this node; it is stopped first.
    """

    def __init__(self, machine: Machine, node: SiteNode, nodes: Mapping[str, SiteNode],
                 several: Sequence[FencingDevice], listed: Contents | None = None) -> None:
        super().__init__(node)
        self._machine = machine
        self._nodes = nodes
        self._devices = several
        self._listed = listed
        self.place = place(several)
        self.title = f"restart by the fencing device {self.place}"

    def done(self) -> bool:
        """Return whether these devices have restarted the node."""
        return is_tried(self._machine, self.node.name, self.place)

    def apply(self) -> str:
        """Restart the node, and wait until it is back."""
        with contextlib.ExitStack() as stack:
            if self._listed is not None:
                stack.enter_context(units.paused(self.node, self._listed))
            fire(self._machine, self._nodes, self.node.name, self._devices)
        return f"{self.place} is the right one for {self.node.name}: it has restarted " \
            f"{self.node.name}, and not the other machine."
