# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` with an answers file on a running pair, and its final advice."""

from __future__ import annotations

import io
from xml.etree import ElementTree

import pytest
from fake_machine import FakeMachine
from scripted_node import ScriptedNode

import sample_sites
from mailha.common import errors
from mailha.console import questions
from mailha.console.terminal import Terminal
from mailha.site.model.model import Pair
from mailha.site.render import render
from mailha.tasks.setup import comparison, next_steps
from mailha.tasks.setup.change_questions import ChangeQuestions

AS_SET_UP = """address: 203.0.113.100
disk: /dev/mapper/san0
bmc.bob: 192.0.2.125
bmc-user: fencing
bmc-password: s3cret
fence-ip: 192.0.2.31 192.0.2.32
fence-plug.alice: 3 3
alert-to: admin@example.com
"""


def compare(answers, recipient="admin@example.com", dry_run=False, settings=""):
    """Return the output of setup for some answers, and the alert recipients that it sets."""
    root = render.new_pair(sample_sites.site(recipient=recipient), old=False).root
    nodes = '<nodes><node id="1" uname="alice"/><node id="2" uname="bob"/></nodes>'
    running = ElementTree.tostring(root, encoding="unicode").replace("<resources>",
                                                                     f"{nodes}<resources>")
    node = ScriptedNode("bob", {"cibadmin --query": running, "bmc-password": "s3cret",
                                "one-node": "Backup.service", "postconf": OSError(),
                                "watch.conf": settings})
    output = io.StringIO()
    terminal = Terminal(output, output)
    given = questions.Questions(FakeMachine(), questions.parse(answers))
    if step := comparison.compare_answers(terminal, given, node):
        comparison.apply(terminal, given, step, dry_run=dry_run)
    return output.getvalue(), [
        element.get("value") for command in node.ran if "--modify" in command
        for element in ElementTree.fromstring(command.partition("\n")[2]).iter("recipient")]


def test_original_answers_change_nothing():
    assert compare(AS_SET_UP + "service.backup.service: stays\n") == ("", [])


@pytest.mark.parametrize("line", [
    "bmc.alice: 192.0.2.7", "disk: drbd", "fence-plug.alice: 4", "fencing: proxmox",
    "alert-to: none",
    "machine: zabbix-agent", "service.web.service: stays"])
def test_an_answer_that_cannot_be_applied_is_an_error(line):
    with pytest.raises(errors.Failed, match=f"'{line.partition(':')[0]}' cannot be applied"):
        compare(f"{AS_SET_UP}{line}\n")


@pytest.mark.parametrize("line, is_change", [
    ("", False), ("address6: none", False), ("address: 203.0.113.7", True),
    ("address6: 2001:db8::7", True), ("bmc.bob: 192.0.2.7", True), ("bmc-user: root", True),
    ("bmc-password: other", True)])
def test_only_a_different_answer_is_a_change(line, is_change):
    machine = FakeMachine()
    changes = ChangeQuestions(machine, Terminal(None, None), questions.Questions(
        machine, questions.parse(f"{AS_SET_UP}{line}\n")))
    changes.collect(sample_sites.site(), ScriptedNode("bob", {"bmc-password": "s3cret"}), ask=False)
    assert changes.is_wanted == is_change


@pytest.mark.parametrize("before", ["", "old@example.com"])
def test_alert_to_is_applied_to_a_running_pair(before):
    output, recipients = compare(AS_SET_UP, before)
    assert recipients == ["admin@example.com"] and "A test alert is on its way" in output
    assert not compare(AS_SET_UP, before, dry_run=True)[1]
    assert not compare(AS_SET_UP + "load: no\n", before)[1]


def test_old_answers_do_not_restore_the_pacemaker_alert():
    relay = "alert-to: admin@example.com\nalert-relay: smtp.example.net\n"
    assert compare(AS_SET_UP, "", settings=relay) == ("", [])
    with pytest.raises(errors.Failed, match="'alert-to' cannot be applied: alerts go to"):
        compare("alert-to: none", "", settings=relay)


@pytest.mark.parametrize("setting, has_sasldb", [
    ("", True), ("sasl_pwcheck_method: saslauthd", False), ("sasl_auxprop_plugin: ldapdb", False)])
def test_saslpasswd2_is_advised_only_for_sasldb_and_with_a_realm(setting, has_sasldb):
    machine = FakeMachine()
    machine.files.put("/etc/imapd.conf", "configdirectory: /var/lib/cyrus\n"
                      f"partition-default: /var/spool/cyrus\n{setting}\n".encode())
    realm = next_steps.realm(machine)
    pair = Pair(sample_sites.site("cyrus"), ScriptedNode("bob", {"realm": realm}),
                ScriptedNode("alice"))
    advice = dict(next_steps.advice(pair))["Users:"]
    assert bool(realm) == has_sasldb == (f"'saslpasswd2 -u {realm}" in advice)
