# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup renames the original directories after the move, and loses none of their files."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest
from test_restore import fill, tree

from mailha.node.machine import Machine
from mailha.site.directories import originals

MAIL = {"anna/cur/1": "to anna", "bert/cur/1": "to bert"}


class Server:
    """A server whose directory `mail` has moved to the mail disk. owners: the packages' paths."""

    def __init__(self, top):
        self.machine, self.owners = Machine(str(top)), {}
        self.mail, self.old = top / "vmail", top / "vmail.before-mailha"
        fill(self.mail, MAIL)
        self.mount()

    def mount(self, *points):
        lines = ["1 0 8:1 / / rw - ext4 /dev/sda1 rw\n"]
        lines += [f"2 1 8:2 / {point} rw - ext4 /dev/sda2 rw\n" for point in points]
        fill(Path(self.machine.root), {"proc/self/mountinfo": "".join(lines)})

    def set_aside(self, *kept):
        paths = [f"{self.mail}/{name}" for name in kept]
        return originals.set_aside(self.machine, [str(self.mail)], paths)


@pytest.fixture
def server(tmp_path, monkeypatch):
    server = Server(tmp_path)
    database = SimpleNamespace(owners=server.owners)
    monkeypatch.setattr(originals, "PackageDatabase", lambda machine: database)
    monkeypatch.setattr(originals, "relocation_targets", lambda machine, database: [])
    monkeypatch.setattr(os, "sync", lambda: None)
    return server


def test_old_mail_is_kept_where_no_service_finds_it(server):
    server.mail.chmod(0o2750)
    assert server.set_aside() == [str(server.mail)]
    assert tree(server.old) == MAIL and not os.listdir(server.mail)
    assert server.mail.stat().st_mode & 0o7777 == 0o2750


def test_files_of_packages_and_of_the_machine_stay_and_a_second_run_changes_nothing(server):
    staying = {"etc/README": "of a package", "local/backup/1": "of the machine"}
    fill(server.mail, staying)
    server.owners.update({f"{server.mail}/{name}": "dovecot" for name in ("etc", "etc/README")})
    for renamed in [str(server.mail)], []:
        assert server.set_aside("local/backup", "absent") == renamed
        assert tree(server.mail) == staying
        assert tree(server.old) == {**MAIL, "etc/README": "of a package"}


def test_originals_of_earlier_setups_are_not_replaced(server):
    earlier = ["vmail.before-mailha", "vmail.new.before-mailha", "vmail.1.before-mailha"]
    fill(server.mail.parent, {f"{name}/message": name for name in earlier})
    server.set_aside()
    assert tree(server.old) == MAIL and not os.listdir(server.mail)
    assert {file.read_text() for file in server.mail.parent.glob("*/message")} == set(earlier)


@pytest.mark.parametrize("point", ["", "/anna"])
def test_directory_with_a_mount_is_not_renamed(server, point):
    server.mount(f"{server.mail}{point}")
    assert server.set_aside() == [] and tree(server.mail) == MAIL


@pytest.mark.parametrize("renames", range(2))
def test_interrupted_renaming_is_finished(server, monkeypatch, renames):
    fill(server.mail, {"local/1": "of the machine"})
    remaining = [os.rename] * renames
    with monkeypatch.context() as patch, pytest.raises(IndexError):
        patch.setattr(os, "rename", lambda *names, **more: remaining.pop()(*names, **more))
        server.set_aside("local")
    server.set_aside("local")
    assert tree(server.old) == MAIL and tree(server.mail) == {"local/1": "of the machine"}


def test_directory_that_this_node_lacks_is_skipped(server):
    server.mail.rename(server.old)
    assert server.set_aside() == [] and tree(server.old) == MAIL


def test_link_of_a_user_moves_no_foreign_file(server, tmp_path):
    fill(tmp_path / "foreign", {"share/1": "foreign"})
    (server.mail / "carl").symlink_to(tmp_path / "foreign")
    server.set_aside("carl/share")
    assert tree(tmp_path / "foreign") == {"share/1": "foreign"}
