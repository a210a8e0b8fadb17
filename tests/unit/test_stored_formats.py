# SPDX-License-Identifier: GPL-2.0-or-later
"""This release reads the files that mailha 0.1.0 has stored, with the same meaning.

A package update restarts nothing. The mail keeps running, and the new code does the next monitor,
stop and start. data/stored has files as 0.1.0 wrote them: each folder is the tree of one node, and
@TOP@ is a placeholder for the test's data directory.

Never change these files. If you change a format, keep reading the old one, and add files in the new
format. test_stored_releases.py reads the files of the later releases.
"""

from __future__ import annotations

import os
from pathlib import Path

import cyrus_instance
import pytest
from cli_machine import call as tool
from cyrus_node import CyrusNode
from guard_node import GuardNode
from kopano_machine import unit
from sync_node import RESOURCE, SyncNode, replicate
from sync_node import call as sync

from mailha.peering.protocol import Refused
from mailha.sync import settings
from mailha.sync.generation import increment_in_file

STORED = Path(__file__).parent / "data" / "stored"


def restore(name, put, top="@TOP@"):
    """Copy stored files to a node. put: writes one file of the node. top: the value of @TOP@."""
    files = [path for path in (STORED / name).rglob("*") if path.is_file()]
    assert files
    for path in files:
        text = path.read_text().replace("@TOP@", str(top))
        inside = "/" + str(path.relative_to(STORED / name))
        if inside.startswith("/@TOP@/"):
            Path(inside.replace("/@TOP@", str(top))).write_text(text)
        else:
            put(inside, text)


def put_on(machine):
    return lambda path, text: machine.files.put(path, text.encode())


def run_units(machine):
    """Start all units, as they ran before the update."""
    machine.systemd.reload()
    for name in list(machine.systemd._units):
        machine.systemd.start(name)
    machine.clock.sleep(10.0)


def assert_runs_and_stops(node):
    """Assert that a running resource is reported as running without a warning, and stops."""
    for answer in (node.probe(), node.monitor(), node.monitor(level=10)):
        assert (answer.code, answer.log) == (0, "")
    answer = node.stop()
    assert answer.code == 0 and "WARNING" not in answer.log, answer


def test_kopano_keeps_running_and_stops(node):
    restore("kopano", put_on(node.machine), node.data)
    run_units(node.machine)
    assert_runs_and_stops(node)
    assert node.alive() == [] and not node.is_marked()
    assert node.start().code == 0


def test_guard_is_assigned_to_its_resource(node):
    restore("kopano", put_on(node.machine), node.data)
    node.machine.systemd.reload()
    assert "kopano_services" in tool(node.machine, "guards", "show").out
    assert "is active on this node" in tool(node.machine, "guards", "off", "kopano_services").err
    node.machine.files.remove("/run/mailha/active/kopano_services")
    assert tool(node.machine, "guards", "off", "kopano_services").code == 0
    assert not [path for path in node.machine.files.content if path.endswith("zz-mailha.conf")]


def test_stopping_server_gets_no_second_sigterm(node):
    """A second SIGTERM aborts an upgrade of Kopano's database."""
    node.parameters.update(manager="direct", services="server")
    program = unit(node.machine, "server").program
    program.term_takes = 100.0
    server = node.machine.processes.run(program)
    assert (server.pid, server.start_time) == (1002, 101002), "as stored"
    restore("kopano-direct", put_on(node.machine), node.data)
    assert (node.monitor().code, node.monitor().log) == (0, "")
    server.signal(15)
    assert node.stop().code == 0
    assert server.terms == 1 and not server.here


def test_older_software_is_refused_and_accepted_version_starts(node):
    restore("kopano", put_on(node.machine), node.data)
    node.machine.files.remove("/run/mailha/active/kopano_services")
    node.install("8.7.20.0-0+1.1")
    node.refuses(5, "is older than 8.7.25.0-0+123.1", "on node 'alice'")
    node.install("11.0.1-1")
    node.refuses(5, "is a newer release than 8.7.25.0-0+123.1")
    node.install("11.0.2.51-1")
    assert node.start().code == 0


def test_bluemind_keeps_running_and_stops(mailnode):
    restore("bluemind", put_on(mailnode.machine), mailnode.record)
    run_units(mailnode.machine)
    assert_runs_and_stops(mailnode)
    assert mailnode.alive() == []
    mailnode.install("4.8.9-1")
    mailnode.refuses(5, "is older than 4.9.2-1")


def test_cyrus_keeps_running_and_stops(tmp_path, capfd, monkeypatch):
    node = cyrus_instance.Node(tmp_path, capfd)
    cyrus_instance.prepare(monkeypatch, node)
    restore("cyrus", put_on(node.machine), tmp_path)
    run_units(node.machine)
    assert_runs_and_stops(node)
    assert node.alive(node.one) == []
    node.install("3.4.0")
    node.refuses(5, "is older than 3.6.1")


@pytest.mark.parametrize("stored, code", [("fencing", 0), ("fencing-off", 5)])
def test_stored_fencing_verdict_is_used_if_pacemaker_hangs(stored, code, monkeypatch, capfd):
    guard = GuardNode(monkeypatch, capfd)
    guard.pacemaker.silent = {"cibadmin"}
    restore(stored, put_on(guard.machine))
    assert guard.probe().code == (7 if code else 0)
    answer = guard.start()
    assert answer.code == code and ("STONITH is off" in answer.reason) == bool(code)


def test_cyrus_storage_keeps_running_with_its_stored_paths(tmp_path, monkeypatch, capfd):
    node = CyrusNode(tmp_path, monkeypatch, capfd)
    node.mount_the_usual()
    restore("cyrus-storage", node.put)
    assert node.monitor().code == 0
    (tmp_path / "etc/imapd.conf").unlink()
    assert node.monitor().code == 190
    node.unmount("/var/spool/cyrus")
    assert node.monitor().code == 1 and "/var/spool/cyrus/mail" in node.monitor().reason


@pytest.fixture
def pair(tmp_path, monkeypatch):
    """Return alice, the last sender, and bob."""
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr("mailha.sync.diff.CIB_TIMEOUT", 0.0)
    nodes = []
    for name in ("alice", "bob"):
        node = SyncNode(tmp_path / name)
        # The user who runs the tests acts as root on the node.
        node.write("/etc/passwd", f"root:x:{os.getuid()}:{os.getgid()}::/root:/bin/sh\n")
        node.write("/etc/group", f"root:x:{os.getgid()}:\n")
        restore(f"sync-{name}", node.write)
        nodes.append(node)
    return nodes


def test_pairing_is_kept_and_can_be_removed(pair):
    for node, peer in zip(pair, ("bob", "alice")):
        assert f"Paired with {peer}." in sync(node, "status").out
        assert sync(node, "pair", "--remove", peer).code == 0
        assert node.read("/root/.ssh/authorized_keys") == ""
        assert node.read("/etc/mailha/sync/known_hosts") == ""


def test_sender_keeps_its_settings_pause_and_generation(pair):
    alice, _ = pair
    assert "paused by the administrator" in sync(alice, "status").err
    assert "the disk is being replaced" in sync(alice, "status").err
    stored = settings.read(alice.machine, RESOURCE)
    assert (stored.node, stored.generation, stored.include) == ("alice", 7, ("/etc/",))
    assert increment_in_file(alice.machine, "/srv/shared", RESOURCE, "alice", 1, 60.0) == 8


def test_kept_copies_are_listed(pair):
    _, bob = pair
    assert bob.kept() == ["/etc/app.conf conflict", "/etc/app.conf replaced",
                          "/etc/gone.conf deleted"]
    listed = sync(bob, "kept").out
    assert "changed on the standby" in listed and "3 copies, 33 bytes" in listed


def test_receiver_keeps_its_generation_and_manifest(pair):
    alice, bob = pair
    with pytest.raises(Refused, match="generation 6 of alice is older than generation 7 of alice"):
        replicate(alice, bob, generation=6)
    # A file that was never replicated is not deleted. A file in the manifest is not a conflict.
    alice.path("/etc/same.conf").unlink()
    alice.write("/etc/app.conf", "three\n")
    bob.write("/etc/own.conf", "of bob\n")
    replicate(alice, bob, generation=7)
    assert not bob.path("/etc/same.conf").exists() and bob.read("/etc/own.conf") == "of bob\n"
    assert bob.read("/etc/app.conf") == "three\n"
    assert bob.kept().count("/etc/app.conf conflict") == 1


def test_former_sender_keeps_unsent_changes(pair):
    alice, bob = pair
    alice.write("/etc/app.conf", "not sent\n")
    replicate(bob, alice, generation=8)
    assert alice.read("/etc/app.conf") == "not sent\n"
    replicate(bob, alice, generation=8, force=True)
    assert alice.read("/etc/app.conf") == "two\n" and alice.kept() == ["/etc/app.conf unsent"]
