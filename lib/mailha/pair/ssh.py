# SPDX-License-Identifier: GPL-2.0-or-later
"""The root login to the other node, through OpenSSH."""

from __future__ import annotations

import os
import re
from typing import Sequence

from mailha.node import login_text
from mailha.node.commands import ENVIRONMENT, ChildResult
from mailha.node.machine import Machine
from mailha.pair.paths import DIRECTORY, KEY, KNOWN_HOSTS
from mailha.peering.ssh import client

SSH_FAILED = 255
"""The exit code of ssh itself."""

PENALTY_TIMEOUT = 30.0
"""Seconds to wait for an sshd that drops each connection. Its usual penalty is 15 to 20 s."""

_DROPPED = re.compile(
    rb"^Connection (closed|reset) by \S+ port |: Connection closed by remote host"
    rb"|^read \(\S+\): Connection reset",
    re.MULTILINE,
)
"""What ssh and ssh-keyscan print if the server ends a connection before the login."""

_TOO_MANY_KEYS = b"Too many authentication failures"

_agent_helps: dict[str, bool] = {}
"""For each address that has refused the key files: True if it accepts a key of the SSH agent."""


def task_key() -> str:
    """Return the path of this process's temporary key, if any: see mailha.pair.access."""
    return f"/run/mailha/task/key-{os.getpid()}"


def key_options(address: str, keys: Sequence[str]) -> list[str]:
    """Return the options that offer these keys, and that record the key of a new host."""
    options = [f"IdentityFile={path}" for path in keys]
    # ssh offers the agent's keys before any file, and sshd disconnects after six wrong keys.
    if not _agent_helps.get(address):
        options.append("IdentityAgent=none")
    options.append("StrictHostKeyChecking=accept-new")
    options.append(f"UserKnownHostsFile={KNOWN_HOSTS} /root/.ssh/known_hosts")
    return options


def login(address: str) -> list[str]:
    """Return the ssh command that logs in as root, with mailha's key or the administrator's."""
    keys = [task_key(), KEY] if os.path.exists(task_key()) else [KEY]
    # If one key is named, ssh no longer tries the default keys, so name those as well.
    for name in ("id_ed25519", "id_ecdsa", "id_rsa"):
        path = os.path.expanduser(f"~/.ssh/{name}")
        if os.path.exists(path):
            keys.append(path)
    # Each process has its own socket, because the connections may end with the process.
    socket = f"{DIRECTORY}/%C-{os.getpid()}"
    options = key_options(address, keys)
    command = client(*options, connect_timeout=10, keepalives=(5, 6), shared=socket)
    return [*command, "--", address]


def run_as_root(
    machine: Machine, address: str, command: str, *, timeout: float, stdin: bytes
) -> ChildResult:
    """Run a framed command, with the key files or else with the agent. Raises ChildFailed."""

    def attempt() -> ChildResult:
        return run_ssh_client(machine, [*login(address), command], timeout=timeout, stdin=stdin)

    result = attempt()
    # A useless agent is tried only once, because sshd and fail2ban count the failed logins.
    if _is_refused(result) and address not in _agent_helps and _has_agent(machine, address):
        _agent_helps[address] = True
        result = attempt()
    if _is_refused(result):
        _agent_helps[address] = False
        if _TOO_MANY_KEYS in result.stderr:  # ssh's last line would be only "Disconnected"
            return result._replace(stderr=b"Permission denied: " + _TOO_MANY_KEYS)
    return result


def _is_refused(result: ChildResult) -> bool:
    """Return True if the server has accepted none of the keys, so the command has not begun."""
    if result.code != SSH_FAILED or login_text.BEGIN in result.stdout:
        return False
    return b"Permission denied (" in result.stderr or _TOO_MANY_KEYS in result.stderr


def _has_agent(machine: Machine, address: str) -> bool:
    """Return True if the environment or ssh_config names an SSH agent."""
    if os.environ.get("SSH_AUTH_SOCK"):
        return True
    query = ["ssh", "-G", "-l", "root", "--", address]
    settings = run_ssh_client(machine, query, timeout=PENALTY_TIMEOUT).stdout
    return b"\nidentityagent " in settings.lower()


def run_ssh_client(
    machine: Machine, argv: Sequence[str], *, timeout: float, stdin: bytes = b""
) -> ChildResult:
    """Run ssh or ssh-keyscan, and wait for the end of a penalty. Raises ChildFailed.

    Since OpenSSH 9.8, sshd shuts out an address after several connections without a login. Key
    scans and the wait for `setup --join` cause that. A command that has begun is never repeated.
    """
    environment = dict(ENVIRONMENT)
    for name in ("HOME", "SSH_AUTH_SOCK"):
        if name in os.environ:
            environment[name] = os.environ[name]
    deadline = machine.clock.monotonic() + min(timeout, PENALTY_TIMEOUT)
    while True:
        result = machine.children.run(
            argv,
            timeout=timeout,
            stdin=stdin,
            environment=environment,
            accept=range(SSH_FAILED + 1),
        )
        is_dropped = login_text.BEGIN not in result.stdout and _DROPPED.search(result.stderr)
        if not is_dropped or machine.clock.monotonic() > deadline:
            return result
        machine.clock.sleep(5)
