# SPDX-License-Identifier: GPL-2.0-or-later
"""The trace of an action, for `crm resource trace` and `pcs resource debug-start --full`.

It goes where the shell agents write theirs, and has the agent's messages, its commands and its exit
code. Unlike theirs, it has neither the environment, nor the input and the output of a command,
because those can contain passwords. A failure to write it never changes the result of an action.
"""

from __future__ import annotations

import contextlib
import os
import time
from typing import Mapping

from mailha.agent.values import TRUE
from mailha.common import errors

DIRECTORY = "/var/lib/heartbeat/trace_ra"

_DESCRIPTORS = {"/dev/stderr": 2, **{str(number): number for number in range(3, 10)}}
"""The values of OCF_TRACE_FILE that name an open file."""

_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC


class Trace:
    """An open trace."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._pid = os.getpid()

    @property
    def is_stderr(self) -> bool:
        """True if the trace goes to the same file as the agent's messages."""
        return self._descriptor == 2

    def write(self, text: str) -> None:
        """Write one line with the time."""
        if os.getpid() != self._pid:
            return  # a forked child has closed the file, and its number may be another file's
        now = time.time()
        clock = f"{time.strftime('%T', time.localtime(now))}.{int(now % 1 * 1000):03d}"
        with contextlib.suppress(OSError):
            os.write(self._descriptor, f"+ {clock}: {errors.one_line(text)}\n".encode())


def open_requested(agent: str, action: str, environment: Mapping[str, str]) -> Trace | None:
    """Open the trace that the environment asks for; None if it asks for none. Raises OSError."""
    request = environment.get("OCF_TRACE_RA") or environment.get("OCF_RESKEY_trace_ra") or ""
    if request.lower() not in TRUE:
        return None
    path = environment.get("OCF_TRACE_FILE", "")
    if path in _DESCRIPTORS:
        os.fstat(_DESCRIPTORS[path])
        return Trace(_DESCRIPTORS[path])
    if not path.startswith("/"):
        directory = environment.get("OCF_RESKEY_trace_dir") or DIRECTORY
        name = f"{environment['OCF_RESOURCE_INSTANCE']}.{action}.{time.strftime('%F.%T')}"
        path = f"{directory}/{environment.get('OCF_RESOURCE_TYPE') or agent}/{name}"
    os.makedirs(os.path.dirname(path), exist_ok=True)
    return Trace(os.open(path, _FLAGS, 0o600))
