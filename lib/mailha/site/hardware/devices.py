# SPDX-License-Identifier: GPL-2.0-or-later
"""A fencing device that setup is about to configure, and the metadata of its fence agent."""

from __future__ import annotations

import base64
import os
import re
import shlex
from dataclasses import dataclass
from typing import NamedTuple, Sequence
from xml.etree import ElementTree

from mailha.cluster.fence_agents import KEY, PLUG, SetupOffer
from mailha.common import errors
from mailha.pair.keys import create_key
from mailha.pair.node import CommandFailed, Node, ProgramResult, shell

KEY_COMMENT = "mailha-fencing"

BMC_PASSWORD = "/etc/mailha/bmc-password"
"""The script that prints the password of the BMCs. It keeps the password out of the CIB."""

PASSWORD = "/etc/mailha/fencing-password"
"""The same for any other kind of fencing device."""

TIMEOUT = 90.0
"""Timeout for one fence agent action, in seconds."""

RUN_AGENTS = """while [ $# -gt 0 ]; do
    messages=$(printf %s "$2" | "$1" 2>&1 >/dev/null) || {
        echo $?; printf %s "$messages" >&2; exit 1
    }
    shift 2
done
"""
"""Runs fence agents in turn, each with its input. Prints the exit code of the first that fails.

Until then it prints nothing, because the machine that reads the output may have been powered off.
"""

_STATUS_OFF = "2"

_LOG_PREFIX = re.compile(r"^([0-9]*-[-0-9]* [0-9:,]* )?(ERROR: )?")

_SECRET = re.compile(
    r"(?!.*_(file|path)$)(?!tlskey$).*(passw|secret|token|community|key$|_kg$)", re.IGNORECASE
)
"""Matches the parameters that hold a secret, but not those that name a file with a secret."""

_COMMONLY_NEEDED = (
    "username",
    "auth_url",
    "cloud",
    "project",
    "project_name",
    "region",
    "zone",
    "resourceGroup",
    "subscriptionId",
    "tenantId",
    "namespace",
    "kubeconfig",
    "serviceaccount",
    "credentials_file",
    "lanplus",
)
"""Parameters that agents declare as optional but that most sites need."""

_SET_BY_PACEMAKER = ("action", "nodename", *PLUG)

_ENCRYPTION_PARAMETERS = (("ssl_secure", "1"), ("ssh", "1"))
"""Without these parameters some agents send the password in clear text."""


class ReportsOff(errors.Failed):
    """A device reports a running machine as off, so it belongs to another machine."""


@dataclass(frozen=True)
class FencingDevice:
    """A device that powers off one machine, or one of its power supplies.

    agent: the fence agent, such as "fence_pve".
    parameters: the agent's parameters.
    plug: the device's name for the machine, or "" if it controls only one.
    """

    agent: str
    node: str
    parameters: dict[str, str]
    plug: str = ""

    @property
    def place(self) -> str:
        """The address and plug, which distinguish this device from that of another machine."""
        parts = (self.parameters.get("ip", ""), self.parameters.get("systems_uri", ""), self.plug)
        return " ".join(part for part in parts if part)

    @property
    def program(self) -> str:
        """The path of the fence agent."""
        return f"/usr/sbin/{self.agent}"

    def request(self, action: str) -> str:
        """Return the agent's input for an action, as Pacemaker writes it.

        No parameter is a secret: the agent gets the password from a script.
        """
        parameters = dict(self.parameters)
        if self.plug:
            parameters[PLUG[0]] = self.plug
        parameters.update(nodename=self.node, action=action)
        return "".join(f"{name}={value}\n" for name, value in parameters.items())


def _run_agents(peer: Node, devices: Sequence[FencingDevice], *actions: str) -> ProgramResult:
    """Run each action on all devices."""
    arguments = []
    for action in actions:
        for device in devices:
            arguments += [device.program, device.request(action)]
    timeout = TIMEOUT * len(actions) * len(devices)
    return peer.attempt(shell(RUN_AGENTS, *arguments), timeout=timeout)


def _failure(peer: Node, result: ProgramResult) -> CommandFailed:
    """Return the error of a fence agent, in one line."""
    for line in reversed(result.stderr.splitlines()):
        # The last line from the ClusterLabs agents is often "Please use '-h' for usage".
        if line.strip() and "for usage" not in line:
            return CommandFailed(f"on {peer.name}: {_LOG_PREFIX.sub('', line).strip()}")
    return CommandFailed(f"on {peer.name}: the fence agent failed without a message")


def power_off_and_on(peer: Node, devices: Sequence[FencingDevice]) -> None:
    """Make the peer power off a machine, and power it on when all its devices are off.

    Both actions are in one script. The local machine may be the one that is powered off, and then
    cannot send the "on" command. Raises errors.Failed.
    """
    result = _run_agents(peer, devices, "off", "on")
    if result.code != 0:
        raise _failure(peer, result)


def require_on(peer: Node, device: FencingDevice) -> None:
    """Raise ReportsOff unless a device reports its running machine as on. Raises errors.Failed."""
    result = _run_agents(peer, [device], "status")
    if result.stdout.strip() == _STATUS_OFF:
        raise ReportsOff(
            f"{device.place} reports {device.node} as off, but the node is running",
            remedy="the device belongs to another machine: correct the answers",
        )
    if result.code != 0:
        raise _failure(peer, result)


def _is_own(host: Node, path: str) -> bool:
    """Return True if setup has written a password script or a key, as its comment shows."""
    text = host.read(path) or ""
    if re.search(r"(?m)^# The password .*for the fencing devices\.$", text):
        return True
    return _has_key_comment(text)


def _has_key_comment(text: str) -> bool:
    """Return True for a private OpenSSH key that has no passphrase, and setup's comment."""
    # ssh-keygen exits with 255 for any other file, which looks like a failure of SSH itself.
    match = re.match(r"-----BEGIN OPENSSH PRIVATE KEY-----([^-]+)", text)
    if match is None:
        return False
    try:
        fields = base64.b64decode(match[1])
    except ValueError:
        return False
    return len(KEY_COMMENT).to_bytes(4, "big") + KEY_COMMENT.encode() in fields


def back_up_foreign(host: Node, path: str) -> None:
    """Keep a copy of a password script or a key that the administrator has written."""
    if not _is_own(host, path):
        host.back_up(path)


def remove_secrets(host: Node) -> None:
    """Delete the fencing passwords and the key that setup has written."""
    for paths in ([BMC_PASSWORD], [PASSWORD], [KEY, f"{KEY}.pub"]):
        if _is_own(host, paths[0]):
            host.remove(*paths)


def write_password(host: Node, program: str, password: str) -> None:
    """Write the fence agents' password script, readable only by root."""
    back_up_foreign(host, program)
    host.write(
        program,
        "#!/bin/sh\n# The password for the fencing devices.\n"
        f"printf '%s\\n' {shlex.quote(password)}\n",
        0o700,
    )


def share_key(hosts: Sequence[Node]) -> str:
    """Give the machines one SSH key for the fencing devices, and return the public key."""
    first = hosts[0]
    first.make_directory(os.path.dirname(KEY))
    public = create_key(first, KEY, KEY_COMMENT)
    private = first.run(["cat", KEY])
    for host in hosts[1:]:
        back_up_foreign(host, KEY)
        host.write(KEY, f"{private}\n", 0o600)
    return public


# The metadata of an agent


class AgentParameter(NamedTuple):
    """A parameter that setup asks for.

    text: its description.
    default: its default value, or "" if it has none.
    """

    text: str
    default: str
    is_required: bool


class AgentParameters(NamedTuple):
    """The parameters of an agent.

    prompted: the parameters that setup asks for.
    preset: the parameters that setup sets without asking.
    optional: further parameters that an answers file can set.
    secrets: the parameters that must not appear in the cluster configuration.
    """

    prompted: dict[str, AgentParameter]
    preset: dict[str, str]
    optional: list[str]
    secrets: list[str]


def read_parameters(hosts: Sequence[Node], offer: SetupOffer) -> AgentParameters:
    """Return the parameters of an agent, according to its metadata.

    Raises errors.Failed if the agent is not installed, or would expose a secret.
    """
    agent = offer.agent
    for host in hosts:
        if not host.succeeds(["test", "-x", f"/usr/sbin/{agent}"]):
            package = agent.replace("fence_", "fence-agents-").replace("_", "-")
            raise errors.Failed(
                f"{agent} is not installed on {host.name}",
                remedy=f"install the {package} package there, or fence-agents "
                "if one package contains all agents",
            )
    return parse(hosts[0].run([f"/usr/sbin/{agent}", "-o", "metadata"]), offer)


def parse(metadata: str, offer: SetupOffer) -> AgentParameters:
    """Return the parameters of an agent. Raises errors.Failed if it would expose a secret."""
    try:
        declared = {
            element.get("name", ""): element
            for element in ElementTree.fromstring(metadata).iter("parameter")
            if element.get("deprecated") != "1"
        }
    except ElementTree.ParseError as error:
        raise errors.Failed(
            f"cannot read the metadata of {offer.agent}: {error}",
            remedy="specify a different fence agent",
        ) from None
    if "snmp_version" in declared:
        raise errors.Failed(
            f"{offer.agent} shows its password to every user of the machine, in "
            "the command line of snmpget",
            remedy="specify an SSH or HTTPS agent, if the device has one",
        )
    preset = {
        name: value
        for name, value in (*_ENCRYPTION_PARAMETERS, *offer.fixed_parameters)
        if name in declared
    }
    if offer.agent == "fence_pve":
        # Pacemaker passes the cluster node in "nodename". Without pve_node_auto, the agent takes
        # that for the name of the Proxmox host.
        if "pve_node_auto" not in declared:
            raise errors.Failed(
                "this fence_pve looks for a Proxmox host named after the "
                "cluster node, and so finds no virtual machine",
                remedy="install fence-agents 4.11 or later on both machines",
            )
        preset["pve_node_auto"] = "1"
    if "password_script" in declared and "identity_file" not in preset:
        preset["password_script"] = PASSWORD
    result = AgentParameters({}, preset, [], [])
    for name, parameter in declared.items():
        if name in (*_SET_BY_PACEMAKER, *preset):
            continue
        is_required = parameter.get("required") == "1" or name == "ip"
        content = parameter.find("content")
        if _SECRET.match(name):
            if is_required:
                raise errors.Failed(
                    f"{offer.agent} requires the secret '{name}' in the cluster's configuration",
                    remedy="specify a different fence agent",
                )
            result.secrets.append(name)
        elif is_required or name in _COMMONLY_NEEDED:
            result.prompted[name] = AgentParameter(
                (parameter.findtext("shortdesc") or name).strip().rstrip("."),
                "" if content is None else content.get("default", ""),
                is_required,
            )
        else:
            result.optional.append(name)
    return result
