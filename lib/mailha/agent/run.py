# SPDX-License-Identifier: GPL-2.0-or-later
"""Run an agent: from the command line to the exit code.

:func:`main` is the only place that ends the process. It calls the handler of the action, and
answers a failure with the one reason and the exit code.
"""

from __future__ import annotations

import functools
import os
import sys
import time
from typing import Iterator, Mapping, NoReturn, Sequence

from mailha.agent import budget, defect, metadata, output
from mailha.agent.budget import Watchdog
from mailha.agent.declaration import METADATA, VALIDATE, Agent, Call
from mailha.agent.output import Output
from mailha.agent.values import shown
from mailha.common import errors
from mailha.node.machine import Machine

LOCAL_LEVEL = 10
"""The check level from which on validate-all fails for what it finds on this node."""


def main(agent: Agent) -> NoReturn:
    """Do what the command line asks for, and end the process with the exit code of the OCF API."""
    output.open_standard_files()
    # Not sys.exit: the interpreter has nothing left to clean up.
    os._exit(perform(agent, sys.argv, os.environ))


def perform(agent: Agent, argv: Sequence[str], environment: Mapping[str, str]) -> int:
    """Do what the command line asks for, print the reason if it failed, return the exit code.

    argv: the program and its arguments, of which the first is the action and the others are
    ignored. environment: with OCF_RESKEY_*.
    """
    action = argv[1] if len(argv) > 1 else ""
    call: Call | None = None
    try:
        if action == METADATA:
            output.publish(metadata.document(agent))
            return errors.SUCCESS
        if action != VALIDATE and agent.action(action) is None:
            raise _unknown_action(agent, action)
        call = Call(agent, action, environment, time.monotonic)
        watchdog = Watchdog(functools.partial(_time_up, action, call.timeout))
        try:
            watchdog.end_in(call.timeout - budget.reserve(call.timeout) / 2)
            _dispatch(call)
        finally:
            watchdog.disarm()
            if watchdog.failure is not None:
                # Whatever the handler answered after all: what was cut short in between may have
                # been the very check on which its answer rests.
                raise watchdog.failure
        return errors.SUCCESS
    # The one place that catches everything: an exception that went on from here would end in a
    # traceback and, at a stop, in a fenced node about which nobody knows why.
    except BaseException as error:
        return _fail(error, agent, action, environment, call)


def _dispatch(call: Call) -> None:
    """Call the handler of the action, if the call is in order."""
    if call.action == VALIDATE:
        _validate_all(call, Machine())
        return
    if os.geteuid() != 0:
        raise errors.NotRoot(f"{call.action} needs root and was called by the user with id "
                             f"{os.geteuid()}", remedy="call it as root")
    resource = call.resource
    # Files are named after it, and nothing else tells two resources apart.
    if not resource or resource[0] in ".-" or "/" in resource or not resource.isprintable():
        raise errors.Failed(f"OCF_RESOURCE_INSTANCE is {shown(resource)}, which is no name of a "
                            "resource", remedy="set it when you call the agent by hand")
    if call.action == "start":
        _require_parameters(call)
    # A monitor or a stop that failed for a word in the configuration would take down a service that
    # serves, or the whole node.
    for problem in call.problems:
        call.log.warning(f"{problem}; going on as if it were not set")
    action = call.agent.action(call.action, call.check_level)
    assert action is not None
    action.handler(call, Machine())


def _unknown_action(agent: Agent, action: str) -> errors.UnknownAction:
    """Return the error for an action that the agent does not have, or for none ("")."""
    remedy = f"give one of {', '.join(agent.action_names())}"
    if not action:
        return errors.UnknownAction(f"usage: {agent.name} ACTION; no action was given",
                                    remedy=remedy)
    return errors.UnknownAction(f"there is no action {shown(action)}", remedy=remedy)


def _time_up(action: str, seconds: float, place: str) -> errors.BudgetSpent:
    """Return the error for an action that has used up its timeout."""
    return errors.BudgetSpent(
        f"{action} was not done when the {seconds:g} s that it has were nearly over; it was at "
        f"{place}",
        remedy="raise the timeout of the operation if this node is merely slow, else report it as "
               "a defect of the agent")


# The answer of an action that failed

def _fail(error: BaseException, agent: Agent, action: str, environment: Mapping[str, str],
          call: Call | None) -> int:
    """Print why the action failed, and return the exit code. Never raises."""
    try:
        log = call.log if call else Output(agent.name, environment)
        failure = defect.failure_of(error, action, log)
        probe = call is not None and call.is_probe
        code = _permitted(failure.code, action, probe=probe)
        if code == errors.NOT_RUNNING and probe:
            # Every node where the resource does not run says so; with a reason, crm_mon would show
            # it as if it were a fault.
            log.debug(str(failure))
        else:
            log.reason(str(failure))
        return code
    except BaseException:       # without memory, or where no file can be opened any more
        output.complain(output.MARK + output.LAST_RESORT)
        return errors.ERR_GENERIC


def _permitted(code: int, action: str, *, probe: bool) -> int:
    """Return the exit code for the code of a failure.

    That is ERR_GENERIC if the action must not end with the failure's own, which was then raised in
    code that serves several actions. A stop is never "not installed": the service may run all the
    same. Only a monitor finds something "not running". And nothing but a start or validate-all may
    say "wrong configuration", at which Pacemaker stops the resource on every node.
    """
    if code == errors.NOT_RUNNING and action != "monitor":
        return errors.ERR_GENERIC
    if code == errors.ERR_CONFIGURED and action not in ("start", VALIDATE):
        return errors.ERR_GENERIC
    if code == errors.ERR_INSTALLED and not probe and action not in ("start", VALIDATE):
        return errors.ERR_GENERIC
    return code


# Whether the parameters can be right, and whether this node is fit for them

def _validate_all(call: Call, machine: Machine) -> None:
    """Do the action validate-all.

    The OCF specification has it look at the parameters alone at check level 0, and at the machine
    from level 10 on. crm and pcs ask without a level, on whatever node the administrator sits: they
    get an error for what can be right nowhere, and only a warning for what on this node prevents a
    start, because the resource may be meant for another node.

    Raises errors.WrongParameter, and from check level 10 on the first finding about this node; all
    of them are logged.
    """
    problems = _problems(call)
    for problem in problems:
        call.log.error(problem)
    if problems:
        raise errors.WrongParameter("; ".join(problems))
    local = call.check_level >= LOCAL_LEVEL
    found = []
    for finding in _findings(call, machine):
        (call.log.error if local else call.log.warning)(str(finding))
        found.append(finding)
    if local and found:
        raise found[0]


def _require_parameters(call: Call) -> None:
    """Raise errors.WrongParameter, with all reasons, if something is wrong with the parameters."""
    problems = _problems(call)
    if problems:
        raise errors.WrongParameter("; ".join(problems))


def _problems(call: Call) -> list[str]:
    """Return what is wrong with the parameters, contradictions between them included.

    Contradictions are looked for among valid values only: a default in place of an invalid value
    would contradict what nobody has written.
    """
    if call.problems or call.agent.check is None:
        return call.problems
    return list(call.agent.check(call.parameters))


def _findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield what on this node prevents a start; a finding that is raised is the last."""
    if call.agent.findings is not None:
        try:
            yield from call.agent.findings(call, machine)
        except errors.MailhaError as error:
            yield error
