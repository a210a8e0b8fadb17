# SPDX-License-Identifier: GPL-2.0-or-later
"""Commands on either node of the pair: here directly, on the other one as root by SSH."""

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
from mailha.node.commands import ENVIRONMENT, ChildFailed
from mailha.node.machine import Machine
from mailha.sync.peers import KEY_TYPES

DIRECTORY = "/var/lib/mailha/setup"
KEY = f"{DIRECTORY}/key"
"""There from the first call to the last."""
MIRRORED = f"{DIRECTORY}/drbd"
"""A copy of the resource of DRBD, as soon as the disks of the machine have its metadata."""
WATCH_BEFORE = f"{DIRECTORY}/watch.conf"
"""The settings of the timer as they were before this setup wrote them; empty for none."""
KNOWN_HOSTS = f"{DIRECTORY}/known_hosts"
AUTHORIZED = "/root/.ssh/authorized_keys"

COMMENT = "mailha-setup"
"""At the end of the key's line in the other machine's file, by which it is taken out again."""

BEFORE = ".before-mailha"
"""The ending of what was in the place of something that is new."""

TIMEOUT = 60.0

SSH_FAILED = 255
"""The exit code of ssh itself."""

LOG = logging.getLogger("mailha")
"""Gets every command; --debug shows them."""

T = TypeVar("T")
Function = TypeVar("Function", bound=Callable[..., Any])

PACKAGES = {
    "zypper": {"pacemaker-cli-utils": "pacemaker-cli", "openssh-client": "openssh-clients",
               "iputils-ping": "iputils"},
    "dnf": {"pacemaker-cli-utils": "pacemaker-cli", "openssh-client": "openssh-clients",
            "iproute2": "iproute", "crmsh": "pcs", "drbd-utils": "drbd9x-utils",
            "iputils-ping": "iputils"}}
"""By package manager, the packages that have another name than on Debian."""


class Unreachable(errors.Failed):
    """A node did not answer. That says nothing about its state, and is never taken for "no"."""


class CommandFailed(errors.Failed):
    """A node ran a command, and the command failed."""


class SiteNode:
    """One of the two nodes. name: its host name. address: for SSH, "" for this machine."""

    def __init__(self, machine: Machine, name: str, address: str = "") -> None:
        self._machine = machine
        self.name = name
        self.address = address

    def run(self, script: str, *, stdin: str = "", timeout: float = TIMEOUT) -> str:
        """Return what a shell script prints; it ends at the first command that fails.

        Secrets belong into stdin, which --debug does not show. Raises CommandFailed, and
        Unreachable if SSH fails or the time runs out.
        """
        LOG.debug("%s: %s", self.name, script)
        argv = ["sh", "-euc", script]
        environment = None
        if self.address:
            # The script gets the same environment on both nodes, whatever their profiles set.
            known = [f"{name}={value}" for name, value in ENVIRONMENT.items()]
            argv = [*login(self.address), shlex.join(["env", *known, *argv])]
            environment = {**ENVIRONMENT, **{name: os.environ[name] for name in
                                             ("HOME", "SSH_AUTH_SOCK") if name in os.environ}}
        try:
            return self._machine.children.run(
                argv, timeout=timeout, stdin=stdin.encode("utf-8", "surrogateescape"),
                environment=environment).stdout.decode("utf-8", "surrogateescape").strip()
        except ChildFailed as error:
            stderr = error.stderr.decode("utf-8", "replace")
            LOG.debug("%s: exit code %s: %s", self.name, error.exit_code, stderr.strip())
            # mount's last line only says where there may be more.
            lines = [line.strip() for line in stderr.splitlines()
                     if line.strip() and "dmesg(1)" not in line]
            reason = lines[-1].removeprefix("mailha: ") if lines and error.exit_code is not None \
                else error.reason
            if error.exit_code is None or self.address and error.exit_code == SSH_FAILED:
                raise Unreachable(f"{self.name} does not answer: {reason}",
                                  remedy=error.remedy) from None
            raise CommandFailed(f"on {self.name}: {reason}", remedy=error.remedy) from None

    def ask(self, script: str, *, timeout: float = TIMEOUT) -> str:
        """Return what a shell script prints, "" if the script fails. Raises Unreachable."""
        try:
            return self.run(script, timeout=timeout)
        except CommandFailed:
            return ""

    def test(self, script: str, *, timeout: float = TIMEOUT) -> bool:
        """Return whether a shell script succeeds. Raises Unreachable."""
        try:
            self.run(script, timeout=timeout)
        except CommandFailed:
            return False
        return True

    def exists(self, path: str) -> bool:
        """Return whether there is a file or directory. Raises Unreachable."""
        return self.test(f"[ -e {shlex.quote(path)} ]")

    def call(self, function: Callable[..., T], *, timeout: float = TIMEOUT, **arguments: Any) -> T:
        """Return the result of function(machine, **arguments) on this node.

        The function must be marked with @remote. Arguments and result travel as JSON.
        """
        name = f"{function.__module__}:{function.__name__}"
        LOG.debug("%s: %s()", self.name, name)
        result: T = json.loads(self.run("mailha setup --answer", timeout=timeout, stdin=json.dumps(
            {"function": name, "arguments": arguments})))
        return result

    def write(self, path: str, text: str, mode: int = 0o644) -> None:
        """Write a file atomically; its directory is created. Raises errors.Failed."""
        place, directory = shlex.quote(path), shlex.quote(os.path.dirname(path))
        self.run(f"umask 022; mkdir -p {directory}; umask 077\n"
                 f"cat >{place}.new; chmod {mode:o} {place}.new; sync {place}.new\n"
                 f"mv {place}.new {place}; sync {directory}", stdin=text)

    def keep(self, path: str) -> None:
        """Keep a file as it was before the first change, for the way back."""
        place = shlex.quote(path)
        self.run(f"[ -e {place}{BEFORE} ] || [ ! -e {place} ] || cp -a {place} {place}{BEFORE}")


_REMOTE: set[Callable[..., Any]] = set()


def remote(function: Function) -> Function:
    """Mark a function that SiteNode.call() may run. Its first parameter is the Machine."""
    _REMOTE.add(function)
    return function


def answer(machine: Machine, request: str) -> str:
    """Run the function that a request of SiteNode.call() names. Raises errors.MailhaError."""
    try:
        members = json.loads(request)
        module, _, name = members["function"].partition(":")
        function = getattr(importlib.import_module(module), name) \
            if module.startswith("mailha.") else None
        arguments = dict(members["arguments"])
    except (ValueError, KeyError, TypeError, AttributeError, ImportError):
        function = None
    if function not in _REMOTE or function is None:
        raise errors.Failed("this is no request of 'mailha setup'",
                            remedy="install the same release of mailha on both machines")
    return json.dumps(function(machine, **arguments))


def local(machine: Machine) -> SiteNode:
    """Return this machine as a node."""
    return SiteNode(machine, os.uname().nodename.partition(".")[0])


def rsync(source: SiteNode, target: SiteNode, options: Sequence[str], path: str, place: str, *,
          stdin: str = "", timeout: float = TIMEOUT) -> None:
    """Copy a path from one node to a place on the other one, and sync it there."""
    here, away = (target, source) if source.address else (source, target)
    host = f"[{away.address}]:" if ":" in away.address else f"{away.address}:"
    ends = [host + path, place] if source is away else [path, host + place]
    shell = shlex.join(login(away.address)[:-2])
    # 24: files have vanished meanwhile. The first line of rsync's errors has the cause.
    here.run(f"said=$({shlex.join(['rsync', '-e', shell, *options, '--', *ends])} 2>&1) "
             '|| [ $? = 24 ] || { echo "$said" | head -n 1 >&2; exit 1; }',
             stdin=stdin, timeout=timeout)
    target.run("sync", timeout=timeout)


def how_to_install(host: SiteNode, *packages: str) -> str:
    """Return the remedy for missing packages. packages: as Debian calls them."""
    tool = next((each for each in ("apt", *PACKAGES) if host.ask(f"command -v {each}")), "apt")
    names = [PACKAGES.get(tool, {}).get(each, each) for each in packages]
    return f"on {host.name}: {tool} install {' '.join(names)}"


def in_time(seconds: float, condition: Callable[[], object]) -> bool:
    """Wait until a condition holds; return whether it does within some seconds."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(1)
    return True


def task_key() -> str:
    """Return the path of the key that this process may have: see mailha.site.access."""
    return f"/run/mailha/task/key-{os.getpid()}"


def login(address: str) -> list[str]:
    """Return the command that logs in as root, with our own key or one of the administrator's."""
    # Where one key is named, ssh does not think of the usual ones any more.
    usual = [path for name in ("id_ed25519", "id_ecdsa", "id_rsa")
             for path in [os.path.expanduser(f"~/.ssh/{name}")] if os.path.exists(path)]
    keys = [*filter(os.path.exists, [task_key()]), KEY, *usual]
    return ["ssh", "-T", "-l", "root", "-o", "BatchMode=yes", "-o", "ConnectTimeout=10",
            *(word for path in keys for word in ("-o", f"IdentityFile={path}")),
            "-o", "StrictHostKeyChecking=accept-new",
            "-o", f"UserKnownHostsFile={KNOWN_HOSTS} /root/.ssh/known_hosts",
            # A node that has lost its power does not close the connection.
            "-o", "ServerAliveInterval=5", "-o", "ServerAliveCountMax=6",
            "-o", "ControlMaster=auto", "-o", "ControlPersist=60",
            # Of each process its own: with this one its connections may end.
            "-o", f"ControlPath={DIRECTORY}/%C-{os.getpid()}", "--", address]


def make_key(path: str, comment: str) -> str:
    """Return a script that makes a key of SSH unless it is there, of the first kind allowed."""
    return " || ".join([f"[ -e {path} ]", *(
        f"ssh-keygen -q -t {' '.join(kind)} -N '' -C {comment} -f {path}" for kind in KEY_TYPES)])


def _key_of(host: SiteNode) -> str:
    """Return the public key with which a machine logs in at the other one; made when missing."""
    return host.run(f"umask 077; mkdir -p {DIRECTORY}\n{make_key(KEY, COMMENT)}\ncat {KEY}.pub")


def public_key(machine: Machine) -> str:
    """Return that key of this machine. Raises errors.Failed."""
    return _key_of(SiteNode(machine, "this machine"))


def fingerprint(machine: Machine, address: str) -> str:
    """Return the fingerprint of the host key that a machine has shown, "" if none was seen."""
    said = SiteNode(machine, "this machine").ask(
        f"ssh-keygen -l -F {shlex.quote(address.lower())} -f {KNOWN_HOSTS}")
    found = re.search(r"SHA256:\S+", said)
    return found[0] if found else ""


def admit(machine: Machine, key: str) -> str:
    """Let the holder of a key log in here as root; return the fingerprints of our host keys.

    Raises errors.Failed for what is no key of another machine's setup.
    """
    # A terminal may have broken the line.
    found = re.fullmatch(rf"(ssh-ed25519|ecdsa-sha2-nistp256)([A-Za-z0-9+/=]+){COMMENT}",
                         "".join(key.split()))
    if found is None:
        raise errors.Failed("this is not the key of a setup",
                            remedy="copy the whole line that 'mailha setup' shows, with its quotes")
    key = f"{found[1]} {found[2]} {COMMENT}"
    here = SiteNode(machine, "this machine")
    here.run(f"umask 077; mkdir -p /root/.ssh; touch {AUTHORIZED}\n"
             f"grep -qxF {shlex.quote(key)} {AUTHORIZED} || printf '%s\\n' {shlex.quote(key)} "
             f">>{AUTHORIZED}")
    return host_fingerprints(machine)


def host_fingerprints(machine: Machine) -> str:
    """Return the fingerprints of this machine's SSH server, one on each line."""
    return SiteNode(machine, "this machine").run(
        "for key in /etc/ssh/ssh_host_*_key.pub; do ssh-keygen -lf $key; done")


def introduce(guest: SiteNode, host: SiteNode) -> None:
    """Let a machine log in at the other one by a key of its own. Raises errors.Failed.

    The administrator's keys may be in an agent, which a service does not reach.
    """
    host.run(f"mailha setup --join {shlex.quote(_key_of(guest))}")


def leave(hosts: Sequence[SiteNode]) -> None:
    """Forget the keys on both machines, this one first: from now on nobody needs to log in."""
    for host in hosts[::-1]:
        host.run(f"[ ! -e {AUTHORIZED} ] || sed -i '/ {COMMENT}$/d' {AUTHORIZED}\n"
                 f"rm -f {KEY} {KEY}.pub {MIRRORED} {WATCH_BEFORE}\n"
                 f"[ -e {DIRECTORY}/answers ] || rm -rf {DIRECTORY}")
