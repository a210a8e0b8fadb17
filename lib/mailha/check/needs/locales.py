# SPDX-License-Identifier: GPL-2.0-or-later
"""The locales that the site uses. Each node builds or installs its own.

A locale counts if the active node has it, and the site's configuration or a PostgreSQL database
names it. The rule is silent about the language in which the administrator has installed a node.
"""

from __future__ import annotations

import json
import os
import re
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Iterator

from mailha.check.needs.sources import DISK_TIMEOUT, ServiceSources, read_files
from mailha.common.errors import printable
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.commands import ChildMissing
from mailha.node.machine import Machine
from mailha.node.mounts import is_at_or_below

TIMEOUT = 5.0

DATABASES_FILE = "global/1262"
"""The table pg_database in PostgreSQL's data directory. It has the names as plain text."""

MAX_SIZE = 1 << 20

_NAME = re.compile(r"[a-z]{2,3}_[A-Z]{2}\.[A-Za-z0-9-]+(?:@[a-z]+)?")


@dataclass
class LocaleFacts:
    """The locales of one node.

    installed: as `locale -a` prints them.
    used: those of them that the site uses, as it spells them, each with a file that names it.
    """

    installed: list[str] = field(default_factory=list)
    used: dict[str, str] = field(default_factory=dict)


def collect(machine: Machine, service: ServiceSources) -> LocaleFacts | None:
    """Return the facts of this node; None if it cannot list its locales. Raises errors.Failed."""
    try:
        listing = machine.children.run(["locale", "-a"], timeout=TIMEOUT).stdout
    except ChildMissing:
        return None
    facts = LocaleFacts(os.fsdecode(listing).split())
    named = _named_by_postgresql(machine, service)
    for file in service.files:
        if not service.is_job(file.path):
            named.update(dict.fromkeys(_NAME.findall("\n".join(file.lines)), file.path))
    for name, path in named.items():
        if _as_listed(name) in facts.installed:
            facts.used[name] = path
    return facts


def _named_by_postgresql(machine: Machine, service: ServiceSources) -> dict[str, str]:
    """Return the locales in the files of each PostgreSQL that runs on a mail disk."""
    settings, directories = set(), set()
    for process in machine.processes.find_named(["postgres", "postmaster"]):
        directory = process.directory()
        if any(is_at_or_below(directory, moving) for moving in service.moving):
            directories.add(directory)
            settings.update([f"{directory}/postgresql.conf", f"{directory}/postgresql.auto.conf"])
            settings.update(re.findall(r"config[_-]file=(/\S+)", " ".join(process.arguments)))

    def read_files_of_postgresql() -> bytes:
        named = {}
        for directory in sorted(directories):
            path = f"{directory}/{DATABASES_FILE}"
            named.update(dict.fromkeys(_NAME.findall(_read_table(machine, path)), path))
        for file in read_files(machine, sorted(settings)):
            named.update(dict.fromkeys(_NAME.findall("\n".join(file.lines)), file.path))
        return json.dumps(named).encode()

    if not directories:
        return {}
    answer = machine.children.bounded(read_files_of_postgresql, timeout=DISK_TIMEOUT)
    return dict(json.loads(answer))


def _read_table(machine: Machine, path: str) -> str:
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
    with suppress(OSError), open(os.open(machine.root + path, flags), "rb") as file:
        return (file.read(MAX_SIZE) or b"").decode("latin-1")
    return ""


def _as_listed(name: str) -> str:
    """Return a name as the C library spells it: en_US.utf8 for en_US.UTF-8."""
    language, _, codeset = name.partition(".")
    return f"{language}.{codeset.replace('-', '').lower()}"


def find_problems(used: LocaleFacts, present: LocaleFacts, standby: str) -> Iterator[Finding]:
    """Yield the locales that the active node uses and the standby lacks."""
    for name, path in used.used.items():
        if _as_listed(name) not in present.installed:
            yield Finding(
                catalog.LOCALE_MISSING,
                WARNING,
                f"{standby} lacks the locale {name}, which {printable(path)} names",
                "After a failover, the service that uses it may not start.",
                "enable it in /etc/locale.gen, and run 'locale-gen' there; on RHEL or SUSE, "
                "install its glibc package",
                standby,
            )
