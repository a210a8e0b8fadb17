# SPDX-License-Identifier: GPL-2.0-or-later
"""Threads that watch who has the disks, addresses and services, and whether mail arrives."""

from __future__ import annotations

import collections
import contextlib
import imaplib
import json
import os
import re
import subprocess
import threading
import time
from pathlib import Path
from typing import Callable, Dict, List, Set, Tuple

from chaos.harm import NODES, group_of
from chaos.judge import GREEN_FOR, Green, Spell
from twonode.lab import Lab, LabError

BOOTED = time.time() - time.monotonic()
"""When the monotonic clock began. The nodes share it with us, whatever their time of day is."""

COUNT_INTERVAL, STATUS_INTERVAL, SERVICE_INTERVAL = 3.0, 10.0, 0.5

# Prints several times a second: the start and end of the scan, the shared disks that are mounted
# read-write in any mount namespace, and the local addresses.
WITNESS = r"""
import json, os, re, time
while True:
    before, held, seen = time.monotonic(), set(), set()
    for process in filter(str.isdigit, os.listdir("/proc")):
        try:
            namespace = os.readlink(f"/proc/{process}/ns/mnt")
            if namespace in seen:
                continue
            with open(f"/proc/{process}/mountinfo") as mounts:
                for line in mounts:
                    source, options = line.split(" - ")[1].split()[1:3]
                    if source.startswith("/dev/san-") and options.split(",")[0] == "rw":
                        held.add(source)
            seen.add(namespace)
        except OSError:
            pass
    with open("/proc/net/fib_trie") as routes:
        held.update(re.findall(r"\|-- (?!127\.)([\d.]+)\n\s+/32 host LOCAL", routes.read()))
    print(json.dumps([before, time.monotonic(), sorted(held)]), flush=True)
    time.sleep(0.3)
"""


class Witness(threading.Thread):
    """Records the disks and addresses of a node. spells: in order; append-only."""

    def __init__(self, lab: Lab, node: str) -> None:
        super().__init__(name=f"witness on {node}", daemon=True)
        self.spells: List[Spell] = []
        self.dismissed = False
        self._lab = lab
        self._node = node

    def run(self) -> None:
        """Run the script on the node, and start it again after each reboot."""
        while not self.dismissed:
            try:
                with self._lab.door(self._node) as door, door.popen(
                        ["python3", "-c", WITNESS], stdin=subprocess.DEVNULL,
                        stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as child:
                    self._listen(child)
            except (LabError, subprocess.SubprocessError):
                time.sleep(0.3)

    def _listen(self, child: "subprocess.Popen[bytes]") -> None:
        now: Dict[str, Spell] = {}
        assert child.stdout is not None
        for line in child.stdout:
            if not line.endswith(b"\n"):
                return      # the node died in the middle of a line
            before, after, held = json.loads(line)
            before, after = before + BOOTED, after + BOOTED
            now = {item: now.get(item) or Spell(self._node, item, after) for item in held}
            for spell in now.values():
                if not spell.until:
                    self.spells.append(spell)
                spell.until = before


class ServiceWatch(threading.Thread):
    """Records the services of both nodes, from the host's view of their cgroups.

    pattern: matches the names of the units, without instance and type, and of the programs.
    spells: in order; append-only. A spell ends when none of its processes is left.
    """

    def __init__(self, lab: Lab, pattern: str) -> None:
        super().__init__(name="service watch", daemon=True)
        self.spells: List[Spell] = []
        self.dismissed = False
        self._groups = {node: group_of(lab, node) for node in NODES}
        self._pattern = re.compile(pattern)

    def run(self) -> None:
        """Look until the thread is dismissed."""
        known: Dict[Tuple[str, str], Tuple[Spell, Set[str]]] = {}
        while not self.dismissed:
            for node in NODES:
                before = time.time()
                for name, processes in self._scan(node).items():
                    spell, earlier = known.get((node, name), (None, set()))
                    if spell is None or not processes & earlier:
                        spell = Spell(node, name, time.time())
                        self.spells.append(spell)
                    spell.until = before
                    known[node, name] = spell, processes
            time.sleep(SERVICE_INTERVAL)

    def _scan(self, node: str) -> Dict[str, Set[str]]:
        """Return the processes of each service that runs on a node."""
        services = collections.defaultdict(set)
        for directory, _, _ in os.walk(self._groups[node]):
            unit = re.split(r"[@.]", os.path.basename(directory))[0]
            for process in _words(f"{directory}/cgroup.procs"):
                names = [unit, *_words(f"/proc/{process}/comm")]
                for name in filter(self._pattern.fullmatch, names):
                    services[name].add(process)
        return services


def _words(path: str) -> List[str]:
    """Return the words of a file; none if its process or cgroup has gone."""
    with contextlib.suppress(OSError):
        return Path(path).read_text(errors="replace").split()
    return []


class FlowWatch(threading.Thread):
    """Counts a user's messages. When none has arrived for long, it asks `mailha status`.

    log_in: returns an IMAP client of that user.
    arrived: when the user last saw a new message.
    asked: how often the status was asked. greens: the answers with exit code 0; append-only.
    """

    def __init__(self, lab: Lab, log_in: Callable[[], imaplib.IMAP4]) -> None:
        super().__init__(name="flow watch", daemon=True)
        self.arrived = time.time()
        self.asked = 0
        self.greens: List[Green] = []
        self.dismissed = False
        self._lab = lab
        self._log_in = log_in
        self._count = 0

    def run(self) -> None:
        """Count and ask until the thread is dismissed."""
        while not self.dismissed:
            if self._has_new_mail() or time.time() - self.arrived <= GREEN_FOR:
                time.sleep(COUNT_INTERVAL)
                continue
            answers = [self._green_status(node) for node in NODES]
            if not self._has_new_mail():        # otherwise the status may have been right
                self.greens += filter(None, answers)
            time.sleep(STATUS_INTERVAL)

    def _has_new_mail(self) -> bool:
        try:
            with self._log_in() as client:
                count = int(client.select("INBOX", readonly=True)[1][0])
        except (OSError, LabError, ValueError, imaplib.IMAP4.error):
            return False
        before, self._count = self._count, count
        if count > before:
            self.arrived = time.time()
        return count > before

    def _green_status(self, node: str) -> Green | None:
        now = time.time()
        try:
            result = self._lab.execute(node, ["mailha", "status"], timeout=60, check=False)
        except (LabError, subprocess.SubprocessError):
            return None
        self.asked += 1
        return None if result.returncode else Green(now, node, now - self.arrived, result.stdout)
