# SPDX-License-Identifier: GPL-2.0-or-later
"""A file outside /etc that the configuration uses is compared by content."""

from __future__ import annotations

from pathlib import Path
from typing import Iterator

import pytest
from sync_pair_of_nodes import Nodes, call

from mailha.common import errors
from mailha.sync import replica

USERS = "/srv/conf/users"


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    monkeypatch.setattr(replica, "HOOK_DELAY", 0.0)
    pair = Nodes(tmp_path, monkeypatch)
    pair.settings = {"profile": "cyrus"}
    yield pair
    pair.stop()


def differ(nodes: Nodes, path: str, name: str, prefix: str = "") -> None:
    """Give each node its own version of a file, which main.cf reaches by a name."""
    nodes.alice.write(path, f"{prefix}anna\ndora\n")
    nodes.bob.write(path, f"{prefix}anna\n")
    nodes.alice.write("/etc/postfix/main.cf", f"local_recipient_maps = texthash:{name}\n")


@pytest.mark.parametrize("name", [USERS, "/etc/postfix/users", "$config_directory/users"])
def test_table_that_differs_is_not_in_step(nodes: Nodes, name: str) -> None:
    differ(nodes, USERS, name)
    if name != USERS:
        nodes.alice.path("/etc/postfix/users").symlink_to(f"../..{USERS}")
    nodes.start()
    assert not nodes.query("push", timeout=60)["equal"] and nodes.peer()["state"] == "behind"
    code, reason = nodes.verdict()
    assert code == errors.DEGRADED
    assert reason.startswith(f"bob has another version of {USERS} (used by /etc/postfix/")
    for command in ("diff", "status", "push"):
        assert USERS in call(nodes.alice, command).out
    nodes.bob.write(USERS, nodes.alice.read(USERS))
    assert nodes.query("push", timeout=60)["equal"]


@pytest.mark.parametrize("remedy, is_copied", [("include", True), ("exclude", False)])
def test_each_remedy_ends_the_warning(nodes: Nodes, remedy: str, is_copied: bool) -> None:
    differ(nodes, USERS, USERS)
    nodes.alice.write(f"{USERS}.db", "built by postmap")
    nodes.settings[remedy] = (USERS,)
    nodes.start()
    assert nodes.query("push", timeout=60)["equal"]
    assert ("dora" in nodes.bob.read(USERS)) == is_copied
    assert nodes.bob.path(f"{USERS}.db").exists() == is_copied


@pytest.mark.parametrize(
    "path, prefix",
    [
        ("/opt/filter", "\x7fELF"),
        ("/usr/share/postfix/users", ""),
        ("/srv/filter.log", ""),
        ("/etc/mailname", ""),
    ],
)
def test_programs_logs_and_files_of_the_node_may_differ(
    nodes: Nodes, path: str, prefix: str
) -> None:
    differ(nodes, path, path, prefix)
    nodes.start()
    assert nodes.query("push", timeout=60)["equal"]
