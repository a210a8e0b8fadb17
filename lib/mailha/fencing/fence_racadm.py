# SPDX-License-Identifier: GPL-2.0-or-later
"""fence_racadm: control a Dell server's power with racadm on its iDRAC, over SSH.

This agent is for sites that disable IPMI because IPMI gives a password hash to any client. The
options are those of fence_drac5, but the host key must be known, and telnet is refused.

The power command and all the readings that verify it use a single interactive session, which iDRAC
6 to 9 all provide over SSH. `ssh HOST racadm ...` would log in for every command, but a power-off
counts as verified only after two readings in the same session.

Replies are matched strictly. A reading needs exactly one line that reports the power state. The
rest of the output is never searched for the word "OFF".
"""

from __future__ import annotations

import re
from typing import Iterator, Union

from mailha.agent.values import Invalid, Path, Port, quote_value
from mailha.fencing import ssh, values
from mailha.fencing.declaration import FenceAgent, FenceOption, FenceSettings, ignored_option
from mailha.fencing.failures import (BadResponse, FencingFailed, InvalidOption, PowerCommandRefused,
                                     PrivilegeTooLow)
from mailha.fencing.shell import MISSING, Shell

CHASSIS = "DRAC CMC"
"""The drac_version of a blade chassis controller (CMC). With this value, the plug option names the
server in the chassis, which Dell calls a module."""

_STATES = {"on": True, "off": False, "powering on": True, "powering off": True}
"""Maps the output of serveraction powerstatus, in lower case, to True if the power is on. "powering
off" counts as on, because the node might still write to its disks."""

_IDRAC_STATUS = re.compile(r"server power status *: *(on|off|powering on|powering off)\.?",
                           re.IGNORECASE)
_CMC_STATUS = re.compile(r"(?:server power status *: *)?(on|off|powering on|powering off)\.?",
                         re.IGNORECASE)
"""Unlike an iDRAC, a CMC may print only the state."""

_ALREADY = re.compile(r"\balready\b[^\n]{0,200}\b(?:on|off)\b|present state|"
                      r"current (?:power )?state", re.IGNORECASE)
_PRIVILEGE = re.compile(r"privilege|permission|not (?:authori[sz]ed|permitted|allowed)|"
                        r"access (?:is )?denied", re.IGNORECASE)
_DONE = re.compile(r"\bsuccess|\binitiated\b", re.IGNORECASE)
_NOT_DONE = re.compile(r"\berror\b|\bfail|\bdenied\b|\bnot success", re.IGNORECASE)
_UNKNOWN_COMMAND = re.compile(r"\binvalid\b|\bspecify\b|\bunknown\b|"
                              r"\bnot (?:recognized|found|supported)\b",
                              re.IGNORECASE)
"""Matches the reply to an unknown command or module. A retry does not help in this case."""

_REFUSED = re.compile(r"\bERROR\b|\bRAC\d{3,4}\b|\bfail|\binvalid\b|\bunable\b|\bcannot\b|"
                      r"\bnot (?:recognized|supported|possible|found|available)\b|\bunknown\b",
                      re.IGNORECASE)


def _parse_prompt(text: str) -> str:
    text = values.parse_line(text)
    try:
        matches_empty = re.search(rf"(?:{text})[ ]*\Z", "")
    except (re.error, RecursionError, OverflowError) as error:
        raise Invalid(f"{quote_value(text)} is not a valid regular expression: {error}") from None
    if matches_empty:
        raise Invalid(f"{quote_value(text)} matches an empty line, which cannot be a prompt")
    return text


def _parse_module(text: str) -> str:
    name = text.strip()
    # A CMC also accepts "all" and "switch-1" as modules, but this agent acts on one server only.
    if not re.fullmatch(r"server-[1-9][0-9]?[a-d]?", name):
        raise Invalid(f"{quote_value(text)} is not a server in a chassis, expected a name such as "
                      "server-1 or server-12b")
    return name


def _parse_version(text: str) -> str:
    version = values.parse_choice(text, ("DRAC 5", CHASSIS, "DRAC MC"))
    if version == "DRAC MC":
        raise Invalid("'DRAC MC' cannot read the power state of a single server, so the power-off "
                      "cannot be verified")
    return version


OPTIONS = (
    FenceOption("ipport", "integer", "SSH port of the iDRAC", flag="u", default="22",
                check=Port().parse, metavar="port"),
    FenceOption("username", "string", "Login name", flag="l", obsoletes=("login",),
                check=ssh.parse_user_name, metavar="name"),
    FenceOption("plug", "string", "Address of the iDRAC if port_as_ip is set; the server in the "
                "chassis (server-1) if drac_version='DRAC CMC'; otherwise ignored", flag="n",
                obsoletes=("port",), empty=True),
    FenceOption("identity_file", "string", "Private key to log in with; if the key has a "
                "passphrase, set password to it", flag="k", check=Path().parse, metavar="path"),
    FenceOption("known_hosts_file", "string", "File with the host keys of the iDRACs",
                default="/etc/ssh/ssh_known_hosts", check=Path().parse, metavar="path"),
    FenceOption("host_key_checking", "select", "yes: the host key must be in known_hosts_file; "
                "accept-new: the first key seen for an address is accepted and added to that file",
                default="yes", choices=("yes", "accept-new"), check=ssh.host_key_checking),
    FenceOption("module", "string", "Server in the chassis (server-1), if ip is a chassis "
                "controller (CMC)", check=_parse_module, metavar="name"),
    FenceOption("drac_version", "select", "If DRAC CMC, plug specifies the server in the chassis; "
                "otherwise not needed", flag="d", choices=("DRAC 5", CHASSIS, "DRAC MC"),
                check=_parse_version, metavar="version"),
    FenceOption("command_prompt", "string", "Regular expression for the end of the prompt line, "
                "if the iDRAC has a non-standard prompt", flag="c", obsoletes=("cmd_prompt",),
                check=_parse_prompt, metavar="prompt"),
    FenceOption("ssh", "boolean", "Use SSH (always enabled; 0 is rejected)", flag="x",
                obsoletes=("secure",), default="1", check=ssh.reject_telnet),
    FenceOption("ssh_options", "string", "ssh options to enable algorithms that old iDRACs need, "
                "such as '-o KexAlgorithms=+diffie-hellman-group14-sha1'",
                check=ssh.parse_ssh_options,
                metavar="options"),
    FenceOption("ssh_path", "string", "Path of the OpenSSH client", default="/usr/bin/ssh",
                check=Path().parse, metavar="path"),
    FenceOption("inet4_only", "boolean", "Use IPv4 only", flag="4"),
    FenceOption("inet6_only", "boolean", "Use IPv6 only", flag="6"),
    FenceOption("login_timeout", "second", "Login timeout; at least 15 seconds are always allowed, "
                "and a value above 20 also extends the action's time limit", default="5",
                metavar="seconds", check=values.parse_timeout),
    FenceOption("shell_timeout", "second", "Timeout for each command; at least 12 seconds are "
                "always allowed, and a value above 20 also extends the action's time limit",
                default="3", metavar="seconds", check=values.parse_timeout),
    ignored_option("telnet_path", "string", "telnet is not supported", metavar="path", empty=True),
    ignored_option("separator", "string", "there is no list of plugs", flag="C", default=",",
                   metavar="char", empty=True),
)
"""The options that are specific to this agent or differ from the common ones."""


def check(settings: FenceSettings) -> Iterator[Union[str, FencingFailed]]:
    """Yield conflicting or missing options, and files that are missing on this node."""
    if not settings["username"]:
        yield InvalidOption("option username: not set, expected the name of an iDRAC user")
    if not settings["identity_file"] and not settings.has_password():
        yield InvalidOption("neither a password nor identity_file is set",
                            remedy="set identity_file, password_file, password_script or password")
    if settings["drac_version"] == CHASSIS and not settings["module"]:
        try:
            _parse_module(settings["plug"] or "")
        except Invalid as error:
            yield InvalidOption(f"option plug: {error}, because drac_version is {CHASSIS!r}",
                                remedy="set module, and leave plug to Pacemaker")
    if settings["inet4_only"] and settings["inet6_only"]:
        yield InvalidOption("options inet4_only and inet6_only: set only one of them")
    yield from ssh.findings(settings)


class Racadm:
    """A session with the iDRAC of one node; see mailha.fencing.declaration.PowerSession."""

    def __init__(self, settings: FenceSettings) -> None:
        """Log in. Raises FencingFailed."""
        self._settings = settings
        self._address = settings.address()
        self._module = module(settings)
        self._status_pattern = _CMC_STATUS if self._module else _IDRAC_STATUS
        self._shell = Shell(settings)

    def poll_power(self) -> bool | None:
        """Return None, because reading the state would delay the power command too much."""
        return None

    def is_on(self) -> bool:
        """Read the power state from the iDRAC; return True if it is on. Raises FencingFailed."""
        output = self._serveraction("powerstatus")
        states = [match[1].lower()
                  for match in map(self._status_pattern.fullmatch, output.split("\n"))
                  if match]
        if len(states) == 1:
            return _STATES[states[0]]
        self._raise_known_error(output)
        if len(states) > 1:
            raise BadResponse(f"{self._address} reported the power state more than once: "
                              f"{self._quoted(output)}")
        reply = self._quoted(output) if output else "nothing"
        raise BadResponse(f"{self._address} did not report the power state: it replied {reply}",
                          transient=not _UNKNOWN_COMMAND.search(output),
                          remedy="check that the BMC is a Dell iDRAC; for a chassis controller, "
                                 "set module")

    def set_power(self, on: bool) -> None:
        """Send a hard power-on or power-off command. Raises FencingFailed.

        An acknowledgement only proves that the command has arrived.
        """
        output = self._serveraction("powerup" if on else "powerdown")
        is_already_done = _ALREADY.search(output)
        if not is_already_done:
            if _DONE.search(output) and not _NOT_DONE.search(output):
                return
            self._raise_known_error(output)
        if is_already_done or _REFUSED.search(output):
            # Not every firmware prints "already", so after any refusal the caller reads the state.
            raise PowerCommandRefused(
                f"{self._address} refused the power command: {self._quoted(output)}",
                maybe_done=True)
        # An empty or unknown reply is not an error, because the caller reads the power state next.
        # Older DRACs print nothing on success (DRAC 4 User's Guide, serveraction).

    def close(self) -> None:
        """Log out. Never raises, and takes less than a second."""
        self._shell.close()

    def _serveraction(self, action: str) -> str:
        """Run "racadm serveraction" and return its output."""
        words = ["racadm", "serveraction", *(["-m", self._module] if self._module else []), action]
        return self._shell.run(" ".join(words))

    def _raise_known_error(self, output: str) -> None:
        """Raise an error if the output reports a session limit or a missing privilege."""
        if ssh.NO_FREE_SESSION.search(output):
            raise ssh.no_free_session_error(output, self._settings)
        if _PRIVILEGE.search(output):
            raise PrivilegeTooLow(f"{self._address} does not allow {self._settings['username']} to "
                                  f"run this command: {self._quoted(output)}",
                                  remedy="give the user the Execute Server Control Commands "
                                         "privilege (Operator role)")

    def _quoted(self, output: str) -> str:
        return ssh.quoted(output, self._settings.secret("password"))


def module(settings: FenceSettings) -> str:
    """Return the name of the server in the chassis; "" if the BMC is the server's iDRAC.

    fence_drac5 reads the name from plug if drac_version is DRAC CMC. In all other cases, plug
    contains the node name, which Pacemaker passes.
    """
    name: str = settings["module"] or ""
    if not name and settings["drac_version"] == CHASSIS:
        name = settings["plug"] or ""
    return name


AGENT = FenceAgent(
    "fence_racadm",
    short="Fence agent for Dell iDRAC over SSH that verifies the power-off",
    long="""
fence_racadm controls the power of a Dell server through its iDRAC. It logs in over SSH and runs
racadm serveraction powerdown, powerup and powerstatus. off and reboot succeed only after the power
state has been read as off twice, half a second apart, in one session. The command is repeated while
the node stays on. Within 25 seconds, even under Pacemaker, either the node is off or the agent
reports the reason in one line. A reboot then tries for up to 10 more seconds to power the node on.
The agent verifies the iDRAC's host key, so add that key to known_hosts_file on every node. The user
needs the privileges to log in and to execute server control commands (the Operator role). Use this
agent if IPMI is disabled, or as the second level of a fencing topology. Set node to the name of the
cluster node that this iDRAC belongs to; the agent then refuses to act on any other node.
""",
    vendor_url="https://www.dell.com/",
    options=OPTIONS, connect=Racadm, check=check, missing=MISSING)
