# SPDX-License-Identifier: GPL-2.0-or-later
"""The target and the result of `mailha backup`."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import shlex
import subprocess
import tempfile
from pathlib import Path

import pytest
from cli_machine import call
from fake_machine import FakeMachine
from test_cli_check import node, proof_result  # noqa: F401
from test_cli_status import ALL_CLEAR, pair  # noqa: F401

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.site.backup import programs
from mailha.site.backup.layout import DIRECTORY
from mailha.site.records import history, watch_settings
from mailha.tasks import saving as operation
from mailha.tasks.backup.target import MIN_WRITTEN, TargetCheck
from mailha.tasks.description import Description

REAL_RUN = operation.Backup.run


def target_check(command, warnings, machine=None, disk="/srv"):
    machine = machine or FakeMachine()
    for point in (disk, "/srv/nas"):
        machine.mount(point)
    calls = programs.parse(shlex.split(command), {"PLACE": "/srv"}, "/usr")
    return TargetCheck(machine, [disk], [disk, "/etc", "/usr/local", DIRECTORY], calls,
                       warnings.append)


def warning(command):
    warnings = []
    target_check(command, warnings).check_command()
    return "".join(warnings)


@pytest.mark.parametrize("command", [
    "tar -cf /srv/b", "tar czf /srv/b", "/bin/tar -czf/srv/b", "tar -c --file=/srv/b",
    "tar -c --file /srv/b", "tar cCf / /srv/b", "tar -cf ../srv/b",
    "tar --exclude /srv/b -cf /srv/b", "nice -n 19 ionice -c3 tar -cf /srv/b",
    "restic -r /srv/b backup", "restic backup --repo=local:/srv/b",
    "env RESTIC_REPOSITORY=/srv/b restic backup", "borg create /srv/b::{now:%H:%M}",
    "env BORG_REPO=/srv/b borg create ::x", "zip -r /srv/b.zip", "cp -a -t /srv/b",
    """sh -c 'rsync -aR "$@" /srv/b' -""", """sh -c 'tar -c "$@" 2>/dev/null >$PLACE/b' -""",
    """bash -ec 'cd /srv; tar -c "$@" | gzip >b-$(date +%F).tgz' -"""])
def test_backup_onto_the_mail_disk_is_reported(command):
    assert warning(command).startswith("the target /srv/b") and "mail disk" in warning(command)


@pytest.mark.parametrize("command", ["tar -cf local/b", "restic -r /srv/nas/b backup"])
def test_backup_into_itself_is_reported(command):
    assert "contains the earlier ones" in warning(command)


@pytest.mark.parametrize("command", [
    "", "tar -cf /srv2/b --exclude /srv/old.tar --exclude=/srv/x -X /etc/x", "tar -cf -",
    "tar -C /srv -cf /b", "restic -r sftp:vault:/srv/b -p /etc/password backup",
    "env RESTIC_REPOSITORY=/srv/b restic -r /b backup", "borg create ssh://vault/srv/b::x",
    "borgmatic -c /etc/borgmatic.yaml", "restic -r /srv/nas/b backup --one-file-system",
    "tar --exclude=/usr/local/b -cf /usr/local/b/1.tar", "sh -c 'restic backup >/srv/log'",
    """sh -c 'cd /srv; rsync -aR "$@" vault:/srv' -""", """sh -c 'echo "'""", "sh -c '>'",
    f"sh -c 'dump | gzip >{DIRECTORY}/x.gz; restic backup'"])
def test_harmless_command_is_not_reported(command):
    assert not warning(command)


def test_target_behind_a_link_or_in_a_file_is_reported(tmp_path):
    (tmp_path / "link").symlink_to("/srv")
    (tmp_path / "name").write_text("/srv/b\n")
    assert "/srv/b is" in warning(f"tar -cf {tmp_path}/link/b")
    assert "/srv/b is" in warning(f"restic --repository-file {tmp_path}/name backup")


def test_target_that_would_be_deleted_is_refused():
    with pytest.raises(errors.Failed, match="deleted with the dumps"):
        warning(f"tar -cf {DIRECTORY}/b")


@pytest.mark.parametrize("mode, count", [("wb", 1), ("ab", 0)])
def test_file_that_a_script_writes_is_reported_once_unless_it_is_a_log(tmp_path, mode, count):
    machine, warnings = FakeMachine(), []
    machine.processes.cgroup_of = lambda pid: "/system.slice/mailha-backup-7-0.scope"
    machine.cgroups.processes = lambda scope: [os.getpid()] * 2
    with open(tmp_path / "b", mode, buffering=0) as file:
        file.write(bytes(MIN_WRITTEN))
        target_check("script", warnings, machine, str(tmp_path)).check_process(1)
    assert len(warnings) == count


def test_bad_copy_of_a_script_is_found_if_a_database_is_left_out():
    given = ["/srv/sys", "/etc", DIRECTORY]
    command = ["cp", "-c", "read line", "-a", *given, "/copy"]
    with subprocess.Popen(command, executable="sh", stdin=subprocess.PIPE) as child:
        machine = FakeMachine()
        machine.processes.cgroup_of = lambda pid: "/system.slice/mailha-backup-7-0.scope"
        machine.cgroups.processes = lambda scope: [child.pid]
        while not Path(f"/proc/{child.pid}/cmdline").read_bytes():
            pass
        with pytest.raises(errors.Failed, match="would drop the leading directories"):
            target_check("script", [], machine).check_process(child.pid, given)


@pytest.fixture
def public():
    """A directory that all users can enter, unlike tmp_path."""
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        os.chmod(directory, 0o755)
        yield Path(directory)


@pytest.fixture
def back_up(pair, monkeypatch):  # noqa: F811
    """Runs the command on the pair. outcome: the exit code of the program, or an exception."""
    def run(outcome, command="-- tar -cf /b"):
        def program(*_):
            if isinstance(outcome, BaseException):
                raise outcome
            return outcome

        monkeypatch.setattr(operation.Backup, "run", program)
        pair.machine.clock.sleep(1)
        return call(pair.machine, "backup", *shlex.split(command))

    plan = operation.BackupPlan(Description("alice", 0, ["/etc"], {}), [], [], [])
    monkeypatch.setattr("mailha.tasks.backup.command.plan_backup", lambda *_, **__: plan)
    return run


def line(pair):  # noqa: F811
    return json.loads(pair.status("--json").out)["last_backup"]


def test_warning_about_the_target_keeps_the_exit_code(back_up):
    for option in ("", "--dry-run"):
        result = back_up(0, f"{option} -- tar -cf /etc/b")
        assert result.code == 0 and result.err.startswith("mailha: warning: the target /etc/b ")


def test_archive_on_stdout_gets_no_text_and_its_file_is_checked(back_up, monkeypatch):
    readlink = os.readlink
    monkeypatch.setattr(os, "readlink",
                        lambda path: "/etc/b" if path == "/proc/self/fd/1" else readlink(path))
    monkeypatch.setattr(os.path, "sameopenfile", lambda *descriptors: False)
    result = back_up(0, "-- tar -cf -")
    assert (result.code, result.out) == (0, "") and "the target /etc/b " in result.err
    assert not back_up(0).err


@pytest.mark.parametrize("outcome, command, words", [
    (2, "tar -cf /b", "tar exited with code 2"), (1, "sh -c 'false && tar'", "code 1"),
    (0, "no-such-program", "cannot find the program"),
    (errors.Failed("no dump"), "tar -cf /b", "no dump"),
    (KeyboardInterrupt(), "tar -cf /b", "interrupted")])
def test_failed_backup_is_not_silent(pair, back_up, outcome, command, words):  # noqa: F811
    back_up(0)
    success = line(pair)["time"]
    back_up(outcome, f"-- {command}")
    assert words in line(pair)["text"] and line(pair)["time"] == success
    result, metrics = pair.status(), pair.status("--prometheus").out
    assert result.code == 1 and "bob can take over" in result.out
    assert "\nmailha_last_backup_failed 1\n" in metrics
    assert f"\nmailha_last_backup_timestamp_seconds {int(success)}" in metrics


@pytest.mark.parametrize("start, is_saved", [
    ("umask 027; exec", True), ("set -e\numask 0077 &&", True), ("export A=$(cat a); B=1;", True),
    ("umask 9 &&", False), ("cd /mnt &&", False), ("A=$(cat a) &&", False), (". /env;", False),
    ("A=1 mount /mnt &&", False), ("set -u;", False), ("umask 027 >/x &&", False)])
def test_changed_file_does_not_fail_a_backup_that_sets_its_umask(start, is_saved):
    calls = programs.parse(["sh", "-c", f'{start} tar -cf /b "$@"', "sh"], {}, "/")
    assert programs.has_saved(calls, 1) == is_saved and not programs.has_saved(calls, 2)


@pytest.fixture
def really_back_up(pair, back_up, tmp_path, monkeypatch):  # noqa: F811
    """Runs a real program in tmp_path. Returns the exit code, and True if status has a failure."""
    def run_here(backup, command, observe, stdout):
        here = Machine(str(tmp_path))
        backup._machine, backup._description.paths = here, [DIRECTORY[1:]]
        backup._check, backup._scope_command = lambda: None, lambda scope: ["env"]
        backup.running, backup._plan = contextlib.nullcontext, backup._plan._replace(sqlite=None)
        (tmp_path / DIRECTORY[1:]).mkdir(parents=True)
        return REAL_RUN(backup, command)

    def run(command):
        monkeypatch.chdir(tmp_path)
        monkeypatch.setattr(operation.Backup, "run", run_here)
        code = call(pair.machine, "backup", "--", *shlex.split(command)).code
        return code, line(pair)["has_failed"]

    return run


@pytest.mark.parametrize("command", [
    "flock -n lock tar -cf b", "nice flock -w 0.1 lock tar -cf b", "ionice -c none1 tar -cf b",
    "flock -n -E 0 lock tar -cf b", "chrt --fifo 0 tar -cf b",
    "sh -c 'exec flock -n lock tar -cf b \"$@\"' sh"])
def test_backup_that_did_not_run_is_no_success(really_back_up, tmp_path, command):
    with open(tmp_path / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert really_back_up(command) == (int("-E 0" not in command), True)
    assert not (tmp_path / "b").exists()


@pytest.mark.parametrize("command", ["flock lock tar -cf b", "sh -c 'tar -cf b lock'",
                                     "sh -c true", "nice true"])
def test_wrapped_backup_that_has_run_is_a_success(really_back_up, tmp_path, command):
    (tmp_path / "lock").touch()
    assert really_back_up(command) == (0, False)


def test_changed_file_does_not_fail_a_backup_under_flock(really_back_up, tmp_path):
    (tmp_path / "growing").write_bytes(bytes(1 << 16))
    tar = "tar -cf b --checkpoint=1 --checkpoint-action='exec=echo >>growing' growing"
    assert really_back_up(f"flock -n lock {tar}") == (1, False)


def test_failed_backup_sends_one_alert_until_the_next_success(pair, back_up):  # noqa: F811
    back_up(2)
    assert pair.minutes(12) == ["the last backup has failed"]
    back_up(0)
    assert pair.status().code == 0 and pair.minutes(12) == [ALL_CLEAR]


def test_what_may_be_intended_is_no_warning(pair, back_up):  # noqa: F811
    back_up(0, "--dry-run -- no-such-program")
    assert pair.status().code == 0 and "none recorded" in line(pair)["text"]
    assert back_up(1).code == 1 and line(pair)["has_failed"] is False       # a file has changed
    back_up(2)
    pair.machine.files.put(watch_settings.FILE, b"ignore: backup-failed\n")
    assert pair.status().code == 0


def test_killed_backup_has_failed_but_a_running_one_has_not(pair, back_up):  # noqa: F811
    files = pair.machine.files
    files.put(history.BACKUP_LOCK, b"")
    files.times[history.BACKUP_LOCK] = pair.machine.clock.wall()
    files.locked_by_others.add(history.BACKUP_LOCK)
    assert pair.status().code == 0
    files.locked_by_others.clear()
    assert pair.status().code == 1 and "killed" in line(pair)["text"]
    back_up(0)
    assert pair.status().code == 0


def test_success_on_the_other_node_ends_the_warning_for_good(pair, back_up):  # noqa: F811
    back_up(2)
    later = pair.since = pair.machine.clock.wall() + 10
    pair.bob_has = {"watch": {"backup": {"time": later, "last_success": later}}}
    pair.show()
    pair.minutes(1)
    assert (line(pair)["state"], line(pair)["time"]) == ("ok", later)
    pair.show(bob='online="false"')
    pair.minutes(1)
    assert "backup-failed" not in pair.status("--all").out


@pytest.mark.parametrize("ignored", ["backup-old", "backup-failed"])
def test_backup_that_no_longer_runs_is_a_warning(pair, back_up, ignored):  # noqa: F811
    back_up(0)
    pair.machine.clock.sleep(7 * 86400)
    assert not pair.minutes(2)
    pair.machine.clock.sleep(2 * 86400)
    assert pair.minutes(2) == ["the last backup is more than 8 days old"]
    pair.machine.files.put(watch_settings.FILE, f"ignore: {ignored}\n".encode())
    assert line(pair)["state"] == "ok" and "backup-old" not in pair.status().out
