# SPDX-License-Identifier: GPL-2.0-or-later
"""Start saslauthd, which checks Cyrus's passwords against PAM or a directory.

Without it Cyrus accepts mail and sends its banners, but refuses every login. saslauthd uses no
shared data, so it may run on all nodes at any time.
"""

from __future__ import annotations

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ConnectionFailed

UNIT = "saslauthd.service"

CONNECT = 1.0
"""Seconds for a connection to its socket."""

START = 5.0
"""The most seconds that a start of Cyrus waits for saslauthd."""

PAUSE = 0.1

SETTINGS = ("/etc/default/saslauthd", "/etc/sysconfig/saslauthd")


def listens(machine: Machine, path: str) -> bool:
    """Return True if a process listens on a socket, even if it is too busy to answer."""
    try:
        machine.sockets.connect(path, CONNECT).close()
    except ConnectionFailed as error:
        return error.cause not in ("refused", "missing")
    return True


def provide(machine: Machine, path: str, timeout: float) -> None:
    """Start saslauthd if no process listens on its socket. timeout: seconds for the start.

    Raises errors.Degraded if still no process listens afterwards.
    """
    if listens(machine, path):
        return
    deadline = machine.clock.monotonic() + timeout
    try:
        unit = machine.systemd.units([UNIT], timeout=timeout)[UNIT]
        if unit.load == "not-found":
            raise _no_logins("saslauthd is not installed on this node", "install sasl2-bin on "
                             "Debian, or cyrus-sasl on other distributions")
        if unit.active == "active" and unit.sub == "running":
            # It is not restarted, because other services may use its current socket.
            raise _no_logins(f"saslauthd does not listen at {path}", "set the same directory in "
                             f"{' or '.join(SETTINGS)} (-m) and in imapd.conf "
                             "(sasl_saslauthd_path), then: systemctl restart saslauthd")
        # Not "start": an init script counts as active when its daemon is gone.
        job = machine.systemd.restart(UNIT, timeout=timeout)
        while machine.systemd.job_state(job, timeout=timeout):
            if machine.clock.monotonic() >= deadline:
                raise _no_logins("saslauthd has not started in time",
                                 "see 'systemctl status saslauthd'")
            machine.clock.sleep(PAUSE)
        if not listens(machine, path):
            raise _no_logins("saslauthd does not start", "see 'journalctl -u saslauthd'; Debian 12 "
                             f"needs START=yes in {SETTINGS[0]}; then: systemctl restart saslauthd")
    except errors.Degraded:
        raise
    except errors.MailhaError as error:
        raise _no_logins(error.reason, "systemctl restart saslauthd") from None


def _no_logins(reason: str, remedy: str) -> errors.Degraded:
    return errors.Degraded(f"no user can log in: {reason}", remedy=remedy)
