# SPDX-License-Identifier: GPL-2.0-or-later
"""fence_ipmi: control a node's power through IPMI 2.0 over LAN.

It replaces fence_ipmilan. Each option of that agent has the same meaning here or is declared to
have no effect. Only the 'target' option is rejected. It asks the BMC to forward (bridge) a request
to another controller. This agent cannot do that, and ignoring the option would power off the wrong
node.
"""

from __future__ import annotations

from typing import Iterator, Union

from mailha.agent.values import Integer, Invalid, Port
from mailha.fencing import ipmi
from mailha.fencing.declaration import FenceAgent, FenceOption, FenceSettings, ignored_option
from mailha.fencing.failures import FencingFailed, InvalidOption

MAX_USER = 16
MAX_PASSWORD = 20
MAX_KEY = 20
"""Maximum lengths in bytes of the user name, the password and the BMC key (Kg), according to
sections 22.28, 22.30 and 13.31 of IPMI 2.0."""

_NO_IPMITOOL_REASON = "ipmitool is not used"
_ALWAYS_2_0 = "IPMI 2.0 is always used"


def _reject_target(text: str) -> None:
    raise Invalid("bridging is not supported, and without it the wrong node would be powered off; "
                  "set ip to the address of the node's BMC")


def _parse_kg(text: str) -> str:
    digits = text.strip()
    digits = digits[2:] if digits[:2].lower() == "0x" else digits
    if not digits or len(digits) % 2 or any(digit not in "0123456789abcdefABCDEF"
                                            for digit in digits):
        raise Invalid("the value (not shown) must be an even number of hexadecimal digits; convert "
                      "a text key with `printf %s KEY | od -An -tx1 | tr -d ' '`")
    if len(digits) > 2 * MAX_KEY:
        raise Invalid(f"the value (not shown) has more than {2 * MAX_KEY} digits")
    return digits


OPTIONS = (
    FenceOption("ipport", "integer", "UDP port of the BMC", flag="u", default="623",
                check=Port().parse, metavar="port"),
    FenceOption("lanplus", "boolean", "Use IPMI 2.0 (always enabled)", flag="P", default="1"),
    FenceOption("cipher", "string", "Cipher suite, 3 or 17; if it is unset or insecure, the agent "
                "uses the better of the two that the BMC supports", flag="C",
                check=Integer(0, 255).parse),
    FenceOption("privlvl", "select", "Privilege level; operator is enough for power control",
                flag="L", default="administrator", choices=tuple(ipmi.LEVELS), metavar="level"),
    FenceOption("hexadecimal_kg", "string", "BMC key (Kg), in hexadecimal digits",
                secret=True, check=_parse_kg, metavar="key"),
    ignored_option("auth", "select", _ALWAYS_2_0, flag="A", choices=("md5", "password", "none")),
    FenceOption("target", "string", "Rejected, because bridged requests are not supported",
                check=_reject_target, metavar="targetaddress"),
    ignored_option("ipmitool_path", "string", _NO_IPMITOOL_REASON, default="/usr/bin/ipmitool",
                   metavar="path",
                   empty=True),
    ignored_option("ipmitool_timeout", "string", _NO_IPMITOOL_REASON, default="2",
                   metavar="seconds",
                   empty=True),
    ignored_option("use_sudo", "boolean", _NO_IPMITOOL_REASON, obsoletes=("sudo",)),
    ignored_option("sudo_path", "string", _NO_IPMITOOL_REASON, default="/usr/bin/sudo",
                   metavar="path",
                   empty=True),
)
"""The options that are specific to this agent or differ from the common ones."""


def check(settings: FenceSettings) -> Iterator[Union[str, FencingFailed]]:
    """Yield errors for option values that IPMI does not allow, and warnings for unsuitable ones."""
    user = settings["username"] or ""
    if len(user.encode("utf-8", "surrogateescape")) > MAX_USER:
        yield InvalidOption(f"option username: longer than the {MAX_USER} bytes that IPMI allows")
    password = settings.cached_secret("password")
    if len(password.encode("utf-8", "surrogateescape")) > MAX_PASSWORD:
        option = "password_file" if settings["password_file"] else "password"
        yield InvalidOption(f"option {option}: longer than the {MAX_PASSWORD} bytes that IPMI 2.0 "
                            "allows")
    if not settings.has_password():
        yield "no password is set: set password_script, password_file or password"
    if settings["privlvl"] in ("callback", "user"):
        yield f"option privlvl: {settings['privlvl']} is too low for power control; use operator"
    if not settings["lanplus"]:
        yield f"option lanplus: 0 is ignored, {_ALWAYS_2_0}"
    if settings["cipher"] is not None and settings["cipher"] not in ipmi.SUITES:
        yield f"option cipher: suite {settings['cipher']} is insecure; 17 or 3 is used instead"


AGENT = FenceAgent(
    "fence_ipmi",
    short="Fence agent for IPMI 2.0 that verifies the power-off",
    long="""
fence_ipmi controls the power of a node through its BMC (iDRAC, iLO, XCC, IMM and others) using IPMI
2.0 over LAN. off and reboot succeed only after the power state has been read as off twice, half a
second apart, in one session. The command is repeated while the node stays on. Within 25 seconds,
even under Pacemaker, either the node is off or the agent reports the reason in one line: wrong
password, insufficient privilege, BMC unreachable, node still on, and so on. A reboot then tries for
up to 10 more seconds to power the node on. The agent replaces fence_ipmilan: in a working
definition, only the agent name needs to change, if the BMC has IPMI 2.0 with cipher suite 3 or 17
and target is not set. Set node to the name of the cluster node that this BMC belongs to; the agent
then refuses to act on any other node.
""",
    vendor_url="https://www.intel.com/content/www/us/en/products/docs/servers/ipmi/"
               "ipmi-home.html",
    options=OPTIONS, connect=ipmi.connect, check=check, missing=ipmi.MISSING)
