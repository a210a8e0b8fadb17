# SPDX-License-Identifier: GPL-2.0-or-later
"""The copies on a spare, on real directories; and what the pair reports and refuses."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

import pytest
from fake_pair import serving_pair

from mailha.common import errors
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.site.records.spare import SpareContact, SpareSettings, SpareState
from mailha.status import spares, topics
from mailha.tasks import description
from mailha.tasks.spare import copies, proof, receiving

needs_rsync = pytest.mark.skipif(not shutil.which("rsync"), reason="rsync is not installed")

HOUR, DAY = 3600, 86400
NOW = 1_800_000_000
SETTINGS = SpareSettings("carol", 22, 15, NOW - 10 * DAY)


class Spare:
    """The directory of a spare's copies. write() does what the pair's rsync does."""

    def __init__(self, root):
        self.machine, self.top, self.now = Machine(root), Path(root + copies.DIRECTORY), NOW
        self.machine.clock.wall = lambda: self.now
        self.mirror = self.top / "mirror"

    def receive(self, files, **options):
        copies.open_mirror(self.machine)
        self.write(files, **options)
        copies.close_mirror(self.machine)

    def write(self, files, paths=("/var/vmail",)):
        facts = {"format": 1, "node": "alice", "time": self.now, "paths": paths, "points": {}}
        for name, text in {**files, description.FILE[1:]: json.dumps(facts)}.items():
            (self.mirror / name).parent.mkdir(parents=True, exist_ok=True)
            (self.mirror / name).write_text(text)
        os.utime(self.mirror / description.FILE[1:], (self.now, self.now))

    def store(self, files, needed=(), **options):
        self.receive(files, **options)
        copies.store(self.machine, needed)
        return self.top / copies.finished(self.machine)[-1]


@pytest.fixture
def spare(tmp_path):
    return Spare(str(tmp_path))


@needs_rsync
def test_change_in_the_mirror_does_not_reach_a_finished_copy(spare):
    first = spare.store({"var/vmail/1": "saved", "var/vmail/2": "same"})
    (spare.mirror / "var/vmail/1").chmod(0o400)
    second = spare.store({"var/vmail/3": "new"})
    assert (first / "var/vmail/1").stat().st_mode != (second / "var/vmail/1").stat().st_mode
    assert (first / "var/vmail/2").samefile(second / "var/vmail/2")
    assert not (first / "var/vmail/3").exists()


@needs_rsync
def test_unfinished_transfer_is_no_copy(spare):
    first = spare.store({"var/vmail/1": "saved"})
    copies.open_mirror(spare.machine)
    (spare.mirror / "var/vmail/1").unlink()
    with pytest.raises(errors.Failed):
        copies.close_mirror(spare.machine)
    copies.finish_for_good(spare.machine)
    assert copies.finished(spare.machine) == [first.name] and (first / "var/vmail/1").exists()


@needs_rsync
def test_copy_that_cannot_be_stored_is_still_served_from(spare, monkeypatch):
    first = spare.store({"var/vmail/1": "saved"})
    spare.receive({"var/vmail/2": "new"})
    monkeypatch.setattr(copies, "RSYNC", ["sh", "-c", "echo No space left >&2; exit 11", "sh"])
    with pytest.raises(errors.Failed, match="cannot store the copy .*: No space left"):
        copies.store(spare.machine, [])
    copies.finish_for_good(spare.machine)
    older, newest = copies.finished(spare.machine)
    assert older == first.name and (spare.top / newest / "var/vmail/2").read_text() == "new"


@needs_rsync
def test_full_spare_reports_its_failure_and_recovers_when_the_pair_has_made_room(
    spare, monkeypatch
):
    def transfer(files):
        receiving.answer(spare.machine, receiving.BEGIN, "")
        spare.write(files)
        receiving.answer(spare.machine, receiving.FINISH, "")

    def write_only_in_memory(path, data, mode=0o644):
        if not path.startswith("/run/"):
            raise errors.Failed(f"cannot write {path}")
        Path(spare.machine.root + path).write_bytes(data)

    for name in ("stop_receivers", "start_unit", "state"):
        monkeypatch.setattr(receiving, name, lambda *arguments: None)
    documents.write(spare.machine, receiving.PAIR, receiving.PairRecord(["192.0.2.200"]))
    with monkeypatch.context() as full:
        full.setattr(copies, "RSYNC", ["sh", "-c", "echo No space left >&2; exit 11", "sh"])
        full.setattr(spare.machine.files, "write_atomic", write_only_in_memory)
        transfer({"var/vmail/1": "large"})
        with pytest.raises(errors.Failed, match="No space left"):
            transfer({"var/vmail/1": "still large"})
    transfer({"var/vmail/1": "small"})
    name = copies.finished(spare.machine)[-1]
    assert (spare.top / name / "var/vmail/1").read_text() == "small"


@needs_rsync
@pytest.mark.all
def test_attachment_with_many_names_does_not_end_the_copies(spare):
    copies.open_mirror(spare.machine)
    spare.write({"var/vmail/0": "attachment"})
    for number in range(1, 22001):
        os.link(spare.mirror / "var/vmail/0", spare.mirror / f"var/vmail/{number}")
    names = []
    for _ in range(4):
        names.append(spare.store({}, needed=names).name)
        assert len(os.listdir(spare.top / names[-1] / "var/vmail")) == 22001
    assert (spare.top / names[-1] / "var/vmail/22000").stat().st_nlink >= 22001


@needs_rsync
def test_path_that_has_left_the_site_leaves_the_mirror(spare, tmp_path):
    first = spare.store({"var/vmail/1": "", "var/www/1": ""}, paths=["/var/vmail", "/var/www"])
    (tmp_path / "foreign").mkdir()
    (tmp_path / "foreign/file").touch()
    (spare.mirror / "srv").symlink_to(tmp_path / "foreign")
    second = spare.store({}, paths=["/var/vmail", "/srv/mail"])
    assert (first / "var/www/1").exists() and (tmp_path / "foreign/file").exists()
    for top in (second, spare.mirror):
        assert sorted(os.listdir(top / "var")) == ["backups", "vmail"]


@needs_rsync
def test_many_copies_do_not_displace_those_of_past_days_or_the_proved_one(spare):
    names = []
    for seconds in (0, DAY, DAY, HOUR, DAY, 60, 60, 60, -5 * DAY):
        spare.now += seconds
        names.append(spare.store({"var/vmail/1": ""}, needed=names[3:4]).name)
    assert copies.finished(spare.machine) == [names[number] for number in (1, 2, 3, 4, 7, 8)]
    assert description.read(Machine(str(spare.top / names[-1]))).time == spare.now


@pytest.mark.parametrize(
    "proved, hours, is_due", [(NOW, 23, False), (NOW, 24, True), (None, 0.5, False), (0, 1, True)]
)
def test_proof_is_due_daily_and_hourly_after_a_failure(proved, hours, is_due):
    assert proof.ProofRecord(begun=NOW, proved=proved).is_due(NOW + hours * HOUR) == is_due


@pytest.mark.parametrize(
    "minutes, state, names",
    [
        (59, SpareState(NOW - DAY), []),
        (61, SpareState(NOW - DAY), ["spare-old"]),
        (9000, SpareState(NOW - 7 * DAY), ["spare-old"]),
        (1, SpareState(NOW - 3 * DAY), ["spare-unproven"]),
        (61, SpareState(NOW - DAY, "no login"), ["spare-old", "spare-unproven"]),
        (9000, SpareState(is_serving=True), ["spare-serving"]),
    ],
)
def test_old_copy_or_failed_proof_causes_one_alert(minutes, state, names):
    contact = SpareContact(NOW, NOW, "No space left", NOW - 60 * minutes, state)
    line, findings = spares.describe(SETTINGS, contact, [], NOW)
    assert [finding.check for finding in findings] == names and (line.state == "ok") == (not names)
    assert len(topics.problems(findings, was_fault=False, is_updating=False)) == len(names[:1])
    assert spares.describe(SETTINGS, contact, names, NOW)[0].state == "ok"


@pytest.mark.parametrize(
    "members, minutes, names, text",
    [
        ({"is_running": True}, 61, ["spare-old"], "has not ended"),
        ({"is_running": True}, 1, [], "copy 60 s old"),
        (
            {"failed_dumps": {"redis": "refused"}},
            1,
            ["spare-degraded"],
            "no dump of redis: refused",
        ),
        ({"other_release": "1.4"}, 1, ["spare-degraded"], "has mailha 1.4"),
        ({"unsettled": "/var/vmail/anna"}, 1, [], "/var/vmail/anna kept changing"),
    ],
)
def test_status_says_what_is_wrong_with_a_copy(members, minutes, names, text):
    contact = SpareContact(NOW, NOW, "", NOW - 60 * minutes, SpareState(NOW), **members)
    line, findings = spares.describe(SETTINGS, contact, [], NOW)
    assert [finding.check for finding in findings] == names
    assert text in " ".join([line.text, *(finding.found for finding in findings)])


def test_new_spare_does_not_inherit_the_results_of_the_previous_one():
    contact = SpareContact(NOW - 60, NOW - 60, "", NOW - 60, SpareState(is_serving=True))
    line, findings = spares.describe(SETTINGS._replace(since=NOW), contact, [], NOW)
    assert line.text == "carol: no complete copy; no restore test yet" and not findings


@pytest.mark.parametrize(
    "line, node, code, text",
    [
        ("spare", "bob", 0, "has no spare"),
        ("spare carol", "bob", 1, "run the command on alice"),
        ("spare --copy", "alice", 1, "has no spare"),
        ("spare --pair-is-gone --yes", "alice", 1, "this machine is no spare"),
        ("spare --interval 0", "alice", 2, "between 1 and 1440"),
        ("spare --from 2027-01-01-000000", "alice", 2, "need --pair-is-gone"),
    ],
)
def test_command_says_what_it_lacks(line, node, code, text):
    result = serving_pair().run(line, on=node)
    assert result.code == code and text in " ".join((result.out + result.err).split())


@pytest.mark.parametrize(
    "missing, text",
    [
        ("/etc/mailha/site.json", "'mailha setup' has not made this cluster"),
        ("/etc/mailha/watch.conf", "without a test mailbox"),
    ],
)
def test_pair_whose_copy_could_not_be_proved_is_refused(missing, text):
    pair = serving_pair()
    pair.alice.files.remove(missing)
    assert text in pair.run("spare carol --yes").err
