# SPDX-License-Identifier: GPL-2.0-or-later
"""The receiver's replies, and the compatibility rules for nodes that run different releases.

Requests and replies are JSON objects; a "member" is one key with its value. During an update the
nodes run different releases, so these rules apply as long as PROTOCOL stays the same:

* No member of a reply may be removed or change its meaning. New members go in OPTIONAL_LISTS.
* Unknown members are ignored, both in requests and in replies.

Any other change needs a new PROTOCOL.
"""

from __future__ import annotations

import base64
import json
import os
import re
import struct
import zlib
from typing import Any, Mapping

import mailha
from mailha.common import errors

PROTOCOL = 2
"""The protocol version. Nothing is sent to a node that uses a different version."""

COMMAND_PREFIX = ["mailha", "sync", str(PROTOCOL)]
"""The first words of the SSH command of every request."""
REPLY_PREFIX = f"mailha-sync-{PROTOCOL} "
"""The prefix of the line that contains the peer's reply."""

PROBE_REQUEST = "mailha sync receive"
"""A request that tests the connection. The peer replies with its banner."""

BANNER_PREFIX = b"\0mailha-sync\0"
"""The first bytes of the reply to an unknown request; see banner()."""

UPGRADE_REMEDY = "upgrade mailha on the node with the older release"

Members = Mapping[str, Any]
"""The members of a reply, each with its type. [T] is a list of T."""

COMPARED: Members = {"differing": [{"path": str, "why": str, "known": str}],
                     "digests": [{"path": str, "digest": str}]}
"""The reply to a read-only comparison.

why: how the path differs. known: the state of the receiver's file. See mailha.sync.comparing.
digests: those of the files in the request's "needed"; see mailha.sync.needed.
"""
APPLIED: Members = {**COMPARED, "session": int, "wanted": [str], "due": [str], "skipped": [str],
                    "problems": [{"path": str, "code": str, "reason": str}]}
"""The reply to a request that may change files.

session: the number of this connection, which the sender repeats in its next requests.
wanted: the files that the sender must still send.
due: the commands (hooks) that the receiver has yet to run.
skipped: the files of the sender's operating system that the receiver ignores.
problems: the paths that the receiver could not change.
revision: that of the receiver's manifest.
"""
APPLIED_ALL: Members = {**APPLIED, "conflicts": int, "unsent": int, "waiting": [str],
                        "crowded": str, "missing": [str]}
"""The reply to such a request if it covers all files.

conflicts: the number of unreviewed copies of files that were changed on the standby.
unsent: the number of unreviewed copies of changes that were not sent before a failover.
waiting: the original paths of some of those copies.
crowded: a warning that the receiver keeps too many copies, or "".
missing: the files in the request's "needed" that the receiver lacks.
"""
HOOKS: Members = {"hooks": dict}
COPIES: Members = {"copies": [{"path": str, "when": str, "why": str, "place": str, "size": int}]}
FETCHED: Members = {"code": int}
UNSENT_REQUEST: Members = {"node": str, "peer": str, "generation": int, "session": int}
"""The request of a starting node: both names, and the session in which the peer may send."""
_REFUSED: Members = {"refused": str, "reason": str, "remedy": str}
_ERROR: Members = {"error": str, "remedy": str}

OPTIONAL_LISTS = ("digests", "skipped")
"""List members that a reply may lack. A missing list is treated as empty."""


class Refused(errors.Failed):
    """The receiver refuses this sender.

    code: one of the following.
        "generation": the receiver has seen a sender that was started later, or one from another
            node with the same generation.
        "superseded": the same sender has opened a newer connection.
        "replaced": the receiving node runs a sender too, which was started later.
        "active": the receiving node runs a sender too, which was not started later.
        "packages": the package versions differ between the nodes.
        "busy": a package manager is running on the receiving node.
        "version": the two releases of mailha do not understand each other.
    """

    def __init__(self, reason: str, *, code: str, remedy: str = "") -> None:
        super().__init__(reason, remedy=remedy)
        self.refusal = code


class PeerFailed(errors.Failed):
    """The peer replied with an error."""


def pack(answer: Mapping[str, Any]) -> str:
    """Encode a reply as one line. It is compressed, because it may list thousands of paths."""
    document = json.dumps({**answer, "release": mailha.__version__})
    return REPLY_PREFIX + base64.b64encode(zlib.compress(document.encode())).decode()


def unpack(node: str, line: str, members: Members) -> dict[str, Any]:
    """Decode a reply and validate its members. Raises Refused or PeerFailed."""
    try:
        answer = dict(json.loads(zlib.decompress(base64.b64decode(line[len(REPLY_PREFIX):]))))
    except (ValueError, TypeError, zlib.error):
        raise _not_understood(node, "", "cannot be read") from None
    release = errors.printable(str(answer.get("release", ""))[:40])
    expected = _REFUSED if "refused" in answer else _ERROR if "error" in answer else members
    for name, kind in expected.items():
        if name in OPTIONAL_LISTS:
            answer.setdefault(name, [])
        if not has_type(answer.get(name), kind):
            raise _not_understood(node, release, f"has no valid '{name}'")
    if expected is _REFUSED:
        raise Refused(answer["reason"], code=answer["refused"], remedy=answer["remedy"])
    if expected is _ERROR:
        release_note = "" if release == mailha.__version__ else f" ({_releases(node, release)})"
        raise PeerFailed(f"{node}: {answer['error']}{release_note}", remedy=answer["remedy"])
    return answer


def banner() -> bytes:
    """Return the banner: the reply to an unknown request. It names this node's release."""
    body = json.dumps({"type": "hello", "oldest": PROTOCOL, "newest": PROTOCOL, "boot": "",
                       "release": mailha.__version__, "node": os.uname().nodename}).encode()
    return BANNER_PREFIX + struct.pack(">BI", 1, len(body)) + body


def unsupported_request_error(node: str, output: bytes) -> Refused | None:
    """Return the error for a node that replied with its banner, or None for any other output."""
    if BANNER_PREFIX not in output:
        return None
    match = re.search(rb'"release": ?"([\w.+~-]{1,40})"', output)
    return Refused(f"{_releases(node, match[1].decode() if match else '')}, and {node} does not "
                   "support the request", code="version", remedy=UPGRADE_REMEDY)


def _not_understood(node: str, release: str, problem: str) -> Refused:
    return Refused(f"{_releases(node, release)}, and the reply from {node} {problem}",
                   code="version",
                   remedy=f"reinstall mailha on {node}" if release == mailha.__version__
                   else UPGRADE_REMEDY)


def _releases(node: str, release: str) -> str:
    return (f"{node} has mailha {release or 'of an unknown release'} and {os.uname().nodename} has "
            f"{mailha.__version__}")


def has_type(value: Any, kind: Any) -> bool:
    """Return True if a JSON value has a type; see Members."""
    if isinstance(kind, list):
        return isinstance(value, list) and all(has_type(item, kind[0]) for item in value)
    if isinstance(kind, dict):
        return isinstance(value, dict) and all(
            has_type(value.get(name), inner) for name, inner in kind.items())
    return isinstance(value, kind)
