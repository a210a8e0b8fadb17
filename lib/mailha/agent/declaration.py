# SPDX-License-Identifier: GPL-2.0-or-later
"""The declaration of an agent (parameters and actions), and one call of the agent.

Meta-data, parsing, defaults, timeouts, the man page and the tests all read the same declaration, so
they cannot disagree. To add a parameter, add a :class:`Parameter` to PARAMETERS in the agent's
module. Actions find its value in call.parameters.

:class:`Call` is the only place that reads the environment. Pacemaker sets:

* OCF_RESKEY_NAME for each parameter that is set. The agent applies the defaults. An empty value
  counts as not set, and an unknown name is ignored.
* OCF_RESKEY_CRM_meta_NAME for each meta-attribute. CRM_meta_interval is set only for a recurring
  monitor. A probe has no interval (some callers pass 0).
* OCF_CHECK_LEVEL if the operation has that attribute.
"""

from __future__ import annotations

from typing import Any, Callable, Iterable, Mapping, NamedTuple

from mailha.agent import budget
from mailha.agent.output import Output
from mailha.agent.values import Invalid, Type
from mailha.common import errors
from mailha.node.machine import Machine

METADATA = "meta-data"
VALIDATE = "validate-all"
RELOAD = "reload-agent"

BUILTIN_TIMEOUTS = {METADATA: 10, VALIDATE: 20}
"""Timeouts in seconds of the actions that :mod:`mailha.agent.run` implements for every agent."""

_META_PREFIX = "OCF_RESKEY_CRM_meta_"
"""The prefix of environment variables that hold meta-attributes."""

Handler = Callable[["Call", Machine], None]
Check = Callable[[Mapping[str, Any]], Iterable[str]]
Findings = Callable[["Call", Machine], Iterable[errors.MailhaError]]


class Agent(NamedTuple):
    """The declaration of a resource agent.

    name: the NAME in ocf:mailha:NAME.
    short, long: the one-line and the full description.
    actions: all actions except meta-data and validate-all, which every agent has.
    check: receives the parameter values and yields a reason for each conflict between them. It must
        not inspect the node.
    findings: says why a start would be refused on this node, for validate-all, the recurring
        monitor (next_start.py) and `mailha check`. The start runs the same checks. It receives the
        call and the machine, and yields errors. It changes nothing, and skips checks that the
        calling user is not permitted to make.
    before: runs before the handler of each action.
    """

    name: str
    short: str
    long: str
    parameters: tuple[Parameter, ...]
    actions: tuple[Action, ...]
    check: Check | None = None
    findings: Findings | None = None
    before: Handler | None = None

    def action(self, name: str, level: int = 0) -> Action | None:
        """Return the action with this name, preferring the one for the check level."""
        fallback = None
        for action in self.actions:
            if action.name == name:
                if (action.depth or 0) == level:
                    return action
                fallback = fallback or action
        return fallback

    def action_names(self) -> list[str]:
        """Return the names of all actions, without duplicates, in the declared order."""
        return list(dict.fromkeys([*(action.name for action in self.actions), *BUILTIN_TIMEOUTS]))


class Parameter(NamedTuple):
    """A parameter of an agent.

    name: the name used in the cluster configuration.
    type: parses and validates the value.
    short, long: the one-line and the full description.
    default: the default as a string, exactly as shown in the meta-data; empty if there is none.
    required: start and validate-all fail if the parameter is not set.
    unique_group: two resources must not have the same values for all parameters of this group.
    reloadable: a change needs no restart, because reload-agent or the next action reads the value.
    """

    name: str
    type: Type
    short: str
    long: str
    default: str = ""
    required: bool = False
    unique_group: str = ""
    reloadable: bool = False

    def default_value(self) -> Any:
        """Return the value to use if the parameter is not set."""
        return self.type.parse(self.default) if self.default else self.type.absent


class Action(NamedTuple):
    """An action of an agent.

    handler: called with the Call and the machine. It returns on success and raises
        errors.MailhaError otherwise.
    timeout: the advertised timeout in seconds.
    interval: the advertised interval of a monitor, in seconds.
    depth: the check level that the interval and the timeout apply to; None for level 0.
    """

    name: str
    handler: Handler
    timeout: int
    interval: int | None = None
    depth: int | None = None


class Call:
    """One call of an agent.

    agent: the declaration.
    action: the name of the action.
    resource: the resource name, with the suffix ":N" for a clone; empty if it is not set.
    check_level: the OCF_CHECK_LEVEL of a monitor or validate-all action.
    node: the name of this node in the cluster; empty outside a cluster.
    is_manual: True unless Pacemaker is the caller; see mailha.cluster.manual_calls.
    is_probe: True for a monitor that checks whether the resource is running on this node at all.
    is_recurring: True for a monitor of a resource that was started on this node.
    timeout: seconds until Pacemaker kills the agent.
    log: writes the log messages.
    parameters: all declared parameters by name. An unset or invalid parameter has its default.
    problems: one reason for each missing or invalid parameter.
    """

    def __init__(self, agent: Agent, action: str, environment: Mapping[str, str],
                 monotonic: Callable[[], float], spent: float = 0.0) -> None:
        self.agent = agent
        self.action = action
        self.resource = environment.get("OCF_RESOURCE_INSTANCE", "")
        self._environment = environment
        self._monotonic = monotonic
        self.check_level = _parse_number(environment.get("OCF_CHECK_LEVEL", ""))
        self.node = self.meta("on_node")
        self.is_manual = not self.node
        self.is_recurring = action == "monitor" and _parse_number(self.meta("interval")) > 0
        self.is_probe = action == "monitor" and not self.is_recurring
        declared = agent.action(action, self.check_level)
        timeout = _parse_number(self.meta("timeout")) / 1000 or float(
            declared.timeout if declared else BUILTIN_TIMEOUTS.get(action, 20))
        self.timeout = budget.remaining(timeout, spent)
        self._deadline = monotonic() + self.timeout - budget.reserve(self.timeout)
        self.log = Output(agent.name, environment)
        self.problems: list[str] = []
        self.parameters = self._read_parameters()

    @property
    def in_cluster(self) -> bool:
        """True if the cluster manages the resource."""
        return bool(self.node)

    def parameter_problems(self) -> list[str]:
        """Return the errors in the parameters, including conflicts between them.

        Conflicts are checked only if all values are valid. Otherwise a default that replaces an
        invalid value could cause a conflict that is not in the configuration.
        """
        if self.problems or self.agent.check is None:
            return self.problems
        return list(self.agent.check(self.parameters))

    def meta(self, name: str, default: str = "") -> str:
        """Return a meta-attribute of the resource or the operation as a string."""
        return self._environment.get(_META_PREFIX + name, default)

    def time_left(self) -> float:
        """Return the seconds that the action may still use (see mailha.agent.budget), or 0."""
        return max(0.0, self._deadline - self._monotonic())

    def _read_parameters(self) -> dict[str, Any]:
        """Return the parameter values, and add any errors to self.problems."""
        values: dict[str, Any] = {}
        for parameter in self.agent.parameters:
            name = parameter.name
            text = self._environment.get("OCF_RESKEY_" + name, "")
            if text:
                try:
                    values[name] = parameter.type.parse(text)
                    continue
                except Invalid as error:
                    self.problems.append(f"parameter {name}: {error}")
            elif parameter.required:
                self.problems.append(f"parameter {name}: not set, expected "
                                     f"{parameter.type.expected}")
            values[name] = parameter.default_value()
        return values


def _parse_number(text: str) -> int:
    """Parse a non-negative integer; return 0 for any other text."""
    return int(text) if text.isascii() and text.isdigit() and len(text) < 16 else 0


def reload_agent(call: Call, machine: Machine) -> None:
    """Handle reload-agent. It only logs a message, because every action rereads the parameters."""
    call.log.info("the changed parameters are in effect")
