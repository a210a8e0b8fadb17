# SPDX-License-Identifier: GPL-2.0-or-later
"""saslauthd: the daemon that Cyrus asks for passwords where they are in PAM or in a directory.

Without it Cyrus takes mail and greets, and refuses every login. It works on no shared data, so it
may run on all nodes at any time.
"""

from __future__ import annotations

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import ConnectionFailed

UNIT = "saslauthd.service"

CONNECT = 1.0
"""Seconds for a connection to its socket."""

START = 5.0
"""Seconds that a start of Cyrus waits for it at most."""

PAUSE = 0.1

SETTINGS = ("/etc/default/saslauthd", "/etc/sysconfig/saslauthd")


def listens(machine: Machine, path: str) -> bool:
    """Tell whether somebody listens at a socket. One that is too busy to answer listens, too."""
    try:
        machine.sockets.connect(path, CONNECT).close()
    except ConnectionFailed as error:
        return error.cause not in ("refused", "missing")
    return True


def provide(machine: Machine, path: str, timeout: float) -> None:
    """Start saslauthd if nobody listens at its socket. timeout: seconds for that.

    Raises errors.Degraded if nobody listens there afterwards.
    """
    if listens(machine, path):
        return
    deadline = machine.clock.monotonic() + timeout
    try:
        unit = machine.systemd.units([UNIT], timeout=timeout)[UNIT]
        if unit.load == "not-found":
            raise _no_logins("there is no saslauthd on this node", "install it: it is in Debian's "
                             "sasl2-bin, and in cyrus-sasl of others")
        if unit.active == "active" and unit.sub == "running":
            # Others may use it where it listens, so it is not restarted.
            raise _no_logins(f"saslauthd does not listen at {path}", "name one directory in "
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
                             f"wants START=yes in {SETTINGS[0]}; then: systemctl restart saslauthd")
    except errors.Degraded:
        raise
    except errors.MailhaError as error:
        raise _no_logins(error.reason, "systemctl restart saslauthd") from None


def _no_logins(reason: str, remedy: str) -> errors.Degraded:
    return errors.Degraded(f"nobody can log in: {reason}", remedy=remedy)
