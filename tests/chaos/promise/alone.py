# SPDX-License-Identifier: GPL-2.0-or-later
"""The site on one node without a cluster: a single server with the same disks and addresses."""

from __future__ import annotations

from chaos.promise.pair import Pair
from chaos.promise.serving import Client, Layout, Served
from mirrored import query

WITHOUT_MAILHA = """
systemctl stop 'mailha-*'
find /etc/systemd/system -name '*mailha*' -prune -exec rm -r {} +
printf '[Unit]\\nWants=%s\\n' "$*" >/etc/systemd/system/site.target
systemctl daemon-reload
"""

MOUNT = """
disk=/mnt/$(basename "$1")
mkdir -p "$disk" "$3"
mountpoint --quiet "$disk" || { mount "$1" "$disk"; mount --make-private "$disk"; }
mount --bind "$disk$2" "$3"
"""

# On a full disk Redis never exits, and its unit has no timeout.
STOP = """
timeout 60 systemctl stop "$@" || systemctl kill --signal=KILL "$@" || :
systemctl stop "$@" || :
systemctl reset-failed
"""


class SingleServer:
    """A node of the snapshot, on which systemd alone runs the site."""

    def __init__(self, pair: Pair, layout: Layout, node: str) -> None:
        """Boot the node, and give it the disks and the addresses. The other node stays off."""
        self._pair = pair
        self._layout = layout
        self._node = node
        pair.roll_back()
        for unit in ("corosync.service", "pacemaker.service"):
            mask = pair.lab.places.machine_disk(node) / "etc/systemd/system" / unit
            mask.symlink_to("/dev/null")
        pair.boot(node)
        pair.sh(node, WITHOUT_MAILHA, *layout.units)
        for mount in layout.mounts:
            pair.sh(node, MOUNT, *mount)
        for address in layout.addresses:
            pair.sh(node, f"ip address add {address} dev eth0")
        pair.lab.client("ip", "neighbour", "flush", "all")

    def start(self, client: Client) -> Served:
        """Start the site's units in one go, as a boot does, and return what they serve."""
        self._pair.sh(self._node, "systemctl restart --no-block site.target")
        return client.finally_served(self._is_idle)

    def stop(self) -> None:
        """Stop the site's units."""
        self._pair.sh(self._node, STOP, *self._layout.units)

    def _is_idle(self) -> bool:
        return not query(self._pair.lab, self._node, "systemctl list-jobs --no-legend").strip()
