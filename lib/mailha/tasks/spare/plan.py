# SPDX-License-Identifier: GPL-2.0-or-later
"""Make a third machine the spare of a pair, and undo that."""

from __future__ import annotations

import contextlib
import fnmatch
import os
from typing import Iterator, Mapping, NamedTuple, Sequence

from mailha.common import errors
from mailha.node import space
from mailha.node.commands import ChildResult
from mailha.node.machine import Machine
from mailha.pair import keys
from mailha.pair.calls import remote
from mailha.pair.node import TIMEOUT, Node, local
from mailha.services.contents import Contents
from mailha.site.backup import layout
from mailha.site.docker import engine
from mailha.site.records import properties, spare, watch_settings
from mailha.site.records.spare import SpareContact, SpareSettings, SpareState
from mailha.status.gather import View
from mailha.steps import configuration, corosync, packages, units
from mailha.tasks import omitting, preflight
from mailha.tasks.spare import copies, receiving, sending, serving

ROOM_FACTOR = 3
"""The spare has the data three times: in the mirror, in the finished copies, and restored."""

DUMP_FACTOR = 8
"""A database is there once, restored. But no two copies share its dump: the spare may have six
finished copies, the mirror, and the dump that is arriving."""


def require_suitable_pair(machine: Machine) -> Contents:
    """Return the site list. Raises errors.Failed unless a spare could restore and test a copy."""
    site = layout.read_site_list(machine)
    settings, _ = watch_settings.read(machine)
    instead = "send a backup to the second location with 'mailha backup'"
    if not site.group:
        raise errors.Failed(
            "'mailha setup' has not made this cluster, so its units and packages are unknown",
            remedy=instead,
        )
    if engine.is_mail_server(site):
        raise errors.Failed(
            "mailha cannot dump a database in a container, so a copy of this site would be useless",
            remedy=f"{instead} and --stop",
        )
    if not settings.test_mailbox or not settings.test_password:
        raise errors.Failed(
            "without a test mailbox, the spare cannot test that a user can log in",
            remedy="add one with 'mailha setup'",
        )
    if not machine.files.exists(watch_settings.LINK):
        raise errors.Failed(
            "the timer that starts the copies is not enabled",
            remedy=f"on both nodes: systemctl enable --now {watch_settings.TIMER}",
        )
    return site


def describe(machine: Machine, view: View, host: Node, interval: int) -> Iterator[str]:
    """Check a machine, and yield the items of the plan. Raises errors.Failed."""
    site = require_suitable_pair(machine)
    here = local(machine)
    preflight.require_tools([here, host])
    disk = os.path.dirname(sending.keys_directory(machine, view))
    [usage] = space.measure(machine, [disk], TIMEOUT)
    system = packages.list_software(machine, [])["system"]
    databases = _size_of_databases(machine, view, site)
    warning = host.call(
        require_fresh, addresses=site.floating, system=system, used=usage.used, databases=databases
    )
    if warning:
        yield warning
    yield f"It accepts a key that can only send copies to {copies.DIRECTORY}."
    yield f"The active node sends a copy now, and then every {interval} min."
    yield (
        "It gets the site's packages, accounts and configuration. Once a day it restores the "
        "newest copy, without network and without jobs. That also stops its own cron."
    )
    yield (
        f"What it has in {' '.join(sorted(site.mounts))} is set aside once. Whatever you put "
        "there later is deleted by the next restore."
    )


def _size_of_databases(machine: Machine, view: View, site: Contents) -> int:
    """Return the bytes in the data directories of MariaDB and PostgreSQL."""
    resources = layout.resources(view.situation.cib, view.service.server)
    databases = layout.databases(machine, resources.members, site)
    points = layout.mount_points(machine, resources.disks, site)
    directories = omitting.data_directories(machine, databases, points).values()

    def run(command: Sequence[str], environment: Mapping[str, str]) -> ChildResult:
        return machine.children.run(command, timeout=TIMEOUT, accept=range(256))

    return omitting.size_of([machine.root + path for path in directories], run)


@remote
def require_fresh(
    machine: Machine, addresses: list[str], system: str, used: int, databases: int = 0
) -> str:
    """Raise errors.Failed unless this machine can be the spare. Return a warning, or "".

    used: the size of all data. databases: the part of it that arrives as dumps.
    """
    node = local(machine)
    pair = receiving.read_pair(machine)
    again = "use a fresh machine"
    if preflight.has_mail_server(machine):
        raise errors.Failed("this machine already has a mail server", remedy=again)
    if corosync.has_resources(node):
        raise errors.Failed("this machine is a node of a cluster", remedy=again)
    if pair and set(pair.addresses).isdisjoint(addresses):  # another pair would displace its copies
        raise errors.Failed(
            f"this machine is the spare of the pair at {pair.addresses[0]}",
            remedy=f"{again}; or delete that pair's copies there with 'mailha spare --undo'",
        )
    serving.own_address(machine, addresses)
    own_system = packages.list_software(machine, [])["system"]
    if own_system != system:
        raise errors.Failed(
            f"this machine runs {own_system}, but the pair runs {system}",
            remedy="install the same release of the distribution",
        )
    if pair:
        return ""
    foreign_entries = set(machine.files.names(copies.DIRECTORY)) - {"lost+found"}
    if foreign_entries:
        raise errors.Failed(f"{copies.DIRECTORY} is not empty", remedy="move its contents away")
    return _check_room(machine, used - databases, databases)


def _check_room(machine: Machine, files: int, databases: int) -> str:
    """Raise errors.Failed, or return a warning. The size of a dump is unknown before it is made."""
    # With a disk of their own for the copies, the restore checks the room for the third part.
    has_disk = local(machine).exists(copies.DIRECTORY)
    directory = copies.DIRECTORY if has_disk else os.path.dirname(copies.DIRECTORY)
    [usage] = space.measure(machine, [directory], TIMEOUT)
    if has_disk:
        needed = (ROOM_FACTOR - 1) * files
    else:
        needed = ROOM_FACTOR * files + databases
    shortage = f"{directory} has {space.format_size(usage.free)} free, but the spare needs"
    if usage.free < needed:
        raise errors.Failed(
            f"{shortage} {space.format_size(needed)} there",
            remedy=f"mount a larger disk at {copies.DIRECTORY}",
        )
    with_dumps = needed + DUMP_FACTOR * databases
    if usage.free < with_dumps:
        return (
            f"warning: {shortage} {space.format_size(with_dumps)} there within three days, if the "
            "dumps are as large as the databases."
        )
    return ""


def require_own_copies(machine: Machine, view: View, host: Node) -> None:
    """Raise errors.Failed if a machine has copies that this pair's key has not sent."""
    public_key = local(machine).read(f"{sending.keys_directory(machine, view)}/key.pub") or ""
    host.call(_require_own_copies, key=" ".join(public_key.split()[:2]))


@remote
def _require_own_copies(machine: Machine, key: str) -> None:
    """A pair that was built again has the old address, and its copies would displace the old."""
    pair = receiving.read_pair(machine)
    if pair is None or pair.is_released:
        return
    if not serving.complete_copies(machine):
        return
    is_same_pair = key != "" and receiving.is_authorized(machine, key)
    if not is_same_pair:
        raise errors.Failed(
            f"this machine has the copies of an earlier pair at {pair.addresses[0]}, which may "
            "hold the only mail",
            remedy="save that mail; then run 'mailha spare --undo --ignore only-copy' on the spare",
        )


def warnings(machine: Machine) -> Iterator[str]:
    """Yield what will not work on a spare of this site. Raises errors.Failed."""
    site_list = layout.read_site_list(machine).to_json()
    if servers := configuration.remote_servers(machine, site_list):
        yield (
            f"the site uses a directory or database at {errors.join_names(servers)}. The spare "
            "has no copy of it, and its restore test has no network, so that test fails if logins "
            "or deliveries need that server. After a takeover, the spare must be able to reach it"
        )


class Target(NamedTuple):
    """All that the pair needs to send to a spare. host_keys: each as "type base64"."""

    settings: SpareSettings
    host_keys: list[str]


def present_target(machine: Machine, view: View) -> Target | None:
    """Return the pair's spare, if it has one. Raises errors.Failed."""
    settings = spare.read(view.situation.cib)
    return Target(settings, _trusted(machine, view)) if settings else None


def new_target(machine: Machine, host: Node, interval: int) -> Target:
    """Return a machine as a spare. Raises errors.Failed."""
    host_keys = []
    for name in fnmatch.filter(host.names("/etc/ssh"), "ssh_host_*_key.pub"):
        host_keys.append(" ".join(host.run(["cat", f"/etc/ssh/{name}"]).split()[:2]))
    # The other node may lack the administrator's ssh_config.
    config = keys.ssh_settings(local(machine), host.address)
    since = int(machine.clock.wall())
    return Target(
        SpareSettings(config["hostname"], int(config["port"]), interval, since), host_keys
    )


def admit(machine: Machine, view: View, host: Node) -> None:
    """Let a machine accept the pair's key. This can be repeated. Raises errors.Failed."""
    path = f"{sending.keys_directory(machine, view)}/key"
    key = keys.create_key(local(machine), path, receiving.COMMENT).rpartition(" ")[0]
    host.call(receiving.admit, key=key, addresses=layout.read_site_list(machine).floating)


def switch(machine: Machine, view: View, target: Target, contact: SpareContact) -> None:
    """Send the copies to a spare from now on, if it answers. Raises errors.Failed.

    At each moment, the pair trusts the host keys of the spare that the cluster names.
    """
    ask(machine, view, target, receiving.STATE)
    units.stop(local(machine), [sending.UNIT])
    _trust(machine, view, [*_trusted(machine, view), *target.host_keys])
    values = {name: str(value) for name, value in target.settings._asdict().items()}
    properties.update(machine, spare.PROPERTY_SET, **values)
    _trust(machine, view, target.host_keys)
    sending.SpareLink(machine, view, target.settings).record(contact)


def ask(machine: Machine, view: View, target: Target, request: str) -> SpareState:
    """Send a request to a spare that need not be the present one. Raises errors.Failed."""
    before = _trusted(machine, view)
    _trust(machine, view, [*before, *target.host_keys])
    try:
        return sending.SpareLink(machine, view, target.settings).ask(request)
    finally:
        _trust(machine, view, before)


def _trusted(machine: Machine, view: View) -> list[str]:
    text = local(machine).read(f"{sending.keys_directory(machine, view)}/known_hosts") or ""
    return [" ".join(line.split()[1:3]) for line in text.splitlines()]


def _trust(machine: Machine, view: View, host_keys: list[str]) -> None:
    here = local(machine)
    directory = sending.keys_directory(machine, view)
    if not here.exists(directory):
        raise errors.Failed("the mail disk has moved", remedy="run the command on the active node")
    lines = [f"{sending.HOST_ALIAS} {key}\n" for key in dict.fromkeys(host_keys)]
    here.write(f"{directory}/known_hosts", "".join(lines), 0o600)


def release(machine: Machine, view: View, settings: SpareSettings) -> str:
    """End the copies, and delete the pair's key. Return a warning. Raises errors.Failed."""
    here = local(machine)
    directory = sending.keys_directory(machine, view)
    warning = ""
    try:
        sending.SpareLink(machine, view, settings).ask(receiving.LEAVE)
    except errors.Failed as error:
        warning = f"{settings.host} may still list the pair's key, which is deleted now: {error}"
    units.stop(here, [sending.UNIT])
    here.remove(f"{directory}/key", f"{directory}/key.pub", f"{directory}/known_hosts")
    with contextlib.suppress(OSError):
        os.rmdir(machine.root + directory)
    properties.remove(machine, spare.PROPERTY_SET)  # last, so that the command can be repeated
    return warning
