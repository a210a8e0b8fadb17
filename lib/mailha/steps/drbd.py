# SPDX-License-Identifier: GPL-2.0-or-later
"""Mirror a local disk of each machine with DRBD 8.4 or 9, where there is no shared disk.

One resource contains all mail disks, so that writes to different disks keep their order. Setup
creates and fills the resource. After that only Pacemaker starts it and chooses the primary.
"""

from __future__ import annotations

import re
import secrets
import shlex
from typing import Mapping, Sequence

from mailha.common import errors
from mailha.node.drbd import Mirror, parse
from mailha.pair.node import Node
from mailha.pair.paths import DIRECTORY, MIRRORED
from mailha.pair.software import install_hint
from mailha.pair.waiting import wait_until
from mailha.site.model import backing_disks
from mailha.steps.corosync import CommonNetwork
from mailha.steps.state import Uncommitted

NAME = "mail"
FILE = f"/etc/drbd.d/{NAME}.res"

MARKER = "# Made by 'mailha setup'"

PORT = 7788

CONNECT_TIMEOUT = 120.0
"""Seconds to wait for the machines to see each other's disks."""

METADATA_TIMEOUT = 600.0
"""Timeout for writing the metadata on large, slow disks, in seconds."""

MAX_RATE = 20
"""The highest resync rate during mail delivery, in MiB/s.

Using more than a third of the link and disk speed would stall deliveries.
"""

SAMPLE_MIB = 64
"""The amount of data that is read to measure the speed of a disk, in MiB."""

SYNC_TIMEOUT = 7 * 24 * 3600.0
"""Timeout for the first synchronisation, in seconds. It is practically unlimited."""

MODULE_REMEDY = (
    "Debian's kernels include it; on Ubuntu install linux-modules-extra-$(uname -r), "
    "on RHEL kmod-drbd9x from ELRepo, on SUSE drbd-kmp-default"
)

MANUAL = "/usr/share/doc/mailha/docs/drbd.md"


def require_drbd(hosts: Sequence[Node]) -> None:
    """Raise errors.Failed if a machine lacks DRBD, or already has other DRBD resources.

    Both machines need the same major release of the kernel module, because 8.4 and 9 have different
    configurations.
    """
    releases = {}
    for host in hosts:
        if not host.query("command -v drbdadm"):
            raise errors.Failed(
                f"drbdadm is not installed on {host.name}", remedy=install_hint(host, "drbd-utils")
            )
        releases[host.name] = version = release(host)
        if version < (8, 4):
            raise errors.Failed(
                f"the kernel on {host.name} has no module for DRBD 8.4 or 9", remedy=MODULE_REMEDY
            )
        others = set(host.query("drbdadm sh-resources 2>/dev/null").split()) - {NAME}
        if others:
            raise errors.Failed(
                f"{host.name} already has the DRBD resource {', '.join(sorted(others))}",
                remedy=f"set up the resource for the mail by hand: see {MANUAL}",
            )
    if len({major for major, _ in releases.values()}) > 1:
        raise errors.Failed(
            " and ".join(
                f"{name} has DRBD {major}.{minor}" for name, (major, minor) in releases.items()
            ),
            remedy="boot both nodes with the same release of DRBD",
        )


def release(host: Node) -> tuple[int, int]:
    """Return the kernel's DRBD release, such as (8, 4), or (0, 0) if there is none."""
    output = host.query("modprobe drbd 2>/dev/null || :; drbdadm --version 2>/dev/null")
    code = re.search(r"^DRBD_KERNEL_VERSION_CODE=0x0*([0-9a-f]+)", output, re.MULTILINE)
    number = int(code[1], 16) if code else 0
    return number >> 16, number >> 8 & 255


def devices(count: int) -> list[str]:
    """Return the names of the mirrored disks."""
    return [f"/dev/drbd{volume}" for volume in range(count)]


def render_resource(
    hosts: Sequence[Node],
    link: CommonNetwork,
    disks: Mapping[str, Sequence[str]],
    secret: str,
    *,
    rate: int = MAX_RATE,
    major: int = 9,
    names: Sequence[str] = (),
) -> str:
    """Return the resource file, which is the same on all machines.

    link: the replication network.
    disks: the backing disks of each machine.
    rate: the resync rate during mail delivery, in MiB/s.
    major: the major release of DRBD.
    names: the host_name() of each machine; by default its name in the cluster.
    """
    fencing = """\
        # If the peer is lost: suspend I/O until Pacemaker forbids the peer's promotion.
        fencing resource-and-stonith;
"""
    in_net, in_disk = (fencing, "") if major > 8 else ("", fencing)
    volumes = "".join(
        f"    volume {number} {{\n        device {device} minor {number};\n"
        "        meta-disk internal;\n    }\n"
        for number, device in enumerate(devices(len(disks[hosts[0].name])))
    )
    nodes = ""
    for number, host in enumerate(hosts):
        backing = "".join(
            f'        volume {volume} {{ disk "{disk}"; }}\n'
            for volume, disk in enumerate(disks[host.name])
        )
        identity = f"        node-id {number};\n" if major > 8 else ""
        nodes += (
            f"    on {names[number] if names else host.name} {{\n{identity}"
            f"        address {link.cards[number].interface.ip}:{PORT};\n{backing}    }}\n"
        )
    return f"""{MARKER}; the same on both nodes.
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
{in_disk}        # The resync rate: the maximum, and the rate while mail is delivered (a third of
        # the speed of the link and the disks, 20M at most).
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


def resource_text(
    hosts: Sequence[Node], link: CommonNetwork, disks: Mapping[str, Sequence[str]]
) -> str:
    """Return the resource file. The secret and the rate of an existing file are kept."""
    existing = hosts[0].query(f"cat {FILE}")
    secret = re.search(r'shared-secret "(\w+)"', existing)
    rate = re.search(r"c-min-rate (\d+)M", existing)
    return render_resource(
        hosts,
        link,
        disks,
        secret[1] if secret else secrets.token_hex(16),
        rate=int(rate[1]) if rate else _measure_resync_rate(hosts, link, disks),
        major=release(hosts[0])[0],
        names=list(map(host_name, hosts)),
    )


def host_name(host: Node) -> str:
    """Return the name under which DRBD 8.4 looks for a machine. It may include the domain."""
    return host.query("uname -n") or host.name


def require_no_foreign_resource(host: Node) -> None:
    """Raise errors.Failed if the administrator has a resource or a file of setup's name."""
    text = host.query(f"cat {FILE}")
    if not text.startswith(MARKER) and (
        text or NAME in host.query("drbdadm sh-resources 2>/dev/null").split()
    ):
        raise errors.Failed(
            f"{host.name} has a DRBD resource '{NAME}' that setup has not created",
            remedy=f"remove it, or configure the cluster by hand: see {MANUAL}",
        )


def require_disks(host: Node, resource: str, disks: Sequence[str]) -> None:
    """Raise errors.Failed unless drbdadm reads exactly these disks from a resource's text."""
    parsed = host.run(
        f"file=$(mktemp); trap 'rm -f $file' EXIT; cat >$file\ndrbdadm -c $file sh-ll-dev {NAME}",
        stdin=resource,
    ).splitlines()
    if parsed != list(disks):
        raise errors.Failed(
            f"drbdadm on {host.name} would use {' '.join(parsed) or 'no disk'}, "
            f"not {' '.join(disks)}; no disk was erased",
            remedy="check that 'uname -n' shows a different name on each machine",
        )


def with_disks(resource: str, node: str, disks: Sequence[str], name: str = "") -> str:
    """Return the text of a resource file with one node's disks replaced.

    name: the host_name() of the node's new machine.
    """
    head, keyword, old_name, rest = re.split(
        rf"(^\s*on\s+)({re.escape(node)}(?:\.[\w.-]+)?)(?=\s*\{{)",
        resource,
        maxsplit=1,
        flags=re.MULTILINE,
    )
    opening = keyword + (name or old_name)
    names = iter(disks)
    return (
        head
        + opening
        + re.sub(
            r'(?<![\w-])disk\s+"?/[^";]+"?',
            lambda _: f'disk "{next(names)}"',
            rest,
            count=len(disks),
        )
    )


def _measure_resync_rate(
    hosts: Sequence[Node], link: CommonNetwork, disks: Mapping[str, Sequence[str]]
) -> int:
    """Return a third of the speed of the slowest link or disk in MiB/s, at most MAX_RATE."""
    speeds = [3.0 * MAX_RATE]
    for host, card in zip(hosts, link.cards):
        # The speed is in Mbit/s. Many virtual interfaces report none.
        speed = host.query(f"cat /sys/class/net/{card.name}/speed")
        speeds += [int(speed) / 8] if speed.isdigit() and speed != "0" else []
        for disk in disks[host.name]:
            output = host.query(
                f"dd if={shlex.quote(disk)} of=/dev/null bs=1M count={SAMPLE_MIB} iflag=direct 2>&1"
            )
            match = re.search(r"^(\d+) bytes.*, ([\d.e-]+) s,", output, re.MULTILINE)
            speeds += [int(match[1]) / 2**20 / float(match[2])] if match else []
    return max(1, int(min(speeds) / 3))


def has_metadata(node: Node, disks: Sequence[str]) -> bool:
    """Return True if an earlier run has written DRBD metadata to these disks of a node."""
    return node.exists(MIRRORED) and backing_disks(node.query(f"cat {MIRRORED}")).get(
        node.name
    ) == list(disks)


def create_metadata(node: Node, resource: str) -> None:
    """Write the resource file, and the DRBD metadata on empty disks. Raises errors.Failed."""
    node.write(FILE, resource, 0o600)
    node.run(
        f"drbdadm down {NAME} 2>/dev/null || :\n"
        f"drbdadm create-md --force {NAME} >&2\n"
        f"mkdir -p -m 700 {DIRECTORY}; cp -p {FILE} {MIRRORED}; sync\n"
        # Pacemaker starts it.
        "systemctl disable --quiet drbd 2>/dev/null || :",
        timeout=METADATA_TIMEOUT,
    )


def make_primary(node: Node, peer: Node) -> None:
    """Make the mirrored disks writable on one node. Raises errors.Failed.

    The first call starts the initial synchronisation from that node.
    """
    for member in (node, peer):
        member.run(f"drbdadm status {NAME} >/dev/null 2>&1 || drbdadm up {NAME} >&2")
    mirror = None

    def connected() -> bool:
        nonlocal mirror
        mirror = status(node)
        return mirror is not None and len(mirror.own) == len(mirror.peer) > 0

    if not wait_until(CONNECT_TIMEOUT, connected):
        raise errors.Failed(
            f"DRBD did not connect between {node.name} and {peer.name} "
            f"within {CONNECT_TIMEOUT:.0f} s",
            remedy=f"check that the firewall allows TCP {PORT}, and see 'drbdadm "
            f"status {NAME}'; then run 'mailha setup' again",
        )
    # If neither side has good data, there is nothing that --force could overwrite.
    is_first = mirror is not None and {*mirror.own, *mirror.peer} == {"Inconsistent"}
    peer.run(f"drbdadm secondary {NAME} >&2")
    node.run(f"drbdadm primary {'--force ' if is_first else ''}{NAME} >&2")


def stop(hosts: Sequence[Node], primary: Node) -> None:
    """Take the resource down, so that Pacemaker can start it. Raises errors.Failed."""
    primary.run(f"drbdadm secondary {NAME} >&2")
    for host in hosts:
        host.run(f"drbdadm down {NAME} >&2")


def why_behind(host: Node) -> str:
    """Return why the peer cannot take over, such as "12.34 % copied", or "" if it can.

    The result is also "" on a machine without a mirrored disk.
    """
    mirror = status(host)
    return mirror.why_behind if mirror else ""


def status(host: Node, resource: str = NAME) -> Mirror | None:
    """Return the state of the mirrored disks, or None while the resource is down."""
    return parse(host.query(f"drbdadm status {shlex.quote(resource)} 2>/dev/null")).get(resource)


class WaitForMirror(Uncommitted):
    """Wait for the first synchronisation. Until then the standby cannot run the site."""

    title = "wait until DRBD has copied the whole disk; the site keeps running"

    def progress(self) -> str:
        """Return how much DRBD has copied."""
        return why_behind(self.node)

    def apply(self) -> None:
        """Wait."""

        def is_synchronised() -> bool:
            self.pair.standby.run(":")  # a dead standby ends the wait
            return not why_behind(self.node)

        if not wait_until(SYNC_TIMEOUT, is_synchronised):
            raise errors.Failed(
                f"the mirrored disk is not up to date ({why_behind(self.node)})",
                remedy=f"see 'drbdadm status {NAME}'",
            )
