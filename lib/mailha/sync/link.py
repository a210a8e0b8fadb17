# SPDX-License-Identifier: GPL-2.0-or-later
"""The way to a peer: rsync and single questions over ssh with a key of its own.

ssh never asks. A sender's calls share one connection, since a new one costs a quarter of a second.

The peer's key starts mailha.sync.receiving there, to which the command says what to do:

=======  ==========================================================================================
carry    take what rsync brings, with an Order among it, and install it
compare  say in what that node differs from an order
hooks    do what is due after changes
kept     list the kept copies
fetch    let rsync take one file from there
=======  ==========================================================================================
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import re
import shlex
import shutil
from dataclasses import dataclass, field, fields
from typing import Any, Container, Iterable, Mapping

from mailha.common import errors
from mailha.node.commands import Finished
from mailha.node.machine import Machine
from mailha.sync import protocol
from mailha.sync.peers import KEY, KNOWN_HOSTS, SSH_PORT, Peer
from mailha.sync.protocol import ANSWER, CALL, OLD_REQUEST, PREAMBLE, Members
from mailha.sync.scanning import EVERYTHING, Scan, SyncEntry
from mailha.sync.selection import Selection, check_path
from mailha.sync.settings import RUN_DIRECTORY, Places
from mailha.sync.ssh import CONNECT_TIMEOUT, USER, command

OPTIONS = ["--links", "--perms", "--times", "--owner", "--group", "--acls", "--xattrs",
           "--whole-file", "--timeout=20", "--no-protect-args"]
"""How files travel. Owners travel by name. All of it is known to rsync from 3.1 on. The last one is
there because the peer has to see what its rsync is asked for, and some builds hide it."""

LISTED = ["--files-from=-", "--from0", "--dirs"]
"""With the directories above, which may be missing there."""

_LONGEST_QUOTE = 200

ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C", "HOME": "/root"}
"""What ssh and rsync get: no agent, no display, no language of the user's."""

HIGHEST_GENERATION = 2 ** 53


@dataclass
class Order:
    """At and below each path in `whole` there has to be exactly what `entries` says.

    unknown: paths of which nothing is said, nor of what lies below them. generation: of the sender,
    0 for who only looks. session: its number as the receiver has given it, 0 to get one. patterns,
    packages: the packages that have to be equal, and their versions. services: that run on both
    nodes. sysctl: whether kernel settings are to be loaded. needed: files that are not sent, and
    without which the service may not start. force: delete without a limit.
    """

    resource: str
    node: str
    selection: Selection
    generation: int = 0
    session: int = 0
    patterns: list[str] = field(default_factory=list)
    packages: dict[str, str] = field(default_factory=dict)
    services: list[str] = field(default_factory=list)
    sysctl: bool = False
    needed: list[str] = field(default_factory=list)
    force: bool = False
    whole: frozenset[str] = frozenset()
    entries: dict[str, SyncEntry] = field(default_factory=dict)
    unknown: frozenset[str] = frozenset()

    def to_message(self) -> dict[str, Any]:
        """Return it as a JSON object."""
        return {**vars(self), "selection": self.selection.to_message(),
                "whole": sorted(self.whole), "unknown": sorted(self.unknown),
                "entries": [entry._asdict() for entry in self.entries.values()]}

    @classmethod
    def of(cls, message: Any) -> Order:
        """Return the order that a JSON object is. Raises errors.Failed for anything odd."""
        try:
            entries = [SyncEntry.of(each) for each in message.get("entries", ())]
            values: dict[str, Any] = {
                **protocol.known_members((member.name for member in fields(cls)), message),
                "selection": Selection.of(message.get("selection")),
                "entries": {entry.path: entry for entry in entries},
                "whole": frozenset(message.get("whole", ())),
                "unknown": frozenset(message.get("unknown", ()))}
            order = cls(**values)
            texts = [order.resource, order.node, *order.patterns, *order.packages,
                     *order.packages.values(), *order.services, *order.needed]
            good = all(isinstance(text, str) and text for text in texts) \
                and all(path == EVERYTHING or check_path(path)
                        for path in (*order.whole, *order.unknown)) \
                and all(isinstance(number, int) and 0 <= number <= HIGHEST_GENERATION
                        for number in (order.generation, order.session))
        except (TypeError, AttributeError):
            good = False
        if not good:
            raise errors.Failed("the other node does not say what there has to be",
                                remedy="install the same release of mailha on both nodes")
        return order

    @property
    def answer_members(self) -> Members:
        """What the answer to this order must have."""
        if not self.generation:
            return protocol.COMPARED
        return protocol.APPLIED_ALL if EVERYTHING in self.whole else protocol.APPLIED

    def take(self, scan: Scan) -> None:
        """Say what a scan has found."""
        self.entries = scan.entries
        self.unknown = scan.unknown

    def covers(self, path: str) -> bool:
        """Tell whether it says all that there is at a path, be it that there is nothing."""
        return (EVERYTHING in self.whole or within(self.whole, path)) \
            and not within(self.unknown, path)


def within(paths: Container[str], path: str) -> bool:
    """Tell whether a path, or one that it lies in, is among some."""
    while path:
        if path in paths:
            return True
        path = path.rpartition("/")[0]
    return False


def require_rsync() -> None:
    """Raise errors.Failed if this node has no rsync, be there something to carry or not."""
    if shutil.which("rsync", path=ENVIRONMENT["PATH"]) is None:
        raise errors.Failed(f"there is no rsync on {os.uname().nodename}",
                            remedy="install the package rsync there")


class PeerLink:
    """The way to one peer. shared: the resource whose calls share a connection, "" for none."""

    def __init__(self, machine: Machine, peer: Peer, shared: str = "") -> None:
        self.peer = peer
        self._machine = machine
        # Named by a digest: the path of a socket may only have a hundred letters.
        name = hashlib.sha256(f"{shared} {peer.node}".encode()).hexdigest()[:16]
        self._socket = f"{machine.root}{RUN_DIRECTORY}/.ssh-{name}" if shared else ""

    def compare(self, order: Order, timeout: float) -> dict[str, Any]:
        """Let the peer compare itself with an order, and return its answer. Raises as ask()."""
        return self.ask("compare", order.resource, order.to_message(), order.answer_members,
                        timeout)

    def ask(self, verb: str, resource: str, message: Mapping[str, Any], members: Members,
            timeout: float) -> dict[str, Any]:
        """Ask the peer one thing and return its answer, which has the members.

        Raises Refused when it takes nothing from this node, PeerFailed and errors.Failed.
        """
        return self._answer(self._machine.children.run(
            [*command(self.peer, self._socket), self.peer.node, " ".join([*CALL, verb, resource])],
            stdin=json.dumps(message).encode(), timeout=timeout, environment=ENVIRONMENT,
            accept=range(256)), members)

    def carry(self, places: Places, order: Order, wanted: Iterable[str], timeout: float
              ) -> dict[str, Any]:
        """Send an order, and those of its files that are wanted, and return the peer's answer.

        Raises as ask() does.
        """
        file = order_file(places, self.peer.node)
        self._machine.files.write_atomic(file, json.dumps(order.to_message()).encode(), 0o600)
        # "./" in front, because rsync takes a name that begins with "#" or ";" for a comment.
        names = b"".join(b"." + os.fsencode(path) + b"\0" for path in (file, *wanted))
        return self._answer(self._rsync(
            ["carry", places.resource, self.peer.node],
            [*LISTED, self._machine.root + "/", f"{self.peer.node}:incoming"], names, timeout),
            order.answer_members)

    def fetch(self, places: Places, path: str, target: str, timeout: float) -> None:
        """Make target a copy of one file of the peer, with all of its attributes. Raises as ask()
        does.
        """
        name = base64.urlsafe_b64encode(os.fsencode(path)).decode()
        said = self._rsync(["fetch", places.resource, name],
                           [f"{self.peer.node}:file", target], b"", timeout)
        if self._answer(said, protocol.FETCHED)["code"] != 0 or not os.path.lexists(target):
            raise errors.Failed(f"{self.peer.node} has no {path}")

    def greets(self) -> errors.Failed | None:
        """Try the way as each release can; return why it does not lead to mailha, None if it does.
        """
        said = self._machine.children.run(
            [*command(self.peer), self.peer.node, OLD_REQUEST], timeout=3 * CONNECT_TIMEOUT,
            environment=ENVIRONMENT, accept=range(256))
        if PREAMBLE in said.stdout:
            return None
        return explain(self.peer, (said.stderr + said.stdout).decode("utf-8", "replace"))

    def _rsync(self, call: Iterable[str], arguments: Iterable[str], names: bytes, timeout: float
               ) -> Finished:
        return self._machine.children.run(
            ["rsync", "--rsh=" + " ".join(command(self.peer, self._socket)),
             "--rsync-path=" + " ".join([*CALL, *call]), *OPTIONS, *arguments],
            stdin=names, timeout=timeout, environment=ENVIRONMENT, accept=range(256))

    def _answer(self, said: Finished, members: Members) -> dict[str, Any]:
        """Return what the peer answered, or raise what it, ssh or rsync has complained about."""
        node, complaint = self.peer.node, said.stderr.decode("utf-8", "replace")
        for line in complaint.splitlines():
            if line.startswith(ANSWER):
                return protocol.unpack(node, line, members)
        raise protocol.unknown_request(node, said.stdout) or explain(self.peer, complaint)


def order_file(places: Places, node: str) -> str:
    """Return the path of the file with the order for a peer."""
    return f"{places.run_directory}/order-{node}"


def explain(peer: Peer, said: str) -> errors.Failed:
    """Return why ssh ended before the peer's end of mailha had said a word, and what to do.

    said: all that ssh wrote to stderr. It ends with 255 for everything, so the words are all there
    is; they are the same from OpenSSH 7 to 10 as far as they are looked for here.
    """
    where = peer.node if (peer.address, peer.port) == (peer.node, SSH_PORT) else \
        f"{peer.node} ({peer.address}, port {peer.port})"
    again = f"'mailha sync pair {shlex.quote(peer.node)}' on this node pairs them again"
    if "HOST IDENTIFICATION HAS CHANGED" in said:
        return errors.Failed(f"{where} has another host key than the one it was paired with: it "
                             "was replaced, or it is not that node",
                             remedy=f"find out which; 'mailha replace {shlex.quote(peer.node)}' "
                                    "takes a new machine into a mail pair; if only the key is new, "
                                    + again)
    if re.search(r"No .*host key is known for|Host key verification failed", said):
        return errors.Failed(f"the host key of {where} is not in {KNOWN_HOSTS}", remedy=again)
    found = re.search(r"Could not resolve hostname [^\n]*: ([^\n:]*)", said)
    if found:
        return errors.Failed(f"the name {peer.address} of {peer.node} cannot be resolved: "
                             f"{found[1]}", remedy="put it into /etc/hosts on this node")
    found = re.search(r"connect to (?:host|address) [^\n]* port \d+: ([^\n]*)", said)
    if found:
        return errors.Failed(f"{where} cannot be reached: {found[1].strip()}",
                             remedy="start its SSH server" if "refused" in found[1] else
                             "see whether the node is up, and its network and firewall")
    if "UNPROTECTED PRIVATE KEY FILE" in said:
        return errors.Failed(f"ssh does not use the key {KEY}: others may read it",
                             remedy=f"chmod 600 {KEY}")
    if re.search(r"no such identity|not accessible|Load key", said):
        return errors.Failed(f"the key {KEY} cannot be read or used", remedy=again)
    if re.search(r"Permission denied|Too many authentication failures", said):
        return errors.Failed(f"{where} does not let {USER} in with the key {KEY}",
                             remedy=f"{again}; the SSH server there must allow it (PermitRootLogin "
                                    "forced-commands-only or prohibit-password)")
    if re.search(r"command not found|: not found|No such file or directory", said):
        return errors.Failed(f"mailha cannot be started on {where}: {_last(said)}",
                             remedy="install the package there, the same release as here")
    last = _last(said)
    return errors.Failed(f"the connection to {where} ended" + (f": {last}" if last else
                         " without a word"), remedy="see the log of its SSH server")


def _last(said: str) -> str:
    """Return the last line that says something, not endlessly long."""
    line = next((line.strip() for line in reversed(said.splitlines()) if line.strip()), "")
    return line[:_LONGEST_QUOTE]
