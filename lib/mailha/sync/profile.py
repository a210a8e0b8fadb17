# SPDX-License-Identifier: GPL-2.0-or-later
"""The types that a product uses to describe its configuration to config-sync."""

from __future__ import annotations

from typing import Callable, Container, Mapping, NamedTuple

from mailha.node.machine import Machine

CERTBOT = "/etc/letsencrypt"
"""Certificates, and the accounts and settings that certbot needs to renew them."""


class ReloadedService(NamedTuple):
    """A service that runs on both nodes.

    units: its unit names.
    paths: the paths of its configuration.
    """

    units: tuple[str, ...]
    paths: tuple[str, ...]


class TableBuilder:
    """A program that builds lookup tables from text files.

    suffixes: the file name suffixes of the tables.
    """

    suffixes: tuple[str, ...] = ()

    def hook_for(self, path: str) -> str:
        """Return the name of the hook for a changed file, or "".

        A hook is a command that the standby runs after a change. The names of pending hooks are
        stored on disk, so they must be the same in all releases.
        """
        raise NotImplementedError

    def command(self, machine: Machine, hook: str, why_not: Callable[[str], str],
                replicated: Container[str]) -> tuple[str, ...]:
        """Return the command line for a hook, or () if the hook is unknown or needs no command.

        why_not: returns why a path is not selected.
        replicated: the paths that config-sync has copied. A table that is among them must not be
            rebuilt, or the nodes would differ.
        """
        raise NotImplementedError

    def activation_commands(self, machine: Machine, path: str) -> list[tuple[str, ...]]:
        """Return the commands that make the running program use a changed file."""
        raise NotImplementedError


class ConfigurationProfile(NamedTuple):
    """The configuration of a product, which must be identical on all nodes.

    summary: a description for the manual.
    directories: the directories to replicate recursively.
    files: individual files to replicate; they need not exist.
    repositories: like `files`, for the package sources that the product rewrites. They are copied
        with profile=site too.
    never: patterns for node-specific files, each with the reason.
    packages: fnmatch(3) patterns for the packages whose versions must match on all nodes.
    services: the services to reload on the standby, keyed by the name that the sender passes to the
        receiver.
    tables: the programs that build lookup tables.
    referrers: glob(7) patterns for the configuration files that are searched for the paths of other
        files, such as certificates, which are then replicated too; see mailha.sync.selection.
    """

    summary: str
    directories: tuple[str, ...]
    files: tuple[str, ...] = ()
    repositories: tuple[str, ...] = ()
    never: tuple[tuple[str, str], ...] = ()
    packages: tuple[str, ...] = ()
    services: Mapping[str, ReloadedService] = {}
    tables: tuple[TableBuilder, ...] = ()
    referrers: tuple[str, ...] = ()
