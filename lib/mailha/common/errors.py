# SPDX-License-Identifier: GPL-2.0-or-later
"""Everything that can go wrong, as classes that own their OCF exit code.

A failure is raised where it is known and caught once, at the top of the agent, which prints it as
the one ``ocf-exit-reason:`` line and ends with its code. Nothing in between calls ``sys.exit``.

The codes are those of the OCF resource agent API 1.1. What Pacemaker does about them decides which
class to raise:

* 1: it stops and starts the resource, here or, after ``migration-threshold``, on another node;
* 3, 4, 5: it bans the resource from this node until an administrator cleans up;
* 6: it stops the resource on every node.
"""

from __future__ import annotations

SUCCESS = 0
ERR_GENERIC = 1
ERR_UNIMPLEMENTED = 3
ERR_PERM = 4
ERR_INSTALLED = 5
ERR_CONFIGURED = 6
NOT_RUNNING = 7
DEGRADED = 190


class MailhaError(Exception):
    """A finding that ends the action.

    reason: what was found, where, and which rule it breaks.
    remedy: what the administrator can do about it; may be empty where nothing is to be done.
    """

    code = ERR_GENERIC

    def __init__(self, reason: str, *, remedy: str = "") -> None:
        super().__init__(reason)
        self.reason = reason
        self.remedy = remedy

    def __str__(self) -> str:
        return f"{self.reason}; {self.remedy}" if self.remedy else self.reason


class Failed(MailhaError):
    """The action failed, or its result is unclear: Pacemaker shall recover."""


class BudgetSpent(Failed):
    """The time that Pacemaker gave the action is used up."""


class UnknownAction(MailhaError):
    """The agent was called with an action that it does not have."""

    code = ERR_UNIMPLEMENTED


class NotRoot(MailhaError):
    """The action needs root and was called by another user."""

    code = ERR_PERM


class NotAllowedHere(MailhaError):
    """This node must not run the resource; another one may.

    Raised for what is wrong with this node alone: software or unit missing, STONITH not usable,
    storage unfit, data newer than the software. It is OCF's "not installed": on a probe Pacemaker
    takes it silently as "not running here", at a start it bans the node.
    """

    code = ERR_INSTALLED


class NotInstalled(NotAllowedHere):
    """Software that the resource needs is missing on this node."""


class WrongParameter(MailhaError):
    """A parameter of the resource that can be right on no node.

    Stops the resource everywhere, so it is raised for the text of a parameter only, never for what
    a node's files or mounts look like, and never from a probe or a monitor.
    """

    code = ERR_CONFIGURED


class NotRunning(MailhaError):
    """The resource is cleanly stopped: a monitor's answer, not a failure."""

    code = NOT_RUNNING


class Degraded(MailhaError):
    """The resource serves, but something about it needs an administrator."""

    code = DEGRADED


def plain(text: str) -> str:
    """Return a text on one line and printable, for a message."""
    return printable(" ".join(text.split()))


def printable(text: str) -> str:
    """Return a text or path with an escape ("\\x1b") for each character that cannot be printed."""
    return text if text.isprintable() else "".join(
        letter if letter.isprintable()
        # A byte that is no UTF-8.
        else f"\\x{ord(letter) - 0xDC00:02x}" if 0xDC80 <= ord(letter) <= 0xDCFF
        else letter.encode("unicode_escape", "surrogatepass").decode("ascii") for letter in text)


def listed(names: list[str]) -> str:
    """Return names as people list them, the first few."""
    if len(names) > 4:      # "and 1 more" is no shorter than its name
        return f"{', '.join(names[:3])} and {len(names) - 3} more"
    return " and ".join([", ".join(names[:-1]), names[-1]] if len(names) > 1 else names)
