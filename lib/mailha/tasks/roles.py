# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the active node and the standby, and check that a node is ready to serve."""

from __future__ import annotations

from typing import Collection

from mailha.check import safety
from mailha.cluster import resuming
from mailha.common import activity, errors
from mailha.findings import catalog
from mailha.findings.finding import Finding
from mailha.findings.readiness import readiness, rules_out_takeover
from mailha.node.machine import Machine
from mailha.pair import releases
from mailha.site.model import mail_service
from mailha.site.records import watch_settings
from mailha.status import gather
from mailha.status.gather import View
from mailha.steps.placement import pending_switchover
from mailha.steps.switchover import CONFIG_SYNC

TOO_OLD = "too old"
"""Only an update ignores a release that cannot start; '--ignore version-differs' does not."""


def read_view(machine: Machine) -> View:
    """Return this node's view of the cluster. Raises errors.Failed if no cluster is running."""
    view = gather.read_view(machine)
    if isinstance(view, Finding):
        raise errors.Failed(view.found, remedy=view.remedy)
    return view


def select_server(view: View, name: str) -> View:
    """Return the view of the mail server that --server names. Raises errors.Failed."""
    if not name and not view.service.has_buddies:
        return view
    services = mail_service.find_all(view.situation.cib)
    for candidate in services:
        if name in (candidate.group, candidate.server):
            return view._replace(service=candidate)
    problem = f"no mail server '{errors.printable(name)}'" if name else "several mail servers"
    options = " or ".join(f"--server {candidate.group}" for candidate in services)
    raise errors.Failed(f"this cluster has {problem}", remedy=f"specify {options}")


def node_named(view: View, name: str) -> str:
    """Return a node's name as the cluster spells it. Raises errors.Failed."""
    nodes = view.situation.status.nodes
    for node in nodes:
        if name.lower() in (node.lower(), node.lower().partition(".")[0]):
            return node
    raise errors.Failed(
        f"this cluster has no node '{name}'", remedy=f"specify one of {errors.join_names(nodes)}"
    )


def other_node(view: View, node: str) -> str:
    """Return the other node of a pair. Raises errors.Failed in any other cluster."""
    others = [name for name in view.situation.status.nodes if name != node]
    if len(others) != 1:
        raise errors.Failed(
            f"this cluster is not a pair: it has {len(others) + 1} nodes",
            remedy="specify the target with 'mailha switchover NODE'; use crm or "
            "pcs for other tasks",
        )
    return others[0]


def require_active(view: View) -> str:
    """Return the active node. Raises errors.Failed if there is none."""
    if view.active is None:
        raise errors.Failed(
            f"{view.service.name} is not running on any node", remedy="'mailha status' shows why"
        )
    return view.active


def default_target(view: View) -> str:
    """Return the standby, or the target of a switchover that was interrupted."""
    interrupted = pending_switchover(view.situation.cib, view.service)
    return interrupted or other_node(view, require_active(view))


def require_ready(machine: Machine, view: View, target: str, ignored: Collection[str]) -> None:
    """Raise errors.Failed if there is an objection() to a task that has not begun."""
    error = objection(machine, view, target, ignored)
    if error:
        raise errors.Failed(f"nothing was changed: {error.reason}", remedy=error.remedy)


def require_startable(machine: Machine, new_address: str = "") -> None:
    """Raise errors.Failed if the services would not come back from a restart in place.

    new_address: an address that they will have by then.
    """
    if catalog.CANNOT_START.name in watch_settings.read(machine)[0].ignored:
        return
    for finding in safety.compare(machine)[0].findings:
        if finding.check == catalog.CANNOT_START.name and new_address not in finding.found.split():
            raise errors.Failed(
                f"nothing was changed: {finding.found}",
                remedy=f"on {finding.node}: {finding.remedy}",
            )


def require_supported_releases(report: safety.SafetyReport) -> None:
    """Raise errors.Failed if a node that has sent its facts has too old a release of mailha."""
    if report.situation:
        for name, facts in report.situation.facts.items():
            releases.require_supported(name, facts.release)


def objection(
    machine: Machine, view: View, target: str, ignored: Collection[str]
) -> errors.Failed | None:
    """Return why the target node is not ready to run the mail service; None if it is ready.

    ignored: the names of the findings that do not block.

    If the target is already active, the caller is about to take the other node out of service.
    """
    status = view.situation.status
    consequence = "so the mail service could not run anywhere"
    if target not in status.online:
        return errors.Failed(
            f"{target} is not online, {consequence}",
            remedy=resuming.how_to_power_on(view.situation.cib, target),
        )
    if target in status.standby:
        return errors.Failed(
            f"{target} is out of service, {consequence}", remedy=f"mailha maintenance off {target}"
        )
    ignored = {*ignored, *watch_settings.read(machine)[0].ignored}
    with activity.doing(f"checking that {target} can run the mail services"):
        report = safety.run_checks(machine, [], login=True)
    try:
        require_supported_releases(report)
    except errors.Failed as error:
        return error
    ready = readiness(report.findings, target)
    for finding in ready.maintenance if target == view.active else ready.switchover:
        is_sync = finding.kind in (catalog.SYNC_DEGRADED, catalog.SYNC_OVERWRITTEN)
        name = CONFIG_SYNC if is_sync else finding.check
        if (TOO_OLD if finding.kind is catalog.VERSION_TOO_OLD else name) not in ignored:
            place = finding.node and f"on {finding.node}: "
            override = "" if rules_out_takeover(finding) else f" (or --ignore {name})"
            return errors.Failed(finding.found, remedy=place + finding.remedy + override)
    return None
