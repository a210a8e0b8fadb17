# SPDX-License-Identifier: GPL-2.0-or-later
"""Situations in which lsyncd, csync2, incron and rsync were seen to lose or damage a file.

The cases here need root, a real OpenSSH or a network link; tests/contract and tests/unit have the
others. All tests require the same: both sides are identical once everything is acknowledged, and
until then the peer has either the old file or the new one.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import socket
import struct
import threading
import time
from pathlib import Path
from typing import Callable, Generator, Iterator, List, Set

import pytest

from sync_nodes import APP, SyncNodes
from twonode.pair import Pair
from waiting import wait_for

pytestmark = pytest.mark.release

# <linux/fs.h>
FS_IOC_GETFLAGS = 0x80086601
FS_IOC_SETFLAGS = 0x40086602
FS_IMMUTABLE_FL = 0x00000010


@pytest.fixture(scope="module")
def pair_of_nodes(image: Path) -> Generator[SyncNodes, None, None]:
    """Return two nodes that are paired; they end with the module."""
    with Pair(image) as pair:
        nodes = SyncNodes(pair)
        yield nodes
        nodes.end()


@pytest.fixture
def nodes(pair_of_nodes: SyncNodes) -> SyncNodes:
    """Return the nodes with empty directories and a sender on alice."""
    pair_of_nodes.fresh()
    return pair_of_nodes


# content

def test_reader_sees_old_or_new_file(nodes: SyncNodes) -> None:
    contents = [character * 300_000 for character in "abc"]
    nodes.alice.write(f"{APP}/large", contents[0])
    nodes.acknowledged()
    with _watched(lambda: nodes.bob.read(f"{APP}/large")) as seen:
        for content in contents[1:]:
            nodes.alice.write(f"{APP}/large", content)
            nodes.acknowledged()
    assert seen <= set(contents)


def test_key_is_never_readable_by_others(nodes: SyncNodes) -> None:
    # csync2 sets owner and mode after it has written the content.
    def facts() -> object:
        try:
            status = os.stat(nodes.bob.path(f"{APP}/key"))
        except FileNotFoundError:
            return None
        return status.st_mode & 0o7777, status.st_uid, status.st_gid

    with _watched(facts) as seen:
        for number in range(5):
            nodes.alice.sh(f"cd {APP}; rm -f key; umask 077; echo secret > .key.{number}; "
                           f"chown 33:8 .key.{number}; chmod 0440 .key.{number}; "
                           f"mv .key.{number} key")
            nodes.acknowledged()
    assert seen - {None} == {(0o440, 33, 8)}


def test_mode_owner_xattrs_and_acls_are_replicated(nodes: SyncNodes) -> None:
    # lsyncd without "archive" copies none of these, and csync2 does not copy the attributes.
    nodes.alice.write(f"{APP}/file", "text")
    nodes.acknowledged()
    nodes.alice.sh(f"chmod 4750 {APP}/file; chown 33:8 {APP}/file; chmod 4750 {APP}/file")
    nodes.acknowledged()
    os.setxattr(nodes.alice.path(f"{APP}/file"), "user.origin", b"here")
    nodes.acknowledged()
    # A binary ACL: uid 33 may read, and the mask allows that.
    entries = [(1, 7, -1), (2, 4, 33), (4, 5, -1), (16, 5, -1), (32, 0, -1)]
    value = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    os.setxattr(nodes.alice.path(f"{APP}/file"), "system.posix_acl_access", value)
    nodes.acknowledged()
    copy = nodes.bob.path(f"{APP}/file")
    assert os.getxattr(copy, "user.origin") == b"here"
    assert os.getxattr(copy, "system.posix_acl_access") == value
    os.removexattr(nodes.alice.path(f"{APP}/file"), "user.origin")
    nodes.acknowledged()


def test_owner_is_mapped_to_uid_on_peer(nodes: SyncNodes) -> None:
    add = "useradd --system --no-create-home --uid"
    nodes.alice.sh(f"{add} 841 private; {add} 842 only-here")
    nodes.bob.sh(f"{add} 4711 private")
    bind = bytes.fromhex("0100000200040000000000000000000000000000")
    try:
        nodes.alice.sh(f"cd {APP}; echo 1 > file; echo 2 > other; chown private file; "
                       "chmod 6750 file; chown only-here other")
        place = str(nodes.alice.path(f"{APP}/file"))
        os.setxattr(place, "security.capability", bind)
        entries = [(1, 7, -1), (2, 4, 841), (4, 5, -1), (16, 5, -1), (32, 0, -1)]
        os.setxattr(place, "system.posix_acl_access", struct.pack("<I", 2) + b"".join(
            struct.pack("<HHi", *entry) for entry in entries))
        # A file that is sent between its creation and chown has another problem for a moment.
        wait_for("the report of the unknown owner", lambda: any(
            problem["path"] == f"{APP}/other"
            and "user 'only-here' does not exist" in problem["reason"]
            for problem in nodes.alice.peer_state()["problems"]))
        copy = nodes.bob.path(f"{APP}/file")
        wait_for("the file", lambda: nodes.bob.read(f"{APP}/file") == "1\n" and (4711).to_bytes(
            4, "little") in os.getxattr(copy, "system.posix_acl_access"))
        assert (copy.stat().st_uid, copy.stat().st_mode & 0o7777) == (4711, 0o6750)
        assert os.getxattr(copy, "security.capability") == bind
        nodes.alice.sh(f"rm {APP}/other")
        wait_for("the problem to clear", lambda: not nodes.alice.peer_state()["problems"])
    finally:
        nodes.alice.sh("userdel private; userdel only-here")
        nodes.bob.sh("userdel private")


# file types

def test_directory_replaced_by_link_keeps_link_target(nodes: SyncNodes) -> None:
    # lsyncd deletes the real files on the target (its issue 290).
    for node in (nodes.alice, nodes.bob):
        node.sh("mkdir -p /var/precious; echo mail > /var/precious/file")
    nodes.alice.sh(f"mkdir {APP}/spool; echo 1 > {APP}/spool/file; echo 2 > {APP}/spool/other")
    nodes.acknowledged()
    nodes.alice.sh(f"rm -r {APP}/spool; ln -s /var/precious {APP}/spool")
    nodes.acknowledged()
    assert nodes.bob.read("/var/precious/file") == "mail\n"
    assert os.readlink(nodes.bob.path(f"{APP}/spool")) == "/var/precious"
    nodes.alice.sh(f"rm {APP}/spool; mkdir {APP}/spool; echo 3 > {APP}/spool/file")
    nodes.acknowledged()
    assert nodes.bob.read("/var/precious/file") == "mail\n"


def test_moves_within_out_and_in_are_replicated(nodes: SyncNodes) -> None:
    # lsyncd keeps a directory that was moved out, and fails to move a path that the target lacks.
    nodes.alice.sh(f"mkdir -p {APP}/a/b /etc/aside; echo 1 > {APP}/a/b/file; rm -rf /etc/aside/*; "
                   f"echo 1 > {APP}/stays")
    nodes.acknowledged()
    nodes.alice.sh(f"mv {APP}/a {APP}/renamed; echo 2 > {APP}/renamed/b/file")
    nodes.acknowledged()
    nodes.bob.sh(f"rm -r {APP}/renamed")
    nodes.alice.sh(f"mv {APP}/renamed {APP}/again")
    nodes.acknowledged()
    nodes.alice.sh(f"mv {APP}/again /etc/aside/")
    nodes.acknowledged()
    assert nodes.bob.read(f"{APP}/again/b/file") is None
    nodes.alice.sh(f"echo 3 > /etc/aside/again/b/file; mv /etc/aside/again {APP}/back")
    nodes.acknowledged()
    nodes.alice.sh(f"echo 4 > {APP}/back/b/file")
    nodes.acknowledged()
    assert nodes.bob.read(f"{APP}/back/b/file") == "4\n"


def test_special_files_are_not_replicated(nodes: SyncNodes) -> None:
    # lsyncd copies a FIFO, and a process that opens the copy hangs.
    nodes.alice.sh(f"mkfifo {APP}/fifo")
    with socket.socket(socket.AF_UNIX) as listener:
        place = os.open(nodes.alice.path(APP), os.O_PATH)
        try:
            listener.bind(f"/proc/self/fd/{place}/socket")
        finally:
            os.close(place)
        nodes.alice.write(f"{APP}/file", "1")
        nodes.alice.wait_flushed()
        assert sorted(os.listdir(nodes.bob.path(APP))) == ["file"]
        assert nodes.alice.ask("push")["equal"]


# problems on the target

def test_immutable_target_is_reported_and_retried(nodes: SyncNodes) -> None:
    # lsyncd treats rsync's "partial transfer" as success, and never retries.
    nodes.alice.sh(f"mkdir {APP}/d; echo 1 > {APP}/d/file; echo 1 > {APP}/d/other")
    nodes.acknowledged()
    with _immutable(nodes.bob.path(f"{APP}/d")):
        nodes.alice.sh(f"echo 2 > {APP}/d/file; echo 2 > {APP}/d/other; echo 2 > {APP}/free")
        wait_for("the writable file", lambda: nodes.bob.read(f"{APP}/free") == "2\n")
        paths = wait_for("the report of the other files", lambda: [
            problem["path"] for problem in nodes.alice.peer_state()["problems"]])
        assert f"{APP}/d/file" in paths
        assert not nodes.alice.ask("push")["equal"]
    nodes.acknowledged()


def test_full_disk_on_target_is_reported_and_retried(nodes: SyncNodes) -> None:
    # lsyncd issue 57: never sent again.
    nodes.fresh()
    nodes.end()
    nodes.bob.sh(f"mount -t tmpfs -o size=256k tmpfs {APP}")
    try:
        nodes.start_sender()
        nodes.alice.write(f"{APP}/small", "1" * 1000)
        nodes.acknowledged()
        nodes.alice.write(f"{APP}/large", "2" * 400_000)
        nodes.alice.write(f"{APP}/small", "2" * 1000)
        wait_for("the small one", lambda: nodes.bob.read(f"{APP}/small") == "2" * 1000)
        reasons = wait_for("the report of the large file", lambda: {
            problem["path"]: problem["reason"] for problem in nodes.alice.peer_state()["problems"]})
        assert "No space left" in reasons[f"{APP}/large"]
        assert nodes.bob.read(f"{APP}/large") is None
        nodes.bob.sh(f"mount -o remount,size=4m {APP}")
        nodes.acknowledged()
    finally:
        nodes.end()
        nodes.bob.sh(f"umount {APP}")


def test_missing_parent_on_target_is_created(nodes: SyncNodes) -> None:
    # csync2 reports "updated" although the directory is missing (its issue 30); lsyncd issue 720.
    nodes.alice.sh(f"mkdir -p {APP}/a/b; echo 1 > {APP}/a/b/file")
    nodes.acknowledged()
    nodes.bob.sh(f"rm -r {APP}/a")
    nodes.alice.write(f"{APP}/a/b/file", "2\n")
    nodes.acknowledged()


# problems in transit

def test_cut_link_is_detected_and_sync_resumes(nodes: SyncNodes) -> None:
    nodes.alice.write(f"{APP}/file", "1\n")
    nodes.acknowledged()
    nodes.pair.cut()
    try:
        nodes.alice.write(f"{APP}/file", "2\n")
        assert nodes.alice.wait_state("unreachable")["unsent"] > 0
    finally:
        nodes.pair.reconnect()
    nodes.acknowledged()


def test_sender_killed_in_burst_leaves_no_partial_file(nodes: SyncNodes) -> None:
    _burst_and(nodes, nodes.alice.kill)
    short = [path for path in nodes.bob.path(APP).rglob("*") if path.is_file()
             and path.stat().st_size != 4000 and not path.name.startswith(".mailha-sync-")]
    assert short == []
    nodes.alice.resume()
    nodes.acknowledged()
    assert not list(nodes.bob.path(APP).rglob(".mailha-sync-*"))


def test_receiver_killed_in_burst_leaves_no_partial_file(nodes: SyncNodes) -> None:
    _burst_and(nodes, lambda: nodes.bob.sandbox.run(
        ["kill", "-KILL", *map(str, wait_for(
            "a receiver", lambda: nodes.bob.programs("receive")))], timeout=60))
    nodes.acknowledged()
    assert not list(nodes.bob.path(APP).rglob(".mailha-sync-*"))


def test_changes_during_first_comparison_are_not_lost(nodes: SyncNodes) -> None:
    # lsyncd issues 161 and 226.
    nodes.alice.kill()
    nodes.alice.sh(f"for n in $(seq 300); do echo 1 > {APP}/$n; done")
    ended = threading.Event()
    written: List[int] = []

    def write() -> None:
        number = 0
        while not ended.is_set():
            number += 1
            (nodes.alice.path(APP) / str(number % 300 + 1)).write_text(f"{number}\n")
            written.append(number)
            time.sleep(0.001)       # leave CPU time for the other processes

    thread = threading.Thread(target=write)
    thread.start()
    try:
        nodes.generation += 1
        nodes.alice.start(nodes.generation)
        wait_for("the last file", lambda: nodes.bob.read(f"{APP}/300") and len(written) > 300)
    finally:
        ended.set()
        thread.join()
    nodes.acknowledged()


def test_rejected_key_is_reported_with_remedy(nodes: SyncNodes) -> None:
    allowed = nodes.bob.read("/root/.ssh/authorized_keys") or ""
    nodes.bob.write("/root/.ssh/authorized_keys", "".join(
        line + "\n" for line in allowed.splitlines() if "mailha-sync@" not in line), 0o600)
    nodes.bob.peer.stop_ssh()
    nodes.bob.peer.start_ssh()
    nodes.alice.write(f"{APP}/file", "1\n")
    state = wait_for("the rejection", lambda: "refuses the login as root" in
                     nodes.alice.peer_state()["reason"] and nodes.alice.peer_state())
    assert "mailha sync pair bob" in state["remedy"]
    assert nodes.alice.call("pair", "bob").returncode == 0
    nodes.acknowledged()


def test_changed_host_key_is_reported_and_not_trusted(nodes: SyncNodes) -> None:
    nodes.bob.peer.stop_ssh()
    nodes.bob.sh("cd /etc/ssh; rm ssh_host_ed25519_key*; "
                 "ssh-keygen -q -t ed25519 -N '' -f ssh_host_ed25519_key")
    nodes.bob.peer.start_ssh()
    nodes.alice.write(f"{APP}/file", "1\n")
    state = wait_for("the refusal", lambda: "has changed since pairing" in
                     nodes.alice.peer_state()["reason"] and nodes.alice.peer_state())
    assert "mailha sync pair bob" in state["remedy"]
    assert nodes.bob.read(f"{APP}/file") is None
    # The administrator confirms that the node was replaced.
    nodes.alice.sh("ssh-keygen -R bob")
    assert nodes.alice.call("pair", "bob", "--ssh-option=StrictHostKeyChecking=no").returncode == 0
    nodes.acknowledged()


def _burst_and(nodes: SyncNodes, kill: Callable[[], object]) -> None:
    """Write a burst of 3,000 files, and call `kill` when a few have arrived."""
    ended = threading.Event()

    def write() -> None:
        for number in range(3000):
            place = nodes.alice.path(APP) / f"d{number % 20}"
            place.mkdir(exist_ok=True)
            (place / f"f{number}").write_text(f"{number:04}" * 1000)
        ended.set()

    thread = threading.Thread(target=write)
    thread.start()
    try:
        wait_for("some files", lambda: len(list(nodes.bob.path(APP).rglob("f*"))) > 20)
        kill()
    finally:
        thread.join()
    assert ended.is_set()


@contextlib.contextmanager
def _watched(sample: Callable[[], object]) -> Iterator[Set[object]]:
    """Call `sample` repeatedly while the block runs; yield the set of its results."""
    seen: Set[object] = set()
    ended = threading.Event()

    def watch() -> None:
        while not ended.is_set():
            seen.add(sample())
            time.sleep(0.0002)

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield seen
    finally:
        ended.set()
        thread.join()


@contextlib.contextmanager
def _immutable(directory: Path) -> Iterator[None]:
    """Make a directory immutable during the block, as `chattr +i` does."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        flags = struct.unpack("i", fcntl.ioctl(descriptor, FS_IOC_GETFLAGS, b"\0" * 4))[0]
        fcntl.ioctl(descriptor, FS_IOC_SETFLAGS, struct.pack("i", flags | FS_IMMUTABLE_FL))
        try:
            yield
        finally:
            fcntl.ioctl(descriptor, FS_IOC_SETFLAGS, struct.pack("i", flags))
    finally:
        os.close(descriptor)
