# SPDX-License-Identifier: GPL-2.0-or-later
"""A sample agent to test the OCF framework, called in the test process."""

from __future__ import annotations

from typing import Any, Callable, Dict, Iterable, List, Mapping, NamedTuple, Optional

import pytest

from mailha.agent.declaration import Action, Agent, Call, Parameter
from mailha.agent.run import perform
from mailha.agent.values import Boolean, Choice, Integer, Path, Words
from mailha.common import errors
from mailha.node.machine import Machine

PARAMETERS = (
    Parameter("services", Words(("server", "dagent", "ical")), default="server dagent",
              short="Services", long="The services."),
    Parameter("data_dir", Path(), default="/var/lib/kopano", short="Data", long="The data.",
              unique_group="data"),
    Parameter("manager", Choice("systemd", "direct"), default="systemd", short="Manager",
              long="Who runs <them> & \"why\"."),
    Parameter("patience", Integer(1, 600), short="Patience", long="Seconds.", reloadable=True),
    Parameter("strict", Boolean(), default="true", short="Strict", long="Strict or not."),
)


class Result(NamedTuple):
    """The exit code and output of a call."""

    code: int
    out: str
    err: str

    @property
    def reasons(self) -> List[str]:
        """The exit reasons; there is one for a failure and none for success."""
        return [line[len("ocf-exit-reason:"):] for line in self.err.splitlines()
                if line.startswith("ocf-exit-reason:")]

    @property
    def reason(self) -> str:
        """The only exit reason, which must be the last line."""
        [reason] = self.reasons
        assert self.err.endswith(f"ocf-exit-reason:{reason}\n")
        assert self.err.count("ocf-exit-reason:") == 1
        return reason


class SampleAgent:
    """An agent whose actions run the test's `handler`. calls: the calls that it received."""

    def __init__(self, capfd: pytest.CaptureFixture[str]) -> None:
        self._capfd = capfd
        self.calls: List[Call] = []
        self.handler: Callable[[Call], Any] = lambda call: None
        self.contradictions: List[str] = []
        self.findings: List[errors.MailhaError] = []
        self.agent = Agent(
            "sample", short="An agent", long="An agent.\n\nWith two paragraphs: <b>&amp; more.",
            parameters=PARAMETERS,
            actions=(Action("start", self._handle, timeout=60),
                     Action("stop", self._handle, timeout=90),
                     Action("monitor", self._handle, timeout=20, interval=30),
                     Action("monitor", self._handle, timeout=40, interval=120, depth=10),
                     Action("reload-agent", self._handle, timeout=20)),
            check=self._check, findings=self._findings)

    def _handle(self, call: Call, machine: Machine) -> None:
        self.calls.append(call)
        self.handler(call)

    def _check(self, values: Mapping[str, Any]) -> Iterable[str]:
        return self.contradictions

    def _findings(self, call: Call, machine: Machine) -> Iterable[errors.MailhaError]:
        return self.findings

    def call(self, *arguments: str, environment: Optional[Dict[str, str]] = None,
             parameters: Optional[Dict[str, str]] = None) -> Result:
        """Call the agent and return the result.

        environment: variables in addition to the resource name.
        parameters: the parameters of the resource.
        """
        variables = {"OCF_RESOURCE_INSTANCE": "mail", **(environment or {})}
        for name, value in (parameters or {}).items():
            variables["OCF_RESKEY_" + name] = value
        self._capfd.readouterr()
        code = perform(self.agent, ["sample", *arguments], variables)
        return Result(code, *self._capfd.readouterr())

    def fail(self, error: BaseException) -> None:
        """Make every action raise the error."""
        def handler(call: Call) -> None:
            raise error
        self.handler = handler


IN_CLUSTER = {"OCF_RESKEY_CRM_meta_on_node": "alice", "OCF_RESKEY_CRM_meta_timeout": "20000",
              "HA_logfacility": "none"}
RECURRING = {**IN_CLUSTER, "OCF_RESKEY_CRM_meta_interval": "10000"}
