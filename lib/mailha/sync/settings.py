# SPDX-License-Identifier: GPL-2.0-or-later
"""The settings that the agent of a config-sync resource passes to its sender.

The sender is a systemd unit, which systemd restarts after a crash. The agent therefore passes the
settings in a file in /run. The unit does not start without that file, so a node sends only after
the resource has been started on it.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.sync.places import RUN_DIRECTORY, STATE_DIRECTORY, SyncPlaces

__all__ = ["RUN_DIRECTORY", "STATE_DIRECTORY", "SyncPlaces", "SyncSettings", "read"]

FORMAT = 1
LARGEST = 1 << 20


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
        for name, value in record.items():
            if isinstance(value, list):
                record[name] = tuple(value)
        return SyncSettings(**record)
    except FileNotFoundError:
        raise errors.Failed(f"{resource} is not started on this node: {path} does not exist",
                            remedy="start the resource in the cluster") from None
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}",
                            remedy=f"restart {resource}") from None
    except (ValueError, KeyError, TypeError, AttributeError):
        raise errors.Failed(f"{path} is damaged", remedy=f"restart {resource}") from None
