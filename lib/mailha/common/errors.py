# SPDX-License-Identifier: GPL-2.0-or-later
"""The error classes, each with its OCF exit code.

Code raises an error where it detects the problem. The top level of the agent catches it, prints it
as the ``ocf-exit-reason:`` line and exits with its code. No other code calls ``sys.exit``.

The codes come from the OCF resource agent API 1.1. Choose a class by how Pacemaker should react:

* 1 (ERR_GENERIC): it restarts the resource on this node or, after ``migration-threshold``, on
  another node;
* 3, 4, 5 (ERR_UNIMPLEMENTED, ERR_PERM, ERR_INSTALLED): it bans the resource from this node until an
  administrator runs a cleanup;
* 6 (ERR_CONFIGURED): it stops the resource on every node.
"""

from __future__ import annotations

import contextlib
from typing import Iterator

SUCCESS = 0
ERR_GENERIC = 1
ERR_UNIMPLEMENTED = 3
ERR_PERM = 4
ERR_INSTALLED = 5
ERR_CONFIGURED = 6
NOT_RUNNING = 7
DEGRADED = 190


class MailhaError(Exception):
    """A problem that ends the action.

    reason: what was found, where, and which rule it breaks.
    remedy: what the administrator can do about it; empty if there is nothing to do.
    is_lasting: True if this kind of problem fails each start until the administrator fixes it.
    protects_data: True if it refuses a start because of fencing, a disk or the version. Any other
        problem costs the last node only the service that has it (mailha.services.partial).
    """

    code = ERR_GENERIC
    is_lasting = False
    protects_data = False

    def __init__(self, reason: str, *, remedy: str = "") -> None:
        super().__init__(reason)
        self.reason = reason
        self.remedy = remedy

    def __str__(self) -> str:
        return f"{self.reason}; {self.remedy}" if self.remedy else self.reason


class Failed(MailhaError):
    """The action failed, or its result is unclear. Pacemaker recovers the resource."""


class ActionTimedOut(Failed):
    """The action has used up its timeout."""


class UnknownAction(MailhaError):
    """The agent was called with an action that it does not implement."""

    code = ERR_UNIMPLEMENTED


class NotRoot(MailhaError):
    """The action requires root, but was called by a different user."""

    code = ERR_PERM


class NotAllowedHere(MailhaError):
    """This node must not run the resource, but another node may.

    Raised only for problems that are local to this node: missing software or a missing unit,
    unusable STONITH, unsuitable storage, or data that is newer than the software. The code is OCF's
    "not installed". After a probe, Pacemaker silently treats it as "not running here". After a
    start, it bans the resource from the node.
    """

    code = ERR_INSTALLED
    is_lasting = True


class NotInstalled(NotAllowedHere):
    """Software that the resource needs is missing on this node."""


class WrongParameter(MailhaError):
    """A parameter of the resource is invalid on every node.

    This error stops the resource everywhere. Raise it only because of a parameter's value, never
    because of the state of a node's files or mounts, and never from a probe or a monitor.
    """

    code = ERR_CONFIGURED
    is_lasting = True
    protects_data = True


class NotRunning(MailhaError):
    """The resource is cleanly stopped. This is a normal result of a monitor, not a failure."""

    code = NOT_RUNNING


class Degraded(MailhaError):
    """The resource is running, but it needs an administrator's attention."""

    code = DEGRADED


def one_line(text: str) -> str:
    """Return the text as one printable line, for a message."""
    return printable(" ".join(text.split()))


def printable(text: str) -> str:
    r"""Replace each unprintable character with an escape sequence such as \x1b."""
    return text if text.isprintable() else "".join(
        char if char.isprintable()
        # A byte that is not valid UTF-8.
        else f"\\x{ord(char) - 0xDC00:02x}" if 0xDC80 <= ord(char) <= 0xDCFF
        else char.encode("unicode_escape", "surrogatepass").decode("ascii") for char in text)


def join_names(names: list[str]) -> str:
    """Join names as in "a, b and c". A long list is shortened to "a, b, c and 2 more"."""
    if len(names) > 4:      # "and 1 more" would be no shorter than the fourth name
        return f"{', '.join(names[:3])} and {len(names) - 3} more"
    return " and ".join([", ".join(names[:-1]), names[-1]] if len(names) > 1 else names)


def for_the_data(error: MailhaError) -> MailhaError:
    """Return the error, marked as one that protects the data."""
    error.protects_data = True
    return error


@contextlib.contextmanager
def protecting_data() -> Iterator[None]:
    """Mark the error of a block as one that protects the data."""
    try:
        yield
    except MailhaError as error:
        error.protects_data = True
        raise


@contextlib.contextmanager
def recorded_in(reasons: list[str]) -> Iterator[None]:
    """Add the error of a block to a list, and continue after the block."""
    try:
        yield
    except (MailhaError, OSError) as error:
        reasons.append(str(error))
