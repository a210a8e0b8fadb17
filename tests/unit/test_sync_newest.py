# SPDX-License-Identifier: GPL-2.0-or-later
"""The newest configuration wins. The nodes are directories; only SSH and Pacemaker are replaced."""

from __future__ import annotations

import io
import json
import os
import shutil
import subprocess
import sys
import tempfile
from types import SimpleNamespace

import pytest
import this_host
from configurations import configuration
from sync_node import RESOURCE, call
from test_site_accounts import Node

from mailha.agent.declaration import Call
from mailha.check import nodes
from mailha.check.cluster import without_cluster
from mailha.check.node import Facts, parse
from mailha.cluster import cib, pacemaker
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.commands import ChildResult, ChildTimedOut
from mailha.peering import peers, protocol
from mailha.services import contents
from mailha.site.agents import mounts_agent
from mailha.sync import catching_up, freshness, generation, link, outdated, receiving, sending
from mailha.sync.kept import OVERWRITTEN
from mailha.sync.pause import Pause
from mailha.sync.replica import Replica
from mailha.sync.reporting import SyncReport
from mailha.sync.settings import SyncSettings
from mailha.sync.source import SyncSource

SITE = contents.Contents(nodes=("alice", "bob"), owned=("/etc/postfix",), packages=("postfix",))
CIB = configuration(
    resources=f"""
<primitive id="{RESOURCE}" class="ocf" provider="mailha" type="config-sync">
<instance_attributes id="a"><nvpair id="b" name="profile" value="site"/>
<nvpair id="c" name="generation_dir" value="/disk"/></instance_attributes></primitive>"""
)
USERS, OLD = "/etc/postfix/users", "/etc/postfix/old"
NEW = ["/etc/job", "/etc/postfix/new"]


class Pair:
    """alice is active, and bob is in sync."""

    def __init__(self, root, monkeypatch):
        self.alice, self.bob = Node(root / "alice", "192.0.2.1"), Node(root / "bob", "192.0.2.2")
        self.online, self.is_behind = [], False
        self._monkeypatch = monkeypatch
        (root / "disk").mkdir()
        for node, peer in (self.alice, "bob"), (self.bob, "alice"):
            node.write(contents.FILE, SITE.to_json())
            node.path("/usr/local").mkdir(parents=True)
            node.path("/disk").symlink_to(root / "disk")
            peers.write(node.machine, peers.Peer(peer, peer))
            node.machine.children.run = self._run
        monkeypatch.setattr(cib, "read", lambda *_: cib.parse(CIB))
        monkeypatch.setattr(pacemaker, "status", lambda *_: SimpleNamespace(online=self.online))
        monkeypatch.setattr(link.PeerLink, "query", lambda *arguments: self._query(*arguments))
        monkeypatch.setattr(link.PeerLink, "send", lambda *arguments: self._send(*arguments))
        self.alice.write(USERS, "anna\n")
        self.alice.write(OLD, "")
        self.alice.useradd("anna", 51000)
        self.start(self.alice)
        assert self.push() == []

    def _run(self, argv, **_):
        return ChildResult(0, b'value="true"' if self.is_behind else b"")

    def _query(self, connection, verb, resource, message, members, timeout):
        stdin = SimpleNamespace(buffer=io.BytesIO(json.dumps(message).encode()))
        self._monkeypatch.setattr(sys, "stdin", stdin)
        answer = receiving._dispatch(getattr(self, connection.peer.node).machine, [verb, resource])
        return protocol.unpack("", protocol.pack(answer), members)

    def _send(self, connection, places, request, paths, timeout):
        source, target = getattr(self, request.node), getattr(self, connection.peer.node)
        assert source.path(link.request_file(places, connection.peer.node)).parent.is_dir()
        with tempfile.TemporaryDirectory(dir=target.root) as staging:
            command = ["rsync", *link.OPTIONS, *link.FILE_LIST_OPTIONS, f"{source.root}/", staging]
            subprocess.run(command, input="\0".join(paths).encode(), check=True)
            answer = receiving.apply(target.machine, request, staging)
            return {**{name: [] for name in protocol.OPTIONAL_LISTS}, **answer}

    def start(self, node, *, alone=False):
        """Start the site on a node, and return the warnings."""
        name, peer = ("alice", "bob") if node is self.alice else ("bob", "alice")
        self.online, warnings = [name] if alone else [name, peer], []
        node.machine.files.remove(node.places.settings)
        catching_up.catch_up(node.machine, name, warnings.append)
        number = generation.increment_in_file(node.machine, "/disk", RESOURCE, name, 1, 60)
        SyncSettings(RESOURCE, name, number, profile="site").write(node.machine)
        self.source = SyncSource(node.machine, RESOURCE)
        self.replica = Replica(peers.find(node.machine, peer), self.source)
        self.source.listeners = {peer: self.replica.add}
        return " ".join(warnings)

    def push(self, *, force=False):
        """Compare the nodes, and return the paths that the active node reports as outdated."""
        self.replica._force = force
        self.replica._send(self.source.make_request(["/"], 0), compare=True)
        self.replica._run_hooks()
        assert sorted(self.replica.problems) == self.replica.newer()
        assert not self.replica.failed_hooks and not self.replica.differing
        record = outdated.read(self.source.machine, self.source.places)
        assert record is None or record.paths
        return record.paths if record else []

    def change(self, node):
        """Make one change of each kind on the active node."""
        node.append(USERS, "carla")
        os.utime(node.path(USERS), (1, 1))  # no clock decides
        for path in NEW:
            node.write(path, "")
        node.path(OLD).unlink()
        node.useradd("carla", 51001)
        node.change("/etc/shadow", "anna:$6$first", "anna:$6$second")
        node.append("/etc/hosts", "10.0.0.5 ldap")
        self.source.export_accounts()


def changes(node):
    """Return {True} if a node has all changes of Pair.change(), and {False} if it has none."""
    return {
        "carla" in node.read(USERS),
        not node.path(OLD).exists(),
        node.path(NEW[1]).exists(),
        "carla" in node.read("/etc/passwd"),
        "anna:$6$second" in node.read("/etc/shadow"),
        "ldap" in node.read("/etc/hosts"),
    }


def reboot(node):
    shutil.rmtree(node.path("/run/mailha"))


@pytest.fixture
def pair(tmp_path, monkeypatch):
    this_host.require("rsync")
    return Pair(tmp_path, monkeypatch)


@pytest.fixture
def stale(pair):
    """bob has made changes while alice was off."""
    assert pair.start(pair.bob, alone=True) == ""
    pair.change(pair.bob)
    reboot(pair.alice)
    reboot(pair.bob)
    return pair


def test_node_that_was_off_gets_the_changes_before_it_starts(stale):
    assert stale.start(stale.alice) == ""
    assert changes(stale.alice) == {True} and stale.alice.path("/etc/job").exists()
    stale.alice.append(USERS, "dora")
    stale.alice.userdel("carla")
    assert stale.push() == [] and stale.replica.waiting == []
    assert "carla" not in stale.bob.read("/etc/passwd")


def test_standby_that_was_off_within_one_generation_warns_and_later_catches_up(pair):
    pair.change(pair.alice)
    reboot(pair.bob)
    for _ in range(2):
        assert "could not get later changes from alice" in pair.start(pair.bob, alone=True)
    assert pair.start(pair.bob) == ""
    assert changes(pair.bob) == {True} and pair.push() == []


def test_old_files_do_not_replace_those_of_the_returning_node(stale):
    alice, bob = stale.alice, stale.bob
    assert "alice runs with the configuration of 2" in stale.start(alice, alone=True)
    alice.write("/etc/postfix/of-alice", "")
    alice.useradd("dora", 51002)
    accounts = ["/etc/group", "/etc/gshadow", "/etc/hosts", "/etc/passwd", "/etc/shadow"]
    for _ in range(2):
        assert stale.push() == sorted([USERS, OLD, *NEW, *accounts])
        assert changes(bob) == {True} and stale.replica.waiting == []
    assert stale.start(bob) == "" and stale.push() == [] and stale.replica.waiting == []
    for node in alice, bob:
        assert changes(node) == {True} and "dora" in node.read("/etc/passwd")
        assert node.path("/etc/postfix/of-alice").exists()
        assert outdated.read(node.machine, node.places) is None


def test_force_discards_the_newer_changes(stale):
    stale.start(stale.alice, alone=True)
    stale.push()
    assert stale.push(force=True) == stale.push() == []
    assert changes(stale.bob) == {False} and f"{USERS} unsent" in stale.bob.kept()


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    "path, old, new",
    [
        (USERS, "anna", "dora"),
        ("/etc/shadow", "anna:$6$first", "anna:$6$third"),
        ("/etc/hosts", "127.0.1.1 alice", "10.0.0.6 ldap"),
    ],
)
def test_active_node_wins_a_conflict_and_a_copy_is_kept(stale, path, old, new, restarts):
    stale.start(stale.alice, alone=True)
    stale.alice.change(path, old, new)
    stale.source.export_accounts()
    if restarts:
        stale.start(stale.alice)
    stale.push()
    assert new in stale.alice.read(path) and new in stale.bob.read(path)
    assert stale.replica.set_aside == 1 and "carla" in stale.bob.read("/etc/passwd")


def roll_back(pair, active):
    """Make changes that reach both nodes, and then restore an earlier snapshot of alice."""
    snapshot = f"{pair.alice.root}.snapshot"
    if active == "bob":
        pair.start(pair.bob)
        pair.push()
    shutil.copytree(pair.alice.root, snapshot, symlinks=True)
    pair.change(getattr(pair, active))
    assert pair.push() == []
    shutil.rmtree(pair.alice.root)
    os.rename(snapshot, pair.alice.root)
    reboot(pair.alice)


@pytest.mark.parametrize("active, alone", [("bob", True), ("alice", True), ("alice", False)])
def test_snapshot_does_not_replace_newer_files(pair, active, alone):
    roll_back(pair, active)
    pair.start(pair.alice, alone=alone)
    pair.alice.write("/etc/postfix/of-alice", "")
    pair.alice.useradd("dora", 51002)
    for _ in range(2):
        assert {USERS, OLD, *NEW, "/etc/passwd", "/etc/hosts"} <= set(pair.push())
        assert changes(pair.bob) == {True}
    assert pair.start(pair.bob) == "" and pair.push() == [] and pair.replica.waiting == []
    for node in pair.alice, pair.bob:
        assert changes(node) == {True} and "dora" in node.read("/etc/passwd")
        assert node.path("/etc/postfix/of-alice").exists()


@pytest.mark.parametrize("active, has_served", [("alice", False), ("bob", False), ("bob", True)])
def test_starting_node_gets_no_old_files_from_a_snapshot(pair, active, has_served):
    roll_back(pair, active)
    if has_served:
        pair.start(pair.alice, alone=True)
    assert pair.start(pair.bob) == "" and changes(pair.bob) == {True}
    assert pair.push() == [] and pair.replica.waiting == [] and changes(pair.alice) == {True}


def test_snapshot_catches_up_with_the_former_active_node(pair):
    roll_back(pair, "bob")
    assert pair.start(pair.alice) == "" and changes(pair.alice) == {True}
    assert pair.push() == [] and pair.replica.waiting == []


def test_change_after_a_snapshot_is_a_conflict_and_force_discards_the_rest(pair):
    roll_back(pair, "alice")
    pair.start(pair.alice)
    pair.alice.append(USERS, "dora")
    assert USERS not in pair.push() and pair.replica.waiting == [USERS]
    assert OVERWRITTEN in " ".join(SyncReport(pair.source)._peer_messages(pair.replica))
    assert pair.push(force=True) == pair.push() == [] and changes(pair.bob) == {False}


@pytest.mark.parametrize("is_reply_lost", [False, True])
def test_deliberate_revert_is_copied(pair, is_reply_lost):
    pair.alice.write(USERS, "mistake")
    if is_reply_lost:
        pair.replica._link.reconcile(pair.source.places, pair.source.make_request(["/"], 0), 60)
    else:
        pair.push()
        pair.start(pair.alice, alone=True)
    pair.alice.write(USERS, "anna\n")
    assert pair.push() == [] and pair.replica.waiting == [] and pair.bob.read(USERS) == "anna\n"


def test_catch_up_keeps_a_repair_on_the_starting_node(pair):
    pair.bob.write(USERS, "repaired")
    pair.start(pair.bob)
    assert pair.push() == [] and pair.alice.read(USERS) == "repaired"


def test_ordinary_failovers_and_a_reboot_of_the_last_node_raise_no_alert(pair):
    pair.bob.write("/etc/of-the-machine", "")
    pair.push()
    for node in pair.bob, pair.alice:
        assert pair.start(node, alone=True) == ""
        reboot(node)
        assert pair.start(node, alone=True) == ""
        assert pair.push() == [] and pair.replica.waiting == []


def test_warning_ends_if_the_returning_node_has_no_changes(pair):
    pair.start(pair.bob, alone=True)
    assert pair.start(pair.alice, alone=True)
    assert pair.push() == [] and pair.replica.waiting == []


def test_failover_warns_if_the_sender_has_announced_unsent_changes(pair):
    pair.is_behind = True
    assert "it was offline" in pair.start(pair.bob, alone=True)


def test_failover_warns_if_the_standby_could_not_install_a_change(pair):
    assert not sending.lacks_changes(pair.replica)
    pair.bob.write(f"{pair.bob.places.kept}/etc/postfix", "")  # no copy can be kept
    pair.alice.append(USERS, "carla")
    pair.replica._send(pair.source.make_request(["/"], 0), compare=True)
    assert list(pair.replica.problems) == [USERS]
    pair.is_behind = sending.lacks_changes(pair.replica)
    assert "could not get later changes" in pair.start(pair.bob, alone=True)


def test_paused_peer_sends_nothing(stale):
    Pause(stale.bob.machine, stale.bob.places).begin("")
    assert "paused" in stale.start(stale.alice) and changes(stale.alice) == {False}


def test_upgraded_node_gets_no_files_of_older_packages(stale):
    stale.alice.write("/var/lib/dpkg/status", "Package: postfix\nVersion: 4\n")
    assert "packages differ" in stale.start(stale.alice) and changes(stale.alice) == {False}


def test_transfer_after_the_timeout_changes_nothing(stale, monkeypatch):
    late, send_unsent = [], catching_up.send_unsent

    def time_out(*arguments):
        late.extend(arguments)
        raise errors.Failed("timed out")

    monkeypatch.setattr(catching_up, "send_unsent", time_out)
    stale.online = ["alice", "bob"]
    catching_up.catch_up(stale.alice.machine, "alice", print)
    with pytest.raises(protocol.Refused):
        send_unsent(*late)
    assert changes(stale.alice) == {False}


def test_unsent_mass_deletion_is_undone(pair):
    for number in range(12):
        pair.alice.write(f"/etc/postfix/{number}", str(number))
    pair.push()
    shutil.rmtree(pair.alice.path("/etc/postfix"))
    assert "would be deleted" in pair.start(pair.bob)
    assert pair.push() == [] and pair.alice.read(USERS) == pair.bob.read(USERS)


def test_agent_asks_only_without_a_recent_comparison_and_starts_anyway(pair):
    machine, asked = pair.bob.machine, []

    def run(argv, **_):
        if argv[0] != "mailha":
            return pair._run(argv)
        asked.append(argv)
        raise ChildTimedOut("timed out", command=argv)

    def asks():
        asked.clear()
        environment = {
            "OCF_RESOURCE_INSTANCE": "mounts",
            "OCF_RESKEY_CRM_meta_on_node": "bob",
            "HA_logfacility": "none",
        }
        mounts_agent.start(Call(mounts_agent.AGENT, "start", environment, lambda: 0.0), machine)
        return bool(asked)

    machine.children.run, machine.clock.monotonic = run, lambda: 0.0
    freshness.record_comparison(machine)
    assert not asks()
    pair.is_behind = True
    assert asks()
    pair.is_behind, machine.clock.monotonic = False, lambda: freshness.MAX_AGE + 1
    assert asks()


def test_newer_files_do_not_block_the_switchover_as_differences():
    record = outdated.Outdated("bob", 0.0, paths=[USERS, "/etc/passwd"])
    alice = Facts("alice", 0.0, files={USERS: "1 1"}, outdated={RESOURCE: record})
    facts = {"alice": parse(alice.to_json()), "bob": Facts("bob", 0.0, files={USERS: "2 2"})}
    differences = nodes.find_differing_files(without_cluster(list(facts.values())))
    findings = [*differences, Finding(catalog.USER_MISSING, WARNING, "", "", "")]
    assert nodes.without_newer_accounts(findings, facts) == []


def test_kept_and_restore_name_the_remaining_steps(pair, as_root):
    pair.alice.write("/etc/postfix/main.cf", f"virtual_mailbox_maps = hash:{USERS}\n")
    pair.alice.write(f"{USERS}.db", "")
    pair.bob.write(USERS, "by hand")
    pair.push()
    listed = call(pair.alice, "kept", "--on", "bob").out
    assert "sync restore PATH --on bob" in listed and "--all-seen' on bob" in listed
    pair.start(pair.bob)
    restored = call(pair.bob, "restore", USERS).out
    assert f"postmap hash:{USERS} && postfix reload" in restored and "--all-seen" in restored
