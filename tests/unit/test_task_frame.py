# SPDX-License-Identifier: GPL-2.0-or-later
"""What holds for all tasks: exit codes, the prompt, the lock, dry runs, and the journal."""

from __future__ import annotations

import argparse
import fnmatch
import json
import shlex

import pytest
from fake_pair import registry, serving_pair
from fake_pair.mail_clients import PASSWORD as IMAP_PASSWORD
from lxml import etree
from fake_pair.releases import offer_next_release
from test_task_grow import PLACE, G, with_larger_local_disks
from test_task_replace import with_new_machine, with_used_disk
from test_task_restore import half_restored, with_data
from test_task_setup import PASSWORD, SETUP, two_machines, without_scheduler  # noqa: F401
from test_task_setup_running import of_an_earlier_release, with_new_services, without_relay
from test_task_setup_undo import finished_pair
from test_task_takeover import network  # noqa: F401
from test_task_update import offering

from mailha.cli import main
from mailha.console import questions
from mailha.pair.node import LOG
from mailha.pair.paths import DIRECTORY, KEY, KNOWN_HOSTS
from mailha.pair.ssh import task_key
from mailha.peering.peers import AUTHORIZED_KEYS
from mailha.site.hardware.devices import BMC_PASSWORD
from mailha.site.records import history, properties, spare
from mailha.tasks import description, unit
from mailha.tasks.drill import failover
from mailha.tasks.setup import change
from mailha.tasks.spare import copies, receiving

ADD = f"grow {PLACE} +20G"
DRILL = "drill --switchover --account anna@example.com"
JOIN = "setup --join 'ssh-ed25519 AAAA mailha-setup'"
NEW_TIMEOUT = "5\n7\n"
USED_DISK = "replace bob --disk /dev/sdb --disk data1"

LOGIN = [KNOWN_HOSTS, f"{KEY}*"]
SETUP_MEMORY = [f"{DIRECTORY}/answers"]


@pytest.fixture(autouse=True)
def terminal(monkeypatch):
    monkeypatch.setattr("getpass.getpass", lambda prompt: IMAP_PASSWORD)
    monkeypatch.setattr("os.isatty", lambda descriptor: True)


@pytest.fixture(autouse=True)
def log_level():
    """Restore the level after --debug."""
    level = LOG.level
    yield
    LOG.setLevel(level)


def state(pair, ignored=()):
    """Return the cluster, and the files, units, disks and packages of both machines."""
    cluster, ignored = pair.cluster, [*LOGIN, unit.LOCK, "/run/mailha-setup-lock/*", *ignored]
    parts = {
        "configuration": etree.tostring(cluster.cib.find("configuration")),
        "cluster": repr((cluster.active, cluster.attributes, cluster.lost, pair.applied)),
    }
    for name, machine in pair.machines.items():
        for file in machine.path("/").rglob("*"):
            path = str(file).removeprefix(machine.root)
            if file.is_file() and not any(fnmatch.fnmatch(path, glob) for glob in ignored):
                parts[name, path] = file.read_bytes(), file.stat().st_mode
        for service in machine.systemd.installed.values():
            if service.active == "active" or service.properties.get("enabled") == "enabled":
                parts[name, service.name] = service.active, service.properties.get("enabled")
        parts[name, "disks"] = repr([disk.medium for disk in machine.disks.values()])
        parts[name, "rest"] = repr((machine.apt.installed, machine.boots, machine.alerts))
    return parts


def execute(machine, line):
    """Run a second command while pair.run() is waiting."""
    return machine.execute("mailha", *shlex.split(line), stdin=f"{IMAP_PASSWORD}\n")


def answering(text, make=serving_pair):
    def with_answers():
        pair = make()
        pair.alice.write("/root/answers", text, 0o600)
        return pair

    return with_answers


def with_update():
    return offering("postfix")


def bob_is_off():
    pair = serving_pair()
    pair.bob.power_off()
    return pair


def bob_is_out():
    pair = serving_pair()
    take_out_bob(pair)
    return pair


def bob_is_new():
    return with_new_machine(serving_pair())


def with_own_password_script():
    pair = two_machines()
    pair.alice.write(BMC_PASSWORD, "#!/bin/sh\ncat /root/bmc\n", 0o750)
    return pair


def with_disk_to_erase():
    pair = two_machines("erase: /dev/mapper/san0\n")
    pair.disk.format("archive")
    (pair.disk.files / "invoices").write_text("2023")
    return pair


def with_unfinished_password():
    pair = serving_pair()
    pair.alice.write(change.RECORD, f'{{"passwords": ["{BMC_PASSWORD}"]}}')
    with pair.nodes() as nodes:
        for node in nodes:
            change.devices.write_password(node, f"{BMC_PASSWORD}.next", "earlier")
    return pair


def take_out_bob(pair):
    pair.alice.execute("crm_attribute", "--node", "bob", "--name", "standby", "--update", "on")


def switch_over(pair):
    assert execute(pair.bob, "switchover --yes --ignore site-service").code == 0


def with_spare():
    pair, values = serving_pair(), {"host": "carol", "port": "22", "interval": "15", "since": "1"}
    with pair.alice.process():
        properties.update(pair.alice, spare.PROPERTY_SET, **values)
    return pair


COPY, FREE = "2027-01-03-101500", "203.0.113.7"


def as_spare(**record):
    pair, facts = two_machines(), {"format": 1, "node": "", "time": 1, "paths": [], "points": {}}
    pair.alice.write(receiving.PAIR, json.dumps({"addresses": ["192.0.2.200"], **record}))
    pair.alice.write(f"{copies.DIRECTORY}/{COPY}{description.FILE}", json.dumps(facts))
    configuration = serving_pair().alice.execute("cibadmin", "--query").stdout
    pair.alice.write(f"{copies.DIRECTORY}/{COPY}{description.CIB}", configuration)
    return pair


def as_released_spare():
    return as_spare(is_released=True)


# Dry runs and refusals

DRY_RUNS = [
    (serving_pair, "switchover bob --yes --ignore config-sync --server dovecot", ""),
    (serving_pair, "maintenance on --yes --ignore config-sync", ""),
    (bob_is_out, "maintenance off", ""),
    (with_update, "update --yes --ignore config-sync", ""),
    (with_larger_local_disks, f"{ADD} --yes", ""),
    (bob_is_off, "takeover --yes --accept-data-loss --ignore counters", ""),
    (bob_is_new, "replace bob --yes --bmc 192.0.2.125 --plug ''", ""),
    (with_used_disk, USED_DISK, ""),
    (serving_pair, "backup --stop --yes --no-dump mariadb --server dovecot -- true", ""),
    (lambda: offer_next_release(serving_pair()), "update --release", ""),
    (with_data, "restore /backup --yes --ignore mariadb --server dovecot", ""),
    (half_restored, "restore --undo", ""),
    (two_machines, "restore /backup --pair-is-gone --address 192.0.2.201", ""),
    (with_spare, "spare --interval 30", ""),
    (with_spare, "spare --copy", ""),
    (with_spare, "spare --undo --yes", ""),
    (as_released_spare, "spare --undo --yes", ""),
    (as_spare, "spare --prove", ""),
    (as_spare, f"spare --pair-is-gone --from {COPY} --address {FREE} --ignore pair-serves", ""),
    (serving_pair, JOIN, ""),
    (serving_pair, "setup --load-ports --debug", ""),
    (serving_pair, "setup --change --yes", NEW_TIMEOUT),
    (finished_pair, "setup --undo --yes", ""),
    (two_machines, SETUP, ""),
    (with_own_password_script, SETUP, ""),
    (with_disk_to_erase, SETUP, ""),
    (answering("bmc-password: rotated"), SETUP, ""),
    (answering("bmc-password: rotated", with_unfinished_password), SETUP, ""),
    (answering("alert-to: new@example.net", without_relay), SETUP, ""),
    (answering("alert-relay: other.example.net"), SETUP, ""),
    (answering("service.unbound.service: both", with_new_services), SETUP, ""),
    (answering("convert: yes", of_an_earlier_release), SETUP, ""),
]


@pytest.mark.parametrize("make, line, typed", DRY_RUNS)
def test_dry_run_changes_nothing(make, line, typed):
    pair = make()
    before = state(pair)
    result = pair.run(line.replace(" ", " --dry-run ", 1), stdin=typed)
    assert result.code == 0, result.err
    assert state(pair) == before and not pair.alice.journal
    assert not pair.cluster.online or not pair.alice.files.exists(KEY)


def test_each_option_has_a_dry_run_or_refuses_it():
    pair = serving_pair()
    before = state(pair)
    for name, parser in main.all_parsers().items():
        options = {
            action.option_strings[-1]: action
            for action in parser.arguments
            if action.option_strings
        }
        if not options.pop("--dry-run", None):
            continue
        lines = [line for _, line, _ in DRY_RUNS if line.startswith(name)]
        for option, action in options.items():
            if action.help == argparse.SUPPRESS:
                assert "cannot be combined" in pair.run(f"{lines[0]} --dry-run {option}").err
            else:
                assert option in ["--help", *" ".join(lines).split()], f"add {name} {option}"
    assert state(pair) == before


@pytest.mark.parametrize(
    "make, line, typed",
    [
        (bob_is_off, "switchover --yes", ""),
        (bob_is_off, "maintenance on --yes", ""),
        (bob_is_off, "update --yes", ""),
        (bob_is_off, f"{DRILL} --yes", ""),
        (bob_is_off, "setup --undo --yes", ""),
        (serving_pair, "grow --yes", ""),
        (serving_pair, "takeover --yes", ""),
        (serving_pair, "replace bob --yes", ""),
        (serving_pair, "accept-version nothing", ""),
        (serving_pair, "witness mail alice=203.0.113.11", ""),
        (serving_pair, f"{JOIN} --undo", ""),
        (without_relay, "schedule daily 03:00", ""),
        (answering("alert-to: new@example.net\naddress: 203.0.113.12", without_relay), SETUP, ""),
        (serving_pair, "switchover", "n\n"),
        (serving_pair, "backup --stop -- true", "n\n"),
        (serving_pair, DRILL, "n\n"),
        (serving_pair, "setup --change", f"{NEW_TIMEOUT}n\n"),
        (finished_pair, "setup --undo", "n\n"),
        (with_update, "update", "n\n"),
        (with_larger_local_disks, ADD, "n\n"),
        (with_used_disk, USED_DISK, "/dev/sdb\nn\n"),
    ],
)
def test_refused_task_changes_nothing(make, line, typed):
    pair = make()
    before = state(pair, SETUP_MEMORY)
    result = pair.run(line, stdin=typed)
    assert result.code != 0 and (not typed or "nothing was" in result.err), result
    assert state(pair, SETUP_MEMORY) == before


# A second task


def begin(machine, line):
    """Start a task, which does its work when the next command sleeps."""
    with machine.process():
        unit.start(machine, line.split())
    machine.pair.cluster.attributes[unit.TASK, machine.name] = line.split()[0]


@pytest.mark.parametrize("node", ["alice", "bob"])
@pytest.mark.parametrize(
    "running, typed",
    [
        ("maintenance on bob", "maintenance on alice --yes"),
        ("maintenance on bob", "maintenance on --yes"),
        ("maintenance on bob", "maintenance off --yes"),
        ("switchover bob", "switchover alice --yes"),
        ("switchover bob", "switchover bob --dry-run"),
        (ADD, f"grow {PLACE} +30G --yes"),
        (ADD, "grow --yes"),
        ("replace bob", "replace alice --yes"),
        ("replace bob --disk=/dev/sdb", "replace bob --disk /dev/sdc --yes"),
        ("setup", "setup --undo --yes"),
        ("setup", "setup --change"),
        ("setup --undo", "setup"),
        ("update", f"{DRILL} --yes"),
        ("update", "backup --stop --yes -- true"),
        ("schedule", "takeover --yes"),
    ],
)
def test_another_task_is_not_reported_as_done(running, typed, node):
    pair = serving_pair()
    begin(pair.machines[node], running)
    before = state(pair, [history.BACKUP])
    result = execute(pair.alice, typed)
    assert result.code != 0 and "' is running on" in result.stderr
    for name in pair.machines:  # both nodes record a refused backup
        pair.cluster.attributes.pop((history.ATTRIBUTE, name), None)
    assert state(pair, [history.BACKUP, history.SHARED]) == before


@pytest.mark.parametrize(
    "running, typed",
    [
        ("switchover bob --ignore=config-sync", "switchover"),
        ("switchover bob", "switchover BOB"),
        ("maintenance on alice", "maintenance on"),
        (ADD, f"grow +20480M {PLACE}/"),
    ],
)
def test_same_task_is_followed(running, typed):
    pair = with_larger_local_disks()
    begin(pair.alice, running)
    result = pair.run(typed)
    assert result.code == 0 and "is already running" in result.out, result.err


def test_answers_are_applied_after_a_running_change():
    pair = answering("node-timeout: 7")()
    begin(pair.alice, "setup")
    assert pair.run(SETUP).code == 0 and "SetNodeTimeout" in pair.applied


def test_result_of_the_next_task_is_not_reported():
    pair = serving_pair()
    pair.cluster.broken[pair.site.server[-1].name, "bob"] = "the certificate is missing"
    begin(pair.alice, "switchover bob")

    def begin_next():
        if pair.alice.is_active(unit.UNIT):
            pair.clock.after(unit.POLL / 2, begin_next)
        else:
            begin(pair.alice, "maintenance off")

    begin_next()
    assert pair.run("switchover bob").code == 1 and "journalctl" in pair.result.err
    assert "the certificate is missing" in "".join(pair.alice.journal)


def test_switchover_fails_if_the_mail_has_returned_before_its_end():
    pair = serving_pair()
    pair.at_moment = lambda kind, text: text.startswith("after SwitchOver") and take_out_bob(pair)
    assert pair.run("switchover --yes").code == 1 and "was undone" in pair.result.err


def test_no_task_begins_during_a_drill():
    pair, refusals = serving_pair(), []
    for machine in (pair.alice, pair.bob):
        machine.children.answer(["journalctl"])
        machine.children.answer(failover.QUERY_OPERATION_HISTORY, stdout=b"<xpath-query/>")
        pair.in_background(
            machine, lambda on=machine: refusals.append(execute(on, "switchover --yes"))
        )
    assert pair.run(DRILL, stdin="y\n").code == 0, pair.result
    assert ["'mailha drill' is running" in result.stderr for result in refusals] == [True, True]
    switch_over(pair)


# The prompt

PROMPTS = {
    "switchover": (serving_pair, ""),
    "maintenance on bob": (serving_pair, ""),
    "maintenance off": (bob_is_out, ""),
    "update": (with_update, ""),
    ADD: (with_larger_local_disks, ""),
    "grow": (with_larger_local_disks, ""),
    "takeover": (bob_is_off, ""),
    "replace bob": (bob_is_new, ""),
    USED_DISK: (with_used_disk, "/dev/sdb\n"),
    "setup": (with_new_services, "\n" * 5),
    "setup --change": (serving_pair, NEW_TIMEOUT),
    "setup --undo": (finished_pair, ""),
    DRILL: (serving_pair, ""),
    "backup --stop -- true": (serving_pair, ""),
}


def confirm_after(event, line, monkeypatch, ignored=()):
    """Run event(pair) while the prompt waits. Return the result, and the states around the yes."""
    make, typed = PROMPTS[line]
    pair, states = make(), []
    ignored = [*ignored, task_key() + "*", AUTHORIZED_KEYS]  # setup is logged in at its prompt

    def answer(prompt, remedy):
        event(pair)
        states.append(state(pair, ignored))
        return True

    monkeypatch.setattr(questions, "ask_yes_no", answer)
    result = pair.alice.execute("mailha", *line.split(), stdin=typed)
    assert len(states) == 1, result
    return result, states[0], state(pair, ignored)


def enlarge_disk_of_bob(pair):
    pair.bob.disks["/dev/pv-data0"].medium.size = 200 * G


def write_to_used_disk(pair):
    medium = pair.bob.disks["/dev/sdb"].medium
    medium.format("new")
    (medium.files / "invoices").write_text("2024")


def add_foreign_resource(pair):
    agent = {"class": "ocf", "provider": "heartbeat", "type": "apache"}
    etree.SubElement(pair.cluster.cib.find("configuration/resources"), "primitive", agent, id="web")


def offer_another_package(pair):
    pair.bob.apt.installed["pacemaker"], pair.bob.apt.offered["pacemaker"] = "1", "2"


@pytest.mark.parametrize(
    "line, event, reason",
    [
        ("switchover", take_out_bob, "bob is out of service"),
        ("switchover", switch_over, "switch over to alice"),
        ("maintenance on bob", switch_over, "switch over to alice"),
        ("maintenance off", lambda pair: pair.bob.power_off(), "bob is not online"),
        ("update", take_out_bob, "bob is out of service"),
        ("update", switch_over, "bob is the active node"),
        ("update", offer_another_package, "bob gets pacemaker"),
        ("grow", enlarge_disk_of_bob, "the plan is different"),
        ("takeover", lambda pair: pair.bob.power_on(), "bob is online"),
        ("replace bob", with_new_machine, "has the host key"),
        (USED_DISK, write_to_used_disk, "is erased"),
        ("setup", switch_over, "bob is the active node"),
        ("setup --change", switch_over, "bob is the active node"),
        ("setup --undo", switch_over, "bob is the active node"),
        ("setup --undo", add_foreign_resource, "cannot run 'web'"),
        (DRILL, switch_over, "from bob to alice"),
        (DRILL, take_out_bob, "might not recover"),
        ("backup --stop -- true", switch_over, "this node is the standby"),
    ],
)
@pytest.mark.all
def test_checks_do_not_go_stale_at_the_prompt(line, event, reason, monkeypatch):
    ignored = [*SETUP_MEMORY, unit.RECORD, unit.LOG]
    result, before, after = confirm_after(event, line, monkeypatch, ignored)
    assert result.code != 0 and reason in result.stderr, result.stderr
    assert after == before


@pytest.mark.parametrize(
    "line", [line for line in PROMPTS if not line.startswith(("drill", "backup"))]
)
@pytest.mark.all
def test_long_wait_at_the_prompt_is_no_reason_to_refuse(line, monkeypatch):
    result, _, _ = confirm_after(lambda pair: pair.clock.sleep(7200), line, monkeypatch)
    assert result.code == 0, result.stderr


@pytest.mark.parametrize("line", PROMPTS)
@pytest.mark.all
def test_late_answer_leaves_the_record_of_the_running_task(line, monkeypatch):
    result, before, after = confirm_after(
        lambda pair: begin(pair.alice, "schedule"), line, monkeypatch, SETUP_MEMORY
    )
    assert result.code != 0 and "'mailha schedule' is running" in result.stderr
    assert after == before


def test_unit_makes_no_switchover_that_the_plan_did_not_show():
    pair = serving_pair()
    pair.in_background(
        pair.bob, lambda: (pair.cluster.leave(pair.alice), pair.cluster.join(pair.alice))
    )
    assert "the plan is different" in pair.run("maintenance on bob --yes").err
    assert not pair.applied


def test_checks_run_once_without_a_prompt(monkeypatch):
    calls = []
    monkeypatch.setattr("mailha.tasks.roles.objection", lambda *arguments: calls.append(arguments))
    assert serving_pair().run("switchover --yes").code == 0 and len(calls) == 1


# The journal


def test_journal_has_each_step_once_and_the_result():
    pair = serving_pair()
    pair.run("switchover --yes")
    assert pair.alice.journal.count("alice: switch over to bob") == 1
    assert "'mailha switchover bob' is done" in pair.alice.journal


@pytest.mark.parametrize(
    "make, line",
    [
        (serving_pair, "switchover --yes"),
        (with_larger_local_disks, "grow --yes"),
        (two_machines, f"{SETUP} --debug"),
    ],
)
def test_traceback_reaches_the_journal(make, line, monkeypatch):
    def faulty_code(kind, text):
        pair.at_moment = lambda kind, text: None
        raise ValueError(PASSWORD if "setup" in line else "a bug")

    monkeypatch.delitem(registry.REPLACEMENTS, "mailha.agent.internal_error.location_of")
    pair = make()
    pair.at_moment = faulty_code
    result = pair.run(line)
    journal = "\n".join(pair.alice.journal)
    assert result.code == 1 and "in faulty_code" in journal and PASSWORD not in journal
    assert ("in faulty_code" in result.err) == ("--debug" in line)


@pytest.mark.parametrize(
    "answer",
    [
        "",
        "alert-webhook: https://example.net/s3cret",
        "alert-webhook: s3cret",
        "s3cret",
        "s3cret: x",
        "load: s3cret",
    ],
)
@pytest.mark.all
def test_journal_has_no_password_and_no_wrong_answer(answer):
    pair = two_machines(f"reset.alice: no\n{answer}\n")
    pair.run(SETUP)
    journal = "\n".join(pair.alice.journal + pair.bob.journal)
    assert journal
    for secret in (PASSWORD, "s3cret", "secret", "relay.example.net", "probe@example.com"):
        assert secret not in journal
