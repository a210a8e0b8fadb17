# SPDX-License-Identifier: GPL-2.0-or-later
"""The installed version of BlueMind, the addresses in /etc/bm/bm.ini, and the PROXY protocol.

bm.ini is the same on both nodes, and bm-core binds to "host" and "hz-member-address"
(ClusterNode.memberAddress). Each of these must therefore be the floating address or loopback.
"""

from __future__ import annotations

import re

from mailha.common import errors
from mailha.node import packages
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.sockets import canonical, is_local, resolve_host
from mailha.products.bluemind.profile import PACKAGE

NAME = "bm.ini"
ADDRESS_KEYS = ("host", "hz-member-address")

_SETTING = re.compile(r"([^\s=:]+)\s*[=:]?\s*(.*)")
# The files are in the format HOCON, in which a comment begins with "#" or "//".
_PROXY_PROTOCOL = re.compile(r'(?m)^[^#/\n]*proxy-protocol"?\s*[=:]\s*"?(true|yes|on)\b')
# dpkg writes this file when it has unpacked the package, so its mtime is the time of unpacking.
_PACKAGE_LIST = f"/var/lib/dpkg/info/{PACKAGE}.list"


def installed_version(machine: Machine, timeout: float) -> Version:
    """Return the version of the bm-core package on this node. Raises errors.NotInstalled.

    No BlueMind file contains the version, so the package database is the only source.
    """
    version = packages.version(machine, PACKAGE, timeout)
    if version is None:
        raise errors.NotInstalled(
            f"BlueMind is not installed here: the {PACKAGE} package was not found",
            remedy="install the version that the other node has; if BlueMind was not installed as "
                   "a package, set the 'version' parameter")
    return version


def unpacked_at(machine: Machine, timeout: float) -> float | None:
    """Return when the package was unpacked, in seconds since 1970; None if that is not known.

    A service that was started before that time is still running the previous version.
    """
    changed = machine.files.modified(_PACKAGE_LIST)
    if changed is not None:
        return changed
    try:
        output = machine.children.run(["rpm", "-q", "--qf", "%{INSTALLTIME}\\n", PACKAGE],
                                      timeout=timeout).stdout
    except ChildFailed:
        return None
    lines = output.split()
    return float(lines[-1]) if lines and lines[-1].isdigit() and len(lines[-1]) < 12 else None


def protocols_behind_proxy(machine: Machine, directory: str) -> tuple[str, ...]:
    """Return the protocols for which BlueMind 5 sends a banner only after a proxy's header.

    directory: the one with imap.conf and pop3.conf (ImapVerticle.java, Pop3Verticle.java).
    """
    return tuple(protocol for protocol in ("imap", "pop3")
                 if _PROXY_PROTOCOL.search(machine.files.text(f"{directory}/{protocol}.conf")))


class BmIni:
    """The settings in bm.ini, except the password. `values` maps each key to its value."""

    def __init__(self, values: dict[str, str]) -> None:
        self.values = values

    def addresses(self) -> list[tuple[str, str]]:
        """Return the key and value of each address that is set."""
        return [(key, self.values[key]) for key in ADDRESS_KEYS if self.values.get(key)]


def parse(content: bytes) -> BmIni:
    """Parse bm.ini in the same way as BlueMind, which uses java.util.Properties (BmIni.java).

    This means that "host: ADDRESS" and "host ADDRESS" are also valid, and keys are case-sensitive.
    """
    values: dict[str, str] = {}
    for line in content.decode("latin-1").splitlines():
        setting = _SETTING.match(line.strip())
        if setting and setting[1][0] not in "#!" and "pass" not in setting[1].lower():
            # Java writes a backslash before each colon of an IPv6 address.
            values[setting[1]] = setting[2].replace("\\", "").strip().strip('"')
    return BmIni(values)


def why_address_is_absent(machine: Machine, key: str, value: str, local_addresses: set[str],
                          timeout: float) -> str:
    """Return why an address in bm.ini is not on this node, or "" if it is.

    timeout: the timeout for resolving a name, in seconds.

    Raises errors.Degraded if a name cannot be resolved, because the answer is then unknown.
    """
    if canonical(value) or value == "localhost":
        return "" if is_local(value, local_addresses) else "is not an address of this node"
    try:
        resolved = resolve_host(machine.children, value, timeout)
    except errors.Failed as error:
        raise errors.Degraded(f"{key} = {value} cannot be resolved ({error.reason})") from None
    if any(is_local(address, local_addresses) for address in resolved):
        return ""
    return f"resolves to {', '.join(resolved)}, and that is not an address of this node"
