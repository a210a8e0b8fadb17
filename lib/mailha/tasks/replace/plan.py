# SPDX-License-Identifier: GPL-2.0-or-later
"""Replace a node with a freshly installed machine: the checks and the steps.

The node is out of service from the first step until the new machine is fully set up. Until then,
the plan is saved in the file RECORD, so that a later run can resume it.
"""

from __future__ import annotations

import os
from dataclasses import replace
from typing import Callable, NamedTuple, Sequence

from mailha.check.cluster import is_on
from mailha.cluster import pacemaker, quorum
from mailha.cluster.cib import Cib, all_resources
from mailha.cluster.device_parameters import secret_names
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node, local
from mailha.pair.resolver import resolve
from mailha.products import programs
from mailha.products.catalog import in_cluster
from mailha.services import guards
from mailha.site.hardware.devices import FencingDevice
from mailha.site.inventory import survey
from mailha.site.inventory.inventory import Inventory
from mailha.site.model import model
from mailha.site.model.model import Pair, Site
from mailha.site.records.replacement import Replacement, unfinished_replacement
from mailha.status.gather import View
from mailha.steps import (
    cluster,
    config_sync,
    corosync,
    disk,
    drbd,
    fencing,
    fencing_changes,
    local_mail,
    luns,
    private_ports,
    proofs,
    queue_mounts,
    watch_timer,
)
from mailha.steps.roles import QUERY_TIMEOUT, SetService
from mailha.steps.standby import standby_steps
from mailha.steps.step import Step
from mailha.steps.switchover import WaitForSync
from mailha.steps.watchdog import MODULES, needs_softdog, require_usable
from mailha.steps.watchdog_config import NONE, read_config, require_not_pausable
from mailha.tasks import preflight
from mailha.tasks.extension import plan_extension
from mailha.tasks.replace import watchdog
from mailha.tasks.replace.steps import (
    CopyMailhaFiles,
    CopySite,
    CreateEmptyCopy,
    FinishReplacement,
    JoinCorosync,
    PutInService,
    RequireConfiguration,
    RevokeSecrets,
    VerifyNewFencing,
    WaitForNode,
    backing_sizes,
    require_spare_disk,
)

MANUAL_REMEDY = "follow the runbook 'Replacing a node' in /usr/share/doc/mailha/docs/runbooks.md"

CRON_FILES = ("/etc/cron*", "/etc/anacrontab", "/var/spool/cron*")
"""The cron files, which are not copied in a pair that does not move its whole site.

In such a pair cron runs on both nodes, so a copied job would run twice.
"""

Confirm = Callable[[str, str], None]
"""Called with a warning and a word. Raises errors.Failed unless the administrator types the
word."""


class NewPair(NamedTuple):
    """The surviving node and the new machine.

    is_whole: True if the whole site moves with the mail.
    """

    pair: Pair
    inventory: Inventory
    is_whole: bool


def require_possible(machine: Machine, view: View, node: str) -> Site:
    """Return the site. Raises errors.Failed if this node cannot add a new machine."""
    situation, here = view.situation, view.situation.here
    if node == here:
        raise errors.Failed(f"{node} is this node", remedy="run the command on the remaining node")
    if node in situation.status.online and not unfinished_replacement(machine):
        raise errors.Failed(
            f"{node} is online",
            remedy=f"run 'mailha maintenance on {node}', shut it down, and install "
            "the new machine with its name and addresses; to replace only a disk below DRBD, "
            "add --disk",
        )
    if view.service.has_buddies:
        raise errors.Failed(
            "nothing was changed, because this cluster has several mail servers",
            remedy=MANUAL_REMEDY,
        )
    if view.active != here:
        raise errors.Failed(
            f"{here} is not the active node",
            remedy=f"power off the new {node}, and run 'mailha takeover' first; "
            "'mailha status' shows the details",
        )
    _require_known_values(view.situation.cib, node)
    site = model.read(local(machine))
    if reason := _why_unsupported(local(machine), view, site, node):
        raise errors.Failed(
            f"nothing was changed, because this cluster {reason}", remedy=MANUAL_REMEDY
        )
    return site


def _require_known_values(cib: Cib, node: str) -> None:
    """Raise errors.Failed if the new machine would lack secrets, or cannot be tested."""
    for resource in all_resources(cib.on("")):
        if secret_names(cib, resource):
            raise errors.Failed(
                f"nothing was changed, because '{resource.identifier}' has a value in cibsecret",
                remedy=f"{MANUAL_REMEDY}, and run 'cibsecret sync' here before Pacemaker starts "
                f"on {node}",
            )
    if reason := fencing_changes.why_untestable(cib):
        raise errors.Failed(f"nothing was changed, because {reason}", remedy=MANUAL_REMEDY)


def _why_unsupported(here: Node, view: View, site: Site, node: str) -> str:
    """Return why a node of this cluster must be replaced by hand, or ""."""
    situation, configured = view.situation, read_config(here)
    if not site.sync:
        return "has no config-sync"
    if is_on(situation.cib, "have-watchdog") and configured.kind == NONE:
        return "has a watchdog that setup has not configured"
    if quorum.parse_partial(situation.corosync).device_votes and not configured.witness:
        return "has a quorum device that setup has not configured"
    if node not in site.fencing and (site.fencing or not site.watchdog):
        return f"has no fencing device that fences only {node}"
    if site.mirror and (site.mirror != drbd.NAME or node not in site.backing):
        return f"has a DRBD resource other than {drbd.FILE}"
    return ""


def is_old_machine_off(machine: Machine, view: View, node: str) -> bool:
    """Return True if the old machine was fenced, shut down, or confirmed to be off."""
    # A node that is online is already the new machine, in a resumed replacement.
    if node in view.situation.status.online:
        return True
    if node in view.situation.status.lost:
        return False
    return pacemaker.node_states(machine, QUERY_TIMEOUT).get(node.lower()) == pacemaker.OFF


def corosync_addresses(view: View, node: str) -> list[str]:
    """Return a node's addresses from the Corosync configuration."""
    addresses = []
    for entry in quorum.settings(view.situation.corosync)[1]:
        if node in (entry.get("name"), entry.get("ring0_addr")):
            addresses += quorum.addresses_of(entry)
    return addresses or [node]


def pair_with(site: Site, here: Node, new: Node) -> NewPair:
    """Return the pair, including everything that the new machine will get. Raises errors.Failed."""
    pair = Pair(site, here, new)
    extension = plan_extension(pair)
    if not extension.converts:
        return NewPair(pair, extension.survey.inventory, True)
    # In this pair without a site list, only the services with a cluster resource move. The
    # Contents below only select what to copy to the new machine, and are not saved.
    contents = extension.pair.site.contents
    contents = contents._replace(
        units=(),
        mounts={},
        guarded=here.call(_guarded_units),
        excluded=[*contents.excluded, *CRON_FILES],
    )
    return NewPair(
        pair._replace(site=replace(site, contents=contents)), extension.survey.inventory, False
    )


@remote
def _guarded_units(machine: Machine) -> dict[str, str]:
    """Return the owning resource of each guarded unit."""
    owners = {}
    for name in machine.files.names(guards.DIRECTORY):
        unit = name.removesuffix(".d")
        if unit != name and (owner := guards.owner(machine, unit)):
            owners[unit] = owner
    return owners


def require_fresh(view: View, site: Site, nodes: Sequence[Node], *, is_resumed: bool) -> None:
    """Raise errors.Failed unless the new machine is suitable.

    nodes: this node and the new machine, in that order.
    """
    here, new = nodes
    if (name := new.run(["hostname", "-s"])) != new.name:
        raise errors.Failed(
            f"the machine at {new.address} is named {name}, not {new.name}",
            remedy=f"if it is the new machine: hostnamectl set-hostname {new.name}",
        )
    preflight.require_tools(nodes)
    preflight.require_not_isolated(nodes)
    if not is_resumed and corosync.has_resources(new):
        raise errors.Failed(
            f"{new.name} has a cluster configuration, so it is not freshly installed",
            remedy="if it is the old machine, run 'systemctl start corosync pacemaker' on it",
        )
    for link in corosync_addresses(view, site.standby):
        addresses = resolve(here, link)
        if not addresses or not new.addresses(to=addresses[0]):
            raise errors.Failed(
                f"{new.name} does not have {link}, its address in {corosync.FILE}",
                remedy="give the new machine all addresses of the old one",
            )
    if site.mirror:
        drbd.require_drbd(nodes)
    cluster.require_agents(
        [new], [resource.agent for resource in all_resources(view.situation.cib)]
    )


def require_shared_disks(view: View, pair: Pair) -> None:
    """Raise errors.Failed unless the new machine sees each shared disk. Changes nothing."""
    # Skip the check if the cluster activates LVM volumes, because those have no device on the
    # standby.
    if any("lvm" in resource.type.lower() for resource in all_resources(view.situation.cib)):
        return
    for volume in pair.site.volumes:
        if not volume.device:
            raise errors.Failed(
                f"the device of '{volume.resource}' depends on a rule, so it is unknown whether "
                f"{pair.standby.name} has the mail disk",
                remedy="give the disk the same name on both nodes",
            )
    for device in (volume.device for volume in pair.site.volumes):
        uuid = _file_system_uuid(pair.active, device)
        if not uuid:
            continue
        disk.require_free([pair.standby], device)
        if _file_system_uuid(pair.standby, device) != uuid:
            raise errors.Failed(
                f"{device} on {pair.standby.name} is not the mail disk",
                remedy="give the mail disk this name on the new machine, as "
                f"/etc/multipath.conf or iSCSI do on {pair.active.name}",
            )
        luns.require_usable([pair.standby], device)


def _file_system_uuid(node: Node, device: str) -> str:
    # blkid exits with 2 if it finds no signature, and with 8 if it finds several.
    return node.run(["blkid", "-p", "-s", "UUID", "-o", "value", device], accept=(0, 2, 8))


def choose_disks(
    pair: Pair, requested_disks: Sequence[str], confirm: Confirm
) -> tuple[list[str], list[str]]:
    """Return the new machine's disks for DRBD: the given ones, or else those of the old machine.

    The second list identifies the contents that were given up; see mailha.steps.proofs.
    Changes nothing. Raises errors.Failed.
    """
    new, sizes = pair.standby, backing_sizes(pair)
    chosen = list(requested_disks) or [
        device.split("/")[2] if os.path.basename(device) == disk.VOLUME else device
        for device in pair.site.backing[pair.site.standby]
    ]
    if len(set(chosen)) != len(sizes):
        raise errors.Failed(
            f"DRBD mirrors {len(sizes)} disks", remedy="specify --disk once for each"
        )
    if drbd.has_metadata(new, [disk.device(answer) for answer in chosen]):
        return chosen, []
    given_up = []
    for answer, size in zip(chosen, sizes):
        given_up += check_disk(pair, answer, size, confirm)
    return chosen, given_up


def check_disk(pair: Pair, answer: str, size: int, confirm: Confirm) -> list[str]:
    """Raise errors.Failed unless a disk of the standby can hold a copy of `size` bytes.

    Return the contents that were given up; see mailha.steps.proofs. Changes nothing.
    """
    new, device = pair.standby, disk.device(answer)
    if not disk.exists(new, device) and answer not in disk.volume_groups(new):
        free = "; ".join(
            f"{name} ({description})" for name, description in disk.free_disks(new).items()
        )
        raise errors.Failed(
            f"{new.name} has no disk or volume group {answer}",
            remedy=f"specify a disk of {size >> 20} MiB with --disk; available: {free or 'none'}",
        )
    if (room := disk.capacity(new, answer)) < size:
        raise errors.Failed(
            f"{answer} on {new.name} has {room >> 20} MiB, but the mail needs {size >> 20} MiB",
            remedy="specify a larger disk with --disk",
        )
    if not disk.exists(new, device):
        return []
    require_spare_disk(pair, device)
    content = disk.describe_contents(new, device, "", disk.SCAN_SECONDS)
    if not content or disk.may_erase(new, device):
        return []
    given_up = proofs.disk_contents(new, device)
    confirm(
        f"{device} on {new.name} holds {content}, and all of it would be lost. If it has mail "
        f"that {pair.active.name} lacks, save that first",
        device,
    )
    return [given_up]


def choose_fencing(pair: Pair, address: str, plug: str, confirm: Confirm) -> dict[str, str]:
    """Return the new parameters of the node's fencing device. Raises errors.Failed.

    This only queries the power state. It rules out a wrong address first, because the later fencing
    test could otherwise power off the active node.
    """
    site, name = pair.site, pair.site.standby
    if not site.fencing:
        if address or plug:
            raise errors.Failed(
                "only the watchdog fences this pair", remedy="omit --bmc and --plug"
            )
        return {}
    devices, active_devices = site.fencing[name], site.fencing.get(site.active, [])
    values = {}
    if address:
        values["ip"] = address
    if plug:
        values["pcmk_host_map"] = f"{name}:{plug}"
    if (values and len(devices) > 1) or (plug and not devices[0].plug):
        raise errors.Failed(
            f"the fencing of {name} ({fencing.place(devices)}) cannot be changed "
            "with these options",
            remedy="change it with crm or pcs first",
        )
    for old, device in zip(devices, _with_parameters(devices, values)):
        if device.place in [active_device.place for active_device in active_devices]:
            raise errors.Failed(
                f"{device.place} powers off {site.active}, not {name}",
                remedy="correct --bmc or --plug",
            )
        try:
            learned_parameters = fencing_changes.read_power(pair.active, device, has_moved=True)
        except errors.Failed as error:
            raise errors.Failed(
                f"the fencing device {device.place} does not report {name} as on: {error.reason}",
                remedy="configure the device with the same user and password as the old one; "
                "specify a new address with --bmc, and a new outlet or virtual machine with "
                "--plug",
            ) from None
        values.update(learned_parameters)
        is_proven = not device.plug and fencing_changes.is_proven(
            pair, device, next(iter(active_devices), None)
        )
        if device.place != old.place and not is_proven:
            confirm(
                f"{device.place} responds, but mailha cannot verify that it belongs to {name}. "
                "The test powers off whichever machine it belongs to",
                plug or address,
            )
    return {key: value for key, value in values.items() if value != devices[0].parameters.get(key)}


def choose_softdog(pair: Pair, confirm: Confirm) -> bool:
    """Return True if the new machine gets softdog. Raises errors.Failed if sbd cannot run there."""
    configured, new = read_config(pair.active), pair.standby
    if configured.kind == NONE:
        return False
    require_not_pausable(pair.site, [new])
    require_usable(new)
    if configured.disk:
        watchdog.require_same_disk(pair, configured.disk)
    if needs_softdog(new) and not new.exists(MODULES):
        confirm(
            f"{new.name} has no hardware watchdog. softdog is a kernel timer, and cannot reset "
            "a machine whose kernel hangs",
            "softdog",
        )
    return needs_softdog(new)


def _with_parameters(
    devices: Sequence[FencingDevice], values: dict[str, str]
) -> list[FencingDevice]:
    """Return the devices with new parameters."""
    parameters = dict(values)
    plug = parameters.pop("pcmk_host_map", "").partition(":")[2]
    return [
        replace(device, parameters={**device.parameters, **parameters}, plug=plug or device.plug)
        for device in devices
    ]


def steps(machine: Machine, new_pair: NewPair, planned: Replacement) -> list[Step]:
    """Return the steps of the replacement."""
    pair, name = new_pair.pair, planned.node
    site, here, new = pair
    running, site_programs = Cluster(here).configuration(), programs.rows_for_site(site.contents)
    systemd_units = [
        resource.type for resource in all_resources(running) if resource.standard == "systemd"
    ]
    result: list[Step] = [
        SetService(machine, name, in_service=False),
        RevokeSecrets(pair, planned.secrets),
        *standby_steps(pair, new_pair.inventory, planned.conflicts),
        CopyMailhaFiles(pair),
        CopySite(pair, systemd_units),
        private_ports.ClosePorts(pair, is_new_standby=True),
    ]
    if programs.POSTFIX in site_programs:
        result.append(queue_mounts.CopyQueueMounts(pair))
    if local_mail.RelayLocalMail(here, pair, site_programs).done():
        result.append(local_mail.RelayLocalMail(new, pair, site_programs))
    if planned.fencing:
        result.append(
            cluster.ChangeResources(
                here,
                f"change the fencing device of {name}",
                {fencing_changes.resource_of(here, site.fencing[name][0]): planned.fencing},
            )
        )
    if site.fencing:
        result += [
            VerifyNewFencing(
                machine,
                pair,
                _with_parameters(site.fencing[name], planned.fencing),
                planned.secrets,
            ),
            fencing_changes.RetryDevices(here),
        ]
    watchdog_tests, watchdog_activation = watchdog.steps(pair, planned.softdog)
    result += watchdog_tests
    if site.mirror:
        result.append(CreateEmptyCopy(pair, planned.disks))
    result += [
        JoinCorosync(pair),
        *watchdog_activation,
        corosync.StartCluster(new),
        corosync.DelayBoot(new),
        WaitForNode(machine, name),
        cluster.GuardProducts(new, list(in_cluster(running))),
        config_sync.PairNodes(here, new),
        RequireConfiguration(pair),
        PutInService(machine, name, in_service=True),
    ]
    if watch_timer.StartTimer(here).done():
        result.append(watch_timer.StartTimer(new))
    return [*result, FinishReplacement(pair), *final_waits(machine, site, name)]


def final_waits(machine: Machine, site: Site, node: str) -> list[Step]:
    """Return the steps that remain when the new node is in service, and RECORD is gone."""
    result: list[Step] = [drbd.WaitForCopy(local(machine), node)] if site.mirror else []
    return [*result, WaitForSync(machine, site.sync)]


def conflicts(new_pair: NewPair) -> list[str]:
    """Return the new machine's units that listen on one of the site's ports."""
    return survey.conflicts(new_pair.inventory, survey.survey_node(new_pair.pair.standby).inventory)
