# SPDX-License-Identifier: GPL-2.0-or-later
"""fence_libvirt: a virtual machine's power by virsh on its KVM host, over SSH.

fence_virsh takes every answer that it does not know for "off", and then gives no order: that of a
virsh that speaks German, and that of a virtual machine which is shutting down or sleeps, and so may
still write. Here the order is always given, virsh speaks English, and one answer means off.

A virtual machine that its host has saved is "shut off", too, and would resume with its disks still
mounted. So it counts as on until its saved memory is removed.
"""

from __future__ import annotations

import re
import shlex
import subprocess
from typing import Iterator, Union

from mailha.agent.values import Boolean, Invalid, Path, Port
from mailha.fencing import ssh, values
from mailha.fencing.declaration import FenceAgent, FenceOption, FenceSettings, without_effect
from mailha.fencing.failures import (BadAnswer, FencingFailed, NoAnswer, OrderRefused,
                                     PrivilegeTooLow, WrongInput)

OFF = "shut off"
ON = ("running", "idle", "paused", "in shutdown", "crashed", "pmsuspended", "no state")
"""The states in "virsh dominfo". Of the second kind some cannot write now, and all may again."""

_INFO = re.compile(rf"\bState: (?P<state>{'|'.join((OFF, *ON))}) "
                   r".*\bManaged save: (?P<saved>\w+)")
_SO_ALREADY = re.compile("domain is not running|domain is already (?:active|running)",
                         re.IGNORECASE)
_PRIVILEGE = re.compile("authentication (?:failed|unavailable)|access denied|permission denied",
                        re.IGNORECASE)

SSH_FAILED = 255


def _never_missing(text: str) -> bool:
    if Boolean().parse(text):
        raise Invalid("a virtual machine that is not on this host may run on another one")
    return False


OPTIONS = (
    FenceOption("ip", "string", "IP address or host name of the KVM host", letter="a",
                obsoletes=("ipaddr",), check=values.address),
    FenceOption("ipport", "integer", "TCP port of the host's SSH", letter="u", default="22",
                check=Port().parse, shown="port"),
    FenceOption("username", "string", "User who may switch virtual machines off", letter="l",
                obsoletes=("login",), default="root", check=ssh.user_name, shown="name"),
    FenceOption("plug", "string", "Name or UUID of the virtual machine, as 'virsh list --all' has "
                "it", letter="n", obsoletes=("port",), check=values.line, shown="name"),
    FenceOption("identity_file", "string", "Private key to log in with", letter="k",
                check=Path().parse, shown="path"),
    FenceOption("known_hosts_file", "string", "File with the host keys of the KVM hosts",
                default="/etc/ssh/ssh_known_hosts", check=Path().parse, shown="path"),
    FenceOption("host_key_checking", "select", "yes: the host key must be in known_hosts_file; "
                "accept-new: the first key that an address has is taken and remembered there",
                default="yes", choices=("yes", ssh.ACCEPT_NEW), check=ssh.host_key_checking),
    FenceOption("use_sudo", "boolean", "Call virsh by sudo, without a password",
                obsoletes=("sudo",)),
    FenceOption("sudo_path", "string", "Where sudo is on the host", default="/usr/bin/sudo",
                check=Path().parse, shown="path"),
    FenceOption("missing_as_off", "boolean", "0; 1 is refused, because a virtual machine that is "
                "missing may run on another host", check=_never_missing),
    FenceOption("ssh", "boolean", "SSH, which is always used; 0 is refused", letter="x",
                obsoletes=("secure",), default="1", check=ssh.never_telnet),
    FenceOption("ssh_options", "string", "Options of ssh for the encryption of old hosts",
                check=ssh.given_options, shown="options"),
    FenceOption("ssh_path", "string", "OpenSSH's client", default="/usr/bin/ssh",
                check=Path().parse, shown="path"),
    FenceOption("inet4_only", "boolean", "Use IPv4 only", letter="4"),
    FenceOption("inet6_only", "boolean", "Use IPv6 only", letter="6"),
    without_effect("command_prompt", "string", "no prompt is waited for", letter="c",
                   obsoletes=("cmd_prompt",), shown="prompt", empty=True),
    without_effect("separator", "string", "there is no list of plugs", letter="C", default=",",
                   shown="char", empty=True),
)
"""What other fence agents do not have, or have with another default."""


def check(settings: FenceSettings) -> Iterator[Union[str, FencingFailed]]:
    """Yield what keeps every action from working on this node."""
    if not settings["identity_file"]:
        yield WrongInput("there is no identity_file to log in with",
                         remedy="set it to a private key whose public half the host knows")
        return
    yield from ssh.findings(settings)


class Libvirt:
    """Commands for one virtual machine; see mailha.fencing.declaration.PowerSession.

    Each is a login of its own: libvirt remembers the state, and not the session.
    """

    def __init__(self, settings: FenceSettings) -> None:
        """Log in and see that virsh answers. Raises FencingFailed."""
        self._settings = settings
        self._where = settings.address()
        self._guest = settings["plug"] or settings.nodename
        self.is_on()

    def glance(self) -> bool | None:
        """Return nothing: a reading takes too long to come before the order."""
        return None

    def is_on(self) -> bool:
        """Return whether the virtual machine may write, now or later. Raises FencingFailed.

        Pacemaker's monitor names none: then it is enough that libvirt answers.
        """
        code, said = self._virsh("dominfo" if self._guest else "uri")
        if code == 0 and not self._guest:
            return True
        info = _INFO.search(said)
        if code == 0 and info:
            return (info["state"], info["saved"]) != (OFF, "no")
        self._raise_known(said)
        raise BadAnswer(f"{self._where} does not say the state of the virtual machine "
                        f"{self._guest}: {ssh.quoted(said)}",
                        transient="failed to get domain" not in said,
                        remedy="see 'virsh list --all' there: it may run on another host")

    def order(self, on: bool) -> None:
        """Start the virtual machine, or end it at once. Raises FencingFailed."""
        if not self._guest:
            raise WrongInput("option plug: it is not set, where the name of the virtual machine is "
                             "expected")
        code, said = self._virsh("start --force-boot") if on \
            else self._virsh("managedsave-remove", "destroy")
        if code and _SO_ALREADY.search(said):
            raise OrderRefused(f"{self._where} refuses the order: {ssh.quoted(said)}", look=True)
        if code:
            self._raise_known(said)
            raise BadAnswer(f"{self._where} refuses the order: {ssh.quoted(said)}")

    def close(self) -> None:
        """Do nothing: there is no session."""

    def _raise_known(self, said: str) -> None:
        """Raise the failure that an answer is known to mean."""
        if _PRIVILEGE.search(said):
            raise PrivilegeTooLow(f"{self._where} does not let {self._settings['username']} use "
                                  f"libvirt: {ssh.quoted(said)}",
                                  remedy="use root, or put the user into the group libvirt")

    def _virsh(self, *commands: str) -> tuple[int, str]:
        """Return the exit code of the last command, and what all say on one line.

        Raises FencingFailed.
        """
        deadline = self._settings.deadline
        virsh = "virsh"
        if self._settings["use_sudo"]:
            virsh = f"{shlex.quote(self._settings['sudo_path'])} -n virsh"
        guest = f" -- {shlex.quote(self._guest)}" if self._guest else ""
        remote = "; ".join(f"LC_ALL=C {virsh} --connect qemu:///system {command}{guest}"
                           for command in commands)
        try:
            done = subprocess.run(
                [*ssh.command(self._settings, deadline.contact() or deadline.left()), remote],
                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                env=ssh.ENVIRONMENT, timeout=deadline.left())
        except subprocess.TimeoutExpired:
            raise NoAnswer(f"{self._where} began to talk and then gave no answer to 'virsh "
                           f"{commands[-1]}'", remedy="restart libvirtd there, if it goes on"
                           ) from None
        except OSError:
            raise ssh.missing_client(self._settings["ssh_path"]) from None
        said = ssh.shown(done.stderr)
        if done.returncode == SSH_FAILED:
            raise ssh.why_no_login(said, self._settings)
        # ssh says how it has logged in, too.
        errors = [line for line in said.splitlines() if line.startswith("error:")]
        return done.returncode, " ".join((ssh.shown(done.stdout) if not done.returncode
                                          else " ".join(errors) or ssh.last_words(said)).split())


AGENT = FenceAgent(
    "fence_libvirt",
    short="Fence agent for virtual machines of KVM that reads them as off before it says so",
    long="""
fence_libvirt switches a virtual machine off by its KVM host: it logs in over SSH with a key and
executes virsh managedsave-remove, destroy, start --force-boot and dominfo. off and reboot succeed
only when virsh has said "shut off" and "Managed save: no" twice, half a second apart. So a saved
virtual machine loses its memory, and never resumes with its disks mounted. The order is given
whatever was said before, and repeated while the virtual machine stays on. Within 25 seconds, under
Pacemaker too, it is off, or one line says why not. ip is the host on which the virtual machine
runs, and must never be another one: a host that it has left goes on saying that it is off. When the
host itself is dead, nobody can say that the virtual machine is off. Set node to the name of the
cluster node that the virtual machine is; the agent then acts on no other node.
""",
    vendor_url="https://libvirt.org/",
    options=OPTIONS, connect=Libvirt, check=check)
