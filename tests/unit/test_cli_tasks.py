# SPDX-License-Identifier: GPL-2.0-or-later
"""What switchover, maintenance and takeover refuse, on a node in memory."""

from __future__ import annotations

import pytest
from cli_machine import call
from configurations import configuration
from test_check import DEVICES, MAIL, primitive
from test_cli_check import answer_for_bob, node, played  # noqa: F401

from mailha.cluster import pacemaker
from mailha.cluster.cib import QUERY
from mailha.node import drbd
from mailha.operations import takeover

MIRROR = f'<clone id="both">{primitive("drbd", "ocf:linbit:drbd", drbd_resource="mail")}</clone>'


def newest(name):
    return ('<rsc_location id="drbd-newest-mail" rsc="both"><rule id="r" score="-INFINITY" '
            'role="Promoted"><expression id="drbd-newest-mail-node" attribute="#uname" '
            f'operation="ne" value="{name}"/></rule></rsc_location>')


@pytest.fixture
def alone(node, monkeypatch):  # noqa: F811
    """Return alice after a boot without bob."""
    monkeypatch.setattr(takeover, "_responds", lambda *_: False)
    node.children.answer(pacemaker.MONITOR, stdout=b"""<r><summary>
<current_dc with_quorum="false"/></summary><nodes><node name="alice" online="true"/>
<node name="bob" online="false" unclean="true"/></nodes></r>""")
    node.children.answer(pacemaker.NODE_STATES, stdout=b"<r/>")
    node.children.answer(drbd.STATUS)
    return node


@pytest.mark.parametrize("state, constraint, option, words", [
    ("Consistent", newest("alice"), [], ""),
    ("Consistent", "", [], "may be older"),
    ("UpToDate", "", [], "may be older"),
    ("Consistent", newest("bob"), [], "is older than the copy on bob"),
    ("Outdated", newest("alice"), [], "is older than the copy on bob"),
    ("Outdated", "", ["--accept-data-loss"], ""),
    ("Inconsistent", newest("alice"), ["--accept-data-loss"], "file system is incomplete")])
def test_a_copy_of_drbd_must_be_proven_to_be_the_newest(alone, state, constraint, option, words):
    alone.children.answer(QUERY, stdout=configuration(resources=DEVICES + MAIL + MIRROR,
                                                      constraints=constraint))
    alone.children.answer(["drbdadm", "dstate"], stdout=f"{state}/DUnknown\n".encode())
    said = call(alone, "takeover", "--dry-run", *option)
    assert said.code == bool(words) and words in said.err


def test_a_takeover_is_refused_while_any_address_of_the_other_node_answers(alone, monkeypatch):
    monkeypatch.setattr(takeover, "_responds", lambda _, address, port: (address, port) == (
        "192.0.2.50", 25))
    said = call(alone, "takeover", "--yes")
    assert said.code == 1 and "bob may still be running: 192.0.2.50 responds" in said.err


def test_a_switchover_names_the_option_that_overrides_a_doubt(node):  # noqa: F811
    answer_for_bob(node, versions={"Cyrus": "3.8"})
    said = call(node, "switchover", "--yes")
    assert said.code == 1 and "--ignore version-differs" in said.err
    said = call(node, "switchover", "--dry-run", "--ignore", "version-differs")
    assert said.code == 0 and "switch over to bob" in said.out
    assert not [ran for ran in node.children.ran if ran.argv[0] == "systemd-run"]


@pytest.mark.parametrize("command", [["switchover"], ["maintenance", "on"]])
def test_an_unknown_node_is_answered_with_the_right_ones(node, command):  # noqa: F811
    assert "name one of alice and bob" in call(node, *command, "carl").err
