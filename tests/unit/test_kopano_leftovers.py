# SPDX-License-Identifier: GPL-2.0-or-later
"""The files that a dead Kopano leaves behind, and its last log message."""

from __future__ import annotations

import errno
import os
import time
from pathlib import Path
from typing import Any

import pytest
from fake_machine import FakeMachine, Program, Ran, Script
from hypothesis import given
from hypothesis import strategies as st

from mailha.common import errors
from mailha.node.commands import ChildResult
from mailha.node.machine import Machine
from mailha.products.kopano import files, logs
from mailha.services import managers
from mailha.services.service import Service

SOCKET = "/var/run/kopano/server.sock"
LOCK = "/tmp/kopano-upgrade-lock"


def service(name: str, *, pipes: tuple[str, ...] = (), pid_file: str | None = None) -> Service:
    return Service(name, unit=f"kopano-{name}.service", program=f"/usr/sbin/kopano-{name}",
                   configuration=f"/etc/kopano/{name}.cfg",
                   default_configuration=f"/etc/kopano/{name}.cfg", pipes=pipes,
                   pid_file=f"/run/kopano/{name}.pid" if pid_file is None else pid_file)


SPOOLER, SERVER = service("spooler"), service("server", pipes=(SOCKET,))


def machine_with(pid: object, name: str = "spooler") -> Any:
    """Return a machine with a pid file."""
    machine: Any = FakeMachine()
    machine.files.make_directory("/run/kopano")
    machine.files.put(f"/run/kopano/{name}.pid", f"{pid}".encode())
    return machine


# Pid files

@pytest.mark.parametrize("pid", ["4711\n", "4711", "", "\n", "0\n", "99999999999999999999"])
def test_pid_file_without_a_process_is_removed(pid: str) -> None:
    machine = machine_with(pid)
    assert files.clear(machine, [SPOOLER]) == ["/run/kopano/spooler.pid"]
    assert not machine.files.exists("/run/kopano/spooler.pid")
    assert files.clear(machine, [SPOOLER]) == []


def test_pid_file_naming_another_instance_is_removed() -> None:
    machine = machine_with("")
    machine.processes.run(Program(SPOOLER.program, pid_file=SPOOLER.pid_file, arguments=[
        SPOOLER.program, "-c", "/etc/kopano/second.cfg"]))
    assert files.clear(machine, [SPOOLER]) == [SPOOLER.pid_file]


def test_script_is_recognised_by_its_path() -> None:
    search = service("search")
    machine = machine_with("", "search")
    machine.processes.run(Program("/usr/bin/python3.11", pid_file=search.pid_file, arguments=[
        "/usr/bin/python3", "/usr/sbin/kopano-search", "-F"]))
    assert files.clear(machine, [search]) == []


def test_old_pid_file_of_a_waiting_server_is_removed() -> None:
    """Measured: while the server waits for MySQL, the file has the pid of the previous run."""
    machine = machine_with("4711", "server")
    machine.processes.run(Program(SERVER.program))
    assert files.clear(machine, [SERVER]) == [SERVER.pid_file]


@pytest.mark.parametrize("content", ["root:x:0:0:root:/root:/bin/bash\n", "12 34", "x" * 100, "-1"])
def test_configured_file_that_is_not_a_pid_file_is_kept(content: str) -> None:
    machine: Any = FakeMachine()
    machine.files.put("/etc/passwd", content.encode())
    assert files.clear(machine, [service("spooler", pid_file="/etc/passwd")]) == []
    assert machine.files.exists("/etc/passwd")


def test_pid_file_on_a_dead_disk_does_not_hang() -> None:
    machine: Any = FakeMachine()
    machine.files.put("/srv/mail/spooler.pid", b"4711")
    machine.children.hanging.add("read_leftover")
    assert files.clear(machine, [service("spooler", pid_file="/srv/mail/spooler.pid")]) == []
    machine.children.hanging.clear()
    assert files.clear(machine, [service("spooler", pid_file="/srv/mail/spooler.pid")]) == [
        "/srv/mail/spooler.pid"]


def test_nothing_is_removed_without_pid_files() -> None:
    assert files.clear(machine_with("1"), [service("spooler", pid_file="")]) == []


def test_unwritable_run_is_reported() -> None:
    machine = machine_with("4711")
    machine.files.failing["/run"] = errno.EROFS
    with pytest.raises(errors.Failed, match="/run/kopano/spooler.pid.*Read-only"):
        files.clear(machine, [SPOOLER])


# Sockets and the upgrade lock

def test_only_a_socket_without_listener_is_removed() -> None:
    machine: Any = FakeMachine()
    machine.files.put(SOCKET, b"")
    assert files.clear(machine, [SERVER]) == [SOCKET]
    machine.processes.run(Program(SERVER.program, listens={SOCKET: Script()}))
    assert files.clear(machine, [SERVER]) == []
    assert machine.files.exists(SOCKET)


def test_socket_in_use_under_its_other_name_is_kept() -> None:
    machine: Any = FakeMachine()
    machine.files.put(SOCKET, b"")
    machine.processes.run(Program("/usr/bin/other", listens={"/run/kopano/server.sock": Script()}))
    assert files.clear(machine, [SERVER]) == []


def test_socket_is_kept_while_its_service_has_a_process() -> None:
    """The process may be about to bind it."""
    machine: Any = FakeMachine()
    machine.files.put(SOCKET, b"")
    machine.processes.run(Program(SERVER.program))
    assert files.clear(machine, [SERVER]) == []


def test_real_socket_is_distinguished_from_a_file(tmp_path: Path) -> None:
    import socket
    machine = Machine(str(tmp_path))
    (tmp_path / "proc/net").mkdir(parents=True)
    (tmp_path / "proc/net/unix").write_text("Num\n")
    (tmp_path / "run").mkdir()
    directory = os.open(tmp_path / "run", os.O_RDONLY)
    try:
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(f"/proc/self/fd/{directory}/s")
    finally:
        os.close(directory)
    (tmp_path / "run/f").write_text("mail")
    assert files.clear(machine, [service("server", pipes=("/run/s", "/run/f", "/run/d"))]) == [
        "/run/s"]
    assert [path.name for path in (tmp_path / "run").iterdir()] == ["f"]


def test_upgrade_lock_is_kept_while_any_server_runs() -> None:
    machine: Any = FakeMachine()
    machine.files.put(LOCK, b"")
    machine.processes.run(Program(SERVER.program, [SERVER.program, "-c", "/etc/kopano/second.cfg"]))
    assert files.clear(machine, [SERVER]) == []


# What a start needs

def test_run_directory_is_created_as_the_init_scripts_do() -> None:
    machine: Any = FakeMachine()
    machine.children.answer(["install"])
    files.make_run_directory(machine)
    assert machine.children.ran[0].argv == [
        "install", "-d", "-m", "0775", "-o", "kopano", "-g", "kopano", "/run/kopano"]
    machine.files.make_directory("/run/kopano")
    files.make_run_directory(machine)
    assert len(machine.children.ran) == 1


def test_failure_to_create_the_run_directory_is_reported() -> None:
    machine: Any = FakeMachine()
    machine.children.answer(["install"], code=1, stderr=b"install: invalid user: 'kopano'\n")
    with pytest.raises(errors.Failed, match="cannot create /run/kopano.*invalid user"):
        files.make_run_directory(machine)
    machine.children.answer(["install"], takes=1000)
    with pytest.raises(errors.Failed, match="timed out after"):
        files.make_run_directory(machine)


@pytest.mark.parametrize("path, text, locale", [
    ("/etc/default/kopano", 'KOPANO_LOCALE="de_DE.UTF-8"\n', "de_DE.UTF-8"),
    ("/etc/sysconfig/kopano", "# KOPANO_LOCALE=x\n export KOPANO_LOCALE='C.UTF-8' # y\n",
     "C.UTF-8"),
    ("/etc/default/kopano", "KOPANO_LOCALE=nl_NL@euro\n", "nl_NL@euro"),
    ("/etc/default/kopano", "KOPANO_LOCALE=$(reboot)\n", "C"),
    ("/etc/default/kopano", "KOPANO_LOCALE=\n", "C"), ("/x", "", "C")])
def test_environment_is_that_of_the_init_scripts(path: str, text: str, locale: str) -> None:
    machine: Any = FakeMachine()
    machine.files.put(path, text.encode())
    environment = files.environment(machine)
    assert environment["LC_ALL"] == environment["LANG"] == locale
    assert environment["KOPANO_USERSCRIPT_LOCALE"] == "C" and "/usr/sbin" in environment["PATH"]


def test_locale_of_userscripts() -> None:
    machine: Any = FakeMachine()
    machine.files.put("/etc/default/kopano", b"KOPANO_USERSCRIPT_LOCALE=de_DE.UTF-8\n")
    environment = files.environment(machine)
    assert (environment["LC_ALL"], environment["KOPANO_USERSCRIPT_LOCALE"]) == ("C", "de_DE.UTF-8")


# The last log message

NOW = time.mktime((2026, 11, 21, 12, 0, 0, 0, 0, -1))


def chosen(*lines: str) -> str:
    return logs.most_informative_line(list(lines), NOW)[1]


def test_last_serious_line_counts() -> None:
    assert chosen("2026-11-21T12:00:01.000001: [=======] Starting kopano-server version 8.7.25",
                  "2026-11-21T12:00:02.000001: [crit   ] Unable to bind to port 236: in use",
                  "2026-11-21T12:00:02.100001: [notice ] Shutting down",
                  "2026-11-21T12:00:02.200001: [=======] Server shutdown complete.") == \
        "Unable to bind to port 236: in use"


def test_without_a_serious_line_the_last_one_counts() -> None:
    assert chosen(
        "2026-11-21T12:00:02.000001: [notice ] Unable to connect, retrying in 10s: x") == \
        "Unable to connect, retrying in 10s: x"
    assert chosen() == ""


def test_lines_from_before_the_start_do_not_count() -> None:
    assert chosen("2026-11-21T11:59:59.999999: [error  ] an old story", "  of two lines",
                  "2026-11-21T12:00:00.000000: [notice ] here we go") == "here we go"
    assert chosen("Sat Nov 21 11:59:59 2026: [error  ] an old story") == ""


def test_time_format_before_8_7() -> None:
    assert chosen("Sat Nov 21 12:00:01 2026: [error  ] Unable to create socket") == \
        "Unable to create socket"
    assert chosen("Thu Jan  1 00:00:00 1970: [error  ] old") == ""


def test_newer_data_message_wins_over_the_advice_to_force() -> None:
    words = chosen(
        "2026-11-21T12:00:02.0: [warning] WARNING: Database version (9,0,0,0,119) is newer than "
        "the server version (8,7,25,0,118)",
        "2026-11-21T12:00:02.0: [warning]    You can force the server to start with "
        "--ignore-database-version-conflict",
        "2026-11-21T12:00:02.0: [crit   ] something else",
        "An error occurred: invalid version. Please check logfile file:x for details.")
    assert words.startswith("WARNING: Database version (9,0,0,0,119) is newer")
    assert logs.reports_newer_data(words) and not logs.reports_newer_data("something else")


def test_standard_error_has_no_time() -> None:
    assert chosen('Config error: Unknown option "server_bind" found!', "bye") == \
        'Config error: Unknown option "server_bind" found!'


@given(st.lists(st.text()), st.floats(0, 2e9))
def test_any_log_becomes_one_short_printable_line(lines: list[str], since: float) -> None:
    rank, text = logs.most_informative_line(lines, since)
    assert bool(rank) == bool(text) and text.isprintable() and len(text) <= 300


def machine_that_logged(tmp_path: Path, text: str, *, age: float = 0.0) -> Machine:
    path = tmp_path / "var/log/kopano/server.log"
    path.parent.mkdir(parents=True)
    path.write_text(text)
    os.utime(path, (time.time() - age, time.time() - age))
    return Machine(str(tmp_path))


def last_message(machine: Any, since: float, log_file: str = "/var/log/kopano/server.log",
                 output: str = "/nothing") -> str:
    return logs.last_message(machine, SERVER, since=since, log_file=log_file, output=output)


def test_log_of_any_size_is_read_from_its_end(tmp_path: Path) -> None:
    machine = machine_that_logged(tmp_path, "[error  ] early\n" + "[notice ] dull\n" * 100_000
                                  + "[error  ] late\n[notice ] dull\n")
    assert last_message(machine, time.time() - 60) == "late"


def test_partial_first_line_of_the_tail_is_skipped(tmp_path: Path) -> None:
    machine = machine_that_logged(tmp_path, "[error  ] " + "x" * 70_000 + "\n")
    assert last_message(machine, time.time() - 60) == ""


def test_log_unchanged_since_the_start_is_ignored(tmp_path: Path) -> None:
    machine = machine_that_logged(tmp_path, "[error  ] old\n", age=3600)
    assert last_message(machine, time.time() - 60) == ""


def test_missing_log_gives_no_message(tmp_path: Path) -> None:
    machine = Machine(str(tmp_path))
    assert last_message(machine, 0.0) == "" and last_message(machine, 0.0, log_file="") == ""


def test_standard_error_is_used_if_the_log_has_no_error(tmp_path: Path) -> None:
    machine = machine_that_logged(tmp_path, "[notice ] dull\n")
    (tmp_path / "output").write_text("Config error: bad\n")
    assert last_message(machine, time.time() - 60, output="/output") == "Config error: bad"


def test_output_of_a_unit_is_read_from_the_journal() -> None:
    machine: Any = FakeMachine()
    machine.children.answer(["journalctl"], stdout=b"Config error: \xff bad\n")
    assert last_message(machine, 1000.7, log_file="", output="") == "Config error: \ufffd bad"
    assert {"--since=@1000", "_SYSTEMD_UNIT=kopano-server.service"} <= set(
        machine.children.ran[0].argv)
    machine.children.answer(["journalctl"], takes=1000)
    assert last_message(machine, 1000.7, log_file="", output="") == ""
    assert machine.clock.slept <= 5


def test_last_line_of_a_verbose_unit_is_found() -> None:
    def journalctl(ran: Ran) -> ChildResult:
        """Simulate systemd 252 with --since: --lines counts from the end only with --reverse."""
        lines = [f"line {number}" for number in range(1000)] + ["Config error: the last one"]
        most = next(int(word.partition("=")[2]) for word in ran.argv if word.startswith("--lines="))
        return ChildResult(0,
                           "\n".join(lines[::-1 if "--reverse" in ran.argv else 1][:most]).encode())

    machine: Any = FakeMachine()
    machine.children.answer(["journalctl"], function=journalctl)
    assert managers.last_line(machine, "kopano-server.service", 0.0) == "Config error: the last one"
