# SPDX-License-Identifier: GPL-2.0-or-later
"""What `mailha status` and `mailha check` learn about a machine. Their rules are the real ones.

A test can set these attributes of a machine:
mail_fault: why mail is refused while this machine is active, or "".
facts: values for the fields of mailha.check.node.Facts.
"""

from __future__ import annotations

import dataclasses
import json

from fake_pair.pacemaker import pause_of
from fake_pair.registry import on, program, replaces

from mailha.check import rules
from mailha.check.rules import add_facts as add_facts_really
from mailha.flow.result import CRITICAL, MESSAGE, OK, SMTP, Outcome
from mailha.node.space import Space

REAL_FACTS = ("reach", "banned", "boot_delay", "watch", "fence_secrets")
"""The facts that the real collectors read from a fake machine, besides those of `mailha status`."""


@on("new")
def make_healthy(machine):
    machine.mail_fault, machine.facts = "", {}


@replaces("mailha.flow.probe._Probe")
class Probe:
    def __init__(self, machine, service, settings, current, by_hand):
        self._result = current
        endpoint = f"{service.address}:25"
        if machine.mail_fault:
            current.tests.append(Outcome(SMTP, endpoint, CRITICAL, machine.mail_fault))
            return
        current.tests.append(Outcome(SMTP, endpoint, OK, "accepts mail"))
        if mailbox := settings.test_mailbox:
            current.tests.append(Outcome(MESSAGE, mailbox, OK, "a test message arrives"))

    def run(self):
        return json.dumps(dataclasses.asdict(self._result)).encode()


@replaces("mailha.check.rules.add_facts")
def add_facts(here, rows):
    real_rows = [row for row in rows if row in rules.FOR_STATUS or row.key in REAL_FACTS]
    add_facts_really(here, real_rows)
    if rows and rows is not rules.FOR_STATUS:
        here.facts.addresses = sorted(here.machine.sockets.addresses)
        for name, value in here.machine.facts.items():
            assert hasattr(here.facts, name), name
            setattr(here.facts, name, value)


@replaces("mailha.node.space._from_statvfs")
def usage(directory, real_usage):
    return Space(directory, 20 << 30, 80 << 30, 0, 0, 20)


@replaces("mailha.check.config_sync.collect")
@replaces("mailha.check.addresses.find_foreign_owners")
def no_problems(machine, cluster):
    return {}


@replaces("mailha.steps.new_paths.send")
def no_new_paths(machine, occasion):
    pass


@replaces("mailha.check.writing._create_file")
def create_file(directory, uid):
    pass


@replaces("mailha.check.power.read")
def no_power_readings(machine, *arguments):
    return []


@program("mailha", "sync", "push")
def push(machine, command):
    is_paused = any(pause_of(machine, name) for name, _ in machine.pair.cluster.running)
    return machine.other.is_up and not is_paused
