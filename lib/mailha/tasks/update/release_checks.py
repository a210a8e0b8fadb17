# SPDX-License-Identifier: GPL-2.0-or-later
"""What can be known about an upgraded node while it lacks the data."""

from __future__ import annotations

import contextlib
import os
import re
from dataclasses import replace
from typing import Any, Sequence

from mailha.common import errors
from mailha.node.commands import describe_exit
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.calls import remote
from mailha.pair.node import Node, local
from mailha.products import config_tests
from mailha.services import contents
from mailha.site.inventory import inventory, survey, units
from mailha.site.inventory.packages import PackageDatabase
from mailha.site.model.model import Site
from mailha.steps import configuration
from mailha.steps.switchover import CONFIG_SYNC
from mailha.sync import accounts
from mailha.tasks.update.steps import pause_file

TIMEOUT = 600.0

MARIADB_TEST = ("mariadbd", "--help", "--verbose")
LIST_MIGRATIONS = ("find", "/usr/share/dbconfig-common", "-path", "*/upgrade*/*/*")


@remote
def with_new_units(machine: Machine, decisions: dict[str, Any]) -> str:
    """Return this node's site list, with the units that the new packages have enabled.

    decisions: from survey.existing_decisions(). This node cannot read the CIB before its reboot:
    the tools of Pacemaker 3.0.1 get no answer from the daemons of 3.0.0, which are still running.
    """
    listed, database = contents.read(machine), PackageDatabase(machine)
    found = inventory.collect(machine, database, units.find(machine, database), **decisions)
    new = [unit for unit in found.units if unit.package and unit.name not in listed.guarded]
    added = survey.contents(survey.SiteSurvey(replace(found, units=new), [""]), listed, {}, ())
    guarded = {**added.guarded, **listed.guarded}
    return listed._replace(units=[*listed.units, *added.units], guarded=guarded).to_json()


@remote
def packages_on_mail_disk(machine: Machine) -> list[str]:
    """Return the packages with files in a directory that moves, such as /var/lib/roundcube."""
    directories = list(contents.read(machine).mounts)
    names: set[str] = set()
    for path, owners in PackageDatabase(machine).owners.items():
        if is_within(path, directories) and not os.path.isdir(machine.root + path):
            names.update(owner.partition(":")[0] for owner in owners)
    return sorted(names)


@remote
def test_syntax(machine: Machine) -> tuple[list[str], list[str]]:
    """Return the errors in the configuration of the site, and what could not be tested."""
    listed, faults, unknown = contents.read(machine), {}, {}
    names = [unit.name for unit in listed.units if re.fullmatch(r".*[^@]\.service", unit.name)]
    for unit in machine.systemd.units(names).values():
        test = config_tests.find(machine, unit)
        if test is None:
            continue
        title = test.title
        try:
            config_tests.run(machine, test, unit, units.TIMEOUT)
        except errors.MailhaError as error:
            needs_disk = any(f"{directory}/" in error.reason for directory in listed.mounts)
            if isinstance(error, errors.NotAllowedHere) and not needs_disk:
                faults[title] = f"{title} would not start: {error}"
            else:
                unknown[title] = f"{title} cannot be tested without the mail disk: {error.reason}"
    if "mariadb.service" in names:
        # A start would report a removed setting only after InnoDB has converted its files.
        result = local(machine).attempt(["runuser", "-u", "mysql", "--", *MARIADB_TEST])
        if match := re.search(r"\[ERROR].* unknown (?:variable|option) '([\w-]+)", result.stderr):
            faults["MariaDB"] = f"MariaDB would not start: remove its setting {match[1]}"
        elif result.code != 0:
            unknown["MariaDB"] = f"MariaDB cannot be tested: mariadbd {describe_exit(result.code)}"
    return list(faults.values()), list(unknown.values())


@remote
def _modified(machine: Machine, paths: Sequence[str]) -> dict[str, float]:
    times = {}
    for path in paths:
        with contextlib.suppress(OSError):
            if not os.path.isdir(machine.root + path):
                times[path] = os.lstat(machine.root + path).st_mtime
    return times


def require_no_late_change(old: Node, new: Node, site: Site) -> None:
    """Raise errors.Failed if the new node lacks a change from the time of config-sync's pause."""
    paths = old.call(configuration.selected_paths, listed=site.contents.to_json(), timeout=TIMEOUT)
    paths = sorted({*paths, "/etc/passwd", "/etc/shadow", pause_file(site.sync)} - {accounts.FILE})
    on_old, on_new = old.call(_modified, paths=paths), new.call(_modified, paths=paths)
    since = on_old.get(pause_file(site.sync), 0.0)
    if late := [path for path in on_old if on_old[path] > max(since, on_new.get(path, 0.0) + 1)]:
        raise errors.Failed(
            f"{errors.join_names(late)} changed on {old.name} after the upgrade began",
            remedy=f"repeat each change on {new.name} (or --ignore {CONFIG_SYNC})",
        )


def schema_warnings(old: Node, new: Node) -> list[str]:
    """Name the new scripts of dbconfig-common. They cannot run on a standby."""
    # find exits with 1 on a node without dbconfig-common.
    before = set(old.run(LIST_MIGRATIONS, accept=(0, 1)).split())
    after = set(new.run(LIST_MIGRATIONS, accept=(0, 1)).split())
    return [
        f"{path} changes a schema; if the site uses that database, apply it after the switchover"
        for path in sorted(after - before)
        if "/roundcube/" not in path
    ]
