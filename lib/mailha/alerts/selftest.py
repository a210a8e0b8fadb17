# SPDX-License-Identifier: GPL-2.0-or-later
"""Send a test alert from this node or from another node.

The test also checks that both nodes have the same alert settings. The caller passes digests of its
own settings to the other node, on ssh's standard input. The reply contains only the names of the
settings that differ, so that no node prints the digest of a password.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
from dataclasses import asdict, dataclass, field

from mailha.alerts import delivery
from mailha.cluster import quorum
from mailha.cluster.stonith import COROSYNC
from mailha.common import errors
from mailha.node.commands import ChildFailed, ChildTimedOut
from mailha.node.machine import Machine
from mailha.peering import peers, ssh
from mailha.site.records import watch_settings

TIMEOUT = 2 * delivery.TIMEOUT + 30
"""Timeout for the test on the other node, in seconds. It covers the login and both delivery
paths."""


@dataclass
class AlertTestResult:
    """The result on one node.

    sent: a description of each delivery path that accepted the alert.
    warnings: messages about unknown settings.
    has_timer: True if mailha-watch.timer, which sends the real alerts, is enabled.
    different: the settings that differ from the caller's.
    """

    sent: list[str] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    has_timer: bool = False
    different: list[str] = field(default_factory=list)


def own_name() -> str:
    """Return the name of this node, without querying Pacemaker."""
    return os.uname().nodename


def other_nodes(machine: Machine) -> list[str]:
    """Return the peers of config-sync, or else the other nodes in corosync.conf."""
    with contextlib.suppress(errors.Failed):
        if paired := peers.peers(machine):
            return [peer.node for peer in paired]
    nodes = quorum.parse_partial(machine.files.text(COROSYNC)).nodes
    local = own_name().partition(".")[0].lower()
    return [node for node in nodes if node.partition(".")[0].lower() != local]


def run(machine: Machine) -> AlertTestResult:
    """Send a test alert from this node over each delivery path."""
    settings, problems = watch_settings.read(machine)
    result = AlertTestResult(warnings=[str(problem) for problem in problems],
                             has_timer=bool(machine.files.link(watch_settings.LINK)))
    node = own_name()
    alert = delivery.Alert(
        f"test alert from {node}", f"'mailha alert test' sent this message from {node}.\n"
        "Alerts from this node arrive the same way. No action is needed.\n", "ok", node)
    try:
        attempts = delivery.attempt(machine, settings, alert)
    except errors.Failed as error:
        result.failures.append(str(error))
        return result
    for attempt in attempts:
        if attempt.error:
            result.failures.append(attempt.error)
        else:
            result.sent.append(delivery.describe_path(settings, attempt.path))
    return result


def run_on_peer(machine: Machine, node: str) -> AlertTestResult:
    """Ask another node to send a test alert. Raises errors.Failed if it returns no result."""
    reason = "it is not paired with this node, and root has no SSH key for it"
    try:
        for output in ssh.run_remote(machine, node, ssh.ALERT, TIMEOUT,
                                     json.dumps(_digests(machine)).encode()):
            try:
                reply = json.loads(output)
                return AlertTestResult(**{name: reply[name] for name in asdict(AlertTestResult())})
            except (ValueError, TypeError, KeyError):
                reason = "its reply is invalid"
    except ChildTimedOut:
        reason = f"it did not respond within {TIMEOUT:g} s"
    except ChildFailed as error:
        # Prefer stderr, because the error itself begins with the long ssh command line.
        reason = error.stderr.decode(errors="replace").strip().rpartition("\n")[2] or error.reason
    raise errors.Failed(f"cannot run the test on {node}: {reason}",
                        remedy=f"run 'mailha alert test --here' on {node}")


def run_for_peer(machine: Machine, request: str) -> str:
    """Send a test alert on behalf of another node, and return the result. Raises errors.Failed."""
    try:
        peer_digests = dict(json.loads(request))
    except (ValueError, TypeError):
        raise errors.Failed("this option is only for 'mailha alert test' on another node",
                            remedy="use --here") from None
    result = run(machine)
    # A different release may have different settings; compare only those that both nodes know.
    result.different = [name for name, digest in _digests(machine).items()
                        if peer_digests.get(name, digest) != digest]
    return json.dumps(asdict(result))


def _digests(machine: Machine) -> dict[str, str]:
    """Return a digest of each of this node's settings."""
    return {name.replace("_", "-"): hashlib.sha256(value.encode()).hexdigest()
            for name, value in asdict(watch_settings.read(machine)[0]).items()}
