# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha witness` on a third machine next to the fake pair."""

from __future__ import annotations

import itertools

import pytest
from fake_pair import FakePair, openssh, watchdog, witness
from fake_pair.interruptions import kill
from fake_pair.machine import KILLED

from mailha.peering.peers import AUTHORIZED_KEYS
from mailha.steps import packages
from mailha.tasks.witness import plan


@pytest.fixture(autouse=True)
def installer(monkeypatch):
    monkeypatch.setattr(packages, "install_named", watchdog.install)


def three_machines():
    pair = FakePair()
    return pair, pair.add_machine("carol", witness.ADDRESS)


def prepare(pair, other="bob=203.0.113.12"):
    key = " ".join(pair.alice.read(f"{openssh.HOST_KEY}.pub").split()[:2])
    return pair.run(f"witness mail alice=203.0.113.11 {other} --key '{key}'", on="carol")


def test_witness_is_completed_after_an_interruption_at_each_command():
    for position in itertools.count(1):
        pair, carol = three_machines()
        commands = itertools.count()
        pair.before_command = lambda argv: next(commands) == position and kill(pair)
        code = prepare(pair).code
        del pair.before_command
        assert "This machine is the witness of 'mail'" in prepare(pair).out
        carol.power_off()
        carol.power_on()
        assert carol.is_active("corosync-qnetd.service")
        assert carol.read(AUTHORIZED_KEYS).count("witness --serve mail") == 1
        assert plan.serve(carol, "mail", "ca", "") == witness.AUTHORITY
        if code != KILLED:
            break
    assert code == 0 and position > 5


def test_certificate_keeps_the_carriage_returns_that_certutil_writes(monkeypatch):
    monkeypatch.setattr(plan, "serve", lambda *_: "MIID\r\nAQAB")
    pair, _ = three_machines()
    assert pair.run("witness --serve mail", on="carol").out == "MIID\r\nAQAB\n"


def test_removal_revokes_the_key_and_frees_the_name():
    pair, carol = three_machines()
    prepare(pair)
    assert "serves another cluster" in prepare(pair, "dave=203.0.113.14").err
    assert pair.run("witness --remove mail", on="carol").code == 0
    assert not carol.read(AUTHORIZED_KEYS)
    assert prepare(pair, "dave=203.0.113.14").code == 0


def test_connected_cluster_is_not_removed():
    pair, carol = three_machines()
    prepare(pair)
    carol.children.answer(["corosync-qnetd-tool"], stdout=b'Cluster "mail":\n')
    assert "is connected to this witness" in pair.run("witness --remove mail", on="carol").err
    assert "witness --serve mail" in carol.read(AUTHORIZED_KEYS)


def test_cluster_is_removed_only_if_qnetd_answers_or_is_stopped():
    pair, carol = three_machines()
    prepare(pair)
    carol.children.answer(["corosync-qnetd-tool"], code=1)
    assert pair.run("witness --remove mail", on="carol").code
    assert "witness --serve mail" in carol.read(AUTHORIZED_KEYS)
    carol.children.answer(["corosync-qnetd-tool"], code=3)
    assert pair.run("witness --remove mail", on="carol").code == 0
