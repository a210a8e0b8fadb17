# SPDX-License-Identifier: GPL-2.0-or-later
"""Mirror a local disk of each machine with DRBD 8.4 or 9, where there is no shared disk.

One resource contains all mail disks, so that writes to different disks keep their order. Setup
creates and fills the resource. After that only Pacemaker starts it and chooses the primary.
"""

from __future__ import annotations

import math
import re
import secrets
from typing import Mapping, Sequence

from mailha.common import errors
from mailha.node.drbd import OUTDATED, Mirror, parse
from mailha.pair.node import NO_SUCH_PROGRAM, TIMEOUT, Node
from mailha.pair.paths import DIRECTORY, MARKER, MIRRORED
from mailha.pair.software import install_hint
from mailha.pair.waiting import wait_until
from mailha.site.hardware.disks import DRBD_NOT_CONFIGURED
from mailha.site.hardware.kernel_modules import DRBD_REMEDY
from mailha.site.model.model import backing_disks
from mailha.steps import blocks
from mailha.steps.corosync import CommonNetwork
from mailha.steps.state import Uncommitted
from mailha.steps.step import Step

NAME = "mail"
FILE = f"/etc/drbd.d/{NAME}.res"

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

MANUAL = "/usr/share/doc/mailha/docs/drbd.md"

LIST_DISKS = """file=$(mktemp); trap 'rm -f "$file"' EXIT; cat >"$file"
drbdadm -c "$file" sh-ll-dev "$1"
"""
"""Reads a resource file from stdin. The trap removes the copy, which holds the shared secret."""

CLEAR_OUTDATED = """trap 'drbdadm attach "$1"' EXIT
drbdadm detach "$1"
minors=$(drbdadm sh-minor "$1")
for minor in $minors; do drbdadm -- --force :::::1 set-gi "minor-$minor"; done
"""
"""Sets the sixth field of DRBD 8.4's metadata, "was up to date", and keeps all others."""


def require_drbd(hosts: Sequence[Node]) -> None:
    """Raise errors.Failed if a machine lacks DRBD, or already has other DRBD resources.

    Both machines need the same major release of the kernel module, because 8.4 and 9 have different
    configurations.
    """
    releases = {}
    for host in hosts:
        if not host.has_program("drbdadm"):
            raise errors.Failed(
                f"drbdadm is not installed on {host.name}", remedy=install_hint(host, "drbd-utils")
            )
        releases[host.name] = version = release(host)
        if version < (8, 4):
            raise errors.Failed(
                f"the kernel on {host.name} has no module for DRBD 8.4 or 9", remedy=DRBD_REMEDY
            )
        others = set(_resources(host)) - {NAME}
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


def _resources(host: Node) -> list[str]:
    """Return the resources that drbdadm could start on a machine."""
    answers = (0, *DRBD_NOT_CONFIGURED, NO_SUCH_PROGRAM)
    return host.run(["drbdadm", "sh-resources"], accept=answers).split()


def release(host: Node) -> tuple[int, int]:
    """Return the kernel's DRBD release, such as (8, 4), or (0, 0) if there is none."""
    host.attempt(["modprobe", "drbd"])  # without a module, drbdadm reports the release 0
    output = host.run(["drbdadm", "--version"], accept=(0, NO_SUCH_PROGRAM))
    code = re.search(r"^DRBD_KERNEL_VERSION_CODE=0x0*([0-9a-f]+)", output, re.MULTILINE)
    number = int(code[1], 16) if code else 0
    return number >> 16, number >> 8 & 255


def devices(count: int) -> list[str]:
    """Return the names of the mirrored disks."""
    return [f"/dev/drbd{volume}" for volume in range(count)]


def size_with_metadata(size: int) -> int:
    """Return the size of the smallest disk that holds a mirrored disk. Both are in bytes."""
    total = 0
    while True:
        # The superblock and the activity log take 36 KiB, and the bitmap 4 KiB for each 128 MiB.
        needed = size + (36 << 10) + math.ceil(total / (128 << 20)) * (4 << 10)
        if needed == total:
            return total
        total = needed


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
    existing = hosts[0].read(FILE) or ""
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
    return host.run(["uname", "-n"])


def require_no_foreign_resource(host: Node) -> None:
    """Raise errors.Failed if the administrator has a resource or a file of setup's name."""
    text = (host.read(FILE) or "").strip()
    if not text.startswith(MARKER) and (text or NAME in _resources(host)):
        raise errors.Failed(
            f"{host.name} has a DRBD resource '{NAME}' that setup has not created",
            remedy=f"remove it, or configure the cluster by hand: see {MANUAL}",
        )


def require_disks(host: Node, resource: str, disks: Sequence[str]) -> None:
    """Raise errors.Failed unless drbdadm reads exactly these disks from a resource's text."""
    parsed = host.script(LIST_DISKS, NAME, stdin=resource).splitlines()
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
    settings = (f'disk "{disk}"' for disk in disks)
    rest = re.sub(r'(?<![\w-])disk\s+"?/[^";]+"?', lambda _: next(settings), rest, count=len(disks))
    return head + keyword + (name or old_name) + rest


def _measure_resync_rate(
    hosts: Sequence[Node], link: CommonNetwork, disks: Mapping[str, Sequence[str]]
) -> int:
    """Return a third of the speed of the slowest link or disk in MiB/s, at most MAX_RATE."""
    speeds: list[float | None] = [3.0 * MAX_RATE]
    for host, card in zip(hosts, link.cards):
        speeds.append(_link_speed(host, card.name))
        for disk in disks[host.name]:  # a volume may not exist yet
            speeds.append(host.call(blocks.read_speed, path=disk, mebibytes=SAMPLE_MIB))
    slowest = min(speed for speed in speeds if speed is not None)
    return max(1, int(slowest / 3))


def _link_speed(host: Node, interface: str) -> float | None:
    """Return the speed of an interface in MB/s. Many virtual ones report -1, or fail the read."""
    megabits = host.run(["cat", f"/sys/class/net/{interface}/speed"], accept=(0, 1))
    return int(megabits) / 8 if megabits.isdigit() and megabits != "0" else None


def has_metadata(node: Node, disks: Sequence[str]) -> bool:
    """Return True if an earlier run has written DRBD metadata to these disks of a node."""
    resource = node.read(MIRRORED)
    return resource is not None and backing_disks(resource).get(node.name) == list(disks)


def release_disks(node: Node) -> None:
    """Take down what an earlier run has started. A missing resource is no error."""
    node.attempt(["drbdadm", "down", NAME], timeout=METADATA_TIMEOUT)


def create_metadata(node: Node, resource: str) -> None:
    """Write the resource file, and the DRBD metadata on empty disks. Raises errors.Failed."""
    node.write(FILE, resource, 0o600)
    release_disks(node)
    node.run(["drbdadm", "create-md", "--force", NAME], timeout=METADATA_TIMEOUT)
    # Pacemaker starts DRBD. Not every distribution has this unit.
    node.attempt(["systemctl", "disable", "--quiet", "drbd"], timeout=METADATA_TIMEOUT)
    node.make_directory(DIRECTORY, 0o700)
    node.write(MIRRORED, resource, 0o600)
    node.run(["sync"], timeout=METADATA_TIMEOUT)


def is_up(node: Node, resource: str = NAME) -> bool:
    """Return True if a resource is running on a node."""
    return node.succeeds(["drbdadm", "status", resource])


def is_primary(node: Node) -> bool:
    """Return True if the resource is running on a node as the primary."""
    result = node.attempt(["drbdadm", "role", NAME])
    return result.code == 0 and result.stdout.startswith("Primary")


def make_primary(node: Node, peer: Node) -> None:
    """Make the mirrored disks writable on one node. Raises errors.Failed.

    The first call starts the initial synchronisation from that node.
    """
    for member in (node, peer):
        if not is_up(member):
            member.run(["drbdadm", "up", NAME])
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
    peer.run(["drbdadm", "secondary", NAME])
    if mirror is not None and {*mirror.own, *mirror.peer} == {"Inconsistent"}:
        # Neither side has good data, so there is nothing that --force could overwrite.
        node.run(["drbdadm", "primary", "--force", NAME])
    else:
        node.run(["drbdadm", "primary", NAME])


def force_primary(node: Node, resource: str) -> None:
    """Promote a copy that does not see the other one, and may be old. Raises errors.Failed.

    Forcing an Outdated disk of DRBD 8.4 begins two generations of the data at once, and forgets the
    one that the other node has. That node would return to a split brain, although it has written
    nothing. So the disk becomes Consistent first. DRBD still notices a true split brain.
    """
    mirror = status(node, resource)
    if mirror and OUTDATED in mirror.own and release(node) < (9, 0):
        node.script(CLEAR_OUTDATED, resource, timeout=METADATA_TIMEOUT)
    node.run(["drbdadm", "primary", "--force", resource], timeout=METADATA_TIMEOUT)


def stop(hosts: Sequence[Node], primary: Node) -> None:
    """Take the resource down, so that Pacemaker can start it. Raises errors.Failed."""
    primary.run(["drbdadm", "secondary", NAME])
    for host in hosts:
        host.run(["drbdadm", "down", NAME])


def why_behind(host: Node) -> str:
    """Return why the peer cannot take over, such as "12.34 % copied", or "" if it can."""
    mirror = status(host)
    return mirror.why_behind if mirror else f"DRBD reports no state on {host.name}"


def status(host: Node, resource: str = NAME) -> Mirror | None:
    """Return the state of the mirrored disks, or None while the resource is down."""
    # No exit code separates a stopped resource from an error: 10 is also a syntax error, 1 an
    # unknown resource, and 20 a kernel without the module.
    result = host.attempt(["drbdadm", "status", resource])
    return parse(result.stdout.strip()).get(resource) if result.code == 0 else None


class WaitForMirror(Uncommitted):
    """Wait for the first synchronisation. Until then the standby cannot run the site."""

    title = "wait until DRBD has copied the whole disk; the site keeps running"

    def progress(self) -> str:
        """Return how much DRBD has copied."""
        return why_behind(self.node)

    def apply(self) -> None:
        """Wait."""

        def has_ended() -> bool:
            self.pair.standby.run(["true"])  # a dead standby ends the wait
            mirror = status(self.node)
            return mirror is None or not mirror.why_behind

        wait_until(SYNC_TIMEOUT, has_ended)
        if behind := why_behind(self.node):
            raise errors.Failed(
                f"the mirrored disk is not up to date ({behind})",
                remedy=f"see 'drbdadm status {NAME}'",
            )


class WaitForCopy(Step):
    """Wait until DRBD has filled the disks of the node `name` from those of `source`."""

    title = "wait until DRBD has copied the whole disk; no failover is possible until then"

    def __init__(self, source: Node, name: str, resource: str = NAME) -> None:
        super().__init__(source)
        self._name = name
        self._resource = resource

    def done(self) -> bool:
        """Return True if both copies are up to date."""
        return not self.progress()

    def progress(self) -> str:
        """Return how much DRBD has copied, or why it copies nothing."""
        mirror = status(self.node, self._resource)
        return mirror.why_behind if mirror else f"it has stopped on {self.node.name}"

    def apply(self) -> None:
        """Wait while the copy makes progress."""

        def is_copying() -> bool:
            return self.progress().endswith("copied")

        while not self.done():
            if not wait_until(CONNECT_TIMEOUT, lambda: is_copying() or self.done()):
                raise errors.Failed(
                    f"DRBD is not copying the disk to {self._name}: {self.progress()}",
                    remedy=f"see 'dmesg' there, and check that the firewall allows TCP {PORT}",
                )
            wait_until(TIMEOUT, lambda: not is_copying())
