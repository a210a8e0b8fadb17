# SPDX-License-Identifier: GPL-2.0-or-later
"""The search for messages that only the copy of a rehearsal has."""

import gzip
from unittest import mock

import pytest

from mailha.node.machine import Machine
from mailha.tasks.setup.steps import accepted_mail

OLD, NEW, TEST = (b"Received: by mx\nSubject: %s\n\ntext\n" % subject
                  for subject in (b"old", b"new", b"mailha-rehearsal-1"))
FROM, DBOX = b"From x\n", b"\x01\x02N 0\n"
ALWAYS = [(0, 1 << 40)]


def saved(root, original, copy, tests=()):
    for top, files in (("var", original), ("disk/var", copy)):
        for name, text in files.items():
            (root / top / name).parent.mkdir(parents=True, exist_ok=True)
            (root / top / name).write_bytes(text)
    machine = Machine(str(root))
    machine.children = mock.Mock()
    accepted_mail.save(machine, {"/var": "/disk/var"}, ["/var/queue*"], 0, tests)
    return sorted(path.read_bytes() for path in (root / accepted_mail.SAVED[1:]).rglob("*")
                  if path.is_file())


@pytest.mark.parametrize("original, copy, expected", [
    ({"a/new/1": OLD}, {"a/cur/1:2,S": OLD, "a/new/2": TEST, "a/new/-3\n$(x)": NEW}, [NEW]),
    ({"a/1.": OLD, "a/2.": OLD}, {"a/1.": OLD, "a/2.": NEW, "a/cyrus.index": NEW}, [NEW]),
    ({"mail/a": FROM + OLD}, {"mail/a": FROM.join([b"", b"X-UID: 1\n" + OLD, TEST, NEW])},
     [FROM + NEW]),
    ({"a/m.1": b"2\n" + DBOX + OLD}, {"a/m.1": DBOX.join([b"2\n", OLD, NEW, TEST])}, [DBOX + NEW]),
    ({}, {"queue/1-H": TEST, "queue/1-D": b"a", "queue/x/2-H": NEW, "queue/x/2-D": b"b"},
     [NEW, b"b"]),
], ids=["Maildir", "Cyrus", "mbox", "mdbox", "queue"])
def test_only_the_accepted_message_is_saved(tmp_path, original, copy, expected):
    assert saved(tmp_path, original, copy, ALWAYS) == expected


def test_compressed_message_is_saved_unless_the_server_has_counted_it(tmp_path):
    packed = gzip.compress(TEST * 9)
    assert saved(tmp_path, {}, {"a/new/1": packed}, ALWAYS) == []
    assert saved(tmp_path, {}, {}) == [packed]


def test_links_in_a_mailbox_are_not_followed(tmp_path):
    (tmp_path / "disk/var/a/new").mkdir(parents=True)
    (tmp_path / "disk/var/a/new/1").symlink_to(tmp_path / "var/secret/key")
    (tmp_path / "disk/var/a/cur").symlink_to(tmp_path / "var/secret")
    assert saved(tmp_path, {"secret/key": NEW}, {}) == []
