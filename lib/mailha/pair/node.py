# SPDX-License-Identifier: GPL-2.0-or-later
"""Run commands on either node of the pair: directly on this one, over SSH as root on the other."""

from __future__ import annotations

import importlib
import json
import logging
import os
import re
import shlex
import time
from typing import Any, Callable, Sequence, TypeVar

from mailha.common import errors
from mailha.node import editing, login_text
from mailha.node.commands import ENVIRONMENT, ChildFailed, ChildResult, exit_error
from mailha.node.machine import Machine
from mailha.sync import ssh
from mailha.sync.peers import AUTHORIZED_KEYS, KEY_TYPES, authorize

DIRECTORY = "/var/lib/mailha/setup"
KEY = f"{DIRECTORY}/key"
"""Setup's SSH key. It exists from the first run of setup until setup is complete."""
MIRRORED = f"{DIRECTORY}/drbd"
"""A copy of the DRBD resource file, written when the machine's disks have their metadata."""
WATCH_BEFORE = f"{DIRECTORY}/watch.conf"
"""The settings of mailha-watch.timer from before this setup; empty if there were none."""
TESTED_DEVICES = f"{DIRECTORY}/proved"
"""Lists the devices with which setup has power-cycled a node, as "NODE ADDRESS PLUG".

It stays on both nodes, for `mailha check`.
"""
KNOWN_HOSTS = f"{DIRECTORY}/known_hosts"

COMMENT = "mailha-setup"
"""The comment on setup's key in authorized_keys. It identifies the key for removal."""

BACKUP_SUFFIX = ".before-mailha"
"""The suffix of a file or directory that setup has replaced."""

TIMEOUT = 60.0

SSH_FAILED = 255
"""The exit code of ssh itself."""

PENALTY_TIMEOUT = 30.0
"""Seconds to wait for an sshd that drops each connection. Its usual penalty is 15 to 20 s."""

_DROPPED = re.compile(rb"^Connection (closed|reset) by \S+ port |: Connection closed by remote host"
                      rb"|^read \(\S+\): Connection reset", re.MULTILINE)
"""What ssh and ssh-keyscan print if the server ends a connection before the login."""

LOG = logging.getLogger("mailha")
"""Logs every command; --debug shows them."""

T = TypeVar("T")
Function = TypeVar("Function", bound=Callable[..., Any])

PACKAGES = {
    "zypper": {"pacemaker-cli-utils": "pacemaker-cli", "openssh-client": "openssh-clients",
               "iputils-ping": "iputils"},
    "dnf": {"pacemaker-cli-utils": "pacemaker-cli", "openssh-client": "openssh-clients",
            "iproute2": "iproute", "crmsh": "pcs", "drbd-utils": "drbd9x-utils",
            "iputils-ping": "iputils"}}
"""For each package manager, the packages whose names differ from those on Debian."""


class NodeUnreachable(errors.Failed):
    """A node did not respond. Its state is unknown, so this is never treated as "no"."""


class CommandFailed(errors.Failed):
    """A node ran a command, and the command failed."""


class SiteNode:
    """One of the two nodes.

    name: its host name.
    address: its SSH address, or "" for this machine.
    """

    def __init__(self, machine: Machine, name: str, address: str = "") -> None:
        self._machine = machine
        self.name = name
        self.address = address

    def run(self, script: str, *, stdin: str = "", timeout: float = TIMEOUT) -> str:
        """Run a shell script and return its output. The script ends at the first failing command.

        Pass secrets on stdin, which --debug does not show.

        Raises CommandFailed if the script fails, or NodeUnreachable if SSH fails or the script
        times out.
        """
        LOG.debug("%s: %s", self.name, script)
        argv, data = ["sh", "-euc", script], stdin.encode("utf-8", "surrogateescape")
        try:
            if self.address:
                result = self._run_over_ssh(argv, data, timeout)
            else:
                result = self._machine.children.run(argv, timeout=timeout, stdin=data)
        except ChildFailed as error:
            stderr = error.stderr.decode("utf-8", "replace")
            LOG.debug("%s: exit code %s: %s", self.name, error.exit_code, stderr.strip())
            # Skip mount's last line, which only refers to dmesg.
            lines = [line.strip() for line in stderr.splitlines()
                     if line.strip() and "dmesg(1)" not in line]
            reason = lines[-1].removeprefix("mailha: ") if lines and error.exit_code is not None \
                else error.reason
            if error.exit_code is None or self.address and error.exit_code == SSH_FAILED:
                raise NodeUnreachable(f"{self.name} does not answer: {reason}",
                                      remedy=error.remedy) from None
            raise CommandFailed(f"on {self.name}: {reason}", remedy=error.remedy) from None
        return result.stdout.decode("utf-8", "surrogateescape").strip()

    def _run_over_ssh(self, argv: Sequence[str], stdin: bytes, timeout: float) -> ChildResult:
        """Run a program, and drop the login shell's text. Raises ChildFailed or NodeUnreachable."""
        # The program gets the same environment on both nodes, whatever their profiles set.
        variables = [f"{name}={value}" for name, value in ENVIRONMENT.items()]
        code, stdout, stderr = run_ssh_client(
            self._machine, [*login(self.address), login_text.frame(["env", *variables, *argv])],
            stdin, timeout)
        if code != SSH_FAILED and login_text.BEGIN not in stdout:
            ssh.close_shared(self._machine, login(self.address))
            raise NodeUnreachable(str(login_text.no_reply(self.name, stdout + stderr)))
        result = ChildResult(code, login_text.unframe(stdout), login_text.unframe(stderr))
        if code != 0:
            raise exit_error(["ssh", self.address, argv[-1]], result)
        return result

    def query(self, script: str, *, timeout: float = TIMEOUT) -> str:
        """Return the output of a shell script, or "" if it fails. Raises NodeUnreachable."""
        try:
            return self.run(script, timeout=timeout)
        except CommandFailed:
            return ""

    def test(self, script: str, *, timeout: float = TIMEOUT) -> bool:
        """Return True if a shell script succeeds. Raises NodeUnreachable."""
        try:
            self.run(script, timeout=timeout)
        except CommandFailed:
            return False
        return True

    def exists(self, path: str) -> bool:
        """Return True if a path exists. Raises NodeUnreachable."""
        return self.test(f"[ -e {shlex.quote(path)} ]")

    def call(self, function: Callable[..., T], *, timeout: float = TIMEOUT, **arguments: Any) -> T:
        """Return the result of function(machine, **arguments) on this node.

        The function must be marked with @remote. The arguments and the result are sent as JSON.
        """
        name = f"{function.__module__}:{function.__name__}"
        LOG.debug("%s: %s()", self.name, name)
        result: T = json.loads(self.run("mailha setup --answer", timeout=timeout, stdin=json.dumps(
            {"function": name, "arguments": arguments})))
        return result

    def write(self, path: str, text: str, mode: int = 0o644) -> None:
        """Write one of mailha's own files atomically, with its directory. Raises errors.Failed."""
        quoted, directory = shlex.quote(path), shlex.quote(os.path.dirname(path))
        self.run(f"umask 022; mkdir -p {directory}; umask 077\n"
                 f"cat >{quoted}.new; chmod {mode:o} {quoted}.new; sync {quoted}.new\n"
                 f"mv {quoted}.new {quoted}; sync {directory}", stdin=text)

    def run_editor(self, script: str, *, timeout: float = TIMEOUT) -> str:
        """Run a shell script that may call `edit`; see mailha.node.editor.main()."""
        return self.run(f'eval "$(cat)"\n{script}', stdin=editing.shell_function(), timeout=timeout)

    def rewrite(self, path: str, text: str) -> None:
        """Give a file of the administrator a new text. Raises errors.Failed."""
        self.call(_rewrite, path=path, text=text)

    def back_up(self, path: str) -> None:
        """Back up a file before its first change, for a rollback."""
        quoted = shlex.quote(path)
        self.run(f"[ -e {quoted}{BACKUP_SUFFIX} ] || [ ! -e {quoted} ] || cp -a {quoted} "
                 f"{quoted}{BACKUP_SUFFIX}")


def run_ssh_client(machine: Machine, argv: Sequence[str], stdin: bytes = b"",
                   timeout: float = TIMEOUT) -> ChildResult:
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
        result = machine.children.run(argv, timeout=timeout, stdin=stdin, environment=environment,
                                      accept=range(SSH_FAILED + 1))
        is_dropped = login_text.BEGIN not in result.stdout and _DROPPED.search(result.stderr)
        if not is_dropped or machine.clock.monotonic() > deadline:
            return result
        machine.clock.sleep(5)


_REMOTE: set[Callable[..., Any]] = set()


def remote(function: Function) -> Function:
    """Mark a function that SiteNode.call() may run. Its first parameter is the Machine."""
    _REMOTE.add(function)
    return function


@remote
def _rewrite(machine: Machine, path: str, text: str) -> None:
    editing.rewrite(machine, path, text)


def serve_request(machine: Machine, request: str) -> str:
    """Run the function that a request from SiteNode.call() names. Raises errors.MailhaError."""
    try:
        members = json.loads(request)
        module, _, name = members["function"].partition(":")
        function = getattr(importlib.import_module(module), name) \
            if module.startswith("mailha.") else None
        arguments = dict(members["arguments"])
    except (ValueError, KeyError, TypeError, AttributeError, ImportError):
        function = None
    if function not in _REMOTE or function is None:
        raise errors.Failed("this is not a valid request from 'mailha setup'",
                            remedy="install the same release of mailha on both machines")
    return json.dumps(function(machine, **arguments))


def local(machine: Machine) -> SiteNode:
    """Return this machine as a node."""
    return SiteNode(machine, os.uname().nodename.partition(".")[0])


def rsync(source: SiteNode, target: SiteNode, options: Sequence[str], path: str, destination: str,
          *, stdin: str = "", timeout: float = TIMEOUT) -> None:
    """Copy a path from one node to the other one, and flush it to the disk there."""
    local_node, remote_node = (target, source) if source.address else (source, target)
    host = f"[{remote_node.address}]:" if ":" in remote_node.address else f"{remote_node.address}:"
    paths = [host + path, destination] if source is remote_node else [path, host + destination]
    command = ["rsync", "--rsh", login_text.rsync_shell(login(remote_node.address)[:-2]),
               "--rsync-path", login_text.RSYNC_PATH, *options, "--", *paths]
    # Exit code 24 means that files have vanished.
    failure = local_node.run(f"output=$({shlex.join(command)} 2>&1) || [ $? = 24 ] || "
                             'printf "rsync failed: %s" "$output"', stdin=stdin, timeout=timeout)
    if failure:
        # rsync's first error line gives the cause.
        cause = os.fsdecode(login_text.unframe(os.fsencode(failure))).partition("\n")[0]
        raise CommandFailed(f"on {local_node.name}: {errors.one_line(cause) or 'rsync failed'}")
    target.run("sync", timeout=timeout)


def install_hint(host: SiteNode, *packages: str) -> str:
    """Return the remedy for missing packages.

    packages: their names on Debian.
    """
    tool = next((name for name in ("apt", *PACKAGES) if host.query(f"command -v {name}")), "apt")
    names = [PACKAGES.get(tool, {}).get(name, name) for name in packages]
    return f"on {host.name}: {tool} install {' '.join(names)}"


def wait_until(seconds: float, condition: Callable[[], object]) -> bool:
    """Wait until a condition is true. Return False if the time runs out first."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(1)
    return True


def task_key() -> str:
    """Return the path of this process's temporary key, if any: see mailha.pair.access."""
    return f"/run/mailha/task/key-{os.getpid()}"


def login(address: str) -> list[str]:
    """Return the ssh command that logs in as root, with mailha's key or the administrator's."""
    # If one key is named, ssh no longer tries the default keys, so name those as well.
    default_keys = [path for name in ("id_ed25519", "id_ecdsa", "id_rsa")
                    for path in [os.path.expanduser(f"~/.ssh/{name}")] if os.path.exists(path)]
    keys = [*filter(os.path.exists, [task_key()]), KEY, *default_keys]
    return ["ssh", "-T", "-l", "root", "-o", "BatchMode=yes", "-o", "ConnectTimeout=10",
            *(word for path in keys for word in ("-o", f"IdentityFile={path}")),
            "-o", "StrictHostKeyChecking=accept-new",
            "-o", f"UserKnownHostsFile={KNOWN_HOSTS} /root/.ssh/known_hosts",
            # Use keepalives, because a node that has lost its power does not close the connection.
            "-o", "ServerAliveInterval=5", "-o", "ServerAliveCountMax=6",
            "-o", "ControlMaster=auto", "-o", "ControlPersist=60",
            # Each process has its own socket, because the connections may end with the process.
            "-o", f"ControlPath={DIRECTORY}/%C-{os.getpid()}", "--", address]


def make_key(path: str, comment: str) -> str:
    """Return a script that creates an SSH key of the first allowed type, unless it exists."""
    return " || ".join([f"[ -e {path} ]", *(
        f"ssh-keygen -q -t {' '.join(kind)} -N '' -C {comment} -f {path}" for kind in KEY_TYPES)])


def _setup_public_key(host: SiteNode) -> str:
    """Return setup's public key on a machine. The key is created if it is missing."""
    return host.run(f"umask 077; mkdir -p {DIRECTORY}\n{make_key(KEY, COMMENT)}\ncat {KEY}.pub")


def public_key(machine: Machine) -> str:
    """Return setup's public key on this machine. Raises errors.Failed."""
    return _setup_public_key(SiteNode(machine, "this machine"))


def fingerprint(machine: Machine, address: str) -> str:
    """Return the fingerprint of the recorded host key of an address, or "" if there is none."""
    output = SiteNode(machine, "this machine").query(
        f"ssh-keygen -l -F {shlex.quote(address.lower())} -f {KNOWN_HOSTS}")
    match = re.search(r"SHA256:\S+", output)
    return match[0] if match else ""


def authorize_key(machine: Machine, key: str) -> str:
    """Authorize a key for root on this machine, and return the fingerprints of the host keys.

    Raises errors.Failed unless the key comes from 'mailha setup' on another machine.
    """
    # A terminal may have broken the line.
    match = re.fullmatch(rf"(ssh-ed25519|ecdsa-sha2-nistp256)([A-Za-z0-9+/=]+){COMMENT}",
                         "".join(key.split()))
    if match is None:
        raise errors.Failed("this is not a key from 'mailha setup'",
                            remedy="copy the whole line that 'mailha setup' shows, with its quotes")
    key = f"{match[1]} {match[2]} {COMMENT}"
    authorize(machine, lambda line: line == key, [key])
    return host_fingerprints(machine)


def host_fingerprints(machine: Machine) -> str:
    """Return the fingerprints of this machine's SSH server, one on each line."""
    return SiteNode(machine, "this machine").run(
        "for key in /etc/ssh/ssh_host_*_key.pub; do ssh-keygen -lf $key; done")


def authorize_peer(guest: SiteNode, host: SiteNode) -> None:
    """Authorize the setup key of "guest" for root on "host". Raises errors.Failed.

    The administrator's own keys are not enough: they may be in an SSH agent, which a service cannot
    reach.
    """
    host.run(f"mailha setup --join {shlex.quote(_setup_public_key(guest))}")


def revocation(comment: str, key: str = "") -> str:
    """Return the `edit` command that removes root's keys with this comment, or one of them.

    The whole line must match. An earlier release may have joined its key to the administrator's.
    """
    pattern = re.escape(key) or r"[\w-]+ [A-Za-z0-9+/=]+"
    return shlex.join(["edit", AUTHORIZED_KEYS, "replace",
                       rf'(expiry-time="\d+" )?{pattern} {comment}'])


def remove_keys(hosts: Sequence[SiteNode]) -> None:
    """Remove setup's keys from both machines, in reverse order. No login is needed any more."""
    for host in hosts[::-1]:
        host.run_editor(f"{revocation(COMMENT)}\n"
                        f"rm -f {KEY} {KEY}.pub {MIRRORED} {WATCH_BEFORE}\n"
                        f"[ -d {DIRECTORY} ] && [ ! -e {DIRECTORY}/answers ] || exit 0\n"
                        f"find {DIRECTORY} -ignore_readdir_race -mindepth 1 "
                        f"! -path {TESTED_DEVICES} -delete\n"
                        f"rmdir --ignore-fail-on-non-empty {DIRECTORY}")
