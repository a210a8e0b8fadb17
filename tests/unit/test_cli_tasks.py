# SPDX-License-Identifier: GPL-2.0-or-later
"""The refusals of switchover, maintenance and takeover, on a fake node."""

from __future__ import annotations

import drbd_records
import pytest
from cli_machine import call
from configurations import configuration
from test_check import DEVICES, MAIL, primitive
from test_cli_check import CRM_MON, answer_for_bob, node, proof_result  # noqa: F401

from mailha.cluster import pacemaker
from mailha.cluster.cib import QUERY
from mailha.node import drbd
from mailha.site.model.model import SYNC
from mailha.steps.switchover import switchover_steps
from mailha.tasks import roles
from mailha.tasks.takeover import plan as takeover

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
    ("Outdated", newest("alice"), [], "may be older"),
    ("Outdated", "", ["--accept-data-loss"], "does not mount the disks before"),
    ("Outdated", "", ["--accept-data-loss", "--ignore", "counters"], ""),
    ("Inconsistent", newest("alice"), ["--accept-data-loss"], "file system is incomplete")])
def test_takeover_requires_the_newest_drbd_copy(alone, state, constraint, option, words):
    alone.children.answer(QUERY, stdout=configuration(resources=DEVICES + MAIL + MIRROR,
                                                      constraints=constraint))
    alone.children.answer(["drbdadm", "dstate"], stdout=drbd_records.output(
        *drbd_records.find(dstate=state), "drbdadm dstate mail").encode())
    result = call(alone, "takeover", "--dry-run", "--yes", *option)
    assert result.code == bool(words) and words in result.err


def test_takeover_is_refused_while_a_peer_address_responds(alone, monkeypatch):
    monkeypatch.setattr(takeover, "_responds", lambda _, address, port: (address, port) == (
        "192.0.2.50", 25))
    result = call(alone, "takeover", "--yes")
    assert result.code == 1 and "bob may still be running: 192.0.2.50 responds" in result.err


def test_switchover_refusal_names_the_ignore_option(node):  # noqa: F811
    answer_for_bob(node, versions={"Cyrus": "3.8"})
    result = call(node, "switchover", "--yes")
    assert result.code == 1 and "--ignore version-differs" in result.err
    result = call(node, "switchover", "--dry-run", "--ignore", "version-differs")
    assert result.code == 0 and "switch over to bob" in result.out
    assert not [ran for ran in node.children.ran if ran.argv[0] == "systemd-run"]


@pytest.mark.parametrize("ignored, last_step", [
    ([], "wait for the config-sync monitor"), (["config-sync"], "switch over to bob")])
def test_switchover_does_not_end_while_config_sync_connects(node, ignored, last_step):  # noqa: F811
    node.children.answer(QUERY, stdout=configuration(
        resources=DEVICES + MAIL + primitive("sync", SYNC)))
    node.children.answer(pacemaker.MONITOR, stdout=CRM_MON.format("".join(
        f'<resource id="{name}"><node name="alice"/></resource>'
        for name in ("imapd", "sync"))).encode())
    assert switchover_steps(node, roles.read_view(node), "bob", ignored)[-1].title == last_step


@pytest.mark.parametrize("command", [["switchover"], ["maintenance", "on"]])
def test_unknown_node_error_lists_the_nodes(node, command):  # noqa: F811
    assert "specify one of alice and bob" in call(node, *command, "carl").err
