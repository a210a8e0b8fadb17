# SPDX-License-Identifier: GPL-2.0-or-later
"""Prepare a queue for the integrity check of `postfix start`, which runs postsuper.

While Postfix is stopped, the postsuper of Debian 11 and 12 cannot open a maillog_file that belongs
to root. It then fails whenever it has something to report, and Postfix does not start.
"""

from __future__ import annotations

import contextlib
import os
import pathlib
import re

from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.node.systemd import Unit
from mailha.products.postfix import queue_files
from mailha.products.postfix.ownership import MAILDROP, MESSAGES

TEMPORARY_NAME = re.compile(r"\d+\.\d+")
"""The name of a new queue file. It gets its queue id before anything is written to it."""

QUICK_START = "quick-start"
"""If this file is in the queue directory, `postfix start` removes it and skips the check."""

CHECK_UNIT = "mailha-check-queue.service"

_DIRECTORIES = (*MESSAGES, MAILDROP, "pid", "private", "public")


def remove_temporary_files(queue: str) -> None:
    """Remove the empty files that a crash has left. postsuper would report them at each start.

    No program may be using the queue.
    """
    for part in "incoming", MAILDROP:
        with contextlib.suppress(OSError):
            for name in filter(TEMPORARY_NAME.fullmatch, os.listdir(f"{queue}/{part}")):
                if not os.lstat(f"{queue}/{part}/{name}").st_size:
                    os.unlink(f"{queue}/{part}/{name}")


def rename_copied_messages(machine: Machine, timeout: float) -> None:
    """Let postsuper match the queue ids to the inodes. It fails only afterwards, in its report."""
    with contextlib.suppress(ChildFailed):
        # A large queue takes long, so do not read it twice without need.
        if machine.children.run(["postconf", "-h", "maillog_file"], timeout=timeout).stdout.strip():
            machine.children.run(["postsuper"], timeout=timeout)


def is_checked_by(unit: Unit) -> bool:
    """Return True if the unit runs the check before each start, as it does from Debian 13 on."""
    return any(
        [os.path.basename(program), *arguments] == ["postfix", "check"]
        for program, *arguments in unit.commands_before
    )


def postpone_check(machine: Machine, queue: str, timeout: float) -> bool:
    """Let Postfix accept mail before it checks its files. Return True if it will.

    The check stays first if it has work to do: it creates missing directories, and gives a message
    that was copied a new queue id.
    """
    flag = pathlib.Path(machine.root + queue, QUICK_START)

    def decide(data_directory: str) -> bytes:
        flag.unlink(missing_ok=True)
        needed = [
            machine.root + data_directory,
            *(f"{flag.parent}/{name}" for name in _DIRECTORIES),
        ]
        if not all(map(os.path.isdir, needed)):
            return b""
        if not all(map(queue_files.is_original, queue_files.messages(str(flag.parent)))):
            return b""
        flag.touch(exist_ok=False)
        return b"postponed"

    try:
        result = machine.children.run(["postconf", "-hx", "data_directory"], timeout=timeout)
        data_directory = os.fsdecode(result.stdout).strip()
        return bool(machine.children.bounded(lambda: decide(data_directory), timeout=timeout))
    except ChildFailed:
        return False


def start_postponed_check(machine: Machine, queue: str, unit: str, timeout: float) -> None:
    """Check the files of the running Postfix in the background. Raises errors.Failed.

    unit: Postfix's unit. systemd ends the check before that stops, so it never holds the disk.
    """
    flag = f"{queue}/{QUICK_START}"
    if machine.files.exists(flag):
        machine.files.remove(flag)  # the distribution's unit does not call `postfix start`
        return
    command = ["systemd-run", "--no-block", "--collect", "--nice=19", f"--unit={CHECK_UNIT}"]
    command += [f"--property={name}={unit}" for name in ("BindsTo", "After")]
    machine.children.run([*command, "postfix", "check"], timeout=timeout)
