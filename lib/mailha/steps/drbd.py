# SPDX-License-Identifier: GPL-2.0-or-later
"""Without a disk that both machines see, DRBD mirrors one of each: release 8.4 or 9.

One resource has all disks of the mail, so that what is written to one after the other arrives in
this order. Setup makes and fills it; after that Pacemaker alone starts it and says who is primary.
"""

from __future__ import annotations

import re
import secrets
import shlex
from typing import Mapping, Sequence

from mailha.common import errors
from mailha.node.drbd import Mirror, parse
from mailha.site.model import backing_disks
from mailha.site.node import DIRECTORY, MIRRORED, SiteNode, how_to_install, in_time
from mailha.steps.corosync import CommonNetwork
from mailha.steps.state import Uncommitted

NAME = "mail"
FILE = f"/etc/drbd.d/{NAME}.res"

PORT = 7788

CONNECT = 120.0
"""Seconds until the machines see each other's disks."""

METADATA = 600.0
"""Seconds for writing the metadata of large and slow disks."""

MOST = 20
"""MiB/s for copying a disk while letters arrive. More than a third of what link and disks can do
would stop the letters."""

SAMPLE = 64
"""MiB that are read to see how fast a disk is."""

SYNCHRONISE = 7 * 24 * 3600.0
"""Seconds for the first synchronisation: as long as it takes."""

MODULE = "Debian's own kernels have it; on Ubuntu install linux-modules-extra-$(uname -r), on " \
    "RHEL kmod-drbd9x from ELRepo, on SUSE drbd-kmp-default"

BY_HAND = "/usr/share/doc/mailha/docs/drbd.md"


def require(hosts: Sequence[SiteNode]) -> None:
    """Raise errors.Failed for a machine without DRBD, or with resources of somebody else.

    Both need the same release of its kernel module: 8.4 and 9 have different configurations.
    """
    releases = {}
    for host in hosts:
        if not host.ask("command -v drbdadm"):
            raise errors.Failed(f"{host.name} has no drbdadm",
                                remedy=how_to_install(host, "drbd-utils"))
        releases[host.name] = found = release(host)
        if found < (8, 4):
            raise errors.Failed(f"the kernel of {host.name} has no module of DRBD 8.4 or 9",
                                remedy=MODULE)
        others = set(host.ask("drbdadm sh-resources 2>/dev/null").split()) - {NAME}
        if others:
            raise errors.Failed(f"{host.name} has the DRBD resource {', '.join(sorted(others))} "
                                "already", remedy=f"set the mail's up by hand: {BY_HAND}")
    if len({major for major, _ in releases.values()}) > 1:
        raise errors.Failed(" and ".join(f"{name} has DRBD {major}.{minor}" for
                                         name, (major, minor) in releases.items()),
                            remedy="start kernels with the same release of DRBD on both")


def release(host: SiteNode) -> tuple[int, int]:
    """Return the release of DRBD in a kernel, as in (8, 4); (0, 0) if there is none."""
    said = host.ask("modprobe drbd 2>/dev/null || :; drbdadm --version 2>/dev/null")
    code = re.search(r"^DRBD_KERNEL_VERSION_CODE=0x0*([0-9a-f]+)", said, re.MULTILINE)
    number = int(code[1], 16) if code else 0
    return number >> 16, number >> 8 & 255


def devices(number: int) -> list[str]:
    """Return the names of the mirrored disks."""
    return [f"/dev/drbd{volume}" for volume in range(number)]


def text(hosts: Sequence[SiteNode], link: CommonNetwork, disks: Mapping[str, Sequence[str]],
         secret: str, *, rate: int = MOST, major: int = 9) -> str:
    """Return the file of the resource, the same for all machines.

    link: the network over which the disks are mirrored. disks: of each machine. rate: MiB/s for
    copying a disk while letters arrive. major: the release of DRBD.
    """
    fencing = """\
        # The peer out of sight: stop writing, let Pacemaker forbid it the promotion, go on then.
        fencing resource-and-stonith;
"""
    in_net, in_disk = (fencing, "") if major > 8 else ("", fencing)
    volumes = "".join(f"    volume {number} {{\n        device {device} minor {number};\n"
                      "        meta-disk internal;\n    }\n"
                      for number, device in enumerate(devices(len(disks[hosts[0].name]))))
    nodes = ""
    for number, host in enumerate(hosts):
        own = "".join(f"        volume {volume} {{ disk \"{disk}\"; }}\n"
                      for volume, disk in enumerate(disks[host.name]))
        identity = f"        node-id {number};\n" if major > 8 else ""
        nodes += (f"    on {host.name} {{\n{identity}"
                  f"        address {link.cards[number].interface.ip}:{PORT};\n{own}    }}\n")
    return f"""# Made by 'mailha setup'; the same on both nodes.
resource {NAME} {{
    net {{
        # A write is done when it is on both disks.
        protocol C;
{in_net}        cram-hmac-alg sha256;
        shared-secret "{secret}";
        # For "drbdadm verify {NAME}", once a month.
        verify-alg crc32c;
    }}
    disk {{
{in_disk}        # How fast a disk may be filled, and while letters arrive: then a third of what
        # link and disks can do, 20M at most.
        c-max-rate 50M;
        c-min-rate {rate}M;
        c-fill-target 1M;
    }}
    handlers {{
        fence-peer "/usr/sbin/mailha-drbd fence";
        unfence-peer "/usr/sbin/mailha-drbd unfence";
    }}
{volumes}{nodes}}}
"""


def describe(hosts: Sequence[SiteNode], link: CommonNetwork, disks: Mapping[str, Sequence[str]]
             ) -> str:
    """Return that file, with the secret and the rate that it has from an earlier call, or new ones.
    """
    made = hosts[0].ask(f"cat {FILE}")
    secret = re.search(r'shared-secret "(\w+)"', made)
    rate = re.search(r"c-min-rate (\d+)M", made)
    return text(hosts, link, disks, secret[1] if secret else secrets.token_hex(16),
                rate=int(rate[1]) if rate else _rate(hosts, link, disks),
                major=release(hosts[0])[0])


def with_disks(resource: str, node: str, disks: Sequence[str]) -> str:
    """Return the text of a resource in which one node has other disks."""
    head, opening, rest = re.split(rf"(^\s*on\s+{re.escape(node)}\s*\{{)", resource, maxsplit=1,
                                   flags=re.MULTILINE)
    names = iter(disks)
    return head + opening + re.sub(r'(?<![\w-])disk\s+"?/[^";]+"?',
                                   lambda _: f'disk "{next(names)}"', rest, count=len(disks))


def _rate(hosts: Sequence[SiteNode], link: CommonNetwork, disks: Mapping[str, Sequence[str]]
          ) -> int:
    """Return a third of what the slowest of link and disks can do, in MiB/s, and MOST at most."""
    speeds = [3.0 * MOST]
    for host, card in zip(hosts, link.cards):
        # In Mbit/s; many a virtual card has none.
        speed = host.ask(f"cat /sys/class/net/{card.name}/speed")
        speeds += [int(speed) / 8] if speed.isdigit() and speed != "0" else []
        for disk in disks[host.name]:
            said = host.ask(f"dd if={shlex.quote(disk)} of=/dev/null bs=1M count={SAMPLE} "
                            "iflag=direct 2>&1")
            taken = re.search(r"^(\d+) bytes.*, ([\d.e-]+) s,", said, re.MULTILINE)
            speeds += [int(taken[1]) / 2**20 / float(taken[2])] if taken else []
    return max(1, int(min(speeds) / 3))


def is_made(node: SiteNode, disks: Sequence[str]) -> bool:
    """Return whether an earlier call has given these disks of a node the metadata of DRBD."""
    return node.exists(MIRRORED) \
        and backing_disks(node.ask(f"cat {MIRRORED}")).get(node.name) == list(disks)


def make(node: SiteNode, resource: str) -> None:
    """Write the resource, and the metadata of DRBD on empty disks. Raises errors.Failed."""
    node.write(FILE, resource, 0o600)
    node.run(f"drbdadm down {NAME} 2>/dev/null || :\n"
             f"drbdadm create-md --force {NAME} >&2\n"
             f"mkdir -p -m 700 {DIRECTORY}; cp -p {FILE} {MIRRORED}; sync\n"
             # Pacemaker starts it.
             "systemctl disable --quiet drbd 2>/dev/null || :", timeout=METADATA)


def make_primary(node: SiteNode, other: SiteNode) -> None:
    """Make the mirrored disks writable on one node. Raises errors.Failed.

    The first time this begins the synchronisation from there.
    """
    for member in (node, other):
        member.run(f"drbdadm status {NAME} >/dev/null 2>&1 || drbdadm up {NAME} >&2")
    seen = None

    def connected() -> bool:
        nonlocal seen
        seen = status(node)
        return seen is not None and len(seen.own) == len(seen.peer) > 0

    if not in_time(CONNECT, connected):
        raise errors.Failed(f"the DRBD of {node.name} and {other.name} do not see each other "
                            f"within {CONNECT:.0f} s",
                            remedy=f"see whether a firewall lets TCP {PORT} through, and 'drbdadm "
                                   f"status {NAME}'; then call 'mailha setup' again")
    # Without good data on either side there is nothing that --force could overwrite.
    first = seen is not None and {*seen.own, *seen.peer} == {"Inconsistent"}
    other.run(f"drbdadm secondary {NAME} >&2")
    node.run(f"drbdadm primary {'--force ' if first else ''}{NAME} >&2")


def stop(hosts: Sequence[SiteNode], home: SiteNode) -> None:
    """Leave the mirrored disks to Pacemaker. home: the primary. Raises errors.Failed."""
    home.run(f"drbdadm secondary {NAME} >&2")
    for host in hosts:
        host.run(f"drbdadm down {NAME} >&2")


def behind(host: SiteNode) -> str:
    """Return why the other machine could not take over, as in "12.34 % copied"; "" if it could.

    That is also the answer of a machine without a mirrored disk.
    """
    mirror = status(host)
    return mirror.behind if mirror else ""


def status(host: SiteNode, resource: str = NAME) -> Mirror | None:
    """Return the state of the mirrored disks, None while DRBD has none of them."""
    return parse(host.ask(f"drbdadm status {shlex.quote(resource)} 2>/dev/null")).get(resource)


class WaitForMirror(Uncommitted):
    """Wait for the first synchronisation. The standby can run the site only after it."""

    title = "wait until DRBD has copied the whole disk; the site runs meanwhile"

    def apply(self) -> None:
        """Wait."""
        def is_synchronised() -> bool:
            self.pair.standby.run(":")      # a dead standby ends the wait
            return not behind(self.node)

        if not in_time(SYNCHRONISE, is_synchronised):
            raise errors.Failed(f"the mirrored disk is not up to date ({behind(self.node)})",
                                remedy=f"see 'drbdadm status {NAME}'")
