# SPDX-License-Identifier: GPL-2.0-or-later
"""The declaration of every agent, read without a machine."""

from __future__ import annotations

import inspect
from pathlib import Path
from typing import Any

import pytest

from mailha.agent import loading
from mailha.agent.declaration import BUILTIN_TIMEOUTS, Agent, Call
from mailha.services import actions, guards, updating

NAMES = sorted(path.name for path in (Path(__file__).resolve().parents[2] / "agents").iterdir()
               if path.is_file())

NEEDED = {"address-command": {"ip": "192.0.2.11", "command": "/bin/true"},
          "config-sync": {"profile": "bluemind"},
          "cyrus": {"ip": "192.0.2.11", "instance_root": "/srv/server1"},
          "postfix": {"queue_dir": "/srv/cyrus/postfix"}}
"""The required parameters, by agent."""


@pytest.fixture(params=NAMES)
def agent(request: Any) -> Agent:
    """Each of the agents."""
    declared: Agent = loading.declaration(request.param)
    assert declared.name == request.param
    return declared


def test_defaults_are_valid_and_consistent(
        agent: Agent) -> None:
    needed = {"OCF_RESKEY_" + name: value for name, value in NEEDED.get(agent.name, {}).items()}
    call = Call(agent, "start", needed, lambda: 0.0)
    assert call.problems == []
    assert agent.check is None or list(agent.check(call.parameters)) == []


def test_parameter_names_are_valid_and_unique(agent: Agent) -> None:
    names = [parameter.name for parameter in agent.parameters]
    assert len(set(names)) == len(names)
    for name in names:
        assert name.replace("_", "").isalnum() and name.islower() and name.isascii()
        assert not name.startswith(("crm_", "CRM_"))


def test_secrets_have_names_that_pacemaker_hides(agent: Agent) -> None:
    """Pacemaker hides password, passwd and user. pcs refuses an agent with private parameters."""
    for parameter in agent.parameters:
        assert "secret" not in parameter.name and "key" not in parameter.name
        assert "pass" not in parameter.name or parameter.name in ("password", "passwd")


def test_descriptions_exist_and_short_ones_are_one_line(agent: Agent) -> None:
    for short, long in [(agent.short, agent.long), *((parameter.short, parameter.long)
                                                     for parameter in agent.parameters)]:
        assert short and "\n" not in short
        assert long.strip()


def test_description_tells_of_the_guard_and_of_the_pause(agent: Agent) -> None:
    module = inspect.getmodule(agent.action("monitor").handler)
    runs_services = module is actions or "monitor_unless_updating" in inspect.getsource(module)
    assert (guards.DESCRIPTION in agent.long) == runs_services
    assert (updating.DESCRIPTION in agent.long) == runs_services


def test_required_actions_exist_with_usable_times(
        agent: Agent) -> None:
    names = [action.name for action in agent.actions]
    assert {"start", "stop", "monitor"} <= set(names) and not set(BUILTIN_TIMEOUTS) & set(names)
    monitors = [action for action in agent.actions if action.name == "monitor"]
    assert len({action.interval for action in monitors}) == len(monitors)
    for action in agent.actions:
        assert action.timeout >= 10
        assert (action.name == "monitor") == (action.interval is not None)


def test_reloadable_parameter_needs_reload_agent(agent: Agent) -> None:
    if any(parameter.reloadable for parameter in agent.parameters):
        assert "reload-agent" in [action.name for action in agent.actions]
