# SPDX-License-Identifier: GPL-2.0-or-later
"""Work on a database of this machine, with the scripts of mailha.products.dumps.

A database has the name of its service. The functions raise errors.Failed.
"""

from __future__ import annotations

import os
from typing import Callable

from mailha.node.machine import Machine
from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import local
from mailha.products import dumps
from mailha.products.database_servers import PACEMAKER


def query(machine: Machine, name: str, database: str, statements: str) -> str:
    """Run statements in a running server, and return its output."""
    kind = dumps.kind_of(name)
    assert kind is not None
    variables = [f"HOME={os.path.expanduser('~root')}", f"database={database}"]
    command = dumps.client_command(machine, kind, "query", name, [PACEMAKER])
    return local(machine).run(["env", *variables, *command], stdin=statements)


def change(machine: Machine, command: list[str], database: str, statements: str) -> str:
    """Run statements in a stopped server, and return its output. command: see as_owner()."""
    with_database = ["env", f"database={database}", *command]
    return local(machine).run(with_database, stdin=statements, timeout=COPY_TIMEOUT)


def locate(machine: Machine, name: str) -> list[str]:
    """Return the directories that the configuration of a server names, the main one first."""
    kind = dumps.kind_of(name)
    assert kind is not None
    return _locate(machine, kind, dumps.load_variables(machine, kind, name, ""))


def _locate(machine: Machine, kind: dumps.Dump, variables: list[str]) -> list[str]:
    found = local(machine).run(["env", *variables, *kind.command("locate")]).splitlines()
    return list(dict.fromkeys(os.path.realpath(path) for path in found))


def as_owner(
    machine: Machine, name: str, action: str, dump: str, require_own: Callable[[str], None]
) -> list[str]:
    """Return the command for the action `load` or `change` in a stopped server.

    dump: the path of the dump from which its data come, or "".
    require_own: gets each directory of the server, and raises an error unless it may be changed.
    """
    node, kind = local(machine), dumps.kind_of(name)
    assert kind is not None
    variables = dumps.load_variables(machine, kind, name, dump)
    directories = _locate(machine, kind, variables)
    for directory in directories or ["its directory"]:
        require_own(directory)
    owner = node.run(["stat", "-c", "%U", directories[0]])
    command = ["runuser", "-u", owner, "--", "env", "-C", directories[0], *variables]
    return [*command, *kind.command(action, *directories)]
