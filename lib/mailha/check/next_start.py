# SPDX-License-Identifier: GPL-2.0-or-later
"""Could the running services start again? They read many files only at a start.

Only the node that runs a service can tell, because the standby lacks the disk and the address.
"""

from __future__ import annotations

import functools
import os
from typing import Callable, Collection, Iterable, Iterator, NamedTuple

from mailha.agent import loading
from mailha.agent.declaration import Agent
from mailha.agent.next_start import raise_refusal
from mailha.check import parameters
from mailha.check.cluster import Situation
from mailha.check.fact_types import StartProblem
from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node.machine import Machine
from mailha.node.systemd import Unit
from mailha.products import config_tests, start_needs
from mailha.products.catalog import of_resource
from mailha.products.product import validation_call
from mailha.services import contents, records, updating
from mailha.site.model import mail_service
from mailha.site.model.model import SYNC

TIMEOUT = 8.0
"""The limit for all tests together, in seconds. The other node waits for these facts."""


class _Test(NamedTuple):
    """One question about the next start.

    run: gets a timeout, and raises the same errors as config_tests.run().
    resource: the resource whose agent answers, or "".
    """

    title: str
    run: Callable[[float], None]
    resource: str = ""


def collect(machine: Machine, cib: Cib, managed_units: Iterable[str]) -> list[StartProblem]:
    """Return the problems of the services that the cluster runs here. Raises errors.Failed."""
    tests = [*_validations(machine, cib), *_config_tests(machine, cib, managed_units)]
    if tests and any(map(machine.files.is_locked, updating.LOCKS)):
        return [StartProblem("the mail service", "the package manager is running")]
    problems: dict[str, StartProblem] = {}
    deadline = machine.clock.monotonic() + TIMEOUT
    refusing: dict[str, str] = {}
    for title, test, resource in tests:
        try:
            test(max(0.2, round(deadline - machine.clock.monotonic(), 1)))
        except errors.NotAllowedHere as error:  # the service's own test is last, and names the line
            resource = refusing.setdefault(title, resource)
            problems[title] = StartProblem(title, error.reason, error.remedy, True, resource)
        except (errors.Failed, errors.NotRoot) as error:
            problems.setdefault(title, StartProblem(title, error.reason))
    return list(problems.values())


def _validations(machine: Machine, cib: Cib) -> Iterator[_Test]:
    """Yield the validation of each of mailha's resources that runs here."""
    with_mail_server: set[str] = set()
    for mail in mail_service.find_all(cib):
        if records.is_active(machine, mail.server):
            with_mail_server.update(member.identifier for member in mail.members)
    for resource in filter(parameters.is_checked, all_resources(cib)):
        name, product = resource.identifier, of_resource(resource)
        is_here = records.is_active(machine, name) or name in with_mail_server
        # mailha.check.fencing asks the guard's question, and knows what each answer means.
        if is_here and resource.type != "fencing-guard":
            agent = loading.declaration(resource.type)
            title = product.name if product and product.type == resource.agent else f"'{name}'"
            yield _Test(title, functools.partial(_validate, machine, agent, resource), name)


def _validate(machine: Machine, agent: Agent, resource: Resource, timeout: float) -> None:
    """Run an agent's validation. Raises the same errors as config_tests.run()."""
    # An agent refuses a start if a file is too slow. Our own timeout must come before that.
    call = validation_call(machine, agent, resource, timeout=20 * TIMEOUT)
    # mailha.check.parameters reports the invalid parameters.
    if agent.findings is not None and not call.parameter_problems():
        raise_refusal(machine, functools.partial(agent.findings, call, machine), timeout)


def _test_needs(machine: Machine, program: str, unit: Unit, timeout: float) -> None:
    """Look for what a start needs. Raises the same errors as config_tests.run()."""
    findings = functools.partial(start_needs.find_missing, machine, program, unit, 20 * TIMEOUT)
    raise_refusal(machine, findings, timeout)


def _test_program(machine: Machine, unit: Unit, timeout: float) -> None:
    """Look for the program of a unit. Raises the same errors as config_tests.run()."""

    def search() -> bytes:  # in a child, because it may be on a disk that hangs
        return os.fsencode(start_needs.missing_program(machine, unit))

    if path := os.fsdecode(machine.children.bounded(search, timeout=timeout)):
        remedy = f"install it again, or correct {unit.name}"
        raise errors.NotAllowedHere(f"{path} does not exist", remedy=remedy)


def _config_tests(machine: Machine, cib: Cib, managed_units: Iterable[str]) -> Iterator[_Test]:
    names = set(managed_units)
    for resource in all_resources(cib):
        if resource.agent == contents.MOUNTS_AGENT and machine.files.exists(contents.FILE):
            names.update(unit.name for unit in contents.read(machine).units)
        elif resource.unit and not resource.is_cloned:
            names.add(resource.unit)
    tests: list[tuple[config_tests.ConfigTest, Unit]] = []
    for name, unit in machine.systemd.units(sorted(filter(_is_service, names))).items():
        if unit.name != name or unit.active != "active" or unit.is_wrapper:
            continue
        test = config_tests.find(machine, unit)
        yield _Test(test.title if test else name, functools.partial(_test_program, machine, unit))
        if test:
            tests.append((test, unit))
    for test, unit in sorted(tests, key=lambda pair: config_tests.TESTS.index(pair[0])):
        if test.program in start_needs.READERS:
            yield _Test(test.title, functools.partial(_test_needs, machine, test.program, unit))
        yield _Test(test.title, functools.partial(config_tests.run, machine, test, unit))


def _is_service(name: str) -> bool:
    return name.endswith(".service") and not name.endswith("@.service")


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for each problem, unless the mail is starting or stopping."""
    if situation.service and situation.service.is_changing(situation.status):
        return
    is_copied = any(resource.agent == SYNC for resource in all_resources(situation.cib))
    for node, facts in situation.facts.items():
        for problem in facts.next_start:
            if problem.is_certain:
                kind = catalog.CANNOT_START if is_copied else catalog.CANNOT_START_ON_NODE
                found = f"{problem.title} could not start again: {problem.reason}"
                why = "It is still running, but would not start on any node with these files."
                yield Finding(kind, WARNING, found, why, problem.remedy, node, problem.resource)
            else:
                found = f"it is unknown whether {problem.title} could start again: {problem.reason}"
                why = "An error in its configuration would show only at the next start."
                yield Finding(catalog.START_UNKNOWN, NOTE, found, why, "mailha check", node)


def without_repeats(findings: Collection[Finding]) -> list[Finding]:
    """Omit a monitor's report of a refusal if find_problems() has it, with the agent's remedy."""
    refusals = [finding for finding in findings if finding.check == catalog.CANNOT_START.name]
    explained = {finding.resource for finding in refusals if finding.node and finding.resource}
    repeats = [
        finding for finding in refusals if finding.resource in explained and not finding.node
    ]
    return [finding for finding in findings if finding not in repeats]
