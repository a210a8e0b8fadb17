# SPDX-License-Identifier: GPL-2.0-or-later
"""Turn a finished pair back into one machine: the checks, the plan and the steps.

This is `mailha setup --undo`. The cluster disappears halfway through, so everything that the steps
need to know about it is first saved in the file RECORD on both nodes.
"""

from __future__ import annotations

import fnmatch
import json
import shlex
from dataclasses import asdict
from typing import Iterator, Mapping, Sequence

from mailha.check.cluster import is_on
from mailha.cluster import mirrors
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.disks import FILESYSTEM
from mailha.common import errors
from mailha.node import documents, mounts
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.cluster import Cluster
from mailha.pair.keys import remove_keys
from mailha.pair.node import CommandFailed, Node
from mailha.pair.paths import DIRECTORY
from mailha.products.catalog import in_cluster
from mailha.products.postfix.agent import INSTANCE, PLAIN
from mailha.products.postfix.product import PRODUCT as POSTFIX
from mailha.services import contents, guards, records
from mailha.site.addresses import closed_ports
from mailha.site.addresses.addresses import ip_of, is_address
from mailha.site.agents.mounts_agent import REMOUNT
from mailha.site.docker import engine
from mailha.site.hardware import disks
from mailha.site.model import model
from mailha.site.model.model import PING, Pair
from mailha.steps import cluster, docker, units, watchdog
from mailha.steps.address_unit import ADDRESS_FUNCTIONS
from mailha.steps.retiring import DisableUnits
from mailha.steps.step import Step
from mailha.tasks.setup.steps import addresses, routed, single
from mailha.tasks.setup.steps.single import SingleMachine

RECORD = f"{DIRECTORY}/undo.json"

MANUAL_REMEDY = "follow the runbook 'Back to one machine' in /usr/share/doc/mailha/docs/runbooks.md"


def read(machine: Machine) -> SingleMachine | None:
    """Return the record of an unfinished undo, if there is one."""
    return documents.read(machine, RECORD, SingleMachine)


def record(nodes: Sequence[Node], planned: SingleMachine) -> None:
    """Write the record to both nodes, so that either one can resume. Raises errors.Failed."""
    for node in nodes:
        node.write(RECORD, json.dumps(asdict(planned)), 0o600)


def require_possible(running: Cib) -> None:
    """Raise errors.Failed if the cluster has a resource that the single machine could not run."""
    model.site_from_configuration(running, contents.Contents())  # raises if this is not a mail pair
    for resource in all_resources(running):
        if not _runs_without_cluster(resource):
            raise errors.Failed(
                f"--undo cannot run '{resource.identifier}' ({resource.agent}) "
                "without the cluster; nothing was changed",
                remedy=MANUAL_REMEDY,
            )


def _runs_without_cluster(resource: Resource) -> bool:
    """Return True if the single machine can replace a resource, or does not need it."""
    if resource.standard in ("stonith", "systemd") or resource.provider == "mailha":
        return True
    if resource.agent == FILESYSTEM:
        return resource.value("device").startswith("/")
    return is_address(resource) or resource.agent in (PING, mirrors.AGENT)


def plan(pair: Pair) -> SingleMachine:
    """Return what the active node will run alone. Changes nothing. Raises errors.Failed."""
    site, active = pair.site, pair.active
    running = Cluster(active).configuration()
    require_possible(running)
    if Cluster(active).status().unmanaged:
        raise errors.Failed(
            "some resources are unmanaged, so Pacemaker would not stop them; nothing was changed",
            remedy="'mailha check' shows how to fix that",
        )
    enabled_resources = [resource for resource in all_resources(running) if not resource.is_stopped]
    product_resources = [
        resource.identifier
        for resource in enabled_resources
        if resource.identifier in in_cluster(running)
    ]
    for name in product_resources:
        if Cluster(active).locate(name) != site.active:
            raise errors.Failed(
                f"'{name}' is not running on {active.name}; nothing was changed",
                remedy="'mailha status' shows why",
            )
    if site.address_command and (problem := routed.wait_for_arrival(active, site.address_command)):
        raise errors.Failed(f"{problem}; nothing was changed", remedy="'mailha status' shows why")
    drbd_resources = [
        resource.value("drbd_resource")
        for resource in all_resources(running)
        if resource.agent == mirrors.AGENT
    ]
    backing = _find_backing_disks(pair, enabled_resources, drbd_resources)
    started = _started_units(pair, enabled_resources, product_resources)
    site_units = {*started, *active.call(_guarded_units)}
    return SingleMachine(
        node=active.name,
        title=site.title,
        script=_script(pair, enabled_resources, backing),
        address=site.ip,
        nodes=site.nodes,
        units=started,
        guarded=sorted(name for name in site_units if name.endswith(".service")),
        places=[volume.place for volume in site.volumes],
        ports=sorted(single.listening(active).intersection(addresses.MAIL_PORTS)),
        mirrors=drbd_resources,
        has_watchdog=is_on(running, "have-watchdog") or any(map(watchdog.settings, pair.nodes)),
    )


def _started_units(
    pair: Pair, enabled_resources: Sequence[Resource], product_resources: Sequence[str]
) -> list[str]:
    """Return the units that the cluster starts on the active node."""
    names = pair.active.call(_recorded_units, resources=product_resources)
    names += [unit.name for unit in pair.site.contents.units]
    for resource in enabled_resources:
        if resource.standard == "systemd":
            names.append(resource.type if "." in resource.type else f"{resource.type}.service")
    if INSTANCE in names:
        names.append(PLAIN)
    return list(dict.fromkeys(names))


def _find_backing_disks(
    pair: Pair, enabled_resources: Sequence[Resource], drbd_resources: Sequence[str]
) -> dict[str, str]:
    """Return the active node's backing disk for each mounted DRBD device. Raises errors.Failed.

    DRBD stores its metadata after the file system, so the backing disk can be mounted directly.
    """
    if not drbd_resources:
        return {}
    volumes = {}
    for resource in enabled_resources:
        if resource.agent == FILESYSTEM:
            device = resource.value("device")
            if volume := disks.drbd_volume(pair.active, device):
                volumes[device] = volume
    for name in drbd_resources:
        if name not in (volume.resource for volume in volumes.values()):
            raise errors.Failed(
                f"the cluster does not mount a device of the DRBD resource "
                f"'{name}' directly; nothing was changed",
                remedy=MANUAL_REMEDY,
            )
        for node in pair.nodes:
            if not node.exists(single.resource_file(name)):
                raise errors.Failed(
                    f"{single.resource_file(name)} does not exist on {node.name}; nothing was "
                    "changed",
                    remedy=f"move the DRBD resource '{name}' into that file",
                )
    single.require_good_copy(pair.active, drbd_resources)
    return {device: volume.disk for device, volume in volumes.items()}


@remote
def _recorded_units(machine: Machine, resources: list[str]) -> list[str]:
    """Return the units that these resources have started on this node."""
    names = []
    for resource in resources:
        if group := records.read(machine, resource):
            names += [service.unit for service in group.services if service.unit]
    return names


@remote
def _guarded_units(machine: Machine) -> list[str]:
    """Return the units that have a guard on this node."""
    directories = fnmatch.filter(machine.files.names(guards.DIRECTORY), "*.d")
    names = [directory.removesuffix(".d") for directory in directories]
    return [name for name in names if machine.files.exists(guards.path_of(name))]


@remote
def _mounted_below(machine: Machine, directory: str) -> list[str]:
    return [mount.mount_point for mount in mounts.mounts(machine).below(directory)]


def _script(pair: Pair, enabled_resources: Sequence[Resource], backing: Mapping[str, str]) -> str:
    """Return the script that mounts what the cluster has mounted, and adds its addresses."""
    start: list[str] = []
    stop: list[str] = []
    for start_command, stop_command in (
        *_port_commands(pair.active),
        *_mount_commands(pair, enabled_resources, backing),
        *_address_commands(pair, enabled_resources),
    ):
        start.append(f"    {shlex.join(start_command)}\n")
        if stop_command:
            stop.insert(0, f"    {shlex.join(stop_command)} || :\n")
    return (
        f"{single.FUNCTIONS}\n{ADDRESS_FUNCTIONS}\ncase $1 in\nstart)\n{''.join(start)}    ;;\n"
        f"stop)\n{''.join(stop)}    ;;\nesac\n"
    )


def _port_commands(active: Node) -> Iterator[tuple[list[str], list[str]]]:
    """Yield the command that closes the ports which the node closes now."""
    if not active.exists(closed_ports.FILE) or not active.call(_closed_ports):
        return
    try:
        table = active.run(["nft", "--stateless", "list", "table", *closed_ports.TABLE.split()])
    except CommandFailed:
        raise errors.Failed(
            f"{closed_ports.FILE} is not in effect on {active.name}; nothing was changed",
            remedy="run 'mailha setup --load-ports' there",
        ) from None
    yield ["nft", closed_ports.DELETE + table], []


@remote
def _closed_ports(machine: Machine) -> list[int]:
    return sorted(closed_ports.listed(machine, 4) | closed_ports.listed(machine, 6))


def _mount_commands(
    pair: Pair, enabled_resources: Sequence[Resource], backing: Mapping[str, str]
) -> Iterator[tuple[list[str], list[str]]]:
    """Yield the mount and unmount commands for each mount, disks first."""
    binds = []
    for resource in enabled_resources:
        if resource.agent == FILESYSTEM:
            device, place, options = map(resource.value, ("device", "directory", "options"))
            if "bind" in options.split(","):
                binds.append(("directory", device, place))
            else:
                kind = resource.value("fstype") or "auto"
                mount = ["disk", backing.get(device, device), place, kind, options or "defaults"]
                yield mount, ["umount", "--recursive", place]
    binds += [("directory", source, place) for place, source in pair.site.contents.mounts.items()]
    for resource in filter(POSTFIX.runs, enabled_resources):
        queue = pair.active.run(["postconf", "-h", "queue_directory"])
        binds.append(("queue", resource.value("queue_dir"), queue))
    for shell_function, source, place in binds:
        mount = [shell_function, source, place, *_local_paths(pair, source, place)]
        yield mount, ["umount", "--recursive", place]
        if options := pair.site.contents.mount_options.get(place, ""):
            yield [*REMOUNT, options, place], []


def _local_paths(pair: Pair, source: str, place: str) -> list[str]:
    """Return the relative paths below a bind mount that stay on the machine."""
    mounted = pair.active.call(_mounted_below, directory=source)
    paths = {path[len(source) + 1 :] for path in mounted}
    for path in pair.site.contents.machine:
        if mounts.is_below(path, place):
            paths.add(path.removeprefix(f"{place}/"))
    return sorted(paths)


def _address_commands(
    pair: Pair, enabled_resources: Sequence[Resource]
) -> Iterator[tuple[list[str], list[str]]]:
    """Yield the commands that add and remove each floating address, as it is configured now."""
    for resource in enabled_resources:
        if is_address(resource):
            ip = ip_of(resource)
            own = pair.active.addresses(to=ip)
            if not own:
                raise errors.Failed(
                    f"{pair.active.name} does not have the address {ip}; nothing was changed",
                    remedy="'mailha check' shows why",
                )
            cidr = own[0].with_prefix
            card = own[0].interface
            yield ["address", cidr, card], ["ip", "address", "delete", cidr, "dev", card]
    if engine.is_mail_server(pair.site.contents):
        yield pair.active.call(docker.source_commands, listed=pair.site.contents.to_json())


def guard_steps(pair: Pair) -> list[Step]:
    """Return the steps that keep the site's units from starting on the standby.

    They install any missing guards (systemd drop-ins), and must run while the cluster still exists.
    """
    products = list(in_cluster(Cluster(pair.active).configuration()))
    guarding: list[Step] = []
    if pair.site.contents.group:
        guarding.append(units.GuardStandby(pair))
    guarding.append(cluster.GuardProducts(pair.standby, products))
    # The administrator may remove the guards later, or the package with them.
    names = sorted({*pair.site.contents.guarded, *pair.active.call(_guarded_units)})
    if names:
        guarding.append(DisableUnits(pair.standby, names, "the site's services and jobs"))
    return guarding


def steps(nodes: Sequence[Node], planned: SingleMachine) -> list[Step]:
    """Return the steps of the undo.

    nodes: both machines, with this one first.
    """
    active, standby = sorted(nodes, key=lambda node: node.name != planned.node)
    undoing: list[Step] = []
    if planned.mirrors:
        undoing.append(single.VerifyCopy(active, standby, planned))
    undoing += [single.StopTimer(standby), single.StopTimer(active)]
    if planned.has_watchdog:
        # Keep Corosync running on the standby until the active node has left. Without the standby's
        # vote, the active node would reset itself if the witness were unreachable.
        undoing.append(watchdog.StopPacemaker(standby))
        undoing += [single.LeaveCluster(active, planned), single.LeaveCluster(standby, planned)]
    else:
        undoing += [single.LeaveCluster(standby, planned), single.LeaveCluster(active, planned)]
    for node in (active, standby):
        undoing += [single.RemoveMirror(node, name) for name in planned.mirrors]
    undoing += [single.WriteSiteUnit(active, planned), single.StartSite(active, planned)]
    undoing.append(FinishUndo(nodes))
    return undoing


class FinishUndo(Step):
    """Remove the pair's remaining files and keys.

    nodes: both machines, with this one first.
    """

    title = "remove the site list, and the keys of both machines"

    def __init__(self, nodes: Sequence[Node]) -> None:
        super().__init__(nodes[0])
        self._nodes = nodes

    def done(self) -> bool:
        """Return False: this step removes RECORD, so no later run can find it done."""
        return False

    def apply(self) -> None:
        """Remove the files, first on the other machine and then on this one."""
        for node, other in zip(self._nodes[::-1], self._nodes):
            # An interrupted run may have removed the pairing already.
            node.attempt(["mailha", "sync", "pair", other.name, "--remove"])
            node.remove(contents.FILE, f"{DIRECTORY}/answers", RECORD)
        remove_keys(self._nodes)
