# SPDX-License-Identifier: GPL-2.0-or-later
"""The types with which a product describes its configuration to config-sync."""

from __future__ import annotations

from typing import Callable, Container, Mapping, NamedTuple

from mailha.node.machine import Machine

CERTBOT = "/etc/letsencrypt"
"""Certificates, and the accounts and settings that certbot needs to renew them."""


class ReloadedService(NamedTuple):
    """A service that runs on both nodes. units: its unit names. paths: its configuration."""

    units: tuple[str, ...]
    paths: tuple[str, ...]


class TableBuilder:
    """A program that builds lookup tables from text files. suffixes: of the table files."""

    suffixes: tuple[str, ...] = ()

    def hook_for(self, path: str) -> str:
        """Return the name of the hook for a changed file, or "".

        The manifest stores the name, so it must be the same in all releases.
        """
        raise NotImplementedError

    def command(self, machine: Machine, hook: str, why_not: Callable[[str], str],
                replicated: Container[str]) -> tuple[str, ...]:
        """Return the command line for a hook; () for an unknown hook, or if it needs no command.

        why_not: returns why a path is not selected. replicated: the paths in the manifest. A
        replicated table must not be built again, or the nodes would differ.
        """
        raise NotImplementedError


class ConfigurationProfile(NamedTuple):
    """The configuration of a product, which must be equal on all nodes.

    summary: a description for the manual. directories: replicated recursively. files: single files,
    which need not exist. never: patterns of node-specific files, each with the reason. packages:
    fnmatch(3) patterns of the packages whose versions must be equal. services: the services to
    reload on the standby, by the name that the sender passes to the receiver. tables: the builders
    of lookup tables. referrers: glob(7) patterns of the files that refer to other files, see
    mailha.sync.selection.
    """

    summary: str
    directories: tuple[str, ...]
    files: tuple[str, ...] = ()
    never: tuple[tuple[str, str], ...] = ()
    packages: tuple[str, ...] = ()
    services: Mapping[str, ReloadedService] = {}
    tables: tuple[TableBuilder, ...] = ()
    referrers: tuple[str, ...] = ()
