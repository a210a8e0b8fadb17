# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:cyrus with saslauthd. Without this daemon, logins fail but mail is delivered."""

from __future__ import annotations

import pytest
from cyrus_instance import Alone, Node, prepare
from fake_machine import FakeUnit, Program, Script

from mailha.products.cyrus.imapd import SASLAUTHD
from mailha.products.cyrus.saslauthd import UNIT


@pytest.fixture
def node(tmp_path, capfd, monkeypatch):
    """A node with one Cyrus that uses saslauthd. Neither is running."""
    node = Node(tmp_path, capfd)
    prepare(monkeypatch, node)
    node.one = Alone(tmp_path)
    node.one.imapd_text += "sasl_pwcheck_method: saslauthd\n"
    node.add(node.one, ["/usr/sbin/cyrmaster", "-C", "$CONF"])
    node.machine.files.put("/usr/sbin/cyrmaster", b"\x7fELF")
    node.machine.mount(f"{node.one.root}/data/conf")
    return node


def daemon(path=SASLAUTHD):
    return Program("/usr/sbin/saslauthd", listens={path: Script()})


def test_saslauthd_starts_before_cyrus_and_after_a_crash(node):
    unit = node.machine.systemd.add(UNIT, FakeUnit(program=daemon()))
    assert node.start().code == 0
    calls = [name for _, name in node.machine.systemd.calls]
    assert calls.index(UNIT) < calls.index(node.one.unit)
    unit.main.die()
    assert node.monitor(level=10).code == 0 and unit.active == "active"


def test_active_init_script_unit_without_daemon_is_restarted(node):
    node.machine.systemd.add(UNIT, FakeUnit(program=daemon(), active="active", sub="exited"))
    assert node.start().code == 0 and node.monitor(level=10).code == 0


@pytest.mark.parametrize("unit, words", [
    (None, "saslauthd is not installed"),
    (FakeUnit(load="masked"), "is masked"),
    (FakeUnit(remain=True), "START=yes"),
    (FakeUnit(program=daemon("/var/spool/postfix/var/run/saslauthd/mux"), active="active",
              sub="running"), "is not listening on /var/run/saslauthd/mux")])
def test_missing_saslauthd_degrades_but_mail_is_served(node, unit, words):
    if unit:
        node.machine.systemd.add(UNIT, unit)
    begun = node.machine.clock.monotonic()
    answer = node.start()
    assert answer.code == 0 and words in answer.log
    assert node.machine.clock.monotonic() - begun < 15
    assert node.monitor().code == 0
    answer = node.monitor(level=10)
    assert answer.code == 190 and "no user can log in" in answer.reason and words in answer.reason


def test_saslauthd_is_not_needed_with_auxprop(node):
    node.one.imapd_text = node.one.imapd_text.replace("saslauthd", "auxprop")
    node.write(node.one)
    assert node.start().code == 0 and node.monitor(level=10).code == 0


def test_busy_saslauthd_is_not_restarted(node):
    program = daemon()
    program.listens[SASLAUTHD].mode = "hangs"
    node.machine.systemd.add(UNIT, FakeUnit(program=program))
    node.machine.systemd.start(UNIT)
    assert node.start().code == 0 and node.monitor(level=10).code == 0
    assert ("restart", UNIT) not in node.machine.systemd.calls
