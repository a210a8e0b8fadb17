# SPDX-License-Identifier: GPL-2.0-or-later
"""Call an agent on a node exactly as Pacemaker's executor does, and check its answer.

The conditions were measured on Pacemaker 2.1.5: the directory, the umask, the environment, a
separate process group, /dev/null as standard input, and pipes as output. At the timeout the whole
group gets SIGKILL without an earlier signal, and its output is lost.
"""

from __future__ import annotations

import json
import subprocess
from dataclasses import dataclass
from typing import Dict, List, Mapping, Optional, Sequence, Tuple

from twonode.enter import Door

MARK = "ocf-exit-reason:"

# Runs on the node until its standard input is closed. Each request and answer is a line of JSON;
# bytes that are not UTF-8 are sent as lone surrogates. An empty line is the command to kill.
_EXECUTOR = r"""
import json, os, select, signal, time

pending = b""

def read_line():
    global pending
    while b"\n" not in pending:
        piece = os.read(0, 65536)
        if not piece:
            os._exit(0)
        pending += piece
    line, _, pending = pending.partition(b"\n")
    return line

def execute(argv, environment, timeout, umask):
    out, err = os.pipe(), os.pipe()
    begin = time.monotonic()
    pid = os.fork()
    if not pid:
        try:
            os.setpgid(0, 0)
            null = os.open("/dev/null", os.O_RDONLY)
            for source, target in ((null, 0), (out[1], 1), (err[1], 2)):
                os.dup2(source, target)
            os.closerange(3, 64)
            os.chdir("/")
            os.umask(umask)
            os.execve(os.fsencode(argv[0]), [os.fsencode(word) for word in argv],
                      {os.fsencode(name): os.fsencode(value)
                       for name, value in environment.items()})
        except BaseException as error:
            os.write(2, repr(error).encode())
        finally:
            os._exit(126)
    try:
        os.setpgid(pid, pid)
    except PermissionError:
        pass  # the child has already done this, and executes the program
    os.close(out[1])
    os.close(err[1])
    handle = os.pidfd_open(pid)
    output = {out[0]: b"", err[0]: b""}
    open_ends = set(output)
    deadline, killed, status = begin + timeout, False, None
    while open_ends or status is None:
        watched = [*open_ends, *([handle, 0] if status is None else [])]
        ready = select.select(watched, [], [], max(0.0, deadline - time.monotonic()))[0]
        for end in ready:
            if end == 0:
                read_line()
                deadline = time.monotonic()
            elif end == handle:
                status = os.waitpid(pid, 0)[1]
                seconds = time.monotonic() - begin
                # From here on, only children that inherited the pipe can write.
                deadline = time.monotonic() + 5
            else:
                piece = os.read(end, 65536)
                output[end] += piece
                if not piece:
                    open_ends.discard(end)
        if ready in ([], [0]) and time.monotonic() >= deadline:
            if status is not None:
                break
            killed = True
            os.killpg(pid, signal.SIGKILL)
            deadline = time.monotonic() + 60
    for descriptor in (out[0], err[0], handle):
        os.close(descriptor)
    return {"code": os.waitstatus_to_exitcode(status), "seconds": seconds, "killed": killed,
            "closed": not open_ends, "stdout": output[out[0]].decode("utf-8", "surrogateescape"),
            "stderr": output[err[0]].decode("utf-8", "surrogateescape")}

while True:
    request = read_line()
    if request:     # an empty line is a late command to kill a program that has exited
        os.write(1, json.dumps(execute(**json.loads(request))).encode() + b"\n")
"""


@dataclass(frozen=True)
class Answer:
    """The result of a program.

    code: the exit code, or the negative number of the signal that ended it.
    killed: True if it was killed at the timeout.
    closed: False if its output stayed open, because a child inherited the pipe.
    """

    code: int
    seconds: float
    killed: bool
    closed: bool
    stdout: str
    stderr: str

    @property
    def reasons(self) -> List[str]:
        """The exit reasons that it printed."""
        return [line[len(MARK):] for line in self.stderr.splitlines() if line.startswith(MARK)]

    @property
    def reason(self) -> str:
        """The exit reason, or "" if there is none."""
        return self.reasons[0] if self.reasons else ""

    def __str__(self) -> str:
        return (f"code {self.code} after {self.seconds:.2f} s{' (killed)' if self.killed else ''}\n"
                f"{self.stderr}{self.stdout}")


class Running:
    """A started program whose answer is pending."""

    def __init__(self, executors: Executors, process: subprocess.Popen[bytes],
                 check: Tuple[str, bool]) -> None:
        self._executors = executors
        self._process = process
        self._check = check
        self._answer: Optional[Answer] = None

    def kill(self) -> Answer:
        """Kill its group now, as Pacemaker does at the timeout, and return its answer."""
        assert self._process.stdin is not None
        self._process.stdin.write(b"\n")
        self._process.stdin.flush()
        return self.answer()

    def answer(self) -> Answer:
        """Wait for the exit and return the answer. An agent's answer is checked first."""
        if self._answer is None:
            assert self._process.stdout is not None
            line = self._process.stdout.readline()
            assert line, "the executor on the node has died"
            self._executors.free.append(self._process)
            self._answer = Answer(**json.loads(line))
            if self._check[0]:
                check_answer(self._answer, *self._check)
        return self._answer


class Executors:
    """The executors on one node; each runs one program at a time."""

    def __init__(self, door: Door) -> None:
        self._door = door
        self.free: List[subprocess.Popen[bytes]] = []
        self._all: List[subprocess.Popen[bytes]] = []

    def begin(self, argv: Sequence[str], environment: Mapping[str, str], *, timeout: float,
              check: Tuple[str, bool] = ("", False), umask: int = 0o026) -> Running:
        """Start a program on the node and return at once.

        check: (action, is_probe) if the program is an agent.
        """
        if not self.free:
            process = self._door.popen(["/usr/bin/python3", "-I", "-c", _EXECUTOR],
                                       stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            self._all.append(process)
            self.free.append(process)
        process = self.free.pop()
        request = {"argv": list(argv), "environment": dict(environment), "timeout": timeout,
                   "umask": umask}
        assert process.stdin is not None
        process.stdin.write(json.dumps(request).encode() + b"\n")
        process.stdin.flush()
        return Running(self, process, check)

    def close(self) -> None:
        """Kill all executors."""
        for process in self._all:
            assert process.stdin is not None and process.stdout is not None
            process.stdin.close()
            process.kill()
            process.wait()
            process.stdout.close()


def environment(resource: str, action: str, *, timeout: float, interval: float, level: int,
                parameters: Mapping[str, str]) -> Dict[str, str]:
    """Return what Pacemaker puts into an agent's environment. interval: seconds, 0 for none."""
    variables = {
        "PATH": "/usr/sbin:/bin:/usr/bin:/sbin", "LC_ALL": "C", "OCF_ROOT": "/usr/lib/ocf",
        "OCF_RA_VERSION_MAJOR": "1", "OCF_RA_VERSION_MINOR": "1",
        "OCF_EXIT_REASON_PREFIX": MARK, "OCF_OUTPUT_FORMAT": "text",
        "OCF_RESOURCE_INSTANCE": resource, "OCF_RESOURCE_TYPE": "kopano",
        "OCF_RESOURCE_PROVIDER": "mailha", "OCF_RESKEY_crm_feature_set": "3.16.2",
        "OCF_RESKEY_CRM_meta_timeout": str(round(timeout * 1000)),
        "OCF_RESKEY_CRM_meta_on_node": "alice", "OCF_RESKEY_CRM_meta_on_node_uuid": "1",
        "HA_debug": "0", "PCMK_debug": "0", "HA_logfacility": "daemon", "HA_LOGFACILITY": "daemon"}
    if interval:
        variables["OCF_RESKEY_CRM_meta_interval"] = str(round(interval * 1000))
        variables["OCF_RESKEY_CRM_meta_name"] = action
    if level:
        variables["OCF_CHECK_LEVEL"] = str(level)
    variables.update({f"OCF_RESKEY_{name}": value for name, value in parameters.items()})
    return variables


def check_answer(answer: Answer, action: str, probe: bool) -> None:
    """Assert the rules that every answer of an agent must follow."""
    assert answer.closed, f"a child of the {action} keeps its output open:\n{answer}"
    if answer.killed:
        return
    assert "Traceback" not in answer.stderr + answer.stdout, str(answer)
    assert answer.stdout == "" or action == "meta-data", f"stdout is for meta-data only:\n{answer}"
    expected = 0 if answer.code == 0 or answer.code == 7 and probe else 1
    assert answer.stderr.count(MARK) == len(answer.reasons) == expected, (
        f"expected {expected} exit reasons for the {action}:\n{answer}")
    if expected:
        assert answer.stderr.endswith("\n") and answer.reason.strip(), str(answer)
        assert answer.stderr.splitlines()[-1].startswith(MARK), f"the reason is not last:\n{answer}"
    assert answer.code in (0, 1, 3, 4, 5, 6, 7, 190), str(answer)
    assert answer.code != 7 or action == "monitor", str(answer)
    assert answer.code != 6 or action in ("start", "validate-all"), str(answer)
    assert answer.code != 190 or action == "monitor" and not probe, str(answer)
