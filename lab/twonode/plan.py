# SPDX-License-Identifier: GPL-2.0-or-later
"""The description of a lab: its nodes, networks, disks, addresses and paths.

The addresses are those that RFC 5737 reserves for documentation. All labs use the same addresses,
which works because each lab has isolated networks.
"""

from __future__ import annotations

import json
import re
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Dict, List, Tuple

RUNTIME = Path("/run/mailha-lab")
DATA = Path("/var/lib/mailha-lab")


class BadPlan(Exception):
    """A lab that cannot be built as asked for."""


@dataclass(frozen=True)
class Network:
    """One of the networks that join the nodes."""

    name: str
    interface: str      # the name of its card on the nodes
    prefix: str         # the first three octets of its addresses

    def address(self, number: int) -> str:
        """Return the address of the host `number`."""
        return f"{self.prefix}.{number}"


LAN = Network("lan", "eth0", "198.51.100")
INTERCONNECT = Network("interconnect", "eth1", "203.0.113")
MANAGEMENT = Network("management", "eth2", "192.0.2")

NETWORKS = (LAN, INTERCONNECT, MANAGEMENT)

CLUSTER_LINKS = (LAN.name, INTERCONNECT.name)
"""The links of Corosync.

The management network is separate, so that split nodes can still fence each other. The tests of a
fence race need that.
"""

OUTSIDE_NUMBER = 1      # the machine outside of the cluster: mail client and administrator
FIRST_NODE_NUMBER = 11
FIRST_BMC_NUMBER = 101

BMC_USER = "fencer"
BMC_OPERATOR = "operator"
"""The IPMI user that may only control the power. It has the same password."""
BMC_PASSWORD = "s3cret"


@dataclass(frozen=True)
class Plan:
    """The description of a lab, which the supervisor reads as JSON."""

    name: str
    suite: str
    image: str
    nodes: Tuple[str, ...]
    disks: Dict[str, int]       # name -> MiB
    post_seconds: float         # the firmware's delay at every power-on except the first
    layers: Tuple[str, ...] = ()        # the layers over the image, the uppermost first
    init: str = "/lib/systemd/systemd"  # the program that a node's first process executes
    watchdogs: Tuple[str, ...] = ()     # the nodes that have a /dev/watchdog
    witness: str = ""                   # a further machine, which is in no cluster
    rented: bool = False                # in the LAN, a node reaches only its gateway directly

    def __post_init__(self) -> None:
        """Refuse names that are not valid as host, interface and file names."""
        for kind, names in (("lab", [self.name]), ("node", self.machines), ("disk", self.disks)):
            for name in names:
                # An interface is called NODE-eth0 and may have 15 characters (<linux/if.h>).
                if not re.fullmatch(r"[a-z][a-z0-9-]{0,9}", name):
                    raise BadPlan(f"{kind} {name!r}: use 1 to 10 of a-z, 0-9 and -, a letter first")
        if not 2 <= len(set(self.nodes)) <= 16 or len(set(self.nodes)) != len(self.nodes):
            raise BadPlan(f"nodes {', '.join(self.nodes)}: name 2 to 16 different ones")
        if self.witness in self.nodes:
            raise BadPlan(f"witness {self.witness}: give it a name that no node has")
        if not set(self.watchdogs) <= set(self.nodes):
            raise BadPlan(f"watchdogs {', '.join(self.watchdogs)}: name only nodes")

    @property
    def machines(self) -> Tuple[str, ...]:
        """The nodes and the witness."""
        return (*self.nodes, self.witness) if self.witness else self.nodes

    def to_json(self) -> str:
        """Return the plan as text."""
        return json.dumps(asdict(self))

    @classmethod
    def from_json(cls, text: str) -> Plan:
        """Parse the result of `to_json`."""
        fields = json.loads(text)
        for name in ("nodes", "layers", "watchdogs"):
            fields[name] = tuple(fields.get(name, ()))
        return cls(**fields)

    def number(self, node: str) -> int:
        """Return the index of the node, from 0. Raises BadPlan for an unknown node."""
        if node not in self.machines:
            raise BadPlan(f"no node {node!r}; there are {', '.join(self.machines)}")
        return self.machines.index(node)

    def address(self, node: str, network: Network = LAN) -> str:
        """Return the address of a node in a network."""
        return network.address(FIRST_NODE_NUMBER + self.number(node))

    def bmc_address(self, node: str) -> str:
        """Return the address of a node's BMC."""
        return MANAGEMENT.address(FIRST_BMC_NUMBER + self.number(node))


@dataclass(frozen=True)
class Places:
    """The paths of the lab `name` on the host."""

    name: str

    @property
    def runtime(self) -> Path:
        """The directory for files that a reboot of the host removes."""
        return RUNTIME / self.name

    @property
    def control(self) -> Path:
        """The socket on which the supervisor takes requests."""
        return self.runtime / "control"

    @property
    def supervisor(self) -> Path:
        """The file that identifies the supervisor's process."""
        return self.runtime / "supervisor"

    @property
    def plan(self) -> Path:
        """The file with the plan of the running lab."""
        return self.runtime / "plan.json"

    @property
    def lock(self) -> Path:
        """The file that is locked while the lab is brought up or down."""
        return RUNTIME / f"{self.name}.lock"

    @property
    def log(self) -> Path:
        """The supervisor's log. It is kept until the lab is started again."""
        return RUNTIME / f"{self.name}.log"

    @property
    def chassis_log(self) -> Path:
        """The file in which the supervisor logs the power of the nodes."""
        return self.runtime / "chassis.log"

    @property
    def cpu_log(self) -> Path:
        """The file in which the supervisor logs the CPU time of the nodes."""
        return self.runtime / "cpu.log"

    @property
    def data(self) -> Path:
        """The directory for disks and machines, on a real disk of the host."""
        return DATA / self.name

    @property
    def suite(self) -> Path:
        """The layer with the installed mailha package."""
        return self.data / "suite"

    @property
    def cgroup(self) -> str:
        """The name of the lab's cgroup below the root of the version 2 hierarchy."""
        return f"mailha-lab-{self.name}"

    def disk_image(self, disk: str) -> Path:
        """The image file of a shared disk."""
        return self.data / "disks" / f"{disk}.img"

    def machine(self, name: str) -> Path:
        """The directory of one machine: its local disk, and the mount point of its root."""
        return self.data / "machines" / name

    def machine_disk(self, name: str) -> Path:
        """The local disk of a machine: the upper directory of its overlay."""
        return self.machine(name) / "disk"

    def console(self, name: str) -> Path:
        """The output of a machine before its systemd has a journal."""
        return self.runtime / f"console-{name}"


def existing() -> List[str]:
    """Return the names of the labs that have left anything on this host, running or not."""
    return sorted({path.name for base in (RUNTIME, DATA) if base.is_dir()
                   for path in base.iterdir() if path.is_dir()})
