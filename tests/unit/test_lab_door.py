# SPDX-License-Identifier: GPL-2.0-or-later
"""Entering a lab machine that is going down."""

from __future__ import annotations

import os

import pytest
from twonode.enter import NOT_ENTERED, CommandFailed, Door


def test_command_fails_if_the_machine_went_down() -> None:
    # Writes to this descriptor fail, like those to cgroup.procs of a removed cgroup. That happened
    # when a test queried the boot id of a rebooting node.
    with Door({}, os.open("/dev/full", os.O_WRONLY)) as door:
        with pytest.raises(CommandFailed, match="has just gone down") as caught:
            door.run(["true"], timeout=60)
    assert caught.value.returncode == NOT_ENTERED


def test_unchecked_command_returns_an_exit_code_if_the_machine_went_down() -> None:
    with Door({}, os.open("/dev/full", os.O_WRONLY)) as door:
        result = door.run(["true"], timeout=60, check=False)
    assert (result.returncode, result.stdout) == (NOT_ENTERED, "")
    assert "has just gone down" in result.stderr
