# SPDX-License-Identifier: GPL-2.0-or-later
"""A resource agent as a process: what it says where its descriptors are closed, full or unread."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.anywhere

GUARD = Path(__file__).resolve().parents[2] / "agents/fencing-guard"

LIMIT = 60.0


def shell(script, **more):
    """Let a shell do what only a shell does with descriptors."""
    return subprocess.run(["/bin/sh", "-c", script, "sh", GUARD], **{
        "env": {}, "timeout": LIMIT, "stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE,
        "stderr": subprocess.PIPE, **more})


@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_closed_descriptors_change_nothing_about_the_answer(closed):
    done = shell(f'"$1" nonsense {closed}')
    assert done.returncode == 3 and done.stdout == b""
    assert done.stderr.count(b"\n") == ("2>&-" not in closed)


def test_nobody_reading_stderr_any_more_changes_nothing_about_the_answer():
    reader, writer = os.pipe()
    os.close(reader)
    try:
        assert shell('"$1" nonsense', stderr=writer).returncode == 3
    finally:
        os.close(writer)


def test_meta_data_that_cannot_be_written_are_a_failure_with_a_reason():
    done = shell('"$1" meta-data >/dev/full')
    assert done.returncode == 1
    assert done.stderr == b"ocf-exit-reason:cannot write to stdout: No space left on device\n"


@pytest.mark.parametrize("locale", ["C", "C.UTF-8", ""])
def test_a_value_that_is_no_utf_8_is_refused_in_every_locale(locale):
    done = shell('exec "$1" validate-all', env={"LC_ALL": locale,
                                                b"OCF_RESKEY_manual_node": b"\xff"})
    assert done.returncode == 6 and done.stdout == b""
    assert done.stderr.splitlines()[-1].startswith(
        b"ocf-exit-reason:parameter manual_node: '\\xff' is not UTF-8")
