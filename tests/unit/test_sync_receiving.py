# SPDX-License-Identifier: GPL-2.0-or-later
"""What a receiver does with what a sender says, and what it refuses: nodes in directories."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Any

import pytest
from sync_node import RESOURCE, SyncNode, bring

from mailha.common import errors
from mailha.sync import comparing, kept, receiving
from mailha.sync.generation import SyncState
from mailha.sync.hooks import Hooks, run_due
from mailha.sync.kept import KeptCopies, KeptCopy
from mailha.sync.link import SyncRequest
from mailha.sync.manifest import Manifest
from mailha.sync.protocol import Refused
from mailha.sync.selection import Selection


class Pair:
    """alice, who sends, and bob, who receives."""

    def __init__(self, root: Path) -> None:
        self.alice, self.bob = SyncNode(root / "alice"), SyncNode(root / "bob")

    def send(self, *paths: str, **more: Any) -> dict[str, str]:
        """Bring what is at some paths, or everything; return the reasons of problems by path."""
        answer = bring(self.alice, self.bob, paths or ("/",), **more)
        return {each["path"]: f"{each['code']}: {each['reason']}" for each in answer["problems"]}

    def differs(self) -> dict[str, str]:
        """Return how bob differs, by path."""
        answer = bring(self.alice, self.bob, generation=0, files=False)
        return {each["path"]: f"{each['why']}, {each['known']}" for each in answer["differing"]}


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    return Pair(tmp_path)


def test_files_links_and_directories_arrive_as_they_are(pair: Pair) -> None:
    pair.alice.write("/etc/app/a/file", "1")
    pair.alice.path("/etc/app/a/file").chmod(0o640)
    pair.alice.path("/etc/app/a").chmod(0o2750)
    pair.alice.path("/etc/app/link").symlink_to("a/file")
    pair.alice.write("/etc/app/# odd\nname\udcff", "2")
    assert pair.send() == {} and pair.differs() == {}
    assert pair.bob.path("/etc/app/a/file").stat().st_mode & 0o7777 == 0o640
    assert pair.bob.path("/etc/app/a").stat().st_mode & 0o7777 == 0o2750
    assert os.readlink(pair.bob.path("/etc/app/link")) == "a/file"
    assert pair.bob.read("/etc/app/# odd\nname\udcff") == "2"


def test_each_kind_takes_the_place_of_any_other(pair: Pair) -> None:
    shapes = {"file": lambda place: place.write_text("1"),
              "link": lambda place: place.symlink_to("nowhere"),
              "directory": lambda place: (place.mkdir(), (place / "below").write_text("2"))}
    for old in shapes:
        for new in shapes:
            shapes[old](pair.alice.path(f"/etc/{old}-{new}"))
    assert pair.send() == {}
    for old in shapes:
        for new in shapes:
            place = pair.alice.path(f"/etc/{old}-{new}")
            if old == "directory":
                (place / "below").unlink()
                place.rmdir()
            else:
                place.unlink()
            shapes[new](place)
    assert pair.send("/", force=True) == {} and pair.differs() == {}


def test_a_file_that_changes_while_it_is_sent_is_not_installed(pair: Pair) -> None:
    pair.alice.write("/etc/a", "old")
    pair.alice.write("/etc/b", "old")
    pair.send()
    pair.alice.write("/etc/a", "announced")
    pair.alice.write("/etc/b", "announced")
    found = pair.send("/etc/a", "/etc/b",
                      between=lambda: pair.alice.write("/etc/a", "and changed once more"))
    assert list(found) == ["/etc/a"] and found["/etc/a"].startswith("unstable")
    assert (pair.bob.read("/etc/a"), pair.bob.read("/etc/b")) == ("old", "announced")


def test_what_only_the_receiver_has_stays_and_is_reported(pair: Pair) -> None:
    pair.bob.write("/etc/own/file", "of bob")
    assert pair.send() == {}
    assert pair.differs() == {"/etc/own": "only there, foreign", "/etc/own/file":
                              "only there, foreign"}
    # A directory that holds it cannot go, and says why.
    pair.alice.write("/etc/d/common", "1")
    pair.send()
    pair.bob.write("/etc/d/own", "of bob")
    pair.alice.path("/etc/d/common").unlink()
    pair.alice.path("/etc/d").rmdir()
    assert "never replicated: own; remove them" in pair.send("/etc/d", force=True)["/etc/d"]


def test_what_was_there_before_is_replaced_and_kept(pair: Pair) -> None:
    pair.alice.write("/etc/app/file", "1")
    pair.bob.write("/etc/app/file", "there before")
    assert pair.differs()["/etc/app/file"] == "differs, "
    assert pair.send() == {} and pair.bob.kept() == ["/etc/app/file replaced"]


def test_what_is_kept_may_lie_on_another_disk(pair: Pair) -> None:
    pair.bob.path("/srv/large").mkdir(parents=True)
    pair.bob.path("/var/lib/mailha").symlink_to("../../srv/large")
    pair.alice.write("/etc/app/file", "1")
    pair.bob.write("/etc/app/file", "there before")
    assert pair.send() == {} and pair.bob.kept() == ["/etc/app/file replaced"]


def test_what_was_changed_there_is_replaced_and_kept_as_a_conflict(pair: Pair) -> None:
    for name in ("changed", "deleted", "same"):
        pair.alice.write(f"/etc/{name}", "1")
    pair.send()
    pair.bob.write("/etc/changed", "by hand")
    pair.bob.write("/etc/deleted", "by hand")
    pair.alice.path("/etc/deleted").unlink()
    assert pair.differs() == {"/etc/changed": "differs, conflict",
                              "/etc/deleted": "only there, conflict"}
    pair.alice.write("/etc/same", "2")
    answer = bring(pair.alice, pair.bob)
    assert answer["problems"] == []
    assert pair.bob.kept() == ["/etc/changed conflict", "/etc/deleted conflict",
                               "/etc/same replaced"]
    assert bring(pair.alice, pair.bob)["conflicts"] == 2


def test_a_receiver_that_was_killed_in_between_sees_no_conflict(pair: Pair) -> None:
    pair.alice.write("/etc/a", "1")
    pair.bob.write("/etc/a", "there before")
    pair.bob.write("/etc/.mailha-sync-0123.new", "half of a fi")
    places = pair.bob.places
    places.make(pair.bob.machine)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(KeptCopies, "keep", _killed)
        with pytest.raises(KeyboardInterrupt):
            pair.send()
    assert pair.bob.read("/etc/a") == "there before"
    assert pair.send() == {} and pair.bob.kept() == ["/etc/a replaced"]
    assert [path for path in pair.bob.path("/etc").iterdir() if "mailha-sync" in path.name] == []


def _killed(*_: object) -> None:
    raise KeyboardInterrupt


def test_deletions_that_look_like_a_mistake_wait_for_approval(pair: Pair) -> None:
    for number in range(60):
        pair.alice.write(f"/etc/app/{number}", "1")
    pair.alice.write("/etc/small/one", "1")
    pair.send()
    pair.alice.path("/etc/small/one").unlink()
    selection = Selection(["/etc/app", "/etc/small"])
    found = pair.send(selection=selection)
    assert found["/etc/small/one"].startswith("emptied: /etc/small is empty on alice")
    for number in range(30):
        pair.alice.path(f"/etc/app/{number}").unlink()
    found = pair.send("/etc/app")
    assert "30 of" in found["/etc/app/0"] and comparing.FORCE in found["/etc/app/0"]
    assert pair.bob.path("/etc/app/0").exists()
    assert pair.send(selection=selection, force=True) == {}
    assert not pair.bob.path("/etc/app/0").exists() and not pair.bob.path("/etc/small/one").exists()


def test_what_somebody_has_confirmed_holds_up_no_later_deletion(pair: Pair) -> None:
    for number in range(20):
        pair.alice.write(f"/etc/app/{number}", str(number))
    pair.send()
    for numbers, force in ((range(10), False), (range(10, 15), True), (range(15, 16), False)):
        for number in numbers:
            pair.alice.path(f"/etc/app/{number}").unlink()
        assert pair.send("/etc/app", force=force) == {}
    assert len(os.listdir(pair.bob.path("/etc/app"))) == 4


def test_what_has_another_name_now_is_not_lost(pair: Pair) -> None:
    for number in range(30):
        pair.alice.write(f"/etc/sites/{number}", str(number))
    pair.send()
    pair.alice.path("/etc/sites").rename(pair.alice.path("/etc/old"))
    assert pair.send("/etc/sites", "/etc/old") == {}
    assert not pair.bob.path("/etc/sites").exists() and pair.bob.read("/etc/old/7") == "7"


def test_nothing_is_said_of_what_is_unknown(pair: Pair) -> None:
    pair.alice.write("/etc/app/file", "1")
    pair.send()
    # Excluded from now on: it may be what makes bob himself.
    pair.alice.path("/etc/app/file").unlink()
    assert pair.send(selection=Selection(["/etc"], exclude=["/etc/app"])) == {}
    assert pair.bob.read("/etc/app/file") == "1"


@pytest.mark.parametrize("path", ["/etc/hostname", "/root/.ssh/authorized_keys",
                                  "/var/lib/mailha/sync/config/state"])
def test_the_receiver_itself_knows_what_it_never_takes(pair: Pair, path: str) -> None:
    # A sender that is broken, or of somebody who has its key, may say what it likes.
    pair.alice.write("/etc/file", "1")
    found = SyncRequest(RESOURCE, "alice", Selection(["/etc", "/root", "/var/lib/mailha"]), 1)
    entry = next(iter(_scan(pair, "/etc/file").values()))
    found.entries = {path: entry._replace(path=path)}
    answer = receiving.apply(pair.bob.machine, found)
    assert [each["code"] for each in answer["problems"]] == ["never"]


def _scan(pair: Pair, path: str) -> dict[str, Any]:
    from mailha.sync.scanning import Scanner
    return Scanner(pair.alice.machine, Selection(["/etc"])).scan([path]).entries


@pytest.mark.parametrize("changes", [
    {"entries": [{"path": "/etc/../root/x"}]}, {"entries": [7]}, {"whole": ["relative"]},
    {"generation": -1}, {"generation": "1"}, {"resource": ""}, {"node": None},
    {"selection": {"directories": ["/"], "files": [], "exclude": [], "never": []}},
    {"selection": None}, {"packages": {"a": 1}}])
def test_an_odd_order_is_refused_whole(changes: dict[str, Any]) -> None:
    message = SyncRequest(RESOURCE, "alice", Selection(["/etc"]), 1).to_message()
    SyncRequest.from_message(message)
    with pytest.raises(errors.Failed):
        SyncRequest.from_message({**message, **changes})


@pytest.mark.parametrize("options, code", [
    (["-ldWogtpAXRe.LsfxCIvu", "--timeout=20"], 0),         # as 3.2.7 asks
    (["-ldWogtpAXRe31.14LsfxC", "--timeout=20"], 0),
    (["-se.LsfxCIvu"], None), (["-lKRe.LsfxCIvu"], None), (["-l", "--sender"], None),
    (["-l", "--delete"], None), (["-l", "--backup-dir", "/etc"], None), (["-l", "/etc"], None)])
def test_rsync_is_only_let_do_what_a_sender_of_ours_asks_for(
        monkeypatch: pytest.MonkeyPatch, options: list[str], code: int | None) -> None:
    asked: list[list[str]] = []
    monkeypatch.setattr(receiving.subprocess, "run", lambda argv, check: asked.append(argv) or
                        subprocess.CompletedProcess(argv, 0))
    words = ["--server", *options, ".", "/etc"]
    if code is None:
        with pytest.raises(errors.Failed, match="not allowed"):
            receiving._rsync(words, "/staging/", sender=False)
    else:
        assert receiving._rsync(words, "/staging/", sender=False) == code
    assert [argv[-2:] for argv in asked] == ([] if code is None else [[".", "/staging/"]])


def test_only_the_newest_sender_is_let_in(pair: Pair) -> None:
    pair.alice.write("/etc/a", "1")
    first = bring(pair.alice, pair.bob, generation=5)["session"]
    with pytest.raises(Refused, match="generation 4 of alice is older than generation 5") as caught:
        pair.send(generation=4)
    assert "accept-generation" in caught.value.remedy
    second = bring(pair.alice, pair.bob, generation=5)["session"]
    # What was on its way when its sender was killed comes too late.
    with pytest.raises(Refused, match="newer connection"):
        pair.send("/etc/a", generation=5, session=first)
    assert pair.send("/etc/a", generation=5, session=second) == {}
    SyncState(pair.bob.machine, pair.bob.places).become_sender(6, "bob")
    with pytest.raises(Refused):
        pair.send("/etc/a", generation=5, session=second)


def test_a_node_that_was_active_sets_aside_what_it_had_not_sent(pair: Pair) -> None:
    for name in ("same", "changed", "gone"):
        pair.alice.write(f"/etc/{name}", "1")
    pair.send()
    state = SyncState(pair.bob.machine, pair.bob.places)
    state.become_sender(2, "bob")
    state.sent_everything()
    pair.bob.write("/etc/changed", "never sent")
    pair.bob.write("/etc/new", "never sent")
    pair.bob.path("/etc/gone").unlink()
    assert pair.send("/", generation=3, force=True) == {}
    assert pair.bob.kept() == ["/etc/changed unsent", "/etc/gone undeleted", "/etc/new unsent"]
    assert not pair.bob.path("/etc/new").exists() and pair.bob.read("/etc/gone") == "1"
    assert bring(pair.alice, pair.bob, generation=3)["unsent"] == 3
    # From now on what differs was changed here.
    pair.bob.write("/etc/same", "by hand")
    pair.send("/", generation=3)
    assert "/etc/same conflict" in pair.bob.kept()


def test_packages_that_differ_or_are_being_changed_hold_it_up(pair: Pair) -> None:
    pair.bob.write("/var/lib/dpkg/status", "Package: postfix\nStatus: install ok installed\n"
                                           "Version: 3.7.6-1\n")
    with pytest.raises(Refused, match=r"between alice and .*: postfix 3.7.11-1 and 3.7.6-1") as no:
        pair.send(patterns=["postfix*"], packages={"postfix": "3.7.11-1"})
    assert "'mailha update'" in no.value.remedy
    assert pair.send(patterns=["postfix*"], packages={"postfix": "3.7.6-1"}) == {}


def test_of_one_path_ten_copies_stay_and_all_that_somebody_has_to_see(pair: Pair) -> None:
    pair.bob.write("/etc/a", "0")
    copies = KeptCopies(pair.bob.machine, pair.bob.places)
    for number in range(15):
        copies.keep("/etc/a", kept.REPLACED)
        copies.keep("/etc/a", kept.CONFLICT)
    assert copies.expire(copies.listing()) == ""
    assert pair.bob.kept() == ["/etc/a conflict"] * 15 + ["/etc/a replaced"] * 10
    # In the order in which they were made, whatever the clock did.
    moments = [copy.when for copy in copies.listing("/etc/a")]
    assert moments == sorted(moments, reverse=True) and len(set(moments)) == 25


def test_the_oldest_copies_go_when_there_are_too_many(
        pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kept, "MAX_COPIES", 30)
    copies = KeptCopies(pair.bob.machine, pair.bob.places)

    def many(number: int, when: str, why: str = "replaced") -> list[KeptCopy]:
        return [KeptCopy(f"/etc/{each}", when, why, f"/none/{each}", 10) for each in range(number)]

    assert copies.expire(many(20, "20200101T000000.000000Z")) == ""
    assert copies.expire(many(kept.MAX_COPIES + 5, "20200101T000000.000000Z")) == ""
    assert "all are younger" in copies.expire(many(kept.MAX_COPIES + 5,
                                                   "29990101T000000.000000Z"))
    assert "need review" in copies.expire(many(kept.MAX_COPIES + 5, "20200101T000000.000000Z",
                                               "conflict"))


def test_what_is_torn_in_the_manifest_is_left_out(pair: Pair) -> None:
    pair.alice.write("/etc/a", "1")
    pair.send()
    place = pair.bob.path(pair.bob.places.manifest)
    place.write_bytes(place.read_bytes() + b"0123abcd {\"agreed\": {\"/etc/a\": nu")
    assert "/etc/a" in Manifest(pair.bob.machine, pair.bob.places)


def test_what_was_left_by_a_killed_transfer_goes_with_the_next(pair: Pair) -> None:
    directory = pair.bob.places.state_directory
    pair.bob.write(f"{directory}/incoming-4999999/etc/a", "1")
    pair.bob.write(f"{directory}/incoming-{os.getpid()}/etc/a", "1")
    receiving.remove_abandoned(pair.bob.machine, pair.bob.places)
    assert os.listdir(pair.bob.path(directory)) == [f"incoming-{os.getpid()}"]


def test_a_link_above_is_not_followed(pair: Pair) -> None:
    pair.alice.write("/etc/d/passwd", "1")
    pair.send()
    pair.bob.write("/srv/precious/passwd", "mail")
    pair.bob.path("/etc/d/passwd").unlink()
    pair.bob.path("/etc/d").rmdir()
    pair.bob.path("/etc/d").symlink_to(pair.bob.path("/srv/precious"))
    pair.alice.write("/etc/d/passwd", "2")
    assert pair.send() == {} and pair.bob.read("/etc/d/passwd") == "2"
    assert pair.bob.read("/srv/precious/passwd") == "mail"


def test_what_its_own_commands_have_built_is_no_change_of_somebodys(
        pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    # After the first failover the cluster was "degraded" by our own newaliases.
    ran: list[str] = []

    def build(_: Hooks, *argv: str) -> None:
        ran.append(" ".join(argv))
        pair.bob.write("/etc/aliases.db", "built here")

    monkeypatch.setattr(Hooks, "_command", build)
    ours = Selection([], ["/etc/aliases", "/etc/aliases.db", "/etc/mail/aliases"])
    pair.alice.write("/etc/aliases", "root: anna\n")
    pair.alice.write("/etc/aliases.db", "built on alice")
    assert pair.send(selection=ours) == {}
    run_due(pair.bob.machine, RESOURCE, ours, [], sysctl=False)
    assert ran == []                # the table came along
    # A file of aliases whose table does not: newaliases builds those of all.
    pair.bob.path("/etc/mail").mkdir()
    pair.alice.write("/etc/mail/aliases", "postmaster: root\n")
    assert pair.send(selection=ours) == {}
    run_due(pair.bob.machine, RESOURCE, ours, [], sysctl=False)
    assert ran == ["newaliases"] and pair.bob.read("/etc/aliases.db") == "built here"
    assert bring(pair.alice, pair.bob, selection=ours)["conflicts"] == 0
    assert pair.bob.read("/etc/aliases.db") == "built on alice"


def test_postmap_builds_only_the_maps_whose_table_is_not_replicated(
        pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    commands: list[str] = []
    monkeypatch.setattr(Hooks, "_command", lambda _, *argv: commands.append(" ".join(argv)))
    selection = Selection(["/etc/postfix"], exclude=["*.db", "*.lmdb", "*.cdb", "*.dbm"])
    pair.alice.write("/etc/postfix/main.cf", "virtual_alias_maps = lmdb:/etc/postfix/virtual\n")
    pair.alice.write("/etc/postfix/virtual", "info@example.com anna\n")
    pair.alice.write("/etc/postfix/README", "not a map\n")
    assert pair.send(selection=selection) == {}
    assert run_due(pair.bob.machine, RESOURCE, selection, [], sysctl=False) == {}
    assert commands == ["postmap lmdb:/etc/postfix/virtual"]
