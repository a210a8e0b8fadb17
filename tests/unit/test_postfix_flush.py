# SPDX-License-Identifier: GPL-2.0-or-later
"""When Postfix's queue is flushed after a start."""

from __future__ import annotations

import io
import math

import pytest
from fake_machine import FakeMachine, FakeUnit, Program, Script

from mailha.node.commands import ChildResult
from mailha.products.postfix import dependencies, flush, instances
from mailha.services import contents, flush_request
from mailha.services.contents import SERVICES, Contents, SiteUnit

SETTINGS = """command_directory = /usr/sbin
content_filter = lmtp:[127.0.0.1]:10024
mailbox_transport = lmtp:unix:private/lmtp
"""


@pytest.fixture
def machine():
    machine = FakeMachine()
    machine.systemd.add("postfix.service", FakeUnit(program=Program("/usr/sbin/master")))
    machine.systemd.start("postfix.service")
    return machine


@pytest.fixture
def flushes(machine, monkeypatch):
    """Return a function from the times at which the services listen to those of the flushes."""

    def run(amavis=0, lmtp=0, settings=""):
        instance = instances.parse(
            "/etc/postfix", SETTINGS + settings, "", "", "lmtp unix - - y - - lmtp"
        )
        begin, times = machine.clock.monotonic(), []

        def connect(instance, address):
            if machine.clock.monotonic() - begin < (lmtp if "lmtp" in address else amavis):
                raise ConnectionRefusedError
            return io.BytesIO()

        def postqueue(ran):
            times.append(machine.clock.monotonic() - begin)
            return ChildResult(0)

        monkeypatch.setattr(instances, "running", lambda machine: [instance])
        monkeypatch.setattr(dependencies, "connect", connect)
        machine.children.answer(instance.command("postqueue", "-f"), function=postqueue)
        flush.flush_when_ready(machine, print)
        return pytest.approx(times, abs=3)

    return run


@pytest.mark.parametrize(
    "amavis, lmtp, expected",
    [(0, 0, [2]), (20, 10, [22]), (400, 0, [30, 402]), (math.inf, 100, [30, 130])],
)
def test_mail_does_not_stay_deferred_after_a_late_filter(flushes, amavis, lmtp, expected):
    assert flushes(amavis, lmtp) == expected


def test_flush_waits_for_the_scanner_behind_the_filter(machine, flushes):
    scanner = SiteUnit("clamd.service", SERVICES, True, ["127.0.0.1:3310"])
    machine.files.put(contents.FILE, Contents(units=[scanner]).to_json().encode())
    program = Program("/usr/sbin/clamd", listens={("127.0.0.1", 3310): Script()})
    machine.systemd.add(scanner.name, FakeUnit(program=program))
    machine.clock.after(19, lambda: machine.systemd.start(scanner.name))
    assert flushes() == [22]


def test_mail_that_the_administrator_defers_is_not_sent(flushes):
    assert flushes(settings="defer_transports = smtp") == []


def test_nothing_is_flushed_after_postfix_has_left_the_node(machine, flushes):
    machine.clock.after(5, lambda: machine.systemd.stop("postfix.service"))
    assert flushes(amavis=20) == []


def test_missing_unit_fails_no_start(machine):
    warnings = []
    flush_request.send(machine, warnings.append)
    assert len(warnings) == 1
