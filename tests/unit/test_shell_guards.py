# SPDX-License-Identifier: GPL-2.0-or-later
"""The guards in shell scripts, tested by running the scripts. The fake pair only imitates them."""

from __future__ import annotations

import os
import subprocess

import pytest

from mailha.pair import keys, node
from mailha.products import dumps
from mailha.products.postfix.agent import DEFAULT_QUEUE
from mailha.site.hardware import devices
from mailha.steps import address_unit, apt, disk, watchdog
from mailha.tasks.setup import move
from mailha.tasks.setup.steps import postfix, rehearsal, sbd, single, transfer
from mailha.tasks.update import installing

RECORDED = "act apt-mark dpkg edit mount postsuper rsync sbd sync systemctl umount".split()
"""These programs only record their calls."""


class Shell:
    """Runs scripts in a temporary directory. calls: the recorded commands of the last one."""

    def __init__(self, top):
        self.top = top
        for name in RECORDED:
            self.program(name, "")

    def write(self, name, text=""):
        path = self.top / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def program(self, name, text):
        record = f'echo {name} "$@" >>"{self.top}/calls"'
        self.write(f"bin/{name}", f"#!/bin/sh\n{record}\n{text}\n").chmod(0o755)

    def run(self, script, *arguments, as_file=False, **variables):
        """Return the exit code. as_file: the product runs this script without -e."""
        calls = self.write("calls")
        command = ["sh", self.write("script", script)] if as_file else node.shell(script)
        result = subprocess.run(
            [*command, *arguments],
            cwd=self.top,
            env={"PATH": f"{self.top}/bin:{os.environ['PATH']}", **variables},
            input="",
            capture_output=True,
            text=True,
            timeout=120,
        )
        self.out, self.err = result.stdout, result.stderr
        self.calls = calls.read_text().splitlines()
        return result.returncode


@pytest.fixture
def sh(tmp_path):
    return Shell(tmp_path)


def test_disk_that_cannot_be_mounted_is_not_listed_as_empty(sh):
    assert sh.run(disk.LIST_FILES, "disk", "top", "mark") == 0 and sh.out == "files:\n"
    assert "-o ro,noload" in sh.calls[0]
    sh.program("mount", "exit 32")
    assert sh.run(disk.LIST_FILES, "disk", "top", "mark") != 0 and not sh.out


def test_disk_that_cannot_be_read_is_not_listed_as_empty(sh):
    sh.program("find", "exit 1")
    assert sh.run(disk.LIST_FILES, "disk", "top", "mark") != 0


def test_disk_with_recovered_files_is_not_listed_as_empty(sh):
    sh.write("top/lost+found/#12")
    sh.run(disk.LIST_FILES, "disk", "top", "mark")
    assert sh.out == "files:\nlost+found\n"


def test_original_queue_is_not_emptied_through_a_link(sh):
    original, copy = sh.write("disk2/active/message"), sh.write("disk/copy/active/message")
    (sh.top / "disk/link").symlink_to(sh.top / "disk2")
    assert sh.run(transfer.EMPTY_QUEUES, "disk", "/*/active") == 0
    assert original.exists() and not copy.exists()


@pytest.mark.parametrize("failing", ["mount", "umount", ""])
def test_messages_return_only_to_the_local_queue(sh, failing):
    message = sh.write("shared/maildrop/message")
    sh.write("local/maildrop/other")
    if failing:
        sh.program(failing, "exit 32")
    code = sh.run(postfix.RESTORE_QUEUE.replace(DEFAULT_QUEUE, "local"), "shared")
    assert bool(code) == message.exists() == bool(failing)


def test_single_server_mounts_nothing_through_the_link_of_a_user(sh):
    for name in ("disk/own/file", "local/own/file", "local/link/file", "etc/file"):
        sh.write(name)
    (sh.top / "disk/link").symlink_to(sh.top / "etc")
    assert sh.run(single.FUNCTIONS + "directory disk local link own") == 0
    assert [call.split()[-1] for call in sh.calls] == ["disk/own", "local"]


def test_single_server_overwrites_no_queued_message(sh):
    queued = sh.write("disk/maildrop/A", "first")
    sh.write("local/maildrop/A", "second").chmod(0o700)
    incomplete = sh.write("local/maildrop/B")
    sh.run(single.FUNCTIONS + "queue disk local")
    assert queued.read_text() == "first" and incomplete.exists()


def test_mount_of_the_single_server_hides_no_submitted_message(sh):
    sh.write("disk/maildrop/A")
    sh.write("local/maildrop/B").chmod(0o700)
    assert sh.run(single.FUNCTIONS + "queue disk local") == 0
    assert sorted(os.listdir(sh.top / "disk/maildrop")) == ["A", "B"]
    assert sh.calls == ["mount --rbind disk local", "postsuper maildrop"]


@pytest.mark.parametrize("is_mounted", [False, True])
def test_single_server_mounts_its_disk_once(sh, is_mounted):
    sh.program("findmnt", f"exit {int(not is_mounted)}")
    assert sh.run(single.FUNCTIONS + "disk bin /srv/mail ext4 noatime") == 0
    assert ("mount -t ext4 -o noatime bin /srv/mail" in sh.calls) != is_mounted


@pytest.mark.parametrize(
    "files, verbs", [("", []), ("plan", ["stop", "start"]), ("plan committed", ["start"])]
)
def test_committed_move_is_not_cancelled(sh, files, verbs):
    for name in files.split():
        sh.write(name)
    assert sh.run(move.CANCEL, "unit", "plan", "committed") == 0
    assert [call.split()[1] for call in sh.calls] == verbs


def test_records_of_an_unfinished_setup_are_kept(sh):
    answers, record, kept = (sh.write(f"setup/{name}") for name in ("answers", "record", "kept"))
    arguments = ("keys", "pattern", "setup", "setup/kept")
    assert sh.run(keys.REMOVE_KEYS, *arguments) == 0 and record.exists()
    answers.unlink()
    assert sh.run(keys.REMOVE_KEYS, *arguments) == 0 and kept.exists() and not record.exists()


@pytest.mark.parametrize("failing", ["cat", "sync"])
def test_failed_write_leaves_the_old_file(sh, failing):
    file = sh.write("file", "old")
    sh.program(failing, "exit 1")
    assert sh.run(node.WRITE, file, "644") != 0 and file.read_text() == "old"


def test_failure_of_an_agent_is_passed_on(sh):
    assert sh.run(devices.RUN_AGENTS, "act", "", "false", "", "act", "") == 1
    assert sh.calls == ["act"]
    assert [sh.run(rehearsal.RUN_AGENT, agent) for agent in ("true", "false")] == [0, 1]


@pytest.mark.parametrize("code", [0, 1])
def test_watchdog_is_tested_only_after_pacemaker_has_stopped(sh, code):
    sh.program("systemctl", f"exit {code}")
    sh.run(watchdog.RUN_TRIAL, "log", "device", "5", as_file=True)
    assert ("sbd -w device -1 5 test-watchdog" in sh.calls) == (code == 0)
    assert sh.calls[-1] == "systemctl start --no-block corosync pacemaker"


def test_sbd_is_not_ended_under_a_running_pacemaker(sh):
    sh.program("systemctl", "exit 1")
    assert sh.run(sbd.STOP_SBD, as_file=True) == 1 and sh.calls == ["systemctl stop pacemaker"]


@pytest.mark.parametrize("code", [0, 1])
def test_sbd_is_disabled_again_only_if_pacemaker_cannot_start(sh, code):
    sh.program("systemctl", f'[ "$1" != start ] || exit {code}')
    assert sh.run(sbd.START_SBD, as_file=True) == code
    assert ("systemctl disable --quiet sbd" in sh.calls) == (code == 1)


@pytest.mark.parametrize(
    "line, code",
    [
        ("cron restart", 0),
        ("dovecot restart", 101),
        ("dovecot start", 101),
        ("--quiet pacemaker restart", 101),
        ("drbd reload", 101),
    ],
)
def test_package_starts_no_service_on_the_standby_and_restarts_no_cluster(sh, line, code):
    sh.program("systemctl", '[ "$3" != dovecot ]')
    policy = apt.policy([installing._ALLOW_ONLY_RESTARTS]).replace(apt.INSTALLING, "script")
    assert sh.run(policy, *line.split(), as_file=True) == code


@pytest.mark.parametrize(
    "role, failing",
    [
        ("STANDBY", ""),
        ("STANDBY", "install"),
        ("STANDBY", "cp"),
        ("STANDBY", "edit"),
        ("ACTIVE_NODE", "touch"),
    ],
)
def test_apt_does_not_run_on_a_node_that_could_not_be_prepared(sh, role, failing):
    def relocated(script):
        for directory in ("/etc/", "/run/", "/usr/sbin/", "/var/"):
            script = script.replace(directory, f".{directory}")
        return script

    sh.write(f".{installing.DIRECTORY}/prepare", relocated(vars(installing)[f"_PREPARE_{role}"]))
    for path in (f"{installing.DIRECTORY}/policy", installing.LOG, "/etc/dbconfig-common/a.conf"):
        sh.write(f".{path}")
    own_policy = sh.write(f".{apt.POLICY}", "exit 0")
    if failing:
        sh.program(failing, "exit 1")
    code = sh.run(relocated(installing._INSTALL), "no", "no", "act", as_file=True)
    assert (code, "act" in sh.calls) == ((1, False) if failing else (0, True))
    assert failing or own_policy.read_text() == "exit 0"


@pytest.mark.parametrize("name", ["mariadb", "postgresql", "redis"])
def test_dump_of_another_server_deletes_nothing(sh, name):
    command = dumps.kind_of(name).command("load", ".")
    table = sh.write("data/table")
    assert sh.run('cd data; "$@"', *command, origin="/other", options="", instance="") == 1
    assert "the dump is of the server in /other" in sh.err and sh.err.count("\n") == 1
    assert list(table.parent.iterdir()) == [table]


ROUTER = "02:00:00:00:00:01"


@pytest.mark.parametrize(
    "answers_ping, owner, is_added",
    [
        (False, "", True),
        (False, ROUTER, True),
        (False, "02:00:00:00:00:02", False),
        (True, "", False),
    ],
)
def test_single_server_takes_no_address_that_another_machine_has(sh, answers_ping, owner, is_added):
    """A router may answer ARP for every address."""
    sh.program("arping", "")
    sh.program(
        "ping", f'case "$*" in *192.0.2.1) touch asked ;; *) exit {int(not answers_ping)} ;; esac'
    )
    sh.program(
        "ip",
        f"""case "$*" in
        *"route show"*) echo default via 192.0.2.1 ;;
        "neighbour show to 192.0.2.1 "*) [ ! -e asked ] || echo lladdr {ROUTER} ;;
        "neighbour show"*) echo {owner and f"lladdr {owner}"} ;;
        esac""",
    )
    code = sh.run(address_unit.ADDRESS_FUNCTIONS + "address 192.0.2.200/24 eth0; wait")
    assert (code == 0) == ("ip address add 192.0.2.200/24 dev eth0" in sh.calls) == is_added
