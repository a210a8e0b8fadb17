# SPDX-License-Identifier: GPL-2.0-or-later
"""The demo passes, prints its timelines, and cleans up however it ends."""

from __future__ import annotations

import itertools
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path
from typing import IO, Iterator, List, Tuple

import pytest

from test_lab import traces
from twonode.bare import BareSandbox
from twonode.lab import Lab
from waiting import wait_for

pytestmark = pytest.mark.tools

DEMO = Path(__file__).resolve().parents[2] / "lab/demo"

WHOLE_RUN = 600.0
"""Timeout in seconds. The demo takes 90 s on an idle machine."""

_numbers = itertools.count(50)


@pytest.fixture
def name(image: Path) -> Iterator[str]:
    """The name of a lab that is removed after the test."""
    name = f"t{os.getpid()}-{next(_numbers)}"
    yield name
    Lab(name).down()


def start(name: str, output: IO[bytes], *options: str) -> "subprocess.Popen[bytes]":
    """Start the demo from another directory, without a terminal."""
    return subprocess.Popen([DEMO, "--name", name, *options], cwd="/", stdin=subprocess.DEVNULL,
                            stdout=output, stderr=subprocess.STDOUT, start_new_session=True)


def test_failover_and_six_killed_services_lose_no_mail(name: str, tmp_path: Path) -> None:
    path = tmp_path / "output"
    with open(path, "wb") as output:
        demo = start(name, output, "--keep")
        try:
            code = demo.wait(WHOLE_RUN)
        finally:
            demo.terminate()
    text = path.read_text()
    lines = text.splitlines()
    last = re.fullmatch(r"0 of (\d+) acknowledged messages lost", lines[-1])
    assert code == 0 and last is not None, text
    assert int(last.group(1)) > 100, text
    node_failure, *killed = sections(lines)
    assert in_order(node_failure, "cause", "is lost", "requests fencing", "fenced by",
                    "mysql_guard started", "mysql_fs started", "mysqld started",
                    "kopano_services started"), text
    assert in_order(node_failure, "fenced by", "back in the cluster"), text
    assert sum("accepted again after" in line for line in node_failure) == 1
    services = ["server", "spooler", "dagent", "monitor", "gateway", "ical"]
    assert [section[0].rpartition("kopano-")[2] for section in killed] == services
    server, *others = killed
    assert in_order(server, "was killed", "kopano_services on", "kopano_services stopped",
                    "kopano_services started"), text
    for section in others:
        assert in_order(section, "was killed", "restarted by systemd"), text
        assert not any("stopped" in line for line in section if " mail " not in line), text
    assert all(sum(" mail " in line for line in section) == 1 for section in killed)
    assert f"sudo lab/lab --name {name} down" in text
    assert Lab(name).online("alice") == {"alice", "bob"}
    Lab(name).down()
    wait_for("the end of every trace", lambda: traces(name) == [])


def sections(lines: List[str]) -> List[List[str]]:
    """Return the timeline of each fault, its title first."""
    timelines: List[List[str]] = []
    for line in lines:
        if line.startswith(("Node failure", "Resource failure")):
            timelines.append([line])
        elif timelines and re.match(r" +\d+\.\d s  ", line) and timelines[-1][-1]:
            timelines[-1].append(line)
        elif timelines:
            timelines[-1].append("")
    return [[line for line in section if line] for section in timelines]


def in_order(section: List[str], *wanted: str) -> bool:
    """Return True if lines with these texts occur in this order."""
    remaining = list(wanted)
    for line in section:
        if remaining and remaining[0] in line:
            remaining.pop(0)
    return not remaining


@pytest.mark.parametrize("moment, number", [
    ("booting", signal.SIGHUP), ("booting", signal.SIGKILL),
    ("filling the shared disks", signal.SIGTERM),
    ("the cluster is up", signal.SIGINT)])
def test_interrupted_demo_leaves_nothing_behind(
        name: str, tmp_path: Path, moment: str, number: int) -> None:
    path = tmp_path / "output"
    with open(path, "wb") as output, start(name, output) as demo:
        wait_for(moment, lambda: moment in path.read_text())
        demo.send_signal(number)
        demo.wait(60)
    wait_for("the end of the lab", lambda: not Lab(name).is_up())
    wait_for("the end of every trace", lambda: traces(name) == [])
    if number != signal.SIGKILL:
        assert demo.returncode == 128 + number
        assert path.read_text().endswith("\ninterrupted\n")


def test_demo_refuses_a_lab_that_is_already_up(
        name: str, tmp_path: Path) -> None:
    lab = Lab(name)
    lab.up(wait=False)
    result = subprocess.run([DEMO, "--name", name], timeout=60, stdin=subprocess.DEVNULL,
                            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, encoding="utf-8")
    assert result.returncode == 1
    assert result.stdout == (
        f"lab/demo: the lab {name} is already up; remove it with 'lab/lab --name {name} down', "
        "or choose another --name\n")
    assert lab.is_up()


def test_failover_is_simulated_without_mount_rights(image: Path) -> None:
    """Root in an ordinary container cannot mount."""
    with BareSandbox(image, scratch_at="/mailha") as container:
        for name in ("bin", "examples", "lab", "lib", "tests"):
            shutil.copytree(DEMO.parents[1] / name, container.scratch / name)
        for name in ("dpkg-query", "mmdebstrap"):       # the image has all other requirements
            program = container.path(f"/usr/local/bin/{name}")
            program.write_text("#!/bin/sh\nprintf installed\n")
            program.chmod(0o755)

        def run(*command: str) -> Tuple[int, str]:
            result = container.run(["setpriv", "--inh-caps=-all", "--bounding-set=-sys_admin",
                                    "env", *command], timeout=WHOLE_RUN)
            return result.returncode, result.stderr + result.stdout

        run("rm", "/usr/sbin/crm")      # which a plain Debian does not have
        code, output = run("/mailha/lab/demo")
        assert code == 0 and in_order(
            output.splitlines(), "namespaces cannot be used here", "SIMULATED", "loses power",
            "is powered off by its fence device", "kopano_services starts on",
            "docker run --rm --privileged"), output
        for command in (["CI=yes", "/mailha/lab/demo"], ["CI=yes", "/mailha/tests/run"],
                        ["/mailha/tests/run", "lab"]):
            code, output = run(*command)
            assert code == 1 and "namespaces cannot be used here" in output.splitlines()[-1], output
        (container.scratch / "tests/runner/__main__.py").write_text(
            "import os, sys\nprint(*sys.argv[1:], os.environ['LEFT_OUT'])\n")
        code, output = run("/mailha/tests/run")
        assert code == 0 and output.startswith("anywhere The real cluster "), output
        assert "are left out, since namespaces cannot" in output
