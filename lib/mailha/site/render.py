# SPDX-License-Identifier: GPL-2.0-or-later
"""The cluster's configuration for a site, as XML.

It matches the configurations in examples/, which give the reason for each value. The result is
always a patch: `cibadmin --modify` merges it, and leaves the rest of the CIB unchanged.
"""

from __future__ import annotations

import re
from typing import Any, Mapping, Sequence

from mailha.agent.loading import FENCE_AGENTS
from mailha.cluster import watchdog
from mailha.cluster.cib import Cib, CibNode, Resource, all_resources
from mailha.cluster.devices import configured_devices, devices, levels
from mailha.cluster.guard import AGENT as FENCING_GUARD
from mailha.common import errors
from mailha.products.product import Primitive, Volume, operations
from mailha.services.contents import JOBS, MOUNTS_AGENT, SERVICES, SERVICES_AGENT, Contents
from mailha.site import mounts_agent, services_agent
from mailha.site.devices import FencingDevice
from mailha.site.model import ALERT, ALERT_PROGRAM, DISK, PING, SBD, SYNC, WITNESS, Site

try:
    from lxml import etree
except ImportError:     # only setup needs lxml, and Patch() reports that it is missing
    etree = None

SCHEMAS = "/usr/share/pacemaker"

GUARD = "ocf:mailha:fencing-guard"

PROPERTIES = {"stonith-enabled": "true", "stonith-timeout": "120s"}
PRIORITY_DELAY = {"priority-fencing-delay": "8s"}
"""Decides which node wins if both are running but have lost contact.

It is not needed with mailha's fence agents. They use race_delay instead, which skips the wait if
the other node has no power.
"""
DEFAULTS = {"resource-stickiness": "200", "migration-threshold": "3", "failure-timeout": "10min",
            "multiple-active": "stop_unexpected"}
CLONE = {"promotable": "true", "promoted-max": "1", "promoted-node-max": "1", "clone-max": "2",
         "clone-node-max": "1", "notify": "true", "interleave": "true"}
"""Clone settings that make exactly one side of the DRBD mirror primary."""

LAST_RESORT = "9"
"""The level of the watchdog in the fencing topology."""

FIRST_LEVEL = "before_watchdog_"
"""The id prefix of a fencing level that exists only to put a device before the watchdog."""

RETRIES = "pcmk_reboot_retries"

_OPERATION_ATTRIBUTES = ("interval", "timeout", "role", "on-fail")


class Patch:
    """Resources, constraints and options to be added to a CIB. Raises errors.Failed without lxml.

    old: True for Pacemaker 2.0, which uses different role names and has no "critical" attribute.
    """

    def __init__(self, *, old: bool) -> None:
        if etree is None:
            raise errors.Failed("the Python module lxml is missing",
                                remedy="install python3-lxml on both machines")
        self.old = old
        self.promoted = "Master" if old else "Promoted"
        self.root = etree.Element("configuration")

    def __str__(self) -> str:
        return str(etree.tostring(self.root, encoding="unicode", pretty_print=True))

    def agents(self) -> list[str]:
        """Return the agents of the resources."""
        return [":".join(filter(None, map(element.get, ("class", "provider", "type"))))
                for element in self.root.iter("primitive")]

    def resources(self) -> list[str]:
        """Return the names of the resources."""
        return [element.get("id") for element in self.root.iter("primitive")]

    def parts(self) -> list[str]:
        """Return the ids of the resources, constraints and sets of options."""
        return [element.get("id") for section in self.root for element in section]

    def add(self, parent: Any, tag: str, identifier: str, **attributes: str) -> Any:
        """Add an element to another one, or to the section with that name."""
        if isinstance(parent, str):
            section = self.root.find(parent)
            parent = etree.SubElement(self.root, parent) if section is None else section
        named = {name.replace("_", "-").rstrip("-"): value for name, value in attributes.items()}
        return etree.SubElement(parent, tag, {"id": identifier, **named})

    def pairs(self, parent: Any, tag: str, values: Mapping[str, str], identifier: str = "") -> None:
        """Add a set of attributes, unless it is empty."""
        if values:
            identifier = identifier or f"{parent.get('id')}-{tag}"
            element = self.add(parent, tag, identifier)
            for name, value in values.items():
                self.add(element, "nvpair", f"{identifier}-{name}", name=name, value=value)

    def primitive(self, resource: Primitive, parent: Any = "resources") -> None:
        """Add a resource."""
        standard, *provider, kind = resource.agent.split(":")
        element = self.add(parent, "primitive", resource.name, class_=standard,
                           **({"provider": provider[0]} if provider else {}), type=kind)
        self.pairs(element, "instance_attributes", resource.parameters)
        self.pairs(element, "meta_attributes", resource.meta)
        listing = etree.SubElement(element, "operations")
        for words in resource.operations:
            name, *settings = words.split()
            values = {"interval": "0s", **dict(word.split("=") for word in settings)}
            if self.old and "role" in values:
                values["role"] = "Master" if values["role"] == "Promoted" else "Slave"
            operation = self.add(listing, "op", f"{resource.name}-{name}-{values['interval']}",
                                 name=name, **{key: values.pop(key) for key in _OPERATION_ATTRIBUTES
                                               if key in values})
            self.pairs(operation, "instance_attributes", values)

    def companion(self, resource: Primitive) -> None:
        """Add a resource whose failures never cause a failover."""
        meta = {**({} if self.old else {"critical": "false"}), "migration-threshold": "INFINITY",
                "failure-timeout": "2min"}
        self.primitive(Primitive(resource.name, resource.agent, resource.operations,
                                 resource.parameters, meta))

    def colocate(self, resource: str, target: str, score: str = "INFINITY", **roles: str) -> None:
        """Run a resource only on the node of the target."""
        self.add("constraints", "rsc_colocation", f"{resource}_with_{target}", score=score,
                 rsc=resource, with_rsc=target, **roles)

    def order(self, first: str, then: str, kind: str = "Mandatory", **actions: str) -> None:
        """Start a resource after another one. With "Optional" they are restarted independently."""
        self.add("constraints", "rsc_order", f"{then}_after_{first}", kind=kind, first=first,
                 then=then, **actions)

    def follow(self, resource: str, target: str) -> None:
        """Run a resource on the node of the target, and only while the target is running."""
        self.colocate(resource, target)
        self.order(target, resource)


# The resources that every site has

def disk(volume: Volume) -> Primitive:
    """Return the resource that mounts a mail disk."""
    return Primitive(volume.resource, "ocf:heartbeat:Filesystem",
                     ["start timeout=60s", "stop timeout=60s", "monitor interval=20s timeout=40s"],
                     {"device": volume.device, "directory": volume.place, "fstype": "ext4",
                      "options": "noatime"})


def mounts(listed: Contents) -> Primitive:
    """Return the resource that mounts the directories of the site."""
    return Primitive(listed.resource("mounts"), MOUNTS_AGENT, operations(mounts_agent.AGENT))


def part(listed: Contents, name: str) -> Primitive:
    """Return the site-services resource for one part of the site's units, such as its jobs."""
    # The mail server comes after the services in the group, so Pacemaker would restart it with
    # them. Their monitor restarts a dead service itself, so Pacemaker can ignore any failure of
    # that monitor, even a timeout.
    return Primitive(listed.resource(name), SERVICES_AGENT, [
        f"{words} on-fail=ignore" if name == SERVICES and words.startswith("monitor") else words
        for words in operations(services_agent.AGENT)], {"part": name})


def start_order(site: Site) -> list[Primitive]:
    """Return the resources that the site needs to serve clients, in start order."""
    resources = [*map(disk, site.volumes), mounts(site.contents)]
    resources += [address.resource for address in site.addresses if address.is_required]
    if site.database:
        resources.append(site.database)
    resources += [part(site.contents, SERVICES), *site.server]
    if site.mta:
        resources.append(site.mta)
    return resources


# Whole configurations

def new_pair(site: Site, *, old: bool) -> Patch:
    """Return the configuration of a cluster that has no resources yet."""
    patch, group = Patch(old=old), site.contents.group
    has_race_delay = all(device.agent in FENCE_AGENTS for node_devices in site.fencing.values()
                         for device in node_devices)
    patch.pairs("crm_config", "cluster_property_set",
                {**PROPERTIES, **({} if has_race_delay else PRIORITY_DELAY),
                 **_watchdog_properties(site, is_only_fencing=not site.fencing)},
                "cib-bootstrap-options")
    for node in (site.active, site.standby):
        delay = {"race_delay": "8s"} if has_race_delay else \
            {} if node == site.active else {"pcmk_delay_base": "3s"}
        node_devices = site.fencing.get(node, [])
        is_first_level = bool(site.watchdog) and len(node_devices) == 1
        _add_fencing(patch, node, node_devices,
                     {**delay, **({RETRIES: "1"} if is_first_level else {})})
        if site.watchdog:
            _add_watchdog(patch, site, node, [f"fence_{node}"] * is_first_level,
                          is_only_fencing=not node_devices)
    members = patch.add("resources", "group", group)
    patch.primitive(_fencing_guard(group), members)
    outside_group = [site.mta, None if site.needs_database else site.database]
    for resource in start_order(site):
        if resource not in outside_group:
            patch.primitive(resource, members)
    patch.add("constraints", "rsc_location", f"{group}_prefers_{site.active}", rsc=group,
              score="50", node=site.active)
    if site.database and not site.needs_database:
        add_database(patch, site)
    if site.mta:
        add_mta(patch, site)
    _add_jobs(patch, site)
    if site.mirror:
        _add_mirror(patch, group, site.mirror)
    _add_sync(patch, site)
    if site.gateway:
        _add_ping(patch, group, site.gateway)
    if site.recipient:
        add_alert(patch, site, site.recipient)
    patch.pairs("rsc_defaults", "meta_attributes", DEFAULTS, "rsc-options")
    return patch


def conversion_patch(site: Site, *, old: bool) -> Patch:
    """Return the patch that converts a pair in which only the mail services move so far.

    Afterwards the whole site moves. All new resources are outside the group, because a new member
    would restart the members after it.
    """
    patch = Patch(old=old)
    directories, services = mounts(site.contents), part(site.contents, SERVICES)
    patch.primitive(directories)
    for volume in site.volumes:
        patch.follow(directories.name, volume.resource)
    patch.companion(services)
    patch.follow(services.name, directories.name)
    if not site.address_last:
        patch.order(site.address.name, services.name, "Optional")
    if site.database:
        patch.order(site.database.name, services.name, "Optional")
    for resource in filter(None, [site.server[-1], site.mta]):
        patch.order(services.name, resource.name, "Optional")
    _add_jobs(patch, site)
    return patch


def mount_constraints(site: Site, *, old: bool) -> Patch:
    """Return the constraints that start the mail services of a converted pair after the mounts.

    They are applied after conversion(). If they were added before the mounts have started, they
    would restart the mail services.
    """
    patch = Patch(old=old)
    for resource in filter(None, [site.database, site.server[-1], site.mta]):
        patch.order(site.contents.resource("mounts"), resource.name)
    return patch


def with_watchdog(site: Site, running: Cib, *, old: bool) -> Patch:
    """Return the patch that enables watchdog fencing in a running pair.

    site: the site with the new watchdog settings.
    """
    patch = Patch(old=old)
    patch.pairs("crm_config", "cluster_property_set",
                _watchdog_properties(site, is_only_fencing=not any(
                    power_devices(running, node) for node in running.members())),
                "cib-bootstrap-options")
    devices_without_level = {node: [] if levels(running, node) else power_devices(running, node)
                             for node in running.members()}
    for node, names in devices_without_level.items():
        _add_watchdog(patch, site, node.name, names,
                      is_only_fencing=not power_devices(running, node))
    for name in sorted({name for names in devices_without_level.values() for name in names}):
        set_parameters(patch, running, name, {RETRIES: "1"})
    for resource in all_resources(running):
        if resource.agent == GUARD:
            _lengthen_start(patch, running, resource)
    return patch


def power_devices(running: Cib, node: CibNode) -> list[str]:
    """Return the fencing devices of a node that need no watchdog."""
    by_name = devices(running)
    return sorted(name for name in configured_devices(running, node) if by_name[name].agent != SBD)


def _watchdog_properties(site: Site, *, is_only_fencing: bool) -> dict[str, str]:
    if site.watchdog == DISK:
        return {"fence-reaction": watchdog.PROPERTIES["fence-reaction"],
                **(PRIORITY_DELAY if is_only_fencing else {})}
    return watchdog.PROPERTIES if site.watchdog == WITNESS else {}


def _add_watchdog(patch: Patch, site: Site, node: str, devices_without_level: Sequence[str], *,
                  is_only_fencing: bool) -> None:
    """Add the watchdog of one node.

    devices_without_level: the node's other devices that have no fencing level yet.
    is_only_fencing: True if the node has no other fencing device.
    """
    watchdog_device = watchdog.LEVEL
    if site.watchdog == DISK:
        watchdog_device = f"sbd_{node}"
        # Without a delay, both sides of a network split would reset each other.
        delay = {"pcmk_delay_base": "3s"} if node == max(site.nodes) else {}
        _add_device(patch, watchdog_device, SBD,
                    {"devices": site.sbd_disk, "pcmk_host_list": node, **delay})
    for index, name in enumerate(devices_without_level, 1):
        patch.add("fencing-topology", "fencing-level", f"{FIRST_LEVEL}{node}_{index}", target=node,
                  index=str(index), devices=name)
    if not is_only_fencing:
        patch.add("fencing-topology", "fencing-level", f"watchdog_{node}", target=node,
                  index=LAST_RESORT, devices=watchdog_device)


def _lengthen_start(patch: Patch, running: Cib, guard: Resource) -> None:
    """Raise the start timeout of a fencing-guard resource, so it can wait for a rejoining node.

    This change restarts nothing.
    """
    start: Mapping[str, str] = next((operation.attrib for operation in guard.operations()
                                     if operation.get("name") == "start"), {})
    patch.add(etree.SubElement(_add_existing_resource(patch, running, guard), "operations"), "op",
              start.get("id", f"{guard.identifier}-start-0s"), name="start",
              interval=start.get("interval", "0s"), timeout=f"{watchdog.GUARD_START_TIMEOUT}s")


def _add_existing_resource(patch: Patch, running: Cib, resource: Resource) -> Any:
    """Add an empty element for an existing resource, inside its group or clone."""
    parent: Any = "resources"
    for identifier in (*resource.containers, resource.identifier):
        element = running.by_id(identifier)
        assert element is not None
        parent = patch.add(parent, element.tag, identifier)
    return parent


def add_alert(patch: Patch, site: Site, recipient: str) -> None:
    """Add the email alerts."""
    alert = patch.add("alerts", "alert", ALERT, path=ALERT_PROGRAM)
    patch.pairs(alert, "instance_attributes", {"service": site.server[-1].name})
    patch.add(alert, "recipient", f"{ALERT}-recipient-1", value=recipient)


def add_mta(patch: Patch, site: Site) -> None:
    """Add the MTA. It keeps accepting mail while only the mail server is restarted."""
    assert site.mta is not None
    patch.primitive(site.mta)
    patch.follow(site.mta.name, site.address.name)
    patch.order(site.server[-1].name, site.mta.name, "Optional")


def tie_address6(patch: Patch, site: Site, name: str) -> None:
    """Tie the IPv6 address to the floating address. Adding it to the group would restart mail."""
    patch.follow(name, site.address.name)
    if site.mta:
        patch.order(name, site.mta.name, "Optional")


def set_parameters(patch: Patch, running: Cib, name: str, values: Mapping[str, str]) -> None:
    """Change parameters of a resource. Raises errors.Failed if they use rules or references."""
    resource = next(resource for resource in all_resources(running) if resource.identifier == name)
    parent, element = _add_existing_resource(patch, running, resource), running.by_id(name)
    sets = element.findall("instance_attributes") if element is not None else []
    if len(sets) != 1 or any(child.tag != "nvpair" or child.get("id-ref") for child in sets[0]) \
            or sets[0].get("id-ref"):
        raise errors.Failed(f"the parameters of '{name}' have rules or references",
                            remedy="change them with crm or pcs")
    ids = {pair.get("name"): pair.get("id", "") for pair in sets[0]}
    parent = patch.add(parent, "instance_attributes", sets[0].get("id", ""))
    for key, value in values.items():
        patch.add(parent, "nvpair", ids.get(key, f"{sets[0].get('id')}-{key}"), name=key,
                  value=value)


def add_database(patch: Patch, site: Site) -> None:
    """Add a MariaDB instance that the mail server does not need, such as a webmail database."""
    assert site.database is not None
    patch.companion(site.database)
    patch.follow(site.database.name, site.contents.resource("mounts"))
    patch.order(site.database.name, site.contents.resource(SERVICES), "Optional")


def first_start(patch: Patch, site: Site, until: str) -> None:
    """Keep the site on the original node until the given time (ISO 8601).

    DNS still points to the original node. Without this constraint, Pacemaker might promote the
    other node if that node reports its DRBD disk first.
    """
    name = first_start_name(site)
    location = patch.add("constraints", "rsc_location", name,
                         rsc=f"drbd_{site.mirror}_clone" if site.mirror else site.contents.group)
    rule = patch.add(location, "rule", f"{name}-rule", score="-INFINITY", boolean_op="and",
                     **({"role": patch.promoted} if site.mirror else {}))
    patch.add(rule, "expression", f"{name}-node", attribute="#uname", operation="ne",
              value=site.active)
    patch.add(rule, "date_expression", f"{name}-date", operation="lt", end=until)


def first_start_name(site: Site) -> str:
    """Return the name of the constraint that first_start() adds."""
    return f"{site.contents.group}_begins_at_home"


def validate(document: str) -> None:
    """Raise errors.Failed unless a whole CIB is valid against the schema that it names."""
    root = etree.fromstring(document.encode())
    name = root.get("validate-with", "")
    if not re.fullmatch(r"pacemaker-[\d.]+", name):
        return      # the administrator has switched validation off
    try:
        schema = etree.RelaxNG(file=f"{SCHEMAS}/{name}.rng")
    except etree.LxmlError as error:
        raise errors.Failed(f"cannot read Pacemaker's schema {name}: {error}",
                            remedy="reinstall Pacemaker") from None
    if not schema.validate(root):
        raise errors.Failed(f"the configuration is not valid for {name}: "
                            f"{schema.error_log.last_error.message}",
                            remedy="'cibadmin --upgrade' may help; otherwise report a bug")


def _fencing_guard(name: str) -> Primitive:
    return Primitive(f"{name}_guard", GUARD, operations(FENCING_GUARD))


def _add_jobs(patch: Patch, site: Site) -> None:
    jobs = part(site.contents, JOBS)
    patch.companion(jobs)
    patch.follow(jobs.name, site.contents.resource("mounts"))
    for resource in filter(None, [part(site.contents, SERVICES), site.server[-1], site.mta]):
        patch.order(resource.name, jobs.name, "Optional")


def _add_device(patch: Patch, name: str, agent: str, parameters: dict[str, str]) -> None:
    patch.primitive(Primitive(
        name, f"stonith:{agent}", ["start timeout=60s", "monitor interval=120s timeout=60s"],
        parameters, {"migration-threshold": "INFINITY", "failure-timeout": "2min"}))


def _add_fencing(patch: Patch, node: str, node_devices: Sequence[FencingDevice],
                 first_device_parameters: Mapping[str, str]) -> None:
    """Add the fencing devices of one node.

    first_device_parameters: extra parameters for the first device, such as a fencing delay.
    """
    names = [f"fence_{node}{f'_{number + 1}' if number else ''}"
             for number in range(len(node_devices))]
    for name, device in zip(names, node_devices):
        target = {"pcmk_host_map": f"{node}:{device.plug}"} if device.plug else \
            {"pcmk_host_list": node}
        _add_device(patch, name, device.agent,
                    {**device.parameters, **target,
                     **(first_device_parameters if name == names[0] else {})})
        patch.add("constraints", "rsc_location", f"{name}_not_on_{node}", rsc=name,
                  score="-INFINITY", node=node)
    if len(names) > 1:
        # A node is off only when all its power supplies are off, so put the devices in one level.
        patch.add("fencing-topology", "fencing-level", f"fencing_{node}", target=node, index="1",
                  devices=",".join(names))


def _add_mirror(patch: Patch, group: str, resource: str) -> None:
    """Add DRBD, with a fencing-guard resource that must start before the promotion."""
    name, guard = f"drbd_{resource}_clone", _fencing_guard("drbd")
    clone = patch.add("resources", "clone", name)
    patch.pairs(clone, "meta_attributes", CLONE)
    patch.primitive(Primitive(
        f"drbd_{resource}", "ocf:linbit:drbd",
        ["start timeout=240s", "promote timeout=90s", "demote timeout=90s", "stop timeout=100s",
         "notify timeout=90s", "monitor interval=29s role=Promoted timeout=30s",
         "monitor interval=31s role=Unpromoted timeout=30s"], {"drbd_resource": resource}), clone)
    patch.primitive(guard)
    for dependent in (guard.name, group):
        patch.colocate(dependent, name, with_rsc_role=patch.promoted)
    patch.order(guard.name, name, first_action="start", then_action="promote")
    patch.order(name, group, first_action="promote", then_action="start")


def _add_sync(patch: Patch, site: Site) -> None:
    group = site.contents.group
    patch.companion(Primitive(
        site.sync, SYNC, ["start timeout=60s", "stop timeout=40s on-fail=ignore",
                          "monitor interval=30s timeout=60s"],
        {"profile": "site", "generation_dir": site.volumes[0].place}))
    # Pacemaker 2.0 has no "critical" attribute. There, an infinite score would let a failing
    # config-sync pull the group to the other node.
    patch.colocate(site.sync, group, "100" if patch.old else "INFINITY")
    patch.order(group, site.sync)
    if site.mta:
        # Start config-sync after the MTA, and stop it before. Otherwise it would prolong the time
        # in which no mail is accepted.
        patch.order(site.mta.name, site.sync, "Optional")


def _add_ping(patch: Patch, group: str, gateway: str) -> None:
    """Add the rule that moves the site away from a node that cannot reach the gateway."""
    clone = patch.add("resources", "clone", "network_clone")
    patch.pairs(clone, "meta_attributes", {"interleave": "true"})
    patch.primitive(Primitive(
        "network", PING, ["start timeout=60s", "stop timeout=20s on-fail=ignore",
                          "monitor interval=10s timeout=60s"],
        {"host_list": gateway, "attempts": "2", "timeout": "2", "dampen": "20s"}), clone)
    name = f"{group}_reachable"
    rule = patch.add(patch.add("constraints", "rsc_location", name, rsc=group), "rule",
                     f"{name}-rule", score="10000", boolean_op="or")
    patch.add(rule, "expression", f"{name}-unknown", attribute="pingd", operation="not_defined")
    patch.add(rule, "expression", f"{name}-reached", attribute="pingd", operation="gt", value="0")
