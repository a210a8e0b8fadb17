# SPDX-License-Identifier: GPL-2.0-or-later
"""The argument that selects a config-sync resource."""

from __future__ import annotations

import argparse

from mailha.cluster import cib
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.sync.settings import SyncPlaces
from mailha.sync.status import resource_names

HELP = "name of the resource; needed only if this node has several"

CIB_TIMEOUT = 2.0


def add_argument(parser: argparse.ArgumentParser) -> None:
    """Add the resource as a positional argument."""
    parser.add_argument("resource", metavar="RESOURCE", nargs="?", default="", help=HELP)


def add_option(parser: argparse.ArgumentParser) -> None:
    """Add the resource as an option, for a verb that already has a positional argument."""
    parser.add_argument("-r", "--resource", metavar="RESOURCE", default="", help=HELP)


def selected_resource(machine: Machine, options: argparse.Namespace) -> SyncPlaces:
    """Return the locations of the selected resource's own files. Raises errors.Failed."""
    names = resource_names(machine)
    if options.resource:
        places = SyncPlaces(options.resource)
        if options.resource not in names:
            raise errors.Failed(f"unknown config-sync resource '{options.resource}'",
                                remedy=_remedy(names))
        return places
    if len(names) > 1:
        names = _still_configured(machine, names) or names
    if len(names) != 1:
        raise errors.Failed("this node has no config-sync resource" if not names else
                            "this node has several config-sync resources",
                            remedy=_remedy(names))
    return SyncPlaces(names[0])


def _still_configured(machine: Machine, names: list[str]) -> list[str]:
    """Return the names that the cluster has. The kept copies of a renamed resource stay."""
    try:
        configuration = cib.read(machine, CIB_TIMEOUT)
    except errors.Failed:
        return []
    return [name for name in names if cib.find(configuration, name)]


def _remedy(names: list[str]) -> str:
    if not names:
        return "start the resource in the cluster; it appears on the standby after the first " \
            "transfer"
    return f"specify {' or '.join(names)}"
