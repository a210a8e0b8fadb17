# SPDX-License-Identifier: GPL-2.0-or-later
"""Would each node accept the parameters of mailha's resources at a start?

A monitor sees only the values for its own node, and none in maintenance mode. So this rule reads
the configuration.
"""

from __future__ import annotations

from typing import Iterator

from mailha.agent import loading
from mailha.agent.declaration import Agent
from mailha.agent.values import Invalid
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.cluster.secrets import PLACEHOLDER
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.products.catalog import PRODUCTS
from mailha.products.product import call_with

_AGENTS = {*loading.AGENT_MODULES, *(product.agent.name for product in PRODUCTS)}

_NOT_NEEDED_FOR_MAIL = ("clients", "config-sync")


def find_problems(cib: Cib) -> Iterator[Finding]:
    """Yield a finding for each resource whose parameters would fail a start."""
    problems: dict[str, Finding] = {}
    for node in cib.members():
        for resource in all_resources(cib.on(node.name)):
            name = resource.identifier
            if not is_checked(resource):
                continue
            if reasons := _reasons(loading.declaration(resource.type), resource):
                found = f"'{name}' could not start again: {'; '.join(reasons)}"
                problems.setdefault(name, refused_start(resource, found))
    yield from problems.values()


def find_untested(cib: Cib) -> Iterator[Finding]:
    """Yield the parameters that the standby would get with another value than the active node."""
    for resource in all_resources(cib.on("")):
        if not is_checked(resource):
            continue
        for parameter in loading.declaration(resource.type).parameters:
            if resource.varies(parameter.name):
                yield Finding(
                    catalog.START_UNKNOWN,
                    WARNING,
                    f"parameter {parameter.name} of '{resource.identifier}' depends on a rule",
                    "A value that does not suit its node would show only at a start there.",
                    "use one value; or test each with a switchover, and use --ignore start-unknown",
                )


def is_checked(resource: Resource) -> bool:
    """Return True for an enabled resource of one of mailha's agents."""
    return resource.provider == "mailha" and resource.type in _AGENTS and not resource.is_stopped


def refused_start(resource: Resource, found: str) -> Finding:
    """Return the finding for a resource whose next start would be refused."""
    name, is_needed = resource.identifier, resource.type not in _NOT_NEEDED_FOR_MAIL
    return Finding(
        catalog.CANNOT_START if is_needed else catalog.CANNOT_START_ON_NODE,
        WARNING,
        found,
        "It would stay down after a restart, a switchover or a failover.",
        f"fix the cause; to set a parameter: crm_resource -r {name} -p PARAMETER -v VALUE",
        resource=name,
    )


def _reasons(agent: Agent, resource: Resource) -> list[str]:
    """Return the reasons of a start. If a value is uncertain, check each value by itself."""
    names = [parameter.name for parameter in agent.parameters]
    if not any(map(resource.is_uncertain, names)):
        values = {name: resource.value(name) for name in names}
        return call_with(agent, resource.identifier, values).parameter_problems()
    reasons = []
    for parameter in agent.parameters:
        for text in resource.possible(parameter.name):
            try:
                if text != PLACEHOLDER:
                    parameter.type.parse(text)
            except Invalid as error:
                reasons.append(f"parameter {parameter.name}: {error}")
    return reasons
