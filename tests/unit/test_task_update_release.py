# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha update --release` on the fake pair."""

from __future__ import annotations

import os
import time

import pytest
from fake_pair import drbd, interrupted, serving_pair
from fake_pair.interruptions import kill
from fake_pair.releases import NEW_UNIT, offer_next_release

from mailha.check.needs.facts import NeedsFacts
from mailha.check.needs.interfaces import ABSENT, UP, InterfaceFacts
from mailha.cluster.update_labels import KNOWN_USERS, RELEASE_PIN
from mailha.node import space
from mailha.node.commands import ChildResult
from mailha.pair.node import shell
from mailha.products.mariadb import data_directory
from mailha.services import contents
from mailha.site.inventory import inventory, units
from mailha.site.records import watch_settings
from mailha.tasks.preflight import INTERPRETER
from mailha.tasks.update import release_checks, release_dump
from mailha.tasks.update.release_checks import LIST_MIGRATIONS
from mailha.tasks.update.steps import pause_file

pytestmark = pytest.mark.all

UPGRADE = "update --release --yes"


def offering(group="dovecot"):
    return offer_next_release(serving_pair(group))


def run(pair, on, code, line=UPGRADE):
    result = pair.run(line, on=on)
    assert result.code == code, result.out + result.err
    return " ".join((result.out + result.err).split())


def half_upgraded():
    pair = offering()
    run(pair, "alice", 0)
    return pair


def assert_upgraded(pair):
    assert pair.cluster.active == "bob" and not pair.cluster.standby
    assert not [name for name in pair.cluster.constraints if name.startswith(RELEASE_PIN)]
    for machine in (pair.alice, pair.bob):
        assert machine.apt.installed == machine.apt.offered and machine.boots == 1
        assert machine.apt.roles["mariadb-server"] == "out of service"
        assert machine.read(pause_file(pair.site.sync)) is None
        assert NEW_UNIT in contents.parse(machine.read(contents.FILE)).guarded
        assert machine.soft_bounce == "no" and machine.read(KNOWN_USERS) is None
    assert pair.bob.conversions == {"mariadb", "roundcube"} and not pair.alice.conversions
    assert pair.bob.apt.roles["roundcube-core"] == "active"
    assert not pair.alice.is_active(NEW_UNIT) and pair.alice.read(release_dump.FILE) == "dump"


def test_interrupted_first_stage_is_continued_and_never_switches_over():
    for pair in interrupted(offering, UPGRADE, codes=(0, 1)):
        assert "update --release' on bob" in " ".join((pair.result.out + pair.result.err).split())
        assert pair.cluster.active == "alice" and not pair.cluster.standby
        assert pair.bob.apt.installed == pair.bob.apt.offered and pair.bob.boots == 1
        assert not pair.alice.apt.roles and not pair.bob.is_active(NEW_UNIT)


def test_interrupted_second_stage_is_continued():
    for pair in interrupted(half_upgraded, UPGRADE, on="bob", codes=(0, 1)):
        assert_upgraded(pair)


def test_task_that_dies_while_the_site_is_stopped_is_continued():
    pair = half_upgraded()
    pair.at_moment = lambda kind, text: "journalctl" in text and kill(pair)
    run(pair, "bob", 1)
    assert pair.cluster.active == ""
    pair.at_moment = lambda kind, text: None
    run(pair, "bob", 0)
    assert_upgraded(pair)


def test_upgraded_standby_gets_the_data_neither_by_a_failover_nor_by_another_task():
    pair = half_upgraded()
    for line in ("switchover --yes", "update --yes"):
        assert "mailha update --release" in run(pair, "alice", 1, line)
    pair.alice.power_off()
    assert pair.cluster.active == ""
    assert "If the old node restarts" in run(pair, "bob", 4, "status")


def test_upgrade_continues_although_new_tools_cannot_reach_the_old_pacemaker(monkeypatch):
    """Seen from Pacemaker 3.0.0 to 3.0.1, between the installation and the reboot."""
    pair = offering()
    bob = pair.bob

    def update_tools(kind, text):
        is_mixed = bob.apt.installed == bob.apt.offered and not bob.boots
        bob.missing_programs = {"cibadmin", "crm_mon", "attrd_updater"} if is_mixed else set()

    pair.at_moment = update_tools
    bob.functions["release_checks.with_new_units"] = release_checks.with_new_units
    monkeypatch.setattr(release_checks, "PackageDatabase", lambda machine: None)
    monkeypatch.setattr(units, "find", lambda *arguments: [])
    monkeypatch.setattr(inventory, "collect", lambda *arguments, **choices: inventory.Inventory())
    run(pair, "alice", 0)
    assert bob.boots == 1


def test_directory_of_mariadb_is_named_before_the_standby_gets_another_default():
    pair = offering()
    for machine in (pair.alice, pair.bob):
        listed = contents.parse(machine.read(contents.FILE))
        mounts = {**listed.mounts, "/var/lib/mysql": "/var/lib/mailha-disk/var/lib/mysql"}
        machine.write(contents.FILE, listed._replace(mounts=mounts).to_json())
    pair.alice.write("/etc/mysql/conf.d/mysql.cnf", "")
    pair.alice.children.answer(["my_print_defaults"])
    run(pair, "alice", 0)
    assert "datadir = /var/lib/mysql\n" in pair.alice.read(data_directory.SETTING_FILE)
    assert pair.applied.index("PinDataDirectory") < pair.applied.index("FinishSync")


def test_killed_mariadb_is_recovered_by_its_old_release():
    pair = half_upgraded()
    pair.alice.stops_cleanly = False
    assert "did not shut down cleanly" in run(pair, "bob", 1)
    assert pair.cluster.active == "alice"
    pair.alice.stops_cleanly = True
    run(pair, "bob", 0)
    assert_upgraded(pair)


@pytest.mark.parametrize("size, text", [(900, "would fill the disk"), (5, "Lost connection")])
def test_failed_dump_leaves_no_file_and_does_not_move_the_site(monkeypatch, size, text):
    def dump(ran):
        assert "--fsize=900" in ran.argv
        pair.alice.write(ran.environment["file"].removeprefix(pair.alice.root), "x" * size)
        return ChildResult(2, stderr=b"Lost connection")

    def measure(machine, directories, *arguments):
        if directories == [release_dump.DIRECTORY]:
            return [space.Space("/", 0, 1000, 0, 0, 0)]
        return measure_others(machine, directories, *arguments)

    pair = half_upgraded()
    pair.alice.children.answer(["prlimit"], function=dump)
    measure_others = space.measure
    monkeypatch.setattr(space, "measure", measure)
    assert text in run(pair, "bob", 1) and pair.cluster.active == "alice"
    assert pair.alice.files.names(release_dump.DIRECTORY) == []


def test_failed_start_does_not_return_to_the_old_release():
    pair = half_upgraded()
    pair.cluster.broken["dovecot_imapd", "bob"] = "no user is found"
    output = run(pair, "bob", 1)
    assert "no user is found" in output and "Mail is down" in output
    assert pair.cluster.active == ""
    pair.cluster.broken.clear()
    run(pair, "bob", 0)
    assert_upgraded(pair)


@pytest.mark.parametrize(
    "function, answer, text",
    [
        ("messages.count", {"bert": 9}, "does not find anna"),
        ("messages.count", {"anna": 0}, "does not find most messages"),
        ("delivery.refused", ["anna@example.com"], "does not find anna@example.com"),
    ],
)
def test_soft_bounce_stays_until_the_users_are_found(function, answer, text):
    pair = half_upgraded()
    correct = dict(pair.bob.functions)
    pair.bob.functions[function] = lambda machine, **arguments: answer
    assert text in run(pair, "bob", 1)
    assert pair.bob.soft_bounce == "yes" and not pair.alice.apt.roles
    pair.bob.functions = correct
    run(pair, "bob", 0)
    assert_upgraded(pair)


@pytest.mark.parametrize(
    "function, answer, text",
    [
        ("messages.count", {}, "Dovecot cannot list its users"),
        ("messages.count", {"root": 0}, "the users that Dovecot lists have no messages"),
        ("delivery.recipients", [], "no recipient is compared"),
    ],
)
def test_comparison_without_input_is_reported_before_and_at_the_end(function, answer, text):
    pair = half_upgraded()
    assert "is compared" not in run(pair, "bob", 0, "update --release --dry-run")
    pair.alice.functions[function] = lambda machine, **arguments: answer
    command = "update --release --yes --ignore users-not-compared"
    assert text in run(pair, "bob", 0, command.replace("--yes", "--dry-run"))
    pair.alice.functions["kernel_modules.boot_problems"] = lambda machine: {"no drbd": "install it"}
    assert text in run(pair, "bob", 1, command)
    pair.alice.functions["kernel_modules.boot_problems"] = lambda machine: {}
    output = run(pair, "bob", 0, command)
    assert text in output.rpartition("allow the site to run on both nodes")[2]


@pytest.mark.parametrize("function, answer", [("messages.count", {}), ("delivery.recipients", [])])
def test_way_back_does_not_end_while_lost_users_would_go_unnoticed(function, answer):
    pair = half_upgraded()
    correct = dict(pair.alice.functions)
    pair.alice.functions[function] = lambda machine, **arguments: answer
    assert "--ignore users-not-compared" in run(pair, "bob", 1)
    assert pair.cluster.places(pair.site.server[-1].name) == ["alice"]
    pair.alice.functions = correct
    run(pair, "bob", 0)
    assert_upgraded(pair)


def test_soft_bounce_stays_until_a_message_arrives():
    pair = half_upgraded()
    pair.bob.mail_fault = "451 try later"
    assert "no test message arrives" in run(pair, "bob", 1) and pair.bob.soft_bounce == "yes"


def test_administrators_own_soft_bounce_is_kept():
    pair = half_upgraded()
    pair.alice.soft_bounce = pair.bob.soft_bounce = "yes"
    run(pair, "bob", 0)
    assert pair.bob.soft_bounce == "yes"


def test_user_added_during_the_upgrade_is_not_lost():
    pair, path = half_upgraded(), "/etc/redis/users"
    for machine, code in (pair.alice, 1), (pair.bob, 0):
        machine.write(path, "carl")
        os.utime(machine.path(path), (time.time() + 60,) * 2)
        assert (f"{path} changed on alice" in run(pair, "bob", code)) == bool(code)


@pytest.mark.parametrize("file, code", [("/etc/nginx/nginx.conf", 1), ("/var/vmail/key.pem", 0)])
def test_syntax_error_stops_the_switchover_unless_the_file_is_on_the_mail_disk(file, code):
    pair = half_upgraded()
    listed = contents.parse(pair.bob.read(contents.FILE))
    unit = pair.bob.add_unit("web.service")
    unit.properties["commands"] = [["nginx"]]
    nginx = contents.SiteUnit(unit.name, contents.SERVICES)
    pair.bob.write(contents.FILE, listed._replace(units=[*listed.units, nginx]).to_json())
    pair.bob.children.answer(["nginx"], code=1, stderr=f"[emerg] in {file}".encode())
    assert file in run(pair, "bob", code, "update --release --dry-run")


def test_schema_change_of_another_package_is_named():
    pair, script = half_upgraded(), "/usr/share/dbconfig-common/data/sympa/upgrade/mysql/6.3"
    pair.bob.children.answer(list(LIST_MIGRATIONS), stdout=script.encode())
    assert script in run(pair, "bob", 0, "update --release --dry-run")


def test_node_is_not_rebooted_into_a_kernel_without_its_modules():
    pair = offering()
    pair.bob.functions["kernel_modules.boot_problems"] = lambda machine: {"no drbd": "install it"}
    assert "no drbd" in run(pair, "alice", 1) and pair.bob.boots == 0


def test_renamed_interface_stops_the_switchover():
    pair = half_upgraded()
    for machine, name, state in (pair.alice, "eth0", UP), (pair.bob, "eno1", ABSENT):
        interface = InterfaceFacts(pair.site.ip, "eth0", [name], state)
        machine.facts["needs"] = NeedsFacts({"dovecot_ip": interface})
    assert "on eno1, not on eth0" in run(pair, "bob", 1) and pair.cluster.active == "alice"


def assert_refused(pair, text, on="alice"):
    assert text in run(pair, on, 1) and not pair.applied


@pytest.mark.parametrize(
    "package, installed, offered, text",
    [
        ("base-files", "12.4", "12.4", "on bob offer Debian 12, not Debian 13"),
        ("base-files", "12.4", "14", "offer Debian 14, not Debian 13"),
        ("base-files", "12ubuntu4", "13ubuntu10", "do-release-upgrade"),
        ("slapd", "2.5.13", "2.6.10", "slapd's package must convert"),
        ("mailha", "1.2.0", "1.3.0", "different versions of mailha"),
        ("postgresql-15", "15.8", None, "would remove or keep back postgresql-15"),
        ("pacemaker", "2.1.5", None, "would remove or keep back pacemaker"),
    ],
)
def test_unsafe_offer_is_refused(package, installed, offered, text):
    pair = offering()
    for versions, version in (pair.bob.apt.installed, installed), (pair.bob.apt.offered, offered):
        versions[package] = version
        if version is None:
            del versions[package]
    assert_refused(pair, text)


def half_upgraded_with_drbd():
    pair = offer_next_release(serving_pair(mirror="mail"))
    assert "only one copy of new mail" in run(pair, "alice", 0)
    return pair


def test_pair_with_drbd_is_upgraded_and_ends_with_two_copies():
    pair = half_upgraded_with_drbd()

    def outdate(kind, text):
        if text == "before Reboot on alice":
            pair.alice.drbd.disk = "Inconsistent"

    pair.at_moment = outdate
    run(pair, "bob", 0)
    assert_upgraded(pair)
    assert "WaitForResync" in pair.applied and pair.alice.drbd.disk == "UpToDate"


def disconnect(machine):
    machine.drbd.is_up = False


@pytest.mark.parametrize(
    "step, fault, reason, active",
    [
        ("LeaveOldRelease", disconnect, "not both up to date", "alice"),
        ("TakeOut", drbd.detach, "alice must stay in service", "bob"),
    ],
)
def test_bad_copy_on_the_upgraded_node_does_not_stop_the_mail(step, fault, reason, active):
    pair = half_upgraded_with_drbd()
    pair.at_moment = lambda kind, text: text == f"before {step} on bob" and fault(pair.bob)
    assert reason in run(pair, "bob", 1)
    assert pair.cluster.active == active and not pair.cluster.standby


def test_make_install_is_accepted_and_a_virtual_environment_is_not():
    pair = offering()
    for machine in (pair.alice, pair.bob):
        del machine.apt.installed["mailha"], machine.apt.offered["mailha"]
        machine.children.answer(shell(INTERPRETER), stdout=b"/usr/bin/python3 -I\n")
    assert pair.run("update --release --dry-run").code == 0, pair.result
    pair.bob.children.answer(shell(INTERPRETER), stdout=b"/opt/mailha/bin/python3\n")
    assert_refused(pair, "virtual environment")


def test_unsuitable_pair_is_refused():
    assert_refused(offering("bluemind"), "BlueMind needs its own")
    pair = offering()
    assert_refused(pair, "run 'mailha update --release' on alice", on="bob")
    pair.alice.write(watch_settings.FILE, "", watch_settings.MODE)
    assert_refused(pair, "set test-mailbox")
    pair.bob.missing_programs.add("apt-get")
    assert_refused(pair, "neither dnf nor zypper")
