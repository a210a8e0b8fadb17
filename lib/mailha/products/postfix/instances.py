# SPDX-License-Identifier: GPL-2.0-or-later
"""The running instances of Postfix and their settings, as postconf prints them."""

from __future__ import annotations

import os
from typing import Mapping, NamedTuple

from mailha.node.commands import ChildMissing
from mailha.node.machine import Machine

TIMEOUT = 15.0
"""Timeout for a Postfix command, a lookup, or the banner of a busy filter, in seconds."""

_BOOT_LINK = "/etc/systemd/system/multi-user.target.wants/postfix.service"


class MasterCfRow(NamedTuple):
    """Two columns of master.cf. chroot is "y", "n" or "-"."""

    chroot: str
    program: str


class PostfixContainer(NamedTuple):
    """The container of an instance. docker: the command. pid: that of Postfix's master."""

    docker: tuple[str, ...]
    name: str
    pid: int

    @property
    def prefix(self) -> list[str]:
        """The words that run a command in the container."""
        return [*self.docker, "exec", "--interactive", "--user=0", self.name]


class PostfixInstance(NamedTuple):
    """A running instance of Postfix.

    settings: all main.cf parameters, with variables expanded.
    explicit: the names of the parameters that are set in main.cf.
    overrides: the -o options of each service in master.cf.
    services: the entries of master.cf, by names such as "smtp/inet".
    """

    directory: str
    settings: Mapping[str, str]
    explicit: frozenset[str]
    overrides: Mapping[str, Mapping[str, str]]
    services: Mapping[str, MasterCfRow]
    container: PostfixContainer | None = None

    @property
    def name(self) -> str:
        """The directory, after the name of the container if there is one."""
        return f"{self.container.name}:{self.directory}" if self.container else self.directory

    @property
    def prefix(self) -> list[str]:
        """The words that run a command where this instance runs."""
        return self.container.prefix if self.container else []

    def advice(self, program: str, argument: str) -> str:
        """Return a Postfix command as the administrator types it."""
        prefix = f"docker exec {self.container.name} " if self.container else ""
        option = "" if self.directory == "/etc/postfix" else f" -c {self.directory}"
        return f"{prefix}{program}{option} {argument}"

    def command(self, program: str, *arguments: str) -> list[str]:
        """Return the command line that runs a Postfix program for this instance."""
        return [*self.prefix, f"{self.settings['command_directory']}/{program}", "-c",
                self.directory, *arguments]

    def value(self, service: str, parameter: str) -> str:
        """Return the value that a parameter has for one service."""
        return self.overrides.get(service, {}).get(parameter, self.settings.get(parameter, ""))

    @property
    def local_domains(self) -> list[str]:
        """The local domains that are listed directly, not in a file or table."""
        return [domain for name in ("virtual_mailbox_domains", "mydestination")
                for domain in words(self.settings.get(name, ""))
                if "." in domain and not set(domain) & set(":/!")]


def starts_at_boot(machine: Machine) -> bool:
    """Return True if postfix.service is enabled."""
    return machine.files.exists(_BOOT_LINK)


def running(machine: Machine) -> list[PostfixInstance]:
    """Return the instances running on this node, the primary one first. Raises errors.Failed."""
    try:
        primary = read(machine, "/etc/postfix")
    except ChildMissing:
        return []
    others = [read(machine, directory)
              for directory in words(primary.settings.get("multi_instance_directories", ""))]
    # "master -t" fails if a master process is running. Unlike "postfix status", it logs nothing.
    return [instance for instance in (primary, *others) if machine.children.run(
        [f"{instance.settings['daemon_directory']}/master", "-c", instance.directory, "-t"],
        timeout=TIMEOUT, accept=(0, 1)).code]


def read(machine: Machine, directory: str, container: PostfixContainer | None = None
         ) -> PostfixInstance:
    """Return the instance with a configuration directory. Raises errors.Failed."""
    def postconf(option: str) -> str:
        command = [*(container.prefix if container else ()), "postconf", "-c", directory, option]
        return os.fsdecode(machine.children.run(command, timeout=TIMEOUT).stdout)

    if container:       # each command is slow there, and only its queue and log are read
        return parse(directory, postconf("-x"), "", postconf("-xP"), "")._replace(
            container=container)
    return parse(directory, postconf("-x"), postconf("-n"), postconf("-xP"), postconf("-M"))


def parse(directory: str, expanded: str, explicit: str, options: str,
          master: str) -> PostfixInstance:
    """Return an instance from the output of postconf with -x, -n, -xP and -M."""
    def pairs(text: str) -> dict[str, str]:
        return {name: value.strip() for line in text.splitlines()
                for name, _, value in [line.partition(" =")]}

    overrides: dict[str, dict[str, str]] = {}
    for key, value in pairs(options).items():
        service, _, name = key.rpartition("/")
        overrides.setdefault(service, {})[name] = value
    return PostfixInstance(directory, pairs(expanded), frozenset(pairs(explicit)), overrides,
                           {f"{row[0]}/{row[1]}": MasterCfRow(row[4], row[7])
                            for row in map(str.split, master.splitlines()) if len(row) > 7})


def words(value: str) -> list[str]:
    """Split a list as Postfix does: text in braces stays together."""
    elements, depth = [""], 0
    for character in value:
        depth += (character == "{") - (character == "}")
        if depth <= 0 and character in ", \t":
            elements.append("")
        else:
            elements[-1] += character
    return [element for element in elements if element]
