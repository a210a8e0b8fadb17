# SPDX-License-Identifier: GPL-2.0-or-later
"""Change the cluster's configuration, always with a patch that is simulated first.

A whole CIB is never loaded, because that would delete the DRBD handler's constraints and the
administrator's additions.
"""

from __future__ import annotations

import re
from typing import Callable, Collection, Mapping, Sequence

from mailha.cluster.cib import all_resources
from mailha.cluster.constraints import closure, orders
from mailha.cluster.devices import devices
from mailha.common import errors
from mailha.node.commands import describe_exit
from mailha.pair.cluster import Cluster
from mailha.pair.node import NO_SUCH_PROGRAM, CommandFailed, Node, ProgramResult
from mailha.pair.paths import DIRECTORY
from mailha.pair.software import install_hint
from mailha.pair.waiting import wait_until
from mailha.prove import scheduler
from mailha.site.inventory import missing_settings
from mailha.site.model.model import Pair, Site
from mailha.site.render import render
from mailha.site.render.patch import Patch, validate
from mailha.steps import drbd, transitions
from mailha.steps.placement import MailPlacement, is_running_on
from mailha.steps.state import COMMITTED, STOPPED
from mailha.steps.step import Step
from mailha.steps.transitions import SERVING_TIMEOUT, SIMULATION_TIMEOUT

DRAFT = f"{DIRECTORY}/new.xml"
"""A copy of the CIB with the patch applied."""

GRAPH = f"{DIRECTORY}/graph"
"""The scheduler's plan for DRAFT."""

_PACKAGES = {
    "stonith": "fence-agents",
    "ocf:mailha": "mailha",
    "ocf:linbit": "drbd-utils",
    "ocf:pacemaker": "pacemaker",
}
"""The packages of the agents that are not in resource-agents."""

_OTHER_PACKAGE_NAMES = {
    "resource-agents": " (on Ubuntu: resource-agents-extra)",
    "drbd-utils": " (in LINBIT's repository: drbd-pacemaker)",
}


def is_old_pacemaker(node: Node) -> bool:
    """Return True if Pacemaker is older than 2.1; False if it is not installed yet."""
    output = node.run(["crm_mon", "--version"], accept=(0, NO_SUCH_PROGRAM))
    version = re.search(r"(\d+)\.(\d+)", output)
    return version is not None and (int(version[1]), int(version[2])) < (2, 1)


def require_agents(nodes: Sequence[Node], agents: Collection[str]) -> None:
    """Raise errors.Failed if a node lacks a resource agent or fence agent.

    agents: names such as "ocf:heartbeat:IPaddr2" or "stonith:fence_ipmi".
    """
    packages = {}
    for agent in agents:
        standard, _, name = agent.partition(":")
        package = _PACKAGES.get(agent.rpartition(":")[0], "resource-agents")
        if standard == "stonith":
            packages[f"/usr/sbin/{name}"] = package
        elif standard == "ocf":
            packages[f"/usr/lib/ocf/resource.d/{name.replace(':', '/')}"] = package
    for node in nodes:
        for path, package in sorted(packages.items()):
            if not node.succeeds(["test", "-x", path]):
                raise errors.Failed(
                    f"{path} does not exist on {node.name}",
                    remedy=install_hint(node, package) + _OTHER_PACKAGE_NAMES.get(package, ""),
                )


def draft(node: Node, patch: Patch) -> str:
    """Return the CIB with a patch applied, and save it as DRAFT on the node.

    Raises errors.Failed if the result is not valid.
    """
    node.make_directory(DIRECTORY, 0o700)
    document = Cluster(node).draft(str(patch), DRAFT)
    validate(document)
    return document


def require_harmless(node: Node, patch: Patch, allowed_resources: Collection[str] = ()) -> None:
    """Raise errors.Failed if a patch would disturb existing resources, or prevent a failover.

    allowed_resources: the resources that Pacemaker may start, stop or move.
    """
    draft(node, patch)
    if _has_ordering_loop(node):
        raise errors.Failed(
            "the new constraints would create an ordering loop, so no failover would be possible",
            remedy="order the disks before all other "
            f"resources; {DRAFT} contains the simulated configuration",
        )
    affected = _affected_by_draft(node) - {*patch.resources(), *allowed_resources}
    node.remove(GRAPH, DRAFT)
    if affected:
        raise errors.Failed(
            f"Pacemaker would also start, stop or move {errors.join_names(sorted(affected))}",
            remedy="see 'crm_mon -1rf' and 'mailha check', and run 'mailha setup' again when the "
            "cluster is idle",
        )


def _has_ordering_loop(node: Node) -> bool:
    """Return True if Pacemaker could not order the actions of a failover in DRAFT."""
    result = _simulate(node, "--simulate", "--node-fail", Cluster(node).own_name())
    has_loop = "invalid transition" in (result.stdout + result.stderr).lower()
    was_killed = not 0 <= result.code < 128
    if was_killed and not has_loop:
        raise CommandFailed(f"on {node.name}: crm_simulate {describe_exit(result.code)}")
    return has_loop


def _affected_by_draft(node: Node) -> set[str]:
    """Return the resources and the nodes on which Pacemaker would act if DRAFT were loaded."""
    node.write(GRAPH, "", 0o600)  # the plan contains the parameters, which may be secret
    result = _simulate(node, "--run", "--save-graph", GRAPH)
    graph = node.read(GRAPH)
    if not graph:
        reason = errors.one_line(result.stderr)
        raise CommandFailed(f"on {node.name}: crm_simulate cannot simulate {DRAFT}: {reason}")
    affected = set()
    for action in scheduler.parse(graph.encode()).actions:
        if not action.pseudo and action.operation not in ("monitor", "notify", "cancel"):
            affected.add(action.resource or f"{action.operation} {action.node}")
    return affected


def _simulate(node: Node, *options: str) -> ProgramResult:
    """Run the scheduler on DRAFT. It may exit with an error although it has a result."""
    command = ["crm_simulate", "--quiet", "--xml-file", DRAFT, *options]
    return node.attempt(command, timeout=SIMULATION_TIMEOUT)


def wait_for_devices(node: Node) -> None:
    """Wait until Pacemaker has acted on a change of the fencing devices. Raises errors.Failed."""
    transitions.wait_for(node, (), companions=devices(Cluster(node).configuration()))


def has_element(node: Node, identifier: str) -> bool:
    """Return True if the configuration contains the element with this id.

    Raises errors.Failed if the cluster is not running.
    """
    return Cluster(node).configuration().by_id(identifier) is not None


class ApplyPatch(Step):
    """Add resources or constraints to the cluster.

    patch: a function that builds the patch when it is needed.
    """

    def __init__(self, node: Node, title: str, patch: Callable[[], Patch]) -> None:
        super().__init__(node)
        self.title = title
        self._patch = patch

    def done(self) -> bool:
        """Return True if the cluster has all parts of the patch."""
        running = Cluster(self.node).configuration()
        return all(running.by_id(name) is not None for name in self._patch().parts())

    def apply(self) -> None:
        """Simulate the patch, apply it, and wait for Pacemaker."""
        patch = self._patch()
        require_harmless(self.node, patch)
        Cluster(self.node).modify(str(patch))
        transitions.wait_for(self.node, patch.resources())


class ChangeResources(Step):
    """Change resource parameters in one transaction.

    values: the new parameters of each resource.
    """

    def __init__(self, node: Node, title: str, values: Mapping[str, Mapping[str, str]]) -> None:
        super().__init__(node)
        self.title = title
        self._values = values

    def done(self) -> bool:
        """Return True if the resources already have the new values."""
        for resource in all_resources(Cluster(self.node).configuration()):
            for name, value in self._values.get(resource.identifier, {}).items():
                if resource.value(name) != value:
                    return False
        return True

    def _restarted(self) -> set[str]:
        return closure(self._values, orders(Cluster(self.node).configuration()))

    def simulate(self) -> Patch:
        """Return the patch. Raises errors.Failed if it would restart unrelated resources."""
        running = Cluster(self.node).configuration()
        patch = Patch(old=is_old_pacemaker(self.node))
        for name, values in self._values.items():
            patch.set_parameters(running, name, values)
        allowed = self._restarted()
        # Pacemaker may restart a failing fencing device at any time, so allow that, too.
        for resource in all_resources(running):
            if resource.standard == "stonith":
                allowed.add(resource.identifier)
        require_harmless(self.node, patch, allowed)
        return patch

    def apply(self) -> None:
        """Simulate the patch, apply it, and wait for Pacemaker."""
        Cluster(self.node).modify(str(self.simulate()))
        transitions.wait_for(self.node, self._restarted())


class LoadSite(Step):
    """Load the whole site into an empty cluster. The site starts on the original node."""

    title = "load the configuration into the cluster"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._site = pair.site

    def done(self) -> bool:
        """Return True if the cluster has the site's group. After a boot, wait for the cluster."""
        if not self.node.exists(COMMITTED):
            return False
        wait_until(SIMULATION_TIMEOUT, Cluster(self.node).has_joined)
        return has_element(self.node, self._site.contents.group)

    def apply(self) -> None:
        """Apply the patch."""
        patch = render.new_pair(
            self._site,
            old=is_old_pacemaker(self.node),
            runs_commands=missing_settings.postfix_runs_commands(self.node),
        )
        expiry = self.node.run(["date", "-u", "-d", "1 hour", "+%FT%TZ"])
        render.first_start(patch, self._site, expiry)
        Cluster(self.node).modify(str(patch))


def serving_node(node: Node, site: Site) -> str:
    """Return the node that is running all of a site's resources, or "" if there is none."""
    required = {site.sync}
    for resource in render.start_order(site):
        if site.needs_database or resource is not site.database:
            required.add(resource.name)
    status = Cluster(node).status()
    for name in status.nodes:
        if is_running_on(status, required, name) and required.isdisjoint(status.partial):
            return name
    return ""


class WaitForSite(Step):
    """Wait until the cluster is running the site, then allow it to run on either node."""

    title = "wait until the cluster is running the site"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._site = pair.site

    def done(self) -> bool:
        """Return True if the constraint for the first start is gone."""
        return not has_element(self.node, render.first_start_name(self._site))

    def apply(self) -> str:
        """Wait, and remove the constraint."""
        if not wait_until(SERVING_TIMEOUT, self._is_serving):
            raise errors.Failed(
                f"{self._site.title} is not running in the cluster after {SERVING_TIMEOUT:.0f} s",
                remedy="'mailha check' and 'crm_mon -1rf' show why",
            )
        self.node.remove(STOPPED)
        Cluster(self.node).delete("rsc_location", render.first_start_name(self._site))
        if self._site.address_command:
            return ""  # clients must still wait for the provider
        return f"Clients are being served again, at {self._site.ip}."

    def _is_serving(self) -> bool:
        try:
            return bool(serving_node(self.node, self._site))
        except CommandFailed:  # a busy Pacemaker may not answer
            return False


class GuardProducts(Step):
    """Write the systemd drop-ins that guard the units of the mail server, database and MTA."""

    title = "check the guards of the mail server, the database and the MTA"

    def __init__(self, node: Node, resources: Sequence[str]) -> None:
        super().__init__(node)
        self._resources = resources

    def done(self) -> bool:
        """Return True only if there are no resources. Writing a guard again is harmless."""
        return not self._resources

    def apply(self) -> None:
        """Write the guards, and verify that systemd applies them."""
        for resource in self._resources:
            self.node.run(["mailha", "guards", "on", resource])


class Switchover(Step):
    """Switch the whole site over to a node, as a test during setup."""

    title = "test a switchover to this node; clients are disconnected for a moment"
    interruptible = False

    def __init__(self, node: Node, site: Site) -> None:
        super().__init__(node)
        self._site = site

    def done(self) -> bool:
        """Return True if the site is running on this node."""
        return serving_node(self.node, self._site) == self.node.name

    def apply(self) -> None:
        """Switch over, and wait. Raises errors.Failed if the site does not start here."""
        if behind := self._site.mirror and drbd.why_behind(self.node):
            raise errors.Failed(
                f"the mirrored disk is not up to date ({behind})",
                remedy="run 'mailha setup' again when it is synchronised",
            )
        MailPlacement(self.node, self._site.server[-1].name).move(self.node.name)
        if not self.done():
            raise errors.Failed(
                f"the site did not start on {self.node.name}",
                remedy="'mailha check' shows where it is running, and 'mailha why' shows the cause",
            )
