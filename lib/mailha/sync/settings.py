# SPDX-License-Identifier: GPL-2.0-or-later
"""The paths of a config-sync resource, and the settings that the agent passes to its sender.

The sender is a systemd unit, which systemd restarts after a crash. The agent therefore passes the
settings in a file in /run. The unit does not start without that file, so a node sends only after
the resource has been started on it.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Sequence

from mailha.common import errors
from mailha.node.files import resource_path
from mailha.node.machine import Machine

STATE_DIRECTORY = "/var/lib/mailha/sync"
"""The persistent state. Only root can read it, because copies of old files may contain secrets."""

RUN_DIRECTORY = "/run/mailha/sync"
"""The state that lasts only until the next boot."""

FORMAT = 1
LARGEST = 1 << 20

_UNIT_NAME_CHARACTERS = frozenset(
    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789:_.-")
"""The characters that systemd.unit(5) allows in a unit name, except the escape character."""
_MAX_UNIT_NAME_LENGTH = 255


class SyncPlaces:
    """The paths used by one resource.

    state: records the newest generation (the number of a sender's start) seen on this node.
    manifest: lists the files that both nodes have agreed on.
    kept: the directory for the copies that are kept of overwritten and deleted files.
    lock: must be held to change the state, the manifest or the kept copies.
    addresses: records the fixed addresses that this node had when it was last the sender.
    outdated: see mailha.sync.outdated.
    settings: see SyncSettings.
    sender_lock: held while a sender is running.
    control: the sender's control socket.
    ended: records why the last sender could not start.
    unit: the name of the sender's unit.
    Raises errors.Failed for an invalid resource name.
    """

    def __init__(self, resource: str) -> None:
        self.resource = resource
        self.state_directory = resource_path(STATE_DIRECTORY, resource)
        self.run_directory = resource_path(RUN_DIRECTORY, resource)
        self.state = self.state_directory + "/state"
        self.manifest = self.state_directory + "/manifest"
        self.kept = self.state_directory + "/kept"
        self.addresses = self.state_directory + "/addresses"
        self.outdated = self.state_directory + "/outdated"
        self.lock = self.state_directory + "/lock"
        self.settings = self.run_directory + "/settings"
        self.sender_lock = self.run_directory + "/sender.lock"
        self.control = self.run_directory + "/control"
        self.ended = self.run_directory + "/ended"
        self.unit = f"mailha-sync@{resource}.service"

    def has_unit(self) -> bool:
        """Return True if the resource name is valid as a part of a systemd unit name."""
        return _UNIT_NAME_CHARACTERS.issuperset(self.resource) \
            and len(self.unit) <= _MAX_UNIT_NAME_LENGTH

    def make(self, machine: Machine) -> None:
        """Create the persistent directories with mode 0700. Raises errors.Failed."""
        for directory in (STATE_DIRECTORY, self.state_directory, self.kept):
            machine.files.make_directory(directory, 0o700)

    def make_run_directory(self, machine: Machine) -> None:
        """Create the directory that a node needs in order to send. Raises errors.Failed."""
        machine.files.make_directory(RUN_DIRECTORY, 0o755)
        machine.files.make_directory(self.run_directory, 0o700)


@dataclass
class SyncSettings:
    """The settings of one sender.

    resource: the value of OCF_RESOURCE_INSTANCE.
    node: this node's name in the cluster.
    generation: the number of this start. A receiver that has seen a newer one refuses the sender.
    profile: a key in mailha.sync.profiles.PROFILES, "site", or "".
    include, exclude: the resource parameters of the same names.
    floating: the floating addresses.
    peers: the nodes to send to; empty means all paired nodes.
    apply_sysctl: True if the peers should load changed kernel settings.
    in_cluster: True if Pacemaker is running and can show node attributes.
    """

    resource: str
    node: str
    generation: int
    profile: str = ""
    include: Sequence[str] = ()
    exclude: Sequence[str] = ()
    floating: Sequence[str] = ()
    peers: Sequence[str] = ()
    apply_sysctl: bool = False
    in_cluster: bool = False

    def write(self, machine: Machine) -> None:
        """Write the settings file for the sender. Raises errors.Failed."""
        places = SyncPlaces(self.resource)
        places.make_run_directory(machine)
        machine.files.write_atomic(places.settings, json.dumps(
            {"format": FORMAT, **vars(self)}, indent=1).encode() + b"\n", 0o600)


def read(machine: Machine, resource: str) -> SyncSettings:
    """Read the settings file. Raises errors.Failed if it is missing or damaged."""
    path = SyncPlaces(resource).settings
    try:
        record = json.loads(machine.files.read(path, LARGEST))
        if record.pop("format") != FORMAT:
            raise errors.Failed(f"{path} has an unknown format; this release of mailha reads "
                                f"format {FORMAT}", remedy=f"restart {resource}")
        return SyncSettings(**{name: tuple(value) if isinstance(value, list) else value
                               for name, value in record.items()})
    except FileNotFoundError:
        raise errors.Failed(f"{resource} is not started on this node: {path} does not exist",
                            remedy="start the resource in the cluster") from None
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}",
                            remedy=f"restart {resource}") from None
    except (ValueError, KeyError, TypeError, AttributeError):
        raise errors.Failed(f"{path} is damaged", remedy=f"restart {resource}") from None
