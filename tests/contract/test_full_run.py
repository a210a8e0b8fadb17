# SPDX-License-Identifier: GPL-2.0-or-later
"""A start on a node whose /run is full. It is a real tmpfs, in a mount namespace of its own."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import mailha

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="a mount needs root")

START = """
import os, sys
from mailha.agent import run
from mailha.agent.declaration import Action, Agent
from mailha.agent.state_file import StateFile

def start(call, machine):
    StateFile(machine, "/run/mailha/guard", call.resource).write(b"started")

agent = Agent("guard", "", "", (), (Action("start", start, 60),))
sys.exit(run.perform(agent, ["guard", "start"], os.environ))
"""

FILL = "cat /dev/zero >/run/fill || true"


def start_with(options, script):
    """Return the start's exit code and log, and the options of /run before and after it."""
    commands = f"""mount -n -t tmpfs -o nosuid,{options} tmpfs /run; {script}
        show() {{ grep ' /run ' /proc/mounts | tail -n 1; }}
        show; "$@" || code=$?; show; exit ${{code:-0}}"""
    environment = {
        "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
        "PYTHONPATH": str(Path(mailha.__file__).parents[1]),
        "OCF_RESOURCE_INSTANCE": "mail_guard",
        "OCF_RESKEY_CRM_meta_on_node": "alice",
        "HA_logfacility": "none",
    }
    command = ["unshare", "--mount", "--propagation=private", "bash", "-ec", commands, "-"]
    result = subprocess.run(
        [*command, sys.executable, "-c", START], env=environment, capture_output=True, text=True
    )
    before, after = result.stdout.splitlines()
    return result.returncode, result.stderr, before, after


@pytest.mark.parametrize(
    "options, script",
    [
        ("size=2m", FILL),
        ("size=2m,nr_inodes=0", FILL),
        ("size=50m,nr_inodes=20", "touch /run/{1..20} || true"),
    ],
    ids=["full", "full without a limit of inodes", "no inode"],
)
def test_start_enlarges_a_full_run(options, script):
    code, log, before, after = start_with(options, script)
    assert code == 0 and "/run is full" in log
    assert after != before and "nosuid" in after


@pytest.mark.parametrize("options", ["size=50m", "size=0,nr_inodes=0"])
def test_run_with_room_is_left_alone(options):
    code, log, before, after = start_with(options, "true")
    assert (code, log, after) == (0, "", before)


def test_read_only_run_fails_the_start():
    code, _, before, after = start_with("size=2m", "mount -n -o remount,ro /run")
    assert (code, after) == (1, before)
