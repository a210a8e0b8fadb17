# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha here` exits with 0 only on the active node, for any user."""

from __future__ import annotations

import os

import pytest
from cli_machine import activate, call, node

from mailha.services import guards
from mailha.services.service import Service


@pytest.fixture
def standby(monkeypatch):
    """Return a standby for the resource "mail". The caller is not root, and no cluster runs."""
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    machine = node()
    guards.install(machine, Service("server", "kopano-server.service"), "mail")
    return machine


@pytest.mark.parametrize("arguments", [[], ["mail"]])
def test_exits_with_0_only_on_the_active_node(standby, arguments):
    assert call(standby, "here", *arguments) == (1, "", "")
    activate(standby, "mail")
    assert call(standby, "here", *arguments) == (0, "", "")
    assert not standby.children.ran


def test_name_selects_one_of_two_mail_servers(standby):
    guards.install(standby, Service("cyrus", "mailha-cyrus@other.service"), "other")
    activate(standby, "mail")
    assert [call(standby, "here", name).code for name in ("mail", "other")] == [0, 1]


@pytest.mark.parametrize("arguments", [["typo"], ["../x"]])
def test_unknown_resource_exits_with_3(standby, arguments):
    result = call(standby, "here", *arguments)
    assert result.code == 3 and arguments[0] in result.err


def test_node_without_a_resource_exits_with_3():
    assert call(node(), "here").code == 3
