# SPDX-License-Identifier: GPL-2.0-or-later
"""Add Postfix to a running cluster.

The mail server is not restarted. Postfix is first started by hand, with its queue on the mail disk,
and only then gets its resource. So a failed start causes no failover, and Postfix continues as
before. After a successful start, Pacemaker's probe finds Postfix already running.
"""

from __future__ import annotations

import contextlib
from dataclasses import replace

from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.pair.copying import COPY_TIMEOUT, rsync
from mailha.pair.node import CommandFailed
from mailha.pair.software import install_hint
from mailha.products import programs
from mailha.products.postfix.agent import DEFAULT_QUEUE, STANDBY
from mailha.products.postfix.product import PRODUCT
from mailha.products.postfix.sync_hooks import ALIAS_FILES
from mailha.products.product import Volume
from mailha.site.inventory import missing_settings
from mailha.site.model.model import Pair
from mailha.site.render import render
from mailha.site.render.patch import Patch
from mailha.steps import cluster, local_mail, queue_mounts, transitions, units
from mailha.steps.step import Step
from mailha.tasks.setup.steps import program_settings, rehearsal

FILES_TO_COPY = ("/etc/postfix", *ALIAS_FILES)
"""The files that Postfix needs on the standby of a cluster without config-sync."""

MOVED = "moved"
"""The prefix of the queue files from the standby. No queue id starts with it."""

TO_MAILDROP = f"""\
[ ! -e /etc/postfix/main.cf ] || postsuper -r ALL incoming active deferred || :
cd {DEFAULT_QUEUE}/maildrop 2>/dev/null || exit 0
for file in *; do
case $file in '*'|{MOVED}*) continue ;; esac
# A file that is still being written is not executable yet.
[ ! -x "$file" ] || mv "$file" "{MOVED}$file"
done
ls | grep ^{MOVED} | head -n 1 || :"""
"""Moves the queued messages to maildrop, and prints the name of one of them, if any."""

RESTORE_QUEUE = f"""\
[ -d "$1" ] || exit 0
mount --bind "$1" {DEFAULT_QUEUE}
postsuper -r ALL incoming active deferred || :
umount {DEFAULT_QUEUE}
for part in maildrop hold; do
    [ ! -d "$1/$part" ] || find "$1/$part" -type f -exec mv -t {DEFAULT_QUEUE}/$part {{}} +
done"""
"""Moves messages from the queue on the mail disk back to the local queue, for a rollback."""


def require_movable_queue(pair: Pair) -> None:
    """Raise errors.Failed if a queue directory is not a plain one: the agent mounts over it."""
    for node in pair.nodes:
        if node.succeeds(["test", "-L", DEFAULT_QUEUE]):
            raise errors.Failed(
                f"{DEFAULT_QUEUE} on {node.name} is a symbolic link",
                remedy="stop Postfix, replace the link with the directory to which it leads, and "
                "start Postfix",
            )
        if node.succeeds(["mountpoint", "-q", DEFAULT_QUEUE]):
            raise errors.Failed(
                f"{DEFAULT_QUEUE} on {node.name} is a separate file system",
                remedy="stop Postfix, copy the contents into the directory under "
                "the mount, and remove the mount from /etc/fstab",
            )


def _queue_volume(pair: Pair) -> Volume:
    """Return the disk with the most free space: the queue grows while the mail server is down."""
    volumes = {volume.place: volume for volume in pair.site.volumes}
    # df exits with 1 if a directory is missing, and still lists the others.
    table = pair.active.run(["df", "--output=avail,target", *volumes], accept=(0, 1))
    rows = []
    for line in table.splitlines()[1:]:
        available, place = line.split(maxsplit=1)
        rows.append((int(available), place))
    _, largest = max(rows, default=(0, ""))
    if largest not in volumes:
        raise errors.Failed(
            f"no mail disk is mounted on {pair.active.name}", remedy="'mailha check' may show why"
        )
    return volumes[largest]


class AddPostfix(Step):
    """Put Postfix under cluster control, with the queued messages of both nodes.

    The step cannot be interrupted, because a later run would not recognise a half-migrated Postfix.
    """

    title = "add Postfix to the cluster; it will not accept mail for a few seconds"
    interruptible = False

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._pair = pair
        volume = _queue_volume(pair)
        self.queue = f"{volume.place}/{PRODUCT.resource}"
        self._resource = PRODUCT.primitive({"queue_dir": self.queue})
        self._patch = Patch(old=cluster.is_old_pacemaker(self.node))
        runs_commands = missing_settings.postfix_runs_commands(self.node)
        render.add_mta(self._patch, replace(pair.site, mta=self._resource), runs_commands)
        self._patch.order(volume.resource, PRODUCT.resource)

    def done(self) -> bool:
        """Return True if the cluster has the resource."""
        return cluster.has_element(self.node, PRODUCT.resource)

    def apply(self) -> str:
        """Start Postfix on the mail disk, and add it to the cluster."""
        standby = self._pair.standby
        if not standby.has_program("postconf") or not standby.exists(DEFAULT_QUEUE):
            raise errors.Failed(
                f"Postfix is not installed on {standby.name}",
                remedy=install_hint(standby, "postfix"),
            )
        require_movable_queue(self._pair)
        cluster.require_harmless(self.node, self._patch)
        warning = queue_mounts.CopyQueueMounts(self._pair).apply()
        try:
            warning = "\n".join(filter(None, [warning, self._start_on_the_disk()]))
            self._load()
        except errors.Failed as error:
            if self.node.succeeds(["postfix", "status"]):
                raise
            raise errors.Failed(
                str(error),
                remedy=f"Postfix is stopped on {self.node.name}: if 'crm_mon -1rf' "
                "does not show it, run 'systemctl start postfix' there",
            ) from None
        return (
            f"Postfix is in the cluster, on {self.node.name}. The MX record must point to "
            f"{self._pair.site.ip}." + (f"\n{warning}" if warning else "")
        )

    def _start_on_the_disk(self) -> str:
        """Start Postfix on the mail disk, and return warnings. On failure, start it as before."""
        pair, rows = self._pair, [programs.POSTFIX]
        try:
            self._move_standby_queue()
            units.stop(self.node, PRODUCT.units)
            program_settings.back_up(self.node, rows)
            warnings = program_settings.configure(pair, rows)
            rehearsal.call_agent(self.node, self._resource, "start")
            for node in pair.nodes:
                local_mail.RelayLocalMail(node, pair, rows).apply()
        except errors.Failed:
            self._roll_back()
            raise
        return warnings

    def _move_standby_queue(self) -> None:
        """Stop Postfix on the standby, and move its queued messages to the active node.

        No message is lost: the standby deletes its files only after the copy.
        """
        standby, maildrop = self._pair.standby, f"{DEFAULT_QUEUE}/maildrop"
        units.stop(standby, PRODUCT.units)
        if standby.script(TO_MAILDROP, timeout=units.STOP_TIMEOUT):
            rsync(
                standby,
                self.node,
                ["--archive", f"--include={MOVED}*", "--exclude=*"],
                f"{maildrop}/",
                f"{maildrop}/",
                timeout=COPY_TIMEOUT,
            )
            standby.run(["find", maildrop, "-name", f"{MOVED}*", "-delete"])

    def _roll_back(self) -> None:
        """Start Postfix on both nodes as before."""
        with contextlib.suppress(errors.Failed):
            rehearsal.call_agent(self.node, self._resource, "stop")
        with contextlib.suppress(CommandFailed):
            self.node.run(["systemctl", "stop", STANDBY], timeout=units.STOP_TIMEOUT)
            self.node.script(RESTORE_QUEUE, self.queue, timeout=units.STOP_TIMEOUT)
        for node in self._pair.nodes:
            with contextlib.suppress(CommandFailed):
                node.run(["systemctl", "disable", "--now", STANDBY], timeout=units.STOP_TIMEOUT)
                node.run(["mailha", "guards", "off", PRODUCT.resource], timeout=units.STOP_TIMEOUT)
                # Messages have been copied: see mailha.products.postfix.integrity.
                node.attempt(["postsuper", "maildrop", "hold"], timeout=units.STOP_TIMEOUT)
                for name in units.enabled(node, PRODUCT.units):
                    node.run(["systemctl", "start", name], timeout=units.STOP_TIMEOUT)

    def _load(self) -> None:
        """Add the running Postfix to the cluster, and copy its configuration to the standby."""
        pair = self._pair
        # Copy the table of trusted addresses directly. It contains the node's address, and with
        # another profile than "site" config-sync skips such files.
        table = programs.TRUSTED_TABLE
        pair.standby.write(table, self.node.run(["cat", table]) + "\n")
        Cluster(self.node).modify(str(self._patch))
        transitions.wait_for(self.node, [PRODUCT.resource], [pair.site.sync])
        if Cluster(self.node).locate(PRODUCT.resource) != self.node.name:
            raise errors.Failed(
                "Postfix is not running in the cluster", remedy="'crm_mon -1rf' shows why"
            )
        for node in pair.nodes:
            node.run(["mailha", "guards", "on", PRODUCT.resource])
            # Not every distribution has all of these units.
            node.attempt(["systemctl", "disable", "--quiet", *PRODUCT.units])
        if pair.site.sync:
            self.node.run(
                ["mailha", "sync", "push", pair.site.sync, "--timeout", "600"], timeout=630
            )
            return
        for path in filter(self.node.exists, FILES_TO_COPY):
            pair.standby.back_up(path)
            rsync(self.node, pair.standby, ["--archive"], path, "/etc/")
