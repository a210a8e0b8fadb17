# SPDX-License-Identifier: GPL-2.0-or-later
"""Errors raised by fence agents. An error has its own class if callers handle it differently.

All of them result in exit code 1. Pacemaker also reads the reason, and treats any reason that
contains "timed out" or "timeout" as a timeout (st_actions.c). So only FenceTimedOut should use
these words. run.py replaces them in other errors, where they can occur in a quoted reply of the
BMC.
"""

from __future__ import annotations

from mailha.common import errors
from mailha.node import libraries


class FencingFailed(errors.MailhaError):
    """An action of a fence agent failed.

    reason: what was found and where, including the address.
    remedy: what the administrator can do.
    transient: True if a retry before the deadline may succeed.
    """

    transient = False

    def __init__(self, reason: str, *, remedy: str = "", transient: bool | None = None) -> None:
        super().__init__(reason, remedy=remedy)
        if transient is not None:
            self.transient = transient


class InvalidOption(FencingFailed):
    """An option or the action is invalid."""


class NameUnknown(FencingFailed):
    """The name of the BMC cannot be resolved."""

    transient = True


class BmcUnreachable(FencingFailed):
    """The BMC has never responded."""

    transient = True


class NoResponse(FencingFailed):
    """The BMC has stopped responding."""

    transient = True


class SessionsExhausted(FencingFailed):
    """The BMC has no free session."""

    transient = True


class SessionLost(FencingFailed):
    """The BMC has closed or dropped the session."""

    transient = True


class BadResponse(FencingFailed):
    """The BMC sent an invalid or unexpected response."""

    transient = True


class LoginRefused(FencingFailed):
    """The BMC rejected the user name or the password."""


class PrivilegeTooLow(FencingFailed):
    """The user lacks the required privilege."""


class NoCommonCipher(FencingFailed):
    """The BMC offers no acceptable cipher."""


class WrongKey(FencingFailed):
    """The BMC's key (the IPMI Kg, the SSH host key or the TLS certificate) does not match."""


class PowerCommandRefused(FencingFailed):
    """The BMC refused a power command.

    maybe_done: the BMC may have refused because the power is already in the requested state (Dell
        replies 0xd5 to "off" if the node is off). This never counts as success: the caller must
        read the power state.
    """

    def __init__(self, reason: str, *, remedy: str = "", maybe_done: bool = False) -> None:
        super().__init__(reason, remedy=remedy)
        self.maybe_done = maybe_done


class FenceTimedOut(FencingFailed):
    """The deadline of the whole action has passed."""


def missing_library(module: str, error: ImportError) -> FencingFailed:
    """Return the failure for a Python module that could not be imported."""
    problem = "is not installed on this node" if error.name == module \
        else f"cannot be loaded on this node: {error}"
    return FencingFailed(f"the Python library {module} {problem}", remedy=libraries.remedy(module))
