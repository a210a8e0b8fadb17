# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha here`: 0 only on the node with the mail, for whoever asks."""

from __future__ import annotations

import os

import pytest
from cli_machine import activate, call, node

from mailha.services import guards
from mailha.services.service import Service


@pytest.fixture
def standby(monkeypatch):
    """Return a node that may run the resource "mail"; an ordinary user asks, and no cluster runs.
    """
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    made = node()
    guards.install(made, Service("server", "kopano-server.service"), "mail")
    return made


@pytest.mark.parametrize("asked", [[], ["mail"]])
def test_only_the_node_with_the_mail_says_yes(standby, asked):
    assert call(standby, "here", *asked) == (1, "", "")
    activate(standby, "mail")
    assert call(standby, "here", *asked) == (0, "", "")
    assert not standby.children.ran


def test_of_two_mail_servers_each_is_asked_by_its_name(standby):
    guards.install(standby, Service("cyrus", "mailha-cyrus@other.service"), "other")
    activate(standby, "mail")
    assert [call(standby, "here", name).code for name in ("mail", "other")] == [0, 1]


@pytest.mark.parametrize("asked", [["typo"], ["../x"]])
def test_a_name_that_no_resource_has_is_no_answer(standby, asked):
    said = call(standby, "here", *asked)
    assert said.code == 3 and asked[0] in said.err


def test_without_a_resource_there_is_no_answer():
    assert call(node(), "here").code == 3
