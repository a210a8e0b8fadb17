# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that a replacement node needs in addition to the usual setup steps."""

from __future__ import annotations

import re
import secrets
import shlex
from typing import Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair import access
from mailha.pair.copying import rsync
from mailha.pair.keys import COMMENT, revocation
from mailha.pair.node import TIMEOUT, Node
from mailha.pair.paths import BACKUP_SUFFIX, TESTED_DEVICES
from mailha.pair.waiting import wait_until
from mailha.site import devices
from mailha.site.model import Pair
from mailha.steps import configuration, corosync, disk, drbd, fencing_changes, homes, units
from mailha.steps.roles import ClusterStep, SetService
from mailha.steps.step import Step
from mailha.sync import peers


def digests(node: Node) -> list[str]:
    """Return the hashes of the Corosync key and the DRBD secret, with "" for a missing one."""
    return [
        node.query(f"sha256sum <{corosync.KEY}"),
        node.query(
            f"""secret=$(grep -o 'shared-secret *"[^"]*"' {drbd.FILE}); echo "$secret" | sha256sum"""
        ),
    ]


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
            name = self._pair.site.standby
            # Remove the old machine's keys. Forget its fencing test, too, which proves nothing
            # about the new machine.
            self.node.run_editor(f"""mailha sync pair {name} --remove >/dev/null 2>&1 || :
{revocation(COMMENT)}
{revocation(access.COMMENT)}
edit {TESTED_DEVICES} replace '{re.escape(name)} .*'""")
            self.node.write(corosync.KEY, secrets.token_hex(128), 0o400)
        self.node.run("corosync-cfgtool -R >&2")
        if secret and secret == self._old[1]:
            self.node.rewrite(
                drbd.FILE,
                re.sub(
                    r'shared-secret *"[^"]*"',
                    f'shared-secret "{secrets.token_hex(16)}"',
                    self.node.run(f"cat {drbd.FILE}"),
                )
                + "\n",
            )
        if self._pair.site.mirror:
            # "drbdadm adjust" is not used, because it may detach the disk of the running site.
            self.node.run(
                f"drbdadm cstate {drbd.NAME} | grep -q StandAlone "
                f"&& drbdadm connect {drbd.NAME} || drbdadm net-options {drbd.NAME}"
            )


def has_key(pair: Pair) -> bool:
    """Return True if both machines have the same Corosync key."""
    return digests(pair.standby)[0] == digests(pair.active)[0]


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
        paths = {
            value
            for node_devices in fencing.values()
            for device in node_devices
            for value in device.parameters.values()
            if value.startswith("/") and active.test(f"[ -f {shlex.quote(value)} ]")
        }
        rsync(
            active,
            self.node,
            ["--archive", "--relative", "--no-implied-dirs", "--from0", "--files-from=-"],
            "/",
            "/",
            stdin="\0".join(sorted(paths)),
        )
        for device in fencing.get(self._pair.site.active, ()):
            devices.require_on(fencing_changes.nodes_of(self._pair, device)[1], device)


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
                f"systemctl disable --quiet --now -- {shlex.join(self._disabled)}",
                timeout=units.STOP_TIMEOUT,
            )
        if listed.both:
            units.StartOnBoth(self.node, self._pair).apply()
        return warnings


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
            active.run(f"cat {drbd.FILE}") + "\n",
            self._pair.site.standby,
            self._devices,
            drbd.host_name(self.node),
        )
        drbd.require_disks(self.node, resource, self._devices)
        self.node.query(f"drbdadm down {drbd.NAME}")
        for answer, device, size in zip(self._disks, self._devices, backing_sizes(self._pair)):
            if not answer.startswith("/"):
                disk.make_volume(self.node, answer, size + (1 << 20) - 1)
            require_other_disk(self._pair, device)
            disk.require_free([self.node], device)
            disk.erase(self.node, device)
        active.rewrite(drbd.FILE, resource)
        rsync(
            active,
            self.node,
            ["--archive", "--backup", f"--suffix={BACKUP_SUFFIX}"],
            "/etc/drbd.d/",
            "/etc/drbd.d/",
        )
        drbd.create_metadata(self.node, resource)


def backing_sizes(pair: Pair) -> list[int]:
    """Return the size in bytes of each backing disk of the active node."""
    return [disk.capacity(pair.active, device) for device in pair.site.backing[pair.site.active]]


def require_other_disk(pair: Pair, device: str) -> None:
    """Raise errors.Failed if a disk of the new machine is a backing disk of the active node.

    The check only reads: it compares the last block of the disks. That block is unique, because
    DRBD has written a random number into it.
    """

    def last_block(node: Node, path: str) -> str:
        return node.run(f"""disk={shlex.quote(path)}
dd if=$disk bs=4096 count=1 skip=$(($(blockdev --getsize64 $disk) / 4096 - 1)) iflag=direct \
    status=none | sha256sum""")

    if last_block(pair.standby, device) in [
        last_block(pair.active, backing) for backing in pair.site.backing[pair.site.active]
    ]:
        raise errors.Failed(
            f"{device} on {pair.standby.name} is the disk on which "
            f"{pair.active.name} has the only copy of the mail",
            remedy="specify a disk on the new machine with --disk",
        )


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
        self.node.run(
            f"systemctl stop pacemaker corosync; rm -f {corosync.CIB}/cib*",
            timeout=corosync.STOP_TIMEOUT,
        )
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
                    f"firewall allows UDP 5405 and 5406; then run 'mailha replace {self._name}' again"
                ),
            )


class RequireConfiguration(configuration.PushConfiguration):
    """Compare the nodes with config-sync. The new node must not be used until they match."""

    def apply(self) -> None:
        """Send the differences."""
        if warning := super().apply():
            raise errors.Failed(warning.removeprefix("warning: "))


class PutInService(SetService):
    """Allow the new node to run resources."""

    def done(self) -> bool:
        """Return False: the node may be in service now, but an earlier step will take it out."""
        return False


class WaitForCopy(ClusterStep):
    """Wait until DRBD has filled the disks of a node."""

    title = "wait until DRBD has copied the whole disk; no failover is possible until then"

    def __init__(self, machine: Machine, name: str) -> None:
        super().__init__(machine)
        self._name = name

    def done(self) -> bool:
        """Return True if both copies are up to date."""
        return not drbd.why_behind(self.node)

    def apply(self) -> None:
        """Wait while the copy makes progress."""

        def is_copying() -> bool:
            return drbd.why_behind(self.node).endswith("copied")

        while not self.done():
            if not wait_until(drbd.CONNECT_TIMEOUT, lambda: is_copying() or self.done()):
                raise errors.Failed(
                    f"DRBD is not copying the disk to {self._name}: {drbd.why_behind(self.node)}",
                    remedy=f"see 'dmesg' there, and check that the firewall allows TCP {drbd.PORT}",
                )
            wait_until(TIMEOUT, lambda: not is_copying())
