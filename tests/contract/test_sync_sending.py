# SPDX-License-Identifier: GPL-2.0-or-later
"""A sender replicates every change to its peer despite failures, and reports its state."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import shutil
import threading
import zlib
from pathlib import Path
from typing import Iterator

import pytest
from sync_pair_of_nodes import RESOURCE, Nodes, SyncNode, call

from mailha import __version__
from mailha.check import config_sync
from mailha.common import errors
from mailha.node.commands import ChildResult
from mailha.peering import peers, protocol
from mailha.peering.peers import Peer
from mailha.sync import freshness, link, replica, reporting, sending, sent_mark
from mailha.sync.generation import SyncState
from mailha.sync.manifest import Manifest
from mailha.sync.settings import SyncSettings


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    monkeypatch.setattr(replica, "HOOK_DELAY", 0.0)
    pair = Nodes(tmp_path, monkeypatch)
    yield pair
    pair.stop()


def test_every_change_is_replicated(nodes: Nodes) -> None:
    for name in ("changed", "deleted", "moved"):
        nodes.alice.write(f"/etc/app/{name}", "1")
    nodes.start()
    nodes.flush()
    assert nodes.bob.read("/etc/app/changed") == "1"
    nodes.alice.write("/etc/app/changed", "2")
    nodes.alice.path("/etc/app/deleted").unlink()
    nodes.alice.path("/etc/app/moved").rename(nodes.alice.path("/etc/app/here"))
    nodes.alice.write("/etc/app/a/b/c/file", "1")
    nodes.flush()
    assert nodes.bob.read("/etc/app/changed") == "2" and nodes.bob.read("/etc/app/here") == "1"
    assert sorted(os.listdir(nodes.bob.path("/etc/app"))) == ["a", "changed", "here"]
    assert nodes.bob.read("/etc/app/a/b/c/file") == "1"
    assert nodes.verdict() == (0, "") and nodes.peer()["state"] == "in step"
    # A change on the standby is overwritten, kept, and reported until the administrator reviews it.
    nodes.bob.write("/etc/app/changed", "by hand")
    assert not nodes.query("push", timeout=60)["equal"]
    assert nodes.bob.read("/etc/app/changed") == "2"
    code, reason = nodes.verdict()
    assert code == errors.DEGRADED and "locally changed files: /etc/app/changed;" in reason


def test_file_is_not_sent_while_it_is_being_written(nodes: Nodes) -> None:
    # lsyncd copies a file when it is created. incron with rsync of a whole tree exposed ten states.
    nodes.start()
    with open(nodes.alice.path("/etc/list"), "w") as file:
        for line in "12":
            file.write(line)
            file.flush()
            nodes.alice.write("/etc/other", line)
            nodes.flush()
            assert nodes.bob.read("/etc/other") == line
            nodes.query("push", timeout=60)
            assert not nodes.bob.path("/etc/list").exists()
    nodes.flush()
    assert nodes.bob.read("/etc/list") == "12"
    # A file is sent in the end even if a daemon never closes it.
    with open(nodes.alice.path("/etc/list"), "a") as file:
        file.write("3")
        file.flush()
        os.utime(file.fileno(), (0, 0))
        nodes.query("push", timeout=60)
        assert nodes.bob.read("/etc/list") == "123"


def test_unreachable_peer_does_not_block_other_peers(nodes: Nodes, monkeypatch: pytest.MonkeyPatch
                                                     ) -> None:
    carol = SyncNode(nodes.bob.root.parent / "carol")
    peers.write(nodes.alice.machine, Peer("carol", "192.0.2.3"))
    to_bob = link.command
    monkeypatch.setattr(link, "command", lambda peer, shared="": [
        *to_bob(peer)[:-1], str(carol.root)] if peer.node == "carol" else to_bob(peer))
    nodes.alice.write("/etc/a", "1")
    nodes.start()
    nodes.flush()
    assert nodes.bob.read("/etc/a") == carol.read("/etc/a") == "1"
    nodes.reachable = False                         # only bob
    nodes.alice.write("/etc/a", "2")
    nodes.until(lambda: carol.read("/etc/a") == "2")
    nodes.until(lambda: [peer["state"] for peer in nodes.query("status")["peers"]]
                == ["unreachable", "in step"])
    nodes.reachable = True
    nodes.flush()
    assert nodes.bob.read("/etc/a") == "2" and nodes.verdict() == (0, "")


def test_monitor_recovers_as_soon_as_the_peer_is_back(
        nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "FIRST_RETRY_DELAY", 3600.0)       # as after many attempts
    for name in ("RETRY_WAIT", "CONNECT_WAIT"):
        monkeypatch.setattr(reporting, name, 30.0)      # this machine may be busy
    nodes.reachable = False
    nodes.start()
    nodes.until(lambda: nodes.peer()["state"] == "unreachable")
    assert nodes.verdict()[0] == errors.DEGRADED
    nodes.reachable = True
    assert nodes.verdict() == (0, "")


def test_flush_waits_for_a_change_made_during_the_transfer(
        nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    contents, waits = [], threading.Event()
    real_send, changes = link.PeerLink.send, replica.Replica._changes

    def flush() -> None:
        nodes.flush()
        contents.append(nodes.bob.read("/etc/a"))

    def notice(self):
        seen = changes(self)
        if threading.current_thread() is not waiting:
            waits.set()
        return seen

    def change(self, *arguments):
        if not waiting.ident:
            nodes.alice.write("/etc/a", "2")
            monkeypatch.setattr(replica.Replica, "_changes", notice)
            waiting.start()
            assert waits.wait(60)
        return real_send(self, *arguments)

    waiting = threading.Thread(target=flush)
    nodes.start()
    nodes.flush()
    monkeypatch.setattr(link.PeerLink, "send", change)
    nodes.alice.write("/etc/a", "1")
    nodes.until(lambda: bool(contents))
    assert contents == ["2"]


@contextlib.contextmanager
def held(monkeypatch: pytest.MonkeyPatch, method: str) -> Iterator[threading.Event]:
    """Hold up the calls of a method of the link. The event is set once a call waits."""
    waits, go_on = threading.Event(), threading.Event()
    real = getattr(link.PeerLink, method)

    def wait(self, *arguments):
        waits.set()
        assert go_on.wait(60)
        return real(self, *arguments)

    monkeypatch.setattr(link.PeerLink, method, wait)
    try:
        yield waits
    finally:
        go_on.set()


@pytest.mark.parametrize("slow_step", ["compare", "send"])
def test_peer_is_behind_until_a_new_directory_has_arrived(
        nodes: Nodes, monkeypatch: pytest.MonkeyPatch, slow_step: str) -> None:
    monkeypatch.setattr(reporting, "LAG_THRESHOLD", 0.0)
    nodes.start()
    nodes.flush()
    with held(monkeypatch, slow_step) as waits:
        nodes.alice.write("/new/deep/file", "1")
        nodes.alice.path("/new").rename(nodes.alice.path("/etc/new"))
        assert waits.wait(60)
        assert nodes.peer()["state"] == "behind" and "/etc/new/" in nodes.peer()["waiting"]
        code, reason = nodes.verdict()
        assert code == errors.DEGRADED and "bob has not acknowledged /etc/new" in reason
    nodes.flush()
    assert nodes.bob.read("/etc/new/deep/file") == "1"
    assert nodes.verdict() == (0, "") and nodes.peer()["state"] == "in step"


def test_peer_is_behind_while_it_gets_a_change_that_caused_no_event(
        nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "COMPARE_INTERVAL", 0.1)
    nodes.alice.write("/etc/a", "1")
    os.link(nodes.alice.path("/etc/a"), nodes.alice.path("/unwatched"))
    nodes.start()
    nodes.flush()
    with held(monkeypatch, "send") as waits:
        nodes.alice.path("/unwatched").write_text("22")
        assert waits.wait(60)
        assert (nodes.peer()["state"], nodes.peer()["waiting"]) == ("behind", ["/etc/a"])
    nodes.flush()
    assert nodes.bob.read("/etc/a") == "22" and nodes.peer()["state"] == "in step"


def test_node_that_only_votes_need_not_be_paired(nodes: Nodes) -> None:
    nodes.settings["peers"] = ("bob", "carol")
    nodes.start()
    nodes.flush()
    assert nodes.verdict()[1] == ("this node is not paired with carol; run 'mailha sync pair "
                                  "carol', or name only the mail nodes in the parameter peers")


def test_attributes_return_after_pacemaker_has_lost_them(nodes: Nodes, monkeypatch) -> None:
    """pacemaker-attrd 2.1.5 writes to the CIB after each -B, and after -U only for a new value."""
    attributes, writes, run = {}, [], nodes.alice.machine.children.run

    def attrd_updater(argv, **options):
        if argv[0] != "/usr/sbin/attrd_updater":
            return run(argv, **options)
        if "--private" in argv:
            return ChildResult(0)
        name, option, value = argv[2:5]
        if option == "-B" or attributes.get(name) != value:
            writes.append(name)
        attributes[name] = value

    monkeypatch.setattr(nodes.alice.machine.children, "run", attrd_updater)
    nodes.settings["in_cluster"] = True
    nodes.start()
    nodes.flush()
    nodes.verdict()
    attributes.clear()
    writes.clear()
    for _ in range(2):
        nodes.verdict()
    assert attributes[f"mailha-sync-{RESOURCE}-state"] == "bob in step"
    assert len(attributes) == 4 and writes.count(f"mailha-sync-{RESOURCE}-conflicts") == 1


def test_peer_learns_of_a_change_before_it_arrives(nodes: Nodes, monkeypatch) -> None:
    attributes, run, apply = {}, nodes.alice.machine.children.run, link.PeerLink.send

    def attrd_updater(argv, **options):
        if "--private" not in argv:
            return run(argv, **options)
        attributes[argv[2]] = argv[-1]
        return ChildResult(0)

    def shows(backlog, mark):
        return attributes.get(freshness.BEHIND) == backlog \
            and attributes.get(sent_mark.attribute(RESOURCE), "").startswith(mark)

    def send_slowly(*arguments):
        may_send.wait(60)
        return apply(*arguments)

    may_send = threading.Event()
    monkeypatch.setattr(nodes.alice.machine.children, "run", attrd_updater)
    monkeypatch.setattr(sending, "LAG_THRESHOLD", 1000.0)
    nodes.settings["in_cluster"] = True
    nodes.alice.write("/etc/app/users", "anna")
    nodes.start()
    nodes.until(lambda: shows(freshness.NO_BACKLOG, "sent"))
    monkeypatch.setattr(link.PeerLink, "send", send_slowly)
    nodes.alice.write("/etc/app/users", "anna carla")
    nodes.until(lambda: shows(freshness.IN_TRANSIT, "unsent"))
    may_send.set()
    nodes.until(lambda: shows(freshness.NO_BACKLOG, "sent"))


def test_newly_paired_node_is_synced_at_once(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "COMPARE_INTERVAL", 1000.0)
    peers.forget(nodes.alice.machine, "bob")
    nodes.start()
    assert "not paired with any node" in nodes.verdict()[1]
    peers.write(nodes.alice.machine, Peer("bob", "192.0.2.2"))
    nodes.alice.write("/etc/a", "1")
    nodes.until(lambda: nodes.bob.path("/etc/a").exists())
    # A replaced node is paired again, and gets all files at once.
    nodes.flush()
    shutil.rmtree(nodes.bob.path("/var/lib/mailha"))
    nodes.bob.path("/etc/a").unlink()
    peers.write(nodes.alice.machine, Peer("bob", "192.0.2.2"))
    nodes.until(lambda: nodes.bob.path("/etc/a").exists())


def test_monitor_reports_a_full_peer_until_it_has_space(
        nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    real_send, verdicts = link.PeerLink.send, []

    def fail(self, *arguments):
        verdicts.append(nodes.verdict())
        raise protocol.PeerFailed("there is no space left")

    nodes.start()
    nodes.flush()
    monkeypatch.setattr(link.PeerLink, "send", fail)
    nodes.alice.write("/etc/broken", "x")
    nodes.until(lambda: nodes.peer()["reason"] == "there is no space left")
    verdicts.clear()
    assert not nodes.query("push", timeout=60)["equal"]
    # The monitor also reports it during a retry.
    assert verdicts and all("there is no space left" in reason for _, reason in verdicts)
    monkeypatch.setattr(link.PeerLink, "send", real_send)
    assert nodes.query("push", timeout=60)["equal"]


def test_refused_file_is_no_longer_reported_once_it_is_excluded(nodes: Nodes) -> None:
    nodes.alice.write("/etc/own", "alice")
    os.makedirs(nodes.bob.path("/etc"), exist_ok=True)
    os.mkfifo(nodes.bob.path("/etc/own"))
    nodes.start()
    assert not nodes.query("push", timeout=60)["equal"]
    assert "bob cannot install /etc/own" in nodes.verdict()[1]
    SyncSettings(RESOURCE, "alice", 1, include=("/etc/",), exclude=("/etc/own",)).write(
        nodes.alice.machine)
    nodes.query("reload")
    assert nodes.query("push", timeout=60)["equal"]
    assert nodes.verdict() == (0, "")


def test_nothing_is_sent_to_another_protocol(nodes: Nodes, monkeypatch: pytest.MonkeyPatch,
                                             tmp_path: Path) -> None:
    banner = tmp_path / "banner"
    banner.write_bytes(protocol.BANNER_PREFIX + b'\x01\x00\x00\x00\x13{"release":"9.0.0"}')
    monkeypatch.setattr(link, "command", lambda peer, shared="": [
        "/bin/sh", "-c", f"cat {banner}", "ssh"])
    nodes.start()
    nodes.until(lambda: nodes.peer()["state"] == "refused")
    code, reason = nodes.verdict()
    assert code == errors.DEGRADED and "upgrade mailha on the node with the older release" in reason
    assert reason.startswith(f"bob has mailha 9.0.0 and {os.uname().nodename} has {__version__}")


def set_reply(monkeypatch: pytest.MonkeyPatch, reply: object) -> None:
    """Make the peer send the same reply to every request."""
    line = protocol.REPLY_PREFIX + base64.b64encode(
        zlib.compress(json.dumps(reply).encode())).decode()
    monkeypatch.setattr(link, "command", lambda peer, shared="": [
        "/bin/sh", "-c", f"echo '{line}' >&2", "ssh"])


FULL_REPLY = {"session": 1, "differing": [], "wanted": [], "due": [], "problems": [],
              "conflicts": 0, "unsent": 0, "waiting": [], "crowded": "", "missing": [],
              "revision": 0, "release": "1.5.0"}
"""The reply of release 1.5 to a full comparison."""


@pytest.mark.parametrize("changes, verdict", [
    ({}, (0, "")),
    ({"release": "9.0.0", "new": {"member": 1}}, (0, "")),
    ({"conflicts": 1, "waiting": ["/etc/a"]},
     (190, "bob keeps copies of locally changed files: /etc/a; run 'mailha sync kept --open' on "
           "bob"))])
def test_sender_accepts_the_reply_of_another_release(
        nodes: Nodes, monkeypatch: pytest.MonkeyPatch, changes: dict, verdict: tuple) -> None:
    set_reply(monkeypatch, {**FULL_REPLY, **changes})
    nodes.start()
    assert nodes.verdict() == verdict and nodes.peer()["state"] == "in step"


def test_incomplete_reply_error_names_both_releases(
        nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    set_reply(monkeypatch, {**FULL_REPLY, "release": "9.0.0", "due": None})
    nodes.start()
    assert nodes.verdict() == (190, (
        f"bob has mailha 9.0.0 and {os.uname().nodename} has {__version__}, and the reply from bob "
        "has no valid 'due'; upgrade mailha on the node with the older release"))


def test_leftover_sender_exits_when_the_peer_sends(nodes: Nodes) -> None:
    """A killed stop can leave a sender running. The two senders would refuse each other forever."""
    bob = nodes.bob
    bob.places.make(bob.machine)
    SyncState(bob.machine, bob.places).become_sender(2, "bob")
    bob.path(bob.places.run_directory).mkdir(parents=True)
    lock = bob.machine.files.lock(bob.places.sender_lock)
    nodes.start(generation=1)
    nodes.until(nodes.has_ended)
    assert lock is not None
    lock.release()


def test_sender_reports_an_unwritable_manifest(nodes: Nodes) -> None:
    nodes.start()
    nodes.flush()
    manifest = nodes.alice.path(nodes.alice.places.manifest)
    manifest.unlink()
    manifest.mkdir()
    nodes.alice.write("/etc/a", "1")
    nodes.flush()
    assert nodes.bob.read("/etc/a") == "1"
    # The report stays as long as the problem exists, not only until the next comparison.
    nodes.until(lambda: "manifest" in nodes.verdict()[1])
    nodes.query("push", timeout=60)
    assert nodes.verdict()[0] == errors.DEGRADED and "manifest" in nodes.verdict()[1]
    manifest.rmdir()
    nodes.query("push", timeout=60)
    assert nodes.verdict() == (0, "")


def test_monitor_reports_missing_rsync(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    # It must report this even if there is nothing to copy, before the first change fails.
    monkeypatch.setattr(link, "ENVIRONMENT", {"PATH": "/none"})
    nodes.start()
    nodes.until(lambda: "rsync is not installed on" in nodes.verdict()[1])
    assert nodes.verdict()[0] == errors.DEGRADED


def test_referenced_files_are_replicated_or_reported(nodes: Nodes) -> None:
    nodes.settings = {"profile": "cyrus"}
    nodes.alice.write("/etc/imapd.conf", "@include: /etc/imapd.d/parts.conf\n"
                      "tls_server_key: /etc/ssl/private/ssl-cert-snakeoil.key\n"
                      "# tls_ca: /etc/ssl/unused.pem\n")
    nodes.alice.write("/etc/imapd.d/parts.conf", "tls_server_cert: /etc/ssl/live/mail.pem\n")
    nodes.alice.write("/etc/ssl/archive/mail1.pem", "certificate")
    nodes.alice.path("/etc/ssl/live").mkdir()
    nodes.alice.path("/etc/ssl/live/mail.pem").symlink_to("../archive/mail1.pem")
    for name in ("private/ssl-cert-snakeoil.key", "unused.pem"):
        nodes.alice.write(f"/etc/ssl/{name}", "x")
    nodes.start()
    nodes.flush()
    assert nodes.bob.read("/etc/ssl/live/mail.pem") == "certificate"
    assert not nodes.bob.path("/etc/ssl/private").exists()
    assert not nodes.bob.path("/etc/ssl/unused.pem").exists()
    code, reason = nodes.verdict()
    assert code == errors.DEGRADED and reason.startswith(
        "bob lacks /etc/ssl/private/ssl-cert-snakeoil.key (used by /etc/imapd.conf)")
    nodes.bob.write("/etc/ssl/private/ssl-cert-snakeoil.key", "its own")
    nodes.query("push", timeout=60)
    assert nodes.verdict() == (0, "")
    # A newly referenced file is sent at once. A file outside the replicated paths is only reported.
    nodes.alice.write("/etc/new.pem", "new")
    nodes.alice.write("/usr/local/ssl/ca.pem", "elsewhere")
    nodes.alice.write("/run/made.pid", "1")
    nodes.alice.write("/etc/imapd.conf", "tls_client_ca_file: /usr/local/ssl/ca.pem\n"
                      "tls_server_cert: /etc/new.pem\nidlesocket: /run/made.pid\n")
    nodes.until(lambda: nodes.bob.path("/etc/new.pem").exists())
    nodes.until(lambda: nodes.verdict()[1].startswith(
        "bob lacks /usr/local/ssl/ca.pem (used by /etc/imapd.conf), which is not sent: "
        "it is not in a replicated directory"))
    assert "made.pid" not in nodes.verdict()[1] and "more" not in nodes.verdict()[1]


def test_withheld_file_missing_on_the_peer_is_reported(nodes: Nodes) -> None:
    nodes.settings = {"profile": "kopano"}
    nodes.alice.write("/etc/hostname", "alice.example.com\n")
    nodes.alice.write("/etc/kopano/server.cfg", "server_hostname = alice.example.com\n")
    nodes.alice.path("/etc/kopano/old.cfg").symlink_to("../gone.cfg")       # dangling on both nodes
    nodes.start()
    nodes.flush()
    assert nodes.verdict()[1].startswith(
        "bob lacks /etc/kopano/server.cfg, which is not sent: it contains 'alice.example.com'")
    nodes.bob.write("/etc/kopano/server.cfg", "server_hostname = bob.example.com\n")
    nodes.query("push", timeout=60)
    assert nodes.verdict() == (0, "")


def test_check_does_not_wait_for_the_next_comparison_after_a_repair(nodes: Nodes) -> None:
    nodes.reachable = False
    nodes.start()
    nodes.until(lambda: nodes.peer()["state"] == "unreachable")
    reasons = {RESOURCE: nodes.query("status")["reason"]}
    assert "Connection refused" in reasons[RESOURCE]
    nodes.reachable = True
    nodes.until(lambda: config_sync.confirm(nodes.alice.machine, reasons) or not reasons[RESOURCE])


def test_push_repeats_a_hook_that_failed_at_the_start(
        nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    nodes.alice.places.make(nodes.alice.machine)
    Manifest(nodes.alice.machine, nodes.alice.places).expect({}, {}, ["daemon-reload"])
    nodes.start()
    assert "then run 'mailha sync push'" in nodes.verdict()[1]
    assert call(nodes.alice, "push").code == 0
    assert nodes.verdict() == (0, "")
