# SPDX-License-Identifier: GPL-2.0-or-later
"""The connection to a peer: rsync and single requests over SSH, using the replication key.

ssh never prompts. All of a sender's calls share one connection, because opening a new one takes a
quarter of a second.

Logging in with the key starts mailha.sync.receiving on the peer. The SSH command contains one of
these verbs, which say what the peer is to do. Other releases use the same words.

=======  ==========================================================================================
carry    receive files through rsync, together with a SyncRequest, and install them
compare  report how it differs from a SyncRequest that comes without files; if the request has a
         generation, also apply the deletions and list the files that it needs
hooks    run the commands that are pending after a change, such as postmap or a reload
kept     list its copies of overwritten and deleted files
fetch    send one file back through rsync
unsent   send the changes that it had not sent as the active node; see mailha.sync.catching_up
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
from dataclasses import dataclass, field, fields, replace
from typing import Any, Callable, Container, Iterable, Mapping

from mailha.common import errors
from mailha.node import login_text
from mailha.node.commands import ChildResult
from mailha.node.files import known_members
from mailha.node.machine import Machine
from mailha.peering import peers, protocol
from mailha.peering.peers import KEY, KNOWN_HOSTS, SSH_PORT, Peer
from mailha.peering.protocol import (BANNER_PREFIX, COMMAND_PREFIX, PROBE_REQUEST, REPLY_PREFIX,
                                     Members)
from mailha.peering.ssh import CONNECT_TIMEOUT, USER, close_shared, command
from mailha.sync.manifest import Manifest
from mailha.sync.scanning import EVERYTHING, Scan, SyncEntry
from mailha.sync.selection import Selection, is_valid_path
from mailha.sync.settings import RUN_DIRECTORY, SyncPlaces

OPTIONS = ["--links", "--perms", "--times", "--owner", "--group", "--acls", "--xattrs",
           "--whole-file", "--timeout=20", "--no-protect-args"]
"""The rsync options, all supported since rsync 3.1. Owners are transferred by name.

--no-protect-args is needed because the peer validates the arguments passed to its rsync server, and
some builds hide them by default.
"""

FILE_LIST_OPTIONS = ["--files-from=-", "--from0", "--dirs"]
"""Options for sending a list of files. rsync also sends their parent directories, which may be
missing on the peer."""

_LONGEST_QUOTE = 200

ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C", "HOME": "/root"}
"""The environment for ssh and rsync: no agent, no display, no user locale."""

HIGHEST_GENERATION = 2 ** 53

_IN_SELECTION = ("revision", "base", "base_accounts", "local_links")
"""The members of a request that travel in its "selection", where the peer expects them."""


@dataclass
class SyncRequest:
    """The required state of a peer.

    The field names are JSON keys that other releases read.

    whole: the paths that the request describes completely; EVERYTHING stands for all. At and below
        each of them, the peer must have the files in `entries` and no others.
    entries: the sender's files, directories and links, by path.
    unknown: the paths that the sender could not read or does not send. The peer must not conclude
        that they, or anything below them, were deleted.
    generation: the number of the sender's start (see mailha.sync.generation), or 0 for a read-only
        comparison.
    session: the connection number assigned by the receiver, or 0 to request a new one.
    patterns: the patterns for the packages whose versions must match on both nodes.
    packages: the sender's versions of those packages.
    services: the services that run on both nodes, which the peer reloads after a change.
    sysctl: True to load changed kernel settings.
    needed: files that are not sent, but that the service may need in order to start. The peer
        reports which of them it lacks.
    force: True to ignore the limits on deletions, and to replace the peer's newer files.
    is_catch_up: True if the peer has asked for these files, because the mail is starting there.
    revision, base, base_accounts: see mailha.sync.snapshots.
    local_links: see mailha.sync.scanning.Scan.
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
    is_catch_up: bool = False
    revision: int = 0
    base: dict[str, str] = field(default_factory=dict)
    base_accounts: dict[str, dict[str, str]] = field(default_factory=dict)
    local_links: dict[str, str] = field(default_factory=dict)

    def to_message(self) -> dict[str, Any]:
        """Return the request as a JSON object."""
        members = dict(vars(self))
        selection = self.selection.to_message()
        for name in _IN_SELECTION:
            if value := members.pop(name):
                selection[name] = value
        return {**members, "selection": selection,
                "whole": sorted(self.whole), "unknown": sorted(self.unknown),
                "entries": [entry._asdict() for entry in self.entries.values()]}

    @classmethod
    def from_message(cls, message: Any) -> SyncRequest:
        """Parse a request from a JSON object. Raises errors.Failed if it is invalid."""
        try:
            entries = [SyncEntry.from_message(item) for item in message.get("entries", ())]
            values: dict[str, Any] = {
                **known_members((member.name for member in fields(cls)), message),
                "selection": Selection.from_message(message.get("selection")),
                **known_members(_IN_SELECTION, message["selection"]),
                "entries": {entry.path: entry for entry in entries},
                "whole": frozenset(message.get("whole", ())),
                "unknown": frozenset(message.get("unknown", ()))}
            request = cls(**values)
            texts = [request.resource, request.node, *request.patterns, *request.packages,
                     *request.packages.values(), *request.services, *request.needed,
                     *request.base.values(), *request.local_links.values()]
            is_valid = all(isinstance(text, str) and text for text in texts) \
                and all(path == EVERYTHING or is_valid_path(path)
                        for path in (*request.whole, *request.unknown)) \
                and all(isinstance(number, int) and 0 <= number <= HIGHEST_GENERATION
                        for number in (request.generation, request.session, request.revision))
        except (TypeError, AttributeError):
            is_valid = False
        if not is_valid:
            raise errors.Failed("the other node sent an invalid request",
                                remedy="install the same release of mailha on both nodes")
        return request

    @property
    def answer_members(self) -> Members:
        """The JSON keys, with their types, that the reply to this request must contain."""
        if not self.generation:
            return protocol.COMPARED
        return protocol.APPLIED_ALL if EVERYTHING in self.whole else protocol.APPLIED

    def set_entries(self, scan: Scan) -> None:
        """Set the entries from the result of a scan."""
        self.entries = scan.entries
        self.unknown = scan.unknown
        self.local_links = scan.local_links

    def covers(self, path: str) -> bool:
        """Return True if the request decides a path: it is in `entries`, or it must not exist."""
        return (EVERYTHING in self.whole or within(self.whole, path)) \
            and not within(self.unknown, path)

    def unsent_paths(self, manifest: Manifest) -> set[str]:
        """Return the paths that were changed, created or deleted since the peer has had them."""
        paths = set()
        for path, entry in self.entries.items():
            if entry.fingerprint not in manifest.fingerprints(path):
                paths.add(path)
        for path in manifest.paths():
            if path not in self.entries and self.covers(path):
                paths.add(path)
        return paths.difference(manifest.unshared or ())

    def fingerprints(self, known: Iterable[str], failed: Container[str]) -> dict[str, str | None]:
        """Return the versions that the peer has after this request; None for a deleted path.

        known: the paths in the manifest. failed: the paths that the peer has not changed.
        """
        synced: dict[str, str | None] = dict.fromkeys(filter(self.covers, known))
        synced.update((path, entry.fingerprint) for path, entry in self.entries.items())
        return {path: fingerprint for path, fingerprint in synced.items() if path not in failed}


def within(paths: Container[str], path: str) -> bool:
    """Return True if a path or one of its parent directories is in `paths`."""
    while path:
        if path in paths:
            return True
        path = path.rpartition("/")[0]
    return False


def require_rsync() -> None:
    """Raise errors.Failed if rsync is not installed, so that this is noticed before a change."""
    if shutil.which("rsync", path=ENVIRONMENT["PATH"]) is None:
        raise errors.Failed(f"rsync is not installed on {os.uname().nodename}",
                            remedy="install the rsync package")


class PeerLink:
    """The connection to one peer.

    shared: the name of the resource whose calls share one connection, or "" for no sharing.
    """

    def __init__(self, machine: Machine, peer: Peer, shared: str = "") -> None:
        self.peer = peer
        self._machine = machine
        # The name is a digest, because a socket path is limited to about 100 characters.
        name = hashlib.sha256(f"{shared} {peer.node}".encode()).hexdigest()[:16]
        self._socket = f"{machine.root}{RUN_DIRECTORY}/.ssh-{name}" if shared else ""

    def compare(self, request: SyncRequest, timeout: float) -> dict[str, Any]:
        """Ask the peer to compare itself with a request, and return its reply.

        Raises the same errors as query().
        """
        return self.query("compare", request.resource, request.to_message(), request.answer_members,
                          timeout)

    def reconcile(self, places: SyncPlaces, request: SyncRequest, timeout: float,
                  before_transfer: Callable[[list[str]], None] = lambda paths: None
                  ) -> dict[str, Any]:
        """Ask the peer which files it needs, send them, and return its last reply.

        before_transfer: is called with the paths that the peer needs.
        Raises the same errors as query().
        """
        answer = self.compare(request, timeout)
        if not answer["wanted"]:
            return answer
        before_transfer(answer["wanted"])
        return self.send(places, replace(request, session=answer["session"]), answer["wanted"],
                         timeout)

    def query(self, verb: str, resource: str, message: Mapping[str, Any], members: Members,
              timeout: float) -> dict[str, Any]:
        """Send one request to the peer and return its reply, which must contain `members`.

        Raises Refused if the peer refuses this sender, PeerFailed if it replies with an error, or
        errors.Failed for any other failure.
        """
        return self._parse_reply(self._machine.children.run(
            [*command(self.peer, self._socket), self.peer.node,
             " ".join([*COMMAND_PREFIX, verb, resource])],
            stdin=json.dumps(message).encode(), timeout=timeout, environment=ENVIRONMENT,
            accept=range(256)), members)

    def send(self, places: SyncPlaces, request: SyncRequest, paths: Iterable[str], timeout: float
             ) -> dict[str, Any]:
        """Send a request together with the given files, and return the reply.

        Raises the same errors as query().
        """
        file = request_file(places, self.peer.node)
        self._machine.files.write_atomic(file, json.dumps(request.to_message()).encode(), 0o600)
        # Prefix "./", because rsync treats a name that begins with "#" or ";" as a comment.
        file_list = b"".join(b"." + os.fsencode(path) + b"\0" for path in (file, *paths))
        return self._parse_reply(self._rsync(
            ["carry", places.resource, self.peer.node],
            [*FILE_LIST_OPTIONS, self._machine.root + "/", f"{self.peer.node}:incoming"],
            file_list, timeout),
            request.answer_members)

    def fetch(self, places: SyncPlaces, path: str, target: str, timeout: float) -> None:
        """Copy one file from the peer to `target`, with all its attributes.

        Raises the same errors as query().
        """
        name = base64.urlsafe_b64encode(os.fsencode(path)).decode()
        result = self._rsync(["fetch", places.resource, name],
                             [f"{self.peer.node}:file", target], b"", timeout)
        if self._parse_reply(result, protocol.FETCHED)["code"] != 0 or not os.path.lexists(target):
            raise errors.Failed(f"{path} does not exist on {self.peer.node}")

    def probe(self) -> errors.Failed | None:
        """Test the connection with a request that all releases answer. Return the error or None."""
        result = self._machine.children.run(
            [*command(self.peer), self.peer.node, PROBE_REQUEST], timeout=3 * CONNECT_TIMEOUT,
            environment=ENVIRONMENT, accept=range(256))
        if BANNER_PREFIX in result.stdout:
            return None
        return self._login_error(result)

    def close(self) -> None:
        """Close the shared connection, so that the next call logs in again."""
        if os.path.exists(self._socket):
            close_shared(self._machine, [*command(self.peer, self._socket), self.peer.node])

    def _rsync(self, remote_words: Iterable[str], arguments: Iterable[str], file_list: bytes,
               timeout: float) -> ChildResult:
        return self._machine.children.run(
            ["rsync", "--rsh=" + login_text.rsync_shell(command(self.peer, self._socket)),
             "--rsync-path=" + " ".join([*COMMAND_PREFIX, *remote_words]), *OPTIONS, *arguments],
            stdin=file_list, timeout=timeout, environment=ENVIRONMENT, accept=range(256))

    def _parse_reply(self, result: ChildResult, members: Members) -> dict[str, Any]:
        """Return the peer's reply, or raise the error reported by the peer, ssh or rsync."""
        node, stderr = self.peer.node, result.stderr.decode("utf-8", "replace")
        # The login shell may have printed text without a final newline.
        reply = re.search(f"{REPLY_PREFIX}.*", stderr)
        if reply:
            return protocol.unpack(node, reply[0], members)
        raise protocol.unsupported_request_error(node, result.stdout) or self._login_error(result)

    def _login_error(self, result: ChildResult) -> errors.Failed:
        """Return the error for a call that has ended without a reply."""
        if result.code == 0:
            return login_text.no_reply(self.peer.node, result.stdout + result.stderr)
        output = (result.stdout + result.stderr).decode("utf-8", "replace")
        if peers.shows_own_host_key(self._machine, output):
            return errors.Failed(
                f"{self.peer.address} leads to this node itself, not to {self.peer.node}",
                remedy=f"give that name the fixed address of {self.peer.node} in /etc/hosts on "
                       "this node, and run 'mailha sync push'")
        return ssh_error(self.peer, output, peers.short_name(self._machine))


def request_file(places: SyncPlaces, node: str) -> str:
    """Return the path of the file that holds the request for a peer."""
    return f"{places.run_directory}/order-{node}"


def ssh_error(peer: Peer, stderr: str, here: str = "this node") -> errors.Failed:
    """Return the error, with a remedy, for an ssh call that ended before mailha replied.

    ssh exits with 255 for every error, so only its messages show the cause. The messages matched
    here are the same in OpenSSH 7 through 10.
    """
    with_port = f"{peer.node} ({peer.address}, port {peer.port})"
    where = peer.node if (peer.address, peer.port) == (peer.node, SSH_PORT) else with_port
    pair_again = f"run 'mailha sync pair {shlex.quote(peer.node)}' on this node"
    if "HOST IDENTIFICATION HAS CHANGED" in stderr:
        return errors.Failed(f"the host key of {where} has changed since pairing: the node was "
                             "replaced, or another host is using its address",
                             remedy=f"find the cause; if only the key is new, {pair_again}")
    if re.search(r"No .*host key is known for|Host key verification failed", stderr):
        return errors.Failed(f"the host key of {where} is not in {KNOWN_HOSTS}", remedy=pair_again)
    match = re.search(r"Could not resolve hostname [^\n]*: ([^\n:]*)", stderr)
    if match:
        return errors.Failed(f"cannot resolve the name {peer.address} of {peer.node}: "
                             f"{match[1]}", remedy="add it to /etc/hosts on this node")
    match = re.search(r"connect to (?:host|address) [^\n]* port \d+: ([^\n]*)", stderr)
    if match:
        return errors.Failed(f"cannot connect to {with_port}: {match[1].strip()}",
                             remedy=_port_remedy(peer, here))
    if "UNPROTECTED PRIVATE KEY FILE" in stderr:
        return errors.Failed(f"ssh ignores the key {KEY} because other users can read it",
                             remedy=f"chmod 600 {KEY}")
    if re.search(r"no such identity|not accessible|Load key", stderr):
        return errors.Failed(f"cannot load the key {KEY}", remedy=pair_again)
    if "Password change required" in stderr:
        return errors.Failed(f"the password of {USER} has expired on {where}",
                             remedy=f"run 'passwd {USER}' on {peer.node}")
    if re.search(r"Permission denied \(|Too many authentication failures", stderr):
        return errors.Failed(f"{where} refuses the login as {USER} with the key {KEY}",
                             remedy=f"{_pairing_remedy(peer, here)}; sshd must allow the login "
                                    "(PermitRootLogin forced-commands-only or prohibit-password)")
    if re.search(r"mailha: .*(not found|No such file or directory)", stderr):
        return errors.Failed(f"cannot run mailha on {where}: {_last_line(stderr)}",
                             remedy=f"install the same release of mailha on {peer.node}")
    last = _last_line(stderr)
    return errors.Failed(f"the connection to {with_port} was closed"
                         + (f": {last}" if last else " without an error message"),
                         remedy="see the log of its SSH server")


def _port_remedy(peer: Peer, here: str) -> str:
    """Return what to do if a peer's SSH port is closed. Only the tasks read ssh_config."""
    options = f" --address {shlex.quote(peer.address)} --port PORT --own-port PORT"
    return (f"check that sshd runs on {peer.node}, and that no firewall blocks it. If its port has "
            f"changed, set 'Port' for 'Host {peer.address}' in /root/.ssh/config and "
            + _pairing_remedy(peer, here, options))


def _pairing_remedy(peer: Peer, here: str, options: str = "") -> str:
    """Return how to pair again. Setup leaves no root login, which `mailha sync pair` needs."""
    return (f"run 'mailha setup' on {here} (in a cluster made by hand: "
            f"'mailha sync pair {shlex.quote(peer.node)}{options}')")


def _last_line(stderr: str) -> str:
    """Return the last non-empty line, truncated to _LONGEST_QUOTE characters."""
    line = next((line.strip() for line in reversed(stderr.splitlines()) if line.strip()), "")
    return errors.printable(line[:_LONGEST_QUOTE])
