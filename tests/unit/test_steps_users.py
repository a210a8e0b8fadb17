# SPDX-License-Identifier: GPL-2.0-or-later
"""The standby gets the source's uids and gids, also if the renumbering is interrupted."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from mailha.node.commands import ChildResult
from mailha.node.machine import Machine
from mailha.steps import renumbering
from mailha.steps.users import AccountFiles, compare


def accounts(groups: str = "", **ids: int) -> AccountFiles:
    return AccountFiles(
        "".join(f"{name}:x:{uid}:{uid}::/home/{name}:/bin/sh\n" for name, uid in ids.items()),
        "".join(f"{name}:x:{gid}:\n" for name, gid in ids.items()) + groups)


def test_missing_user_is_created_after_its_group() -> None:
    changes = compare(accounts(root=0, vmail=5000, sshd=103), accounts(root=0))
    assert changes.create == ["vmail"]
    assert [(argv[0], argv[-1]) for argv in changes.commands] == [
        ("groupadd", "vmail"), ("useradd", "vmail")]


def test_os_account_is_renumbered_only_on_a_conflict() -> None:
    changes = compare(accounts(postfix=100, sshd=101, messagebus=102, other=500),
                      accounts(postfix=104, sshd=100, messagebus=101))
    assert changes.uids == changes.gids == {"postfix": 100, "sshd": 501}
    assert "postfix 104 -> 100" in changes.renumber


def test_root_is_not_renumbered_for_an_alias() -> None:
    assert not compare(accounts(root=0, toor=0), accounts(root=0)).renumber


def test_only_system_accounts_get_supplementary_groups() -> None:
    changes = compare(accounts("sasl:x:45:postfix,anna\n", postfix=100, anna=1000),
                      accounts("sasl:x:45:admin\n", postfix=100, anna=1000))
    assert changes.commands == [["usermod", "--append", "--groups", "sasl", "postfix"]]


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    """A machine on which the user "one" owns /srv/program."""
    uid = os.getuid()
    for directory in ("etc", "srv", "proc/self"):
        (tmp_path / directory).mkdir(parents=True)
    (tmp_path / "etc/passwd").write_text(f"one:x:{uid}:7::/:/bin/sh\ntwo:x:4242:8::/:/bin/sh\n")
    (tmp_path / "etc/group").write_text("one:x:7:\ntwo:x:8:\n")
    (tmp_path / "proc/self/mountinfo").write_text(
        "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:5 / /srv/nfs rw - nfs4 server:/ rw\n")
    (tmp_path / "srv/nfs").mkdir()
    (tmp_path / "srv/program").touch()
    (tmp_path / "srv/program").chmod(0o4755)
    result = Machine(str(tmp_path))
    monkeypatch.setattr(result.children, "run", lambda *_, **__: ChildResult(0))
    return result


def test_interrupted_swap_is_resumed(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    owners = {}

    def power_cut(*_: Any) -> None:
        raise KeyboardInterrupt

    def chown(path: str, uid: int, gid: int) -> None:
        owners[os.readlink(path).removeprefix(machine.root)] = uid

    monkeypatch.setattr(os, "chown", power_cut)
    with pytest.raises(KeyboardInterrupt):
        renumbering.renumber(machine, {"one": 4242, "two": os.getuid()}, {"one": 8, "two": 7})
    program = Path(machine.root, "srv/program")
    program.chmod(0o755)
    monkeypatch.setattr(os, "chown", chown)
    renumbering.resume(machine)
    assert owners["/srv/program"] == 4242 and "/srv/nfs" not in owners
    assert program.stat().st_mode & 0o7777 == 0o4755
    assert machine.files.read("/etc/passwd").startswith(b"one:x:4242:8:")
    assert not machine.files.exists(renumbering.JOURNAL)


@pytest.mark.parametrize("cgroup, expected", [
    ("/user.slice/user-4242.slice/session-1.scope", ["two (bash, pid 9)"]),
    ("/system.slice/system-postfix.slice/postfix@-.service", [])])
def test_login_session_blocks_renumbering(machine: Machine, cgroup: str,
                                          expected: list[str]) -> None:
    process = Path(machine.root, "proc/9")
    process.mkdir()
    (process / "status").write_text("Name:\tbash\nState:\tS\nUid:\t4242\nGid:\t8\nGroups:\n")
    (process / "cgroup").write_text(f"0::{cgroup}\n")
    assert renumbering.blockers(machine, {"two": 4243}, {}) == expected
