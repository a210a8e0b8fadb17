# SPDX-License-Identifier: GPL-2.0-or-later
"""The cluster's configuration for a site, as XML.

It matches the configurations in examples/, which give the reason for each value.
"""

from __future__ import annotations

from mailha.products.product import Primitive, Volume, operations
from mailha.services.clients import CLIENTS_AGENT, HOLD, WAKE
from mailha.services.contents import JOBS, MOUNTS_AGENT, SERVICES, SERVICES_AGENT, Contents
from mailha.site.agents import mounts_agent, services_agent
from mailha.site.docker import engine
from mailha.site.model.model import ALERT, ALERT_PROGRAM, PING, SYNC, Site
from mailha.site.render import render_fencing
from mailha.site.render.patch import Patch

DEFAULTS = {
    "resource-stickiness": "200",
    "migration-threshold": "3",
    "failure-timeout": "10min",
    "multiple-active": "stop_unexpected",
}
CLONE = {
    "promotable": "true",
    "promoted-max": "1",
    "promoted-node-max": "1",
    "clone-max": "2",
    "clone-node-max": "1",
    "notify": "true",
    "interleave": "true",
}
"""Clone settings that make exactly one side of the DRBD mirror primary."""

# The resources that every site has


def disk(volume: Volume, listed: Contents) -> Primitive:
    """Return the resource that mounts a mail disk."""
    # Courier acknowledges a message that a client stores, and never flushes it. With dirsync and
    # data=journal, the rename into the Maildir writes the message to the disk.
    is_unknown_server = not listed.server and not engine.is_mail_server(listed)
    return Primitive(
        volume.resource,
        "ocf:heartbeat:Filesystem",
        ["start timeout=60s", "stop timeout=60s", "monitor interval=20s timeout=40s"],
        {
            "device": volume.device,
            "directory": volume.place,
            "fstype": "ext4",
            "options": "noatime,dirsync" if is_unknown_server else "noatime",
        },
    )


def mounts(listed: Contents) -> Primitive:
    """Return the resource that mounts the directories of the site."""
    return Primitive(listed.resource("mounts"), MOUNTS_AGENT, operations(mounts_agent.AGENT))


def part(listed: Contents, name: str) -> Primitive:
    """Return the site-services resource for one part of the site's units, such as its jobs."""
    # The mail server comes after the services in the group, so Pacemaker would restart it with
    # them. Their monitor restarts a dead service itself, so Pacemaker can ignore any failure of
    # that monitor, even a timeout.
    return Primitive(
        listed.resource(name),
        SERVICES_AGENT,
        [
            f"{words} on-fail=ignore" if name == SERVICES and words.startswith("monitor") else words
            for words in operations(services_agent.AGENT)
        ],
        {"part": name},
    )


def start_order(site: Site) -> list[Primitive]:
    """Return the resources that the site needs to serve clients, in start order."""
    resources = [disk(volume, site.contents) for volume in site.volumes]
    resources.append(mounts(site.contents))
    resources += [address.resource for address in site.addresses if address.is_required]
    if site.database:
        resources.append(site.database)
    resources += [part(site.contents, SERVICES), *site.server]
    if site.mta:
        resources.append(site.mta)
    return resources


def optional_addresses(site: Site) -> list[Primitive]:
    """Return the addresses that no service binds. Their failure does not move the mail."""
    return [address.resource for address in site.addresses if not address.is_required]


# Whole configurations


def new_pair(site: Site, *, old: bool, runs_commands: bool = False) -> Patch:
    """Return the configuration of a cluster that has no resources yet. See also order_mta()."""
    patch, group = Patch(old=old), site.contents.group
    render_fencing.add_to_new_pair(patch, site)
    members = patch.add("resources", "group", group)
    patch.primitive(render_fencing.guard(group), members)
    outside_group = [site.mta, None if site.needs_database else site.database]
    for resource in start_order(site):
        if resource not in outside_group:
            patch.primitive(resource, members)
    patch.add(
        "constraints",
        "rsc_location",
        f"{group}_prefers_{site.active}",
        rsc=group,
        score="50",
        node=site.active,
    )
    if site.database and not site.needs_database:
        add_database(patch, site)
    if site.mta:
        add_mta(patch, site, runs_commands)
    for address in optional_addresses(site):
        patch.companion(address)
        tie_before_services(patch, site, address.name)
    _add_jobs(patch, site)
    if site.address_command:
        patch.companion(site.address_command)
        patch.follow(site.address_command.name, site.address.name)
    if site.mirror:
        _add_mirror(patch, group, site.mirror)
    _add_sync(patch, site)
    add_clients(patch, site)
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


def add_alert(patch: Patch, site: Site, recipient: str) -> None:
    """Add the email alerts."""
    alert = patch.add("alerts", "alert", ALERT, path=ALERT_PROGRAM)
    patch.pairs(alert, "instance_attributes", {"service": site.server[-1].name})
    patch.add(alert, "recipient", f"{ALERT}-recipient-1", value=recipient)


def add_mta(patch: Patch, site: Site, runs_commands: bool) -> None:
    """Add the MTA. It keeps accepting mail while only the mail server is restarted."""
    assert site.mta is not None
    patch.primitive(site.mta)
    for address in site.addresses:
        # A hand-made pair may have an address for its database, which the MTA does not need.
        if address is site.address or address.is_required and address.ip in site.contents.floating:
            patch.follow(site.mta.name, address.name)
    order_mta(patch, site, runs_commands)


def order_mta(patch: Patch, site: Site, runs_commands: bool) -> None:
    """Start the MTA after the mail server, and stop it before, unless it is sure to defer mail.

    A Postfix that talks to a known server defers, so the two stop at the same time. Any command
    could bounce mail instead, and a missing filter could make the MTA reject mail.

    runs_commands: see mailha.site.inventory.missing_settings.postfix_runs_commands().
    """
    assert site.mta is not None
    if site.contents.server and site.mta.agent != SERVICES_AGENT and not runs_commands:
        patch.order(site.server[-1].name, site.mta.name, "Optional", symmetrical="false")
        patch.order_stops(site.mta.name, site.contents.resource(SERVICES))
    else:
        patch.order(site.server[-1].name, site.mta.name, "Optional")


def tie_address(patch: Patch, site: Site, name: str) -> None:
    """Tie an additional address to the main one. Adding it to the group would restart mail."""
    patch.follow(name, site.address.name)
    if site.mta:
        patch.order(name, site.mta.name, "Optional")


def tie_before_services(patch: Patch, site: Site, name: str) -> None:
    """Like tie_address(), and start the address first, because a service may bind it later."""
    tie_address(patch, site, name)
    if not site.address_last:
        patch.order(name, site.contents.resource(SERVICES), "Optional")


def add_database(patch: Patch, site: Site) -> None:
    """Add a MariaDB instance that the mail server does not need, such as a webmail database."""
    assert site.database is not None
    patch.companion(site.database)
    patch.follow(site.database.name, site.contents.resource("mounts"))
    patch.order(site.database.name, site.contents.resource(SERVICES), "Optional")
    bound = site.contents.listen_addresses(site.database.name)
    for address in site.addresses:
        if address.ip in bound:
            patch.order(address.name, site.database.name)


def add_clients(patch: Patch, site: Site) -> None:
    """Add the resources that hold and wake clients. No service depends on them."""
    hold, wake = client_resources(site.contents.group)
    for name, interval, parameters in (
        (hold, "300s", {"part": HOLD}),
        (wake, "10s", {"part": WAKE, "directory": site.volumes[0].place}),
    ):
        actions = ["start timeout=40s", "stop timeout=40s on-fail=ignore"]
        actions.append(f"monitor interval={interval} timeout=40s")
        patch.companion(Primitive(name, CLIENTS_AGENT, actions, parameters))
    # The hold is the first to start, and stops before the services.
    patch.colocate(hold, site.address.name)
    patch.order(hold, site.address.name, "Optional", symmetrical="false")
    for resource in filter(None, [site.server[-1], site.mta]):
        patch.order_stops(hold, resource.name)
    put_clients_first(patch, site)
    patch.follow(wake, site.server[-1].name)
    if site.mta:
        # The logins would take the CPU from the MTA's start.
        patch.order(site.mta.name, wake, "Optional", symmetrical="false")


def put_clients_first(patch: Patch, site: Site) -> None:
    """Stop the jobs and config-sync before the hold, and start them after the waking."""
    hold, wake = client_resources(site.contents.group)
    for name in filter(None, [site.contents.resource(JOBS), site.sync]):
        patch.order_stops(name, hold)
        patch.order(wake, name, "Optional", symmetrical="false")


def client_resources(group: str) -> tuple[str, str]:
    """Return the names that setup gives to the hold and to the waking."""
    return f"{group}_clients_{HOLD}", f"{group}_clients_{WAKE}"


def first_start(patch: Patch, site: Site, until: str) -> None:
    """Keep the site on the original node until the given time (ISO 8601).

    DNS still points to the original node. Without this constraint, Pacemaker might promote the
    other node if that node reports its DRBD disk first.
    """
    name = first_start_name(site)
    location = patch.add(
        "constraints",
        "rsc_location",
        name,
        rsc=f"drbd_{site.mirror}_clone" if site.mirror else site.contents.group,
    )
    rule = patch.add(
        location,
        "rule",
        f"{name}-rule",
        score="-INFINITY",
        boolean_op="and",
        **({"role": patch.promoted} if site.mirror else {}),
    )
    patch.add(
        rule, "expression", f"{name}-node", attribute="#uname", operation="ne", value=site.active
    )
    patch.add(rule, "date_expression", f"{name}-date", operation="lt", end=until)


def first_start_name(site: Site) -> str:
    """Return the name of the constraint that first_start() adds."""
    return f"{site.contents.group}_begins_at_home"


def _add_jobs(patch: Patch, site: Site) -> None:
    jobs = part(site.contents, JOBS)
    patch.companion(jobs)
    patch.follow(jobs.name, site.contents.resource("mounts"))
    for resource in filter(None, [part(site.contents, SERVICES), site.server[-1], site.mta]):
        patch.order(resource.name, jobs.name, "Optional")


def _add_mirror(patch: Patch, group: str, resource: str) -> None:
    """Add DRBD, with a fencing-guard resource that must start before the promotion."""
    name, guard = f"drbd_{resource}_clone", render_fencing.guard("drbd")
    clone = patch.add("resources", "clone", name)
    patch.pairs(clone, "meta_attributes", CLONE)
    patch.primitive(
        Primitive(
            f"drbd_{resource}",
            "ocf:linbit:drbd",
            [
                "start timeout=240s",
                "promote timeout=90s",
                "demote timeout=90s",
                "stop timeout=100s",
                "notify timeout=90s",
                "monitor interval=29s role=Promoted timeout=30s",
                "monitor interval=31s role=Unpromoted timeout=30s",
            ],
            {"drbd_resource": resource},
        ),
        clone,
    )
    patch.primitive(guard)
    for dependent in (guard.name, group):
        patch.colocate(dependent, name, with_rsc_role=patch.promoted)
    patch.order(guard.name, name, first_action="start", then_action="promote")
    patch.order(name, group, first_action="promote", then_action="start")


def _add_sync(patch: Patch, site: Site) -> None:
    group = site.contents.group
    patch.companion(
        Primitive(
            site.sync,
            SYNC,
            [
                "start timeout=60s",
                "stop timeout=40s on-fail=ignore",
                "monitor interval=30s timeout=60s",
            ],
            {"profile": "site", "generation_dir": site.volumes[0].place},
        )
    )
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
    patch.primitive(
        Primitive(
            "network",
            PING,
            [
                "start timeout=60s",
                "stop timeout=20s on-fail=ignore",
                "monitor interval=10s timeout=60s",
            ],
            {"host_list": gateway, "attempts": "2", "timeout": "2", "dampen": "20s"},
        ),
        clone,
    )
    name = f"{group}_reachable"
    rule = patch.add(
        patch.add("constraints", "rsc_location", name, rsc=group),
        "rule",
        f"{name}-rule",
        score="10000",
        boolean_op="or",
    )
    patch.add(rule, "expression", f"{name}-unknown", attribute="pingd", operation="not_defined")
    patch.add(rule, "expression", f"{name}-reached", attribute="pingd", operation="gt", value="0")
