# SPDX-License-Identifier: GPL-2.0-or-later
"""Change the floating addresses, fencing, watchdog or node timeout of a running pair.

plan() verifies the new values, and changes nothing that the cluster uses. mailha-task.service then
applies the steps. The change is saved in the file RECORD until the last step, so that a later run
can resume it.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, replace
from typing import Callable, Mapping

from mailha.common import errors
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.pair.cluster import Cluster
from mailha.pair.keys import remove_keys
from mailha.pair.node import Node
from mailha.pair.paths import DIRECTORY
from mailha.site.hardware import devices
from mailha.site.hardware.devices import BMC_PASSWORD, PASSWORD, FencingDevice
from mailha.site.model.model import Pair, Site
from mailha.steps import cluster, config_sync, corosync, docker, fencing_changes
from mailha.steps.fencing_changes import CERTIFICATE, NEW_PASSWORD_SUFFIX
from mailha.steps.step import Step
from mailha.steps.watchdog import VerifyWatchdog
from mailha.steps.watchdog_config import WatchdogConfig
from mailha.sync.cluster import addresses as floating_addresses
from mailha.tasks import unit
from mailha.tasks.setup import watchdog
from mailha.tasks.setup.steps import addresses, node_timeout
from mailha.tasks.setup.steps.sbd import EnableWatchdogFencing

RECORD = f"{DIRECTORY}/change.json"


@dataclass
class PairChange:
    """The new values. An empty value, None or 0 means no change.

    bmcs: the new address of each node's BMC.
    user: the user name on both BMCs.
    passwords: the password scripts (which print a password for a fence agent) that get a new
        password. Until it is in use, the new script is stored as SCRIPT.next on both nodes.
    node_timeout: the new node timeout, in seconds.
    more_addresses: the new Contents.more_addresses, which may be empty.

    plan() fills in these fields:
    old: the former floating addresses, which must be replaced in configuration files.
    parameters: the new parameters of each fencing resource.

    is_last: True if setup has nothing to do after this change, so its SSH key can be removed.
    """

    address: str = ""
    address6: str = ""
    bmcs: dict[str, str] = field(default_factory=dict)
    user: str = ""
    passwords: list[str] = field(default_factory=list)
    old: list[str] = field(default_factory=list)
    parameters: dict[str, dict[str, str]] = field(default_factory=dict)
    is_last: bool = False
    watchdog: WatchdogConfig | None = None
    node_timeout: int = 0
    more_addresses: list[str] | None = None


def read(machine: Machine) -> PairChange | None:
    """Return the unfinished change that is recorded on this node, if there is one."""
    return documents.read(machine, RECORD, PairChange)


def bmcs(site: Site) -> dict[str, FencingDevice]:
    """Return the BMCs that setup has configured, keyed by the short name of their node."""
    return {
        node.partition(".")[0].lower(): node_devices[0]
        for node, node_devices in site.fencing.items()
        if len(node_devices) == 1
        and node_devices[0].parameters.get("password_script") == BMC_PASSWORD
    }


def password_scripts(site: Site) -> set[str]:
    """Return those of setup's password scripts that a fencing device uses."""
    used = set()
    for node_devices in site.fencing.values():
        for device in node_devices:
            used.add(device.parameters.get("password_script", ""))
    return used & {BMC_PASSWORD, PASSWORD}


def stored_password(node: Node, script: str) -> str:
    """Return what a password script prints. A missing or broken one has no password."""
    result = node.attempt([script])
    return result.stdout.strip() if result.code == 0 else ""


def plan(
    pair: Pair,
    change: PairChange,
    passwords: Mapping[str, str],
    confirm: Callable[[str, str], None],
) -> PairChange:
    """Verify a change, and add the fields that its steps need. Raises errors.Failed.

    passwords: the new password for each password script.
    confirm: called with the node and the address if a BMC might belong to a third machine. It
        raises errors.Failed unless the administrator confirms the address.
    """
    # Only check that corosync.conf can take the new timeout. The result is not written yet.
    if change.node_timeout:
        for node in pair.nodes:
            node_timeout.with_timeout(node.run(["cat", corosync.FILE]), change.node_timeout)
    if change.more_addresses is not None:
        _verify_more_addresses(pair, change, change.more_addresses)
    for ip in (change.address6, *(change.more_addresses or ())):
        if ":" in ip and ip not in pair.site.ips:
            docker.require_movable(
                pair.active, pair.site.contents._replace(more_addresses=[*pair.site.ips, ip])
            )
    if change.bmcs or change.user or change.passwords or passwords:
        _require_testable_devices(pair)
    for script, password in passwords.items():
        for node in pair.nodes:
            devices.write_password(node, script + NEW_PASSWORD_SUFFIX, password)
    change = replace(change, passwords=sorted({*change.passwords, *passwords}))
    return replace(
        change,
        old=_old_addresses(pair, change),
        parameters=_fencing_parameters(pair, change, confirm),
    )


def _require_testable_devices(pair: Pair) -> None:
    if reason := fencing_changes.why_untestable(Cluster(pair.active).configuration()):
        raise errors.Failed(
            f"setup cannot test a change of the fencing devices, because {reason}",
            remedy="change the devices with crm or pcs, and remove those answers",
        )


def _verify_more_addresses(pair: Pair, change: PairChange, ips: list[str]) -> None:
    """Raise errors.Failed unless the pair can have exactly these further addresses."""
    site = pair.site
    if not site.contents.group:
        raise errors.Failed(
            "further addresses need a pair whose whole site moves",
            remedy="'mailha setup' converts this pair",
        )
    for address in site.more_addresses:
        if canonical(address.ip) not in ips:
            raise errors.Failed(
                f"setup cannot remove the address {address.ip}",
                remedy=f"delete the resource {address.name} with crm or pcs first",
            )
    for ip in ips:
        if ip in (site.ip, site.ip6, change.address, change.address6):
            raise errors.Failed(f"{ip} is already a floating address", remedy="name it only once")
        if not addresses.find_resource(pair.active, ip):
            addresses.require_free(pair.nodes, ip)
            addresses.find_network(pair.nodes, ip)


def _old_addresses(pair: Pair, change: PairChange) -> list[str]:
    """Verify the new addresses, and return the old ones that must be replaced in files."""
    site, old = pair.site, set(change.old)
    floating = list(map(canonical, floating_addresses(Cluster(pair.active).configuration())))
    for new, current in (change.address, site.ip), (change.address6, site.ip6):
        if new in ("", current):
            continue
        if current or new not in floating:
            addresses.require_free(pair.nodes, new)
        addresses.find_network(pair.nodes, new)
        if current:
            addresses.require_unbound(pair, current)
            old.add(current)
    for node in pair.nodes:
        leftovers = node.call(addresses.leftovers, floating=floating, is_active=node is pair.active)
        old.update(leftovers.values())
    return sorted(old - {change.address or site.ip, change.address6 or site.ip6})


def _fencing_parameters(
    pair: Pair, change: PairChange, confirm: Callable[[str, str], None]
) -> dict[str, dict[str, str]]:
    """Query each node's power state with the new values, and return the new device parameters."""
    current = bmcs(pair.site)
    new_values, new_devices = {}, {}
    for name, device in current.items():
        values = _differences(device, ip=change.bmcs.get(name, ""), username=change.user)
        new_device = fencing_changes.with_password(
            replace(device, parameters={**device.parameters, **values}), change.passwords
        )
        if values or BMC_PASSWORD in change.passwords:
            _, peer = fencing_changes.nodes_of(pair, new_device)
            values.update(fencing_changes.read_power(peer, new_device, has_moved="ip" in values))
        new_values[name], new_devices[name] = values, new_device
    for name, values in new_values.items():
        if "ip" in values and not _is_bmc_of(pair, name, new_devices, values.get(CERTIFICATE)):
            confirm(name, values["ip"])
    if PASSWORD in change.passwords:
        _try_new_password(pair, change)
    return {
        fencing_changes.resource_of(pair.active, current[name]): values
        for name, values in new_values.items()
        if values
    }


def _differences(device: FencingDevice, **values: str) -> dict[str, str]:
    """Return the values that are set, and differ from the parameters of a device."""
    return {
        name: value
        for name, value in values.items()
        if value not in ("", device.parameters.get(name))
    }


def _is_bmc_of(
    pair: Pair, name: str, new_devices: Mapping[str, FencingDevice], certificate: str | None
) -> bool:
    """Return True if the BMC at a new address is known to belong to the node with this name.

    certificate: the TLS certificate that the BMC presents there.
    """
    device = new_devices[name]
    other_device = next((new_devices[node] for node in new_devices if node != name), None)
    if fencing_changes.is_proven(pair, device, other_device):
        return True
    # A BMC that presents its old certificate is the same BMC, unless both use that certificate.
    return (
        certificate == device.parameters.get(CERTIFICATE, "")
        and other_device is not None
        and certificate != other_device.parameters.get(CERTIFICATE)
    )


def _try_new_password(pair: Pair, change: PairChange) -> None:
    """Raise errors.Failed unless each device accepts the new password."""
    for node_devices in pair.site.fencing.values():
        for device in node_devices:
            _, peer = fencing_changes.nodes_of(pair, device)
            devices.require_on(peer, fencing_changes.with_password(device, change.passwords))


def new_passwords(machine: Machine, pair: Pair) -> dict[str, str]:
    """Return the text of each new password script that an unfinished change needs."""
    scripts = (read(machine) or PairChange()).passwords
    return {script: pair.active.read(script + NEW_PASSWORD_SUFFIX) or "" for script in scripts}


def restore_new_passwords(pair: Pair, earlier: Mapping[str, str]) -> None:
    """Remove the passwords that plan() has tested. earlier: the result of new_passwords()."""
    for node in pair.nodes:
        for script in (BMC_PASSWORD, PASSWORD):
            if earlier.get(script):
                node.write(script + NEW_PASSWORD_SUFFIX, earlier[script], 0o700)
            else:
                node.remove(script + NEW_PASSWORD_SUFFIX)


def steps(machine: Machine, pair: Pair, change: PairChange) -> list[Step]:
    """Return the steps of a change that plan() has verified."""
    result: list[Step] = []
    for script in change.passwords:
        result += [fencing_changes.SetPassword(node, script) for node in pair.nodes]
    if change.parameters:
        title = f"change {_describe(change.parameters)}"
        result.append(cluster.ChangeResources(pair.active, title, change.parameters))
    if change.passwords or change.bmcs or change.user:
        result.append(fencing_changes.RetryDevices(pair.active))
    if change.node_timeout:
        result.append(node_timeout.SetNodeTimeout(pair.nodes, change.node_timeout))
    if change.more_addresses is not None:
        result += [addresses.ListAddresses(node, change.more_addresses) for node in pair.nodes]
        for ip in change.more_addresses:
            result.append(addresses.AddAddress(pair, ip, is_counterpart=False))
    if change.address or change.address6 or change.old:
        result += _address_steps(pair, change)
    if change.watchdog:
        for step in watchdog.steps(machine, pair, change.watchdog):
            if isinstance(step, VerifyWatchdog) and not step.node.address:
                result.append(HandOverChange(machine, pair, step, change))
            result.append(step)
    return result


def _describe(parameters: Mapping[str, Mapping[str, str]]) -> str:
    """Return the parameters of resources, as in "a: ip=192.0.2.1; b: ip=192.0.2.2"."""
    parts = []
    for resource, values in parameters.items():
        settings = " ".join(f"{name}={value}" for name, value in values.items())
        parts.append(f"{resource}: {settings}")
    return "; ".join(parts)


def _address_steps(pair: Pair, change: PairChange) -> list[Step]:
    """Return the steps that change the addresses.

    The files are changed before the IPv4 address, so that the MTA starts with the new address.
    """
    site = pair.site
    ip, ip6 = change.address or site.ip, change.address6 or site.ip6
    active, standby = (addresses.WriteAddresses(node, ip, ip6, change.old) for node in pair.nodes)
    result: list[Step] = []
    if site.address6 and ip6 != site.ip6:
        result.append(addresses.SetAddress(pair, site.address6, ip6))
    elif change.address6:
        result.append(addresses.AddAddress(pair, ip6, is_counterpart=True))
    result.append(active)
    # Let config-sync copy the active node's files before the standby's are changed. In the other
    # order, it would treat the change on the standby as a conflict.
    if site.sync:
        result.append(config_sync.PushConfiguration(pair))
    result.append(standby)
    if change.address:
        result.append(addresses.SetAddress(pair, site.address, ip))
    return [
        *result,
        addresses.ReloadMta(active, is_active=True),
        addresses.ReloadMta(standby, is_active=False),
    ]


def simulate(planned_steps: list[Step]) -> None:
    """Simulate the resource changes, so that a bad one fails early. Raises errors.Failed."""
    for step in planned_steps:
        if isinstance(step, (addresses.SetAddress, EnableWatchdogFencing)) and not step.done():
            step.simulate()


class HandOverChange(Step):
    """Hand the task over to the other node, because the next step resets this node."""

    def __init__(self, machine: Machine, pair: Pair, reset: Step, change: PairChange) -> None:
        super().__init__(reset.node)
        self._machine = machine
        self._other = next(node for node in pair.nodes if node is not reset.node)
        self._reset = reset
        self._remaining_change = PairChange(is_last=True, watchdog=change.watchdog)
        self.title = f"hand the remaining steps over to {self._other.name}"

    def done(self) -> bool:
        """Return True if this node needs no reset."""
        return self._reset.done()

    def apply(self) -> None:
        """Start the unit on the other node. Raises unit.HandedOver or errors.Failed."""
        for node in (self._other, self.node):
            node.write(RECORD, json.dumps(asdict(self._remaining_change)), 0o600)
        unit.hand_over(self._machine, self._other, ["setup"], f"{self.node.name} is reset")


class FinishChange(Step):
    """Remove the record, and also the login on the other node if setup no longer needs it."""

    title = "remove the files of this change"

    def __init__(self, here: Node, other: Node, change: PairChange) -> None:
        super().__init__(here)
        self._other = other
        self._change = change

    def done(self) -> bool:
        """Return True if the record is gone."""
        return not self.node.exists(RECORD)

    def apply(self) -> None:
        """Remove the record, the new password files and the login."""
        both = [self._other, self.node]
        # Only a change of the watchdog is handed over, and so recorded on the other node.
        with_record = both if self._change.watchdog else [self.node]
        for node in with_record:
            node.remove(RECORD)
            node.run(["sync", DIRECTORY])
        for node in both:
            node.remove(BMC_PASSWORD + NEW_PASSWORD_SUFFIX, PASSWORD + NEW_PASSWORD_SUFFIX)
        if self._change.is_last:
            remove_keys([self.node, self._other])
