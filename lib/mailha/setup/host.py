# SPDX-License-Identifier: GPL-2.0-or-later
"""Commands on either of the two machines: here directly, on the other one as root by SSH."""

from __future__ import annotations

import os
import re
import shlex
import time
from typing import Callable, Sequence

from mailha import errors
from mailha.node.commands import ENVIRONMENT, ChildFailed
from mailha.node.machine import Machine
from mailha.sync.peers import KEY_TYPES

DIRECTORY = "/var/lib/mailha/setup"
KEY = f"{DIRECTORY}/key"
"""There from the first call to the last."""
ENABLED = f"{DIRECTORY}/enabled"
"""The units that started at boot before the cluster took them over."""
MIRRORED = f"{DIRECTORY}/drbd"
"""A copy of the resource of DRBD, as soon as the disks of the machine have its metadata."""
KNOWN_HOSTS = f"{DIRECTORY}/known_hosts"
AUTHORIZED = "/root/.ssh/authorized_keys"

COMMENT = "mailha-setup"
"""At the end of the key's line in the other machine's file, by which it is taken out again."""

BEFORE = ".before-mailha"
"""The ending of what was in the place of something that is new."""

TIMEOUT = 60.0

PACKAGES = {
    "zypper": {"pacemaker-cli-utils": "pacemaker-cli", "openssh-client": "openssh-clients"},
    "dnf": {"pacemaker-cli-utils": "pacemaker-cli", "openssh-client": "openssh-clients",
            "iproute2": "iproute", "crmsh": "pcs", "drbd-utils": "drbd9x-utils"}}
"""By package manager, the packages that have another name than on Debian."""


class SetupHost:
    """One of the two machines. name: its host name. address: for SSH, "" for this machine."""

    def __init__(self, machine: Machine, name: str, address: str = "") -> None:
        self._machine = machine
        self.name = name
        self.address = address

    def run(self, script: str, *, stdin: str = "", timeout: float = TIMEOUT) -> str:
        """Return what a shell script prints; it ends at the first command that fails.

        Raises errors.Failed with the name of the machine.
        """
        argv = ["sh", "-euc", script]
        environment = None
        if self.address:
            # There it finds the same as here, whatever that machine's own settings are.
            known = [f"{name}={value}" for name, value in ENVIRONMENT.items()]
            argv = [*login(self.address), shlex.join(["env", *known, *argv])]
            environment = {**ENVIRONMENT, **{name: os.environ[name] for name in
                                             ("HOME", "SSH_AUTH_SOCK") if name in os.environ}}
        try:
            return self._machine.children.run(
                argv, timeout=timeout, stdin=stdin.encode("utf-8", "surrogateescape"),
                environment=environment).stdout.decode("utf-8", "surrogateescape").strip()
        except ChildFailed as error:
            # mount's last line only says where there may be more.
            said = [line for line in error.stderr.decode("utf-8", "replace").splitlines()
                    if line.strip() and "dmesg(1)" not in line]
            reason = said[-1].strip() if said and error.exit_code is not None else error.reason
            raise errors.Failed(f"on {self.name}: {reason}", remedy=error.remedy) from None

    def ask(self, script: str, *, timeout: float = TIMEOUT) -> str:
        """Return what a shell script prints, "" if it fails."""
        try:
            return self.run(script, timeout=timeout)
        except errors.Failed:
            return ""

    def write(self, path: str, text: str, mode: int = 0o644) -> None:
        """Write a file in one piece; the directory above it is made. Raises errors.Failed."""
        place = shlex.quote(path)
        self.run(f"umask 077; mkdir -p -m 755 {shlex.quote(os.path.dirname(path))}\n"
                 f"cat >{place}.new; chmod {mode:o} {place}.new; sync {place}.new\n"
                 f"mv {place}.new {place}", stdin=text)

    def keep(self, path: str) -> None:
        """Keep a file as it was before the first change, for the way back."""
        place = shlex.quote(path)
        self.run(f"[ -e {place}{BEFORE} ] || [ ! -e {place} ] || cp -a {place} {place}{BEFORE}")


def how_to_install(host: SetupHost, *packages: str) -> str:
    """Return the remedy for missing packages. packages: as Debian calls them."""
    tool = next((each for each in ("apt", *PACKAGES) if host.ask(f"command -v {each}")), "apt")
    names = [PACKAGES.get(tool, {}).get(each, each) for each in packages]
    return f"on {host.name}: {tool} install {' '.join(names)}"


def in_time(seconds: float, look: Callable[[], object]) -> bool:
    """Wait until something is so; tell whether it is within some seconds."""
    deadline = time.monotonic() + seconds
    while not look():
        if time.monotonic() > deadline:
            return False
        time.sleep(1)
    return True


def login(address: str) -> list[str]:
    """Return the command that logs in as root, with our own key or one of the administrator's."""
    # Where one key is named, ssh does not think of the usual ones any more.
    usual = [path for name in ("id_ed25519", "id_ecdsa", "id_rsa")
             for path in [os.path.expanduser(f"~/.ssh/{name}")] if os.path.exists(path)]
    return ["ssh", "-T", "-l", "root", "-o", "BatchMode=yes", "-o", "ConnectTimeout=10",
            *(word for path in [KEY, *usual] for word in ("-o", f"IdentityFile={path}")),
            "-o", "StrictHostKeyChecking=accept-new",
            "-o", f"UserKnownHostsFile={KNOWN_HOSTS} /root/.ssh/known_hosts",
            "-o", "ControlMaster=auto", "-o", "ControlPersist=60",
            # Of each process its own: with this one its connections may end.
            "-o", f"ControlPath={DIRECTORY}/%C-{os.getpid()}", "--", address]


def make_key(path: str, comment: str) -> str:
    """Return a script that makes a key of SSH unless it is there, of the first kind allowed."""
    return " || ".join([f"[ -e {path} ]", *(
        f"ssh-keygen -q -t {' '.join(kind)} -N '' -C {comment} -f {path}" for kind in KEY_TYPES)])


def _key_of(host: SetupHost) -> str:
    """Return the public key with which a machine logs in at the other one; made when missing."""
    return host.run(f"umask 077; mkdir -p {DIRECTORY}\n{make_key(KEY, COMMENT)}\ncat {KEY}.pub")


def public_key(machine: Machine) -> str:
    """Return that key of this machine. Raises errors.Failed."""
    return _key_of(SetupHost(machine, "this machine"))


def fingerprint(machine: Machine, address: str) -> str:
    """Return the fingerprint of the host key that a machine has shown, "" if none was seen."""
    said = SetupHost(machine, "this machine").ask(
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
    here = SetupHost(machine, "this machine")
    here.run(f"umask 077; mkdir -p /root/.ssh; touch {AUTHORIZED}\n"
             f"grep -qxF {shlex.quote(key)} {AUTHORIZED} || printf '%s\\n' {shlex.quote(key)} "
             f">>{AUTHORIZED}")
    return here.run("for key in /etc/ssh/ssh_host_*_key.pub; do ssh-keygen -lf $key; done")


def introduce(guest: SetupHost, host: SetupHost) -> None:
    """Let a machine log in at the other one by a key of its own. Raises errors.Failed.

    The administrator's keys may be in an agent, which a service does not reach.
    """
    host.run(f"mailha setup --join {shlex.quote(_key_of(guest))}")


def leave(hosts: Sequence[SetupHost]) -> None:
    """Forget the keys on both machines, this one first: from now on nobody needs to log in."""
    for host in hosts[::-1]:
        host.run(f"[ ! -e {AUTHORIZED} ] || sed -i '/ {COMMENT}$/d' {AUTHORIZED}\n"
                 f"rm -f {KEY} {KEY}.pub {ENABLED} {MIRRORED}\n"
                 f"[ -e {DIRECTORY}/answers ] || rm -rf {DIRECTORY}")
