# SPDX-License-Identifier: GPL-2.0-or-later
"""A resource agent as a process, with closed, full or unread file descriptors."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

GUARD = Path(__file__).resolve().parents[2] / "agents/fencing-guard"

LIMIT = 60.0


def shell(script, **more):
    """Run a shell script that gets the path of the agent as $1."""
    return subprocess.run(["/bin/sh", "-c", script, "sh", GUARD], **{
        "env": {}, "timeout": LIMIT, "stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE,
        "stderr": subprocess.PIPE, **more})


@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_closed_descriptors_keep_the_exit_code(closed):
    result = shell(f'"$1" nonsense {closed}')
    assert result.returncode == 3 and result.stdout == b""
    assert result.stderr.count(b"\n") == ("2>&-" not in closed)


def test_broken_stderr_pipe_keeps_the_exit_code():
    reader, writer = os.pipe()
    os.close(reader)
    try:
        assert shell('"$1" nonsense', stderr=writer).returncode == 3
    finally:
        os.close(writer)


def test_meta_data_fails_if_stdout_is_full():
    result = shell('"$1" meta-data >/dev/full')
    assert result.returncode == 1
    assert result.stderr == b"ocf-exit-reason:cannot write to stdout: No space left on device\n"


@pytest.mark.parametrize("locale", ["C", "C.UTF-8", ""])
def test_invalid_utf_8_is_refused_in_every_locale(locale):
    result = shell('exec "$1" validate-all', env={"LC_ALL": locale,
                                                  b"OCF_RESKEY_manual_node": b"\xff"})
    assert result.returncode == 6 and result.stdout == b""
    assert result.stderr.splitlines()[-1].startswith(
        b"ocf-exit-reason:parameter manual_node: '\\xff' is not UTF-8")
