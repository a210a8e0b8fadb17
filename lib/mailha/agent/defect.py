# SPDX-License-Identifier: GPL-2.0-or-later
"""Explain an unexpected exception in one line.

crm_mon shows one line. It says whose fault it is and where; the traceback goes to the log.
"""

from __future__ import annotations

import errno
import os
from types import FrameType

from mailha.agent.output import Output
from mailha.common import errors

_LIBRARY = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

# What a machine may lack anywhere in the code, and what to do about it; no defect of the agent.
_SHORTAGES = {
    errno.EMFILE: "raise the limit of open files of pacemaker.service",
    errno.ENFILE: "raise fs.file-max, or find who holds so many files open",
    errno.ENOMEM: "look at 'free -m' and at the limits of pacemaker.service",
    errno.EAGAIN: "too many processes: raise the limit, or find who makes them",
    errno.EIO: "look for disk errors in the kernel's log",
}


def failure_of(error: BaseException, action: str, log: Output) -> errors.MailhaError:
    """Return the failure that an exception means for the action.

    That is the exception itself where it was raised as one. All else is a defect, or the machine
    lacks something; the way that it came goes to the log.
    """
    if isinstance(error, errors.MailhaError):
        return error
    kind = type(error).__name__
    place = place_of(error)
    if isinstance(error, MemoryError):
        return errors.Failed(f"{action} got no memory ({kind} at {place}): this machine is short "
                             "of it, or it is a defect of the agent",
                             remedy="look at 'free -m' and at the limits of pacemaker.service")
    _trace(error, log)
    if isinstance(error, KeyboardInterrupt):
        return errors.Failed(f"{action} was interrupted at {place}")
    if isinstance(error, OSError) and error.errno in _SHORTAGES:
        return errors.Failed(f"{action} cannot go on at {place}: {error.strerror}",
                             remedy=_SHORTAGES[error.errno])
    text = f": {error}" if str(error) else ""
    return errors.Failed(f"defect of the agent in {action}: {kind} at {place}{text}",
                         remedy="report it to the authors of mailha, with the log of this node")


def _trace(error: BaseException, log: Output) -> None:
    """Log the way of an exception; the module traceback costs more than a whole monitor."""
    log.trace("Traceback (most recent call last):")
    step = error.__traceback__
    while step is not None:
        code = step.tb_frame.f_code
        log.trace(f'  File "{code.co_filename}", line {step.tb_lineno}, in {code.co_name}')
        step = step.tb_next
    log.trace(f"{type(error).__name__}: {error}")


def place_of(error: BaseException) -> str:
    """Return file and line of the innermost code of ours that the exception came through."""
    found = "an unknown place"
    step = error.__traceback__
    while step is not None:
        name = step.tb_frame.f_code.co_filename
        if _is_ours(name) or found == "an unknown place":
            found = _place(name, step.tb_lineno)
        step = step.tb_next
    return found


def place_of_frame(frame: FrameType | None) -> str:
    """Return file and line of the innermost code of ours that is being executed."""
    while frame is not None:
        name = frame.f_code.co_filename
        if _is_ours(name):
            return _place(name, frame.f_lineno)
        frame = frame.f_back
    return "an unknown place"


def _is_ours(name: str) -> bool:
    """Return whether a file is of this library; a node has it as resource.d/mailha/../../lib/."""
    return os.path.abspath(name).startswith(_LIBRARY + os.sep)


def _place(name: str, line: int) -> str:
    """Return a place as short as it is unique: mailha/node/packages.py:12."""
    if _is_ours(name):
        name = os.path.relpath(name, os.path.dirname(_LIBRARY))
    return f"{name}:{line}"
