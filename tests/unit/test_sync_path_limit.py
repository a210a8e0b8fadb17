# SPDX-License-Identifier: GPL-2.0-or-later
"""config-sync refuses a directory of data, and sends again when the remedy was followed."""

from __future__ import annotations

from dataclasses import replace

import pytest
from test_sync_newest import USERS, pair  # noqa: F401

from mailha.sync import path_limit, scanning
from mailha.sync.replica import REFUSED


def test_too_many_paths_are_refused_before_a_file_is_read(pair, monkeypatch):  # noqa: F811
    monkeypatch.setattr(path_limit, "MAX_PATHS", 60)
    for number in range(61):
        pair.alice.write(f"/etc/archive/2026/{number}", "")
    pair.alice.write(USERS, "anna\ncarla\n")
    with monkeypatch.context() as unreadable:
        unreadable.setattr(scanning.Scanner, "scan", None)
        with pytest.raises(path_limit.TooManyPaths, match="60 paths, and /etc/archive has 62") as e:
            pair.push()
    pair.replica._fail(e.value)
    assert pair.replica.state == REFUSED

    pair.source.settings = replace(pair.source.settings, exclude=["/etc/archive"])
    assert pair.push() == []
    assert "carla" in pair.bob.read(USERS) and not pair.bob.path("/etc/archive").exists()
