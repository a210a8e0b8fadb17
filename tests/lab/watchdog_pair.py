# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair with watchdogs and running mail, for testing one fault after the other."""

from __future__ import annotations

import contextlib
import os
import subprocess
import time
from xml.etree import ElementTree

from conftest import SUITE, keep
from waiting import wait_for

from failover import record
from failover.product import places
from failover.watchdogs import MAIL_DISK, NODES, WITNESS, WatchdogCluster
from twonode.lab import LabError

DEATHS = {("watchdog", "reset"), ("node", "reboots"), ("node", "sysrq"), ("ipmi", "power off")}
"""The entries of the chassis log that show that the cluster has reset or powered off a node."""

WITHOUT_BMCS = """
cibadmin --delete-all --force --xpath //fencing-level
for node in alice bob; do crm_resource -r fence_$node --meta -p target-role -v Stopped; done
crm_resource --wait
"""

# The fault is over, so a node need not wait at its boot.
REPAIR = """
[ "$(systemctl is-active mailha-boot-delay)" != activating ] || systemctl kill mailha-boot-delay
systemctl start --no-block pacemaker
! grep -q model: /etc/corosync/corosync.conf || systemctl start --no-block corosync-qdevice
"""


@contextlib.contextmanager
def running(**options):
    """Start a healthy pair. options: passed to WatchdogCluster."""
    cluster = WatchdogCluster(f"t{os.getpid()}-w", SUITE, post_seconds=5.0, **options)
    with keep(cluster.lab):
        cluster.up()
        yield Pair(cluster)


class Pair:
    """active, standby: the nodes, as they were at the fault. start: the time of the fault."""

    def __init__(self, cluster):
        self.cluster, self.lab = cluster, cluster.lab
        self._has_bmcs = True

    @contextlib.contextmanager
    def fault(self, *, bmcs=False):
        """Test one fault. It must not cause two mounts, or lose an acknowledged message."""
        self.repair()
        if not self.cluster.with_disk and bmcs != self._has_bmcs:
            self.cluster.load_fencing() if bmcs else self.sh(NODES[0], WITHOUT_BMCS)
            self._has_bmcs = bmcs
        self.active = self.lab.mounts(MAIL_DISK)[-1].node
        [self.standby] = set(NODES) - {self.active}
        self.sender = self.cluster.product.senders(self.cluster.connect)[0]
        self.sender.per_second = 2.0
        self.sender.start()
        try:
            wait_for("the first message", lambda: self.sender.receipts)
            self.start = time.time()
            yield
        finally:
            print(f"\nFIGURES {self.figures()}", flush=True)
            self.sender.finish(0)
        self.repair()
        assert all(margin > 0 for margin in self.margins()), "two nodes had the disk at once"
        wanted = {receipt.message_id for receipt in self.sender.receipts}
        where = places(self.cluster.state().active)
        assert not wanted - self.cluster.product.look_for(wanted, self.lab, where,
                                                          self.cluster.connect, print)
        self.sh(where["postfix"], "doveadm expunge -A mailbox INBOX all")

    def sh(self, machine, script):
        """Return the output of a script; "" if the machine is down or dies meanwhile."""
        try:
            return self.lab.execute(machine, ["sh", "-c", script], timeout=180, check=False).stdout
        except (LabError, subprocess.CalledProcessError):
            return ""

    def at(self, seconds):
        """Sleep until this many seconds after the fault."""
        time.sleep(max(0.0, self.start + seconds - time.time()))

    def repair(self):
        """Undo every fault, and wait until the pair is healthy."""
        machines = self.lab.plan.machines
        for number, machine in enumerate(machines):
            for other in machines[:number]:
                self.lab.reconnect(machine, other)
            self.lab.thaw(machine)
            if machine != WITNESS:
                self.lab.plug_in(machine)
            self.lab.poweron(machine)
        self.cluster.wait_until("the pair is healthy", self._is_repaired)

    def _is_repaired(self):
        for node in NODES:
            self.sh(node, REPAIR)
        if any(self.lab.online(node) != set(NODES) for node in NODES):
            return False
        self.sh(NODES[0], "crm_attribute --name maintenance-mode --delete; "
                          "crm_resource --clear --resource dovecot; crm_resource --wait -T 20s")
        state = self.cluster.state()
        if state and state.failures:
            self.sh(NODES[0], "crm_resource --cleanup")
            return False
        return self.cluster.all_run() and (self.cluster.with_disk or self.cluster.witness_votes())

    # Observations since the fault

    def deaths(self):
        """Return the seconds from the fault to the first reset or power-off of each node."""
        return {entry.node: entry.when - self.start
                for entry in reversed(self.lab.chassis_log(since=self.start))
                if (entry.who, entry.what) in DEATHS}

    def mounts(self):
        """Return the mount at the time of the fault, and the later ones."""
        return [mount for mount in self.lab.mounts(MAIL_DISK) if mount.end > self.start]

    def margins(self):
        """Return the seconds between each release of the disk and the next mount."""
        mounts = self.mounts()
        return [later.begin - min(earlier.end, time.time())
                for earlier, later in zip(mounts, mounts[1:])]

    def outage(self):
        """Return the longest time in seconds in which no message was accepted."""
        times = [self.start, *(receipt.when for receipt in
                               self.sender.acknowledged_since(self.start)), time.time()]
        return max(later - earlier for earlier, later in zip(times, times[1:]))

    def seen(self, node, kind):
        """Return the seconds from the fault to each record.Happening of this kind on a node."""
        return [happening.when - self.start for happening in
                record.since(self.lab, [node], self.start, node) if happening.kind == kind]

    def figures(self):
        """Return the measurements as one line."""
        def seconds(values):
            return " ".join(f"{value:.1f}" for value in values) or "-"

        deaths = ", ".join(f"{'active' if node == self.active else 'standby'} {when:.1f}"
                           for node, when in self.deaths().items())
        return (f"outage {self.outage():.1f}; reset {deaths or '-'}; "
                f"rejoined {seconds(self.seen(self.standby, 'back'))}; "
                f"fenced {seconds(self.seen(self.standby, 'fenced'))}; "
                f"mount {seconds(mount.begin - self.start for mount in self.mounts()[1:])}; "
                f"margin {seconds(self.margins())}; load {os.getloadavg()[0]:.0f}")

    # Waiting for the outcome

    def wait_for_mail(self, after=0.0):
        """Wait for a message that is accepted at least `after` seconds after the fault."""
        wait_for("an accepted message",
                 lambda: self.sender.acknowledged_since(self.start + after))

    def wait_for_new_mount(self):
        """Wait until a node has mounted the disk again, and accepts mail."""
        mount = wait_for("a new mount", lambda: self.mounts()[1:])[0]
        self.wait_for_mail(mount.begin - self.start)

    def wait_until_idle(self):
        """Wait until no fencing is pending, and mail is accepted."""
        wait_for("the end of all fencing", self._is_idle)
        self.wait_for_mail(time.time() - self.start)

    def _is_idle(self):
        outputs = [self.sh(node, "crm_mon -1 --output-as=xml --include=fencing") for node in NODES]
        views = [ElementTree.fromstring(text) for text in outputs
                 if "<nodes>" in text and "</pacemaker-result>" in text]    # a node may just die
        return views and not any(view.find(path) is not None for view in views for path in (
            "nodes/node[@unclean='true']", ".//fence_event[@status='pending']",
            ".//resource[@id='postfix'][@active='false']"))


# The steps of a fault. "active" and "standby" stand for the nodes.

def lab(verb, *machines):
    return lambda pair: getattr(pair.lab, verb)(*(getattr(pair, name, name) for name in machines))


def on(machine, script):
    return lambda pair: pair.sh(getattr(pair, machine, machine), script)


def at(seconds):
    return lambda pair: pair.at(seconds)


def signal(name, program):
    process = "cat /run/sbd.pid" if program == "sbd" else f"pidof {program}"
    return on("active", f"kill -s {name} $({process})")


def stall(seconds):
    return on("active", f"set -- $(pidof corosync); kill -STOP $1; sleep {seconds}; kill -CONT $1")


def run_steps(pair, steps):
    for step in steps:
        step(pair)


SPLIT = lab("separate", "active", "standby")
ISOLATED = [SPLIT, lab("separate", "active", WITNESS)]
