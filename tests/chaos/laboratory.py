# SPDX-License-Identifier: GPL-2.0-or-later
"""A cluster with mail running, whose nodes are watched all the while."""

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
from failover.faults import NotPassed, changeover
from failover.mail import Postman
from failover.product import CannotLook, Move, places
from twonode.lab import LabError

LETTERS_PER_SECOND = 1.0
"""To each address. Each round reads all letters since the first one."""

CALM = 10.0
"""Seconds for which all has to be well without a break."""

SILENCE = 5.0
"""Seconds after which an address that has acknowledged nothing is no longer well."""

MENDED_WITHIN = 240.0

OVER = {"kopano": ("../config-sync/kopano.crm",)}
"""What is loaded over an example, so that its agents are hurt as well."""

BOOTED = time.time() - time.monotonic()
"""When the monotonic clock began. The nodes share it with us, whatever their time of day is."""

TROUBLE = (LabError, NotInTime, NotPassed, subprocess.SubprocessError)

# Says several times a second, from when to when it has looked, and what it has seen: which shared
# disks are mounted read-write in any mount namespace, and which addresses are here.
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
    """Notes what a node holds. spells: in order; only ever appended to."""

    def __init__(self, cluster: Cluster, node: str) -> None:
        super().__init__(name=f"witness on {node}", daemon=True)
        self.spells: List[Spell] = []
        self.dismissed = False
        self._cluster = cluster
        self._node = node

    def run(self) -> None:
        """Look again after each end of the node."""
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
                return      # the node died while it spoke
            before, after, held = json.loads(line)
            before, after = before + BOOTED, after + BOOTED
            now = {thing: now.get(thing) or Spell(self._node, thing, after) for thing in held}
            for spell in now.values():
                if not spell.until:
                    self.spells.append(spell)
                spell.until = before


class Laboratory:
    """The cluster of a product's example, with mail to each of its addresses."""

    def __init__(self, product: str, name: str) -> None:
        """Describe it; `up` makes it."""
        made = products.load(product)
        made.over = made.over or OVER.get(product, ())
        self.cluster = Cluster(made, name)
        self.lab = self.cluster.lab
        self.postmen: List[Postman] = []
        self._witnesses: List[Witness] = []
        self._lost: Set[str] = set()

    def up(self, say: Callable[[str], None]) -> None:
        """Make it and let mail run."""
        self.cluster.up(say)
        self.postmen = self.cluster.product.postmen(self.cluster.connect)
        self._witnesses = [Witness(self.cluster, node) for node in NODES]
        threading.Thread(target=self._wake, name="waker", daemon=True).start()
        for postman in self.postmen:
            postman.per_second = LETTERS_PER_SECOND
        for thread in (*self.postmen, *self._witnesses):
            thread.start()

    def _wake(self) -> None:
        while not any(witness.dismissed for witness in self._witnesses):
            for node in NODES:
                wake(self.lab, node)
            time.sleep(1)

    def down(self) -> None:
        """End the mail and remove the laboratory."""
        for witness in self._witnesses:
            witness.dismissed = True
        for postman in self.postmen:
            postman.finish(0)
        self.lab.down()

    # -- how things stand ---------------------------------------------------------------------

    def trouble(self) -> str:
        """Return what is not as it should be, "" if all is well."""
        if not self.cluster.all_run():
            return self.cluster.in_words()
        return "" if self.mail_flows() else "an address takes no mail"

    def mail_flows(self) -> bool:
        """Say whether each address has taken a letter in the last seconds."""
        return all(postman.acknowledged_since(time.time() - SILENCE) for postman in self.postmen)

    def wait_until_well(self, within: float) -> str:
        """Return "" as soon as all has been well for a while, or what is wrong at the limit."""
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

    # -- what is judged -----------------------------------------------------------------------

    def spells(self) -> List[Spell]:
        """Return all that the nodes have held."""
        return [spell for witness in self._witnesses for spell in witness.spells]

    def fencings(self, since: float) -> List[Tuple[float, str]]:
        """Return when a fencing was said to have succeeded, and of whom."""
        return sorted({(round(each.when), each.subject) for node in NODES
                       for each in record.since(self.lab, [node], since, node)
                       if each.kind == "fenced"})

    def tracebacks(self, since: float) -> List[str]:
        """Return the lines that say in a node's journal that a program has ended by an error.

        The stand-ins for BlueMind's and Kopano's programs do not count: they may die of a fault.
        """
        return [f"{node}: {line}" for node in NODES for line in self.lab.execute(
            node, ["journalctl", "--quiet", "--no-pager", "--output=short", f"--since=@{since:.0f}",
                   "--grep=Traceback .most recent call last"],
            timeout=60, check=False).stdout.splitlines()
            if not re.search(r" (java|kopano-\w+)\[", line)]

    def lost(self, say: Callable[[str], None]) -> Set[str]:
        """Return the letters that were acknowledged and are not there as they were sent; each once.

        Raises CannotLook.
        """
        wanted = {receipt.message_id for postman in self.postmen
                  for receipt in list(postman.receipts)}
        state = self.cluster.state()
        if state is None:
            raise CannotLook("no node answers")
        found = self.cluster.product.look_for(wanted, self.lab, places(state.active),
                                              self.cluster.connect, say)
        new = wanted - found - self._lost
        self._lost |= new
        return new

    # -- what a person does -------------------------------------------------------------------

    def mend(self) -> str:
        """Do what a person would until all is well; return what has helped, "" if nothing."""
        for what, do in (("a cleanup", self._clean_up), ("a reset of both nodes", self._reset)):
            for node in NODES:
                self.lab.bmc_on(node)
                self.lab.unmute_ipmi(node)
                self.lab.heal(node)
                self.lab.heal(node, "management")
                self.lab.poweron(node)
            do()
            if not self.wait_until_well(MENDED_WITHIN):
                return what
        return ""

    def _clean_up(self) -> None:
        for node in self.cluster.running_nodes():
            self.lab.execute(node, ["crm_resource", "--cleanup"], timeout=60, check=False)

    def _reset(self) -> None:
        for node in NODES:
            self.lab.reset(node)

    def send_home(self) -> None:
        """Forgive all failures and move each group to the node that it prefers.

        So a round does not depend on those before it. Raises one of TROUBLE.
        """
        self.cluster.clean_up()
        # Where they do not answer yet, a group would go away again.
        self.cluster.wait_until("the pings of both nodes are answered", lambda: all(
            self.lab.execute(NODES[0], ["crm_attribute", "--query", "--quiet", "--lifetime",
                                        "reboot", "--node", node, "--name", "pingd"],
                             timeout=60, check=False).stdout.strip() != "0" for node in NODES))
        for group, home in re.findall(r"(?m)^location \S+ (\S+) \d+: (\S+)$", self.cluster.text):
            self.lab.execute(NODES[0], ["crm_resource", "--clear", "--resource", group], timeout=60)
            members = re.search(rf"(?m)^group {group} ((?:.*\\\n)*.*)$", self.cluster.text)
            assert members, f"{group} is no group"
            last = members[1].split()[-1]
            state = self.cluster.state()
            if state is None or state.only_place(last) != home:
                changeover(self.cluster, self.postmen, Move(group, last, home), lambda line: None)
