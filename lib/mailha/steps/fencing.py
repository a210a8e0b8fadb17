# SPDX-License-Identifier: GPL-2.0-or-later
"""Verify that each machine can power off the other one, and that the devices are not swapped.

Swapped addresses, outlets or virtual machines look healthy until a node dies. Then the wrong
machine is powered off, possibly the one that must send the "on" command afterwards. So each device
powers its machine off and on once, before the cluster runs the mail server.
"""

from __future__ import annotations

import contextlib
import json
from typing import Mapping, Sequence

from mailha.cluster.fence_agents import method_of
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import CommandFailed, Node, NodeUnreachable
from mailha.pair.paths import DIRECTORY, TESTED_DEVICES
from mailha.pair.waiting import wait_until
from mailha.services.contents import Contents
from mailha.site.hardware import devices
from mailha.site.hardware.devices import FencingDevice
from mailha.steps import bmc, units
from mailha.steps.step import Step

PENDING_TEST = f"{DIRECTORY}/fired"
"""Written before a fencing test, because the test may restart this machine."""

UUID = "/sys/class/dmi/id/product_uuid"

RESTART_TIMEOUT = 900.0
"""Timeout for a server to get through its firmware and boot, in seconds."""

POWER_ON = "mailha-power-on"
"""The transient systemd unit that repeats the "on" command during a test.

It runs on both machines. With swapped devices, the machine that should send the command is the one
that is off.
"""

POWER_ON_DELAY = 30
"""Seconds before that unit sends its first "on" command."""

POWER_ON_INTERVAL = 15
"""Seconds between its commands."""

POWER_ON_DURATION = 300
"""Seconds after which the unit ends."""

REPEAT_POWER_ON = """\
delay=$1 interval=$2; shift 2
power_on() {
    while [ $# -gt 0 ]; do "$1" <"$2" >/dev/null 2>&1; shift 2; done
}
sleep "$delay"
while :; do power_on "$@"; sleep "$interval"; done
"""
"""The script of that unit. For each device it gets a fence agent, and a file with its input."""


class SwappedDevices(errors.Failed):
    """A fencing device belongs to a different machine."""

    def __init__(self, place: str, belongs_to: str, node: str) -> None:
        super().__init__(
            f"{place} belongs to {belongs_to}, not to {node}", remedy="swap the answers"
        )


def read_uuid(node: Node) -> str:
    """Return the UUID that a machine's firmware reports, "" if the kernel does not show one."""
    return node.run(["cat", UUID], accept=(0, 1))


def compare_guids(hosts: Mapping[str, Node], bmcs: Mapping[str, FencingDevice]) -> None:
    """Raise SwappedDevices if a BMC reports the GUID of another machine.

    Many BMCs report an unrelated GUID, which proves nothing. Only IPMI devices are queried.
    """
    uuids = {name: read_uuid(host) for name, host in hosts.items()}
    if len(set(uuids.values())) < len(uuids):
        return
    for node, device in bmcs.items():
        if device.agent != bmc.IPMI:
            continue
        peer = next(host for name, host in hosts.items() if name != node)
        try:
            guid = peer.call(
                bmc.query_guid,
                address=device.parameters["ip"],
                user=device.parameters["username"],
                privilege=device.parameters["privlvl"],
            )
        except CommandFailed:
            continue
        for name, uuid in uuids.items():
            if guid and name != node and bmc.matches_uuid(guid, uuid):
                raise SwappedDevices(device.place, name, node)


def read_boot_ids(hosts: Mapping[str, Node]) -> dict[str, str]:
    """Return an id of the current boot for each node that responds."""
    properties = ["-p", "UserspaceTimestampMonotonic", "-p", "UserspaceTimestamp"]
    boot_ids = {}
    for name, host in hosts.items():
        with contextlib.suppress(NodeUnreachable, CommandFailed):  # it may be off, or booting
            boot_ids[name] = host.run(["systemctl", "show", "--value", *properties], timeout=15)
    return {name: boot for name, boot in boot_ids.items() if boot}


def place(node_devices: Sequence[FencingDevice]) -> str:
    """Return the addresses and plugs of a machine's fencing devices, as text."""
    return " and ".join(device.place for device in node_devices)


def is_tested(machine: Machine, node: str, where: str = "") -> bool:
    """Return True if a fencing device has power-cycled this node.

    where: the result of place(). If it is given, only these devices count.
    """
    if where:
        return f"{node} {where}" in _tested(machine)
    return any(entry.startswith(f"{node} ") for entry in _tested(machine))


def _tested(machine: Machine) -> set[str]:
    """Return the entries of the devices that have been tested."""
    return set(machine.files.text(TESTED_DEVICES).splitlines())


def _start_power_on(host: Node, node_devices: Sequence[FencingDevice]) -> None:
    """Start the unit POWER_ON for these devices."""
    _stop_power_on(host)
    script = f"/run/{POWER_ON}"
    host.write(script, REPEAT_POWER_ON, 0o600)
    command = ["sh", script, str(POWER_ON_DELAY), str(POWER_ON_INTERVAL)]
    for number, device in enumerate(node_devices):
        request = f"{script}.{number}"
        host.write(request, device.request("on"), 0o600)
        command += [device.program, request]
    unit = [f"--unit={POWER_ON}", "-p", f"RuntimeMaxSec={POWER_ON_DURATION}"]
    host.run(["systemd-run", "--quiet", "--collect", *unit, *command])


def _stop_power_on(host: Node) -> None:
    host.attempt(["systemctl", "stop", POWER_ON])  # the unit exists only while it is running


def _require_not_suspended(peer: Node, device: FencingDevice) -> None:
    """Raise errors.Failed unless the machine runs. The test may begin long after the questions."""
    try:
        devices.require_on(peer, device)
    except devices.ReportsOff:
        raise errors.Failed(
            f"{device.place} is off or suspended, so the fencing of {device.node} was not tested",
            remedy=f"start {device.node}; if it is running, correct the answers",
        ) from None


def power_cycle(
    machine: Machine, hosts: Mapping[str, Node], node: str, node_devices: Sequence[FencingDevice]
) -> None:
    """Power-cycle a node with all its devices, and verify that the right node restarts.

    Raises errors.Failed if it does not. If the local machine restarts, the next run of setup
    evaluates the test with finish().
    """
    peer = next(host for name, host in hosts.items() if name != node)
    resuming = [device for device in node_devices if method_of(device.agent).resumes]
    for device in resuming:
        _require_not_suspended(peer, device)
    for host in hosts.values():
        _start_power_on(host, node_devices)
        # Either machine may lose its power now.
        host.run(["sync"])
    record = {"node": node, "address": place(node_devices), "boots": read_boot_ids(hosts)}
    machine.files.write_atomic(PENDING_TEST, json.dumps(record).encode(), 0o600)
    try:
        devices.power_off_and_on(peer, node_devices)
    except errors.Failed:
        # Either the device refused the command, or the machine that sent it is off. If no machine
        # has gone down, it was a refusal.
        if read_boot_ids(hosts) == record["boots"]:
            machine.files.remove(PENDING_TEST)
            if resuming:
                for host in hosts.values():
                    _stop_power_on(host)
            raise
    if not wait_until(RESTART_TIMEOUT, lambda: finish(machine, hosts)):
        machine.files.remove(PENDING_TEST)
        raise errors.Failed(
            f"no machine restarted within {RESTART_TIMEOUT:.0f} s after "
            f"{place(node_devices)} was powered off and on",
            remedy="a second power supply or a UPS may have kept it running; if a "
            "machine stays off, set it to start when the power returns "
            "(BIOS: after power failure)",
        )


def finish(machine: Machine, hosts: Mapping[str, Node]) -> bool:
    """Return True if the last test is over, and record its result.

    Raises SwappedDevices if the wrong machine restarted.
    """
    try:
        record = json.loads(machine.files.read(PENDING_TEST))
    except (OSError, ValueError):
        return True
    now = read_boot_ids(hosts)
    restarted = [name for name, boot in now.items() if boot != record["boots"].get(name)]
    if len(now) < len(hosts) or not restarted:
        return False
    machine.files.remove(PENDING_TEST)
    for host in hosts.values():
        _stop_power_on(host)
    if len(restarted) == 1:
        # Record the machine that restarted, even if it is the wrong one. This avoids a second power
        # cycle after the administrator has corrected the swapped devices.
        tested = _tested(machine) | {f"{restarted[0]} {record['address']}"}
        text = "".join(f"{entry}\n" for entry in sorted(tested))
        machine.files.write_atomic(TESTED_DEVICES, text.encode())
        for host in hosts.values():
            if host.address:
                host.write(TESTED_DEVICES, text)
    if restarted != [record["node"]]:
        raise SwappedDevices(record["address"], " and ".join(restarted), record["node"])
    return True


class VerifyFencing(Step):
    """Power-cycle a node with its fencing devices, and verify that the right node restarts.

    nodes: both nodes, by name.
    listed: what moves with the mail, if the site is running on this node. The site is then
        stopped first.
    """

    def __init__(
        self,
        machine: Machine,
        node: Node,
        nodes: Mapping[str, Node],
        node_devices: Sequence[FencingDevice],
        listed: Contents | None = None,
    ) -> None:
        super().__init__(node)
        self._machine = machine
        self._nodes = nodes
        self._devices = node_devices
        self._listed = listed
        self.place = place(node_devices)
        self.title = f"restart through the fencing device {self.place}"

    def done(self) -> bool:
        """Return True if these devices have restarted the node."""
        return is_tested(self._machine, self.node.name, self.place)

    def apply(self) -> str:
        """Restart the node, and wait until it is back."""
        with contextlib.ExitStack() as stack:
            if self._listed is not None:
                stack.enter_context(units.paused(self.node, self._listed))
            power_cycle(self._machine, self._nodes, self.node.name, self._devices)
        return (
            f"{self.place} is the right device for {self.node.name}: it restarted "
            f"{self.node.name}, and not the other machine."
        )
