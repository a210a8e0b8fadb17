# SPDX-License-Identifier: GPL-2.0-or-later
"""What MariaDB needs before a new release: a dump, and a setting for its directory."""

from __future__ import annotations

import os
import signal
from typing import Mapping, Sequence

from mailha.node.commands import ChildResult
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import local
from mailha.products import database_servers
from mailha.products.dumps import client_command, kind_of, origin_file
from mailha.products.mariadb import data_directory
from mailha.products.mariadb.agent import SERVICE
from mailha.services import contents
from mailha.site.backup import dumping
from mailha.site.backup.layout import DatabaseDump
from mailha.steps import apt

DIRECTORY = "/var/backups/mailha/before-release"
FILE = f"{DIRECTORY}/mariadb.sql"


@remote
def pin_directory(machine: Machine) -> None:
    """Keep a new package from choosing another data directory. Raises errors.Failed."""
    data_directory.pin(machine, contents.directories(machine))


@remote
def save(machine: Machine) -> str:
    """Write FILE, and return the socket of the server. Raises errors.Failed."""

    def run(command: Sequence[str], environment: Mapping[str, str]) -> ChildResult:
        return machine.children.run(
            command, environment=environment, timeout=apt.TIMEOUT, accept=range(-signal.NSIG, 256)
        )

    kind, node = kind_of(SERVICE.name), local(machine)
    assert kind is not None
    node.make_directory(DIRECTORY, 0o700)
    # After a power cut, half a dump must not have the name of a whole one.
    command = client_command(machine, kind, "dump", SERVICE.name)
    partial = DatabaseDump(kind.name, f"{DIRECTORY}/mariadb.partial", command)
    machine.files.remove(FILE)
    umask = os.umask(0o077)
    try:
        dumping.dump(machine, partial, run, "the site was not moved", "see MariaDB's journal")
    finally:
        os.umask(umask)
        machine.files.remove(origin_file(partial.file))
    node.run(["sync", partial.file])
    node.run(["mv", partial.file, FILE])
    return database_servers.running(machine, kind.programs, [SERVICE.unit]).socket
