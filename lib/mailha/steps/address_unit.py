# SPDX-License-Identifier: GPL-2.0-or-later
"""The unit that gives a single server the addresses of its mail site. It does not need mailha."""

from __future__ import annotations

import ipaddress
import shlex

from mailha.cluster.cib import Cib, all_resources
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.site.addresses import address_move
from mailha.steps.state import COMMITTED

UNIT = "mailha-keep-address.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"
SCRIPT = "/usr/local/sbin/mailha-keep-address"

BOOT_RECORD = "/run/mailha-keep-address"
"""Has "ADDRESS STATE" for each kept address: what the unit has found at its first run."""

ABSENT, PRESENT, UNTESTED = "absent", "present", "untested"
"""The states. An address is untested if the machine has not booted since the unit was written."""

TIMEOUT = 120.0

ADDRESS_FUNCTIONS = """\
has() { [ "$(ip -oneline address show to "${1%/*}")" ]; }

neighbour() { ip neighbour show to "$1" dev "$2" | sed -n 's/.*lladdr \\([^ ]*\\).*/\\1/p'; }

answers() {    # ADDRESS INTERFACE [SOURCE]; this sends an ARP request, or its IPv6 counterpart
    ip neighbour flush to "$1" dev "$2"
    ping -c 1 -W 1 -I "$2" ${3:+-I "$3"} "$1" >/dev/null 2>&1
}

address() {    # ADDRESS/PREFIX INTERFACE [OPTION]...; never one that another machine has
    ! has "$1" || return 0
    cidr=$1 ip=${1%/*} card=$2 family=-4; shift 2
    # Without nodad, no service can bind to an IPv6 address until the kernel has tested it.
    case $ip in *:*) family=-6; set -- nodad "$@" ;; esac
    gateway=$(ip $family route show default dev "$card" | sed -n '1s/.*via \\([^ ]*\\).*/\\1/p')
    if answers "$ip" "$card"; then owner=ping; else owner=$(neighbour "$ip" "$card"); fi
    if [ "$owner" ] && [ "$gateway" ]; then    # a router may answer ARP for every address
        answers "$gateway" "$card" || :
        [ "$owner" != "$(neighbour "$gateway" "$card")" ] || owner=
    fi
    [ -z "$owner" ] || { echo "$ip was not added: another machine has it" >&2; return 1; }
    ip address add "$cidr" dev "$card" "$@" || return
    # Announce it to the router, and to all others if arping is installed.
    [ -z "$gateway" ] || answers "$gateway" "$card" "$ip" || :
    [ $family = -6 ] || arping -U -c 1 -I "$card" "$ip" >/dev/null 2>&1 &
}
"""
"""Shell functions for a machine without a cluster. `address` adds an address that is free."""

SCRIPT_TEXT = f"""\
#!/bin/sh
# Made by mailha: adds (start) or removes (stop) the addresses of the mail server.
set -u
action=$1 status=0

{ADDRESS_FUNCTIONS}
start() {{
    # The machine's own address must be the first one, because that is the source of connections.
    case $1 in *:*) family=-6 ;; *) family=-4 ;; esac
    while [ -z "$(ip $family address show dev "$2" scope global -tentative)" ] &&
        [ $((waited += 1)) -le 60 ]; do sleep 1; done
    if ! grep -qs "^${{1%/*}} " {BOOT_RECORD}; then
        if has "$1"; then state={PRESENT}; else state={ABSENT}; fi
        echo "${{1%/*}} $state" >>{BOOT_RECORD}
    fi
    address "$@"
}}

stop() {{
    # Otherwise the removal of a network's first address would remove the others too.
    echo 1 >"/proc/sys/net/ipv4/conf/$2/promote_secondaries"
    ! has "$1" || ip address delete "$1" dev "$2"
}}

keep() {{ "$action" "$@" || status=1; }}

waited=0
"""

UNIT_TEXT = f"""\
# Made by mailha, and removed when the cluster takes the addresses over.
[Unit]
Description=Addresses of the mail server
ConditionPathExists=!{COMMITTED}
Wants=network-online.target
After=network-online.target systemd-networkd.service NetworkManager.service networking.service
# A restart of the network may remove the addresses.
PartOf=systemd-networkd.service NetworkManager.service networking.service
Before={{services}}
StartLimitIntervalSec=0

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart={SCRIPT} start
Restart=on-failure
RestartSec=15

[Install]
WantedBy=multi-user.target
"""


def keep_line(cidr: str, card: str) -> str:
    """Return the line that follows SCRIPT_TEXT for one address."""
    # See mailha.site.addresses.addresses.new_additional() for the lifetime.
    options = ["preferred_lft", "0"] if ":" in cidr else []
    return shlex.join(["keep", cidr, card, *options]) + "\n"


def command_line(action: str, command: list[str]) -> str:
    """Return the line that runs a further command at "start" or at "stop"."""
    return f'[ "$action" != {action} ] || {shlex.join(command)} || status=1\n'


def is_routed(cib: Cib) -> bool:
    """Return True if a provider has routed the main address of a pair to the active node."""
    return any(resource.agent == address_move.AGENT for resource in all_resources(cib))


def with_prefix(machine: Machine, ip: str) -> str:
    """Return ADDRESS/PREFIX; "" unless it is a host's address in a network of this machine."""
    address, prefixes = ipaddress.ip_address(ip), []
    for own in local(machine).addresses(only_global=True):
        network = ipaddress.ip_interface(own.with_prefix).network
        has_broadcast = network.version == 4 and network.num_addresses > 2
        if address in network and not (has_broadcast and address in (network[0], network[-1])):
            prefixes.append(network.prefixlen)
    return f"{ip}/{min(prefixes)}" if prefixes else ""


def main_address(machine: Machine, cib: Cib, ip: str) -> str:
    """Return ADDRESS/PREFIX for the restored site of a pair. Raises errors.Failed."""
    address = ipaddress.ip_address(ip)
    is_special = address.is_loopback or address.is_unspecified or address.is_multicast
    if cidr := with_prefix(machine, ip):
        return cidr
    if is_routed(cib) and not is_special:
        return f"{ip}/32"
    raise errors.Failed(
        f"{ip} is in no network of this machine",
        remedy="name the site's new address with --address; behind NAT, use the private one",
    )
