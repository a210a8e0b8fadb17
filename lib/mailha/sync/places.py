# SPDX-License-Identifier: GPL-2.0-or-later
"""The paths of a config-sync resource. Other agents load this module, so it must stay quick."""

from __future__ import annotations

from mailha.node.files import resource_path
from mailha.node.machine import Machine

STATE_DIRECTORY = "/var/lib/mailha/sync"
"""The persistent state. Only root can read it, because copies of old files may contain secrets."""

RUN_DIRECTORY = "/run/mailha/sync"
"""The state that lasts only until the next boot."""

_UNIT_NAME_CHARACTERS = frozenset(
    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789:_.-"
)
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
    disk, mark, mark_unit: see mailha.sync.sent_mark.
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
        self.disk = self.run_directory + "/disk"
        self.mark = self.run_directory + "/mark"
        self.mark_unit = f"mailha-sync-mark@{resource}.service"
        self.unit = f"mailha-sync@{resource}.service"

    def has_unit(self) -> bool:
        """Return True if the resource name is valid as a part of a systemd unit name."""
        return (
            _UNIT_NAME_CHARACTERS.issuperset(self.resource)
            and len(self.unit) <= _MAX_UNIT_NAME_LENGTH
        )

    def make(self, machine: Machine) -> None:
        """Create the persistent directories with mode 0700. Raises errors.Failed."""
        for directory in (STATE_DIRECTORY, self.state_directory, self.kept):
            machine.files.make_directory(directory, 0o700)

    def make_run_directory(self, machine: Machine) -> None:
        """Create the directory that a node needs in order to send. Raises errors.Failed."""
        machine.files.make_directory(RUN_DIRECTORY, 0o755)
        machine.files.make_directory(self.run_directory, 0o700)
