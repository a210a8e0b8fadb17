# SPDX-License-Identifier: GPL-2.0-or-later
"""Only one `mailha setup` runs at a time, on either machine."""

from __future__ import annotations

import contextlib
import re
import subprocess

from mailha.pair.waiting import wait_until

ASKS, REFUSED = "? the other machine", "setup is already running on"


def run_setup(host, typed=""):
    return host.sh("mailha setup 2>&1 || echo exit code $?", stdin=typed)


@contextlib.contextmanager
def started(host, *options):
    with host.sandbox.door.popen(["/usr/sbin/mailha", "setup", *options], stdin=subprocess.PIPE,
                                 stdout=subprocess.PIPE) as process:
        yield process


def test_second_setup_is_refused_until_the_first_one_is_killed(machines):
    alice, bob = machines.hosts
    with started(bob) as first:
        assert first.stdout.read(len(ASKS)).decode() == ASKS
        assert f"{REFUSED} bob" in run_setup(alice, f"{bob.address}\n")
        refusal = re.search(rf"{REFUSED} this machine \(process (\d+).*\nexit code 1",
                            run_setup(bob))
        bob.sh(f"kill -KILL {refusal[1]}")
    assert ASKS in run_setup(bob)


def test_machine_that_has_lost_its_power_leaves_no_lock_on_the_other_one(machines):
    with started(machines.bob, "--guest") as guest:
        def is_refused():
            guest.stdin.write(b"\n")
            guest.stdin.flush()
            return f"{REFUSED} the other machine" in run_setup(machines.bob)

        assert wait_until(120, is_refused)
        guest.wait(120)     # its input is still open
        assert ASKS in run_setup(machines.bob)
