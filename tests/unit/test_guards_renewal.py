# SPDX-License-Identifier: GPL-2.0-or-later
"""A running service gets the guard of this release from the monitor, and is not restarted."""

from __future__ import annotations

import errno

from mailha.services import guards

LIMIT_OF_1_5 = "StartLimitIntervalSec=10min\nStartLimitBurst=5\n[Service]\nRestart=always\n"


def with_guard_of_1_5(node):
    """Start BlueMind, and give Postfix the old guard. Return its path and the new guard."""
    node.started()
    path = guards.path_of(node.unit("postfix").name)
    new = node.machine.files.read(path).decode()
    before, after = new.partition("StartLimitIntervalSec")[0], new.partition("Restart=always\n")[2]
    node.machine.files.put(path, (before + LIMIT_OF_1_5 + after).encode())
    node.machine.systemd.reload()
    node.machine.systemd.calls.clear()
    return path, new


def test_monitor_renews_the_guard_once(mailnode):
    path, new = with_guard_of_1_5(mailnode)
    systemd = mailnode.machine.systemd
    reloads = systemd.reloads
    assert mailnode.monitor().code == mailnode.monitor().code == 0
    assert mailnode.machine.files.read(path).decode() == new and systemd.reloads == reloads + 1
    assert not [call for call in systemd.calls if call[0] in ("start", "stop", "kill")]


def test_guard_that_cannot_be_written_fails_no_monitor(mailnode):
    path, _ = with_guard_of_1_5(mailnode)
    mailnode.machine.files.failing[path] = errno.ENOSPC
    assert mailnode.monitor().code == 0
