# SPDX-License-Identifier: GPL-2.0-or-later
"""Let a restored site use the floating addresses of its pair, which may still be alive.

An ordinary address on lo would answer ARP, and would swallow the replies to the pair. So these
addresses are local only in a routing table of their own. The rules choose that table for the site's
connections, but not for ARP, and not for a packet from one of the machine's own addresses.
"""

from __future__ import annotations

import socket
from typing import Iterator, Sequence

from mailha.node.machine import Machine
from mailha.pair.node import Node, local
from mailha.services import contents

UNIT = "mailha-lost-addresses.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"
NAT_FILE = "/etc/systemd/system/mailha-lost-addresses.nft"

TABLE = MARK = 2504
"""The routing table, and the mark of the packets that bypass it."""

_NAT_TABLE = "inet mailha_lost"

_UNIT_TEXT = f"""\
# Made by 'mailha restore'. Disable it when the site no longer names these addresses.
[Unit]
Description=Former addresses of the mail site, for use on this machine only
ConditionPathExists=!{contents.FILE}
DefaultDependencies=no
After=systemd-sysctl.service nftables.service
Before=sysinit.target

[Install]
WantedBy=sysinit.target

[Service]
Type=oneshot
RemainAfterExit=yes
"""

_FIREWALL_DROP_IN = "/etc/systemd/system/nftables.service.d/zz-mailha-lost-addresses.conf"
_FIREWALL_TEXT = f"""\
# Made by 'mailha restore', because this service deletes all tables.
[Service]
ExecStartPost=-systemctl --no-block try-reload-or-restart {UNIT}
ExecReload=-systemctl --no-block try-reload-or-restart {UNIT}
"""


def listed(machine: Machine) -> set[str]:
    """Return the addresses that lead to this machine, although they are not its own."""
    if not machine.files.exists(UNIT_FILE):
        return set()
    addresses: set[str] = set()
    for family in ("-4", "-6"):
        command = ["ip", family, "route", "show", "table", str(TABLE)]
        routes = local(machine).run(command, accept=(0, 2))  # 2 if the table is missing
        addresses.update(row.split()[1] for row in routes.splitlines())
    return addresses


def connect(machine: Machine, target: tuple[str, int], timeout: float) -> socket.socket:
    """Connect to the machine that really has an address. Raises OSError."""
    if target[0] not in listed(machine):
        return socket.create_connection(target, timeout)
    client = socket.socket(socket.AF_INET6 if ":" in target[0] else socket.AF_INET)
    try:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, MARK)
        client.settimeout(timeout)
        client.connect(target)
    except OSError:
        client.close()
        raise
    return client


def remove(node: Node) -> None:
    """Give up the addresses. Raises errors.Failed."""
    if node.exists(UNIT_FILE):
        node.run(["systemctl", "disable", "--quiet", "--now", UNIT])
        node.remove(UNIT_FILE, NAT_FILE, _FIREWALL_DROP_IN)


def keep(machine: Machine, lost: Sequence[str], old: str = "", new: str = "") -> set[str]:
    """Use these addresses now and at each boot. Return those that work. Raises errors.Failed.

    old, new: the former and the present main address of a site that serves.
    """
    node, present = local(machine), machine.sockets.local_addresses()
    lost = [ip for ip in lost if ":" not in ip or "::1" in present]
    remove(node)
    if not lost:
        return set()
    lines = []
    for version, ips in _by_version(lost):
        lines.append(f"ExecStart=sh -c 'echo 1 >/proc/sys/net/ipv{version}/ip_nonlocal_bind'")
        entries = list(_entries(version, ips))
        lines += [f"ExecStart=ip -{version} {kind} add {entry}" for kind, entry in entries]
        entries.reverse()
        lines += [f"ExecStopPost=-ip -{version} {kind} delete {entry}" for kind, entry in entries]
    if new:
        node.write(NAT_FILE, _nat_table(lost, old, new))
        node.make_directory(_FIREWALL_DROP_IN.rpartition("/")[0])
        node.write(_FIREWALL_DROP_IN, _FIREWALL_TEXT)
        lines += [f"{key}=-nft -f {NAT_FILE}" for key in ("ExecStart", "ExecReload")]
        lines.append(f"ExecStopPost=-nft delete table {_NAT_TABLE}")
    node.write(UNIT_FILE, _UNIT_TEXT + "\n".join([*lines, ""]))
    node.attempt(["systemctl", "enable", "--quiet", "--now", UNIT])  # a kernel may lack the rules
    return listed(machine)


def unreachable(machine: Machine) -> set[str]:
    """Return the addresses whose listeners get no client, because nft has failed."""
    node = local(machine)
    has_failed = node.exists(NAT_FILE) and not node.succeeds(["nft", f"list table {_NAT_TABLE}"])
    return listed(machine) if has_failed else set()


def _by_version(addresses: Sequence[str]) -> Iterator[tuple[int, list[str]]]:
    for version in (4, 6):
        if ips := [ip for ip in addresses if (":" in ip) == (version == 6)]:
            yield version, ips


def _entries(version: int, ips: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield the rules, addresses and routes. systemd-networkd deletes none of the kernel's."""
    if version == 4:
        inner, halves, icmp = ["0.0.0.0/32", "127.0.0.0/8"], ["0.0.0.0/1", "128.0.0.0/1"], 1
    else:  # in IPv6, no prefix matches a connection that has no source yet
        inner, halves, icmp = ["::1"], ["::/1", "8000::/1"], 58
    rules = ["44 nop", f"40 fwmark {MARK} goto 44"]
    rules += [f"41 iif lo from {source} lookup {TABLE}" for source in (*inner, *ips)]
    rules += [f"42 iif lo from {source} goto 44" for source in halves]
    rules += [f"43 ipproto {number} lookup {TABLE}" for number in (6, 17, icmp)]
    for rule in rules:
        yield "rule", f"protocol kernel priority {rule}"
    for ip in ips:
        if version == 4:  # only an address of an interface can be a source; "throw" hides its route
            yield "route", f"throw {ip} table local protocol kernel"
            yield "address", f"{ip}/32 dev lo scope host"
        source = ip if version == 4 else "::1"
        yield "route", f"local {ip} dev lo src {source} table {TABLE} protocol kernel"


def _nat_table(lost: Sequence[str], old: str, new: str) -> str:
    """A client that finds no listener at the new address is sent to the old one."""
    incoming, outgoing = [], []
    if old in lost:
        incoming.append(f"ip daddr {new} meta l4proto tcp socket transparent 0 accept")
        incoming.append(f"ip daddr {new} meta l4proto tcp dnat ip to {old}")
    for ip in lost:
        action = f"ip6 saddr {ip} masquerade" if ":" in ip else f"ip saddr {ip} snat ip to {new}"
        outgoing.append(f"oif != lo {action}")
    lines = [f"table {_NAT_TABLE}", f"delete table {_NAT_TABLE}", f"table {_NAT_TABLE} {{"]
    lines += ["chain incoming {", "type nat hook prerouting priority -90", *incoming, "}"]
    lines += ["chain outgoing {", "type nat hook postrouting priority 110", *outgoing, "}"]
    return "\n".join([*lines, "}", ""])
