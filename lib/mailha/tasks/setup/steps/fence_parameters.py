# SPDX-License-Identifier: GPL-2.0-or-later
"""Give the fencing devices of a running pair the parameters that they lack.

Pacemaker then restarts only those devices.
"""

from __future__ import annotations

import abc

from mailha.cluster import fencing_time, resuming
from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.steps import cluster
from mailha.steps.step import Step


class _SetParameters(Step):
    """remark: what the administrator must know afterwards."""

    remark = ""

    def done(self) -> bool:
        """Return True if no device lacks a parameter."""
        return not self._missing()

    def apply(self) -> str:
        """Set the parameters. Raises errors.Failed if a rule overrides one."""
        for device, parameters in self._missing().items():
            for name, value in parameters.items():
                Cluster(self.node).resource(
                    device, "--set-parameter", name, "--parameter-value", value
                )
        missing = self._missing()
        if missing:
            device = min(missing)
            raise errors.Failed(
                f"{min(missing[device])} of '{device}' depends on a rule, or is set twice",
                remedy="delete it with crm or pcs, and run 'mailha setup' again",
            )
        cluster.wait_for_devices(self.node)
        return self.remark

    @abc.abstractmethod
    def _missing(self) -> dict[str, dict[str, str]]:
        """Return the parameters that each device lacks."""


class LeaveFencedMachinesOff(_SetParameters):
    """Keep the devices from resuming a suspended virtual machine."""

    title = "leave a fenced machine off, so that fencing never resumes a suspended one"
    remark = "From now on, you must power on a machine after it was fenced."

    def _missing(self) -> dict[str, dict[str, str]]:
        return resuming.missing_parameters(Cluster(self.node).configuration())


class LimitEarlyLevels(_SetParameters):
    """Let the last fencing level begin while DRBD still allows a failover."""

    title = "limit the wait for a fencing device that does not respond"

    def _missing(self) -> dict[str, dict[str, str]]:
        return fencing_time.missing_timeouts(Cluster(self.node).configuration())
