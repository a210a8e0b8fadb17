# SPDX-License-Identifier: GPL-2.0-or-later
"""Each answer can change until the plan is confirmed, and none is ignored in a running pair."""

from __future__ import annotations

import pytest
from fake_pair import serving_pair
from fake_pair.fencing import BMCS
from test_task_setup import ADDRESS, DISK, PASSWORD, SETUP, two_machines
from test_task_setup import without_scheduler as without_scheduler
from test_task_setup_running import of_an_earlier_release

from mailha.console import questions
from mailha.services import contents
from mailha.site.addresses import closed_ports
from mailha.steps import disk
from mailha.tasks.setup import answers_file

pytestmark = pytest.mark.all

NOTHING_TO_DO = "nothing to add or to repair"

APPLIED = {
    "bmc-user": "bmc-user: root",
    "bmc-password": "bmc-password: rotated",
    "bmc.NODE": "bmc.bob: 192.0.2.7",
    "watchdog": "watchdog: witness",
    "node-timeout": "node-timeout: 7",
    "address": "address: 203.0.113.7",
    "address6": "address6: 2001:db8::7",
    "more-addresses": "more-addresses: 203.0.113.7",
    "alert-to": "alert-to: new@example.net",
    "alert-relay": "alert-relay: new.example.net",
    "alert-user": "alert-user: new\nalert-password: new",
    "alert-from": "alert-from: new@example.net",
    "alert-webhook": "alert-webhook: https://new.example.net/",
    "test-mailbox": "test-mailbox: new@example.com\ntest-password: secret",
    "test-user": "test-user: new",
    "test-password": "test-password: new",
    "machine": "machine: redis",
    "move": "move: /srv/new",
    "service.NAME": "service.redis: stays",
}

REFUSED = {
    "other": "other: 192.0.2.77",
    "fencing": "fencing: proxmox",
    "bmc-system.NODE": "bmc-system.bob: /redfish/v1/Systems/2",
    "fence-NAME": "fence-region: north",
    "fence-plug.NODE": "fence-plug.bob: 4",
    "witness": "witness: 192.0.2.77",
    "sbd-disk": "sbd-disk: /dev/sdz",
    "disk": "disk: /dev/sdz",
    "disk.NODE": "disk.bob: /dev/sdz",
    "address-command": "address-command: /usr/local/sbin/move",
    "address-timeout": "address-timeout: 30s",
    "address-test": "address-test: no",
    "alert-password": "alert-password: new",
    "mail": "mail: carol",
    "close-ports": "close-ports: no",
}

NO_SETTINGS = """bmc-confirm softdog erase unencrypted cluster load reset.NODE selinux containers
snaps convert postfix host.NODE unknown-firewall sender-dns""".split()
"""These allow a step, or select a warning. The pair has no value that could differ."""


def run_with(pair, answers):
    pair.alice.write("/root/answers", answers, 0o600)
    return pair.run(SETUP)


@pytest.fixture
def updates(monkeypatch):
    """The runs that have found something to apply. Other tests cover their steps."""
    runs = []
    monkeypatch.setattr("mailha.tasks.setup.session.Setup._update", lambda *_, **__: runs.append(1))
    return runs


@pytest.mark.parametrize("name", sorted(set(answers_file.QUESTIONS) - set(NO_SETTINGS)))
def test_each_changed_answer_is_applied_or_refused(name, updates):
    """A new question fails here until it is in one of the three lists."""
    pair = serving_pair(recipient="")
    pair.alice.children.answer(["lsblk", "--noheadings", "--list"], stdout=b"dm-0\ndm-1\n")
    pair.alice.write(closed_ports.FILE, closed_ports.file_text({"3306": []}))
    line = APPLIED.get(name) or REFUSED[name]
    code, _, err = run_with(pair, line)
    assert (code, bool(updates)) == ((0, True) if name in APPLIED else (1, False)), err
    assert name in APPLIED or line.partition(":")[0].replace("-", " ") in err.replace("-", " ")


@pytest.mark.parametrize(
    "line, code, is_update",
    [
        ("service.redis.service: both", 0, True),
        ("service.redis.service: mail /srv/new/data", 0, True),
        ("service.redis.service: mail /var/lib/redis", 0, False),
        ("service.backup.service: stays\nservice.unbound: both", 0, False),
        ("service.backup: mail", 1, False),
        ("service.unbound: stays", 1, False),
    ],
)
def test_answer_for_one_service_is_not_ignored(line, code, is_update, updates):
    pair = serving_pair(recipient="")
    listed = pair.site.contents._replace(machine=["Backup"], both=["unbound.service"])
    for machine in (pair.alice, pair.bob):
        machine.write(contents.FILE, listed.to_json())
    assert (run_with(pair, line).code, bool(updates)) == (code, is_update)


def test_another_disk_under_drbd_is_refused():
    pair = serving_pair(mirror="mail", recipient="")
    code, _, err = run_with(pair, "disk: drbd\ndisk.bob: /dev/sdz")
    assert code == 1 and "'disk.bob' cannot be applied" in err
    present = err.partition("DRBD uses ")[2].partition(" on bob")[0]
    assert present and NOTHING_TO_DO in run_with(pair, f"disk: drbd\ndisk.bob: {present}").out


def test_file_of_the_first_setup_stays_valid():
    pair = two_machines("reset.alice: no\nmail: alice\nwatchdog: none\nwitness: 192.0.2.77\n")
    assert pair.run(SETUP).code == 0
    for name in ("alice", "bob"):
        code, out, err = pair.run(SETUP, on=name)
        assert code == 0 and NOTHING_TO_DO in out and "'witness' is ignored" in err
    assert "mailha switchover" in run_with(pair, "mail: bob").err


def test_each_question_is_asked_again_until_the_plan_is_confirmed(monkeypatch):
    pair, asked = two_machines(), []
    typed = {
        "the other machine": pair.bob.address,
        "disk for the mail": DISK,
        "without encryption": "yes",
        "floating address": ADDRESS,
        "user of the BMCs": "fencing",
        "addresses of the BMCs": f"{BMCS['alice']} {BMCS['bob']}",
        "carry out": "n",
    }

    def type_answer(prompt, remedy):
        question = prompt.partition(" [")[0].removesuffix(": ")
        assert question not in asked
        asked.append(question)
        return next((answer for words, answer in typed.items() if words in prompt), "")

    monkeypatch.setattr(questions, "read", type_answer)
    monkeypatch.setattr(questions, "read_secret", lambda prompt, remedy: PASSWORD)
    monkeypatch.setattr(disk, "is_encrypted", lambda node, device: device != DISK)
    trees = [["/var/vmail", "/dev/mapper/crypt", False, []]]
    pair.alice.functions["source_mounts.describe"] = lambda machine, **_: trees
    assert "the plan was declined" in pair.run("setup").err
    first = asked.copy()
    assert all(words in " ".join(first) for words in [*typed, "fencing method"])
    asked.clear()
    assert "the plan was declined" in pair.run("setup").err
    assert asked == first


def test_conversion_that_was_only_shown_can_be_declined():
    pair = of_an_earlier_release()
    assert "was not found" in run_with(pair, "convert: yes\nmachine: misspelt").err
    assert run_with(pair, "convert: no").code == 0
    assert pair.alice.read(contents.FILE) is None
