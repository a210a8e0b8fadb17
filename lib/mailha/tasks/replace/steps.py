# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that a replacement node needs in addition to the usual setup steps."""

from __future__ import annotations

import hashlib
import re
import secrets
import time
from typing import Sequence

from mailha.cluster.update_labels import PAUSE_REASON
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair import access
from mailha.pair.copying import rsync
from mailha.pair.keys import COMMENT, remove_keys, revoke
from mailha.pair.node import Node
from mailha.pair.paths import BACKUP_SUFFIX, DIRECTORY, TESTED_DEVICES
from mailha.pair.waiting import wait_until
from mailha.peering import peers
from mailha.site.hardware import devices
from mailha.site.model.model import Pair
from mailha.site.records.replacement import RECORD
from mailha.steps import (
    blocks,
    config_sync,
    configuration,
    corosync,
    disk,
    drbd,
    fencing_changes,
    homes,
    units,
)
from mailha.steps.fencing import VerifyFencing
from mailha.steps.roles import ClusterStep, SetService
from mailha.steps.step import Step
from mailha.sync.settings import SyncPlaces
from mailha.tasks import unfinished

_DRBD_SECRET = re.compile(r'shared-secret *"[^"]*"')


def digests(node: Node) -> list[str]:
    """Return the hashes of the Corosync key and the DRBD secret, with "" for a missing one."""
    matches = _DRBD_SECRET.findall(node.read(drbd.FILE) or "")
    return [_digest(node.read(corosync.KEY)), _digest("".join(f"{match}\n" for match in matches))]


def _digest(secret: str | None) -> str:
    """Return a hash as the record of a replacement stores it, in the format of sha256sum."""
    if not secret:
        return ""
    return hashlib.sha256(secret.encode("utf-8", "surrogateescape")).hexdigest() + "  -"


class RevokeSecrets(Step):
    """Change all secrets with which the old machine could join the pair, or log in.

    If the old machine came back, it could start the mail server, and no device could fence it.

    old: the result of digests() before the change.
    """

    def __init__(self, pair: Pair, old: Sequence[str]) -> None:
        super().__init__(pair.active)
        self.title = f"change the keys, so that the old {pair.standby.name} cannot rejoin"
        self._pair = pair
        self._old = old

    def done(self) -> bool:
        """Return True if the new machine has the new key, which a later step copies."""
        return digests(self.node)[0] != self._old[0] and has_key(self._pair)

    def apply(self) -> None:
        """Write new secrets unless an earlier run did so, and load them without downtime."""
        key, secret = digests(self.node)
        if key == self._old[0]:
            self._forget_old_machine()
            self.node.write(corosync.KEY, secrets.token_hex(128), 0o400)
        self.node.run(["corosync-cfgtool", "-R"])
        if secret and secret == self._old[1]:
            resource = self.node.run(["cat", drbd.FILE]) + "\n"
            setting = f'shared-secret "{secrets.token_hex(16)}"'
            self.node.rewrite(drbd.FILE, _DRBD_SECRET.sub(setting, resource))
        if self._pair.site.mirror:
            self._load_drbd_secret()

    def _forget_old_machine(self) -> None:
        """Remove its keys, and its fencing test, which proves nothing about the new machine."""
        name = self._pair.site.standby
        self.node.attempt(["mailha", "sync", "pair", name, "--remove"])  # it may be gone already
        revoke(self.node, COMMENT)
        revoke(self.node, access.COMMENT)
        self.node.edit(TESTED_DEVICES, "replace", f"{re.escape(name)} .*")

    def _load_drbd_secret(self) -> None:
        # "drbdadm adjust" is not used, because it may detach the disk of the running site.
        state = self.node.attempt(["drbdadm", "cstate", drbd.NAME]).stdout
        if "StandAlone" in state and self.node.succeeds(["drbdadm", "connect", drbd.NAME]):
            return
        self.node.run(["drbdadm", "net-options", drbd.NAME])


def has_key(pair: Pair) -> bool:
    """Return True if both machines have the same Corosync key."""
    return pair.standby.read(corosync.KEY) == pair.active.read(corosync.KEY)


class CopyMailhaFiles(Step):
    """Copy /etc/mailha and the fencing passwords. config-sync never copies these files."""

    title = "copy the site list, the alert settings and the fencing passwords"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.standby)
        self._pair = pair

    def done(self) -> bool:
        """Return False: rsync compares them."""
        return False

    def apply(self) -> None:
        """Copy the files. Raises errors.Failed if the new machine cannot fence its peer."""
        active, fencing = self._pair.active, self._pair.site.fencing
        rsync(active, self.node, ["--archive", "--exclude=/*/"], "/etc/mailha/", "/etc/mailha/")
        rsync(
            active,
            self.node,
            ["--archive", "--relative", "--no-implied-dirs", "--from0", "--files-from=-"],
            "/",
            "/",
            stdin="\0".join(self._fencing_files()),
        )
        for device in fencing.get(self._pair.site.active, ()):
            devices.require_on(fencing_changes.nodes_of(self._pair, device)[1], device)

    def _fencing_files(self) -> list[str]:
        """Return the files that the parameters of the fencing devices name."""
        paths: set[str] = set()
        for node_devices in self._pair.site.fencing.values():
            for device in node_devices:
                paths.update(value for value in device.parameters.values() if value.startswith("/"))
        return [path for path in sorted(paths) if self._pair.active.succeeds(["test", "-f", path])]


class CopySite(Step):
    """Copy the configuration and the accounts, and start the services that run on both nodes.

    disabled: the units that the cluster starts as systemd-class resources.
    """

    title = configuration.CopyConfiguration.title

    def __init__(self, pair: Pair, disabled: Sequence[str]) -> None:
        super().__init__(pair.standby)
        self._pair = pair
        self._disabled = disabled

    def done(self) -> bool:
        """Return True if the machine has joined. After that, config-sync does the copying."""
        return has_key(self._pair) and self.node.exists(f"{peers.PEERS}/{self._pair.site.active}")

    def apply(self) -> str:
        """Copy the files and accounts, and return warnings."""
        listed = self._pair.site.contents
        warnings = configuration.copy(self._pair, listed)
        homes.add_standby_homes(self._pair)
        if self._disabled:
            self.node.run(
                ["systemctl", "disable", "--quiet", "--now", "--", *self._disabled],
                timeout=units.STOP_TIMEOUT,
            )
        if listed.both:
            units.StartOnBoth(self.node, self._pair).apply()
        return warnings


class VerifyNewFencing(VerifyFencing):
    """Test the fencing of the new machine. old: as for RevokeSecrets."""

    def __init__(
        self,
        machine: Machine,
        pair: Pair,
        node_devices: Sequence[devices.FencingDevice],
        old: Sequence[str],
    ) -> None:
        super().__init__(
            machine, pair.standby, {node.name: node for node in pair.nodes}, node_devices
        )
        self._active = pair.active
        self._old = old

    def done(self) -> bool:
        """Return True if it is tested. Before RevokeSecrets, the record is of the old machine."""
        return super().done() and digests(self._active)[0] != self._old[0]


class CreateEmptyCopy(Step):
    """Erase the new machine's disks for DRBD. DRBD fills them when the node is in service.

    disks: devices or volume groups.
    """

    def __init__(self, pair: Pair, disks: Sequence[str]) -> None:
        super().__init__(pair.standby)
        self._pair = pair
        self._disks = disks
        self._devices = [disk.device(answer) for answer in disks]
        self.title = f"erase {errors.join_names(self._devices)}, and write the DRBD metadata"

    def done(self) -> bool:
        """Return True if the disks have the metadata, or the machine has joined since."""
        return drbd.has_metadata(self.node, self._devices) or has_key(self._pair)

    def apply(self) -> None:
        """Create the volumes, and write the resource with these disks on both nodes."""
        active = self._pair.active
        resource = drbd.with_disks(
            active.run(["cat", drbd.FILE]) + "\n",
            self._pair.site.standby,
            self._devices,
            drbd.host_name(self.node),
        )
        drbd.require_disks(self.node, resource, self._devices)
        self.node.attempt(["drbdadm", "down", drbd.NAME])  # a new machine has no such resource
        for answer, size in zip(self._disks, backing_sizes(self._pair)):
            erase_for_copy(self._pair, answer, size)
        active.rewrite(drbd.FILE, resource)
        rsync(
            active,
            self.node,
            ["--archive", "--backup", f"--suffix={BACKUP_SUFFIX}"],
            "/etc/drbd.d/",
            "/etc/drbd.d/",
        )
        drbd.create_metadata(self.node, resource)


def erase_for_copy(pair: Pair, answer: str, size: int) -> None:
    """Erase a disk of the standby. In a volume group, first create a volume of `size` bytes."""
    node, device = pair.standby, disk.device(answer)
    if not answer.startswith("/"):
        disk.make_volume(node, answer, size + (1 << 20) - 1)
    require_spare_disk(pair, device)
    disk.erase(node, device)


def require_spare_disk(pair: Pair, device: str) -> None:
    """Raise errors.Failed if one of the nodes uses a disk of the standby."""
    node, sbd_disk = pair.standby, pair.site.sbd_disk
    disk.require_unused(node, device)
    require_other_disk(pair, device)
    if sbd_disk and disk.resolve(node, [device]) == disk.resolve(node, [sbd_disk]):
        raise errors.Failed(
            f"{device} on {node.name} is the sbd disk", remedy="specify another disk with --disk"
        )


def backing_sizes(pair: Pair) -> list[int]:
    """Return the size in bytes of each backing disk of the active node."""
    return [disk.capacity(pair.active, device) for device in pair.site.backing[pair.site.active]]


def require_other_disk(pair: Pair, device: str) -> None:
    """Raise errors.Failed if a disk of the standby is a backing disk of the active node.

    The check only reads: it compares the last block of the disks. That block is unique, because
    DRBD has written a random number into it.
    """
    in_use = [_last_block(pair.active, backing) for backing in pair.site.backing[pair.site.active]]
    if _last_block(pair.standby, device) in in_use:
        raise errors.Failed(
            f"{device} on {pair.standby.name} is the disk on which "
            f"{pair.active.name} has the only copy of the mail",
            remedy=f"specify a local disk of {pair.standby.name} with --disk",
        )


def _last_block(node: Node, device: str) -> str:
    count = disk.capacity(node, device) // blocks.BLOCK_SIZE
    return node.call(blocks.read_block, path=device, number=count - 1)


class JoinCorosync(Step):
    """Copy corosync.conf and the Corosync key to the new machine."""

    title = corosync.ConfigureCorosync.title

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.standby)
        self._pair = pair

    def done(self) -> bool:
        """Return True if the machine has the new key."""
        return has_key(self._pair)

    def apply(self) -> None:
        """Stop Debian's default one-node cluster, and copy the files, the key last."""
        self.node.run(["systemctl", "stop", "pacemaker", "corosync"], timeout=corosync.STOP_TIMEOUT)
        names = [name for name in self.node.names(corosync.CIB) if name.startswith("cib")]
        self.node.remove(*(f"{corosync.CIB}/{name}" for name in names))
        for path in (corosync.FILE, corosync.KEY):
            self.node.back_up(path)
            rsync(self._pair.active, self.node, ["--archive", "--ignore-times"], path, path)


class WaitForNode(ClusterStep):
    """Wait until a node is online."""

    def __init__(self, machine: Machine, name: str) -> None:
        super().__init__(machine)
        self.title = f"wait until {name} has joined the cluster"
        self._name = name

    def done(self) -> bool:
        """Return True if the node is online."""
        return self._name in self._status().online

    def apply(self) -> None:
        """Wait."""
        if not wait_until(2 * corosync.START_TIMEOUT, self.done):
            raise errors.Failed(
                f"{self._name} has not joined the cluster",
                remedy=(
                    "see 'journalctl -u corosync -u pacemaker' on both nodes, and check that the "
                    "firewall allows UDP 5405 and 5406; "
                    f"then run 'mailha replace {self._name}' again"
                ),
            )


class RequireConfiguration(config_sync.PushConfiguration):
    """Compare the nodes with config-sync. The new node must not be used until they match."""

    def apply(self) -> None:
        """Send the differences. An update that has lost its standby has left config-sync paused."""
        pause = self.node.read(f"{SyncPlaces(self._resource).state_directory}/paused") or ""
        if PAUSE_REASON in pause:
            self.node.run(["mailha", "sync", "resume", self._resource])
        if warning := super().apply():
            raise errors.Failed(warning.removeprefix("warning: "))


class PutInService(SetService):
    """Allow the new node to run resources."""

    def done(self) -> bool:
        """Return False: the node may be in service now, but an earlier step will take it out."""
        return False


class FinishReplacement(Step):
    """Remove the record, and the login on the new node."""

    title = "remove the temporary SSH key"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._pair = pair

    def done(self) -> bool:
        """Return False: the record exists until this step runs."""
        return False

    def apply(self) -> None:
        """Remove the record and the key."""
        entry = unfinished.replacement(self._pair.site.standby)
        unfinished.note(self.node, entry, f"{time.time():.0f}")
        self.node.remove(RECORD)
        self.node.run(["sync", DIRECTORY])
        remove_keys(self._pair.nodes)
