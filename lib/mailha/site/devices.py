# SPDX-License-Identifier: GPL-2.0-or-later
"""A fencing device that setup is about to configure, and what its fence agent says about itself."""

from __future__ import annotations

import os
import re
import shlex
from dataclasses import dataclass
from typing import NamedTuple, Sequence
from xml.etree import ElementTree

from mailha.cluster.fence_agents import KEY, PLUG, SetupOffer
from mailha.common import errors
from mailha.site.node import SiteNode, make_key

BMC_PASSWORD = "/etc/mailha/bmc-password"
PASSWORD = "/etc/mailha/fencing-password"
"""Programs that print the password of the BMCs, and that of any other device, so that it stands in
no configuration."""

LONGEST = 90.0
"""Seconds for one answer of an agent."""

_SECRET = re.compile(r"(?!.*_(file|path)$)(?!tlskey$).*(passw|secret|token|community|key$|_kg$)",
                     re.IGNORECASE)
"""Matches the parameters that hold a secret, and not the name of a file with one."""

_USUAL = ("username", "auth_url", "cloud", "project", "project_name", "region", "zone",
          "resourceGroup", "subscriptionId", "tenantId", "namespace", "kubeconfig",
          "serviceaccount", "credentials_file", "lanplus")
"""Parameters that agents declare as optional, and that most sites need."""

_BY_PACEMAKER = ("action", "nodename", *PLUG)

_ENCRYPTED = (("ssl_secure", "1"), ("ssh", "1"))
"""Parameters without which some agents send the password for everybody to read."""


class SaysOff(errors.Failed):
    """A device says "off" of a machine that runs: it is for another one."""


@dataclass(frozen=True)
class FencingDevice:
    """What switches off one machine, or one of its power supplies.

    agent: such as "fence_pve". parameters: of the agent. plug: what the device calls the machine,
    "" where it has only one.
    """

    agent: str
    node: str
    parameters: dict[str, str]
    plug: str = ""

    @property
    def place(self) -> str:
        """By what it differs from the device of another machine."""
        return " ".join(filter(None, (self.parameters.get("ip", ""),
                                      self.parameters.get("systems_uri", ""), self.plug)))

    def command(self, action: str) -> str:
        """Return a shell command that lets the agent do something, as Pacemaker does.

        No parameter is a secret: the agent gets the password from a program.
        """
        given = {**self.parameters, **({PLUG[0]: self.plug} if self.plug else {}),
                 "nodename": self.node, "action": action}
        lines = shlex.join(f"{name}={value}" for name, value in given.items())
        return f"printf '%s\\n' {lines} | /usr/sbin/{self.agent}"


def _call(device: FencingDevice, action: str) -> str:
    """Return a shell script that prints "on" or "off" for "status", or fails with one reason."""
    # The last line of ClusterLabs' agents is often "Please use '-h' for usage".
    return f"""said=$({device.command(action)} 2>&1 >/dev/null) && code=0 || code=$?
case {action}$code in
    status0) echo on ;;
    status2) echo off ;;
    *0) ;;
    *) printf '%s\\n' "$said" | grep -v -e '^ *$' -e 'for usage' | tail -n 1 | \\
        sed 's/^[0-9]*-[-0-9]* [0-9:,]* //; s/^ERROR: //' >&2; exit 1 ;;
esac
"""


def switch_off_and_on(by: SiteNode, several: Sequence[FencingDevice]) -> None:
    """Let a machine switch another one off, and on when all its devices are off.

    In one script without a word: it may be our own machine that is off in between, and then nobody
    reads it. Raises errors.Failed.
    """
    by.run("".join(_call(device, action) for action in ("off", "on") for device in several),
           timeout=2 * LONGEST * len(several))


def require_on(by: SiteNode, device: FencingDevice) -> None:
    """Raise SaysOff unless a device says "on" of its machine, which runs; or errors.Failed."""
    if by.run(_call(device, "status"), timeout=LONGEST) != "on":
        raise SaysOff(f"{device.place} says that {device.node} is off, and it runs",
                      remedy="that is another machine: correct the answers")


def write_password(host: SiteNode, program: str, password: str) -> None:
    """Leave a password where the fence agents take it from, for root alone."""
    host.write(program, "#!/bin/sh\n# The password for the fencing devices.\n"
               f"printf '%s\\n' {shlex.quote(password)}\n", 0o700)


def share_key(hosts: Sequence[SiteNode]) -> str:
    """Give the machines one key for the devices that want one; return its public half."""
    first = hosts[0]
    first.run(f"umask 077; mkdir -p -m 755 {os.path.dirname(KEY)}\n"
              + make_key(KEY, "mailha-fencing"))
    private = first.run(f"cat {KEY}")
    for host in hosts[1:]:
        host.write(KEY, f"{private}\n", 0o600)
    return first.run(f"cat {KEY}.pub")


# What an agent says about itself

class AgentParameter(NamedTuple):
    """A parameter that is asked for. text: what it is. default: "" for none."""

    text: str
    default: str
    is_required: bool


class AgentNeeds(NamedTuple):
    """The parameters of an agent.

    asked: what is asked for. given: what is set without a question. further: what a file of answers
    may set, too. secrets: what must not be in the cluster's configuration.
    """

    asked: dict[str, AgentParameter]
    given: dict[str, str]
    further: list[str]
    secrets: list[str]


def needs(hosts: Sequence[SiteNode], offer: SetupOffer) -> AgentNeeds:
    """Return what an agent needs to know, by its own meta-data.

    Raises errors.Failed if it is not installed, or would show a secret.
    """
    agent = offer.agent
    for host in hosts:
        if not host.ask(f"[ -x /usr/sbin/{agent} ] && echo yes"):
            package = agent.replace("fence_", "fence-agents-").replace("_", "-")
            raise errors.Failed(f"{host.name} has no {agent}",
                                remedy=f"install the package {package} there, or fence-agents "
                                       "where one package has all of them")
    return parse(hosts[0].run(f"/usr/sbin/{agent} -o metadata 2>/dev/null"), offer)


def parse(metadata: str, offer: SetupOffer) -> AgentNeeds:
    """Return what an agent needs to know. Raises errors.Failed if it would show a secret."""
    try:
        declared = {each.get("name", ""): each
                    for each in ElementTree.fromstring(metadata).iter("parameter")
                    if each.get("deprecated") != "1"}
    except ElementTree.ParseError as error:
        raise errors.Failed(f"{offer.agent} does not say what it needs: {error}",
                            remedy="name another fence agent") from None
    if "snmp_version" in declared:
        raise errors.Failed(f"{offer.agent} shows its password to every user of the machine, in "
                            "the command line of snmpget",
                            remedy="name an agent for SSH or HTTPS, if the device has one")
    given = {name: value for name, value in (*_ENCRYPTED, *offer.given) if name in declared}
    if offer.agent == "fence_pve":
        # Pacemaker names the node in "nodename", which the agent otherwise takes for the host.
        if "pve_node_auto" not in declared:
            raise errors.Failed("this fence_pve looks for a Proxmox host with the name of the "
                                "cluster node, and so finds no virtual machine",
                                remedy="install fence-agents 4.11 or later on both machines")
        given["pve_node_auto"] = "1"
    if "password_script" in declared and "identity_file" not in given:
        given["password_script"] = PASSWORD
    result = AgentNeeds({}, given, [], [])
    for name, parameter in declared.items():
        if name in (*_BY_PACEMAKER, *given):
            continue
        is_required = parameter.get("required") == "1" or name == "ip"
        content = parameter.find("content")
        if _SECRET.match(name):
            if is_required:
                raise errors.Failed(f"{offer.agent} wants the secret '{name}' in the cluster's "
                                    "configuration", remedy="name another fence agent")
            result.secrets.append(name)
        elif is_required or name in _USUAL:
            result.asked[name] = AgentParameter(
                (parameter.findtext("shortdesc") or name).strip().rstrip("."),
                "" if content is None else content.get("default", ""), is_required)
        else:
            result.further.append(name)
    return result
