# SPDX-License-Identifier: GPL-2.0-or-later
"""The standby must have the locales that the site uses."""

from __future__ import annotations

import pytest
from fake_machine import FakeMachine, Program
from test_check_needs import Node, reported

from mailha.steps import configuration

DATA = "/var/lib/cyrus/srv/postgresql"


def node_with(root, *locales):
    node = Node(root)
    node.machine.children.answer(["locale", "-a"], stdout="\n".join(["C", *locales]).encode())
    return node


@pytest.mark.parametrize(
    "path, text",
    [
        ("/etc/filter/filter.conf", 'KOPANO_LOCALE="de_DE.UTF-8"'),
        ("/etc/postgresql/a.conf", "lc_messages = 'de_DE.UTF-8'"),
        (f"{DATA}/global/1262", "\0\x01mail\0\0\x19de_DE.UTF-8\x19de_DE.UTF-8\0\0"),
    ],
)
def test_locale_of_a_setting_or_a_database_is_needed(tmp_path, path, text):
    alice = node_with(tmp_path / "alice", "de_DE.utf8", "fr_FR.utf8")
    alice.write(path, text)
    alice.machine.processes = FakeMachine().processes
    arguments = ["postgres", "-c", "config_file=/etc/postgresql/a.conf"]
    alice.machine.processes.run(Program("/usr/bin/postgres", arguments, directory=DATA))
    found = reported(alice, node_with(tmp_path / "bob"))
    assert found.startswith(f"bob lacks the locale de_DE.UTF-8, which {path} names")
    assert "fr_FR" not in found
    assert not reported(alice, node_with(tmp_path / "bob", "de_DE.utf8"))


def test_comment_and_locale_that_neither_node_has_are_not_needed(tmp_path):
    alice = node_with(tmp_path / "alice", "de_DE.utf8")
    alice.write("/etc/filter/filter.conf", "# de_DE.UTF-8\nlocale = fr_FR.UTF-8")
    assert not reported(alice, node_with(tmp_path / "bob"))


def test_locales_are_built_after_the_copy_even_if_another_build_fails():
    machine = FakeMachine()
    for program, code in (("ldconfig", 1), ("locale-gen", 1), ("systemd-tmpfiles", 1), ("sync", 0)):
        machine.children.answer([program], code=code)
    configuration.activate(machine)
    assert ["locale-gen", "--keep-existing"] in [ran.argv for ran in machine.children.ran]
