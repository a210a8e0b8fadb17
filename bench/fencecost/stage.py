# SPDX-License-Identifier: GPL-2.0-or-later
"""A sandbox with the agents, the BMC, the relay and the meter.

All of them use the loopback interface of the sandbox, which is removed after the benchmark.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Callable, Dict, Iterator, List, Sequence

from twonode import image, redfish
from twonode.sandbox import Sandbox

from fencecost import networks, simulator
from fencecost.contestants import CERTIFICATE, OURS, PASSWORD, USER, Contest
from fencecost.figures import Run

SUITE = "bookworm"

LIBRARY = "usr/lib/mailha-bench"

LIMIT = 60.0
"""Seconds after which an agent is killed: Pacemaker's own default, stonith-timeout."""

START_LIMIT = 60.0

AGAIN = 5
"""The number of runs after which the BMC's sessions are counted."""

# Disable .pth files, which run code in every Python program. One that comes with fence-agents
# nearly doubles the cost of an empty program. That would slow down the standard agents, but not
# mailha's, which ignore such files. Also compile all libraries, so that no agent pays for that.
PREPARE = f"""
rm -f /usr/lib/python3/dist-packages/*.pth
for source in $(find /usr/lib/ocf/lib/mailha /usr/lib/python3/dist-packages/cryptography \
    -name '*.py'); do
    name=${{source##*/}}
    ls "${{source%/*}}/__pycache__/${{name%.py}}".*.pyc > /dev/null
done
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=bmc \\
    -addext subjectAltName=IP:{networks.BMC_ADDRESS} -keyout key.pem -out {CERTIFICATE} 2> /dev/null
cat key.pem >> {CERTIFICATE}
"""

# Raise the priority, so that other load disturbs as little as possible. With autogroups, the kernel
# first shares the CPU among sessions, and niceness counts only within a session.
FIRST = ["sh", "-c", '{ echo -20 > /proc/self/autogroup; } 2> /dev/null; exec nice -n -20 "$@"',
         "sh"]

VERSIONS = ("head -n 1 /etc/debian_version; python3 --version; "
            "dpkg-query --show --showformat '${Package} ${Version}\\n' fence-agents "
            "fence-agents-ipmilan python3-cryptography ipmitool "
            "openipmi 2>/dev/null")


class BenchFailed(Exception):
    """A program that the benchmark needs does not run."""


class Stage:
    """Runs agents in the sandbox, one after the other."""

    def __init__(self, sandbox: Sandbox, meter: "subprocess.Popen[bytes]",
                 relay: "subprocess.Popen[bytes]") -> None:
        self._sandbox = sandbox
        self._meter = meter
        self._relay = relay

    def run(self, contest: Contest, seed: int) -> Run:
        """Run a candidate once, starting with the power on. Raises BenchFailed.

        seed: selects the dropped datagrams.
        """
        request = contest.request
        _ask(self._relay, do="begin", seed=seed)
        answer = _ask(self._meter, do="run", argv=request.argv, environment=request.environment,
                      stdin=request.stdin, limit=LIMIT)
        count = _ask(self._relay, do="end")
        logged = self.flush()
        relayed = contest.network.relayed
        return Run(answer["code"], tuple(answer["chassis"]), answer["cpu"] * 1e3,
                   answer["wall"] * 1e3, count["sent"] if relayed else None, count["lost"],
                   answer["said"], tuple(logged))

    def sessions_left(self) -> int:
        """Return how many BMC sessions fence_ipmi leaves open in AGAIN runs."""
        before = self._sessions()
        for _ in range(AGAIN):
            self.run(Contest(OURS, "off", networks.LOOPBACK), 0)
        return self._sessions() - before

    def _sessions(self) -> int:
        output = self._sandbox.run(
            ["ipmitool", "-I", "lanplus", "-C", "3", "-H", networks.BMC_ADDRESS, "-U", USER,
             "-P", PASSWORD, "session", "info", "active"], timeout=START_LIMIT).stdout
        match = re.search(r"active sessions *: *(\d+)", output)
        if not match:
            raise BenchFailed("the BMC does not report its number of sessions")
        return int(match[1])

    def flush(self) -> List[str]:
        """Wait until the BMC has processed all requests. Raises BenchFailed.

        Returns what has been written to the system's log since the last call.
        """
        logged: List[str] = _ask(self._meter, do="flush")["logged"]
        return logged


@contextmanager
def running(progress: Callable[[str], None]) -> Iterator["tuple[Stage, List[str]]"]:
    """Start the sandbox, and yield the Stage with lines that describe its software.

    Raises BenchFailed and the errors of a sandbox.
    """
    with Sandbox(image.ensure(SUITE, progress)) as sandbox, ExitStack() as programs:
        root = sandbox.path("/")
        _prepare(sandbox, root)
        programs.enter_context(_program(sandbox, simulator.command(),
                                        stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL))
        web = programs.enter_context(_program(
            sandbox, simulator.redfish_command(f"/{LIBRARY}/redfish.py"),
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE))
        assert web.stdout is not None
        if web.stdout.readline() != b"ready\n":
            raise BenchFailed("the BMC's web server does not run")
        relay = programs.enter_context(_module(sandbox, "relay", json.dumps({
            "networks": [[network.address, network.delay, network.loss]
                         for network in networks.RELAYED],
            "port": networks.PORT, "bmc": networks.BMC_ADDRESS})))
        meter = programs.enter_context(_module(sandbox, "meter", networks.BMC_ADDRESS,
                                               str(networks.PORT)))
        stage = Stage(sandbox, meter, relay)
        stage.flush()
        yield stage, _describe(sandbox)


def _prepare(sandbox: Sandbox, root: Path) -> None:
    """Put everything on the sandbox's disk."""
    if not (root / OURS.program.lstrip("/")).exists():
        raise BenchFailed("there is no fence/fence_ipmi in this checkout")
    shutil.copytree(Path(__file__).resolve().parent, root / LIBRARY / "fencecost",
                    ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(redfish.__file__, root / LIBRARY)
    simulator.write_files(root)
    _shell(sandbox, PREPARE)


def _shell(sandbox: Sandbox, script: str) -> None:
    result = sandbox.run(["/bin/sh", "-eu"], input=script, timeout=START_LIMIT)
    if result.returncode != 0:
        raise BenchFailed(f"the sandbox could not be prepared: {result.stderr.strip()[-1000:]}")


def _module(sandbox: Sandbox, name: str, *arguments: str) -> Any:
    """Start a module of the benchmark as a process in the sandbox."""
    code = f"import sys; sys.path.insert(0, '/{LIBRARY}'); from fencecost import {name}; " \
           f"{name}.main()"
    return _program(sandbox, ["python3", "-I", "-c", code, *arguments], stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE)


@contextmanager
def _program(sandbox: Sandbox, argv: Sequence[str], **streams: Any,
             ) -> "Iterator[subprocess.Popen[bytes]]":
    """Run a program in a new session in the sandbox while the context is open."""
    with sandbox.door.popen([*FIRST, *argv], start_new_session=True, **streams) as process:
        try:
            yield process
        finally:
            process.kill()


def _ask(process: "subprocess.Popen[bytes]", **request: Any) -> Dict[str, Any]:
    """Send a request to the meter or the relay, and return the reply. Raises BenchFailed."""
    assert process.stdin is not None and process.stdout is not None
    try:
        process.stdin.write(json.dumps(request).encode() + b"\n")
        process.stdin.flush()
        answer = process.stdout.readline()
    except BrokenPipeError:
        answer = b""
    if not answer:
        raise BenchFailed("a program of the benchmark exited; see its output above")
    reply: Dict[str, Any] = json.loads(answer)
    return reply


def _describe(sandbox: Sandbox) -> List[str]:
    lines = sandbox.run(["sh", "-c", VERSIONS], timeout=START_LIMIT).stdout.split("\n")
    return ["Debian " + ", ".join(line for line in lines if line)]
