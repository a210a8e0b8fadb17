# SPDX-License-Identifier: GPL-2.0-or-later
"""Where a resource of config-sync keeps what it knows, and what its start hands over to its sender.

The sender is a unit of systemd, which starts it again if it dies. So what the cluster's
configuration says is handed over in a file of this boot. Without the file the unit does not start:
only a start of the resource makes a node send.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Sequence

from mailha.common import errors
from mailha.node.files import of_resource
from mailha.node.machine import Machine

STATE_DIRECTORY = "/var/lib/mailha/sync"
RUN_DIRECTORY = "/run/mailha/sync"
"""What has to outlive a boot, and what must not. Root's alone: kept copies hold secrets."""

FORMAT = 1
LARGEST = 1 << 20

_IN_UNITS = frozenset("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789:_.-")
"""What may stand in the name of a unit, systemd.unit(5); but for the backslash, which escapes."""
_LONGEST_UNIT = 255


class Places:
    """The paths of one resource. Raises errors.Failed for what is no resource's name.

    state: which generation was seen last. manifest: what both nodes have agreed on. kept: previous
    copies. lock: held to change one of them. addresses: this node's own when it last sent.
    settings: see SyncSettings. sender_lock: held by a sender as long as it lives. ended: why the
    last one could not begin. unit: the sender's.
    """

    def __init__(self, resource: str) -> None:
        self.resource = resource
        self.state_directory = of_resource(STATE_DIRECTORY, resource)
        self.run_directory = of_resource(RUN_DIRECTORY, resource)
        self.state = self.state_directory + "/state"
        self.manifest = self.state_directory + "/manifest"
        self.kept = self.state_directory + "/kept"
        self.addresses = self.state_directory + "/addresses"
        self.lock = self.state_directory + "/lock"
        self.settings = self.run_directory + "/settings"
        self.sender_lock = self.run_directory + "/sender.lock"
        self.control = self.run_directory + "/control"
        self.ended = self.run_directory + "/ended"
        self.unit = f"mailha-sync@{resource}.service"

    def has_unit(self) -> bool:
        """Tell whether a unit of systemd can have the name of this resource in its own."""
        return _IN_UNITS.issuperset(self.resource) and len(self.unit) <= _LONGEST_UNIT

    def make(self, machine: Machine) -> None:
        """Make the directories that outlive a boot, for root alone. Raises errors.Failed."""
        for directory in (STATE_DIRECTORY, self.state_directory, self.kept):
            machine.files.make_directory(directory, 0o700)


@dataclass
class SyncSettings:
    """What one sender does.

    resource: OCF_RESOURCE_INSTANCE. node: this node's name in the cluster. generation: of this
    start; a receiver that has seen a newer one takes nothing. profile: a key of
    mailha.sync.profiles.PROFILES, or "". include, exclude: what the administrator adds and
    takes away. floating: addresses that move with the service. peers: names of the nodes that get
    it; none means every node that this one is paired with. apply_sysctl: whether the peers load
    changed settings of the kernel. in_cluster: whether there is a Pacemaker that shows attributes.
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
        """Hand them over. Raises errors.Failed."""
        places = Places(self.resource)
        machine.files.make_directory(RUN_DIRECTORY, 0o755)
        machine.files.make_directory(places.run_directory, 0o700)
        machine.files.write_atomic(places.settings, json.dumps(
            {"format": FORMAT, **vars(self)}, indent=1).encode() + b"\n", 0o600)


def read(machine: Machine, resource: str) -> SyncSettings:
    """Return what was handed over. Raises errors.Failed if it is not there or is damaged."""
    path = Places(resource).settings
    try:
        found = json.loads(machine.files.read(path, LARGEST))
        if found.pop("format") != FORMAT:
            raise errors.Failed(f"{path} has another format than {FORMAT}, the one that this "
                                "release of mailha knows", remedy=f"restart {resource}")
        return SyncSettings(**{name: tuple(value) if isinstance(value, list) else value
                               for name, value in found.items()})
    except FileNotFoundError:
        raise errors.Failed(f"{resource} is not started on this node: there is no {path}",
                            remedy="start the resource in the cluster") from None
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}",
                            remedy=f"restart {resource}") from None
    except (ValueError, KeyError, TypeError, AttributeError):
        raise errors.Failed(f"{path} is damaged", remedy=f"restart {resource}") from None
