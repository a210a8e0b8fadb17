# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the other machine of a pair, and log in to it."""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from typing import Sequence

import mailha
from mailha.common import errors
from mailha.console.questions import Questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.pair import access
from mailha.pair.keys import COMMENT, public_key
from mailha.pair.node import Node, local
from mailha.pair.releases import release_of
from mailha.peering import peers
from mailha.site.model import model
from mailha.site.model.model import Pair
from mailha.steps import corosync
from mailha.tasks import joining, task
from mailha.tasks.setup import lock


class OtherNodeLogin:
    """Logs in to the other machine.

    logins: an exit stack; closing it revokes the temporary logins.
    """

    def __init__(self, machine: Machine, terminal: Terminal, questions: Questions) -> None:
        self._machine = machine
        self._terminal = terminal
        self._questions = questions
        self._here = local(machine)
        self.logins = contextlib.ExitStack()

    def ask(self, *, again: bool = False) -> Node:
        """Ask for the other machine, wait until root can log in to it, and return it.

        again: ask even if the earlier answer works.
        """
        public_key(self._machine)  # creates setup's SSH key if it does not exist yet
        earlier = self._questions.known("other")
        is_reachable = bool(earlier) and not self._login_error(earlier)
        address = self._questions.ask(
            "other",
            "the other machine, by name or address",
            check=self._validate,
            reuse=is_reachable and not again,
        )
        if is_reachable and address != earlier:
            self._terminal.say(
                f"If {earlier} is a third machine, remove what setup has left there: the key "
                f"{COMMENT} in {peers.AUTHORIZED_KEYS}, and any fencing password in /etc/mailha."
            )
        return self._log_in(address)

    def require_same_peer(self, names: Sequence[str]) -> None:
        """Raise errors.Failed if the answers file for a running pair names a third machine."""
        address = self._questions.given("").get("other", "")
        paired = [peer.address for peer in peers.peers(self._machine)]
        links = self._machine.files.text(corosync.FILE).split()
        if not paired or address in ("", self._questions.known("other"), *paired, *links):
            return
        if address.partition(".")[0].lower() in map(str.lower, names):
            return
        # This login accepts only the host keys of the paired node.
        with access.temporary_key(self._machine, address):
            if problem := self._validate(address):
                raise errors.Failed(
                    f"the answer 'other' does not lead to the other node: {problem}",
                    remedy="correct the answers file; 'mailha replace' replaces a node",
                )

    def peer(self, names: Sequence[str] = ()) -> Node:
        """Return the other node of an existing pair, without asking for it. Raises errors.Failed.

        names: the names of both nodes, if the cluster cannot be queried for them.
        """
        address = self._questions.proposed("other") or peer_address(self._machine, names)
        self.logins.enter_context(access.temporary_key(self._machine, address))
        if problem := self._validate(address):
            remedy = access.remedy_if_online(self._machine, address, problem) or "power it on"
            raise errors.Failed(
                f"nothing was changed, because the other node ({address}) is needed: {problem}",
                remedy=f"{remedy}; if its address has changed, write 'other: ADDRESS' in a file "
                "for --answers",
            )
        return self._log_in(self._questions.remember("other", address))

    def is_possible(self) -> bool:
        """Return True if root can already log in to the other node, and it runs this release."""
        address = self._questions.proposed("other") or next(
            (peer.address for peer in peers.peers(self._machine)), ""
        )
        with access.temporary_key(self._machine, address):
            if not address or self._login_error(address):
                return False
            return release_of(Node(self._machine, address, address)) == mailha.__version__

    def _log_in(self, address: str) -> Node:
        """Wait until root can log in at an address, and return that machine."""
        node = joining.log_in(
            self._machine, self._terminal, address, may_wait=not self._questions.is_unattended
        )
        if node.name == self._here.name:
            raise errors.Failed(
                f"both machines are named {node.name}",
                remedy="give them different names: hostnamectl set-hostname",
            )
        lock.require_none_on(node)
        return node

    def _validate(self, host: str) -> str:
        """Return the problem with the name or address of the other machine, "" if there is none."""
        try:
            addresses = {str(entry[4][0]) for entry in socket.getaddrinfo(host, None)}
        except (OSError, UnicodeError) as error:
            return f"cannot resolve '{host}': {error}"
        local_addresses = {str(card.interface.ip) for card in corosync.cards(self._here)}
        if any(
            address in local_addresses
            or ipaddress.ip_address(address.partition("%")[0]).is_loopback
            for address in addresses
        ):
            return f"'{host}' is this machine"
        problem = self._login_error(host)
        # A refused key is not a problem here: _log_in() tells the administrator how to allow it.
        return f"cannot log in: {problem}" if problem and access.REFUSED not in problem else ""

    def _login_error(self, address: str) -> str:
        """Return why root cannot log in at an address, "" if it can."""
        try:
            Node(self._machine, address, address).run(["true"])
        except errors.Failed as error:
            return error.reason
        return ""


def peer_address(machine: Machine, names: Sequence[str] = ()) -> str:
    """Return the address of the other node.

    names: see OtherNodeLogin.peer().
    """
    here = local(machine)
    name = next(
        name
        for name in names or model.read(here).nodes
        if name.partition(".")[0].lower() != here.name.lower()
    )
    with contextlib.suppress(errors.Failed):
        return peers.find(machine, name).address
    return name


def read_pair(nodes: Sequence[Node]) -> Pair:
    """Return the running pair. Raises errors.Failed if neither node is active."""
    site = model.read(nodes[0])
    for active, standby in (nodes, nodes[::-1]):
        if active.name.lower() == site.active.partition(".")[0].lower():
            # The nodes may have different lists of what moves, so read that of the active node.
            return Pair(site if active is nodes[0] else model.read(active), active, standby)
    raise errors.Failed(
        "cannot determine the active node", remedy="'mailha check' may show the reason"
    )


def require_unchanged(pair: Pair) -> None:
    """Raise errors.Failed if the pair has changed since read_pair(), as it may during a prompt."""
    task.require_shown(_outline(pair), _outline(read_pair(pair.nodes)))


def _outline(pair: Pair) -> list[str]:
    site = pair.site
    return [
        f"{pair.active.name} is the active node",
        *(f"{ip} is a floating address" for ip in site.ips),
        *(f"{volume.device} is a mail disk" for volume in site.volumes),
        *(f"{directory} moves with the mail" for directory in site.contents.mounts),
    ]
