# SPDX-License-Identifier: GPL-2.0-or-later
"""The chassis log: the power commands for each node, their senders, and the power states.

The supervisor writes it, so tests use it as the truth about fencing. Fence agents, Pacemaker and
the power button all leave a line here. Only this log records when a node was really off.
"""

from __future__ import annotations

import json
import math
import time
from pathlib import Path
from typing import Dict, List, NamedTuple, Sequence, Tuple

IPMI = "ipmi"           # a request to the BMC by IPMI
IDRAC = "idrac"         # a request to the BMC by SSH
BUTTON = "button"       # a command of the lab, like a button on the machine
NODE = "node"           # an action of the node itself
POWER = "power"         # a change of the power state: "on" or "off"
WATCHDOG = "watchdog"   # "armed", "disarmed" or "reset"
DISK = "disk"           # in a lab with watchdogs: "mounted NAME" or "released NAME"

ORDERS: Dict[Tuple[str, str], str] = {
    ("power", "0"): "power off", ("power", "1"): "power on", ("reset", "1"): "reset",
    ("shutdown", "1"): "shutdown"}
"""Name and value that a BMC sets -> the command in words."""


class Entry(NamedTuple):
    """One line of the log."""

    when: float     # seconds since the epoch
    node: str
    who: str        # one of the names above
    what: str       # a command of ORDERS, "read on", "read off", "on", "off", or other text

    def __str__(self) -> str:
        clock = time.strftime("%H:%M:%S", time.localtime(self.when))
        return f"{clock}.{int(self.when % 1 * 1000):03d}  {self.node}  {self.who:<6}  {self.what}"


class Mount(NamedTuple):
    """A period in which a node had a shared disk mounted, in any mount namespace."""

    node: str
    begin: float            # seconds since the epoch
    end: float = math.inf


class ChassisLog:
    """The log as the supervisor writes it."""

    def __init__(self, path: Path) -> None:
        """Write to this file, one JSON object per line."""
        self._path = path

    def note(self, node: str, who: str, what: str) -> None:
        """Add a line with the current time."""
        with open(self._path, "a") as log:
            log.write(json.dumps(Entry(time.time(), node, who, what)._asdict()) + "\n")


def read(path: Path) -> List[Entry]:
    """Return all entries of a log, in order. A log that does not exist yet is empty."""
    if not path.exists():
        return []
    return [Entry(**json.loads(line)) for line in path.read_text().splitlines()]


def mounts(entries: Sequence[Entry], disk: str) -> List[Mount]:
    """Return the mounts of a disk that the entries record, sorted by their start."""
    periods: List[Mount] = []
    for entry in entries:
        if (entry.who, entry.what) == (DISK, f"mounted {disk}"):
            periods.append(Mount(entry.node, entry.when))
        elif (entry.who, entry.what) == (DISK, f"released {disk}"):
            periods = [mount._replace(end=min(mount.end, entry.when)) if mount.node == entry.node
                       else mount for mount in periods]
    return periods


def orders(pairs: Sequence[str]) -> List[str]:
    """Convert the names and values of a BMC request ("power", "0", ...) into commands in words."""
    return [ORDERS.get((name, value), f"{name} {value}")
            for name, value in zip(pairs[::2], pairs[1::2])]
