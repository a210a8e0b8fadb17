# SPDX-License-Identifier: GPL-2.0-or-later
"""Undo a setup that has not yet migrated the site."""

from __future__ import annotations

from typing import Sequence

from mailha.cluster import boot
from mailha.common import errors
from mailha.pair.node import Node
from mailha.pair.paths import BACKUP_SUFFIX, TESTED_DEVICES, WATCH_BEFORE
from mailha.services.contents import FILE
from mailha.site import watch_settings
from mailha.site.devices import remove_secrets
from mailha.steps import corosync, drbd, watchdog
from mailha.steps.configuration import OVERWRITTEN
from mailha.steps.state import COMMITTED
from mailha.tasks.setup import move
from mailha.tasks.setup.steps import ports

MARKER = "^# Made by 'mailha setup'"
"""Matches the first line of a file that setup has written."""


def undo(hosts: Sequence[Node]) -> None:
    """Remove the cluster, DRBD and the passwords. Raises errors.Failed if the mail has moved.

    A disk keeps its new file system, and any copy of the mail on it. The standby keeps the users,
    packages and configuration that it has received. If it has received the configuration, it also
    keeps the drop-ins that guard the site's units, or it would run the site's jobs a second time.
    """
    for host in hosts:
        if move.is_in_progress(host):
            raise errors.Failed(
                f"{host.name} is migrating its mail",
                remedy="'mailha setup' shows the progress; 'systemctl stop "
                f"{move.UNIT}' on {host.name} aborts the migration",
            )
        for test, reason in (
            (f"[ -e {COMMITTED} ]", "the mail has already moved"),
            (f"grep -q '<primitive' {corosync.CIB}/cib.xml", "the cluster has resources"),
        ):
            if host.test(test):
                raise errors.Failed(
                    f"on {host.name}: {reason}",
                    remedy="'mailha setup' finishes the pair; 'mailha setup "
                    "--undo' then goes back to one machine",
                )
    for host in hosts:
        watchdog.remove(host)
        host.call(ports.remove)
    for host, other in zip(hosts, hosts[::-1]):
        host.run(
            f"""ours() {{ grep -qs "{MARKER}" "$1"; }}
mailha sync pair {other.name} --remove >/dev/null 2>&1 || :
# With the site's configuration the standby would run the site's jobs a second time.
[ -e {OVERWRITTEN} ] || mailha guards off --all >/dev/null
if ours {drbd.FILE}; then
    if drbdadm status {drbd.NAME} >/dev/null 2>&1; then
        drbdadm secondary {drbd.NAME} >&2
        drbdadm down {drbd.NAME} >&2
    fi
    rm -f {drbd.FILE}
fi
if ours {corosync.FILE}; then
    systemctl stop pacemaker corosync
    systemctl disable --quiet {boot.UNIT} pacemaker corosync 2>/dev/null || :
    rm -f {corosync.FILE} {corosync.KEY} {corosync.CIB}/cib*
    for file in {corosync.FILE} {corosync.KEY}; do
        [ ! -e $file{BACKUP_SUFFIX} ] || mv $file{BACKUP_SUFFIX} $file
    done
fi
if [ -s {WATCH_BEFORE} ]; then
    mv {WATCH_BEFORE} {watch_settings.FILE}
elif [ -e {WATCH_BEFORE} ]; then
    rm -f {watch_settings.FILE} {WATCH_BEFORE}
fi
rm -f {TESTED_DEVICES} {FILE}""",
            timeout=corosync.STOP_TIMEOUT,
        )
        remove_secrets(host)
