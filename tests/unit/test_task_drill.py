# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha drill` on the fake pair."""

from __future__ import annotations

import json

import pytest
from fake_pair import serving_pair
from fake_pair.interruptions import abort, kill
from fake_pair.machine import BOOT_TIME
from fake_pair.mail_clients import PASSWORD, Imap, Smtp

from mailha.node.commands import ChildResult
from mailha.site.records import history, watch_settings
from mailha.tasks.drill.failover import QUERY_OPERATION_HISTORY

FENCING_TIME = 10


def answer_drill(machine):
    """Let the pair fence the node whose power this machine cuts, and power it on again."""
    pair = machine.pair

    def cut_power(ran):
        settings = dict(line.split("=") for line in ran.stdin.decode().splitlines())
        assert settings["action"] == "off"
        node = settings["nodename"]
        pair.machines[node].reboot(is_clean=False)
        pair.clock.after(FENCING_TIME, lambda: pair.cluster.confirm_fencing(node))
        return ChildResult(0)

    machine.children.answer(["/usr/sbin/fence_ipmi"], function=cut_power)
    machine.children.answer(QUERY_OPERATION_HISTORY, stdout=b"<xpath-query/>")
    machine.children.answer(["journalctl"])


@pytest.fixture
def pair():
    pair = serving_pair()
    for machine in (pair.alice, pair.bob):
        answer_drill(machine)
    return pair


def drill(pair, options="", *, on="bob", password=PASSWORD):
    """Return the exit code, and all output as one line."""
    line = f"drill --yes --account anna@example.com {options}"
    code, out, err = pair.run(line, on=on, stdin=f"{password}\n")
    return code, " ".join((out + err).split())


def test_power_cut_is_measured_and_leaves_no_test_message(pair):
    inbox = dict(pair.inbox)
    code, text = drill(pair)
    assert code == 0, text
    assert "alice fenced" in text and "first SMTP message accepted again" in text
    assert f"no message was accepted for {FENCING_TIME} s" in text and "not tested" not in text
    assert (pair.cluster.active, pair.alice.boots, pair.inbox) == ("bob", 1, inbox)
    assert len(pair.bob.glob(f"{history.DRILLS}/*.html")) == 1


@pytest.mark.parametrize("node", ["alice", "bob"])
def test_switchover_cuts_no_power_and_leaves_no_constraint(pair, node):
    constraints = pair.cluster.constraints
    code, text = drill(pair, "--switchover", on=node)
    assert code == 0 and "'dovecot' moves from alice to bob" in text
    assert (pair.cluster.active, pair.alice.boots) == ("bob", 0)
    assert pair.cluster.constraints == constraints


def test_lost_message_is_reported(pair):
    pair.clock.after(FENCING_TIME + 3, pair.inbox.popitem)
    code, text = drill(pair, "--mail-to ''")
    assert code == 1 and "1 acknowledged messages are lost" in text


@pytest.mark.parametrize(
    "mistake, reason",
    [
        ({"on": "alice"}, "this command would cut its power"),
        ({"password": "wrong"}, "specify an account that can log in"),
    ],
)
def test_refused_drill_cuts_no_power(pair, mistake, reason):
    code, text = drill(pair, **mistake)
    assert code == 3 and reason in text
    assert pair.cluster.active == "alice" and pair.alice.is_up


@pytest.mark.parametrize("interrupt", [kill, abort])
@pytest.mark.parametrize(
    "options, word",
    [
        ("", "/usr/sbin/fence_ipmi"),
        ("", "--visit"),
        ("", "journalctl"),
        ("--switchover", "--move"),
        ("--switchover", "--clear"),
    ],
)
def test_mail_runs_after_an_interruption_and_the_next_drill_passes(pair, interrupt, options, word):
    """A drill has no steps, so it is interrupted after the command that begins each phase."""
    run = pair.bob.children.run

    def run_and_interrupt(argv, **more):
        result = run(argv, **more)
        if word in " ".join(argv).split():
            pair.bob.children.run = run
            interrupt(pair)
        return result

    pair.bob.children.run = run_and_interrupt
    drill(pair, options)
    assert pair.bob.children.run is run, "the drill was not interrupted"
    pair.clock.sleep(BOOT_TIME)
    standby = pair.reach(pair.site.ip).other.name
    code, text = drill(pair, options, on=standby)
    assert code == 0, text
    assert pair.cluster.active == standby
    assert "cli-prefer" not in " ".join(pair.cluster.constraints)


def test_drill_asks_for_no_account_if_there_is_a_test_mailbox(pair):
    settings = f"test-mailbox: probe@example.com\ntest-user: probe\ntest-password: {PASSWORD}\n"
    for machine in (pair.alice, pair.bob):
        machine.write(watch_settings.FILE, settings, 0o600)
    code, out, err = pair.run("drill", on="bob", stdin="y\n")
    assert code == 0, err
    assert "probe@example.com" in out and "first SMTP message accepted again" in out
    assert drill(pair, on="alice", password="wrong")[0] == 3, "--account has priority"


@pytest.mark.parametrize("error", [ConnectionRefusedError(), ConnectionResetError()])
def test_server_without_port_143_is_drilled_on_993(pair, monkeypatch, error):
    connect = Imap.connect

    def only_993(client, address, port):
        if port != 993:
            raise error
        connect(client, address, port)

    monkeypatch.setattr(Imap, "connect", only_993)
    assert "port 143" in drill(pair, "--port 143")[1]
    assert drill(pair)[0] == 0


def test_longer_outage_of_smtp_is_not_left_out(pair, monkeypatch):
    def deliver(client, recipient, message):
        if pair.clock.wall() < pair.cluster.fenced.get("alice", 0) + 20:
            raise ConnectionRefusedError()
        client.append(message)

    monkeypatch.setattr(Smtp, "deliver", deliver)
    assert "accepted for 30 s by SMTP, and for 10 s by IMAP" in drill(pair)[1]


def test_drill_ends_when_the_mail_is_back_on_the_old_node(pair):
    pair.cluster.broken["dovecot_imapd", "bob"] = "no certificate"
    inbox, begin = dict(pair.inbox), pair.clock.wall()
    code, text = drill(pair)
    assert code == 1 and "bob has not taken over" in text and "; 0 of " in text
    assert pair.clock.wall() - begin < BOOT_TIME + 60 and pair.inbox == inbox


def test_drill_ends_if_the_power_cut_has_no_effect(pair):
    pair.bob.children.answer(["/usr/sbin/fence_ipmi"])
    begin = pair.clock.wall()
    code, text = drill(pair)
    assert code == 1 and "bob has not taken over" in text and pair.clock.wall() - begin < 300


def test_drill_and_its_failover_are_known_after_its_node_has_died(pair):
    assert drill(pair)[0] == 0
    pair.cluster.leave(pair.bob)
    report = json.loads(pair.run("status --json", on="alice")[1])
    assert report["last_drill"]["time"] and "to bob" in report["last_failover"]["text"]


def test_no_power_is_cut_after_a_failover_during_the_preparation(pair, monkeypatch):
    def fail_over(sender):
        pair.cluster.leave(pair.alice)
        pair.cluster.join(pair.alice)

    monkeypatch.setattr("mailha.tasks.drill.run.require_login", fail_over)
    code, text = drill(pair)
    assert code != 0 and "alice is no longer the active node" in text
    assert pair.alice.boots == pair.bob.boots == 0 and pair.alice.is_up
