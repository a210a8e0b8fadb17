# SPDX-License-Identifier: GPL-2.0-or-later
"""The candidates: the programs, their parameters and their actions.

A fence agent is called as pacemaker-fenced 2.1 calls it. It gets its parameters on stdin, with the
node's name as `nodename` and `plug`, and the same environment. All use cipher suite 3, the only one
that the simulated BMC supports.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Dict, List, Tuple, Union

from fencecost.networks import BAD, FAR, LOOPBACK, LOSSY, REDFISH, Network

NODE = "bob"
"""The node that is fenced."""

USER, PASSWORD = "fencer", "s3cret"

CERTIFICATE = "/etc/bench-bmc/certificate.pem"
"""The certificate and key of the BMC's web server."""

ENVIRONMENT = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "LC_ALL": "C",
    "HA_LOGFACILITY": "daemon", "HA_logfacility": "daemon",
    "HA_debug": "0", "PCMK_debug": "0",
    "PCMK_service": "pacemaker-fenced",
}


@dataclass(frozen=True)
class Request:
    """A program to be run: its arguments, its whole environment, and what it reads from stdin."""

    argv: Tuple[str, ...]
    environment: Dict[str, str]
    stdin: str = ""


@dataclass(frozen=True)
class Agent:
    """A fence agent.

    parameters: the administrator's settings, without the address of the BMC.
    protocol: the parameters that all agents for this protocol get.
    """

    name: str
    program: str
    parameters: Tuple[Tuple[str, str], ...] = ()
    protocol: Tuple[Tuple[str, str], ...] = (("lanplus", "1"), ("cipher", "3"))

    def request(self, action: str, network: Network) -> Request:
        """Return what Pacemaker runs for an action on the node."""
        parameters = {"action": action, "nodename": NODE, "plug": NODE, "ip": network.address,
                      "username": USER, "password": PASSWORD, **dict(self.protocol),
                      **dict(self.parameters)}
        return Request((self.program,), ENVIRONMENT,
                       "".join(f"{name}={value}\n" for name, value in parameters.items()))


@dataclass(frozen=True)
class Ipmitool:
    """ipmitool, which sends the command and does not verify the result."""

    name: str = "ipmitool, unverified"

    def request(self, action: str, network: Network) -> Request:
        """Return the command for an action."""
        return Request(("/usr/bin/ipmitool", "-I", "lanplus", "-C", "3", "-H", network.address,
                        "-U", USER, "-E", "chassis", "power", action),
                       {**ENVIRONMENT, "IPMI_PASSWORD": PASSWORD})


Program = Union[Agent, Ipmitool]

PEER = Agent("fence_ipmilan", "/usr/sbin/fence_ipmilan")

PEER_TUNED = Agent("fence_ipmilan power_wait=0", "/usr/sbin/fence_ipmilan", (("power_wait", "0"),))

OURS = Agent("fence_ipmi", "/usr/sbin/fence_ipmi", (("node", NODE),))

_SYSTEM = (("systems_uri", "/redfish/v1/Systems/1"),)

REDFISH_PEER = Agent("fence_redfish", "/usr/sbin/fence_redfish", (("ssl_insecure", "1"),), _SYSTEM)

REDFISH_OURS = Agent("fence_bmc_redfish", "/usr/sbin/fence_bmc_redfish",
                     (("ca_file", CERTIFICATE), ("node", NODE)), _SYSTEM)


@dataclass(frozen=True)
class Contest:
    """One program with one action on one network: a row of the table.

    share: the fraction of the rounds in which it runs. Slow programs run less often.
    least: the minimum number of runs. Rounds are added if necessary.
    """

    program: Program
    action: str
    network: Network
    share: float = 1.0
    least: int = 1

    def times(self, rounds: int) -> int:
        """Return the number of runs in `rounds` rounds."""
        return max(round(rounds * self.share), self.least)

    @property
    def request(self) -> Request:
        """The command to run."""
        return self.program.request(self.action, self.network)


AT_BAD_NETWORK = 20
"""The number of runs that fence_ipmi must pass with 20 % packet loss."""

SELDOM = 0.25


def _contests() -> List[Contest]:
    """Return the rows of the table."""
    agents: Tuple[Program, ...] = (PEER, PEER_TUNED, OURS)
    contests = []
    for network in (LOOPBACK, FAR):
        contests += [Contest(program, "off", network) for program in (*agents, Ipmitool())]
        contests += [Contest(program, "reboot", network, SELDOM if program is PEER else 1.0)
                     for program in agents]
    contests += [Contest(program, "off", LOSSY, SELDOM if program is PEER else 1.0)
                 for program in agents]
    contests += [Contest(OURS, "off", BAD, least=AT_BAD_NETWORK), Contest(PEER_TUNED, "off", BAD,
                                                                          SELDOM)]
    contests += [Contest(program, action, REDFISH) for action in ("off", "reboot", "status")
                 for program in (REDFISH_PEER, REDFISH_OURS)]
    return contests


ALL: Tuple[Contest, ...] = tuple(_contests())
