# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha install`, in a temporary directory. tests/lab/test_install.py runs it after pip."""

from __future__ import annotations

from fake_machine import FakeMachine

from mailha.agent import install


def test_interrupted_upgrade_does_not_keep_the_previous_library_in_use(tmp_path, monkeypatch):
    for name in ("USR", "MODULES", "AGENTS", "DOCUMENTS", "NEEDRESTART"):
        monkeypatch.setattr(install, name, tmp_path / name)
        (tmp_path / name).mkdir()
    marker = tmp_path / "MODULES.previous/in-use"
    marker.parent.mkdir()
    marker.touch()
    install.install(FakeMachine(), {})
    assert not marker.exists()
