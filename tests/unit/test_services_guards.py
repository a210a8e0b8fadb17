# SPDX-License-Identifier: GPL-2.0-or-later
"""The drop-in that keeps a unit from running outside the cluster, and the check of its effect."""

from __future__ import annotations

import errno
from typing import Any, Dict

import pytest
from kopano_machine import RESOURCE, group, machine, service, unit

from mailha.common import errors
from mailha.services import guards, records

SERVER = "kopano-server.service"
PATH = "/etc/systemd/system/kopano-server.service.d/zz-mailha.conf"


def prepare(node: Any) -> None:
    guards.prepare(node, list(group(["server"]).services), RESOURCE, timeout=10.0)


def test_guarded_unit_runs_only_where_the_group_is_active() -> None:
    node = machine()
    prepare(node)
    node.systemd.start(SERVER)
    assert unit(node, "server").active == "inactive"
    node.call(records.write, group(["server"]))
    node.systemd.start(SERVER)
    assert unit(node, "server").active == "active"


def test_drop_in_has_all_required_lines() -> None:
    lines = guards.text("kopano:1", service("server")).splitlines()
    for line in ("ConditionPathExists=/run/mailha/active/kopano:1",
                 "Before=pacemaker.service pacemaker_remote.service", "Restart=no",
                 "TimeoutStopSec=infinity"):
        assert line in lines


def test_percent_sign_is_escaped() -> None:
    lines = guards.text("a%b", service("server")).splitlines()
    assert "ConditionPathExists=/run/mailha/active/a%%b" in lines


def test_systemd_is_reloaded_only_when_something_changed() -> None:
    node = machine()
    prepare(node)
    prepare(node)
    assert node.systemd.reloads == 1


def test_unloaded_drop_in_causes_a_reload() -> None:
    node = machine()
    node.files.put(PATH, guards.text(RESOURCE, service("server")).encode())
    prepare(node)
    assert node.systemd.reloads == 1
    assert unit(node, "server").conditions == ["/run/mailha/active/kopano_services"]


@pytest.mark.parametrize("change, words", [
    ({"restart": "always"}, "Restart=always"), ({"stop_timeout": "1min 30s"}, "TimeoutStopSec"),
    ({"files": []}, "has not read"), ({"outdated": True}, "older version")])
def test_ineffective_guard_is_reported(change: Dict[str, Any], words: str) -> None:
    node = machine()
    unit(node, "server").properties = change
    with pytest.raises(guards.GuardNotInEffect, match=f"{words}.*systemctl cat {SERVER}"):
        prepare(node)


@pytest.mark.parametrize("text, words", [
    ("ConditionPathExists=", "does not see its condition"),
    ("ConditionHost =\nConditionPathExists=/x", "does not see its condition"),
    ("ConditionPathExists=\nConditionPathExists=|{}", "weakened"),
    ("ConditionPathExists=\nConditionPathExists=!{}", "weakened"),
    ("ConditionPathExists=\nConditionPathExists = {}", ""),
    ("ConditionPathExists=|/x\nConditionPathExists=!/y\n[Install]\nAlias=", "")])
def test_later_drop_in_that_removes_the_condition_is_detected(text: str, words: str) -> None:
    node = machine()
    node.files.put(PATH.replace("zz-mailha", "zzz"),
                   text.format("/run/mailha/active/kopano_services").encode())
    if not words:
        prepare(node)
        return
    with pytest.raises(guards.GuardNotInEffect, match=f"{words}.*systemctl cat {SERVER}"):
        prepare(node)


def test_guard_of_a_removed_resource_is_replaced() -> None:
    node = machine()
    node.files.put(PATH, guards.text("old", service("server")).encode())
    prepare(node)
    assert node.call(guards.owner, SERVER) == RESOURCE


def test_foreign_file_with_the_guards_name_is_recognised() -> None:
    node = machine()
    assert node.call(guards.owner, SERVER) == ""
    node.files.put(PATH, b"[Service]\nNice=5\n")
    assert node.call(guards.owner, SERVER) == "?"


def test_guard_is_uninstalled() -> None:
    node = machine()
    prepare(node)
    assert node.call(guards.uninstall, SERVER)
    assert not node.call(guards.uninstall, SERVER)
    assert PATH not in node.files.content


def test_read_only_etc_is_reported() -> None:
    node = machine()
    node.files.failing["/etc/systemd"] = errno.EROFS
    with pytest.raises(errors.Failed, match="Read-only file system"):
        prepare(node)


def test_full_etc_is_reported() -> None:
    node = machine()
    node.files.failing["/etc/systemd"] = errno.ENOSPC
    with pytest.raises(errors.Failed, match="No space left"):
        prepare(node)


def test_one_start_or_stop_at_a_time() -> None:
    node = machine()
    held = node.call(records.lock, RESOURCE, 5.0)
    begin = node.clock.monotonic()
    with pytest.raises(records.Busy, match="lslocks"):
        node.call(records.lock, RESOURCE, 5.0)
    assert 5.0 <= node.clock.monotonic() - begin < 6.0
    held.release()
    node.call(records.lock, RESOURCE, 5.0).release()


def test_waiting_caller_gets_the_released_lock() -> None:
    node = machine()
    held = node.call(records.lock, RESOURCE, 5.0)
    node.clock.after(2.0, held.release)
    node.call(records.lock, RESOURCE, 5.0).release()
