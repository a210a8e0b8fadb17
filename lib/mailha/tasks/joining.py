# SPDX-License-Identifier: GPL-2.0-or-later
"""The first SSH login to another machine, which the administrator must allow on that machine."""

from __future__ import annotations

import shlex
import sys
import termios
from typing import Callable

from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.pair.keys import fingerprint, known_name, public_key
from mailha.pair.node import Node
from mailha.pair.paths import KNOWN_HOSTS

RETRY_INTERVAL = 10.0
"""Seconds between two logins. OpenSSH 9.8 and ufw block a client that fails every 5 s."""

TIMEOUT = 900.0
"""Seconds to wait for the administrator."""


def log_in(
    machine: Machine,
    terminal: Terminal,
    address: str,
    *,
    may_wait: bool,
    objection: Callable[[Node], str] = lambda host: "",
) -> Node:
    """Log in as root at an address, and return that machine. Raises errors.Failed.

    may_wait: at a terminal, wait until the administrator has allowed the login.
    objection: returns why a login that works still needs the join command, or "".
    """
    host = Node(machine, address, address)
    problem = _read_name(host) or objection(host)
    if not problem:
        return host
    _require_joinable(machine, address, problem)
    host_key = fingerprint(machine, address)
    check = f" It must print the fingerprint {host_key}." if host_key else ""
    terminal.say(
        f"Root cannot log in to the other machine yet ({problem}). Run this command there "
        f"as root.{check} The key is removed again at the end:"
    )
    terminal.line(f"    mailha setup --join '{public_key(machine)}'")
    if may_wait and sys.stdin is not None and sys.stdin.isatty():
        terminal.say(
            f"Waiting: the login is tried every {RETRY_INTERVAL:.0f} s. It needs "
            "'PermitRootLogin prohibit-password' there. Press Ctrl-C if the fingerprint "
            "differs."
        )
        deadline = machine.clock.monotonic() + TIMEOUT
        while machine.clock.monotonic() < deadline:
            machine.clock.sleep(RETRY_INTERVAL)
            if not (_read_name(host) or objection(host)):
                # An impatient Enter must not answer the next question.
                termios.tcflush(sys.stdin, termios.TCIFLUSH)
                return host
    raise errors.Failed(
        "cannot log in to the other machine", remedy="allow the login, and run this command again"
    )


def _require_joinable(machine: Machine, address: str, problem: str) -> None:
    """Raise errors.Failed for a failed login that the join command cannot help."""
    if "Could not resolve hostname" in problem:
        raise errors.Failed(problem, remedy="give the name or the address of the other machine")
    if "Host key verification failed" in problem:
        commands = []
        for file in (KNOWN_HOSTS, "/root/.ssh/known_hosts"):
            if fingerprint(machine, address, file):
                name = known_name(machine, address)
                commands.append(shlex.join(["ssh-keygen", "-R", name, "-f", file]))
        forget = " && ".join(commands) or "ssh-keygen -R"
        raise errors.Failed(
            f"the host key of {address} has changed",
            remedy=f'if you know why, run "{forget}" here, and then this command again',
        )


def _read_name(host: Node) -> str:
    """Set the name of a machine. Return why the login has failed, "" if it has not."""
    try:
        host.name = host.run(["hostname", "-s"])
    except errors.Failed as error:
        return error.reason
    return ""
