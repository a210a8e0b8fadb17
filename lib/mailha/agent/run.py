# SPDX-License-Identifier: GPL-2.0-or-later
"""Run an agent, from the command line to the exit code.

:func:`main` is the only place that exits. It calls the action's handler and turns a failure
into an exit reason and an exit code.
"""

from __future__ import annotations

import functools
import os
import sys
import time
from typing import Iterator, Mapping, NoReturn, Sequence

import mailha
from mailha.agent import budget, internal_error, loading, metadata, next_start, output, room, trace
from mailha.agent.budget import ActionAlarm
from mailha.agent.declaration import METADATA, RELOAD, VALIDATE, Agent, Call
from mailha.agent.output import Output
from mailha.agent.values import quote_value
from mailha.common import errors
from mailha.node.machine import Machine

NODE_CHECK_LEVEL = 10
"""At this check level and above, validate-all also fails for problems on this node."""


def main(agent: Agent) -> NoReturn:
    """Run the requested action and exit with its OCF exit code."""
    output.open_standard_files()
    spent = time.monotonic() - loading.start_time()
    # os._exit is enough, because the interpreter has nothing left to clean up.
    os._exit(perform(agent, sys.argv, os.environ, spent))


def perform(agent: Agent, argv: Sequence[str], environment: Mapping[str, str],
            spent: float = 0.0) -> int:
    """Run the requested action, print the reason if it fails, and return the exit code.

    argv: the program and its arguments. The first argument is the action; others are ignored.
    environment: contains OCF_RESKEY_*.
    spent: the seconds that the agent took to load. Pacemaker's timeout includes them.
    """
    action = argv[1] if len(argv) > 1 else ""
    call: Call | None = None
    try:
        if action == METADATA:
            output.write_stdout(metadata.document(agent))
            return errors.SUCCESS
        if action != VALIDATE and agent.action(action) is None:
            raise _unknown_action(agent, action)
        call = Call(agent, action, environment, time.monotonic, spent)
        alarm = ActionAlarm(functools.partial(_timeout_error, action, call.timeout))
        alarm.limit(functools.partial(_dispatch, call, environment),
                    call.timeout - budget.reserve(call.timeout) / 2)
        code = errors.SUCCESS
    # This is the only place that catches every exception. An uncaught one would produce a traceback
    # and, during a stop, get the node fenced without a reason in the log.
    except BaseException as error:
        code = _report_failure(error, agent, action, environment, call)
    if call is not None:
        call.log.end_trace(code)
    return code


def _dispatch(call: Call, environment: Mapping[str, str]) -> None:
    """Validate the call and run the action's handler."""
    if call.action == VALIDATE:
        _validate_all(call, Machine())
        return
    if os.geteuid() != 0:
        raise errors.NotRoot(f"{call.action} must run as root, not as uid {os.geteuid()}",
                             remedy="call it as root")
    resource = call.resource
    # The name becomes part of file names, and nothing else distinguishes two resources of the same
    # agent. So it must be set, and safe to use in a path.
    if not resource or resource[0] in ".-" or "/" in resource or not resource.isprintable():
        raise errors.Failed(f"OCF_RESOURCE_INSTANCE is {quote_value(resource)}, which is not a "
                            "valid resource name", remedy="set it when you call the agent by hand")
    machine = Machine()
    _begin_trace(call, machine, environment)
    if call.action == "start":
        _require_parameters(call)
    if call.action == RELOAD and (problems := call.parameter_problems()):
        # A failed reload would restart the resource, and that start would fail on every node.
        call.log.warning(f"{next_start.REFUSED}: {'; '.join(problems)}")
        return
    # For actions other than start, only warn about invalid parameters. A monitor or stop that
    # failed because of a typo would take down a working service or get the node fenced.
    for problem in call.problems:
        call.log.warning(f"{problem}; continuing as if it were not set")
    if call.agent.before is not None:
        call.agent.before(call, machine)
    if call.action == "start" and not call.is_manual:
        room.make(call, machine)
    if call.action == RELOAD:
        next_start.note_reload(call, machine)
    _run_handler(call, machine)


def _run_handler(call: Call, machine: Machine) -> None:
    """Run the handler. A refusal of the next start outweighs any other reason for "degraded"."""
    action = call.agent.action(call.action, call.check_level)
    assert action is not None
    degraded = None
    try:
        action.handler(call, machine)
    except next_start.Incomplete:
        raise
    except errors.Degraded as error:
        degraded = error
    if call.is_recurring:
        next_start.require_possible(call, machine)
    if degraded is not None:
        raise degraded


def _begin_trace(call: Call, machine: Machine, environment: Mapping[str, str]) -> None:
    """Trace the messages and the commands of the action, if the administrator has asked for it."""
    try:
        opened = trace.open_requested(call.agent.name, call.action, environment)
    except OSError as error:
        call.log.warning(f"cannot write the trace: {error}")
        return
    if opened is not None:
        call.log.begin_trace(opened)
        machine.children.trace = call.log.debug
        call.log.debug(f"mailha {mailha.__version__}: {call.action} of '{call.resource}', check "
                       f"level {call.check_level}, timeout {call.timeout:.0f} s")


def _unknown_action(agent: Agent, action: str) -> errors.UnknownAction:
    """Return the error for an unknown or missing ("") action."""
    remedy = f"use one of {', '.join(agent.action_names())}"
    if not action:
        return errors.UnknownAction(f"usage: {agent.name} ACTION; no action was given",
                                    remedy=remedy)
    return errors.UnknownAction(f"unknown action {quote_value(action)}", remedy=remedy)


def _timeout_error(action: str, seconds: float, location: str) -> errors.ActionTimedOut:
    """Return the error for an action that has used up its timeout."""
    return errors.ActionTimedOut(
        f"{action} timed out (limit {round(seconds, 2):g} s) at {location}",
        remedy="raise the operation's timeout if this node is just slow; otherwise, report a bug "
               "in the agent")


# Reporting a failed action

def _report_failure(error: BaseException, agent: Agent, action: str, environment: Mapping[str, str],
                    call: Call | None) -> int:
    """Print why the action failed, and return the exit code. Never raises."""
    try:
        log = call.log if call else Output(agent.name, environment)
        failure = internal_error.to_failure(error, action, log)
        probe = call is not None and call.is_probe
        code = _permitted_code(failure.code, action, probe=probe)
        if code == errors.NOT_RUNNING and probe:
            # This is the normal result on every node that is not running the resource. With an exit
            # reason, crm_mon would show it as a fault.
            log.debug(str(failure))
        else:
            log.reason(str(failure))
        return code
    except BaseException:       # out of memory or file descriptors
        output.write_stderr(output.REASON_PREFIX + output.FALLBACK_REASON)
        return errors.ERR_GENERIC


def _permitted_code(code: int, action: str, *, probe: bool) -> int:
    """Return the code if the action may exit with it, otherwise ERR_GENERIC.

    Several actions share code, so an action can raise an error whose exit code does not suit it:

    * "not running" is only for a monitor.
    * "not configured" is only for start and validate-all, because Pacemaker then stops the resource
      on every node.
    * "not installed" is only for start, validate-all and a probe. During any other action, such as
      a stop, the service may still be running.
    """
    if code == errors.NOT_RUNNING and action != "monitor":
        return errors.ERR_GENERIC
    if code == errors.ERR_CONFIGURED and action not in ("start", VALIDATE):
        return errors.ERR_GENERIC
    if code == errors.ERR_INSTALLED and not probe and action not in ("start", VALIDATE):
        return errors.ERR_GENERIC
    return code


# Validation of the parameters and of this node

def _validate_all(call: Call, machine: Machine) -> None:
    """Run the validate-all action.

    According to the OCF specification, check level 0 validates only the parameters, while levels 10
    and above also validate the machine. crm and pcs call the action without a level, on the node
    where the administrator is working. They get an error for a parameter that is invalid on every
    node. A problem on this node is only a warning, because the resource may be meant for another
    node.

    All problems are logged.

    Raises errors.WrongParameter for invalid parameters. At check level 10 and above, also raises
    the first problem found on this node.
    """
    problems = call.parameter_problems()
    for problem in problems:
        call.log.error(problem)
    if problems:
        raise errors.WrongParameter("; ".join(problems))
    fails_on_node_problems = call.check_level >= NODE_CHECK_LEVEL
    findings = []
    for finding in _findings(call, machine):
        (call.log.error if fails_on_node_problems else call.log.warning)(str(finding))
        findings.append(finding)
    if fails_on_node_problems and findings:
        raise findings[0]


def _require_parameters(call: Call) -> None:
    """Raise errors.WrongParameter, with all reasons, if any parameter is invalid."""
    problems = call.parameter_problems()
    if problems:
        raise errors.WrongParameter("; ".join(problems))


def _findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield the problems that prevent a start on this node.

    If the agent's check raises an error, that error is yielded as the last problem.
    """
    if call.agent.findings is not None:
        try:
            yield from call.agent.findings(call, machine)
        except errors.MailhaError as error:
            yield error
