# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep the fencing devices of a running pair from resuming a suspended virtual machine."""

from __future__ import annotations

from mailha.cluster import resuming
from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.steps import cluster
from mailha.steps.step import Step


class LeaveFencedMachinesOff(Step):
    """Set the parameters of resuming.py. Pacemaker restarts only the fencing devices."""

    title = "leave a fenced machine off, so that fencing never resumes a suspended one"

    def done(self) -> bool:
        """Return True if no device can resume a machine."""
        return not self._missing()

    def apply(self) -> str:
        """Set the parameters. Raises errors.Failed if a rule overrides one."""
        for device, parameters in self._missing().items():
            for name, value in parameters.items():
                Cluster(self.node).resource(
                    device, "--set-parameter", name, "--parameter-value", value
                )
        for device, parameters in self._missing().items():
            raise errors.Failed(
                f"{min(parameters)} of '{device}' depends on a rule, or is set twice",
                remedy="delete it with crm or pcs, and run 'mailha setup' again",
            )
        cluster.wait_for_devices(self.node)
        return "From now on, you must power on a machine after it was fenced."

    def _missing(self) -> dict[str, dict[str, str]]:
        return resuming.missing_parameters(Cluster(self.node).configuration())
