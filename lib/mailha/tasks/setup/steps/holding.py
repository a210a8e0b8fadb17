# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep units and resources stopped while their data move to the mail disk."""

from __future__ import annotations

import contextlib
from typing import Iterator, Sequence

from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.steps import transitions, units

RUNTIME_UNITS = "/run/systemd/system"

DROP_IN = "zz-mailha-hold.conf"

NEVER_START = "[Unit]\nConditionPathExists=!/\n"

STOPPED_UNTIL = """\
<primitive id="{name}">
  <meta_attributes id="{name}-hold" score="INFINITY">
    <rule id="{name}-hold-rule" score="0">
      <date_expression id="{name}-hold-date" operation="lt" end="{end}"/>
    </rule>
    <nvpair id="{name}-hold-role" name="target-role" value="Stopped"/>
  </meta_attributes>
</primitive>"""
"""The rule expires, so the resource starts again if the node that runs setup dies."""


def hold_units(node: Node, names: Sequence[str]) -> None:
    """Stop units, so that no socket, timer or monitor can start them."""
    for name in names:
        node.write(f"{RUNTIME_UNITS}/{name}.d/{DROP_IN}", NEVER_START)
    units.reload(node)
    units.stop(node, names)


def release_units(node: Node) -> None:
    """Allow all held units to start again, including those of a run that was killed."""
    directories = [name for name in node.names(RUNTIME_UNITS) if name.endswith(".d")]
    node.remove(*(f"{RUNTIME_UNITS}/{directory}/{DROP_IN}" for directory in directories))
    units.reload(node)


@contextlib.contextmanager
def resources_stopped(node: Node, names: Sequence[str], sync: str) -> Iterator[None]:
    """Keep resources stopped through Pacemaker.

    sync: the config-sync resource, which may stop and start with them.
    """
    if not names:
        yield
        return
    cluster = Cluster(node)
    try:
        end = node.run(["date", "-u", "-d", "30 minutes", "+%FT%TZ"])
        for name in names:
            cluster.modify_resource(STOPPED_UNTIL.format(name=name, end=end))
        transitions.wait_for(node, names)
        yield
    finally:
        for name in names:
            cluster.delete("meta_attributes", f"{name}-hold")
        transitions.wait_for(node, names, [sync])


def require_stopped(node: Node, names: Sequence[str]) -> None:
    """Raise errors.Failed if one of the resources is running."""
    for name in names:
        if Cluster(node).locate(name):
            raise errors.Failed(
                f"Pacemaker is not keeping {name} stopped",
                remedy="leave maintenance mode, and run 'mailha setup'",
            )
