# SPDX-License-Identifier: GPL-2.0-or-later
"""A comparison reads no file while nothing has changed, and still finds every change."""

from __future__ import annotations

import mmap
import os
import shutil
import threading

import pytest
from sync_node import call
from test_sync_newest import USERS, pair  # noqa: F401

from mailha.node.commands import ChildResult
from mailha.sync import control, freshness, scanning, stamps
from mailha.sync.protocol import Refused
from mailha.sync.replica import IN_STEP
from mailha.sync.reporting import SyncReport


def wait_for_next_ctime(node):
    """Stand in for MIN_AGE: return when the kernel's clock for files has advanced."""
    file = node.path("/tick")
    file.touch()
    before = file.stat().st_ctime_ns
    while file.stat().st_ctime_ns == before:
        file.touch()


@pytest.fixture
def compare(pair, monkeypatch):  # noqa: F811
    """Return a function that compares the nodes, and returns the number of files read."""
    monkeypatch.setattr(stamps, "MIN_AGE", -60.0)
    reads, read = [], scanning.Scanner._read
    monkeypatch.setattr(scanning.Scanner, "_read", lambda *given: reads.append(1) or read(*given))

    def run():
        reads.clear()
        wait_for_next_ctime(pair.alice)
        replica = pair.replica
        replica._send(pair.source.make_request(["/"], replica._session), compare=True)
        return len(reads)

    for _ in range(3):
        run()
    return run


def test_unchanged_nodes_read_no_file_and_count_as_compared(pair, compare):  # noqa: F811
    stamp = pair.bob.path(freshness.stamp(""))
    stamp.unlink()
    pair.replica.verified = 0.0
    assert compare() == 0
    assert pair.replica.state == IN_STEP and pair.replica.verified and stamp.exists()


def rewrite_with_old_time(file):
    status = file.stat()
    file.write_text("otto\n")
    os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))


def write_through_a_link_outside(file):
    outside = file.parents[2] / "outside"
    os.link(file, outside)
    outside.write_text("otto\n")


def write_through_a_mapping(file):
    with open(file, "r+b") as opened, mmap.mmap(opened.fileno(), 0) as memory:
        memory[:4] = b"otto"


def swap_the_directory(file):
    other = file.parents[2] / "other"
    shutil.copytree(file.parent, other)
    (other / file.name).write_text("otto\n")
    file.parent.rename(file.parents[2] / "old")
    other.rename(file.parent)


CHANGES = [
    rewrite_with_old_time,
    write_through_a_link_outside,
    write_through_a_mapping,
    swap_the_directory,
    lambda file: file.chmod(0o600),
    lambda file: file.unlink(),
]


def state_of(file):
    return (file.read_text(), file.stat().st_mode) if file.exists() else None


@pytest.mark.parametrize("name", ["alice", "bob"])
@pytest.mark.parametrize("change", CHANGES)
def test_change_on_either_node_is_found(pair, compare, name, change):  # noqa: F811
    assert compare() == 0
    change(getattr(pair, name).path(USERS))
    assert state_of(pair.bob.path(USERS)) != state_of(pair.alice.path(USERS))
    compare()
    assert state_of(pair.bob.path(USERS)) == state_of(pair.alice.path(USERS))


def test_new_file_on_the_standby_is_reported_each_time(pair, compare):  # noqa: F811
    pair.bob.write("/etc/postfix/stray", "")
    for _ in range(3):
        compare()
        assert [item["path"] for item in pair.replica.differing] == ["/etc/postfix/stray"]


@pytest.mark.parametrize("name", ["alice", "bob"])
def test_second_write_to_a_mapped_page_is_found(pair, compare, monkeypatch, name):  # noqa: F811
    monkeypatch.setattr(scanning, "OPEN_FILE_DELAY", 0.0)
    with open(getattr(pair, name).path(USERS), "r+b") as opened:
        memory = mmap.mmap(opened.fileno(), 0)
    with memory:
        memory[:4] = b"anna"
        compare()
        compare()
        memory[:4] = b"otto"  # the page is dirty already, so the ctime stays
        compare()
        assert pair.bob.read(USERS) == pair.alice.read(USERS)


def test_recent_change_gives_no_stamp(pair, compare, monkeypatch):  # noqa: F811
    monkeypatch.setattr(stamps, "MIN_AGE", 3600.0)
    pair.alice.write(USERS, "otto\n")
    compare()
    compare()
    assert compare() > 0


@pytest.mark.parametrize("name", ["alice", "bob"])
def test_lost_manifest_is_written_again(pair, compare, name):  # noqa: F811
    node = getattr(pair, name)
    node.path(node.places.manifest).unlink()
    compare()
    assert USERS in node.read(node.places.manifest)


def test_unchanged_standby_still_refuses_an_old_session(pair, compare):  # noqa: F811
    pair.replica._link.compare(pair.source.make_request(["/"], 0), 60)
    with pytest.raises(Refused):
        compare()


def test_too_many_paths_are_refused_before_a_file_is_read(pair, compare, monkeypatch):  # noqa: F811
    monkeypatch.setattr(scanning, "MAX_PATHS", 60)
    for number in range(61):
        pair.alice.write(f"/etc/postfix/many/{number}.dpkg-old", "")  # these are excluded
    compare()
    for number in range(61):
        pair.alice.write(f"/etc/postfix/many/{number}", "")
    monkeypatch.setattr(scanning.Scanner, "_read", None)
    with pytest.raises(scanning.TooManyPaths, match="at most 60 paths, and /etc/postfix alone"):
        compare()


@pytest.mark.parametrize("has_change", [False, True])
def test_push_sends_the_new_paths_again_only_if_it_has_sent_a_file(
    pair,  # noqa: F811
    compare,
    monkeypatch,
    has_change,
):
    report, events, has_sent_paths = SyncReport(pair.source), [], threading.Event()
    report.replicas = [pair.replica]

    def run(argv, **options):
        if "--send-paths" in argv:
            events.append("paths")
            has_sent_paths.set()
        return ChildResult(0)

    def query(machine, resource, request, timeout):
        if request["do"] != "push":
            return report.handlers()[request["do"]](request)
        assert has_sent_paths.wait(60)
        compare()
        events.append("files")
        return report.status()

    monkeypatch.setattr(control, "query", query)
    pair.alice.machine.children.run = run
    if has_change:
        pair.alice.write(USERS, "otto\n")
    result = call(pair.alice, "push", "config")
    assert result.code == 0, result.err
    assert events == ["paths", "files", *(["paths"] if has_change else [])]
