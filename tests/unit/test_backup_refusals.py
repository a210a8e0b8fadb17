# SPDX-License-Identifier: GPL-2.0-or-later
"""No backup that all users can read, or that a restore would refuse, is made or counts as good.

The programs, the shells and the pipes are real. Only the cluster and systemd are not.
"""

import contextlib
import os
import re
import shlex
import socket
import struct
import subprocess
import tarfile
from pathlib import Path
from unittest import mock

import pytest
import this_host
from cli_machine import call
from test_backup_target import REAL_RUN, back_up, line, public  # noqa: F401
from test_cli_check import node, proof_result  # noqa: F401
from test_cli_status import pair  # noqa: F401
from test_restore import CIB, fill

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.site.backup import programs
from mailha.site.backup.layout import DIRECTORY
from mailha.tasks import description, saving
from mailha.tasks.backup import copies, copy_options, exposure
from mailha.tasks.description import Description
from mailha.tasks.restore.extracted import ExtractedBackup

REFUSED = 125

UNTIL_ENDED = "timeout 60 tail -f /dev/null"


def family(pid):
    members = [pid]
    for member in members:
        with contextlib.suppress(OSError):
            members += map(int, Path(f"/proc/{member}/task/{member}/children").read_text().split())
    return members


@contextlib.contextmanager
def redirected(numbers, descriptor):
    previous = {number: os.dup(number) for number in numbers}
    for number in numbers:
        os.dup2(descriptor, number)
    try:
        yield
    finally:
        for number, copy in previous.items():
            os.dup2(copy, number)
            os.close(copy)


class Shell:
    """Runs `mailha backup` as a shell with umask 022 does, in a directory that all can enter."""

    def __init__(self, machine, directory):
        self.machine, self.directory = machine, directory

    def script(self, text):
        (self.directory / "script").write_text(f"#!/bin/sh\n{text}\n")
        (self.directory / "script").chmod(0o700)

    def back_up(self, command, output=">/dev/null"):
        """output: a redirection, or a pipeline with a `|` in front."""
        self.machine.clock.sleep(1)
        with contextlib.ExitStack() as stack:
            if output.startswith("|"):
                descriptor = self._start(output[1:], stack)
            else:
                mode = "ab" if output.startswith(">>") else "wb"
                descriptor = stack.enter_context(open(output.split()[0].lstrip(">"), mode)).fileno()
            stack.enter_context(redirected([1, 2] if "2>&1" in output else [1], descriptor))
            return call(self.machine, "backup", "--", *shlex.split(command))

    def _start(self, pipeline, stack):
        """Start a pipeline, and wait until all its programs are waiting for input."""
        shell = subprocess.Popen(["sh", "-c", pipeline], stdin=subprocess.PIPE)
        stack.enter_context(shell)
        names = {part.split()[0] for part in pipeline.split("|")}
        while True:
            states = [Path(f"/proc/{pid}/stat").read_text() for pid in family(shell.pid)]
            if all(f"({name}) S" in "".join(states) for name in names):
                return shell.stdin.fileno()

    def follow(self, result):
        """Run the command that a refusal names."""
        subprocess.run(shlex.split(re.search(r"run '(.*?)'", result.err)[1]), check=True)


@pytest.fixture
def shell(pair, back_up, public, tmp_path, monkeypatch):  # noqa: F811
    def run_here(backup, *arguments):
        backup._machine = Machine(str(tmp_path))
        backup._machine.children.run = lambda *_, **__: end(backup._children)
        backup._check, backup._scope_command = lambda: None, lambda scope: ["env"]
        backup.running, backup._plan = contextlib.nullcontext, backup._plan._replace(sqlite=None)
        return REAL_RUN(backup, *arguments)

    def end(children):
        for pid in family(children[-1].pid):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, 9)
        children[-1].wait()

    fill(tmp_path, {"mail/1": "secret", description.CIB[1:]: CIB})
    described = Description("alice", 0, [f"{tmp_path}/mail", f"{tmp_path}{DIRECTORY}"], {})
    plan = saving.BackupPlan(described, [], [], [])
    monkeypatch.setattr("mailha.tasks.backup.command.plan_backup", lambda *_, **__: plan)
    monkeypatch.setattr(saving.Backup, "run", run_here)
    pair.machine.processes.cgroup_of = lambda pid: f"mailha-backup {pid}"
    pair.machine.cgroups.processes = lambda scope: family(int(scope.split()[1]))
    monkeypatch.chdir(public)
    umask = os.umask(0o022)
    yield Shell(pair.machine, public)
    os.umask(umask)


def has_mail(name):
    with tarfile.open(name) as archive:
        return any(member.endswith("mail/1") for member in archive.getnames())


def is_private(name):
    return not os.stat(name).st_mode & 0o004


@pytest.mark.parametrize(
    "command, output",
    [
        ("tar -cf -", ">b.tgz"),
        ("nice tar -cz", ">>b.tgz"),
        ("tar -cf -", "|gzip >b.tgz"),
        ("tar -cf -", "|gzip | tee b.tgz >/dev/null"),
        ("tar -cf b.tgz", ">/dev/null"),
        ("""sh -c 'tar -c "$@" >>b.tgz' sh""", ">/dev/null"),
        ("""sh -c 'tar -c "$@" | gzip >b.tgz' sh""", ">/dev/null"),
        ("""sh -c 'tar -c "$@" | tee b.tgz' sh""", ">/dev/null"),
        ("./script", ">b"),
        ("./script", "|tee b >/dev/null"),
    ],
)
def test_readable_archive_is_refused_before_its_first_byte(pair, shell, command, output):  # noqa: F811
    name = "b" if command == "./script" else "b.tgz"
    shell.script('tar -c "$@" | gzip')
    Path(name).touch()
    result = shell.back_up(command, output)
    assert result.code == REFUSED and "all users can read the target" in result.err
    assert b"secret" not in Path(name).read_bytes() and not tarfile.is_tarfile(name)
    assert line(pair)["has_failed"]
    shell.follow(result)
    result = shell.back_up(command, output)
    assert (result.code, result.err) == (0, "") and not line(pair)["has_failed"]
    assert has_mail(name) and is_private(name)


def test_refused_job_sends_an_alert_although_its_output_is_discarded(pair, shell):  # noqa: F811
    shell.back_up("tar -cf -", ">b")
    del pair.machine.processes.cgroup_of, pair.machine.cgroups.processes
    assert pair.minutes(12) == ["the last backup has failed"]


def test_archive_of_a_script_gets_none_of_the_lines_that_a_log_gets(shell):
    shell.directory.chmod(0o700)  # only the parent protects the files
    shell.script('tar -c "$@"')
    result = shell.back_up("./script", ">b")
    assert (result.code, result.out) == (0, "") and has_mail("b")
    shell.script("echo done")
    assert "alice: run script\n" in shell.back_up("./script", ">log").out


@pytest.mark.parametrize(
    "command, output",
    [
        ("tar -cvf b", ">log 2>&1"),
        ("./script", ">>log"),
        ("""sh -c 'tar -cvf b "$@" >>log' sh""", ">/dev/null"),
        ("""sh -c 'tar -c "$@" | tee b | wc -c' sh""", ">log"),
        ("""sh -c 'tar -cf b "$@"'""", ">/dev/null"),
        ("""sh -c 'umask 027; tar -cf b "$@"' sh""", ">/dev/null"),
    ],
)
def test_private_archive_with_a_readable_log_is_accepted(pair, shell, command, output):  # noqa: F811
    shell.script('tar -cvf b "$@"')
    Path("log").touch()
    result = shell.back_up(command, output)
    assert (result.code, result.err) == (0, "") and not line(pair)["has_failed"]
    assert has_mail("b") and is_private("b") and not is_private("log")


def test_log_at_the_end_of_a_pipeline_is_no_target(shell):
    Path("log").write_text("yesterday\n")
    assert shell.back_up("tar -cf -", "|wc -c >>log").code == 0


def test_output_of_a_program_with_a_connection_is_no_target(tmp_path):
    with socket.socket(socket.AF_UNIX) as connection, open(tmp_path / "log", "w") as log:
        for kept, outlets in (([], [log.name]), ([connection.fileno()], [])):
            with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=log, pass_fds=kept) as cat:
                pipe = os.readlink(f"/proc/self/fd/{cat.stdin.fileno()}")
                assert list(exposure.outlets(exposure.pipeline(pipe)[cat.pid])) == outlets


def test_archive_with_messages_in_it_is_refused(shell):
    Path("b").touch(0o600)
    assert "remove the 2>&1" in shell.back_up("tar -cf -", ">b 2>&1").err
    assert shell.back_up("tar -cf -", ">b").code == 0 and has_mail("b")


def test_archive_that_cannot_be_written_is_a_failure(shell):
    Path("large").write_bytes(bytes(1 << 20))
    shell.script("tar -c large; true")
    assert "cannot write the backup" in shell.back_up("./script", "|head -c 1 >/dev/null").err


@pytest.mark.parametrize("command", ["tar -cf /dev/null", "tar -c"])
def test_discarded_archive_does_not_count(pair, shell, command):  # noqa: F811
    assert shell.back_up(command).code == 0 and "went to /dev/null" in line(pair)["text"]


def test_umask_of_a_script_is_refused_before_the_file_exists(shell):
    command = """sh -c 'umask 022; tar -cf b "$@"' sh"""
    assert "write 'umask 077'" in shell.back_up(command).err and not os.listdir()
    assert shell.back_up(command.replace("022", "077")).code == 0 and is_private("b")


def test_default_acl_is_refused_before_the_file_exists(shell):
    entries = [struct.pack("<HHi", tag, 7, -1) for tag in (1, 4, 32)]  # owner, group, others
    try:
        os.setxattr(".", "system.posix_acl_default", struct.pack("<I", 2) + b"".join(entries))
    except OSError:
        pytest.skip("/tmp has no ACLs")
    result = shell.back_up("tar -cf b")
    assert result.code == REFUSED and not os.listdir()
    shell.follow(result)
    assert shell.back_up("tar -cf private/b").code == 0 and is_private("private")


@pytest.mark.parametrize(
    "command",
    ["./script", """sh -c 'tar -cf b "$@"; chmod 644 b' sh"""],
)
def test_readable_archive_that_shows_only_later_is_closed_and_fails(pair, shell, command):  # noqa: F811
    shell.script(f'umask 022; (tar -c "$@"; {UNTIL_ENDED}) >b')
    result = shell.back_up(command)
    assert result.code == REFUSED and "has made private" in result.err
    assert is_private("b") and line(pair)["has_failed"]
    shell.script('umask 077; tar -c "$@" >b')
    assert shell.back_up("./script").code == 0


def test_flat_copy_of_a_script_is_aborted(pair, shell):  # noqa: F811
    this_host.require("rsync")
    shell.script(f'rsync -a -e "sh -c \'{UNTIL_ENDED}\'" "$@" vault:b')
    result = shell.back_up("./script")
    assert result.code == REFUSED and "leading directories" in result.err
    assert result.err.endswith('"$@" vault:b\' sh\n') and line(pair)["has_failed"]


@pytest.mark.parametrize(
    "command",
    ["""sh -c 'rsync -a "$@" b' sh""", "rsync -aR b", "cp -a -t b", "cp -r --parents -t b"],
)
def test_copy_that_a_restore_would_refuse_is_refused(pair, shell, tmp_path, command):  # noqa: F811
    this_host.require("rsync")
    os.mkdir("b")
    result = shell.back_up(command)
    assert result.code == REFUSED and not os.listdir("b") and line(pair)["has_failed"]
    remedy = result.err.rpartition(" -- ")[2]
    assert shell.back_up(remedy).code == 0 and not line(pair)["has_failed"]
    with mock.patch("os.geteuid", os.getuid):  # the copy belongs to the user of the tests
        copy = ExtractedBackup(f"b{tmp_path}")  # the site of this test is below that path
    assert Path(f"{copy.directory}/mail/1").read_text() == "secret"
    assert is_private(copy.directory + description.FILE)


@pytest.mark.parametrize(
    "script, fault",
    [
        ('rsync -aRH "$@" /b', ""),
        ('rsync --archive --relative "$@" vault:/b', ""),
        ('rsync -a "$@" /b -R --log-file /etc/passwd', ""),
        ('rsync -rlptgoR --no-inc-recursive "$@" /b >>/etc/passwd', ""),
        ('rsync -a --no-R -R "$@" /b', ""),
        ('A="-a -R"; rsync $A "$@" /b', ""),
        ('. /etc/options; rsync $OPTIONS "$@" /b', ""),
        ('cp -a --parent --no-preserve=xattr "$@" /b', ""),
        ('cp -Rp --parents -vt /b "$@"', ""),
        ('tar -cf /b "$@"; rsync -a /b vault:', ""),
        ('rsync -a --rsh=R -eRsh "$@" "$UNKNOWN"', "leading directories"),
        ('rsync -aR --no-R "$@" /b', "leading directories"),
        ('rsync -aR --no-relative "$@" /b', "leading directories"),
        ('cp -aR "$@" /b', "leading directories"),
        ('rsync -rR "$@" /b', "owners"),
        ('rsync -aR --no-o "$@" /b', "owners"),
        ('cp -a --parents /b "$@"', "for its target"),
    ],
)
def test_options_of_a_copy(script, fault):
    calls = programs.parse(["sh", "-c", script, "sh"], {}, "/")
    found = "".join(copy_options.fault(call) for call in calls)
    assert fault in found and bool(found) == bool(fault)
    assert not any("/etc/passwd" in call.targets() for call in calls)


@pytest.mark.parametrize(
    "option, problem",
    [
        ("-v", ""),
        ("--chmod=a+rX", "could read"),
        ("-n", "earlier backup"),
        ("--no-owner", "uid:gid"),
    ],
)
def test_spoilt_copy_does_not_count_and_is_closed(public, tmp_path, option, problem):  # noqa: F811
    this_host.require("rsync")
    fill(tmp_path, {"mail/1": "secret", description.CIB[1:]: CIB})
    (tmp_path / "mail").chmod(0o700)
    for time, options in enumerate([["-aRI"], ["-aRI", option]]):
        described = Description("alice", time, ["/mail", DIRECTORY], {})
        description.write(Machine(str(tmp_path)), described)
        sources = [path[1:] for path in described.paths]
        subprocess.run(["rsync", *options, *sources, public], cwd=tmp_path, check=True)
    if option == "--no-owner":  # only root could give the original to another user
        described.sample["/mail"][0] += 1
    calls = programs.parse(["rsync", *options, programs.PATHS, str(public)], {}, "/")
    with pytest.raises(errors.Failed, match=problem) if problem else contextlib.nullcontext():
        copies.require_usable(calls, described)
    assert (public / "mail").stat().st_mode & 0o777 == 0o700
