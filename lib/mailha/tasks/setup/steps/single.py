# SPDX-License-Identifier: GPL-2.0-or-later
"""Turn a pair back into a single server, which keeps the mail disk and the floating addresses.

At each boot one systemd unit mounts the disk and the directories and adds the addresses, as the
cluster did. /etc/fstab cannot do that: a path that stays on the machine must be bound before the
mount of its parent hides it. The unit and its script do not need mailha, so the package can be
removed.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Sequence

from mailha.cluster import boot
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import Node, local
from mailha.pair.paths import TESTED_DEVICES
from mailha.pair.waiting import wait_until
from mailha.products import programs
from mailha.services import contents, guards
from mailha.services.clients import LIST_NAME
from mailha.services.contents import SINGLE_UNIT
from mailha.site.hardware.devices import remove_secrets
from mailha.site.records import watch_settings
from mailha.steps import corosync, drbd, units, watchdog
from mailha.steps.step import Step
from mailha.tasks.setup.steps import ports

SCRIPT = "/usr/local/sbin/mail-site"
DROP_IN = "mail-site.conf"

BACKUP_DIRECTORY = "/var/backups/mailha"
"""Where each machine keeps the last cluster configuration."""

LISTEN_TIMEOUT = 300.0

UNIT_TEXT = f"""\
# Made by 'mailha setup --undo'.
[Unit]
Description=Disk, directories and address of the mail site
Wants=network-online.target
After=network-online.target remote-fs.target iscsi.service open-iscsi.service multipathd.service
After=blk-availability.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart={SCRIPT} start
ExecStop={SCRIPT} stop

[Install]
WantedBy=multi-user.target
"""

DROP_IN_TEXT = f"""\
# Made by 'mailha setup --undo': without the mail disk, this service would use empty or old data.
[Unit]
Requires={SINGLE_UNIT}
After={SINGLE_UNIT}
"""

FUNCTIONS = """\
#!/bin/sh
# Made by 'mailha setup --undo': the disk, the directories and the address of the mail site.
set -eu

disk() {    # DEVICE DIRECTORY TYPE OPTIONS
    for second in $(seq 60); do [ -e "$1" ] || sleep 1; done
    findmnt --source "$1" --mountpoint "$2" >/dev/null || mount -t "$3" -o "$4" "$1" "$2"
}

directory() {    # SOURCE DIRECTORY [PATH BELOW IT THAT STAYS ON THIS MACHINE]...
    source=$1 target=$2; shift 2
    [ ! "$source" -ef "$target" ] || return 0
    for path; do
        for top in "$source" "$target"; do    # follow no symbolic link that a user may own
            [ "$(realpath -m "$top/$path")" = "$(realpath "$top")/$path" ] || continue 2
        done
        [ ! -e "$target/$path" ] || [ ! -e "$source/$path" ] || mountpoint -q "$source/$path" ||
            mount --rbind --make-rslave "$target/$path" "$source/$path"
    done
    mount --rbind "$source" "$target"
}

queue() {    # the same for Postfix; mail that was submitted before the mount is moved, too
    [ "$1" -ef "$2" ] || find "$2/maildrop" -type f -perm -u+x -exec mv -n -t "$1/maildrop" {} +
    directory "$@"
    # Rename the moved messages now. With maillog_file, Postfix may fail to start if it has to.
    postsuper maildrop || :
}
"""


@dataclass
class SingleMachine:
    """The site as the active node will run it alone. It is read while the cluster is still running.

    node: the name of that node.
    title: the name of the mail server.
    script: the text of SCRIPT.
    address: the floating address.
    nodes: the names of both nodes.
    units: the units that start at boot.
    guarded: the services that need the mail disk.
    places: the mount points of the disks.
    ports: the mail ports on which the site listens.
    mirrors: the DRBD resources. The node will mount their backing disks directly.
    has_watchdog: True if the nodes run sbd.
    """

    node: str
    title: str
    script: str
    address: str
    nodes: list[str] = field(default_factory=list)
    units: list[str] = field(default_factory=list)
    guarded: list[str] = field(default_factory=list)
    places: list[str] = field(default_factory=list)
    ports: list[int] = field(default_factory=list)
    mirrors: list[str] = field(default_factory=list)
    has_watchdog: bool = False


def resource_file(name: str) -> str:
    """Return the path of a DRBD resource file."""
    return f"/etc/drbd.d/{name}.res"


def require_good_copy(node: Node, resources: Sequence[str]) -> None:
    """Raise errors.Failed unless the node's local disks have the newest data."""
    for name in resources:
        mirror = drbd.status(node, name)
        if not mirror or not mirror.is_up_to_date:
            raise errors.Failed(
                f"the disk of the DRBD resource '{name}' on {node.name} is "
                f"{'/'.join(mirror.own) if mirror else 'down'}, not UpToDate; nothing was changed",
                remedy="'mailha status' shows how to repair it; run 'mailha setup --undo' again "
                "when it is synchronised",
            )


class VerifyCopy(Step):
    """Check the active node's DRBD disk again: the plan may be from an earlier, interrupted run."""

    title = "verify that this node's DRBD disk is up to date"

    def __init__(self, node: Node, standby: Node, single: SingleMachine) -> None:
        super().__init__(node)
        self._standby = standby
        self._single = single

    def done(self) -> bool:
        """Return True if the standby has left the cluster, so its data cannot become newer."""
        if not self._standby.exists(corosync.FILE):
            return True
        return self._single.has_watchdog and watchdog.StopPacemaker(self._standby).done()

    def apply(self) -> None:
        """Raise errors.Failed unless the copy is up to date."""
        require_good_copy(self.node, self._single.mirrors)


class StopTimer(Step):
    """Stop mailha-watch.timer, which probes mail flow and sends alerts."""

    title = "stop the timer that checks mail flow and sends alerts"

    def done(self) -> bool:
        """Return True if the timer is disabled."""
        return not self.node.exists(watch_settings.LINK)

    def apply(self) -> None:
        """Stop and disable the timer."""
        self.node.run(["systemctl", "stop", watch_settings.TIMER])
        self.node.run(["systemctl", "disable", "--quiet", watch_settings.TIMER])


class LeaveCluster(Step):
    """Stop and disable the cluster on a node. Pacemaker stops the resources in their order."""

    def __init__(self, node: Node, single: SingleMachine) -> None:
        super().__init__(node)
        self._single = single
        self._is_active = node.name == single.node
        self.title = "stop and disable the cluster; " + (
            "the mail services stop for a moment" if self._is_active else "the guards are kept"
        )

    def done(self) -> bool:
        """Return True if the node has no corosync.conf."""
        return not self.node.exists(corosync.FILE)

    def apply(self) -> None:
        """Stop the cluster and archive its files. Raises errors.Failed if a disk stays mounted."""
        if self._is_active:
            # Remove the relay for local mail first. Otherwise stopping the MTA resource would
            # start the relay, which uses a different queue.
            self._remove_relay()
        self.node.run(
            ["systemctl", "stop", "pacemaker", "corosync"], timeout=2 * units.STOP_TIMEOUT
        )
        if not self._is_active:
            self._require_unmounted()
        if self._single.has_watchdog:
            watchdog.disable(self.node)
        watchdog.remove(self.node)
        self.node.call(ports.remove)
        remove_secrets(self.node)
        self._disable_cluster()
        self._archive_configuration()

    def _remove_relay(self) -> None:
        self.node.run(["systemctl", "disable", "--quiet", "--now", "mailha-postfix", "mailha-exim"])
        self.node.run(["rm", "-rf", programs.STANDBY_POSTFIX, programs.STANDBY_EXIM])

    def _require_unmounted(self) -> None:
        for place in self._single.places:
            if self.node.succeeds(["mountpoint", "-q", place]):
                raise errors.Failed(
                    f"{place} is still mounted on {self.node.name}",
                    remedy="unmount it, and run 'mailha setup --undo' again",
                )

    def _disable_cluster(self) -> None:
        """Disable each unit and its init script. Either one may be missing."""
        for unit in (boot.UNIT, "corosync-qdevice", "pacemaker", "corosync"):
            disable = ["disable", "--quiet", unit]
            self.node.attempt([*units.NATIVE_SYSTEMCTL, *disable], timeout=units.RELOAD_TIMEOUT)
            self.node.attempt(["systemctl", *disable], timeout=units.RELOAD_TIMEOUT)

    def _archive_configuration(self) -> None:
        """Keep the CIB and corosync.conf, which moves last because done() checks it."""
        node = self.node
        node.make_directory(BACKUP_DIRECTORY, 0o700)
        names = node.names(corosync.CIB)
        if "cib.xml" in names:
            node.run(["cp", "--backup=numbered", f"{corosync.CIB}/cib.xml", BACKUP_DIRECTORY])
        cib_files = [f"{corosync.CIB}/{name}" for name in names if name.startswith("cib")]
        node.remove(*cib_files, corosync.KEY, TESTED_DEVICES)
        _archive(node, corosync.FILE)


def _archive(node: Node, path: str) -> None:
    """Move a file to BACKUP_DIRECTORY, and flush all changes."""
    node.run(["mv", "--backup=numbered", path, BACKUP_DIRECTORY])
    node.run(["sync"], timeout=units.RELOAD_TIMEOUT)


class RemoveMirror(Step):
    """Remove a DRBD resource and its metadata, which would not reflect later writes to the disk."""

    def __init__(self, node: Node, resource: str) -> None:
        super().__init__(node)
        self._resource = resource
        self.title = f"remove the DRBD resource '{resource}' and its metadata; the data is kept"

    def done(self) -> bool:
        """Return True if the node has no configuration of the resource."""
        return not self.node.exists(resource_file(self._resource))

    def apply(self) -> str | None:
        """Remove the resource. Raises errors.Failed if its device is in use."""
        if drbd.is_up(self.node, self._resource):
            self.node.run(["drbdadm", "down", self._resource])
        # Only warn if this fails: a broken disk on the standby must not keep the mail down.
        is_wiped = self.node.succeeds(
            ["drbdadm", "--", "--force", "wipe-md", self._resource], timeout=drbd.METADATA_TIMEOUT
        )
        _archive(self.node, resource_file(self._resource))
        if not is_wiped:
            return "warning: cannot remove the metadata; never use this disk with DRBD again"
        return None


class WriteSiteUnit(Step):
    """Make the machine mount the disk and add the address at each boot."""

    title = f"write {SINGLE_UNIT}, which mounts the mail disk and adds the address at each boot"

    def __init__(self, node: Node, single: SingleMachine) -> None:
        super().__init__(node)
        self._single = single

    def done(self) -> bool:
        """Return True if the unit is enabled."""
        return units.is_enabled(self.node, SINGLE_UNIT)

    def apply(self) -> None:
        """Write the script, the unit, and the drop-in of each service."""
        for path in (SCRIPT, contents.SINGLE_FILE):
            self.node.back_up(path)
        self.node.write(SCRIPT, self._single.script, 0o755)
        self.node.write(contents.SINGLE_FILE, UNIT_TEXT)
        self.node.call(_write_drop_ins, names=self._single.guarded, timeout=units.RELOAD_TIMEOUT)
        self.node.run(["sync"], timeout=units.RELOAD_TIMEOUT)
        self.node.run(["systemctl", "enable", "--quiet", SINGLE_UNIT], timeout=units.RELOAD_TIMEOUT)


@remote
def _write_drop_ins(machine: Machine, names: Sequence[str]) -> None:
    node = local(machine)
    for name in names:
        node.write(f"{guards.DIRECTORY}/{name}.d/{DROP_IN}", DROP_IN_TEXT)


class StartSite(Step):
    """Start the site with systemd, as each boot will do."""

    title = "remove the guards, and start the site without the cluster"

    def __init__(self, node: Node, single: SingleMachine) -> None:
        super().__init__(node)
        self._single = single

    def done(self) -> bool:
        """Return False: the step is safe to repeat."""
        return False

    def apply(self) -> str | None:
        """Enable and start the units. Raises errors.Failed if a mail port stays closed."""
        single = self._single
        self.node.run(["mailha", "guards", "off", "--all"], timeout=units.STOP_TIMEOUT)
        self.node.call(units.enable, names=single.units, timeout=units.STOP_TIMEOUT)
        self.node.run(["sync"], timeout=units.STOP_TIMEOUT)
        self.node.run(["systemctl", "daemon-reload"], timeout=units.STOP_TIMEOUT)
        if units.start(self.node, [SINGLE_UNIT]):
            raise errors.Failed(
                f"the mail service is down: {SINGLE_UNIT} failed on {self.node.name}",
                remedy=f"'{SCRIPT} start' there shows why; then run 'mailha setup --undo' again",
            )
        self.node.remove(*(f"{place}/{LIST_NAME}" for place in single.places))
        failed = units.start(self.node, single.units)
        if not wait_until(LISTEN_TIMEOUT, lambda: not self._closed_ports()):
            raise errors.Failed(
                f"nothing is listening on port {self._closed_ports()[0]} of {self.node.name}",
                remedy="see 'systemctl --failed' there; then run 'mailha setup --undo' again",
            )
        lines = [f"warning: {name} did not start; see 'journalctl -u {name}'" for name in failed]
        return "\n".join(lines) or None

    def _closed_ports(self) -> list[int]:
        return sorted(set(self._single.ports) - listening(self.node))


def listening(node: Node) -> set[int]:
    """Return the TCP ports on which any process is listening."""
    rows = node.run(["ss", "-Hltn"]).splitlines()
    return {int(row.split()[3].rpartition(":")[2]) for row in rows}
