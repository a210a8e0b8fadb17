# SPDX-License-Identifier: GPL-2.0-or-later
"""fence_libvirt: control a virtual machine's power with virsh on its KVM host, over SSH.

fence_virsh treats every unknown reply as "off" and then sends no command. The reply is unknown to
it if virsh is localized, or if the virtual machine is shutting down or suspended and might still
write to its disks. This agent always sends the command, runs virsh in the C locale, and accepts
only the state "shut off" as off.

A virtual machine whose memory the host has saved (virsh managedsave) is also reported as "shut
off", but it would resume with its disks still mounted. So it counts as on until its saved state is
removed.
"""

from __future__ import annotations

import re
import shlex
import subprocess
from typing import Iterator, Union

from mailha.agent.values import Boolean, Invalid, Path, Port
from mailha.fencing import ssh, values
from mailha.fencing.declaration import FenceAgent, FenceOption, FenceSettings, ignored_option
from mailha.fencing.failures import (BadResponse, FencingFailed, InvalidOption, NoResponse,
                                     PowerCommandRefused, PrivilegeTooLow)

OFF = "shut off"
ON = ("running", "idle", "paused", "in shutdown", "crashed", "pmsuspended", "no state")
"""The states that "virsh dominfo" reports. In every ON state, the virtual machine might write to
its disks, now or later."""

_INFO = re.compile(rf"\bState: (?P<state>{'|'.join((OFF, *ON))}) "
                   r".*\bManaged save: (?P<saved>\w+)")
_ALREADY_DONE = re.compile("domain is not running|domain is already (?:active|running)",
                           re.IGNORECASE)
_PRIVILEGE = re.compile("authentication (?:failed|unavailable)|access denied|permission denied",
                        re.IGNORECASE)

SSH_FAILED = 255


def _reject_missing_as_off(text: str) -> bool:
    if Boolean().parse(text):
        raise Invalid("a virtual machine that is missing on this host may be running on another")
    return False


OPTIONS = (
    FenceOption("ip", "string", "IP address or host name of the KVM host", flag="a",
                obsoletes=("ipaddr",), check=values.parse_address),
    FenceOption("ipport", "integer", "SSH port of the KVM host", flag="u", default="22",
                check=Port().parse, metavar="port"),
    FenceOption("username", "string", "User who may power off virtual machines", flag="l",
                obsoletes=("login",), default="root", check=ssh.parse_user_name, metavar="name"),
    FenceOption("plug", "string", "Name or UUID of the virtual machine (see 'virsh list --all')",
                flag="n", obsoletes=("port",), check=values.parse_line, metavar="name"),
    FenceOption("identity_file", "string", "Private key to log in with", flag="k",
                check=Path().parse, metavar="path"),
    FenceOption("known_hosts_file", "string", "File with the host keys of the KVM hosts",
                default="/etc/ssh/ssh_known_hosts", check=Path().parse, metavar="path"),
    FenceOption("host_key_checking", "select", "yes: the host key must be in known_hosts_file; "
                "accept-new: the first key seen for an address is accepted and added to that file",
                default="yes", choices=("yes", ssh.ACCEPT_NEW), check=ssh.host_key_checking),
    FenceOption("use_sudo", "boolean", "Run virsh with sudo, without a password",
                obsoletes=("sudo",)),
    FenceOption("sudo_path", "string", "Path of sudo on the KVM host", default="/usr/bin/sudo",
                check=Path().parse, metavar="path"),
    FenceOption("missing_as_off", "boolean", "Must be 0, because a missing virtual machine may be "
                "running on another host", check=_reject_missing_as_off),
    FenceOption("ssh", "boolean", "Use SSH (always enabled; 0 is rejected)", flag="x",
                obsoletes=("secure",), default="1", check=ssh.reject_telnet),
    FenceOption("ssh_options", "string", "ssh options to enable algorithms that old hosts need",
                check=ssh.parse_ssh_options, metavar="options"),
    FenceOption("ssh_path", "string", "Path of the OpenSSH client", default="/usr/bin/ssh",
                check=Path().parse, metavar="path"),
    FenceOption("inet4_only", "boolean", "Use IPv4 only", flag="4"),
    FenceOption("inet6_only", "boolean", "Use IPv6 only", flag="6"),
    ignored_option("command_prompt", "string", "the agent does not wait for a prompt", flag="c",
                   obsoletes=("cmd_prompt",), metavar="prompt", empty=True),
    ignored_option("separator", "string", "there is no list of plugs", flag="C", default=",",
                   metavar="char", empty=True),
)
"""The options that are specific to this agent or differ from the common ones."""


def check(settings: FenceSettings) -> Iterator[Union[str, FencingFailed]]:
    """Yield the problems that make every action fail on this node."""
    if not settings["identity_file"]:
        yield InvalidOption("identity_file is not set",
                            remedy="set it to a private key whose public key the KVM host accepts")
        return
    yield from ssh.findings(settings)


class Libvirt:
    """Controls one virtual machine; see mailha.fencing.declaration.PowerSession.

    Each command uses a separate login. That is safe, because the power state is kept by libvirt and
    does not depend on the session.
    """

    def __init__(self, settings: FenceSettings) -> None:
        """Log in and check that virsh responds. Raises FencingFailed."""
        self._settings = settings
        self._address = settings.address()
        self._guest = settings["plug"] or settings.nodename
        self.is_on()

    def poll_power(self) -> bool | None:
        """Return None, because reading the state would delay the power command too much."""
        return None

    def is_on(self) -> bool:
        """Return True if the virtual machine might write to its disks, now or later.

        Pacemaker's monitor does not specify a virtual machine. In that case it is enough that
        libvirt responds.

        Raises FencingFailed.
        """
        code, output = self._virsh("dominfo" if self._guest else "uri")
        if code == 0 and not self._guest:
            return True
        info = _INFO.search(output)
        if code == 0 and info:
            return (info["state"], info["saved"]) != (OFF, "no")
        self._raise_if_denied(output)
        raise BadResponse(f"{self._address} does not report the state of the virtual machine "
                          f"{self._guest}: {ssh.quoted(output)}",
                          transient="failed to get domain" not in output,
                          remedy="run 'virsh list --all' on that host: the virtual machine may be "
                                 "running on another host")

    def set_power(self, on: bool) -> None:
        """Start the virtual machine, or power it off immediately. Raises FencingFailed."""
        if not self._guest:
            raise InvalidOption("option plug: not set, expected the name of the virtual machine")
        code, output = self._virsh("start --force-boot") if on \
            else self._virsh("managedsave-remove", "destroy")
        if code and _ALREADY_DONE.search(output):
            raise PowerCommandRefused(f"{self._address} refused the command: {ssh.quoted(output)}",
                                      maybe_done=True)
        if code:
            self._raise_if_denied(output)
            raise BadResponse(f"{self._address} refused the command: {ssh.quoted(output)}")

    def close(self) -> None:
        """Do nothing: there is no session."""

    def _raise_if_denied(self, output: str) -> None:
        """Raise PrivilegeTooLow if the output reports that access was denied."""
        if _PRIVILEGE.search(output):
            raise PrivilegeTooLow(f"{self._address} does not allow {self._settings['username']} to "
                                  f"use libvirt: {ssh.quoted(output)}",
                                  remedy="use root, or add the user to the libvirt group")

    def _virsh(self, *commands: str) -> tuple[int, str]:
        """Run virsh commands. Return the exit code of the last one, and all output on one line.

        Raises FencingFailed.
        """
        deadline = self._settings.deadline
        virsh = "virsh"
        if self._settings["use_sudo"]:
            virsh = f"{shlex.quote(self._settings['sudo_path'])} -n virsh"
        guest = f" -- {shlex.quote(self._guest)}" if self._guest else ""
        remote_command = "; ".join(f"LC_ALL=C {virsh} --connect qemu:///system {command}{guest}"
                                   for command in commands)
        try:
            result = subprocess.run(
                [*ssh.command(self._settings, deadline.contact_time_left()
                              or deadline.time_left()), remote_command],
                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                env=ssh.ENVIRONMENT, timeout=deadline.time_left())
        except subprocess.TimeoutExpired:
            raise NoResponse(f"{self._address} stopped responding during 'virsh {commands[-1]}'",
                             remedy="if this persists, restart libvirtd on that host") from None
        except OSError:
            raise ssh.missing_client_error(self._settings["ssh_path"]) from None
        stderr = ssh.terminal_text(result.stderr)
        if result.returncode == SSH_FAILED:
            raise ssh.login_error(stderr, self._settings)
        # stderr also contains ssh's login messages, so pick out the errors of virsh.
        errors = [line for line in stderr.splitlines() if line.startswith("error:")]
        output = ssh.terminal_text(result.stdout) if not result.returncode \
            else " ".join(errors) or ssh.last_message(stderr)
        return result.returncode, " ".join(output.split())


AGENT = FenceAgent(
    "fence_libvirt",
    short="Fence agent for KVM virtual machines that verifies the power-off",
    long="""
fence_libvirt powers off a virtual machine through its KVM host. It logs in over SSH with a key and
runs virsh managedsave-remove, destroy, start --force-boot and dominfo. off and reboot succeed only
after virsh has reported "shut off" and "Managed save: no" twice, half a second apart. So a saved
virtual machine loses its saved state and never resumes with its disks mounted. The command is sent
regardless of the previous state, and is repeated while the virtual machine stays on. Within 25
seconds, even under Pacemaker, either the virtual machine is off or the agent reports the reason in
one line. ip must be the host on which the virtual machine is running, because after a migration the
previous host keeps reporting it as off. If the host itself is dead, the agent cannot confirm the
power-off. Set node to the name of the cluster node that runs in this virtual machine; the agent
then refuses to act on any other node.
""",
    vendor_url="https://libvirt.org/",
    options=OPTIONS, connect=Libvirt, check=check, selects_by_plug=True)
