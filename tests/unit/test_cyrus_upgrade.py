# SPDX-License-Identifier: GPL-2.0-or-later
"""The upgrade to Cyrus 3.6, after which a mailbox was gone and its letters bounced."""

from __future__ import annotations

import pytest
from cyrus_instance import BIN, Node, prepare
from cyrus_mailboxes import write

from mailha.cyrus import index, upgrade
from mailha.node.packages import Version
from mailha.services import release

OLD = ("user.anna\t%(A %(anna lrs) I uw9sb9 P default V 17 C 1 F 1 M 17)\n"
       "user.ben\t0 default ben\tlrs\t\nuser.carl\t0 default carl\tlrs\t\n"
       "user.dora\t0 default dora\tlrs\t\nuser.gone\t16 default gone\tlrs\t\n$RACL$U$anna\t\n")


@pytest.fixture
def node(tmp_path, capfd, monkeypatch):
    """A node with Cyrus 3.6 and data on which 3.2.6 ran; the mailboxes lie in two ways."""
    found = Node(tmp_path, capfd)
    prepare(monkeypatch, found)
    data = tmp_path / "cyrus-server1/data"
    (data / "conf/mailboxes.db").write_bytes(b"\xa1\x02\x8b\rtwoskip file\0")
    found.places = [data / "partition1" / place for place in ("b/user/ben", "user/carl")]
    for place in found.places:
        place.mkdir(parents=True)
        (place / upgrade.HEADER).write_bytes(b"x")
        write(place / index.NAME, 1, 1)
    (tmp_path / "cyrus-server1" / release.NAME).write_bytes(release.Record(
        "cyrus", Version("3.2.6-Debian-3.2.6-2+deb11u2"), "bob", 1_700_000_000.0).content())
    found.machine.children.answer([f"{BIN}/cyr_dbtool"], stdout=OLD.encode())
    release.accept(found.machine, "server1", Version("3.6.1-Debian-3.6.1-4+deb12u5"))
    return found


def test_the_upgrade_begins_where_every_mailbox_can_be_opened(node):
    assert node.start().code == 0
    assert upgrade.dropped(node.machine, "server1", ["user.anna", "user.ben", "user.dora"]) == [
        "user.carl"]
    # One that a user deletes later is not missed.
    assert upgrade.dropped(node.machine, "server1", ["user.anna", "user.carl"]) == []
    assert upgrade.dropped(node.machine, "server1", []) == []


@pytest.mark.parametrize("damage", [
    lambda place: (place / upgrade.HEADER).unlink(),
    lambda place: (place / index.NAME).unlink(),
    lambda place: write(place / index.NAME, 2, 1)])
@pytest.mark.parametrize("number, name", [(0, "user.ben"), (1, "user.carl")])
def test_a_mailbox_that_the_upgrade_would_drop_keeps_it_from_starting(node, damage, number, name):
    damage(node.places[number])
    node.refuses(5, f"the upgrade would drop the mailbox {name}: Cyrus cannot open it")


def test_a_list_that_cannot_be_read_keeps_no_mail_away(node):
    node.machine.children.answer([f"{BIN}/cyr_dbtool"], code=75)
    answer = node.start()
    assert answer.code == 0 and "nobody knows whether the upgrade drops mailboxes" in answer.log


@pytest.mark.parametrize("before, fit", [
    ("2.4.17", False), ("3.2.6", False), ("3.2.6-Debian-3.2.6-2", False),
    ("3.2.6-Debian-3.2.6-2+deb11u1", False), ("3.2.6-Debian-3.2.6-2+deb11u2", True),
    ("3.2.6-Debian-3.2.6-2+deb11u10", True), ("3.2.10", True), ("3.4.1", False), ("3.4.4", True),
    ("3.6.0", True)])
def test_the_release_that_must_have_run_before_is_named(before, fit):
    told = upgrade.caution(Version(before), Version("3.6.1"))
    assert not told if fit else "3.2.10, 3.4.4 or Debian's 3.2.6-2+deb11u2" in told
    assert upgrade.caution(Version(before), Version("3.4.5")) == ""
