# SPDX-License-Identifier: GPL-2.0-or-later
"""The running Cyrus master is found, and no other process is mistaken for it."""

from __future__ import annotations

from pathlib import Path

import pytest
from cyrus_node import CyrusNode
from fake_machine import FakeMachine

from mailha.common import errors
from mailha.products.cyrus import master

QUERY = ("-q", "--qf", "installed %{VERSION}-%{RELEASE}\\n")


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch,
         capfd: pytest.CaptureFixture[str]) -> CyrusNode:
    """A node on which nothing runs."""
    return CyrusNode(tmp_path, monkeypatch, capfd)


def master_pid(node: CyrusNode, configuration: str = "/etc/imapd.conf") -> int:
    """Return the pid of the master, 0 for none."""
    process = master.find(node.machine, configuration, 5.0)
    return process.pid if process is not None else 0


@pytest.mark.parametrize("executable", [
    "/usr/lib/cyrus/bin/master", "/usr/libexec/cyrus-imapd/cyrus-master", "/usr/sbin/cyrmaster",
    "/usr/lib/cyrus-imapd/master (deleted)"])
def test_master_is_found_by_its_executable(node: CyrusNode, executable: str) -> None:
    assert master_pid(node) == 0
    node.run_cyrus(executable=executable)
    assert master_pid(node) == 4711


@pytest.mark.parametrize("arguments, configuration", [
    ("master\0-d\0", "/etc/imapd.conf"), ("", "/etc/imapd.conf"),
    ("master\0-C\0/etc/imapd-b.conf\0", "/etc/imapd-b.conf"),
    ("master\0-dC/etc/imapd-b.conf\0", "/etc/imapd-b.conf"),
    ("master\0-l\x0032\0-M\0/etc/cyrus.conf\0-D\0", "/etc/imapd.conf")])
def test_master_is_matched_by_its_configuration(
        node: CyrusNode, arguments: str, configuration: str) -> None:
    """Each buddy has its own configuration. Both run on one node while the other node is down."""
    node.run_cyrus(arguments=arguments)
    for path in ("/etc/imapd.conf", "/etc/imapd-b.conf"):
        assert master_pid(node, path) == (4711 if path == configuration else 0)


@pytest.mark.parametrize("spelling", ["/etc//imapd-b.conf", "/etc/./imapd-b.conf", "./imapd-b.conf",
                                      "imapd-b.conf", "/etc/cyrus/b.conf"])
def test_other_spelling_of_the_configuration_matches(node: CyrusNode, spelling: str) -> None:
    node.put("/etc/imapd-b.conf", "")
    node.link("/etc/cyrus/b.conf", "../imapd-b.conf")
    node.run_cyrus(arguments=f"cyrmaster\0-C\0{spelling}\0")
    node.link("/proc/4711/cwd", "/etc")
    assert master_pid(node, "/etc/imapd-b.conf") == 4711
    assert master_pid(node) == 0


def test_two_masters_are_distinguished(node: CyrusNode) -> None:
    node.run_cyrus(pid=4711, arguments="cyrmaster\0-C\0/etc/imapd-a.conf\0")
    node.run_cyrus(pid=4712, arguments="cyrmaster\0-C\0/etc/imapd-b.conf\0")
    assert [master_pid(node, f"/etc/imapd-{name}.conf") for name in "abc"] == [4711, 4712, 0]


def test_postfix_master_is_ignored(node: CyrusNode) -> None:
    node.run_cyrus(executable="/usr/lib/postfix/sbin/master", arguments="master\0-w\0")
    assert master_pid(node) == 0


def test_cyrus_in_a_container_is_ignored(node: CyrusNode) -> None:
    node.run_cyrus()
    namespace = node.root / "proc/4711/ns/pid"
    namespace.unlink()
    node.link("/proc/4711/ns/pid", "pid:[2]")
    assert master_pid(node) == 0


def test_only_another_mount_namespace_has_other_mounts(node: CyrusNode) -> None:
    node.run_cyrus()
    process = node.machine.processes.read(4711)
    assert process is not None and not master.sees_other_mounts(node.machine, process)
    (node.root / "proc/4711/ns/mnt").unlink()
    assert not master.sees_other_mounts(node.machine, process)      # it has exited
    node.link("/proc/4711/ns/mnt", "mnt:[2]")
    assert master.sees_other_mounts(node.machine, process)


def test_version_falls_back_to_the_package() -> None:
    machine = FakeMachine()
    machine.children.answer(["dpkg-query"], code=1)
    machine.children.answer(["rpm"], code=1)
    machine.children.answer(["rpm", *QUERY, "cyrus-imapd"], stdout=b"installed 2.4.17-15.el7\n")
    version = master.version(machine, "/usr/lib/cyrus-imapd/master", "/etc/imapd.conf", 20.0)
    assert version.text == "2.4.17-15.el7"
    with pytest.raises(errors.Failed, match="cannot determine the version"):
        master.version(machine, "/srv/own/bin/master", "/etc/imapd.conf", 20.0)
