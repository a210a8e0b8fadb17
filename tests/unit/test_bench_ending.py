# SPDX-License-Identifier: GPL-2.0-or-later
"""One signal ends a benchmark and removes its labs, whatever its threads are doing."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

PROGRAM = """
import argparse, contextlib, os, sys, threading
from busysite import load, users
from failovertime import cli, pairs
from sidebyside import machine
from twonode import preflight
from twonode.lab import Lab

def hang(*arguments):
    os.write(1, b"hanging\\n")
    threading.Event().wait()

preflight.check = list
machine.describe_lab = str
Lab.up = lambda lab, **options: None
Lab.down = lambda lab: os.write(1, b"removed\\n")
Lab.network = contextlib.nullcontext
pairs.BySetup.build = pairs.ByHand.build = {build}
users._begin_idle = hang

def run(options):
    both = cli.both_pairs(load.SITE, 3)
    with cli.running(both, 1), users.waiting(both[0], "switchover"):
        return 0

sys.exit(cli.perform(argparse.ArgumentParser(), run))
"""


@pytest.mark.parametrize(
    "build, number",
    [("hang", signal.SIGINT), ("lambda pair: None", signal.SIGTERM)],
    ids=["while the pairs are built", "while asyncio runs"],
)
def test_benchmark_does_not_outlive_the_first_signal(build, number):
    path = os.pathsep.join(str(ROOT / part) for part in ("bench", "lab", "lib"))
    argv = [sys.executable, "-c", PROGRAM.format(build=build)]
    environment = {**os.environ, "PYTHONPATH": path}
    with subprocess.Popen(argv, env=environment, stdout=subprocess.PIPE, text=True) as benchmark:
        try:
            assert "hanging\n" in iter(benchmark.stdout.readline, "")
            benchmark.send_signal(number)
            assert benchmark.wait(timeout=60) == 128 + number
        finally:
            benchmark.kill()
        assert benchmark.stdout.read().count("removed") == 2


SIGNAL_INSIDE_A_WAIT = """
import signal, sys, threading
from sidebyside import ending

def wait():
    condition = threading.Condition(threading.Lock())
    release = condition._release_save
    condition._release_save = lambda: (release(), signal.raise_signal(signal.SIGINT))
    with condition:
        condition.wait()

sys.exit(ending.run_until_signal("wait", wait))
"""


def test_signal_between_the_steps_of_a_wait_gives_its_exit_code():
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "bench")}
    argv = [sys.executable, "-c", SIGNAL_INSIDE_A_WAIT]
    result = subprocess.run(argv, env=environment, capture_output=True, text=True, timeout=60)
    assert (result.returncode, result.stderr) == (130, "bench/wait: ended by SIGINT\n")
