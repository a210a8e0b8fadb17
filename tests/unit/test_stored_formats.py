# SPDX-License-Identifier: GPL-2.0-or-later
"""What mailha 0.1.0 has stored is read by this one, and means what it meant.

An update of the package restarts nothing: the mail runs on, and the next monitor, stop and start
are those of the new code. data/stored holds files as 0.1.0 has written them, each folder the tree
of one node; @TOP@ stands for where a test has its data. They are never changed: who changes a
format reads the old one, too, and adds what the new release stores.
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
from sync_node import RESOURCE, SyncNode, bring
from sync_node import call as sync

from mailha.sync import settings
from mailha.sync.generation import increment_in_file
from mailha.sync.protocol import Refused

STORED = Path(__file__).parent / "data" / "stored"


def restore(name, put, top="@TOP@"):
    """Let a node have what is stored. put: writes a file of the node; top: its directory."""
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
    """Let all units run, as they did before the update."""
    machine.systemd.reload()
    for name in list(machine.systemd._units):
        machine.systemd.start(name)
    machine.clock.sleep(10.0)


def lives_on(node):
    """Assert that a running resource is found running, without a word of doubt, and stops."""
    for answer in (node.probe(), node.monitor(), node.monitor(level=10)):
        assert (answer.code, answer.log) == (0, "")
    answer = node.stop()
    assert answer.code == 0 and "WARNING" not in answer.log, answer


def test_kopano_runs_on_and_stops(node):
    restore("kopano", put_on(node.machine), node.data)
    run_units(node.machine)
    lives_on(node)
    assert node.alive() == [] and not node.is_marked()
    assert node.start().code == 0


def test_a_guard_is_known_as_that_of_its_resource(node):
    restore("kopano", put_on(node.machine), node.data)
    node.machine.systemd.reload()
    assert "kopano_services" in tool(node.machine, "guards", "show").out
    assert "is active on this node" in tool(node.machine, "guards", "off", "kopano_services").err
    node.machine.files.remove("/run/mailha/active/kopano_services")
    assert tool(node.machine, "guards", "off", "kopano_services").code == 0
    assert not [path for path in node.machine.files.content if path.endswith("zz-mailha.conf")]


def test_a_server_that_was_told_to_end_is_not_told_twice(node):
    """The second SIGTERM cuts an upgrade of Kopano's database short."""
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


def test_older_software_is_refused_and_what_was_accepted_starts(node):
    restore("kopano", put_on(node.machine), node.data)
    node.machine.files.remove("/run/mailha/active/kopano_services")
    node.install("8.7.20.0-0+1.1")
    node.refuses(5, "is older than 8.7.25.0-0+123.1", "on node 'alice'")
    node.install("11.0.1-1")
    node.refuses(5, "is a newer release than 8.7.25.0-0+123.1")
    node.install("11.0.2.51-1")
    assert node.start().code == 0


def test_bluemind_runs_on_and_stops(mailnode):
    restore("bluemind", put_on(mailnode.machine), mailnode.record)
    run_units(mailnode.machine)
    lives_on(mailnode)
    assert mailnode.alive() == []
    mailnode.install("4.8.9-1")
    mailnode.refuses(5, "is older than 4.9.2-1")


def test_cyrus_runs_on_and_stops(tmp_path, capfd, monkeypatch):
    node = cyrus_instance.Node(tmp_path, capfd)
    cyrus_instance.prepare(monkeypatch, node)
    restore("cyrus", put_on(node.machine), tmp_path)
    run_units(node.machine)
    lives_on(node)
    assert node.alive(node.one) == []
    node.install("3.4.0")
    node.refuses(5, "is older than 3.6.1")


@pytest.mark.parametrize("stored, code", [("fencing", 0), ("fencing-off", 5)])
def test_what_was_found_about_fencing_counts_while_pacemaker_is_silent(
        stored, code, monkeypatch, capfd):
    guard = GuardNode(monkeypatch, capfd)
    guard.pacemaker.silent = {"cibadmin"}
    restore(stored, put_on(guard.machine))
    assert guard.probe().code == (7 if code else 0)
    answer = guard.start()
    assert answer.code == code and ("STONITH is off" in answer.reason) == bool(code)


def test_cyrus_storage_runs_on_and_knows_its_paths(tmp_path, monkeypatch, capfd):
    node = CyrusNode(tmp_path, monkeypatch, capfd)
    node.mount_the_usual()
    restore("cyrus-storage", node.put)
    assert node.monitor().code == 0
    (tmp_path / "etc/imapd.conf").unlink()
    assert node.monitor().code == 0
    node.unmount("/var/spool/cyrus")
    assert node.monitor().code == 1 and "/var/spool/cyrus/mail" in node.monitor().reason


@pytest.fixture
def pair(tmp_path, monkeypatch):
    """Return alice, who was sending, and bob."""
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr("mailha.sync.diff.CIB_TIMEOUT", 0.0)
    made = []
    for name in ("alice", "bob"):
        node = SyncNode(tmp_path / name)
        # Whoever runs the tests is the root of that node.
        node.write("/etc/passwd", f"root:x:{os.getuid()}:{os.getgid()}::/root:/bin/sh\n")
        node.write("/etc/group", f"root:x:{os.getgid()}:\n")
        restore(f"sync-{name}", node.write)
        made.append(node)
    return made


def test_a_pair_stays_paired_until_it_is_taken_apart(pair):
    for node, peer in zip(pair, ("bob", "alice")):
        assert f"Paired with {peer}." in sync(node, "status").out
        assert sync(node, "pair", "--remove", peer).code == 0
        assert node.read("/root/.ssh/authorized_keys") == ""
        assert node.read("/etc/mailha/sync/known_hosts") == ""


def test_a_sender_keeps_its_orders_its_pause_and_its_generation(pair):
    alice, _ = pair
    assert "paused by the administrator" in sync(alice, "status").err
    assert "the disk is being replaced" in sync(alice, "status").err
    found = settings.read(alice.machine, RESOURCE)
    assert (found.node, found.generation, found.include) == ("alice", 7, ("/etc/",))
    assert increment_in_file(alice.machine, "/srv/shared", RESOURCE, "alice", 1, 60.0) == 8


def test_kept_copies_are_listed(pair):
    _, bob = pair
    assert bob.kept() == ["/etc/app.conf conflict", "/etc/app.conf replaced",
                          "/etc/gone.conf deleted"]
    listed = sync(bob, "kept").out
    assert "changed on the standby" in listed and "3 copies, 33 bytes" in listed


def test_a_receiver_knows_the_newest_generation_and_what_was_agreed_on(pair):
    alice, bob = pair
    with pytest.raises(Refused, match="generation 6 of alice is older than generation 7 of alice"):
        bring(alice, bob, generation=6)
    # What was never replicated is not deleted, and what was agreed on is no conflict.
    alice.path("/etc/same.conf").unlink()
    alice.write("/etc/app.conf", "three\n")
    bob.write("/etc/own.conf", "of bob\n")
    bring(alice, bob, generation=7)
    assert not bob.path("/etc/same.conf").exists() and bob.read("/etc/own.conf") == "of bob\n"
    assert bob.read("/etc/app.conf") == "three\n"
    assert bob.kept().count("/etc/app.conf conflict") == 1


def test_a_node_that_was_the_sender_keeps_what_it_had_not_sent(pair):
    alice, bob = pair
    alice.write("/etc/app.conf", "not sent\n")
    bring(bob, alice, generation=8)
    assert alice.read("/etc/app.conf") == "two\n" and alice.kept() == ["/etc/app.conf unsent"]
