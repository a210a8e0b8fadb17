# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for the backup and the data directories in `mailha restore`.

One file stands for all data, and its text says where they come from. test_restore.py has the
checks of a backup, and the exchange of real directories.
"""

from __future__ import annotations

import contextlib
import shutil
from types import SimpleNamespace

from fake_pair import isolation
from fake_pair.registry import replaces

from mailha.cluster import cib
from mailha.services.contents import Contents
from mailha.tasks.restore.extracted import BEFORE, WORK

DATA, ASIDE = "/data", f"/{BEFORE}"

CLOSED = "/closed-backup"
"""Names the backup that the restore has closed to other users."""

RESTORE = "mailha.tasks.restore"


def here():
    return isolation.current_pair().processes[-1].machine


@replaces(f"{RESTORE}.command.ExtractedBackup")
def backup(directory, ignored=()):
    return SimpleNamespace(
        directory=directory,
        identity=directory,
        ignored=ignored,
        title="the backup",
        warnings=[],
        facts=SimpleNamespace(failed_dumps={}, omitted={}),
        is_readable_by_all=False,
        make_private=lambda: here().write(CLOSED, directory),
        site=Contents(address="192.0.2.200"),
        cib=cib.parse(b'<configuration><nodes><node id="1" uname="a"/></nodes></configuration>'),
        dumps_to_load=lambda: ["mariadb"],
        newer_products=lambda machine: {},
    )


@replaces(f"{RESTORE}.on_machine.MachineRestore.plan")
@replaces(f"{RESTORE}.on_pair.PairRestore.plan")
@replaces(f"{RESTORE}.on_pair.PairRestore.hold_disks")
@replaces(f"{RESTORE}.address.choose")
@replaces(f"{RESTORE}.places._copy")
@replaces(f"{RESTORE}.counters.plan")
@replaces(f"{RESTORE}.counters._database_counters")
@replaces(f"{RESTORE}.counters._raise_copies")
@replaces(f"{RESTORE}.counters._raise_folders")
def nothing(*arguments):
    return ""


run_repair = nothing
"""A test can replace this."""


@replaces(f"{RESTORE}.repair.repair")
def repair(machine, saved):
    return run_repair(machine, saved)


@replaces(f"{RESTORE}.repair.is_needed")
def is_live_backup(machine, saved):
    return True


@replaces(f"{RESTORE}.directories.existing")
def existing(disk, name):
    return [name] if here().files.exists(f"{disk}/{name}") else []


@replaces(f"{RESTORE}.directories.own")
def own_directory(disk, name):
    directory = here().path(f"{disk}/{name}")
    directory.mkdir(parents=True, exist_ok=True)
    return contextlib.nullcontext(str(directory))


def move(old, new):
    if here().files.exists(old):
        assert not here().files.exists(new), "the previous and the restored data are mixed"
        here().path(old).rename(here().path(new))


@replaces(f"{RESTORE}.places.move_out")
def move_out(node, record, prefix):
    move(DATA, f"/{prefix}")


@replaces(f"{RESTORE}.places.move_back")
def move_back(node, record):
    move(ASIDE, DATA)


@replaces(f"{RESTORE}.places._move_in")
def move_in(restore, saved):
    here().write(DATA, "half")


@replaces(f"{RESTORE}.databases.load")
def load(restore, saved, name):
    here().write(DATA, "restored")


@replaces(f"{RESTORE}.places.remove_work")
def remove_work(node, disks):
    shutil.rmtree(here().path(f"{disks[-1]}/{WORK}"))
