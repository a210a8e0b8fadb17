# SPDX-License-Identifier: GPL-2.0-or-later
"""The configuration keys of each Kopano version, and which version may open which data."""

from __future__ import annotations

from typing import Any, Callable, Dict

import pytest
from kopano_machine import ADDRESS, NAMES, RESOURCE, unit
from kopano_node import VERSION, Node, configuration_files, old_configuration_files

from mailha.node.packages import Version
from mailha.services import records, release

OLD, MIXED, NEW = "old keys", "old keys but server_listen", "new keys"


def files(style: str, data: str) -> Dict[str, str]:
    """Return configuration files with the keys of this style."""
    if style == NEW:
        return configuration_files(data)
    old = old_configuration_files(data)
    return {**old, "server": configuration_files(data)["server"]} if style == MIXED else old


def configure(node: Node, style: str) -> None:
    """Write the files. A server with one configured address listens only there."""
    for name, text in files(style, str(node.data)).items():
        node.write(name, text)


# Keys

@pytest.mark.parametrize("version, style", [
    ("8.0.0.1166-1", OLD), ("8.5.0.0-1", OLD), ("8.5.0.0-1", MIXED), ("8.6.9.0-1", MIXED),
    ("8.7.0.0-1", NEW), ("11.0.2.51-1", NEW)])
def test_configuration_with_the_keys_of_its_version_starts(
        node: Node, version: str, style: str) -> None:
    node.install(version)
    configure(node, style)
    node.started()
    assert sorted(node.launched()) == sorted(NAMES)
    assert node.monitor(10).code == 0
    assert node.stop().code == 0 and node.alive() == []


@pytest.mark.parametrize("version, style, words", [
    ("8.4.5.0-1", MIXED, ["server.cfg", "server_listen", "8.5", f"server_bind = {ADDRESS}"]),
    ("8.4.5.0-1", NEW, ["server.cfg", "server_listen"]),
    ("8.6.9.0-1", NEW, ["gateway.cfg", "imap_listen", "8.7", f"server_bind = {ADDRESS}"]),
    ("8.7.0.0-1", MIXED, ["gateway.cfg", "server_bind", f"imap_listen = {ADDRESS}:143"]),
    (VERSION, OLD, ["server.cfg", "server_bind", f"server_listen = {ADDRESS}:236"]),
    ("9.0.3.0-1", OLD, ["server.cfg", "server_bind", "server_listen"]),
    ("10.0.7-1", OLD, ["server.cfg", "server_bind", "server_listen"]),
    ("11.0.2.51-1", OLD, ["server.cfg", "server_bind", "server_listen"])])
def test_keys_of_another_version_are_refused_with_the_right_ones(
        node: Node, version: str, style: str, words: list[str]) -> None:
    node.install(version)
    configure(node, style)
    before = node.state()
    answer = node.start()
    assert answer.code == 5
    for word in [*words, "line 1"]:
        assert word in answer.reason
    assert node.launched() == [] and node.state() == before


def test_dagent_that_ignores_an_old_key_is_probed_where_it_listens(node: Node) -> None:
    """Measured: it logs nothing and binds to every address."""
    node.write("dagent", f"server_bind = {ADDRESS}\n")
    program = unit(node.machine, "dagent").program
    assert program is not None
    program.listens = {("*", 2003): program.listens[(ADDRESS, 2003)]}
    answer = node.start()
    assert answer.code == 0
    assert "WARNING: /etc/kopano/dagent.cfg line 1: server_bind" in answer.log


@pytest.mark.parametrize("version, has_them", [("8.7.25-1", True), ("9.0.3-1", True),
                                               ("10.0.7-1", False), ("11.0.2-1", False)])
def test_pid_files_are_recorded_only_before_version_10(
        node: Node, version: str, has_them: bool) -> None:
    node.install(version)
    for name in NAMES:
        program = unit(node.machine, name).program
        assert program is not None
        program.pid_file = program.pid_file if has_them else ""
    node.started()
    record = records.read(node.machine, RESOURCE)  # type: ignore[arg-type]
    assert record is not None
    assert {bool(service.pid_file) for service in record.services} == {has_them}
    assert node.monitor(10).code == 0 and node.stop().code == 0


# Which version may open the data

def ran(node: Node, version: str) -> None:
    """Record that this version last ran on the data, on the other node."""
    release.write(node.machine, str(node.data),  # type: ignore[arg-type]
                  release.Record("kopano", Version(version), "bob", 1_600_000_000.0), 5.0)


def recorded(node: Node) -> str:
    """Return the version in the record of the last run."""
    record = release.read(node.machine, str(node.data), 5.0)  # type: ignore[arg-type]
    return record.version.text if record else ""


def accept(node: Node, version: str) -> None:
    release.accept(node.machine, RESOURCE, Version(version))  # type: ignore[arg-type]


@pytest.mark.parametrize("before", ["8.7.25.1-0+1", "11.0.2-1"])
def test_older_software_never_opens_newer_data(node: Node, before: str) -> None:
    ran(node, before)
    accept(node, VERSION)
    state = node.state()
    answer = node.start()
    assert answer.code == 5
    for word in (VERSION, before, "older", "'bob'", "update this node"):
        assert word in answer.reason
    assert node.launched() == [] and node.state() == state


@pytest.mark.parametrize("before", ["8.7.25.0-0+122.9", "1:8.7.0-1"])
def test_newer_build_of_the_same_release_starts(node: Node, before: str) -> None:
    ran(node, before)
    node.started()
    assert recorded(node) == VERSION


@pytest.mark.parametrize("before", ["8.6.9.0-1", "8.6.82-1"])
def test_newer_release_waits_for_approval(node: Node, before: str) -> None:
    ran(node, before)
    state = node.state()
    answer = node.start()
    assert answer.code == 5
    # crm_mon shows the first 128 characters.
    assert f"'mailha accept-version {RESOURCE}'" in answer.reason[:128]
    assert "'mailha backup'" in answer.reason
    for word in (VERSION, before, "newer release"):
        assert word in answer.reason
    assert node.launched() == [] and node.state() == state
    accept(node, VERSION)
    node.started()
    assert recorded(node) == VERSION


@pytest.mark.parametrize("approved", ["8.7.24.0-1", "8.7.25.0-0+124.1", "8.7.25", "9.0.0"])
def test_approval_is_for_exactly_one_version(node: Node, approved: str) -> None:
    ran(node, "8.6.9.0-1")
    accept(node, approved)
    assert node.start().code == 5
    assert node.launched() == []
    assert node.machine.files.exists(release.path_of(RESOURCE))


def test_start_consumes_the_approval(node: Node) -> None:
    ran(node, "8.6.9.0-1")
    accept(node, VERSION)
    node.started()
    assert not node.machine.files.exists(release.path_of(RESOURCE))
    assert node.stop().code == 0
    node.started()
    assert node.stop().code == 0
    ran(node, "8.6.9.0-1")      # a backup is restored
    assert node.start().code == 5


def test_refused_start_keeps_the_approval(node: Node) -> None:
    ran(node, "8.6.9.0-1")
    accept(node, VERSION)
    node.database.die()
    assert node.start(timeout=60).code == 1
    assert node.machine.files.exists(release.path_of(RESOURCE))
    assert recorded(node) == "8.6.9.0-1"


def test_unreadable_approval_is_refused(node: Node) -> None:
    ran(node, "8.6.9.0-1")
    node.machine.files.put(release.path_of(RESOURCE), b"yes\n")
    answer = node.start()
    assert answer.code in (1, 5) and "accept-version" in answer.reason
    assert node.launched() == []


def test_data_without_a_record_warns_and_starts(node: Node) -> None:
    answer = node.start()
    assert answer.code == 0
    assert f"WARNING: {node.data} has no record of the version that last ran" in answer.log
    assert recorded(node) == VERSION


@pytest.mark.parametrize("damage", [b"", b"format 2\nend\n"])
def test_damaged_record_waits_for_approval(node: Node, damage: bytes) -> None:
    """The last version is unknown; a later mailha may have written the record for newer data."""
    (node.data / release.RECORD_FILE_NAME).write_bytes(damage)
    answer = node.start()
    assert answer.code == 5 and node.launched() == []
    assert answer.reason.startswith(
        f"the start needs 'mailha accept-version {RESOURCE}': the record of the")
    assert (node.data / release.RECORD_FILE_NAME).read_bytes() == damage
    accept(node, VERSION)
    answer = node.start()
    assert answer.code == 0 and "the administrator has allowed" in answer.log
    assert recorded(node) == VERSION
    assert not node.machine.files.exists(release.path_of(RESOURCE)), "it counts once"


def test_symlinked_record_is_not_followed(node: Node) -> None:
    """The directory belongs to Kopano's user, who could point it at /etc/shadow."""
    target = node.data.parent / "target"
    target.write_text("mine")
    (node.data / release.RECORD_FILE_NAME).symlink_to(target)
    answer = node.start()
    assert answer.code == 5 and "symbolic link" in answer.reason
    accept(node, VERSION)
    assert node.start().code == 0
    assert target.read_text() == "mine" and recorded(node) == VERSION


def test_version_is_recorded_before_the_server_starts(node: Node) -> None:
    seen = []
    start = node.machine.systemd.start

    def spy(name: str, **more: object) -> str:
        seen.append((name, recorded(node)))
        return start(name, **more)  # type: ignore[arg-type]

    node.machine.systemd.start = spy  # type: ignore[assignment]
    node.started()
    assert seen[0] == ("kopano-server.service", VERSION)


def test_record_names_the_node(node: Node) -> None:
    node.started()
    assert "node alice\n" in (node.data / release.RECORD_FILE_NAME).read_text()


def test_frontends_neither_read_nor_write_the_record(make_node: Callable[..., Node]) -> None:
    node = make_node(names=("gateway", "ical"))
    ran(node, "11.0.0-1")
    node.started()
    assert recorded(node) == "11.0.0-1"


@pytest.mark.parametrize("before", ["", "8.7.24.0-1"])
def test_server_that_logs_newer_data_bans_the_node(node: Node, before: str) -> None:
    """The server exits with 0. Only a lost record or a restored database leads to this attempt.

    The record must not name this version afterwards. Otherwise the newer version on the other node
    would need approval to open its own data.
    """
    if before:
        ran(node, before)
    program = unit(node.machine, "server").program
    assert program is not None
    program.exit_after, program.listen_after = 0.5, 60.0
    node.machine.children.answer(["journalctl"], stdout=(
        b"[crit   ] WARNING: Database version (9,0,0,0,119) is newer than the server version "
        b"(8,7,25,0,118)\n[warning] You can force the server to start with a flag\n"))
    answer = node.start()
    assert answer.code == 5
    assert "9,0,0,0,119" in answer.reason and "update Kopano on this node" in answer.reason
    assert recorded(node) == before
    assert node.stop().code == 0 and not node.is_marked()


NEWER = (b"[crit   ] WARNING: Database version (9,0,0,0,119) is newer than the server version "
         b"(8,7,25,0,118)\n")


def test_newer_data_is_detected_with_an_init_script_unit(node: Node) -> None:
    """systemd reports the unit as active (exited) after its daemon has died."""
    server = unit(node.machine, "server")
    assert server.program is not None
    server.remain = True
    server.program.exit_after, server.program.listen_after = 0.5, 60.0
    node.machine.children.answer(["journalctl"], stdout=NEWER)
    answer = node.start()
    assert answer.code == 5 and "9,0,0,0,119" in answer.reason, str(answer)


def test_server_that_exits_during_the_socket_check_reports_why(node: Node) -> None:
    """The server listens before it checks its database, so it may exit between two checks."""
    node.machine.children.answer(["journalctl"], stdout=NEWER)
    owned_inodes = node.machine.sockets.owned_inodes

    def die_first(pid: int, wanted: Any = None) -> Any:
        main = unit(node.machine, "server").main
        if main is not None and main.pid == pid:
            main.die(0)
            return set()
        return owned_inodes(pid, wanted)

    node.machine.sockets.owned_inodes = die_first  # type: ignore[method-assign]
    answer = node.start()
    assert answer.code == 5 and "9,0,0,0,119" in answer.reason, str(answer)
