# SPDX-License-Identifier: GPL-2.0-or-later
"""The limit to which a start enlarges /run. tests/contract/test_full_run.py has a real one."""

from __future__ import annotations

import os
from types import SimpleNamespace

import pytest
from fake_machine import FakeMachine

from mailha.agent import room


@pytest.mark.parametrize("share, remounts", [(0.2, 1), (0.6, 0)])
def test_run_never_grows_beyond_half_of_the_memory(monkeypatch, share, remounts):
    blocks, page = int(os.sysconf("SC_PHYS_PAGES") * share), os.sysconf("SC_PAGE_SIZE")
    usage = SimpleNamespace(f_blocks=blocks, f_frsize=page, f_bavail=0, f_files=0)
    monkeypatch.setattr(os, "statvfs", lambda path: usage)
    machine, warnings = FakeMachine(), []
    machine.mount("/run", "tmpfs", "tmpfs")
    machine.children.answer(["mount"], code=32)
    room.make(SimpleNamespace(log=SimpleNamespace(warning=warnings.append)), machine)
    assert len(machine.children.ran) == len(warnings) == remounts
