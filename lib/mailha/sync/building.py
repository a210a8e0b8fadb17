# SPDX-License-Identifier: GPL-2.0-or-later
"""What the system builds from the configuration, and keeps outside the replicated directories.

Each build runs wherever its sources arrive: after the copy by setup, replace or restore, and as a
hook of config-sync. A build must not write a replicated file. The list of trusted certificates is
therefore not among them: it is in /etc, and is copied.
"""

from __future__ import annotations

from typing import NamedTuple

from mailha.node.commands import ChildMissing
from mailha.node.machine import Machine


class Build(NamedTuple):
    """A command, and the beginnings of the paths that it reads.

    accepted: the exit codes that are no failure.
    """

    sources: tuple[str, ...]
    command: tuple[str, ...]
    accepted: tuple[int, ...] = (0,)


BUILDS = {
    # PostgreSQL does not start without the locales of its settings and databases.
    "locales": Build(
        ("/etc/locale.gen", "/usr/local/share/i18n/"), ("locale-gen", "--keep-existing")
    ),
    # -X: the links to the libraries are copied.
    "libraries": Build(("/etc/ld.so.conf", "/usr/local/lib/lib"), ("ldconfig", "-X")),
    # 65, 73: a line could not be applied, as is normal for the mail disk on the standby.
    "tmpfiles": Build(
        ("/etc/tmpfiles.d/", "/usr/local/lib/tmpfiles.d/"),
        ("systemd-tmpfiles", "--create", "--exclude-prefix=/etc"),
        accepted=(0, 65, 73),
    ),
}
"""By the name of the hook, which the manifest stores."""


def due(path: str) -> list[str]:
    """Return the names of the builds that read a path."""
    return [name for name, build in BUILDS.items() if path.startswith(build.sources)]


def run(machine: Machine, name: str, timeout: float) -> None:
    """Run a build, if this system has its program. Raises errors.Failed."""
    build = BUILDS[name]
    try:
        machine.children.run(build.command, timeout=timeout, accept=build.accepted)
    except ChildMissing:
        return
