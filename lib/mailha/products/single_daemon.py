# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent for one daemon, which mailha.validation offers to authors outside mailha.

Only start and validate-all call the author's functions. So a bug in them cannot fail a monitor,
which would restart the daemon, or a stop, which would fence the node.
"""

from __future__ import annotations

import functools
import os
import re
from typing import Any, Callable, Iterable, Iterator, Mapping, NamedTuple, Optional

from mailha.agent.declaration import Agent, Call, Parameter
from mailha.agent.values import Choice, Invalid, Path, Port, Type, User
from mailha.cluster.manual_calls import join_cluster
from mailha.common import errors
from mailha.node.files import read_beginning
from mailha.node.machine import Machine
from mailha.node.processes import runs_any_program
from mailha.node.sockets import ANY_ADDRESS
from mailha.products.cyrus import storage_check, storage_rules
from mailha.services import guards, managers, updating
from mailha.services.actions import actions, with_fencing
from mailha.services.mailserver import MailServer
from mailha.services.parameters import MANUAL_NODE, REQUIRE_MOUNT, disk_timeout, require_stonith
from mailha.services.release import VersionCheck
from mailha.services.service import DIRECT, SYSTEMD, Group, Listening, Service
from mailha.services.validation import Validation


class Text(Type):
    """One line of text, such as the name of a database."""

    expected = "one line of text"
    absent = ""

    def parse(self, text: str) -> str:
        """Return the text. Raises Invalid."""
        return self.clean(text, allow_spaces=True)


KINDS = {"path": Path(), "user": User(), "text": Text()}

AuthorFunction = Callable[[Mapping[str, Any]], Optional[Iterable[str]]]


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
    require_block_device: bool

    def executable(self) -> str:
        """Return the program as the kernel reports it, or "" if it identifies no process."""
        path = self.program and os.path.realpath(self.program)
        first_line = _first_line(read_beginning(path))
        is_other_script = first_line.startswith("#!") and "python" not in first_line
        return "" if is_other_script or runs_any_program(path) else path

    def service(self, call: Call) -> Service:
        """Return the daemon as a service, without its arguments."""
        return Service(
            self.name,
            self.unit,
            touches_data=True,
            program=self.executable(),
            data_directory=call.parameters["data_dir"],
            link=self.program,  # redis-server, for one, chooses its mode by this name
            listens=[Listening("connect", ANY_ADDRESS, call.parameters["port"])],
        )


def declare(
    daemon: Daemon, description: str, own_parameters: Iterable[tuple[str, str, str, str]]
) -> Agent:
    """Return the agent. Raises ValueError for a mistake in a parameter."""
    if not isinstance(daemon.unit, str):
        raise ValueError("unit must be one name; write one agent for each unit")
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
        findings=with_fencing(
            lambda call, machine: DaemonValidation(daemon, call, machine).findings()
        ),
        check=lambda values: _unit_problems(daemon),
        before=join_cluster,
    )


def _unit_problems(daemon: Daemon) -> Iterator[str]:
    """Refuse a wrong name like a wrong parameter, so that a running daemon can still be stopped."""
    if not re.fullmatch(r"\S+\.service", daemon.unit):
        yield f"unit '{daemon.unit}' is not of the form NAME.service; correct it in the agent"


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

    def software(self) -> Iterator[errors.MailhaError]:
        if self.manager == DIRECT and not self._daemon.executable():
            yield errors.NotAllowedHere(
                f"manager=direct cannot identify the processes of program '{self._daemon.program}'",
                remedy="set manager=systemd",
            )
        else:
            yield from super().software()

    def data(self) -> Iterator[errors.MailhaError]:
        """Check the kind of storage first, because that does not wait for a dead NFS server."""
        if self._daemon.require_block_device:
            rule = storage_rules.BLOCK._replace(own_mount=False)  # require_mount decides that
            verdict = storage_check.check_path(
                storage_check.Survey(self._machine, disk_timeout(self._call)),
                storage_rules.StoragePath(self.data_directory(), rule),
            )
            if not verdict.fit:
                yield errors.NotAllowedHere(verdict.reason, remedy=verdict.remedy)
                return
        yield from super().data()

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
            answer = function(dict(self._call.parameters)) or ()
            if not isinstance(answer, str):
                return [str(item) for item in answer]
            if name == "arguments":
                raise TypeError("it must return a list, not a string")
            return [answer]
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

    def explain_exit(self, service: Service, release: VersionCheck | None) -> str:
        """Return the daemon's last line, and where the others are."""
        if self.call.parameters["manager"] == DIRECT:
            log = managers.output_path(self.call.resource, service)
            line = self.machine.files.text(log).strip().rpartition("\n")[2]
        else:
            log = f"'journalctl -u {service.unit}'"
            line = managers.last_line(self.machine, service.unit, self.begin)
        return f"{managers.printable_line(line) or 'none'}; see {log}"
