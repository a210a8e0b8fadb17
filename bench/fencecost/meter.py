# SPDX-License-Identifier: GPL-2.0-or-later
"""The meter runs an agent as pacemaker-fenced would, and then checks the power state.

It reads one JSON request per line from stdin, and replies with one JSON line. Times are seconds.

- ``{"do": "run", "argv": [...], "environment": {...}, "stdin": text, "limit": s}`` powers the node
  on and runs the program. The reply has its exit code (None if it was killed at the limit), its CPU
  and wall time, its stderr, and the history of the chassis.
- ``{"do": "flush"}`` replies when the BMC has processed all earlier requests. The reply has the
  new lines of the system log.

CPU is the user and system time from wait4(2), of the program and its reaped descendants. The kernel
counts it in nanoseconds, so it is exact for short processes too.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
import threading
import time
from typing import Any, Dict, List, Optional

# The history of the chassis. The first line is the initial state, and each command adds a line:
# 1 (on), 0 (off), or another word.
CHASSIS = "/run/bench-chassis"

WORKING_DIRECTORY = "/var/lib/pacemaker/cores"
UMASK = 0o026
"""Where and how pacemaker-fenced starts an agent."""

ASK_CAPABILITIES = bytes.fromhex("0600ff07" "00" "00000000" "00000000" "09"
                                 "2018c88100388e04b5")
"""Get Channel Authentication Capabilities (IPMI 2.0, 22.13), which needs no session."""

FLUSH_TRY = 0.5
FLUSH_LIMIT = 30.0

LAST_WORDS = 4000


class SystemLog:
    """Receives the agents' syslog messages, because a sandbox has no syslog daemon."""

    def __init__(self, path: str = "/dev/log") -> None:
        self._lines: List[str] = []
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(path)
        threading.Thread(target=self._listen, daemon=True).start()

    def taken(self) -> List[str]:
        """Return what has been logged since the last call."""
        lines, self._lines = self._lines, []
        return lines

    def _listen(self) -> None:
        while True:
            line = self._socket.recv(1 << 16).decode(errors="replace").strip("\0\n")
            if "ipmi_sim" not in line:      # the BMC logs here too
                self._lines.append(line)


class BmcClient:
    """A client of the BMC without a session."""

    def __init__(self, address: str, port: int) -> None:
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.connect((address, port))
        self._socket.settimeout(FLUSH_TRY)

    def flush(self) -> None:
        """Wait until the BMC replies. It works in order, so all earlier requests are then done.

        Raises TimeoutError.
        """
        deadline = time.monotonic() + FLUSH_LIMIT
        while time.monotonic() < deadline:
            try:
                self._socket.send(ASK_CAPABILITIES)
                self._socket.recv(1024)
                return
            except (socket.timeout, ConnectionRefusedError):
                time.sleep(0.01)
        raise TimeoutError(f"the BMC has not responded for {FLUSH_LIMIT:.0f} s")


def run(argv: List[str], environment: Dict[str, str], stdin: str, limit: float) -> Dict[str, Any]:
    """Run a program with the power on, to its end or for `limit` seconds; see above."""
    with open(CHASSIS, "w") as file:
        file.write("1\n")
    stderr = os.memfd_create("stderr")
    stdin_reader, stdin_writer = os.pipe()
    os.write(stdin_writer, stdin.encode())      # all of it fits into the pipe's buffer
    os.close(stdin_writer)
    try:
        answer = _measure(argv, environment, stdin_reader, stderr, limit)
        with open(CHASSIS) as file:     # before anything else can happen to it
            answer["chassis"] = file.read().split()
        os.lseek(stderr, 0, os.SEEK_SET)
        answer["said"] = os.read(stderr, 1 << 20).decode(errors="replace").strip()[-LAST_WORDS:]
    finally:
        os.close(stderr)
        os.close(stdin_reader)
    return answer


def _measure(argv: List[str], environment: Dict[str, str], stdin: int, stderr: int, limit: float,
             ) -> Dict[str, Any]:
    """Start a program, wait for its end, and return code, CPU and wall time."""
    killed: List[int] = []
    process = 0

    def kill(number: int, frame: object) -> None:
        killed.append(process)
        os.killpg(process, signal.SIGKILL)

    signal.signal(signal.SIGALRM, kill)
    started = time.perf_counter()
    process = os.posix_spawn(argv[0], argv, environment, setpgroup=0, setsigdef=[signal.SIGALRM],
                             file_actions=[(os.POSIX_SPAWN_DUP2, stdin, 0),
                                           (os.POSIX_SPAWN_OPEN, 1, "/dev/null", os.O_WRONLY, 0),
                                           (os.POSIX_SPAWN_DUP2, stderr, 2)])
    signal.setitimer(signal.ITIMER_REAL, limit)
    _, status, usage = os.wait4(process, 0)
    elapsed = time.perf_counter() - started
    signal.setitimer(signal.ITIMER_REAL, 0)
    code: Optional[int] = None if killed else os.waitstatus_to_exitcode(status)
    return {"code": code, "wall": elapsed, "cpu": usage.ru_utime + usage.ru_stime}


def main() -> None:
    """Serve requests until stdin closes. The first two arguments are the BMC's address and port."""
    bmc, log = BmcClient(sys.argv[1], int(sys.argv[2])), SystemLog()
    os.chdir(WORKING_DIRECTORY)
    os.umask(UMASK)
    for line in sys.stdin:
        request = json.loads(line)
        answer: Dict[str, Any] = {}
        if request.pop("do") == "run":
            answer = run(**request)
        else:
            bmc.flush()
            answer = {"logged": log.taken()}
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
