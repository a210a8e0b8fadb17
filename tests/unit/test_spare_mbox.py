# SPDX-License-Identifier: GPL-2.0-or-later
"""A copy has each old message of a site whose folders are files that change in place."""

import itertools
import os

import pytest
import test_spare_busy_site
from test_restore import fill, tree

from mailha.tasks.spare import mboxes, snapshot

copy = test_spare_busy_site.copy
at_rest = test_spare_busy_site.at_rest

INBOX = "spool/anna"
ARCHIVE = "home/anna/mail/Archive"
TRASH = "home/anna/mail/old/Trash"
OTHER = "spool/bert"


def message(subject):
    return f"From carl@example.org Fri Jan  8 09:00:00 2027\nSubject: {subject}\n\ntext\n\n"


OLD = message("old")


def append(file, text):
    with file.open("a") as stream:
        stream.write(text)


def delivering(copy, name=OTHER):
    return lambda: append(copy.mail / name, message("new"))


def moving(copy, source, target):
    """Return an action that moves OLD as a mail server does: it appends first."""

    def move():
        append(copy.mail / target, OLD)
        with (copy.mail / source).open("r+") as stream:
            rest = stream.read().replace(OLD, "")
            stream.seek(0)
            stream.write(rest)
            stream.truncate()

    return move


def is_on_spare(copy):
    return any(OLD in text for text in tree(copy.mirror).values())


@pytest.fixture
def moments(copy, monkeypatch):
    """A dictionary of actions. Action n runs after the nth program or local copy of a file.

    The key None has an action for all other moments. `count` is the number of moments so far.
    """

    class Moments(dict):
        count = 0

    def followed_by_action(function):
        def call(*arguments):
            result = function(*arguments)
            if action := actions.get(actions.count, actions.get(None)):
                action()
            actions.count += 1
            return result

        return call

    actions = Moments()
    monkeypatch.setattr(copy, "capture", followed_by_action(copy.capture))
    monkeypatch.setattr(snapshot, "clone", followed_by_action(snapshot.clone))
    return actions


@pytest.fixture
def after_each_search(copy, monkeypatch):
    """A list of actions. One runs after each search that follows the dumps."""

    def capture(argv, *others):
        result = original(argv, *others)
        if argv[0] == "find" and actions and next(searches):
            actions.pop(0)()
        return result

    actions = []
    searches = itertools.count()
    original = copy.capture
    monkeypatch.setattr(copy, "capture", capture)
    return actions


@pytest.fixture
def bert_owns_his_files(monkeypatch):
    """A test may run as a user, who cannot give a file away."""
    monkeypatch.setattr(mboxes, "_owner", lambda path, status: int("bert" in path))


@pytest.mark.parametrize("source, target", [(INBOX, ARCHIVE), (ARCHIVE, INBOX)])
@pytest.mark.parametrize("rest", ["", message("stays")], ids=["emptied", "shortened"])
def test_message_that_moves_to_a_quiet_mbox_is_not_lost(copy, at_rest, source, target, rest):
    fill(copy.mail, {source: OLD + rest, target: rest, OTHER: "", f"{source}2": ""})
    at_rest()
    described = copy.send(
        dumps=[delivering(copy, f"{source}2")],
        changes=[delivering(copy, f"{source}2")],
        snapshot=[moving(copy, source, target)],
    )
    assert tree(copy.mirror)[target] == rest + OLD and not described.unsettled
    assert os.path.dirname(target) in copy.relative(described.changed)


@pytest.mark.all
@pytest.mark.parametrize("way", [(INBOX, ARCHIVE), (ARCHIVE, INBOX), (INBOX, TRASH, ARCHIVE)])
@pytest.mark.parametrize("rest", ["", message("stays")], ids=["emptied", "shortened"])
def test_message_is_not_lost_whenever_it_moves(copy, at_rest, moments, way, rest):
    for moment in itertools.count():
        fill(copy.mail, {**dict.fromkeys(way, rest), way[0]: OLD + rest, OTHER: ""})
        at_rest()
        moments.clear()
        moments.count = 0
        for number, (source, target) in enumerate(zip(way, way[1:])):
            moments[moment + 2 * number] = moving(copy, source, target)
        described = copy.send(changes=[delivering(copy)] * 2, dumps=[delivering(copy)])
        assert is_on_spare(copy) and not described.unsettled, moment
        if moment >= moments.count:
            break
    assert moment > 10


@pytest.mark.parametrize("moves, is_named", [(4, False), (99, True)])
@pytest.mark.parametrize("rest", ["", message("stays")], ids=["emptied", "shortened"])
def test_message_that_keeps_moving_is_followed_or_named(
    copy, at_rest, after_each_search, moves, is_named, rest
):
    names = [f"f{number}/mbox" for number in range(moves + 1)]
    fill(copy.mail, {**dict.fromkeys(names, rest), names[0]: OLD + rest})
    at_rest()
    after_each_search += [moving(copy, *step) for step in zip(names, names[1:])]
    described = copy.send(dumps=[delivering(copy, names[0])])
    assert bool(described.unsettled) == is_named
    assert is_named or is_on_spare(copy)


def test_mbox_that_gets_mail_all_the_time_is_copied(copy, at_rest, after_each_search):
    fill(copy.mail, {INBOX: OLD, ARCHIVE: "", OTHER: ""})
    at_rest()
    after_each_search += [delivering(copy)] * 99
    described = copy.send(dumps=[delivering(copy)], snapshot=[moving(copy, INBOX, ARCHIVE)])
    assert tree(copy.mirror)[ARCHIVE] == OLD and not described.unsettled


def test_restless_user_does_not_unsettle_another(
    copy, at_rest, after_each_search, bert_owns_his_files
):
    berts = ["home/bert/a", "home/bert/b"]
    fill(copy.mail, {INBOX: OLD, ARCHIVE: "", berts[0]: OLD, berts[1]: ""})
    at_rest()
    after_each_search += [moving(copy, *berts), moving(copy, *reversed(berts))] * 50
    described = copy.send(snapshot=[moving(copy, INBOX, ARCHIVE)])
    assert tree(copy.mirror)[ARCHIVE] == OLD
    assert copy.relative(described.unsettled) == ["home/bert"]


def test_message_that_moves_to_another_user_is_not_lost(
    copy, at_rest, after_each_search, bert_owns_his_files
):
    fill(copy.mail, {INBOX: OLD + message("stays"), "shared/bert": ""})
    at_rest()
    after_each_search += [delivering(copy, INBOX)] * 2 + [moving(copy, INBOX, "shared/bert")]
    assert not copy.send().unsettled
    assert tree(copy.mirror)["shared/bert"] == OLD


@pytest.mark.parametrize("target", ["home/anna/mdbox/storage/m.1", "home/anna/mail/my-journal"])
def test_message_that_moves_late_to_another_kind_of_file_is_not_lost(
    copy, at_rest, after_each_search, target
):
    first = "2 M1e C65a00000\n" if target.endswith("m.1") else message("first")
    fill(copy.mail, {INBOX: OLD + message("stays"), target: first})
    at_rest()
    after_each_search += [delivering(copy, INBOX)] * 2 + [moving(copy, INBOX, target)]
    assert not copy.send().unsettled
    assert tree(copy.mirror)[target] == first + OLD


def test_mbox_that_is_too_large_for_a_snapshot_is_copied(copy, at_rest, monkeypatch):
    fill(copy.mail, {INBOX: OLD + message("stays"), ARCHIVE: message("first"), OTHER: ""})
    at_rest()
    monkeypatch.setattr(snapshot, "MAX_SIZE", 1)
    described = copy.send(
        changes=[delivering(copy)],
        dumps=[delivering(copy)],
        snapshot=[moving(copy, INBOX, ARCHIVE)],
    )
    assert tree(copy.mirror) == tree(copy.mail) and not described.unsettled


def test_half_rewritten_mbox_is_read_again_after_its_lock_has_gone(
    copy, at_rest, after_each_search
):
    def begin():
        fill(copy.mail, {f"{INBOX}.lock": "", INBOX: OLD[:50] + message("deleted")[50:]})
        at_rest()

    def finish():
        fill(copy.mail, {INBOX: OLD})
        (copy.mail / f"{INBOX}.lock").unlink()

    fill(copy.mail, {INBOX: message("deleted") + OLD})
    at_rest()
    after_each_search += [delivering(copy), begin, at_rest, at_rest, finish]
    assert not copy.send().unsettled
    assert tree(copy.mirror)[INBOX] == OLD


def test_busy_maildir_and_queue_are_no_mboxes(copy, after_each_search):
    fill(copy.mail, {"anna/cur/0": OLD})
    for number in range(99):
        after_each_search.append(copy.writing({f"anna/new/{number}": OLD, f"queue/{number}": ""}))
    assert not copy.send().unsettled
    assert len(after_each_search) > 90


def test_mbox_keeps_its_mode_and_no_link_is_followed(copy, tmp_path, after_each_search):
    def replace():
        (copy.mail / ARCHIVE).unlink()
        (copy.mail / ARCHIVE).symlink_to(tmp_path / "secret")

    fill(tmp_path, {"secret": message("secret")})
    fill(copy.mail, {INBOX: OLD, ARCHIVE: OLD})
    (copy.mail / INBOX).chmod(0o620)
    after_each_search += [delivering(copy, INBOX), delivering(copy, INBOX), replace]
    copy.send()
    assert (copy.mirror / INBOX).stat().st_mode & 0o777 == 0o620
    assert (copy.mirror / ARCHIVE).read_text() == OLD
