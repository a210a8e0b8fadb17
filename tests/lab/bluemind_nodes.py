# SPDX-License-Identifier: GPL-2.0-or-later
"""Nodes with different releases of BlueMind.

Pacemaker does not run here: the tests set up the disks and addresses. All nodes belong to one lab,
so one boot serves all releases.
"""

from __future__ import annotations

import functools
from pathlib import Path
from typing import Dict, Sequence

from bluemind import layout
from bluemind.provision import ADDRESS, DEVICE, PLACE, Provision
from bluemind.releases import Release
from mailserver.recipe import MAIL
from twonode.lab import Lab

RELEASES = {"three": "3.5.19", "four": "4.1.6", "target": "4.9.2", "five": "5.1.0",
            "wrapped": "5.0.7"}
"""The BlueMind release of each node."""

_MOUNT = f"""
mountpoint -q {PLACE} || mount {DEVICE} {PLACE}
for directory in {' '.join(layout.DATA)}; do
    mountpoint -q /var/$directory || mount --bind {PLACE}/$directory /var/$directory
done
"""

_UNMOUNT = f"""
for directory in {' '.join(layout.DATA)}; do
    ! mountpoint -q /var/$directory || umount /var/$directory
done
! mountpoint -q {PLACE} || umount {PLACE}
"""


class Node:
    """A node with a release of BlueMind, and a local disk in place of the shared one."""

    def __init__(self, lab: Lab, name: str, release: Release) -> None:
        """Take over a node of a running lab."""
        self.lab = lab
        self.name = name
        self.release = release

    def sh(self, script: str, *, timeout: float = 120.0, check: bool = True) -> str:
        """Run a shell script and return its output. It must succeed unless check is False."""
        return self.lab.execute(self.name, ["/bin/sh", "-ec" if check else "-c", script],
                                timeout=timeout, check=check).stdout

    def mount(self) -> None:
        """Mount the disk, and bind every directory to its place."""
        self.sh(_MOUNT)

    def unmount(self) -> None:
        """Undo mount()."""
        self.sh(_UNMOUNT)

    def command(self, unit: str, **settings: object) -> None:
        """Set the behaviour of a stand-in (see bluemind.standin.settings), or the default."""
        self.lab.copy_in(self.name, f"/etc/bluemind-standin/{unit}", "".join(
            f"{key} = {value}\n" for key, value in settings.items()).encode())

    def state(self) -> str:
        """Return the state of bm-core, such as CORE_STATE_RUNNING; "" if it does not respond."""
        return self.sh("curl -s --max-time 5 http://127.0.0.1:8090/api/system/installation/state",
                       check=False).strip('"\n')

    def reset(self) -> None:
        """Kill all services, and restore the default behaviour of the stand-ins."""
        # Include the instances that run PostgreSQL and Postfix: the stop of their wrapper units
        # does not wait for them.
        units = "'bm-*' 'postfix*' 'postgresql*'"
        self.sh(f"""
            rm -f /etc/systemd/system/*.d/zz-mailha.conf
            rm -rf /run/mailha /var/lib/mailha
            systemctl daemon-reload
            systemctl kill --signal=KILL {units} 2>/dev/null || :
            systemctl stop {units} 2>/dev/null || :
            systemctl reset-failed
            rm -f /etc/bm/*.disabled /var/log/java_pid*.hprof
            find /etc/bluemind-standin -type f ! -name users -delete
            """)


def lab(name: str, suite: str, wanted: Sequence[str]) -> Lab:
    """Describe the lab. Call `up` and then prepared() to create it.

    wanted: the names of its nodes, which are keys of RELEASES.
    """
    provisions = {node: Provision(RELEASES[node]) for node in wanted}

    def provision(node: str, disk: Path) -> None:
        provisions[node].node(disk, Path(described.plan.image),
                              [Path(layer) for layer in described.plan.layers])

    described = Lab(name, suite=suite, nodes=tuple(wanted), layers=[MAIL],
                    disks={f"bm-{node}": 256 for node in wanted}, provision=[provision])
    return described


def prepared(lab: Lab) -> Dict[str, Node]:
    """Return the lab's nodes by name, with Pacemaker stopped and their disks filled."""
    nodes = {}
    for name in lab.plan.nodes:
        provision = Provision(RELEASES[name])
        node = nodes[name] = Node(lab, name, provision.release)
        node.sh(f"systemctl stop pacemaker corosync; ln -s san-bm-{name} {DEVICE}; "
                f"ip address add {ADDRESS}/32 dev lo")
        provision.fill(functools.partial(lab.execute), name)
    return nodes
