# SPDX-License-Identifier: GPL-2.0-or-later
"""The processes, address and power of a node's BMC, as the supervisor runs them.

A BMC is two servers on one address: ipmi_sim, and an OpenSSH with the shell of an iDRAC. Both run
on the outside machine, and only while the BMC has power.
"""

from __future__ import annotations

import os
import signal
import subprocess
from pathlib import Path
from typing import Dict, List

from twonode import bmc, enter, idracaccess, network
from twonode.events import Events
from twonode.plan import BadPlan, Places, Plan

IPMI = "ipmi"
IDRAC = "idrac"

COMMANDS = {IPMI: bmc.command, IDRAC: idracaccess.command}
"""Server of a BMC -> the function that returns its command."""


class Bmc:
    """The BMC of one node. It has no power until `set_power`."""

    def __init__(self, node: str, plan: Plan, events: Events, outside: int) -> None:
        """outside: the PID of a running process of the machine on which the servers run."""
        self.node = node
        self.ipmi_suspended = False
        self._plan = plan
        self._events = events
        self._outside = outside
        self._powered = False
        self._servers: Dict[str, int] = {}      # name -> the PID of its nsenter

    @property
    def present(self) -> bool:
        """True if the BMC has power and both of its servers run."""
        return self._powered and set(self._servers) == set(COMMANDS)

    def set_power(self, on: bool) -> None:
        """Power the BMC on or off, and add or remove its address.

        Powering on a running BMC restarts a server that has exited.
        """
        if on != self._powered:
            self._powered = on
            network.set_bmc_address(self._plan, self.node, on)
        if on:
            for server in COMMANDS:
                if server not in self._servers:
                    self._start(server)
            return
        servers, self._servers, self.ipmi_suspended = self._servers, {}, False
        for process in servers.values():
            # Its children die with it: see enter.Door, and idracaccess.command.
            os.kill(process, signal.SIGKILL)

    def set_ipmi_suspended(self, suspended: bool) -> None:
        """Stop or continue the IPMI server. SSH keeps working.

        Requests to a stopped server wait in its socket and are executed later, as with a BMC that
        hangs. Raises BadPlan if the server does not run.
        """
        if IPMI not in self._servers:
            raise BadPlan(f"{self.node}'s BMC is off, so its IPMI cannot be suspended")
        self.ipmi_suspended = suspended
        number = signal.SIGSTOP if suspended else signal.SIGCONT
        # nsenter stops together with its child, and needs SIGCONT too.
        for process in [*_children(self._servers[IPMI]), *([] if suspended else
                                                           [self._servers[IPMI]])]:
            os.kill(process, number)

    def _start(self, server: str) -> None:
        console = Places(self._plan.name).console(f"{self.node}-{server}")
        with enter.Door.of_process(self._outside) as door, open(console, "ab") as output:
            child = door.popen(COMMANDS[server](self.node), stdin=subprocess.DEVNULL,
                               stdout=output, stderr=output)
        self._servers[server] = child.pid
        self._events.when_ended(child.pid, lambda status: self._ended(server, child, status))

    def _ended(self, server: str, child: "subprocess.Popen[bytes]", status: int) -> None:
        """Record the exit of a server. Log it only if the server was not killed on purpose."""
        child.returncode = status       # it has been reaped; Popen need not try
        if self._servers.get(server) == child.pid:
            del self._servers[server]
            self._events.say(f"{self.node}: the {server} server of its BMC exited unexpectedly, "
                             f"wait status {status}")


def _children(process: int) -> List[int]:
    """Return the children of a process."""
    children = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            # man 5 proc: number, (name), state, parent
            number, (_, parent) = int(stat.parent.name), stat.read_bytes().rpartition(
                b")")[2].split()[:2]
        except OSError:
            continue        # it has just ended
        if int(parent) == process:
            children.append(number)
    return children
