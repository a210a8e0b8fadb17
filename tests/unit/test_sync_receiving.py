# SPDX-License-Identifier: GPL-2.0-or-later
"""A receiver applies or refuses the requests of a sender. The nodes are directories."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Any

import pytest
from fake_machine import FakeMachine
import this_host
from sync_node import RESOURCE, SyncNode, replicate

from mailha.common import errors
from mailha.peering.protocol import Refused
from mailha.sync import comparing, kept, receiving
from mailha.sync.generation import SyncState
from mailha.sync.hooks import Hooks, run_pending
from mailha.sync.kept import KeptCopies, KeptCopy
from mailha.sync.link import SyncRequest
from mailha.sync.manifest import Manifest
from mailha.sync.selection import Selection


class Pair:
    """alice sends and bob receives."""

    def __init__(self, root: Path) -> None:
        self.alice, self.bob = SyncNode(root / "alice"), SyncNode(root / "bob")

    def send(self, *paths: str, **more: Any) -> dict[str, str]:
        """Replicate some paths, or all; return the code and reason of each problem, by path."""
        reply = replicate(self.alice, self.bob, paths or ("/",), **more)
        return {problem["path"]: f"{problem['code']}: {problem['reason']}"
                for problem in reply["problems"]}

    def differs(self) -> dict[str, str]:
        """Return how bob differs, by path."""
        reply = replicate(self.alice, self.bob, generation=0, files=False)
        return {item["path"]: f"{item['why']}, {item['known']}" for item in reply["differing"]}


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    return Pair(tmp_path)


def test_files_links_and_directories_are_replicated(pair: Pair) -> None:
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


def move_behind_link(node: SyncNode, path: str, target: str) -> None:
    node.write("/proc/self/mountinfo", "20 1 8:1 / / rw - ext4 /dev/sda rw\n"
               "21 20 8:16 / /mail rw - ext4 /dev/sdb rw\n")
    node.path(target).parent.mkdir(parents=True, exist_ok=True)
    node.path(path).rename(node.path(target))
    node.path(path).symlink_to(os.path.relpath(target, os.path.dirname(path)))


@pytest.mark.parametrize("moved", ["/etc/app/conf.d/main", "/etc/app/conf.d"])
@pytest.mark.parametrize("remedy", ["include", "copy", "force"])
def test_link_to_nothing_replaces_no_configuration(pair: Pair, moved: str, remedy: str) -> None:
    pair.alice.write("/etc/app/conf.d/main", "1")
    pair.send()
    move_behind_link(pair.alice, moved, "/srv/moved")
    assert pair.send()[moved].startswith("dangling: it is now a link to /srv/moved, which")
    assert pair.bob.read("/etc/app/conf.d/main") == "1"
    assert comparing.DANGLING not in comparing.LEFT_ALONE       # the file may be old, so mail waits
    if remedy == "copy":
        pair.bob.write("/srv/moved", "1")
    directories = ["/etc", "/srv"] if remedy == "include" else ["/etc"]
    assert pair.send(selection=Selection(directories), force=remedy == "force") == {}
    assert pair.bob.path(moved).is_symlink()


@pytest.mark.parametrize("target", ["/mail/users", "/run/users", "/etc/app/other"])
def test_link_to_what_comes_with_the_mail_replaces_a_file(pair: Pair, target: str) -> None:
    pair.alice.write("/etc/app/users", "1")
    pair.send()
    move_behind_link(pair.alice, "/etc/app/users", target)
    assert pair.send() == {} and pair.bob.path("/etc/app/users").is_symlink()


def test_file_type_change_is_replicated(pair: Pair) -> None:
    shapes = {"file": lambda path: path.write_text("1"),
              "link": lambda path: path.symlink_to("nowhere"),
              "directory": lambda path: (path.mkdir(), (path / "below").write_text("2"))}
    for old in shapes:
        for new in shapes:
            shapes[old](pair.alice.path(f"/etc/{old}-{new}"))
    assert pair.send() == {}
    for old in shapes:
        for new in shapes:
            path = pair.alice.path(f"/etc/{old}-{new}")
            if old == "directory":
                (path / "below").unlink()
                path.rmdir()
            else:
                path.unlink()
            shapes[new](path)
    assert pair.send("/", force=True) == {} and pair.differs() == {}


def test_file_that_changes_during_the_transfer_is_not_installed(pair: Pair) -> None:
    pair.alice.write("/etc/a", "old")
    pair.alice.write("/etc/b", "old")
    pair.send()
    pair.alice.write("/etc/a", "announced")
    pair.alice.write("/etc/b", "announced")
    problems = pair.send("/etc/a", "/etc/b",
                         between=lambda: pair.alice.write("/etc/a", "and changed once more"))
    assert list(problems) == ["/etc/a"] and problems["/etc/a"].startswith("unstable")
    assert (pair.bob.read("/etc/a"), pair.bob.read("/etc/b")) == ("old", "announced")


def test_file_only_on_the_receiver_is_kept_and_reported(pair: Pair) -> None:
    pair.bob.write("/etc/own/file", "of bob")
    assert pair.send() == {}
    assert pair.differs() == {"/etc/own": "only there, foreign", "/etc/own/file":
                              "only there, foreign"}
    # A directory that contains such a file is not deleted, and the reply has the reason.
    pair.alice.write("/etc/d/common", "1")
    pair.send()
    pair.bob.write("/etc/d/own", "of bob")
    pair.alice.path("/etc/d/common").unlink()
    pair.alice.path("/etc/d").rmdir()
    assert "never replicated: own; remove them" in pair.send("/etc/d", force=True)["/etc/d"]


def test_guard_that_only_the_standby_has_is_not_reported_for_removal(pair: Pair) -> None:
    drop_ins = "/etc/systemd/system/bm-eas.service.d"
    pair.alice.write("/etc/systemd/system/other.service", "1")
    pair.bob.write(f"{drop_ins}/zz-mailha.conf", "a guard")
    assert pair.send() == {} and pair.differs() == {}
    pair.bob.write(f"{drop_ins}/limits.conf", "of bob")
    assert pair.differs() == {f"{drop_ins}/limits.conf": "only there, foreign"}


def test_existing_file_is_replaced_and_kept(pair: Pair) -> None:
    pair.alice.write("/etc/app/file", "1")
    pair.bob.write("/etc/app/file", "there before")
    assert pair.differs()["/etc/app/file"] == "differs, "
    assert pair.send() == {} and pair.bob.kept() == ["/etc/app/file replaced"]


def test_kept_copies_may_be_on_another_disk(pair: Pair) -> None:
    pair.bob.path("/srv/large").mkdir(parents=True)
    pair.bob.path("/var/lib/mailha").symlink_to("../../srv/large")
    pair.alice.write("/etc/app/file", "1")
    pair.bob.write("/etc/app/file", "there before")
    assert pair.send() == {} and pair.bob.kept() == ["/etc/app/file replaced"]


def test_local_change_is_replaced_and_kept_as_a_conflict(pair: Pair) -> None:
    for name in ("changed", "deleted", "same"):
        pair.alice.write(f"/etc/{name}", "1")
    pair.send()
    pair.bob.write("/etc/changed", "by hand")
    pair.bob.write("/etc/deleted", "by hand")
    pair.alice.path("/etc/deleted").unlink()
    assert pair.differs() == {"/etc/changed": "differs, conflict",
                              "/etc/deleted": "only there, conflict"}
    pair.alice.write("/etc/same", "2")
    reply = replicate(pair.alice, pair.bob)
    assert reply["problems"] == []
    assert pair.bob.kept() == ["/etc/changed conflict", "/etc/deleted conflict",
                               "/etc/same replaced"]
    assert replicate(pair.alice, pair.bob)["conflicts"] == 2


def test_killed_receiver_sees_no_conflict_afterwards(pair: Pair) -> None:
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


def test_suspicious_deletions_wait_for_approval(pair: Pair) -> None:
    for number in range(60):
        pair.alice.write(f"/etc/app/{number}", "1")
    pair.alice.write("/etc/small/one", "1")
    pair.send()
    pair.alice.path("/etc/small/one").unlink()
    selection = Selection(["/etc/app", "/etc/small"])
    problems = pair.send(selection=selection)
    assert problems["/etc/small/one"].startswith("emptied: /etc/small is empty on alice")
    for number in range(30):
        pair.alice.path(f"/etc/app/{number}").unlink()
    problems = pair.send("/etc/app")
    assert "30 of" in problems["/etc/app/0"] and comparing.FORCE_COMMAND in problems["/etc/app/0"]
    assert pair.bob.path("/etc/app/0").exists()
    assert pair.send(selection=selection, force=True) == {}
    assert not pair.bob.path("/etc/app/0").exists() and not pair.bob.path("/etc/small/one").exists()


def test_approved_deletions_do_not_block_later_ones(pair: Pair) -> None:
    for number in range(20):
        pair.alice.write(f"/etc/app/{number}", str(number))
    pair.send()
    for numbers, force in ((range(10), False), (range(10, 15), True), (range(15, 16), False)):
        for number in numbers:
            pair.alice.path(f"/etc/app/{number}").unlink()
        assert pair.send("/etc/app", force=force) == {}
    assert len(os.listdir(pair.bob.path("/etc/app"))) == 4


def test_renamed_directory_is_not_a_suspicious_deletion(pair: Pair) -> None:
    for number in range(30):
        pair.alice.write(f"/etc/sites/{number}", str(number))
    pair.send()
    pair.alice.path("/etc/sites").rename(pair.alice.path("/etc/old"))
    assert pair.send("/etc/sites", "/etc/old") == {}
    assert not pair.bob.path("/etc/sites").exists() and pair.bob.read("/etc/old/7") == "7"


def test_excluded_path_is_not_deleted(pair: Pair) -> None:
    pair.alice.write("/etc/app/file", "1")
    pair.send()
    # The path is now excluded, so bob's file may be specific to bob.
    pair.alice.path("/etc/app/file").unlink()
    assert pair.send(selection=Selection(["/etc"], exclude=["/etc/app"])) == {}
    assert pair.bob.read("/etc/app/file") == "1"


@pytest.mark.parametrize("path", ["/etc/hostname", "/root/.ssh/authorized_keys",
                                  "/var/lib/mailha/sync/config/state"])
def test_receiver_enforces_the_never_list(pair: Pair, path: str) -> None:
    # A broken sender, or an attacker with its key, can send any request.
    this_host.require("rsync")
    pair.alice.write("/etc/file", "1")
    request = SyncRequest(RESOURCE, "alice", Selection(["/etc", "/root", "/var/lib/mailha"]), 1)
    entry = next(iter(_scan(pair, "/etc/file").values()))
    request.entries = {path: entry._replace(path=path)}
    reply = receiving.apply(pair.bob.machine, request)
    assert [problem["code"] for problem in reply["problems"]] == ["never"]


def _scan(pair: Pair, path: str) -> dict[str, Any]:
    from mailha.sync.scanning import Scanner
    return Scanner(pair.alice.machine, Selection(["/etc"])).scan([path]).entries


@pytest.mark.parametrize("changes", [
    {"entries": [{"path": "/etc/../root/x"}]}, {"entries": [7]}, {"whole": ["relative"]},
    {"generation": -1}, {"generation": "1"}, {"resource": ""}, {"node": None},
    {"selection": {"directories": ["/"], "files": [], "exclude": [], "never": []}},
    {"selection": None}, {"packages": {"a": 1}}])
def test_malformed_request_is_refused(changes: dict[str, Any]) -> None:
    message = SyncRequest(RESOURCE, "alice", Selection(["/etc"]), 1).to_message()
    SyncRequest.from_message(message)
    with pytest.raises(errors.Failed):
        SyncRequest.from_message({**message, **changes})


@pytest.mark.parametrize("options, code", [
    (["-ldWogtpAXRe.LsfxCIvu", "--timeout=20"], 0),         # as sent by rsync 3.2.7
    (["-ldWogtpAXRe31.14LsfxC", "--timeout=20"], 0),
    (["-se.LsfxCIvu"], None), (["-lKRe.LsfxCIvu"], None), (["-l", "--sender"], None),
    (["-l", "--delete"], None), (["-l", "--backup-dir", "/etc"], None), (["-l", "/etc"], None)])
def test_rsync_accepts_only_the_options_of_a_sender(
        monkeypatch: pytest.MonkeyPatch, options: list[str], code: int | None) -> None:
    this_host.require("rsync")
    commands: list[list[str]] = []
    monkeypatch.setattr(receiving.subprocess, "run", lambda argv, check: commands.append(argv) or
                        subprocess.CompletedProcess(argv, 0))
    words = ["--server", *options, ".", "/etc"]
    if code is None:
        with pytest.raises(errors.Failed, match="not allowed"):
            receiving._rsync(words, "/staging/", sender=False)
    else:
        assert receiving._rsync(words, "/staging/", sender=False) == code
    assert [argv[-2:] for argv in commands] == ([] if code is None else [[".", "/staging/"]])


def test_only_the_newest_sender_is_accepted(pair: Pair) -> None:
    pair.alice.write("/etc/a", "1")
    first = replicate(pair.alice, pair.bob, generation=5)["session"]
    with pytest.raises(Refused, match="generation 4 of alice is older than generation 5") as caught:
        pair.send(generation=4)
    assert "accept-generation" in caught.value.remedy
    second = replicate(pair.alice, pair.bob, generation=5)["session"]
    # A late request from a killed sender is refused.
    with pytest.raises(Refused, match="newer connection"):
        pair.send("/etc/a", generation=5, session=first)
    assert pair.send("/etc/a", generation=5, session=second) == {}
    SyncState(pair.bob.machine, pair.bob.places).become_sender(6, "bob")
    with pytest.raises(Refused):
        pair.send("/etc/a", generation=5, session=second)


def test_former_active_node_keeps_copies_of_unsent_changes(pair: Pair) -> None:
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
    assert replicate(pair.alice, pair.bob, generation=3)["unsent"] == 3
    # From now on, a difference counts as a local change.
    pair.bob.write("/etc/same", "by hand")
    pair.send("/", generation=3)
    assert "/etc/same conflict" in pair.bob.kept()


def test_different_package_versions_block_the_sync(pair: Pair) -> None:
    pair.bob.write("/var/lib/dpkg/status", "Package: postfix\nStatus: install ok installed\n"
                                           "Version: 3.7.6-1\n")
    with pytest.raises(Refused,
                       match=r"between alice and .*: postfix 3.7.11-1 and 3.7.6-1") as raised:
        pair.send(patterns=["postfix*"], packages={"postfix": "3.7.11-1"})
    assert "'mailha update'" in raised.value.remedy
    assert pair.send(patterns=["postfix*"], packages={"postfix": "3.7.6-1"}) == {}


def test_ten_copies_per_path_and_all_conflicts_are_kept(pair: Pair) -> None:
    pair.bob.write("/etc/a", "0")
    copies = KeptCopies(pair.bob.machine, pair.bob.places)
    for number in range(15):
        copies.keep("/etc/a", kept.REPLACED)
        copies.keep("/etc/a", kept.CONFLICT)
    assert copies.expire(copies.listing()) == ""
    assert pair.bob.kept() == ["/etc/a conflict"] * 15 + ["/etc/a replaced"] * 10
    # The copies are in creation order, even if the clock has jumped.
    moments = [copy.when for copy in copies.listing("/etc/a")]
    assert moments == sorted(moments, reverse=True) and len(set(moments)) == 25


def test_oldest_copies_expire_if_there_are_too_many(
        pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kept, "MAX_COPIES", 30)
    copies = KeptCopies(pair.bob.machine, pair.bob.places)

    def many(number: int, when: str, why: str = "replaced") -> list[KeptCopy]:
        return [KeptCopy(f"/etc/{index}", when, why, f"/none/{index}", 10)
                for index in range(number)]

    assert copies.expire(many(20, "20200101T000000.000000Z")) == ""
    assert copies.expire(many(kept.MAX_COPIES + 5, "20200101T000000.000000Z")) == ""
    assert "all are younger" in copies.expire(many(kept.MAX_COPIES + 5,
                                                   "29990101T000000.000000Z"))
    assert "need review" in copies.expire(many(kept.MAX_COPIES + 5, "20200101T000000.000000Z",
                                               "conflict"))


def test_torn_manifest_record_is_ignored(pair: Pair) -> None:
    pair.alice.write("/etc/a", "1")
    pair.send()
    path = pair.bob.path(pair.bob.places.manifest)
    path.write_bytes(path.read_bytes() + b"0123abcd {\"agreed\": {\"/etc/a\": nu")
    assert "/etc/a" in Manifest(pair.bob.machine, pair.bob.places)


def test_leftovers_of_a_killed_transfer_are_removed(pair: Pair) -> None:
    directory = pair.bob.places.state_directory
    pair.bob.write(f"{directory}/incoming-4999999/etc/a", "1")
    pair.bob.write(f"{directory}/incoming-{os.getpid()}/etc/a", "1")
    receiving.remove_abandoned_staging(pair.bob.machine, pair.bob.places)
    assert os.listdir(pair.bob.path(directory)) == [f"incoming-{os.getpid()}"]


def test_symlink_as_parent_directory_is_not_followed(pair: Pair) -> None:
    pair.alice.write("/etc/d/passwd", "1")
    pair.send()
    pair.bob.write("/srv/precious/passwd", "mail")
    pair.bob.path("/etc/d/passwd").unlink()
    pair.bob.path("/etc/d").rmdir()
    pair.bob.path("/etc/d").symlink_to(pair.bob.path("/srv/precious"))
    pair.alice.write("/etc/d/passwd", "2")
    assert pair.send() == {} and pair.bob.read("/etc/d/passwd") == "2"
    assert pair.bob.read("/srv/precious/passwd") == "mail"


@pytest.mark.parametrize("path, program", [
    ("/etc/locale.gen", "locale-gen"), ("/etc/ld.so.conf.d/filter.conf", "ldconfig"),
    ("/etc/tmpfiles.d/filter.conf", "systemd-tmpfiles")])
def test_system_builds_from_a_file_that_arrives(pair: Pair, path: str, program: str) -> None:
    def run_hooks() -> dict[str, str]:
        return run_pending(pair.bob.machine, RESOURCE, Selection(["/etc"]), [], sysctl=False)

    pair.alice.write(path, "1")
    assert pair.send() == {}
    children = FakeMachine().children
    pair.bob.machine.children = children        # type: ignore[assignment]
    children.answer([program], code=1)
    assert program in "".join(run_hooks().values())
    children.answer([program])
    assert run_hooks() == run_hooks() == {}
    assert [ran.argv[0] for ran in children.ran] == [program, program]


def test_file_built_by_a_hook_is_not_a_conflict(
        pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    # Regression: after the first failover, the hook's newaliases made the resource "degraded".
    ran: list[str] = []

    def build(_: Hooks, *argv: str) -> None:
        ran.append(" ".join(argv))
        pair.bob.write("/etc/aliases.db", "built here")

    monkeypatch.setattr(Hooks, "_command", build)
    selection = Selection([], ["/etc/aliases", "/etc/aliases.db", "/etc/mail/aliases"])
    pair.alice.write("/etc/aliases", "root: anna\n")
    pair.alice.write("/etc/aliases.db", "built on alice")
    assert pair.send(selection=selection) == {}
    run_pending(pair.bob.machine, RESOURCE, selection, [], sysctl=False)
    assert ran == []                # the table was replicated
    # The table of this aliases file is not replicated, and newaliases rebuilds all tables.
    pair.bob.path("/etc/mail").mkdir()
    pair.alice.write("/etc/mail/aliases", "postmaster: root\n")
    assert pair.send(selection=selection) == {}
    run_pending(pair.bob.machine, RESOURCE, selection, [], sysctl=False)
    assert ran == ["newaliases"] and pair.bob.read("/etc/aliases.db") == "built here"
    assert replicate(pair.alice, pair.bob, selection=selection)["conflicts"] == 0
    assert pair.bob.read("/etc/aliases.db") == "built on alice"


def test_postmap_builds_only_tables_that_are_not_replicated(
        pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    commands: list[str] = []
    monkeypatch.setattr(Hooks, "_command", lambda _, *argv: commands.append(" ".join(argv)))
    selection = Selection(["/etc/postfix"], exclude=["*.db", "*.lmdb", "*.cdb", "*.dbm"])
    pair.alice.write("/etc/postfix/main.cf", "virtual_alias_maps = lmdb:/etc/postfix/virtual\n")
    pair.alice.write("/etc/postfix/virtual", "info@example.com anna\n")
    pair.alice.write("/etc/postfix/README", "not a map\n")
    assert pair.send(selection=selection) == {}
    assert run_pending(pair.bob.machine, RESOURCE, selection, [], sysctl=False) == {}
    assert commands == ["postmap lmdb:/etc/postfix/virtual"]


@pytest.mark.parametrize("directory", ["/etc/postfix", "$config_directory", "${config_directory}"])
@pytest.mark.parametrize("kind", ["lmdb", "cdb"])
def test_excluded_table_is_built_although_one_of_an_earlier_type_is_replicated(
        pair: Pair, monkeypatch: pytest.MonkeyPatch, kind: str, directory: str) -> None:
    commands: list[str] = []
    monkeypatch.setattr(Hooks, "_command", lambda _, *argv: commands.append(" ".join(argv)))
    selection = Selection(["/etc/postfix"], exclude=[f"*.{kind}"])
    pair.alice.write("/etc/postfix/main.cf", f"virtual_alias_maps = {kind}:{directory}/virtual\n")
    pair.alice.write("/etc/postfix/virtual", "info@example.com anna\n")
    pair.alice.write("/etc/postfix/virtual.db", "left from hash:")
    assert pair.send(selection=selection) == {}
    assert run_pending(pair.bob.machine, RESOURCE, selection, [], sysctl=False) == {}
    assert commands == [f"postmap {kind}:/etc/postfix/virtual"]


@pytest.mark.parametrize("generation, reason", [
    (5, "both alice and carol use generation 5"), (4, "4 of carol is older than generation 5")])
def test_second_sender_needs_a_newer_generation(pair: Pair, tmp_path: Path, generation: int,
                                                reason: str) -> None:
    carol = SyncNode(tmp_path / "carol")
    carol.write("/etc/a", "carol")
    pair.alice.write("/etc/a", "alice")
    pair.send(generation=5)
    with pytest.raises(Refused, match=reason):
        replicate(carol, pair.bob, generation=generation)
    assert pair.bob.read("/etc/a") == "alice"
    replicate(carol, pair.bob, generation=6)
    assert pair.bob.read("/etc/a") == "carol"


def test_revision_rises_only_when_the_files_have_arrived(pair: Pair) -> None:
    """The revision tells a starting node whether its peer has newer files."""
    def revision() -> int:
        return Manifest(pair.bob.machine, pair.bob.places).revision

    pair.alice.write("/etc/a", "1")
    pair.send(revision=5, files=False)
    assert revision() == 0
    pair.send(revision=5)
    assert revision() == 6
    pair.send(revision=9, is_catch_up=True)
    assert revision() == 6


def test_failed_deletion_is_reported(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    def unlink(name: str, real: Any = os.unlink, **more: Any) -> None:
        if name == "a":
            raise PermissionError(1, "Operation not permitted")
        real(name, **more)

    pair.alice.write("/etc/a", "1")
    pair.send()
    pair.alice.path("/etc/a").unlink()
    monkeypatch.setattr(os, "unlink", unlink)
    assert pair.send(force=True)["/etc/a"].startswith("failed") and pair.bob.kept() == []


def test_kept_copy_of_a_link_is_not_the_file_behind_it(pair: Pair) -> None:
    pair.bob.path("/etc/link").symlink_to("passwd")
    copy = KeptCopies(pair.bob.machine, pair.bob.places).keep("/etc/link", kept.REPLACED)
    assert os.readlink(pair.bob.path(copy)) == "passwd"
