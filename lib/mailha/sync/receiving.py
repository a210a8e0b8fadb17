# SPDX-License-Identifier: GPL-2.0-or-later
"""The other end of a sender: the command that its SSH key starts, and nothing else.

It does one thing each time and ends. What the sender asks for is looked at here again: it may be
broken, cut off for an hour, of another release, or not be the active node any more. What rsync
brings lands in a directory of mailha's own; what becomes of it is decided here, under the lock. It
may be killed at any moment.

The answer is a line on the standard error, since rsync has the standard output.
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

from mailha.agent import defect
from mailha.common import errors
from mailha.node import files
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.sync import pause, protocol
from mailha.sync.comparing import Comparison
from mailha.sync.generation import SyncState, locked
from mailha.sync.hooks import Hooks, run_due
from mailha.sync.installing import Installation
from mailha.sync.kept import CONFLICT, OPEN, Kept
from mailha.sync.link import Order, order_file, require_rsync
from mailha.sync.manifest import Manifest
from mailha.sync.protocol import CALL, Refused
from mailha.sync.safe_paths import clone, parent
from mailha.sync.scanning import EVERYTHING
from mailha.sync.selection import Selection, check_path
from mailha.sync.settings import Places

MOST_COPIES = 3000
"""Kept copies in one answer, the newest."""

MOST_NAMED = 10
"""Paths that the sender is told of those whose copies somebody has to look at."""

LARGEST_ORDER = 256 << 20

OPTIONS = re.compile(r"-[ldWogtpAXR]+(e[0-9]*\.[0-9]*[a-zA-Z]*)?|--timeout=\d+|--sender")
"""What mailha.sync.link.OPTIONS become when rsync, whatever its release, asks another one for them.
With others it would take its orders from elsewhere (-s) or follow links (-L, -k, -K)."""


def serve(machine: Machine, asked: str) -> None:
    """Do what the other node asks for, and answer. asked: SSH_ORIGINAL_COMMAND. Raises nothing."""
    words = shlex.split(asked)
    if words[:len(CALL)] != CALL:
        os.write(1, protocol.greeting())
        return
    try:
        answer = _answer(machine, words[len(CALL):])
    except Refused as refused:
        answer = {"refused": refused.refusal, "reason": refused.reason, "remedy": refused.remedy}
    except errors.MailhaError as error:
        answer = {"error": error.reason, "remedy": error.remedy}
    # The one place that may catch everything: who reads a traceback on another node?
    except Exception as error:
        answer = {"error": f"defect of mailha in the receiver: {type(error).__name__} at "
                           f"{defect.place_of(error)}: {error}",
                  "remedy": "report it to the authors of mailha"}
    try:
        print(protocol.pack(answer), file=sys.stderr, flush=True)
    except OSError:
        pass                    # nobody is there any more


def _answer(machine: Machine, words: Sequence[str]) -> dict[str, Any]:
    """Do one thing; see mailha.sync.link for what there is."""
    not_understood = errors.Failed(f"the request '{' '.join(words)[:60]}' is unknown or incomplete",
                                   remedy=protocol.UPGRADE)
    if len(words) < 2:
        raise not_understood
    verb, resource, *more = words
    if verb in ("carry", "fetch") and len(more) > 1:
        return (_carry if verb == "carry" else _fetch)(machine, Places(resource), *more)
    if verb not in ("kept", "hooks", "compare"):
        raise not_understood
    try:
        asked = dict(json.loads(sys.stdin.buffer.read(LARGEST_ORDER)))
    except (ValueError, TypeError):
        raise not_understood from None
    if verb == "kept":
        copies = Kept(machine, Places(resource)).listing(str(asked.get("path", "")))
        return {"copies": [copy._asdict() for copy in copies[:MOST_COPIES]]}
    order = Order.of(asked)
    if verb == "hooks":
        return {"hooks": run_due(machine, resource, order.selection, order.services,
                                 sysctl=order.sysctl)}
    return apply(machine, order)


def _carry(machine: Machine, places: Places, node: str, *words: str) -> dict[str, Any]:
    """Let rsync bring files, and do then what the order says that comes with them."""
    places.make(machine)
    remove_abandoned(machine, places)
    with _staging(machine, places) as staging:
        code = _rsync(words, f"{machine.root}{staging}/", sender=False)
        try:
            order = Order.of(json.loads(machine.files.read(
                staging + order_file(places, node), LARGEST_ORDER)))
        except (OSError, ValueError):
            raise errors.Failed(f"rsync brought only a part (it ended with {code})",
                                remedy="free space in /var/lib/mailha") from None
        return apply(machine, order, machine.root + staging)


def _fetch(machine: Machine, places: Places, name: str, *words: str) -> dict[str, Any]:
    """Let rsync take one file: a kept copy, or one that may be replicated."""
    path = os.fsdecode(base64.urlsafe_b64decode(name))
    if not check_path(path) or not path.startswith(places.kept + "/") \
            and Selection([os.path.dirname(path)]).why_not(path):
        raise errors.Failed(f"{path} is not for another node")
    with _staging(machine, places) as staging, \
            parent(machine.root + staging, "/file") as (at, file):
        try:
            # rsync takes no file of another name than the one that it has asked for.
            clone(machine.root + path, at, file)
        except OSError as error:
            raise failure("read", path, error) from None
        return {"code": _rsync(words, f"{machine.root}{staging}/file", sender=True)}


@contextmanager
def _staging(machine: Machine, places: Places) -> Iterator[str]:
    """Give a directory for what is on its way, which goes with us."""
    staging = f"{places.state_directory}/incoming-{os.getpid()}"
    machine.files.make_directory(staging, 0o700)
    try:
        yield staging
    finally:
        shutil.rmtree(machine.root + staging, ignore_errors=True)


def _rsync(words: Sequence[str], path: str, *, sender: bool) -> int:
    """Run the rsync that the other one asks for, with our path and nothing but harmless options."""
    options = words[1:-2]
    if words[0] != "--server" or not all(map(OPTIONS.fullmatch, options)) \
            or ("--sender" in options) != sender:
        raise errors.Failed(f"the other node's rsync asks for what it may not have: {words}")
    require_rsync()
    # Its standard input and output are those of the connection.
    return subprocess.run(["rsync", "--server", *options, ".", path], check=False).returncode


def apply(machine: Machine, order: Order, staging: str = "") -> dict[str, Any]:
    """Compare this node with an order, and make it so as far as the files are here."""
    places = Places(order.resource)
    if not order.generation:
        # Who only looks leaves no trace; the resource may never come to be.
        found = Comparison(machine, order, SyncState(machine, places), Manifest(machine, places))
        return {"differing": found.differences()}
    _admit(machine, places, order)
    with locked(machine, places):
        state = SyncState(machine, places)
        if order.session:
            state.check(order.generation, order.session)
        else:
            state.admit(order.generation, order.node)
        manifest, kept = Manifest(machine, places), Kept(machine, places)
        found = Comparison(machine, order, state, manifest)
        installation = Installation(machine, order, found, manifest, kept, staging)
        installation.run(Hooks(machine, order.selection, manifest, order.services,
                               sysctl=order.sysctl))
        answer = {"session": state.session, "differing": found.differences(),
                  "wanted": installation.wanted, "due": sorted(manifest.hooks),
                  "problems": [{"path": path, "code": code, "reason": reason}
                               for path, (code, reason) in installation.problems.items()]}
        if found.skipped:
            answer["skipped"] = sorted(found.skipped)
        if EVERYTHING in order.whole:
            if not installation.wanted and installation.problems.keys() <= found.withheld.keys():
                state.reconciled()
            copies = kept.listing()
            waiting = [copy for copy in copies if copy.why in OPEN]
            conflicts = sum(copy.why == CONFLICT for copy in waiting)
            answer.update(
                conflicts=conflicts, unsent=len(waiting) - conflicts,
                waiting=sorted({copy.path for copy in waiting})[:MOST_NAMED],
                crowded=kept.thin_out(copies), missing=[
                    path for path in order.needed if not os.path.lexists(machine.root + path)])
    return answer


def _admit(machine: Machine, places: Places, order: Order) -> None:
    """See whether a sender may change something here. Raises Refused and errors.Failed."""
    require_rsync()
    own = os.uname().nodename
    try:
        active = files.holder(machine.root + places.sender_lock) is not None
    except OSError as error:
        raise errors.Failed(f"cannot tell whether {own} sends itself: {error.strerror}") from None
    if active:
        replaced = order.generation < SyncState(machine, places).generation
        raise Refused(f"{own} sends '{places.resource}' itself",
                      code="replaced" if replaced else "active",
                      remedy="only one node may send: see where the cluster runs the resource")
    busy = pause.busy(machine)
    if busy:
        raise Refused(f"{own}: {busy}", code="busy", remedy="it goes on by itself afterwards")
    differ = pause.difference(order.packages, pause.versions(machine, order.patterns))
    if differ:
        shown = ", ".join(differ[:3]) + (", ..." if len(differ) > 3 else "")
        raise Refused(f"packages differ between {order.node} and {own}: {shown}",
                      code="packages", remedy="install the same versions on both nodes; in a mail "
                                              "pair: 'mailha update'")


def remove_abandoned(machine: Machine, places: Places) -> None:
    """Remove what receivers that were killed have left of what was on its way."""
    for name in machine.files.names(places.state_directory):
        if name.startswith("incoming-") and not os.path.exists(f"/proc/{name[9:]}"):
            shutil.rmtree(f"{machine.root}{places.state_directory}/{name}", ignore_errors=True)
