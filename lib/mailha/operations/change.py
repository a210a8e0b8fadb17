# SPDX-License-Identifier: GPL-2.0-or-later
"""A running pair changes its floating addresses, its fencing, its watchdog or its node timeout.

plan() verifies the new values, and changes nothing that the cluster uses. The unit of the task then
applies the steps. Its record stays until the last step, so the next call resumes.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, replace
from typing import Callable, Mapping

from mailha.node import documents
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.operations import unit, watchdog
from mailha.operations.watchdog import Watchdog
from mailha.site import devices, model
from mailha.site.devices import BMC_PASSWORD, PASSWORD, FencingDevice
from mailha.site.model import Pair, Site
from mailha.site.node import DIRECTORY, SiteNode, leave
from mailha.steps import addresses, cluster, configuration, corosync, fencing_changes, node_timeout
from mailha.steps.fencing_changes import CERTIFICATE, NEXT
from mailha.steps.step import Step
from mailha.steps.watchdog import RelyOnWatchdog, TryWatchdog
from mailha.sync.cluster import addresses as floating_addresses

RECORD = f"{DIRECTORY}/change.json"


@dataclass
class Change:
    """What is to be different; "" leaves a value as it is.

    bmcs: the new address of each node's BMC. user: of both BMCs. passwords: the programs that get a
    new password, which waits next to them on both nodes. watchdog: None leaves that as it is.
    node_timeout: in seconds; 0 leaves it.

    plan() adds the rest. old: the addresses to be replaced in files. parameters: the new ones of
    each fencing resource. is_last: whether setup has nothing else to do on the other node.
    """

    address: str = ""
    address6: str = ""
    bmcs: dict[str, str] = field(default_factory=dict)
    user: str = ""
    passwords: list[str] = field(default_factory=list)
    old: list[str] = field(default_factory=list)
    parameters: dict[str, dict[str, str]] = field(default_factory=dict)
    is_last: bool = False
    watchdog: Watchdog | None = None
    node_timeout: int = 0


def read(machine: Machine) -> Change | None:
    """Return the change that was begun on this node and is not finished."""
    return documents.read(machine, RECORD, Change)


def bmcs(site: Site) -> dict[str, FencingDevice]:
    """Return the BMCs that setup has configured, by the short name of their node."""
    return {node.partition(".")[0].lower(): several[0] for node, several in site.fencing.items()
            if len(several) == 1 and several[0].parameters.get("password_script") == BMC_PASSWORD}


def plan(pair: Pair, change: Change, passwords: Mapping[str, str],
         confirm: Callable[[str, str], None]) -> Change:
    """Return the change with all that its steps need. Raises errors.Failed for a wrong value.

    passwords: the new ones, by program. confirm: is called with node and address of a BMC that may
    be that of a third machine, and raises errors.Failed unless the administrator vouches for it.
    """
    for node in pair.nodes if change.node_timeout else ():
        node_timeout.with_timeout(node.run(f"cat {corosync.FILE}"), change.node_timeout)
    for program, password in passwords.items():
        for node in pair.nodes:
            devices.write_password(node, program + NEXT, password)
    change = replace(change, passwords=sorted({*change.passwords, *passwords}))
    return replace(change, old=_old_addresses(pair, change),
                   parameters=_fencing_parameters(pair, change, confirm))


def _old_addresses(pair: Pair, change: Change) -> list[str]:
    """Verify the new addresses, and return those that are to leave the files."""
    site, old = pair.site, set(change.old)
    floating = list(map(canonical, floating_addresses(model.configuration(pair.active))))
    for new, present in (change.address, site.ip), (change.address6, site.ip6):
        if new in ("", present):
            continue
        if present or new not in floating:
            addresses.require_free(pair.nodes, new)
        addresses.place(pair.nodes, new)
        if present:
            addresses.require_unbound(pair, present)
            old.add(present)
    for node in pair.nodes:
        old.update(node.call(addresses.leftovers, floating=floating,
                             is_active=node is pair.active).values())
    return sorted(old - {change.address or site.ip, change.address6 or site.ip6})


def _fencing_parameters(pair: Pair, change: Change, confirm: Callable[[str, str], None]
                        ) -> dict[str, dict[str, str]]:
    """Read the power with the new values, each from the other node; return the new parameters."""
    present = bmcs(pair.site)
    values = {name: {parameter: value for parameter, value in (
        ("ip", change.bmcs.get(name, "")), ("username", change.user))
        if value not in ("", device.parameters.get(parameter))} for name, device in present.items()}
    trials = {name: fencing_changes.with_password(replace(device, parameters={
        **device.parameters, **values[name]}), change.passwords)
        for name, device in present.items()}
    for name, device in trials.items():
        if values[name] or BMC_PASSWORD in change.passwords:
            values[name].update(fencing_changes.read_power(
                fencing_changes.nodes_of(pair, device)[1], device, has_moved="ip" in values[name]))
    for name, device in trials.items():
        other = next((trials[node] for node in trials if node != name), None)
        certificate = values[name].get(CERTIFICATE)
        is_same = certificate == device.parameters.get(CERTIFICATE, "") \
            and other is not None and certificate != other.parameters.get(CERTIFICATE)
        if "ip" in values[name] and not fencing_changes.is_proven(pair, device, other) \
                and not is_same:
            confirm(name, values[name]["ip"])
    for several in pair.site.fencing.values() if PASSWORD in change.passwords else ():
        for device in several:
            devices.require_on(fencing_changes.nodes_of(pair, device)[1],
                               fencing_changes.with_password(device, change.passwords))
    return {fencing_changes.resource_of(pair.active, present[name]): changed
            for name, changed in values.items() if changed}


def discard(machine: Machine, pair: Pair) -> None:
    """Remove the passwords that plan() has tried, unless an unfinished change needs them."""
    begun = read(machine) or Change()
    for node in pair.nodes:
        node.run("rm -f " + " ".join(program + NEXT for program in (BMC_PASSWORD, PASSWORD)
                                     if program not in begun.passwords))


def steps(machine: Machine, pair: Pair, change: Change) -> list[Step]:
    """Return the steps of a change that plan() has verified."""
    result: list[Step] = [fencing_changes.SetPassword(node, program)
                          for program in change.passwords for node in pair.nodes]
    if change.parameters:
        result.append(cluster.ChangeResources(pair.active, "change " + "; ".join(
            f"{name}: " + " ".join(f"{key}={value}" for key, value in values.items())
            for name, values in change.parameters.items()), change.parameters))
    if change.passwords or change.bmcs or change.user:
        result.append(fencing_changes.RetryDevices(pair.active))
    if change.node_timeout:
        result.append(node_timeout.SetNodeTimeout(pair.nodes, change.node_timeout))
    if change.address or change.address6 or change.old:
        result += _address_steps(pair, change)
    for step in watchdog.steps(machine, pair, change.watchdog) if change.watchdog else ():
        if isinstance(step, TryWatchdog) and not step.node.address:
            result.append(HandOver(machine, pair, step, change))
        result.append(step)
    return result


def _address_steps(pair: Pair, change: Change) -> list[Step]:
    """Return the steps for the addresses.

    The files change before the IPv4 address, so the MTA starts with the new one.
    """
    site = pair.site
    ip, ip6 = change.address or site.ip, change.address6 or site.ip6
    active, standby = (addresses.WriteAddresses(node, ip, ip6, change.old) for node in pair.nodes)
    result: list[Step] = []
    if change.address6:
        result.append(addresses.SetAddress(pair, site.address6, ip6)
                      if site.address6 and ip6 != site.ip6 else addresses.AddAddress6(pair, ip6))
    # config-sync comes first: it would take a change on the standby for a conflict.
    result += [active, *([configuration.PushConfiguration(pair)] if site.sync else []), standby]
    if change.address:
        result.append(addresses.SetAddress(pair, site.address, ip))
    return [*result, addresses.ReloadMta(active, is_active=True),
            addresses.ReloadMta(standby, is_active=False)]


def simulate(planned: list[Step]) -> None:
    """Raise errors.Failed now for a change of resources that would be refused half way."""
    for step in planned:
        if isinstance(step, (addresses.SetAddress, RelyOnWatchdog)) and not step.done():
            step.simulate()


class HandOver(Step):
    """Let the other node go on, because the next step resets this one."""

    def __init__(self, machine: Machine, pair: Pair, reset: Step, change: Change) -> None:
        super().__init__(reset.node)
        self._machine = machine
        self._other = next(node for node in pair.nodes if node is not reset.node)
        self._reset = reset
        self._rest = Change(is_last=True, watchdog=change.watchdog)
        self.title = f"hand the rest over to {self._other.name}"

    def done(self) -> bool:
        """Return whether this node needs no reset."""
        return self._reset.done()

    def apply(self) -> None:
        """Start the unit there. Raises unit.HandedOver, or errors.Failed."""
        for node in (self._other, self.node):
            node.write(RECORD, json.dumps(asdict(self._rest)), 0o600)
        unit.hand_over(self._machine, self._other, ["setup"], f"{self.node.name} is reset")


class Finish(Step):
    """Remove the record, and the login on the other node if setup does not need it any more."""

    title = "remove the files of this change"

    def __init__(self, here: SiteNode, other: SiteNode, change: Change) -> None:
        super().__init__(here)
        self._other = other
        self._change = change

    def done(self) -> bool:
        """Return whether the record is gone."""
        return not self.node.exists(RECORD)

    def apply(self) -> None:
        """Remove them."""
        for node in (self._other, self.node) if self._change.watchdog else (self.node,):
            node.run(f"rm -f {RECORD}; sync {DIRECTORY}")
        for node in (self._other, self.node):
            node.run(f"rm -f {BMC_PASSWORD}{NEXT} {PASSWORD}{NEXT}")
        if self._change.is_last:
            leave([self.node, self._other])
