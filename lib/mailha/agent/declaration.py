# SPDX-License-Identifier: GPL-2.0-or-later
"""What an agent declares, its parameters and its actions, and one call of it.

An agent is declared once. Meta-data, parsing, defaults, timeouts, man page and tests all read the
declaration, so no two of them can say different things. A new parameter is one :class:`Parameter`
in PARAMETERS of the module that declares the agent; its actions find the value in call.parameters.

:class:`Call` is the only place that reads the environment. What Pacemaker puts there:

* OCF_RESKEY_NAME for the parameters that are set; defaults are the agent's job. An empty one counts
  as not set, and a name that no parameter has is ignored.
* OCF_RESKEY_CRM_meta_NAME for the meta-attributes. CRM_meta_interval is there for a recurring
  monitor only: a probe has none (some callers say 0).
* OCF_CHECK_LEVEL where the operation has that attribute.

And what we put there ourselves: MAILHA_BEGUN in a call that is made for the second time, see
:mod:`mailha.agent.loading`.
"""

from __future__ import annotations

from typing import Any, Callable, Iterable, Mapping, NamedTuple

from mailha.agent import budget, loading
from mailha.agent.output import Output
from mailha.agent.values import Invalid, Type
from mailha.common import errors
from mailha.node.machine import Machine

METADATA = "meta-data"
VALIDATE = "validate-all"

OWN_TIMEOUTS = {METADATA: 10, VALIDATE: 20}
"""Seconds for the actions that every agent has, which :mod:`mailha.agent.run` answers."""

_META = "OCF_RESKEY_CRM_meta_"
"""What the name of a variable with a meta-attribute begins with."""

Handler = Callable[["Call", Machine], None]
Check = Callable[[Mapping[str, Any]], Iterable[str]]
Findings = Callable[["Call", Machine], Iterable[errors.MailhaError]]


class Agent(NamedTuple):
    """An agent.

    name: as in ocf:mailha:NAME. short, long: what it is, in one line and in full. parameters: what
    can be set. actions: without meta-data and validate-all, which every agent has. check: gets the
    values of the parameters and yields a reason for each contradiction between them, without
    looking at the node. findings: gets the call and the machine, and yields what on this node
    prevents a start, for validate-all; what the calling user cannot find out is no finding.
    """

    name: str
    short: str
    long: str
    parameters: tuple[Parameter, ...]
    actions: tuple[Action, ...]
    check: Check | None = None
    findings: Findings | None = None

    def action(self, name: str, level: int = 0) -> Action | None:
        """Return the action of that name, the one for the check level if there are several."""
        found = None
        for action in self.actions:
            if action.name == name:
                if (action.depth or 0) == level:
                    return action
                found = found or action
        return found

    def action_names(self) -> list[str]:
        """Return the names of all actions, each once, in the order of the declaration."""
        return list(dict.fromkeys([*(action.name for action in self.actions), *OWN_TIMEOUTS]))


class Parameter(NamedTuple):
    """A parameter of an agent.

    name: as in the cluster's configuration. type: what its value looks like. short, long: what it
    is for, in one line and in full. default: as text, and advertised as it stands here; empty for
    none. required: start and validate-all refuse without it. unique_group: no two resources may
    have the same values in all parameters of one such group. reloadable: whether a change of it
    needs no restart, because reload-agent or the next action reads it.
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
        """Return the value of the parameter where it is not set."""
        return self.type.parse(self.default) if self.default else self.type.absent


class Action(NamedTuple):
    """An action of an agent.

    handler: called with the Call and the machine; returns for success, raises errors.MailhaError
    for all else. timeout: seconds, as advertised. interval: seconds, for a monitor. depth: the
    check level that the interval and the timeout are for, None for level 0.
    """

    name: str
    handler: Handler
    timeout: int
    interval: int | None = None
    depth: int | None = None


class Call:
    """One call of an agent.

    agent: its declaration. action: the name of the action. resource: the resource's name, for a
    clone with ":N" at the end; empty if it is not set. check_level: how deep a monitor or
    validate-all looks. node: our name in the cluster, empty outside. in_cluster: whether Pacemaker
    calls. is_probe: a monitor that asks whether the resource runs here at all. is_recurring: a
    monitor of a resource that was started here. timeout: seconds after which Pacemaker kills. log:
    takes the lines for the log. parameters: the value of every declared parameter by name, the
    default of one that is not set or not valid. problems: what is wrong with them, one reason each.
    """

    def __init__(self, agent: Agent, action: str, environment: Mapping[str, str],
                 monotonic: Callable[[], float]) -> None:
        self.agent = agent
        self.action = action
        self.resource = environment.get("OCF_RESOURCE_INSTANCE", "")
        self._environment = environment
        self._monotonic = monotonic
        self.check_level = _number(environment.get("OCF_CHECK_LEVEL", ""))
        self.node = self.meta("on_node")
        self.in_cluster = bool(self.node)
        self.is_recurring = action == "monitor" and _number(self.meta("interval")) > 0
        self.is_probe = action == "monitor" and not self.is_recurring
        declared = agent.action(action, self.check_level)
        self.timeout = _number(self.meta("timeout")) / 1000 or float(
            declared.timeout if declared else OWN_TIMEOUTS.get(action, 20))
        if loading.BEGUN in environment:
            # Pacemaker counts from the first call on.
            self.timeout = budget.remaining(self.timeout, environment[loading.BEGUN], monotonic())
        self._deadline = monotonic() + self.timeout - budget.reserve(self.timeout)
        self.log = Output(agent.name, environment)
        self.problems: list[str] = []
        self.parameters = self._read_parameters()

    def meta(self, name: str, default: str = "") -> str:
        """Return a meta-attribute of the resource or the operation as text."""
        return self._environment.get(_META + name, default)

    def left(self) -> float:
        """Return the seconds that are left of the budget; 0 when it is used up."""
        return max(0.0, self._deadline - self._monotonic())

    def _read_parameters(self) -> dict[str, Any]:
        """Return the values, and note what is wrong with them."""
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
                self.problems.append(f"parameter {name}: not set, where {parameter.type.expected} "
                                     "is expected")
            values[name] = parameter.default_value()
        return values


def _number(text: str) -> int:
    """Return the whole number that the text is, 0 if it is none."""
    return int(text) if text.isascii() and text.isdigit() and len(text) < 16 else 0


def take_over_parameters(call: Call, machine: Machine) -> None:
    """Do the action reload-agent: each action reads the parameters again, so only log it."""
    call.log.info("the changed parameters are in force")
