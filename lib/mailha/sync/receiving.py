# SPDX-License-Identifier: GPL-2.0-or-later
"""The receiver of config-sync: the command that authorized_keys forces for the sender's key.

Each call serves one request and exits. The receiver validates every request, because the sender may
be faulty, may have been cut off for an hour, may run a different release, or may no longer be the
active node. rsync writes into a staging directory, and the receiver installs files from there while
holding the resource's lock. It is safe to kill the receiver at any time.

The reply is one line on stderr, because rsync uses stdout.
"""

from __future__ import annotations

import base64
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import contextmanager
from typing import Any, Iterator, Sequence

from mailha.agent import internal_error
from mailha.common import errors
from mailha.node import files
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.peering import protocol
from mailha.peering.protocol import COMMAND_PREFIX, Refused
from mailha.sync import (accounts, catching_up, freshness, needed, outdated, pause, snapshots,
                         standby)
from mailha.sync.comparing import AGREED, NEWER, NEWER_REASON, TreeComparison
from mailha.sync.generation import SyncState, locked
from mailha.sync.hooks import ACCOUNTS, Hooks, run_pending
from mailha.sync.installing import Installation
from mailha.sync.kept import CONFLICT, NEEDS_REVIEW, UNSENT, KeptCopies
from mailha.sync.link import SyncRequest, request_file, require_rsync
from mailha.sync.manifest import Manifest
from mailha.sync.safe_paths import clone, parent
from mailha.sync.scanning import EVERYTHING
from mailha.sync.selection import Selection, is_valid_path
from mailha.sync.settings import SyncPlaces

MAX_LISTED_COPIES = 3000
"""The maximum number of kept copies in one reply. The newest are listed."""

MAX_LISTED_PATHS = 10
"""The maximum number of paths that one reply lists as having copies to review."""

MAX_REQUEST_SIZE = 256 << 20

OPTIONS = re.compile(r"-[ldWogtpAXR]+(e[0-9]*\.[0-9]*[a-zA-Z]*)?|--timeout=\d+|--sender")
"""The options that an rsync client may pass to its server when run with mailha.sync.link.OPTIONS.

Other options could make the server read its arguments from stdin (-s) or follow links (-L, -k, -K).
"""


def serve(machine: Machine, command: str) -> None:
    """Serve one request and send the reply. Never raises an error.

    command: the value of SSH_ORIGINAL_COMMAND.
    """
    words = shlex.split(command)
    if words[:len(COMMAND_PREFIX)] != COMMAND_PREFIX:
        os.write(1, protocol.banner())
        return
    try:
        answer = _dispatch(machine, words[len(COMMAND_PREFIX):])
    except Refused as refused:
        answer = {"refused": refused.refusal, "reason": refused.reason, "remedy": refused.remedy}
    except errors.MailhaError as error:
        answer = {"error": error.reason, "remedy": error.remedy}
    # Catch everything and report it to the sender, because a traceback on this node would be lost.
    except Exception as error:
        answer = {"error": f"internal error in the receiver: {type(error).__name__} at "
                           f"{internal_error.location_of(error)}: {error}",
                  "remedy": "report it to the authors of mailha"}
    try:
        print(protocol.pack(answer), file=sys.stderr, flush=True)
    except OSError:
        pass                    # the sender has disconnected


def _dispatch(machine: Machine, words: Sequence[str]) -> dict[str, Any]:
    """Run one verb; mailha.sync.link lists the verbs."""
    invalid = errors.Failed(f"the request '{' '.join(words)[:60]}' is unknown or incomplete",
                            remedy=protocol.UPGRADE_REMEDY)
    if len(words) < 2:
        raise invalid
    verb, resource, *arguments = words
    if verb in ("carry", "fetch") and len(arguments) > 1:
        return (_receive_files if verb == "carry" else _fetch)(
            machine, SyncPlaces(resource), *arguments)
    if verb not in ("kept", "hooks", "compare", "unsent"):
        raise invalid
    try:
        message = dict(json.loads(sys.stdin.buffer.read(MAX_REQUEST_SIZE)))
    except (ValueError, TypeError):
        raise invalid from None
    if verb == "kept":
        copies = KeptCopies(machine, SyncPlaces(resource)).listing(str(message.get("path", "")))
        return {"copies": [copy._asdict() for copy in copies[:MAX_LISTED_COPIES]]}
    if verb == "unsent":
        if not protocol.has_type(message, protocol.UNSENT_REQUEST):
            raise invalid
        catching_up.send_unsent(machine, SyncPlaces(resource), message)
        return {}
    request = SyncRequest.from_message(message)
    if verb == "hooks":
        return {"hooks": run_pending(machine, resource, request.selection, request.services,
                                     sysctl=request.sysctl)}
    return apply(machine, request)


def _receive_files(machine: Machine, places: SyncPlaces, node: str, *words: str) -> dict[str, Any]:
    """Receive files through rsync, and apply the request that comes with them."""
    places.make(machine)
    remove_abandoned_staging(machine, places)
    with _staging(machine, places) as staging:
        code = _rsync(words, f"{machine.root}{staging}/", sender=False)
        try:
            request = SyncRequest.from_message(json.loads(machine.files.read(
                staging + request_file(places, node), MAX_REQUEST_SIZE)))
        except (OSError, ValueError):
            raise errors.Failed(f"the transfer is incomplete: rsync exited with {code}",
                                remedy="free up space in /var/lib/mailha") from None
        return apply(machine, request, machine.root + staging)


def _fetch(machine: Machine, places: SyncPlaces, name: str, *words: str) -> dict[str, Any]:
    """Send one file through rsync: a kept copy, or a file that is eligible for replication."""
    path = os.fsdecode(base64.urlsafe_b64decode(name))
    if not is_valid_path(path) or not path.startswith(places.kept + "/") \
            and Selection([os.path.dirname(path)]).why_not(path):
        raise errors.Failed(f"{path} must not be copied to another node")
    with _staging(machine, places) as staging, \
            parent(machine.root + staging, "/file") as (directory, file):
        try:
            # The rsync client always requests "file" and accepts no other name, so serve a copy.
            clone(machine.root + path, directory, file)
        except OSError as error:
            raise failure("read", path, error) from None
        return {"code": _rsync(words, f"{machine.root}{staging}/file", sender=True)}


@contextmanager
def _staging(machine: Machine, places: SyncPlaces) -> Iterator[str]:
    """Yield a staging directory for the transfer, and remove it afterwards."""
    staging = f"{places.state_directory}/incoming-{os.getpid()}"
    machine.files.make_directory(staging, 0o700)
    try:
        yield staging
    finally:
        shutil.rmtree(machine.root + staging, ignore_errors=True)


def _rsync(words: Sequence[str], path: str, *, sender: bool) -> int:
    """Run the rsync server on `path`, ignoring the client's path and refusing unsafe options."""
    options = words[1:-2]
    if words[0] != "--server" or not all(map(OPTIONS.fullmatch, options)) \
            or ("--sender" in options) != sender:
        raise errors.Failed(f"the other node's rsync uses options that are not allowed: {words}")
    require_rsync()
    # rsync inherits stdin and stdout, which are the SSH connection.
    return subprocess.run(["rsync", "--server", *options, ".", path], check=False).returncode


def apply(machine: Machine, request: SyncRequest, staging: str = "") -> dict[str, Any]:
    """Compare this node with a request, install the files in `staging`, and return the reply.

    mailha.peering.protocol explains the keys of the reply.
    """
    places = SyncPlaces(request.resource)
    if not request.generation:
        # A read-only comparison stores nothing, because the resource may never be created.
        comparison = TreeComparison(machine, request, SyncState(machine, places),
                                    Manifest(machine, places))
        return {"differing": comparison.differences(), **_digests(machine, request)}
    standby.start_watch(machine, lambda _: None)    # each request tries again
    _admit(machine, places, request)
    with locked(machine, places):
        state = SyncState(machine, places)
        if request.session:
            state.check(request.generation, request.session)
        else:
            state.admit(request.generation, request.node)
        manifest, kept = Manifest(machine, places), KeptCopies(machine, places)
        snapshots.adopt_older_base(machine, request, state, manifest)
        comparison = TreeComparison(machine, request, state, manifest)
        if state.was_sender and staging and accounts.FILE in comparison.changed:
            _classify_accounts(machine, request, comparison, staging)
        installation = Installation(machine, request, comparison, manifest, kept, staging)
        installation.run(Hooks(machine, request.selection, manifest, request.services,
                               sysctl=request.sysctl))
        if request.selection.site and EVERYTHING in request.whole \
                and accounts.can_create_system_account(machine):
            manifest.expect({}, {}, [ACCOUNTS])
        if not request.is_catch_up:
            manifest.set_unshared(comparison.unshared, is_complete=EVERYTHING in request.whole)
        if EVERYTHING in request.whole and not installation.wanted and not request.is_catch_up:
            if request.selection.site and state.was_sender:
                installation.problems.update(_newer_accounts(machine, request, manifest))
            if installation.problems.keys() <= comparison.withheld.keys():
                state.reconciled()
            outdated.mark_current(machine, places)
            freshness.record_comparison(machine, "" if request.selection.site else request.resource)
        answer = {"session": state.session, "differing": comparison.differences(),
                  "wanted": installation.wanted, "due": sorted(manifest.hooks),
                  "revision": manifest.revision,
                  "problems": [{"path": path, "code": code, "reason": reason}
                               for path, (code, reason) in installation.problems.items()]}
        if comparison.skipped:
            answer["skipped"] = sorted(comparison.skipped)
        if EVERYTHING in request.whole:
            copies = kept.listing()
            unreviewed = [copy for copy in copies if copy.why in NEEDS_REVIEW]
            conflicts = sum(copy.why == CONFLICT for copy in unreviewed)
            answer.update(
                conflicts=conflicts, unsent=len(unreviewed) - conflicts,
                waiting=sorted({copy.path for copy in unreviewed})[:MAX_LISTED_PATHS],
                crowded=kept.expire(copies), missing=[
                    path for path in request.needed if not os.path.lexists(machine.root + path)])
    return {**answer, **_digests(machine, request)}


def _digests(machine: Machine, request: SyncRequest) -> dict[str, Any]:
    """Return the member "digests" of a reply, unless it is empty."""
    digests = needed.describe(machine, request.selection, request.needed)
    return {"digests": digests} if digests else {}


def _classify_accounts(machine: Machine, request: SyncRequest, comparison: TreeComparison,
                       staging: str) -> None:
    """Treat a new export as a conflict only if both nodes have changed the same entry."""
    is_lost = accounts.would_lose_change(machine,
                                         staging.removeprefix(machine.root) + accounts.FILE)
    if is_lost is not None:
        comparison.local_state[accounts.FILE] = UNSENT if is_lost else AGREED
    if request.is_catch_up and comparison.local_state[accounts.FILE] == UNSENT:
        del comparison.changed[accounts.FILE]
        comparison.problems[accounts.FILE] = NEWER, NEWER_REASON


def _newer_accounts(machine: Machine, request: SyncRequest, manifest: Manifest
                    ) -> dict[str, tuple[str, str]]:
    """Return a problem for each account file with unsent changes, or discard them if forced."""
    paths = accounts.newer_files(machine)
    if paths and request.force:
        manifest.expect({}, {}, [ACCOUNTS])
        accounts.discard_unsent(machine)
        return {}
    return dict.fromkeys(sorted(paths), (NEWER, NEWER_REASON))


def _admit(machine: Machine, places: SyncPlaces, request: SyncRequest) -> None:
    """Check that a sender may change files on this node. Raises Refused or errors.Failed."""
    require_rsync()
    node = os.uname().nodename
    try:
        runs_sender = files.lock_holder(machine.root + places.sender_lock) is not None
    except OSError as error:
        raise errors.Failed(
            f"cannot check whether a sender is running on {node}: {error.strerror}") from None
    if runs_sender:
        replaced = request.generation < SyncState(machine, places).generation
        raise Refused(f"{node} is also running a sender for '{places.resource}'",
                      code="replaced" if replaced else "active",
                      remedy="only one node may send: check where the cluster runs the resource")
    busy = pause.running_package_manager(machine)
    if busy:
        raise Refused(f"{node}: {busy}", code="busy", remedy="replication resumes automatically")
    differences = pause.difference(request.packages, pause.versions(machine, request.patterns))
    if differences:
        shown = ", ".join(differences[:3]) + (", ..." if len(differences) > 3 else "")
        raise Refused(f"packages differ between {request.node} and {node}: {shown}",
                      code="packages",
                      remedy="install the same versions on both nodes; in a mail pair: "
                             "'mailha update', with --release for a new Debian")


def remove_abandoned_staging(machine: Machine, places: SyncPlaces) -> None:
    """Remove the staging directories left behind by killed receivers."""
    for name in machine.files.names(places.state_directory):
        if name.startswith("incoming-") and not os.path.exists(f"/proc/{name[9:]}"):
            shutil.rmtree(f"{machine.root}{places.state_directory}/{name}", ignore_errors=True)
