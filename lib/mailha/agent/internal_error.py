# SPDX-License-Identifier: GPL-2.0-or-later
"""Report an unexpected exception in one line.

crm_mon shows only one line. That line names the place in the code, and says whether the cause is
the machine or a bug in the agent. The traceback goes to the log.
"""

from __future__ import annotations

import errno
import os
from types import FrameType

from mailha.agent.output import Output
from mailha.common import errors

_LIBRARY = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

# System errors that can occur anywhere, with their remedies. They are not bugs in the agent.
_SYSTEM_ERRORS = {
    errno.EMFILE: "raise the open file limit of pacemaker.service",
    errno.ENFILE: "raise fs.file-max, or find the process that keeps so many files open",
    errno.ENOMEM: "check 'free -m' and the limits of pacemaker.service",
    errno.EAGAIN: "too many processes: raise the limit, or find the program that starts them",
    errno.EIO: "check the kernel log for disk errors",
}


def to_failure(error: BaseException, action: str, log: Output) -> errors.MailhaError:
    """Convert an exception to the MailhaError that the action reports.

    A MailhaError is returned unchanged. Any other exception is an internal error or a problem with
    the machine, and its traceback goes to the log.
    """
    if isinstance(error, errors.MailhaError):
        return error
    kind = type(error).__name__
    location = location_of(error)
    if isinstance(error, MemoryError):
        return errors.Failed(f"{action} ran out of memory ({kind} at {location}): this machine is "
                             "low on memory, or the agent has a bug",
                             remedy="check 'free -m' and the limits of pacemaker.service")
    _log_traceback(error, log)
    if isinstance(error, KeyboardInterrupt):
        return errors.Failed(f"{action} was interrupted at {location}")
    if isinstance(error, OSError) and error.errno in _SYSTEM_ERRORS:
        return errors.Failed(f"{action} failed at {location}: {error.strerror}",
                             remedy=_SYSTEM_ERRORS[error.errno])
    text = f": {error}" if str(error) else ""
    return errors.Failed(f"internal error in {action}: {kind} at {location}{text}",
                         remedy="report it to the mailha authors, and include this node's log")


def _log_traceback(error: BaseException, log: Output) -> None:
    """Log a traceback without the traceback module, whose import takes longer than a monitor."""
    log.trace("Traceback (most recent call last):")
    entry = error.__traceback__
    while entry is not None:
        code = entry.tb_frame.f_code
        log.trace(f'  File "{code.co_filename}", line {entry.tb_lineno}, in {code.co_name}')
        entry = entry.tb_next
    log.trace(f"{type(error).__name__}: {error}")


def location_of(error: BaseException) -> str:
    """Return the file and line of the innermost mailha frame in the traceback."""
    location = "an unknown place"
    entry = error.__traceback__
    while entry is not None:
        name = entry.tb_frame.f_code.co_filename
        if _is_in_library(name) or location == "an unknown place":
            location = _format_location(name, entry.tb_lineno)
        entry = entry.tb_next
    return location


def location_of_frame(frame: FrameType | None) -> str:
    """Return the file and line of the innermost mailha frame on the stack."""
    while frame is not None:
        name = frame.f_code.co_filename
        if _is_in_library(name):
            return _format_location(name, frame.f_lineno)
        frame = frame.f_back
    return "an unknown place"


def _is_in_library(name: str) -> bool:
    """Return True if the file belongs to mailha.

    The path is normalized first, because in an installed agent it contains "/../../lib/".
    """
    return os.path.abspath(name).startswith(_LIBRARY + os.sep)


def _format_location(name: str, line: int) -> str:
    """Return a short, unique location such as mailha/node/packages.py:12."""
    if _is_in_library(name):
        name = os.path.relpath(name, os.path.dirname(_LIBRARY))
    return f"{name}:{line}"
