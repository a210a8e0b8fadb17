# SPDX-License-Identifier: GPL-2.0-or-later
"""The removal of the lock files that a crashed Dovecot has left."""

from __future__ import annotations

import itertools
import os

import pytest

from mailha.node.machine import Machine
from mailha.products.dovecot import locks

INBOX = "/mail/anna/Maildir"


@pytest.fixture
def machine(tmp_path):
    return Machine(str(tmp_path))


def write(machine, path, content="3095:mailha"):
    os.makedirs(os.path.dirname(machine.root + path), exist_ok=True)
    with open(machine.root + path, "w") as file:
        file.write(content)
    return path


@pytest.mark.parametrize("path", [
    f"{INBOX}/dovecot-uidlist.lock", f"{INBOX}/.Sent/dovecot.index.log.newlock", "/mail/anna.lock",
    f"{INBOX}/.Entw\udcfcrfe/dovecot-uidlist.lock"])
def test_lock_of_the_cluster_is_removed(machine, path):
    write(machine, path)
    assert locks.remove_stale(machine, ["/missing", "/mail"], 1) == ([path], True)
    assert not os.path.exists(machine.root + path)


@pytest.mark.parametrize("name, content, is_removed", [
    ("dovecot-uidlist.lock", "14:0f3a9c2d71be", True), ("dovecot-uidlist.lock", "", True),
    ("composer.lock", "", False), ("dovecot.lock", "From anna\n", False)])
def test_lock_in_a_container_is_known_by_name_and_content(machine, name, content, is_removed):
    path = write(machine, f"{INBOX}/{name}", content)
    locks.remove_stale(machine, ["/mail"], 1, of_any_host=True)
    assert os.path.exists(machine.root + path) != is_removed


@pytest.mark.parametrize("path, content", [
    (f"{INBOX}/dovecot-uidlist.lock", "3095:alice"),       # doveadm, which may still be running
    (f"{INBOX}/composer.lock", ""),
    ("/mail/anna/mail/door.lock", "From anna\n\n3095:mailha"),       # an mbox folder
    ("/mail/anna/notes.lock", "3095:mailha and more"),
    ("/mail/postfix/deferred/A/a.lock", "3095:mailha"),     # a long queue would use up the time
    (f"{INBOX}/new/a.lock", "3095:mailha"), (f"{INBOX}/cur/a.lock", "3095:mailha"),
    ("/mail/anna/notes", "3095:mailha")])
def test_other_files_stay(machine, path, content):
    write(machine, path, content)
    assert locks.remove_stale(machine, ["/mail"], 1) == ([], True)
    assert os.path.exists(machine.root + path)


def test_empty_lock_does_not_keep_a_maildir_closed_for_two_minutes(machine):
    path = write(machine, f"{INBOX}/dovecot-uidlist.lock", "")
    assert locks.remove_stale(machine, ["/mail"], 1) == ([path], True)


def test_links_and_pipes_are_not_opened(machine):
    outside = write(machine, "/elsewhere/dovecot-uidlist.lock")
    os.mkdir(f"{machine.root}/mail")
    os.symlink(f"{machine.root}/elsewhere", f"{machine.root}/mail/anna")
    os.symlink(machine.root + outside, f"{machine.root}/mail/link.lock")
    os.mkfifo(f"{machine.root}/mail/pipe.lock")
    assert locks.remove_stale(machine, ["/mail"], 1) == ([], True)


def test_search_that_runs_out_of_time_has_reached_every_inbox(machine, monkeypatch):
    inboxes = {write(machine, f"/mail/{user}/dovecot-uidlist.lock") for user in ("anna", "boris")}
    for user, folder in itertools.product(("anna", "boris"), range(10)):
        write(machine, f"/mail/{user}/.{folder}/dovecot-uidlist")
    entries = itertools.count()
    monkeypatch.setattr(machine.clock, "monotonic", lambda: next(entries) * locks.SEARCH_TIME / 30)
    removed, is_complete = locks.remove_stale(machine, ["/mail"], 1)
    assert set(removed) == inboxes and not is_complete
