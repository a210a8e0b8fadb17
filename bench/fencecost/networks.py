# SPDX-License-Identifier: GPL-2.0-or-later
"""The networks between an agent and the BMC."""

from __future__ import annotations

from dataclasses import dataclass

BMC_ADDRESS = "127.0.0.1"
"""The address on which the BMC listens."""

PORT = 623
"""The IPMI port, of the BMC and of each address of the relay."""


@dataclass(frozen=True)
class Network:
    """A network. The relay simulates all except loopback, each on a separate address.

    address: the BMC address that the agent gets.
    delay: seconds that a datagram takes, each way.
    loss: the fraction of the datagrams that is dropped, each way.
    """

    name: str
    address: str
    delay: float = 0.0
    loss: float = 0.0

    @property
    def relayed(self) -> bool:
        """True if the datagrams pass the relay, which counts them."""
        return self.address != BMC_ADDRESS


LOOPBACK = Network("loopback", BMC_ADDRESS)

REDFISH = Network("Redfish", BMC_ADDRESS)
"""Loopback to the BMC's web server."""

FAR = Network("20 ms RTT", "127.0.0.2", delay=0.010)

LOSSY = Network("5 % loss", "127.0.0.3", loss=0.05)

BAD = Network("20 % loss", "127.0.0.4", loss=0.20)

RELAYED = (FAR, LOSSY, BAD)
