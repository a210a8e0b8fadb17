# SPDX-License-Identifier: GPL-2.0-or-later
"""Start saslauthd, which checks Cyrus's passwords against PAM or a directory service.

Without it Cyrus accepts mail and sends its banners, but refuses every login. saslauthd uses no
shared data, so it may run on all nodes at any time.
"""

from __future__ import annotations

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ConnectionFailed

UNIT = "saslauthd.service"

CONNECT_TIMEOUT = 1.0
"""Timeout for connecting to saslauthd's socket, in seconds."""

START_TIMEOUT = 5.0
"""Maximum time to wait for saslauthd when Cyrus is started, in seconds."""

PAUSE = 0.1

SETTINGS = ("/etc/default/saslauthd", "/etc/sysconfig/saslauthd")


def listens(machine: Machine, path: str) -> bool:
    """Return True if a process is listening on a socket, even if it is too busy to answer."""
    try:
        machine.sockets.connect(path, CONNECT_TIMEOUT).close()
    except ConnectionFailed as error:
        return error.cause not in ("refused", "missing")
    return True


def ensure_running(machine: Machine, path: str, timeout: float) -> None:
    """Start saslauthd if no process is listening on its socket.

    timeout: the timeout for starting it, in seconds.

    Raises errors.Degraded if there is still no listener afterwards.
    """
    if listens(machine, path):
        return
    deadline = machine.clock.monotonic() + timeout
    try:
        unit = machine.systemd.units([UNIT], timeout=timeout)[UNIT]
        if unit.load == "not-found":
            raise _no_logins_error(
                "saslauthd is not installed on this node",
                "install sasl2-bin on Debian, or cyrus-sasl on other distributions")
        if unit.active == "active" and unit.sub == "running":
            # saslauthd is running, but on another socket. Do not restart it, because other
            # services may be using that socket.
            raise _no_logins_error(
                f"saslauthd is not listening on {path}",
                f"set the same directory in {' or '.join(SETTINGS)} (-m) and in imapd.conf "
                "(sasl_saslauthd_path), then: systemctl restart saslauthd")
        # Use "restart", because an init script still counts as active after its daemon has died.
        job = machine.systemd.restart(UNIT, timeout=timeout)
        while machine.systemd.job_state(job, timeout=timeout):
            if machine.clock.monotonic() >= deadline:
                raise _no_logins_error("saslauthd has not started in time",
                                       "see 'systemctl status saslauthd'")
            machine.clock.sleep(PAUSE)
        if not listens(machine, path):
            raise _no_logins_error(
                "saslauthd failed to start",
                f"see 'journalctl -u saslauthd'; Debian 12 needs START=yes in {SETTINGS[0]}; "
                "then: systemctl restart saslauthd")
    except errors.Degraded:
        raise
    except errors.MailhaError as error:
        raise _no_logins_error(error.reason, "systemctl restart saslauthd") from None


def _no_logins_error(reason: str, remedy: str) -> errors.Degraded:
    return errors.Degraded(f"no user can log in: {reason}", remedy=remedy)
