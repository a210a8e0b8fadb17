# SPDX-License-Identifier: GPL-2.0-or-later
"""The last steps of a restore on a machine: the hold, the repair, the services and the daily test.

tests/lab/test_spare_products.py has the same with real services, and the floating addresses.
"""

from __future__ import annotations

import itertools
from types import SimpleNamespace
from unittest import mock

import pytest
from fake_machine import FakeMachine
from fake_pair import FakePair

from mailha.common import errors
from mailha.flow.clients import SmtpRefused
from mailha.node.commands import ChildResult, ChildTimedOut
from mailha.products.mail_store import OpenedFolders
from mailha.services.contents import (
    JOBS,
    MTA,
    RESTORED,
    RESTORED_SITE,
    UNREPAIRED,
    Contents,
    SiteUnit,
)
from mailha.site.inventory import units as site_units
from mailha.site.inventory.packages import BASE, MACHINE, SITE, Package
from mailha.site.inventory.units import InventoryUnit
from mailha.tasks import description
from mailha.tasks.description import Description
from mailha.tasks.restore import isolation, on_machine, record, repair, services, trial
from mailha.tasks.restore.record import RestoreRecord
from mailha.tasks.spare import proof

FILTER, IMAP, POSTFIX = "rspamd.service", "dovecot.service", "postfix.service"
ADDED_FILTER = "opendkim.service"

UP = {"ActiveState": "active", "ControlGroup": "/alive", "InvocationID": "1"}
FAILED = {"ActiveState": "failed"}
SKIPPED = {"ActiveState": "inactive", "ConditionResult": "no", "ConditionTimestamp": "today"}


def backup(ignored=(), **facts):
    listed = [SiteUnit(FILTER, "services", True), SiteUnit(IMAP, "", True)]
    listed += [SiteUnit(POSTFIX, MTA), SiteUnit("cron.service", JOBS, True)]
    guarded = dict.fromkeys([*(unit.name for unit in listed), "postfix@.service"], "mail")
    return SimpleNamespace(
        site=Contents(address="192.0.2.200", units=listed, guarded=guarded),
        facts=Description("alice", 0, [], {}, **facts),
        ignored=ignored,
        directory="/backup",
        files=FakeMachine(),
    )


@pytest.fixture
def machine():
    """states: how a unit differs from UP, or an iterator of that. started: the units, in order."""
    machine = FakeMachine()
    machine.states, machine.started, machine.hanging = {}, [], set()

    def show(name):
        state = machine.states.get(name, {})
        state = {**UP, **(state if isinstance(state, dict) else next(state))}
        return "\n".join(f"{key}={value}" for key, value in state.items())

    def systemctl(ran):
        verb, names = ran.argv[1], ran.argv[ran.argv.index("--") + 1 :] if "--" in ran.argv else []
        if verb == "start":
            machine.started += names
            if machine.hanging.intersection(names):
                raise ChildTimedOut("it hangs", command=ran.argv)
        output = "\n\n".join(map(show, names)) if verb == "show" else ""
        return ChildResult(int(verb == "start" and bool(machine.states)), output.encode(), b"")

    machine.children.answer(["systemctl"], function=systemctl)
    machine.cgroups.populated = lambda path: path == "/alive"
    return machine


def restarts():
    return ({"InvocationID": str(number)} for number in itertools.count())


@pytest.mark.parametrize(
    "state", [FAILED, {"ActiveState": "inactive"}, {"ControlGroup": "/empty"}, restarts(), SKIPPED]
)
def test_service_that_does_not_stay_up_is_not_taken_for_running(machine, state):
    machine.states[FILTER] = state
    with pytest.raises(errors.Failed, match=f"{FILTER} is not running.*--ignore {FILTER}"):
        services.require_running(machine, backup(daemons={FILTER: []}))


@pytest.mark.parametrize(
    "states",
    [
        {FILTER: SKIPPED},
        {POSTFIX: {"ActiveState": "inactive"}},
        {FILTER: itertools.chain([{"InvocationID": "0"}], itertools.repeat({}))},
    ],
)
def test_healthy_site_does_not_fail_for_a_condition_a_script_or_one_restart(machine, states):
    machine.states = states
    assert services.require_running(machine, backup()) == []


def test_ignored_service_is_only_a_warning(machine):
    machine.states[FILTER] = FAILED
    [warning] = services.require_running(machine, backup([FILTER]))
    assert warning.startswith(f"warning: {FILTER}")


def test_dead_instance_is_found_although_the_site_list_has_neither_it_nor_its_port(machine):
    saved = backup(daemons={"postfix@-.service": ["0.0.0.0:25", "127.0.0.1:587"]})
    machine.states["postfix@-.service"] = FAILED
    assert services.wait_for_ports(machine, saved) == {25: "postfix@-.service"}
    assert services.wait_for_ports(machine, saved, without=[MTA]) == {}
    with pytest.raises(errors.Failed, match="postfix@-.service is not running"):
        services.require_running(machine, saved)


@pytest.fixture
def take_over(machine, monkeypatch):
    """Return a function that runs the last steps of --pair-is-gone. They note themselves."""
    note = machine.started.append
    machine.repair_warning = ""
    machine.repair_error = None
    machine.files.make_directory(on_machine.DIRECTORY)

    def repair(machine, saved):
        note("repair")
        if machine.repair_error:
            raise machine.repair_error
        return machine.repair_warning

    monkeypatch.setattr(on_machine.repair, "repair", repair)
    monkeypatch.setattr(on_machine.repair, "is_needed", lambda *arguments: True)
    monkeypatch.setattr(on_machine.places, "exchange_steps", lambda *arguments: [])
    monkeypatch.setattr(on_machine.isolation, "hold", lambda *arguments: note("hold"))
    monkeypatch.setattr(on_machine.isolation, "allow_local_use", lambda *arguments: None)
    monkeypatch.setattr(on_machine.address, "add", lambda *arguments: note("address"))
    monkeypatch.setattr(on_machine.address, "choose", lambda *arguments: ["192.0.2.200/24"])
    restore = on_machine.MachineRestore(machine)
    restore.node.write = lambda path, text: machine.files.content.update({path: text.encode()})
    restore.node.exists, restore.node.remove = machine.files.exists, lambda *paths: None
    restore.save = lambda: None
    restore._copy_queues = lambda saved: note("queue")
    done = ["accounts", "packages", "configuration", "copy", "units"]
    machine.record = restore.record = RestoreRecord("", "", [], "", done=done, is_opening=True)
    machine.children.answer(["sync"])

    def run(saved=None):
        machine.started.clear()
        for step in restore.steps(saved or backup()):
            if not step.done():
                step.apply()

    return run


def test_folders_are_repaired_before_a_user_a_message_or_a_job_reaches_them(machine, take_over):
    take_over(backup(new_units=["fetchmail.service"]))
    isolated = ["hold", FILTER, IMAP, "repair", "hold"]
    opened = ["address", "queue", FILTER, IMAP, POSTFIX, "cron.service", "fetchmail.service"]
    assert machine.started == [*isolated, *opened]


def test_takeover_with_a_dead_service_serves_but_is_not_finished(machine, take_over):
    machine.states[FILTER] = FAILED
    with pytest.raises(errors.Failed, match="serves only in part") as caught:
        take_over()
    assert "mailha restore" not in str(caught.value)
    assert POSTFIX in machine.started and not machine.files.exists(RESTORED_SITE)
    machine.states.clear()
    take_over()
    assert machine.files.exists(RESTORED_SITE) and not {"hold", "repair"} & set(machine.started)


def test_service_that_hangs_does_not_keep_the_mta_from_starting(machine, take_over):
    machine.states[FILTER], machine.hanging = {"ActiveState": "activating"}, {FILTER}
    with pytest.raises(errors.Failed, match=f"{FILTER} is not running"):
        take_over()
    assert POSTFIX in machine.started


def test_repair_that_lacked_its_mail_server_is_repeated(machine, take_over):
    machine.states[IMAP], machine.repair_warning = FAILED, "warning: no connection"
    with pytest.raises(errors.Failed):
        take_over()
    machine.states.clear()
    take_over()
    assert machine.started[-2:] == ["repair", "cron.service"]


@pytest.mark.parametrize("is_fixed", [True, False])
def test_jobs_of_a_single_server_wait_after_a_failed_repair(machine, take_over, is_fixed):
    new_units = [ADDED_FILTER, "purge.timer"]
    jobs = ["cron.service", "purge.timer"]
    machine.repair_error = repair.Incomplete("cannot repair the mailbox of anna")
    with pytest.raises(errors.Failed, match="mailbox of anna.*--ignore repair"):
        take_over(backup(new_units=new_units))
    assert {POSTFIX, ADDED_FILTER} <= set(machine.started) and not set(jobs) & set(machine.started)
    assert held_at_boot(machine) == jobs and machine.files.exists(UNREPAIRED)
    if is_fixed:
        machine.repair_error = None
    take_over(backup([] if is_fixed else ["repair"], new_units=new_units))
    assert machine.started[-3:] == ["repair", *jobs] and machine.files.exists(RESTORED_SITE)
    assert not held_at_boot(machine) and not machine.files.exists(UNREPAIRED)


def held_at_boot(machine):
    paths = [path for path in machine.files.content if path.endswith(isolation.JOBS_DROP_IN)]
    return sorted(path.split("/")[4].removesuffix(".d") for path in paths)


def test_open_site_that_1_4_left_unfinished_is_repaired_without_a_stop(machine, take_over):
    machine.record.done += ["address", "queue", "open"]
    machine.files.content[RESTORED] = b""
    take_over()
    assert "hold" not in machine.started and "repair" in machine.started


PACKAGES = {
    "/lib/systemd/system/ssh.service": ("openssh", MACHINE),
    "/lib/systemd/system/rsyslog.service": ("rsyslog", BASE),
    "/lib/systemd/system/getmail@.timer": ("getmail", SITE),
    "/lib/systemd/system/sssd.service": ("sssd", SITE),
    "/lib/systemd/system/sssd-nss.socket": ("sssd", SITE),
    "/etc/init.d/fetchmail": ("fetchmail", SITE),
    "/etc/systemd/system/rsyslog.service": None,
    "/etc/systemd/system/by-hand.path": None,
    "/etc/systemd/system/routes.service": None,
    "/etc/systemd/system/mailha-keep-address.service": None,
}


@pytest.fixture
def installed(monkeypatch):
    """A machine with PACKAGES."""
    machine, owners = FakePair().alice, {}
    for path, package in PACKAGES.items():
        machine.write(path, "")
        machine.path(path).chmod(0o755)
        owners[path] = package and Package(package[0], package[0], "1", package[1], 0)
    database = SimpleNamespace(owner=owners.get, owners={})
    for module in (site_units, isolation):
        monkeypatch.setattr(module, "PackageDatabase", lambda machine: database)
    own = [InventoryUnit("networking.service", of_system=True)]
    monkeypatch.setattr(site_units, "find", lambda *arguments: own)
    return machine


def test_network_of_the_spare_is_not_held_for_a_script_that_the_pair_no_longer_uses(installed):
    saved = backup(units=["networking.service", "by-hand.path"])
    assert isolation.described_units(installed, saved) == {*saved.site.guarded, "by-hand.path"}


def test_description_has_each_unit_but_those_of_the_machine(installed):
    staying = [InventoryUnit("routes.service"), InventoryUnit("sssd.service")]
    found = site_units.of_site(installed, staying)
    assert found - {"sssd-nss.socket"} == {"getmail@.timer", "fetchmail.service", "by-hand.path"}


def test_service_of_a_copy_from_1_4_is_held_although_no_list_has_it(installed, monkeypatch):
    packages = {
        name: {"source": name, "kind": kind} for name, kind in filter(None, PACKAGES.values())
    }
    saved = backup(software={"packages": packages})
    saved.site = Contents(both=["sssd.service"])
    monkeypatch.setattr(isolation, "units", stopper := mock.Mock())
    installed.files.make_directory(on_machine.DIRECTORY)
    isolation.hold(installed, saved)
    drop_ins = installed.glob(f"/etc/systemd/system/*.d/{isolation.DROP_IN}")
    held = {path.split("/")[4][:-2] for path in drop_ins if "=!/\n" in installed.read(path)}
    assert held == stopper.stop.call_args[0][1] == {"getmail@.timer", "fetchmail.service"}


def test_instance_that_the_cluster_starts_is_not_taken_for_a_new_service(monkeypatch):
    running = [
        InventoryUnit(name, active=True, daemon=True)
        for name in ("postfix@-.service", "fetchmail.service")
    ]
    inventory = mock.MagicMock(units=[*running, InventoryUnit("job.service", triggered=True)])
    monkeypatch.setattr(
        description.survey, "survey_node", lambda node: mock.Mock(inventory=inventory)
    )
    monkeypatch.setattr(description.units, "of_site", lambda *arguments: set())
    monkeypatch.setattr(description, "local", mock.MagicMock())
    saved = backup()
    description._add_software(None, None, saved.site, saved.facts)
    assert saved.facts.new_units == ["fetchmail.service"]
    assert list(saved.facts.daemons) == ["postfix@-.service", "fetchmail.service"]


@pytest.mark.parametrize(
    "changes, options, continues",
    [
        ({}, "", True),
        ({"is_tested": True}, "", False),
        ({}, f"--ignore {FILTER}", True),
        ({}, "--ignore mariadb", False),
        ({"done": ["address", "open"], "is_opening": True}, "--ignore mariadb", True),
    ],
)
def test_site_with_a_test_message_is_restored_again_but_not_one_that_serves(
    changes, options, continues
):
    pair = FakePair()
    pair.alice.files.make_directory(on_machine.DIRECTORY)
    begun = RestoreRecord("/backup", "/backup", [], "today", **changes)
    record.write(pair.alice.root + on_machine.DIRECTORY, begun)
    result = pair.run(f"restore /backup --pair-is-gone --dry-run {options}")
    assert result.code == 0 and ("continues" in result.out) == continues


def deliver(machine, monkeypatch, refusal, arrives=True):
    """Run the test of the delivery with an MTA that refuses in this way."""
    subjects = {1: b"Subject: mailha-probe-of-the-pair"}

    def sendmail(ran):
        subjects.update({2: ran.stdin} if arrives else {})
        return ChildResult(0, b"", b"")

    smtp = mock.Mock(**{"deliver.side_effect": SmtpRefused(int(refusal[:3]), refusal[4:])})
    monkeypatch.setattr(trial, "SmtpClient", lambda *arguments: smtp)
    machine.children.answer(["sendmail"], function=sendmail)
    imap = mock.Mock(select=lambda folder: len(subjects), folders=list)
    imap.subject_headers = lambda numbers: subjects
    return trial.deliver(machine, imap, "192.0.2.200", "probe@example.com")


@pytest.mark.parametrize(
    "refusal",
    [
        "450 4.2.0 <probe@example.com>: Recipient address rejected: Greylisted",
        "451 4.7.1 Try again later",
        "450 4.7.25 Client host rejected: cannot find your hostname",
        "450 4.1.2 <probe@example.com>: Recipient address rejected: Domain not found",
    ],
)
def test_healthy_site_passes_although_the_isolation_makes_it_refuse(machine, monkeypatch, refusal):
    assert "arrived through sendmail" in deliver(machine, monkeypatch, refusal)
    with pytest.raises(errors.Failed, match="does not arrive"):
        deliver(machine, monkeypatch, refusal, arrives=False)


@pytest.mark.parametrize(
    "refusal",
    [
        "451 4.7.1 Service unavailable - try again later",
        "451 4.3.5 Server configuration problem",
        "550 5.1.1 User unknown",
    ],
)
def test_daily_test_does_not_bypass_a_dead_filter(machine, monkeypatch, refusal):
    with pytest.raises(errors.Failed, match=refusal):
        deliver(machine, monkeypatch, refusal)


@pytest.mark.parametrize(
    "code, stderr, reason",
    [
        (1, "mailha: warning: old\nmailha: no room;\n  add a disk\n", "no room; add a disk"),
        (-9, "mailha: warning: old\n", "the restore was killed by signal 9; try again"),
        (1, "MemoryError\n", "the restore exited with code 1; try again"),
    ],
)
def test_last_line_of_the_restore_is_not_taken_for_its_error(monkeypatch, code, stderr, reason):
    result = SimpleNamespace(returncode=code, stderr=stderr)
    monkeypatch.setattr(proof.subprocess, "run", lambda *arguments, **options: result)
    with pytest.raises(errors.Failed) as caught:
        proof.restore("copy", [])
    assert str(caught.value) == reason


def open_folders(machine, monkeypatch, opened, indexes=("/mail/anna",), ignored=()):
    """Return the remark of the restore test. opened: the number of folders of each store."""
    stores = [mock.Mock(**{"open.return_value": OpenedFolders(number, [])}) for number in opened]
    monkeypatch.setattr(repair, "_stores", lambda *arguments: stores)
    monkeypatch.setattr(repair.counters, "directories_in", lambda saved: iter(indexes))
    return trial.check_folders(machine, backup(ignored, changed=["/var/log"]))


def test_restore_test_fails_if_the_server_opens_no_folder(machine, monkeypatch):
    with pytest.raises(errors.Failed, match="has opened no folder.*--ignore folders"):
        open_folders(machine, monkeypatch, [0])
    remarks = open_folders(machine, monkeypatch, [0], ignored=["folders"])
    assert remarks == ["warning: no folder was opened"]


def test_site_without_indexes_is_no_failure_and_no_full_success(machine, monkeypatch):
    assert open_folders(machine, monkeypatch, [0], []) == ["warning: no folder was opened"]


def test_unused_instance_and_server_without_tools_pass(machine, monkeypatch):
    assert open_folders(machine, monkeypatch, [0, 3]) == ["the mail server has opened 3 folders"]
    assert open_folders(machine, monkeypatch, []) == []
