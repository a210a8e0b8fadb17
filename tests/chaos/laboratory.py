# SPDX-License-Identifier: GPL-2.0-or-later
"""A cluster with continuous mail delivery, and a record of each node's disks and addresses."""

from __future__ import annotations

import json
import re
import subprocess
import threading
import time
from typing import Callable, Dict, List, Set, Tuple

from chaos.harm import NODES, wake
from chaos.judge import Spell
from failover import products, record
from failover.cluster import Cluster, NotInTime
from failover.faults import NotPassed, switchover
from failover.mail import MailSender
from failover.product import CannotLook, Move, places
from twonode.lab import LabError

MESSAGES_PER_SECOND = 1.0
"""For each address. Each round reads all messages since the start."""

CALM = 10.0
"""Seconds for which the cluster must be healthy without a break."""

SILENCE = 5.0
"""An address counts as down after this many seconds without an acknowledgement."""

REPAIRED_WITHIN = 240.0

OVER = {"kopano": ("../config-sync/kopano.crm",)}
"""Configurations that are added to an example, so that their agents are tested too."""

BOOTED = time.time() - time.monotonic()
"""When the monotonic clock began. The nodes share it with us, whatever their time of day is."""

TROUBLE = (LabError, NotInTime, NotPassed, subprocess.SubprocessError)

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

    def __init__(self, cluster: Cluster, node: str) -> None:
        super().__init__(name=f"witness on {node}", daemon=True)
        self.spells: List[Spell] = []
        self.dismissed = False
        self._cluster = cluster
        self._node = node

    def run(self) -> None:
        """Run the script on the node, and start it again after each reboot."""
        while not self.dismissed:
            try:
                with self._cluster.lab.door(self._node) as door, door.popen(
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


class Laboratory:
    """The cluster of a product's example, with mail to each of its addresses."""

    def __init__(self, product: str, name: str) -> None:
        """Describe the lab; `up` creates it."""
        server = products.load(product)
        server.over = server.over or OVER.get(product, ())
        self.cluster = Cluster(server, name)
        self.lab = self.cluster.lab
        self.senders: List[MailSender] = []
        self._witnesses: List[Witness] = []
        self._lost: Set[str] = set()

    def up(self, say: Callable[[str], None]) -> None:
        """Create the lab, and start the senders."""
        self.cluster.up(say)
        self.senders = self.cluster.product.senders(self.cluster.connect)
        self._witnesses = [Witness(self.cluster, node) for node in NODES]
        threading.Thread(target=self._wake, name="waker", daemon=True).start()
        for sender in self.senders:
            sender.per_second = MESSAGES_PER_SECOND
        for thread in (*self.senders, *self._witnesses):
            thread.start()

    def _wake(self) -> None:
        while not any(witness.dismissed for witness in self._witnesses):
            for node in NODES:
                wake(self.lab, node)
            time.sleep(1)

    def down(self) -> None:
        """Stop the senders, and remove the lab."""
        for witness in self._witnesses:
            witness.dismissed = True
        for sender in self.senders:
            sender.finish(0)
        self.lab.down()

    # -- state --------------------------------------------------------------------------------

    def trouble(self) -> str:
        """Return what is wrong, or "" if the cluster is healthy."""
        if not self.cluster.all_run():
            return self.cluster.summary()
        return "" if self.mail_flows() else "an address accepts no mail"

    def mail_flows(self) -> bool:
        """Return True if each address has accepted a message in the last seconds."""
        return all(sender.acknowledged_since(time.time() - SILENCE) for sender in self.senders)

    def wait_until_well(self, within: float) -> str:
        """Return "" once the cluster has been healthy for CALM, or the problem at the timeout."""
        limit, well_since = time.monotonic() + within, 0.0
        while True:
            trouble = self.trouble()
            if trouble:
                well_since = 0.0
                if time.monotonic() > limit:
                    return trouble
            else:
                well_since = well_since or time.monotonic()
                if time.monotonic() - well_since >= CALM:
                    return ""
            time.sleep(0.5)

    # -- observations -------------------------------------------------------------------------

    def spells(self) -> List[Spell]:
        """Return the periods in which the nodes held disks and addresses."""
        return [spell for witness in self._witnesses for spell in witness.spells]

    def fencings(self, since: float) -> List[Tuple[float, str]]:
        """Return the time and target of each fencing that reported success."""
        return sorted({(round(event.when), event.subject) for node in NODES
                       for event in record.since(self.lab, [node], since, node)
                       if event.kind == "fenced"})

    def tracebacks(self, since: float) -> List[str]:
        """Return the journal lines that start a Python traceback.

        The stand-ins for BlueMind and Kopano are ignored, because a fault may crash them.
        """
        return [f"{node}: {line}" for node in NODES for line in self.lab.execute(
            node, ["journalctl", "--quiet", "--no-pager", "--output=short", f"--since=@{since:.0f}",
                   "--grep=Traceback .most recent call last"],
            timeout=60, check=False).stdout.splitlines()
            if not re.search(r" (java|kopano-\w+)\[", line)]

    def lost(self, say: Callable[[str], None]) -> Set[str]:
        """Return the acknowledged messages that are missing or damaged, each only once.

        Raises CannotLook.
        """
        wanted = {receipt.message_id for sender in self.senders
                  for receipt in list(sender.receipts)}
        state = self.cluster.state()
        if state is None:
            raise CannotLook("no node answers")
        readable = self.cluster.product.look_for(wanted, self.lab, places(state.active),
                                                 self.cluster.connect, say)
        new = wanted - readable - self._lost
        self._lost |= new
        return new

    # -- manual repair ------------------------------------------------------------------------

    def repair(self) -> str:
        """Repair the cluster as an administrator would. Return the step that helped, or ""."""
        for what, action in (("a cleanup", self._clean_up), ("a reset of both nodes", self._reset)):
            for node in NODES:
                self.lab.bmc_on(node)
                self.lab.resume_ipmi(node)
                self.lab.heal(node)
                self.lab.heal(node, "management")
                self.lab.poweron(node)
            action()
            if not self.wait_until_well(REPAIRED_WITHIN):
                return what
        return ""

    def _clean_up(self) -> None:
        for node in self.cluster.running_nodes():
            self.lab.execute(node, ["crm_resource", "--cleanup"], timeout=60, check=False)

    def _reset(self) -> None:
        for node in NODES:
            self.lab.reset(node)

    def send_home(self) -> None:
        """Clean up all failures, and move each group to its preferred node.

        This makes a round independent of the earlier ones. Raises one of TROUBLE.
        """
        self.cluster.clean_up()
        # A group would leave again a node whose pings get no reply yet.
        self.cluster.wait_until("the pings of both nodes are answered", lambda: all(
            self.lab.execute(NODES[0], ["crm_attribute", "--query", "--quiet", "--lifetime",
                                        "reboot", "--node", node, "--name", "pingd"],
                             timeout=60, check=False).stdout.strip() != "0" for node in NODES))
        for group, home in re.findall(r"(?m)^location \S+ (\S+) \d+: (\S+)$", self.cluster.text):
            self.lab.execute(NODES[0], ["crm_resource", "--clear", "--resource", group], timeout=60)
            members = re.search(rf"(?m)^group {group} ((?:.*\\\n)*.*)$", self.cluster.text)
            assert members, f"{group} is not a group"
            last = members[1].split()[-1]
            state = self.cluster.state()
            if state is None or state.only_place(last) != home:
                switchover(self.cluster, self.senders, Move(group, last, home), lambda line: None)
