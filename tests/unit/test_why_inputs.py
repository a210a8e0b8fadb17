# SPDX-License-Identifier: GPL-2.0-or-later
"""How ``mailha why`` reads copies of the records, and orders the inputs."""

from __future__ import annotations

import bz2
import tarfile
import tracemalloc

import pytest
from why_records import BEGIN, cib, operation, series

from mailha.common import errors
from mailha.why import copies
from mailha.why.fencings import fencings
from mailha.why.inputs import find_clock_offsets, read_in_order
from mailha.why.logs import Logs
from mailha.why.record import CURRENT_CIB, LOG, MAX_SIZE, NodeRecord

STARTED, PROBED = operation("start", 0), operation("monitor", 1, 7, expected=7)


def timeline(inputs):
    return [(entry.when - BEGIN, entry.restarted) for entry in inputs]


def test_versions_after_a_blackout_are_ordered_separately():
    again = operation("start", 205, dc="second")
    inputs = series(cib(10, 20, STARTED, PROBED), cib(50, 60, STARTED, PROBED), cib(200, 10),
                    cib(210, 30, "", again))
    assert timeline(inputs) == [(10, False), (50, False), (200, True), (210, False)]
    assert find_clock_offsets(inputs) == {}


def test_restart_is_seen_without_its_first_input():
    assert timeline(series(cib(50, 60, STARTED),
                           cib(210, 30, operation("start", 205, dc="second")))) \
        == [(50, False), (210, True)]


def test_isolated_boot_is_not_a_restart_while_peer_serves():
    alone = cib(200, 5, dc="bob", states=("left", "online"), quorum=False)
    assert timeline(series(cib(50, 60, STARTED), alone, cib(300, 70, STARTED))) \
        == [(50, False), (300, False)]


@pytest.mark.parametrize("later", [[], [cib(70, 80, operation("monitor", 61))]])
def test_refresh_of_all_resources_is_not_a_restart(later):
    inputs = series(cib(50, 60, STARTED), cib(60, 70), *later)
    assert len(inputs) == 2 + len(later) and not any(entry.restarted for entry in inputs)


def test_clock_set_back_is_not_a_restart():
    assert timeline(series(cib(100, 1, STARTED), cib(200, 2, STARTED), cib(150, 3, STARTED))) \
        == [(100, False), (200, False), (150, False)]


@pytest.mark.parametrize("later, history, is_cut", [
    (40, operation("monitor", 130, 7, expected=7), False), (1, PROBED, True), (90, PROBED, True)])
def test_consecutive_node_deaths_are_not_a_network_cut(later, history, is_cut):
    """bob's history shows whether bob has booted since alice lost it."""
    inputs = series(cib(100, 10, STARTED, PROBED, states=("online", "lost")),
                    cib(100 + later, 11, STARTED, history, dc="bob", states=("lost", "online")))
    assert [entry.cut for entry in inputs] == ([True] if is_cut else [False, False])


def test_undated_input_does_not_default_to_1970():
    assert timeline(series(cib(None, 1), cib(None, 2, operation("start", 30)))) \
        == [(30, False), (30, False)]


def test_input_that_unpacks_beyond_the_limit_is_not_read():
    data = bz2.compress(cib(1, 1) + b" " * MAX_SIZE, 1)
    assert read_in_order([NodeRecord("alice", {"pe-input-1.bz2": data})]) \
        == ([], {"alice/pe-input-1.bz2": "it has 8 MiB or more"})


@pytest.fixture
def report(tmp_path):
    """The layout of crm_report: a directory for each node, and their merged logs above them."""
    log = ("2026-12-24T10:30:00.5+08:00 alice pacemaker-controld[7]: notice: Peer bob was "
           "terminated (reboot) by alice on behalf of stonith_admin.9: OK\n")
    top = tmp_path / "copies/report"
    (top / "alice/pengine").mkdir(parents=True)
    (top / "alice/pengine/pe-input-1.bz2").write_bytes(bz2.compress(cib(1, 1)))
    (top / "alice/cib.xml.live").write_bytes(cib(None, 2, STARTED))
    (top / "alice/cib.xml").write_text("<cib><configuration/><status/></cib>")
    (top / "alice/cluster-log.txt").write_text(log)
    (top / "alice/pacemaker.log.extract.txt").write_text("Dec 24 10:30:00" + log[27:])
    (top / "cluster-log.txt").write_text(log)
    return top


@pytest.mark.parametrize("form", ["report", "above", "bz2", "gz", "xz"])
def test_report_is_read_with_the_fencings_in_its_logs(report, tmp_path, form):
    path = {"report": report, "above": report.parent}.get(form, tmp_path / f"report.tar.{form}")
    if not path.exists():
        with tarfile.open(path, f"w:{form}") as archive:
            archive.add(report, "report")
    [record] = copies.read([str(path)])
    assert (record.node, set(record.files)) == ("alice", {"pe-input-1.bz2", CURRENT_CIB, LOG})
    [fencing] = fencings([record], {}, Logs([record], {}, BEGIN))
    assert (fencing.target, fencing.when, fencing.by_hand) == ("bob", 1798079400, True)


def test_single_input_is_read_packed_or_not(report):
    (report / "alice/unpacked").write_bytes(cib(2, 2))
    inputs, _ = read_in_order(copies.read([str(report / "alice/pengine/pe-input-1.bz2"),
                                           str(report / "alice/unpacked")]))
    assert [entry.name for entry in inputs] == ["alice/pe-input-1.bz2", "alice/unpacked.xml"]


@pytest.mark.parametrize("name", ["missing", "torn.tar.bz2"])
def test_unreadable_path_is_named(tmp_path, name):
    (tmp_path / "torn.tar.bz2").write_bytes(b"BZh91AY")
    with pytest.raises(errors.Failed, match=f"cannot read .*{name}"):
        copies.read([str(tmp_path / name)])


def test_directory_with_too_many_inputs_is_refused(report, monkeypatch):
    monkeypatch.setattr(copies, "MAX_INPUTS", 2)
    with pytest.raises(errors.Failed, match="has more than 2 scheduler inputs"):
        copies.read([str(report)])


def test_large_log_is_not_held_in_memory(tmp_path):
    (tmp_path / LOG).write_bytes(b"first\n" + (b"x" * 999 + b"\n") * 2000 + b"Members left: 2\n")
    tracemalloc.start()
    try:
        [record] = copies.read([str(tmp_path)])
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert record.files[LOG] == b"first\nMembers left: 2\n" and peak < 500_000
