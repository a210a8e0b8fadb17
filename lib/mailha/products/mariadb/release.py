# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep an older release of MariaDB away from data that a newer one has opened.

The versions of one release read each other's data. A newer release needs no approval: its package
may have converted the data without the agent, and a refusal would then stop the next failover.
"""

from __future__ import annotations

import contextlib
import os
import re

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.products.mariadb import durability
from mailha.services import release
from mailha.services.parameters import disk_timeout

REFUSES_CRASHED_DATA = "Upgrade after a crash is not supported"
"""After this error the data are unchanged, and only the older release can recover them."""


def data_directory(machine: Machine) -> str:
    """Return the directory of the data and of the record. Raises errors.Failed."""
    return durability.read_configured_settings(machine)["datadir"]


def check_and_record(call: Call, machine: Machine) -> release.Record | None:
    """Record this release, and return the record of the older one that it replaces.

    Raises errors.NotAllowedHere if a newer release has run. Any doubt permits the start.
    """
    timeout = disk_timeout(call)
    try:
        installed = _installed_version(machine, timeout)
        directory = data_directory(machine)
        last = release.read(machine, directory, timeout)
        record = release.Record("mariadb", installed, call.node or "unknown", machine.clock.wall())
        is_same = last is not None and last.version.release == installed.release
        # Write it at each start: Debian's package gives the file to mysql at each upgrade.
        if is_same or last is None and machine.files.exists(f"{directory}/mysql"):
            release.write(machine, directory, record, timeout)
    except errors.Failed as error:  # MySQL has no mariadbd, and refuses newer data itself
        call.log.info(f"cannot check or record which release runs on the data: {error.reason}")
        return None
    if last is None or is_same:
        return None
    _refuse_newer_data(installed, last, directory)
    release.write(machine, directory, record, timeout)
    return last


def check(call: Call, machine: Machine) -> None:
    """Raise the refusal of check_and_record(), and change nothing."""
    timeout = disk_timeout(call)
    with contextlib.suppress(errors.Failed):
        installed = _installed_version(machine, timeout)
        directory = data_directory(machine)
        if last := release.read(machine, directory, timeout):
            _refuse_newer_data(installed, last, directory)


def _installed_version(machine: Machine, timeout: float) -> Version:
    output = machine.children.run(["mariadbd", "--version"], timeout=timeout).stdout
    return Version("".join(re.findall(r"Ver ([\d.]+)", os.fsdecode(output))))


def _refuse_newer_data(installed: Version, last: release.Record, directory: str) -> None:
    if last.version.newer_release(installed):
        raise errors.NotAllowedHere(
            f"MariaDB {installed} on this node is older than {last.version}, which ran on this "
            f"data on node '{last.node}'",
            remedy=f"upgrade this node; only if a backup of {installed} has been restored, delete "
            f"{os.path.join(directory, release.RECORD_FILE_NAME)}",
        )


def retract(call: Call, machine: Machine, last: release.Record) -> None:
    """Write the previous record again. Raises errors.Failed."""
    release.write(machine, data_directory(machine), last, disk_timeout(call))
