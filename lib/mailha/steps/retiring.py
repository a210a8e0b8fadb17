# SPDX-License-Identifier: GPL-2.0-or-later
"""Take units out of the site: stop them, disable them, and only then remove their guards.

A package enables its units on the standby, too. Only the guard has kept them from starting there.
"""

from __future__ import annotations

from typing import Collection

from mailha.pair.node import Node
from mailha.services import guards
from mailha.steps import units
from mailha.steps.step import Step

RETIRED = "retired"
"""In place of a resource: the owner of a guard that never lets its unit start."""


class DisableUnits(Step):
    """Stop and disable units on one node.

    what: the units, as the plan names them.
    """

    def __init__(self, node: Node, names: Collection[str], what: str) -> None:
        super().__init__(node)
        self.title = f"stop and disable {what}"
        self._names = names

    def done(self) -> bool:
        """Return False: the step is safe to repeat, and the plan must show it."""
        return False

    def apply(self) -> None:
        """Stop and disable the units. Raises errors.Failed."""
        units.stop(self.node, self._names)
        units.disable(self.node, self._names)
        units.reset_failed(self.node, self._names)


def remove_guards(node: Node, names: Collection[str]) -> list[str]:
    """Remove the guards of retired units, but block a unit that another one would still start.

    Return a remark for each blocked unit. Raises errors.Failed.
    """
    remarks, unwanted = [], set(names)
    starters = ("WantedBy", "RequiredBy", "TriggeredBy")
    for name, values in units.properties(node, names, "LoadState", *starters).items():
        others = set(" ".join(values.get(key, "") for key in starters).split()).difference(names)
        if others and values["LoadState"] == "loaded":
            node.write(guards.path_of(name), guards.condition(RETIRED))
            unwanted.remove(name)
            remarks.append(
                f"{name} stays blocked on {node.name}, because {min(others)} would start it; "
                f"'mailha guards off {RETIRED}' there ends that"
            )
    if names:
        units.remove_guards(node, unwanted)
    return remarks
