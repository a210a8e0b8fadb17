# SPDX-License-Identifier: GPL-2.0-or-later
"""Running a command inside a machine of the lab.

A machine is entered by open namespace descriptors, because a PID could be reused in the meantime.
A command gets the same capabilities as the machine's processes, and it dies with its caller.
"""

from __future__ import annotations

import os
import subprocess
from types import TracebackType
from typing import Any, Dict, List, Mapping, Optional, Sequence, Type, Union

from twonode import boot, linux

KINDS = {"mnt": "--mount", "uts": "--uts", "ipc": "--ipc", "net": "--net", "pid": "--pid",
         "cgroup": "--cgroup"}
"""Name in /proc/PID/ns -> option of nsenter(1)."""

LAST_WORDS = 5.0
"""Seconds to wait for the remaining output of a command that was killed at its timeout."""

NOT_ENTERED = 255
"""Exit code of a command that never ran because its machine was gone, as with ssh."""


class CommandFailed(subprocess.CalledProcessError):
    """A command exited with an error. The message includes its output."""

    def __str__(self) -> str:
        output = (self.stderr or self.stdout or "").strip()
        return f"{' '.join(map(str, self.cmd))} ended with {self.returncode}: {output[-2000:]}"


class Door:
    """The open namespaces of one machine, and its cgroup if it has one. Close it after use."""

    def __init__(self, namespaces: Mapping[str, int], group: Optional[int] = None) -> None:
        """Take over the open descriptors.

        namespaces: name in /proc/PID/ns -> descriptor.
        group: descriptor of the cgroup.procs for the commands that enter.
        """
        self._namespaces = dict(namespaces)
        self._group = group

    @classmethod
    def of_process(cls, process: int) -> Door:
        """Return the door to the machine in which a running process is."""
        return cls({kind: os.open(f"/proc/{process}/ns/{kind}", os.O_RDONLY | os.O_CLOEXEC)
                    for kind in KINDS})

    def __enter__(self) -> Door:
        return self

    def __exit__(self, kind: Optional[Type[BaseException]], error: Optional[BaseException],
                 trace: Optional[TracebackType]) -> None:
        self.close()

    def close(self) -> None:
        """Close every descriptor."""
        for descriptor in self._descriptors():
            os.close(descriptor)
        self._namespaces, self._group = {}, None

    def enter_network(self) -> None:
        """Move the calling thread, and only it, into the machine's network."""
        linux.setns(self._namespaces["net"], linux.CLONE_NEWNET)

    def popen(self, argv: Sequence[str], *, environment: Mapping[str, str] = {},
              **options: Any) -> subprocess.Popen[bytes]:
        """Start a command in the machine; `options` are those of subprocess.Popen.

        Raises CommandFailed if the machine has gone down since the door was opened.
        """
        try:
            child: subprocess.Popen[bytes] = subprocess.Popen(
                self._command(argv), env=_environment(environment), pass_fds=self._descriptors(),
                preexec_fn=self._join_group, **options)
        except subprocess.SubprocessError as error:
            # The cgroup of a rebooting node is removed while its door is still open. Python then
            # reports only that preexec_fn failed.
            raise CommandFailed(NOT_ENTERED, list(argv), stderr="the machine has just gone down, "
                                "its cgroup cannot be joined any more") from error
        return child

    def run(self, argv: Sequence[str], *, timeout: float, input: Union[bytes, str, None] = None,
            check: bool = True, environment: Mapping[str, str] = {},
            ) -> subprocess.CompletedProcess[str]:
        """Run a command in the machine, and return its exit code and output as text.

        timeout: seconds; then it is killed and subprocess.TimeoutExpired raised.
        check: raise CommandFailed for a code other than 0, which includes NOT_ENTERED.
        """
        data = input.encode() if isinstance(input, str) else input
        try:
            child = self.popen(argv, environment=environment, stdout=subprocess.PIPE,
                               stderr=subprocess.PIPE,
                               stdin=subprocess.DEVNULL if data is None else subprocess.PIPE)
        except CommandFailed as error:
            if check:
                raise
            return subprocess.CompletedProcess(list(argv), error.returncode, "", error.stderr)
        with child:
            try:
                output, errors = child.communicate(data, timeout=timeout)
            except BaseException:
                child.kill()
                try:
                    # Use a timeout, because a grandchild may keep the pipes open.
                    child.communicate(timeout=LAST_WORDS)
                except subprocess.TimeoutExpired:
                    pass
                raise
        result = subprocess.CompletedProcess(list(argv), child.returncode,
                                             output.decode(errors="replace"),
                                             errors.decode(errors="replace"))
        if check and result.returncode != 0:
            raise CommandFailed(result.returncode, result.args, result.stdout, result.stderr)
        return result

    def replace_us(self, argv: Sequence[str], environment: Mapping[str, str] = {}) -> None:
        """Replace this process by the command, on the same terminal. Never returns."""
        for descriptor in self._descriptors():
            os.set_inheritable(descriptor, True)
        self._join_group()
        command = self._command(argv)
        os.execvpe(command[0], command, _environment(
            {"TERM": os.environ.get("TERM", "dumb"), **environment}))

    def _descriptors(self) -> List[int]:
        return [*self._namespaces.values(), *([] if self._group is None else [self._group])]

    def _join_group(self) -> None:
        if self._group is not None:
            os.write(self._group, b"0")

    def _command(self, argv: Sequence[str]) -> List[str]:
        # nsenter grants all capabilities of root; setpriv drops the dangerous ones.
        dropped = ",".join(f"-{name}" for name in linux.DANGEROUS_CAPABILITIES)
        return ["nsenter",
                *[f"{KINDS[kind]}=/proc/self/fd/{descriptor}"
                  for kind, descriptor in self._namespaces.items()],
                "--", "setpriv", "--pdeathsig", "KILL", f"--bounding-set={dropped}", *argv]


def _environment(more: Mapping[str, str]) -> Dict[str, str]:
    """Return the environment of a root login. Nothing is inherited from this process."""
    return {**boot.ENVIRONMENT, "HOME": "/root", "USER": "root", "LOGNAME": "root",
            "SHELL": "/bin/sh", "TERM": "dumb", **more}
