# SPDX-License-Identifier: GPL-2.0-or-later
"""The relay simulates the network between an agent and the BMC.

tc netem could delay and drop datagrams, but many kernels are built without it. So the relay does it
in user space. It listens on one address for each network, forwards datagrams in both directions
with delay and loss, and counts them. It adds less than 0.1 ms each way, and a delay is 0.3 ms
longer than configured.

It reads one JSON request per line from stdin, and replies with one JSON line:

- ``{"do": "begin", "seed": n}`` starts the count for one run of an agent. The seed alone decides
  which datagrams are dropped, so two agents with the same seed lose the same n-th datagram in each
  direction.
- ``{"do": "end"}`` delivers the delayed datagrams, so that no command arrives in the next run. The
  reply is ``{"sent": both ways, "lost": of these}``.
"""

from __future__ import annotations

import heapq
import json
import os
import random
import select
import socket
import sys
import time
from typing import Any, Callable, Dict, List, Optional, Sequence, Tuple

Address = Tuple[str, int]

LARGEST = 65536


class Direction:
    """One direction of one network during one run. It delays or drops each datagram."""

    def __init__(self, delay: float, loss: float, seed: str) -> None:
        """Start counting.

        delay: seconds. loss: the fraction that is dropped. seed: selects the dropped datagrams.
        """
        self.sent = self.lost = 0
        self._delay = delay
        self._loss = loss
        self._random = random.Random(seed)

    def due(self, now: float) -> Optional[float]:
        """Count a datagram and return when it arrives, or None if it never does."""
        self.sent += 1
        if self._random.random() < self._loss:
            self.lost += 1
            return None
        return now + self._delay


class Relay:
    """The sockets of all networks, and the datagrams that are under way."""

    def __init__(self, networks: Sequence[Tuple[str, float, float]], port: int,
                 bmc: Address) -> None:
        """Listen.

        networks: address, delay in seconds and loss of each.
        port: the port on all these addresses. bmc: the address of the BMC.
        """
        self._listeners: Dict[socket.socket, Tuple[float, float]] = {}
        for address, delay, loss in networks:
            listener = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            listener.bind((address, port))
            self._listeners[listener] = (delay, loss)
        self._bmc = bmc
        # One socket towards the BMC for each client, so that replies reach the right client.
        self._clients: Dict[socket.socket, Tuple[socket.socket, Address]] = {}
        self._upstream: Dict[Tuple[socket.socket, Address], socket.socket] = {}
        self._under_way: List[Tuple[float, int, Callable[[], object]]] = []
        self._number = 0
        self.begin(0)

    @property
    def sockets(self) -> List[socket.socket]:
        """All sockets that may become readable."""
        return [*self._listeners, *self._clients]

    @property
    def addresses(self) -> List[Address]:
        """The addresses on which it listens."""
        return [listener.getsockname() for listener in self._listeners]

    def begin(self, seed: int) -> None:
        """Start the count of a run."""
        self._towards = {listener: Direction(*facts, f"{seed} towards")
                         for listener, facts in self._listeners.items()}
        self._back = {listener: Direction(*facts, f"{seed} back")
                      for listener, facts in self._listeners.items()}

    def end(self) -> Dict[str, int]:
        """Deliver all that is under way, forget the clients, and return the counts."""
        self.take(select.select(self.sockets, [], [], 0)[0])
        self.deliver(float("inf"))
        for upstream in self._clients:
            upstream.close()
        self._clients, self._upstream = {}, {}
        both = [*self._towards.values(), *self._back.values()]
        return {"sent": sum(direction.sent for direction in both),
                "lost": sum(direction.lost for direction in both)}

    def close(self) -> None:
        """Close every socket."""
        for endpoint in self.sockets:
            endpoint.close()

    def wait(self, now: float) -> Optional[float]:
        """Return the seconds until the next datagram is due; None if none is under way."""
        return max(self._under_way[0][0] - now, 0.0) if self._under_way else None

    def take(self, readable: Sequence[Any]) -> None:
        """Receive one datagram from each of these sockets and send it on its way."""
        for endpoint in readable:
            if endpoint in self._listeners:
                self._from_client(endpoint)
            elif endpoint in self._clients:
                self._from_bmc(endpoint)

    def deliver(self, now: float) -> None:
        """Deliver what is due."""
        while self._under_way and self._under_way[0][0] <= now:
            heapq.heappop(self._under_way)[2]()

    def _from_client(self, listener: socket.socket) -> None:
        data, client = listener.recvfrom(LARGEST)
        if (listener, client) not in self._upstream:
            client_socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            client_socket.connect(self._bmc)
            self._upstream[listener, client] = client_socket
            self._clients[client_socket] = (listener, client)
        upstream = self._upstream[listener, client]
        self._send(self._towards[listener], lambda: upstream.send(data))

    def _from_bmc(self, upstream: socket.socket) -> None:
        data = upstream.recv(LARGEST)
        listener, client = self._clients[upstream]
        self._send(self._back[listener], lambda: listener.sendto(data, client))

    def _send(self, direction: Direction, delivery: Callable[[], object]) -> None:
        due = direction.due(time.monotonic())
        if due is not None:
            self._number += 1       # keeps the order of datagrams that are due at the same time
            heapq.heappush(self._under_way, (due, self._number, delivery))


def serve(relay: Relay) -> None:
    """Relay, and answer requests, until stdin ends."""
    rest = b""
    while True:
        readable: List[Any] = select.select([sys.stdin, *relay.sockets], [], [],
                                            relay.wait(time.monotonic()))[0]
        relay.take(readable)
        relay.deliver(time.monotonic())
        if sys.stdin not in readable:
            continue
        data = os.read(0, LARGEST)
        if not data:
            return
        *requests, rest = (rest + data).split(b"\n")
        for request in map(json.loads, requests):
            if request["do"] == "begin":
                relay.begin(request["seed"])
                answer: Dict[str, int] = {}
            else:
                answer = relay.end()
            print(json.dumps(answer), flush=True)


def main() -> None:
    """Run the relay. The first argument has its networks, port and BMC as JSON."""
    facts = json.loads(sys.argv[1])
    serve(Relay(facts["networks"], facts["port"], (facts["bmc"], facts["port"])))


if __name__ == "__main__":
    main()
