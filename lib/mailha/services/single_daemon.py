# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent for one daemon, which mailha.validation offers to authors outside mailha.

Only start and validate-all call the author's functions. So a bug in them cannot fail a monitor,
which would restart the daemon, or a stop, which would fence the node.
"""

from __future__ import annotations

import functools
import os
from typing import Any, Callable, Iterable, Iterator, Mapping, NamedTuple

from mailha.agent.declaration import Agent, Call, Parameter
from mailha.agent.values import Choice, Invalid, Path, Port, User
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ANY_ADDRESS
from mailha.services import guards, updating
from mailha.services.actions import actions
from mailha.services.mailserver import MailServer
from mailha.services.parameters import MANUAL_NODE, REQUIRE_MOUNT, require_stonith
from mailha.services.service import DIRECT, SYSTEMD, Group, Listening, Service
from mailha.services.validation import Validation

KINDS = {"path": Path(), "user": User()}

AuthorFunction = Callable[[Mapping[str, Any]], Iterable[str]]


class Daemon(NamedTuple):
    """The arguments of mailha.validation.run() that describe the daemon."""

    name: str
    package: str
    unit: str
    program: str
    port: int
    data_dir: str
    arguments: AuthorFunction
    check: AuthorFunction

    def service(self, call: Call) -> Service:
        """Return the daemon as a service, without its arguments."""
        return Service(
            self.name,
            self.unit,
            touches_data=True,
            program=os.path.realpath(self.program),  # as the kernel reports it
            link=self.program,  # redis-server, for one, chooses its mode by this name
            listens=[Listening("connect", ANY_ADDRESS, call.parameters["port"])],
        )


def declare(
    daemon: Daemon, description: str, own_parameters: Iterable[tuple[str, str, str, str]]
) -> Agent:
    """Return the agent. Raises ValueError for a mistake in a parameter."""
    parameters = _common_parameters(daemon)
    for name, kind, default, text in own_parameters:
        if kind not in KINDS:
            raise ValueError(f"parameter {name} has the kind '{kind}', not {' or '.join(KINDS)}")
        if any(parameter.name == name for parameter in parameters):
            raise ValueError(f"parameter {name} exists already")
        parameters.append(Parameter(name, KINDS[kind], _first_line(text), text, default))
    for parameter in parameters:
        try:
            parameter.default_value()
        except Invalid as error:
            raise ValueError(f"the default of parameter {parameter.name}: {error}") from None
    return Agent(
        daemon.name,
        short=_first_line(description),
        long=f"{description.strip()}\n\n{guards.DESCRIPTION}\n\n{updating.DESCRIPTION}",
        parameters=tuple(parameters),
        actions=actions(functools.partial(DaemonServer, daemon), to_start=180, to_stop=180),
        findings=lambda call, machine: DaemonValidation(daemon, call, machine).findings(),
    )


def _first_line(text: str) -> str:
    return text.strip().partition("\n")[0]


def _common_parameters(daemon: Daemon) -> list[Parameter]:
    """Return the parameters of every such agent. A new name could collide with an author's."""
    return [
        Parameter(
            "port",
            Port(),
            default=str(daemon.port),
            short="the daemon's TCP port",
            long="The TCP port on which the daemon must listen, at any address.",
        ),
        Parameter(
            "data_dir",
            Path(),
            default=daemon.data_dir,
            short="the daemon's data directory",
            long="The directory with the daemon's data. The cluster must mount it first.",
        ),
        Parameter(
            "manager",
            Choice(SYSTEMD, DIRECT),
            default=SYSTEMD,
            short="what runs the daemon",
            long=f"systemd: {daemon.unit} runs the daemon. direct: the agent runs the program.",
        ),
        REQUIRE_MOUNT,
        require_stonith("Two daemons on one disk\ndestroy the data."),
        MANUAL_NODE,
    ]


class DaemonValidation(Validation):
    """Validates that this node can run the daemon."""

    def __init__(self, daemon: Daemon, call: Call, machine: Machine) -> None:
        super().__init__(call, machine, [daemon.name], manager=call.parameters["manager"])
        self._daemon = daemon

    def service(self, name: str) -> Service:
        service = self._daemon.service(self._call)
        if self.manager == DIRECT:
            return service._replace(arguments=self._ask("arguments", self._daemon.arguments))
        return service

    def package(self, name: str) -> str:
        return self._daemon.package

    def findings(self) -> Iterator[errors.MailhaError]:
        """Yield the library's findings, or else those of the author, who relies on the disk."""
        common_findings = list(super().findings())
        yield from common_findings
        if not common_findings:
            for reason in self._ask("check", self._daemon.check):
                yield errors.NotAllowedHere(reason)

    def _ask(self, name: str, function: AuthorFunction) -> list[str]:
        """Call a function of the author. Its exception is not reported as a bug of mailha."""
        try:
            return [str(item) for item in function(dict(self._call.parameters))]
        except errors.MailhaError:
            raise
        except Exception as error:
            raise errors.Failed(
                f"{name}() of the agent {self._daemon.name} failed: "
                f"{type(error).__name__}: {error}",
                remedy="correct this, or report it to the author of that agent",
            ) from None


class DaemonServer(MailServer):
    """One invocation of the agent."""

    def __init__(self, daemon: Daemon, call: Call, machine: Machine) -> None:
        super().__init__(call, machine)
        self._daemon = daemon

    def bare_group(self) -> Group:
        call = self.call
        return Group(call.resource, call.parameters["manager"], [self._daemon.service(call)])

    def validate(self) -> Group:
        return DaemonValidation(self._daemon, self.call, self.machine).validate()

    def release(self, group: Group) -> None:
        return None
