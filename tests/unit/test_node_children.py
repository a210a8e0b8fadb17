# SPDX-License-Identifier: GPL-2.0-or-later
"""Child processes: each has a timeout, and inherits no environment or files from the parent."""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import subprocess
import time
from pathlib import Path
from typing import Any, Callable

import pytest

from mailha.common import errors
from mailha.node import commands
from mailha.node.commands import ChildFailed, ChildMissing, Children, ChildTimedOut

RUN = Children().run
BOUNDED = Children().bounded


def until(condition: Callable[[], Any]) -> Any:
    """Wait for an event, at most 60 s."""
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        result = condition()
        if result:
            return result
        time.sleep(0.005)
    raise AssertionError("it did not happen")


def alive(pid: int) -> bool:
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            return file.read().rpartition(b")")[2].split()[0] not in (b"Z", b"X")
    except OSError:
        return False


def test_large_input_and_output_do_not_deadlock() -> None:
    data = os.urandom(300_000)
    result = RUN(["sh", "-c", "head -c 400000 /dev/zero >&2; cat"], timeout=60, stdin=data)
    assert result.stdout == data
    assert result.stderr == bytes(400_000)


def test_program_that_never_stops_printing_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commands, "MAX_OUTPUT", 1 << 20)
    with pytest.raises(ChildTimedOut, match="`yes` printed more than 1 MB"):
        RUN(["yes"], timeout=600)


def test_systemctl_gets_a_long_bus_timeout() -> None:
    assert RUN(["sh", "-c", "echo $SYSTEMD_BUS_TIMEOUT"], timeout=60).stdout == b"1h\n"


def test_child_may_ignore_its_input() -> None:
    assert RUN(["true"], timeout=60, stdin=bytes(1_000_000)).code == 0


@pytest.mark.parametrize("stdin", [b"", b"secret"])
def test_program_starts_with_a_python_that_lacks_memfd_create(
        stdin: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    assert RUN(["cat"], timeout=60, stdin=stdin).stdout == stdin


def test_input_is_in_no_file_system() -> None:
    result = RUN(["readlink", "/proc/self/fd/0"], timeout=60, stdin=b"secret")
    assert result.stdout.startswith(b"/memfd:stdin")


def test_hanging_child_is_killed_with_all_its_group() -> None:
    before = time.monotonic()
    with pytest.raises(ChildTimedOut) as caught:
        RUN(["sh", "-c", "sleep 600 & echo $!; wait"], timeout=0.3)
    assert time.monotonic() - before < 30
    grandchild = int(caught.value.stdout)
    until(lambda: not alive(grandchild))


def test_grandchild_with_open_output_does_not_block(monkeypatch: pytest.MonkeyPatch
                                                    ) -> None:
    monkeypatch.setattr(commands, "_GRACE", 0.05)
    before = time.monotonic()
    result = RUN(["sh", "-c", "sleep 600 & echo $!"], timeout=300)
    assert time.monotonic() - before < 100
    os.kill(int(result.stdout), signal.SIGKILL)


def test_child_inherits_no_environment_and_no_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OCF_RESKEY_password", "secret")
    held = fcntl.fcntl(0, fcntl.F_DUPFD, 100)       # a number that ls itself does not get
    try:
        result = RUN(["sh", "-c", "env; ls /proc/self/fd"], timeout=60)
    finally:
        os.close(held)
    assert b"secret" not in result.stdout and b"LC_ALL=C\n" in result.stdout
    assert str(held).encode() not in result.stdout.split()
    assert RUN(["/usr/bin/env"], timeout=60, environment={"A": "b"}).stdout == b"A=b\n"


def test_child_runs_in_a_new_session() -> None:
    # kopano-server up to 8.7 sends SIGTERM to its own process group when it cannot bind.
    with pytest.raises(ChildFailed) as caught:
        RUN(["sh", "-c", "kill -TERM 0; sleep 600"], timeout=60)
    assert caught.value.exit_code == -signal.SIGTERM
    assert "was killed by signal 15" in str(caught.value)


def test_failure_names_the_exit_code_and_last_line() -> None:
    with pytest.raises(ChildFailed) as caught:
        RUN(["sh", "-c", "echo out; echo first >&2; echo 'last\tword' >&2; echo >&2; exit 7"],
            timeout=60)
    assert str(caught.value).endswith("exited with code 7: last word")
    assert "\n" not in str(caught.value)
    assert (caught.value.exit_code, caught.value.stdout) == (7, b"out\n")
    assert caught.value.code == errors.ERR_GENERIC
    assert RUN(["sh", "-c", "exit 7"], timeout=60, accept=(0, 7)).code == 7


def test_missing_and_forbidden_programs(tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text("#!/nowhere/sh\n")
    for argv in (["mailha-none"], ["/mailha/none"], [str(script)], [""]):
        with pytest.raises(ChildMissing):
            RUN(argv, timeout=60)
    script.chmod(0o755)
    with pytest.raises(ChildMissing, match="No such file"):
        RUN([str(script)], timeout=60)


@pytest.mark.parametrize("number", [errno.EAGAIN, errno.ENOMEM, errno.EMFILE])
def test_failed_fork_is_reported_with_its_reason(
        monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    def fail(*_: Any, **__: Any) -> Any:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(subprocess, "Popen", fail)
    monkeypatch.setattr(os, "fork", fail)
    descriptors = os.listdir("/proc/self/fd")
    for call in (lambda: RUN(["true"], timeout=1), lambda: BOUNDED(lambda: b"", timeout=1),
                 lambda: Children().spawn_detached(["true"], environment={})):
        with pytest.raises(ChildFailed, match=os.strerror(number)) as caught:
            call()
        assert caught.value.errno == number and not isinstance(caught.value, ChildMissing)
    assert os.listdir("/proc/self/fd") == descriptors


@pytest.mark.parametrize("argument", ["a b", "it's \"quoted\"", "line\nbreak", "-rf", "", "\udcff"])
def test_arguments_arrive_as_they_are(argument: str) -> None:
    result = RUN(["printf", "%s|", "x", argument], timeout=60)
    assert result.stdout == b"x|" + os.fsencode(argument) + b"|"


def test_nul_in_an_argument_raises_child_failed() -> None:
    with pytest.raises(ChildFailed):
        RUN(["echo", "a\0b"], timeout=60)


# bounded

def test_bounded_returns_output_of_any_size() -> None:
    assert BOUNDED(lambda: b"x" * 1_000_000, timeout=60) == b"x" * 1_000_000
    assert BOUNDED(lambda: b"", timeout=60) == b""


def test_bounded_passes_on_exceptions_with_errno() -> None:
    with pytest.raises(ChildFailed, match="FileNotFoundError.*No such file") as caught:
        BOUNDED(lambda: open("/mailha/none", "rb").read(), timeout=60)
    assert caught.value.errno == errno.ENOENT

    def refuse() -> bytes:
        raise errors.NotInstalled("no such\nthing", remedy="install it")

    with pytest.raises(ChildFailed, match="^no such thing; install it$") as caught:
        BOUNDED(refuse, timeout=60)
    assert caught.value.code == errors.ERR_GENERIC


def test_bounded_times_out_if_the_function_hangs() -> None:
    def hang() -> bytes:
        time.sleep(600)
        return b""

    before = time.monotonic()
    with pytest.raises(ChildTimedOut, match="hang timed out after 0.2 s"):
        BOUNDED(hang, timeout=0.2)
    assert time.monotonic() - before < 30


def test_unkillable_child_does_not_block(monkeypatch: pytest.MonkeyPatch) -> None:
    """SIGKILL has no effect on a process in state D. The test simulates that by not sending it."""
    pids: list[int] = []
    monkeypatch.setattr("mailha.node.commands._kill", pids.append)
    before = time.monotonic()
    with pytest.raises(ChildTimedOut):
        BOUNDED(lambda: time.sleep(600) or b"", timeout=0.2)
    assert time.monotonic() - before < 30
    os.kill(pids[0], signal.SIGKILL)
    os.waitpid(pids[0], 0)


def test_bounded_child_holds_neither_our_output_nor_our_files() -> None:
    reader, writer = os.pipe()

    def list_descriptors() -> bytes:
        names = [os.readlink(f"/proc/self/fd/{fd}") for fd in os.listdir("/proc/self/fd")
                 if os.path.lexists(f"/proc/self/fd/{fd}")]
        return "\n".join(names).encode()

    try:
        seen = BOUNDED(list_descriptors, timeout=60).decode().split("\n")
    finally:
        os.close(reader)
        os.close(writer)
    assert seen.count("/dev/null") == 3
    assert sum(name.startswith("pipe:") for name in seen) == 1


def test_bounded_child_runs_no_handlers_of_the_parent(tmp_path: Path) -> None:
    mark = tmp_path / "mark"
    handler = signal.signal(signal.SIGTERM, lambda *_: mark.write_text("handler"))
    parent = os.getpid()

    def terminate_self() -> bytes:
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep(600)
        return b""

    try:
        with pytest.raises(ChildFailed, match="was killed by signal 15"):
            BOUNDED(terminate_self, timeout=60)
        with pytest.raises(ChildFailed):
            BOUNDED(lambda: exit(3) or b"", timeout=60)
    finally:
        signal.signal(signal.SIGTERM, handler)
        if os.getpid() != parent:
            mark.write_text("finally")
    assert not mark.exists()


# spawn_detached

def test_daemon_has_a_session_its_output_and_its_environment(tmp_path: Path) -> None:
    output = tmp_path / "log"
    pid = Children().spawn_detached(
        ["sh", "-c", "echo $A; echo two >&2; exec sleep 600"],
        environment={"A": "one", "PATH": "/usr/bin:/bin"}, output=str(output))
    try:
        until(lambda: output.exists() and output.read_bytes() == b"one\ntwo\n")
        until(lambda: os.readlink(f"/proc/{pid}/exe").endswith("sleep"))
        assert os.getsid(pid) != os.getsid(0) and os.getpgid(pid) != os.getpgid(0)
        assert os.readlink(f"/proc/{pid}/fd/0") == "/dev/null"
        # The loader has a library open for a moment.
        until(lambda: sorted(os.listdir(f"/proc/{pid}/fd")) == ["0", "1", "2"])
        assert os.readlink(f"/proc/{pid}/cwd") == "/"
    finally:
        os.kill(pid, signal.SIGKILL)


def test_daemon_that_kills_its_process_group_hits_only_itself() -> None:
    pid = Children().spawn_detached(["sh", "-c", "kill -TERM 0; sleep 600"],
                                    environment={"PATH": "/usr/bin:/bin"})
    until(lambda: not alive(pid))


def test_daemon_that_cannot_be_executed_is_reported() -> None:
    with pytest.raises(ChildMissing, match="mailha-none"):
        Children().spawn_detached(["mailha-none"], environment={"PATH": "/bin"})
    with pytest.raises(ChildFailed):
        Children().spawn_detached(["true"], environment={}, output="/mailha/none/log")


def test_closed_connection_does_not_kill_a_forked_function():
    def send():
        reader, writer = os.pipe()
        os.close(reader)
        os.write(writer, b"QUIT")

    with pytest.raises(ChildFailed, match="BrokenPipeError"):
        Children().bounded(send, timeout=60)
