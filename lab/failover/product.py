# SPDX-License-Identifier: GPL-2.0-or-later
"""The interface between the demo and a mail server."""

from __future__ import annotations

import socket
import subprocess
import time
from abc import ABC, abstractmethod
from pathlib import Path
from typing import (Any, Callable, Dict, FrozenSet, List, Mapping, NamedTuple, Protocol, Sequence,
                    Set, Tuple)

from failover.mail import MailSender
from failover.mailboxes import Refused
from twonode.lab import Lab, LabError
from twonode.layer import Recipe
from twonode.plan import Plan

Connect = Callable[[str, int, float], socket.socket]
"""Makes a TCP connection from outside of the cluster: address, port, timeout in seconds. Raises
OSError."""

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"


class Reader(Protocol):
    """A mail client's connection, with the interface of imaplib."""

    def noop(self) -> Tuple[str, Any]:
        """Send NOOP. Raises OSError or imaplib.IMAP4.error if the connection is lost."""

    def logout(self) -> object:
        """Log out."""

    def shutdown(self) -> None:
        """Close the connection without logging out."""


class CannotLook(Exception):
    """The messages cannot be read back."""


class NodeFile(NamedTuple):
    """A file of the examples that is installed on both nodes."""

    source: str     # below examples/
    place: str      # path on a node, without the leading slash
    mode: int
    differences: Mapping[str, str] = {}     # value in the example -> value in the lab


class Move(NamedTuple):
    """A switchover of a group to a node.

    resource: the last resource of the group.
    """

    group: str
    resource: str
    node: str


class Product(ABC):
    """A mail server that the cluster keeps available.

    name: as in `lab/demo NAME`.
    introduction: the first output of the demo; it explains which parts are real.
    example: the folder below examples/ whose cluster.crm is loaded.
    over: further configurations in that folder to load. One of them adds config-sync, so the nodes
        are paired.
    suite: the default Debian release of the nodes.
    disks: name -> MiB of the shared disks.
    layers: packages that the nodes have in addition to the image.
    differences: value in the example -> value in the lab.
    node_files: files of the examples for both nodes, in addition to the BMC password script.
    main: the resource of the mail server. The demo cuts the power of its node.
    everywhere: resources that run on every node.
    killed: the services that are killed, one after the other.
    delivering, reading: the killed services that may interrupt a delivery, or a client's session.
    guarded: resources whose units an administrator guards on the standby.
    node_failure: the title of the first test.
    resource_failure: the title of the tests that kill a service.
    moves_before, moves_after: the switchovers before and after the node failure.
    """

    name: str
    introduction: str
    example: str
    over: Sequence[str] = ()
    suite: str = "bookworm"
    disks: Mapping[str, int]
    layers: Tuple[Recipe, ...] = ()
    differences: Mapping[str, str]
    node_files: Tuple[NodeFile, ...] = ()
    main: str
    everywhere: FrozenSet[str] = frozenset({"network"})
    killed: Sequence[str]
    delivering: FrozenSet[str] = frozenset()
    reading: FrozenSet[str] = frozenset()
    guarded: Sequence[str] = ()
    node_failure: str = "Node failure"
    resource_failure: str = "Resource failure"
    moves_before: Sequence[Move] = ()
    moves_after: Sequence[Move] = ()

    # -- before anything runs -----------------------------------------------------------------

    @abstractmethod
    def provision(self, node: str, disk: Path, plan: Plan) -> None:
        """Install the product's files and configuration on a node's disk before it boots."""

    @abstractmethod
    def prepare_shared(self, lab: Lab, say: Callable[[str], None]) -> None:
        """Fill the shared disks, from one of the nodes that are up, and leave them unmounted."""

    # -- mail ---------------------------------------------------------------------------------

    @abstractmethod
    def senders(self, connect: Connect) -> List[MailSender]:
        """Return the senders, not started yet."""

    @abstractmethod
    def look_for(self, wanted: Set[str], lab: Lab, places: Mapping[str, str], connect: Connect,
                 say: Callable[[str], None]) -> Set[str]:
        """Return the Message-IDs that pass every check of this product.

        wanted: the Message-IDs of the acknowledged messages.
        places: resource -> the one node on which it runs.
        Raises CannotLook.
        """

    def load(self, lab: Lab, node: str) -> str:
        """Describe the load of the surviving node; "" if there is nothing to report."""
        return ""

    # -- configuration -------------------------------------------------------------------------

    def change_configuration(self, lab: Lab, node: str) -> str:
        """Change the configuration on the active node, and wait until the standby has it.

        Returns a description of the change, or "" without config-sync.
        """
        return ""

    def serves_with_it(self, connect: Connect) -> bool:
        """Return True if the running mail server uses the changed configuration."""
        return True

    # -- services -----------------------------------------------------------------------------

    def resource_of(self, service: str) -> str:
        """Return the resource that must detect the death of a service."""
        return self.main

    def is_alone(self, service: str) -> bool:
        """Return True if systemd restarts the service, and the cluster does nothing."""
        return False

    @abstractmethod
    def read(self, connect: Connect) -> Reader:
        """Return a mail client that has logged in and stays connected.

        Raises OSError and imaplib.IMAP4.error.
        """

    def kill(self, lab: Lab, node: str, service: str) -> None:
        """Send SIGKILL to the main process of a service only."""
        lab.execute(node, ["systemctl", "kill", "--kill-who=main", "--signal=KILL", service],
                    timeout=20)

    def processes(self, lab: Lab, node: str, service: str) -> Set[str]:
        """Return the PIDs of a service. A recovery changes them."""
        output = lab.execute(node, ["systemctl", "show", "--property=MainPID", "--value", service],
                             timeout=20).stdout
        return set(output.split()) - {"0"}


def places(active: Mapping[str, FrozenSet[str]]) -> Dict[str, str]:
    """Return the node of each resource that runs on exactly one node."""
    return {name: next(iter(nodes)) for name, nodes in active.items() if len(nodes) == 1}


def once_delivered(read: Callable[[], Set[str]], wanted: Set[str], limit: float,
                   say: Callable[[str], None]) -> Set[str]:
    """Return the complete messages that users can read, once Postfix has emptied its queue.

    read: returns the readable messages. wanted: the acknowledged messages.
    limit: seconds to wait for Postfix. Raises CannotLook.
    """
    deadline = time.monotonic() + limit
    while True:
        try:
            readable = read()
        except (OSError, Refused, LabError, subprocess.SubprocessError) as error:
            if time.monotonic() > deadline:
                raise CannotLook(str(error)) from error
            readable = set()
        if wanted <= readable or time.monotonic() > deadline:
            say(f"{len(wanted & readable)} are readable and complete")
            return readable
        time.sleep(1)
