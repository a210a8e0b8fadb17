# SPDX-License-Identifier: GPL-2.0-or-later
"""With "attachment_storage = auto", only the database knows whether attachments are files."""

from __future__ import annotations

import os
import re

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.kopano.configuration import ServiceConfiguration
from mailha.products.mariadb.durability import MARIADB_CLIENT

_QUERY = "SELECT value FROM settings WHERE name = 'attachment_storage'"

_THROUGH_PIPE = ("sh", "-c", 'cat | "$@"', "sh")
"""A child's stdin is a file that all users seem able to write, and the client ignores those."""

_NEW_DATABASE = re.compile(rb"(?m)^ERROR (1049|1146) ")
"""The database or its table does not exist yet."""


def are_files(machine: Machine, server: ServiceConfiguration, timeout: float) -> bool:
    """Return True if the database selects files, as a new one does. Raises errors.Failed."""
    client = "mariadb" if machine.files.exists(MARIADB_CLIENT) else "mysql"
    options = ["--defaults-file=/dev/stdin", "--batch", "--skip-column-names"]
    result = machine.children.run(
        [*_THROUGH_PIPE, client, *options, f"--execute={_QUERY}"],
        stdin=_login(server),
        timeout=timeout,
        accept=(0, 1),
    )
    if result.code == 0:
        return result.stdout.strip() not in (b"database", b"s3")
    if _NEW_DATABASE.search(result.stderr):
        return True
    raise errors.Failed(errors.one_line(os.fsdecode(result.stderr).strip()))


def _login(server: ServiceConfiguration) -> bytes:
    """Return the client's option file for the server's own login."""
    database = server.database
    assert database is not None
    options = {"host": database.host, "user": database.user, "database": database.name}
    options["password"] = server.database_password()
    if database.host != "localhost":
        options["port"] = str(database.port)
    elif database.socket:
        options["socket"] = database.socket
    lines = ["[client]"]
    for name, value in options.items():
        escaped = value.replace("\\", "\\\\").replace('"', '\\"')
        lines.append(f'{name}="{escaped}"')
    return os.fsencode("\n".join([*lines, ""]))
