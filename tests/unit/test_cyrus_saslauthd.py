# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:cyrus with saslauthd: without that daemon nobody can log in, and mail still comes."""

from __future__ import annotations

import pytest
from cyrus_instance import Alone, Node, prepare
from fake_machine import FakeUnit, Program, Script

from mailha.products.cyrus.imapd import SASLAUTHD
from mailha.products.cyrus.saslauthd import UNIT


@pytest.fixture
def node(tmp_path, capfd, monkeypatch):
    """A node with one Cyrus that asks saslauthd, and neither of them runs."""
    found = Node(tmp_path, capfd)
    prepare(monkeypatch, found)
    found.one = Alone(tmp_path)
    found.one.imapd_text += "sasl_pwcheck_method: saslauthd\n"
    found.add(found.one, ["/usr/sbin/cyrmaster", "-C", "$CONF"])
    found.machine.files.put("/usr/sbin/cyrmaster", b"\x7fELF")
    found.machine.mount(f"{found.one.root}/data/conf")
    return found


def daemon(path=SASLAUTHD):
    return Program("/usr/sbin/saslauthd", listens={path: Script()})


def test_it_is_started_before_cyrus_and_when_it_has_died(node):
    unit = node.machine.systemd.add(UNIT, FakeUnit(program=daemon()))
    assert node.start().code == 0
    ordered = [name for _, name in node.machine.systemd.calls]
    assert ordered.index(UNIT) < ordered.index(node.one.unit)
    unit.main.die()
    assert node.monitor(level=10).code == 0 and unit.active == "active"


def test_an_init_script_counts_as_active_when_its_daemon_is_gone(node):
    node.machine.systemd.add(UNIT, FakeUnit(program=daemon(), active="active", sub="exited"))
    assert node.start().code == 0 and node.monitor(level=10).code == 0


@pytest.mark.parametrize("unit, words", [
    (None, "saslauthd is not installed"),
    (FakeUnit(load="masked"), "is masked"),
    (FakeUnit(remain=True), "START=yes"),
    (FakeUnit(program=daemon("/var/spool/postfix/var/run/saslauthd/mux"), active="active",
              sub="running"), "does not listen at /var/run/saslauthd/mux")])
def test_mail_is_served_without_it_and_says_that_nobody_can_log_in(node, unit, words):
    if unit:
        node.machine.systemd.add(UNIT, unit)
    begun = node.machine.clock.monotonic()
    answer = node.start()
    assert answer.code == 0 and words in answer.log
    assert node.machine.clock.monotonic() - begun < 15
    assert node.monitor().code == 0
    answer = node.monitor(level=10)
    assert answer.code == 190 and "no user can log in" in answer.reason and words in answer.reason


def test_it_is_not_asked_for_where_cyrus_has_its_own_passwords(node):
    node.one.imapd_text = node.one.imapd_text.replace("saslauthd", "auxprop")
    node.write(node.one)
    assert node.start().code == 0 and node.monitor(level=10).code == 0


def test_one_that_is_busy_is_left_alone(node):
    program = daemon()
    program.listens[SASLAUTHD].mood = "hangs"
    node.machine.systemd.add(UNIT, FakeUnit(program=program))
    node.machine.systemd.start(UNIT)
    assert node.start().code == 0 and node.monitor(level=10).code == 0
    assert ("restart", UNIT) not in node.machine.systemd.calls
