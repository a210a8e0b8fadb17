# SPDX-License-Identifier: GPL-2.0-or-later
"""Lead a real DRBD through each state that mailha asks about, and note what its programs print.

No cluster runs. The resource file is setup's, with a handler whose exit code the test chooses.
"""

from __future__ import annotations

import json
from ipaddress import IPv4Interface
from types import SimpleNamespace

from bare_machines import booted
from drbd_records import STATUS, Answer
from mirrored import LONG_TIMEOUT, query
from twonode.plan import INTERCONNECT
from waiting import wait_for
from whole_sites import sh

from mailha.cluster import drbd_handler
from mailha.steps import drbd
from mailha.steps.corosync import CommonNetwork, NetworkCard

NODES = ("alice", "bob")
QUERIES = (STATUS, *(f"drbdadm {verb} mail" for verb in ("status", "role", "dstate", "cstate")))

VOLUMES = ("/dev/data/first", "/dev/data/second")

HANDLER = """#!/bin/sh
[ "$1" = fence ] || exit 0
until [ -s /run/verdict ]; do sleep 0.2; done
exit $(cat /run/verdict)
"""

RUN_EACH = """import json, subprocess, sys
results = [subprocess.run(line.split(), capture_output=True, text=True) for line in sys.argv[1:]]
print(json.dumps([[result.returncode, result.stdout, result.stderr] for result in results]))"""

FAIL = """disk=$(drbdadm sh-ll-dev mail/0); dmsetup table $disk >/run/table
dmsetup load $disk --table "0 $(blockdev --getsz $disk) error"; dmsetup resume $disk"""
RECOVER = "disk=$(drbdadm sh-ll-dev mail/0); dmsetup load $disk /run/table; dmsetup resume $disk"
ERASE = "blkdiscard --force --zeroout $(drbdadm sh-ll-dev mail/0)"
WRITE = "dd if=/dev/urandom of=/dev/drbd0 bs=4k count=1 oflag=direct"

FAST_SYNC = "drbdadm disk-options --c-plan-ahead=0 --resync-rate=50M mail"


class Recorder:
    """Two machines with the volume group "data". answers: as drbd_records.records()."""

    def __init__(self, lab):
        self.lab, self.answers = lab, {}

    def record_all(self):
        for stage in (
            self.create,
            self.synchronise,
            self.disconnect,
            self.lose_disk_of_standby,
            self.lose_disk_of_primary,
            self.lose_standby,
            self.lose_primary,
            self.split_brain,
            self.use_two_volumes,
        ):
            stage()
        return self.answers

    def create(self):
        self._configure(VOLUMES[:1])
        self._on_both(f"modprobe drbd; echo {drbd_handler.OUTDATED} >/run/verdict")
        self._ask("new disks", "bob", "drbdadm --version", "drbdadm sh-resources")
        self._ask("new disks", "bob", "drbdadm sh-minor mail", "drbdadm sh-ll-dev minor-0")
        self._note("new disks")
        self._ask("new disks", "bob", "drbdadm up mail")
        self._on_both("drbdadm down mail; drbdadm create-md --force mail")
        self._note("down, never synchronised")
        self._ask(
            "down, never synchronised",
            "bob",
            *(f"drbdadm {verb} mail" for verb in ("primary", "secondary", "net-options", "down")),
        )
        sh(self.lab, "alice", "drbdadm up mail")
        self._note("alone, never synchronised", alice="WFConnection")
        sh(self.lab, "bob", "drbdadm up mail")
        both = "Connected Inconsistent/Inconsistent"
        self._note("connected, never synchronised", alice=both, bob=both)
        self._ask("connected, never synchronised", "alice", "drbdadm primary mail")

    def synchronise(self):
        sh(self.lab, "alice", "drbdadm primary --force mail")
        self._note("syncing", alice="SyncSource", bob="SyncTarget")
        self._ask("syncing", "alice", "cat /proc/drbd")
        sh(self.lab, "alice", "drbdadm secondary mail")
        self._note("syncing, no primary", alice="SyncSource", bob="Secondary/Secondary")
        self._finish_sync()
        self._note("in sync, no primary")
        sh(self.lab, "alice", "drbdadm primary mail")
        self._note("in sync", alice="Primary/", bob="/Primary")
        self._ask("in sync", "bob", "drbdadm primary mail", "drbdadm create-md --force mail")
        sh(self.lab, "bob", WRITE.replace("/dev/drbd0", VOLUMES[0]))
        sh(self.lab, "alice", "drbdadm verify mail")
        self._note("copies differ", **dict.fromkeys(NODES, "cs:Connected out-of-sync:4"))

    def disconnect(self):
        sh(self.lab, "bob", "drbdadm disconnect mail")
        self._note("standby disconnected", alice="WFConnection /Outdated", bob="StandAlone")
        sh(self.lab, "bob", "drbdadm connect mail")
        self._finish_sync()
        sh(self.lab, "bob", "drbdadm down mail")
        self._note("standby stopped", alice="WFConnection /Outdated", bob="")
        sh(self.lab, "alice", "drbdadm down mail")
        self._note("both stopped")
        sh(self.lab, "bob", "drbdadm up mail")
        self._note("standby started alone", bob="WFConnection")
        sh(self.lab, "alice", "drbdadm up mail")
        self._finish_sync()
        sh(self.lab, "alice", "drbdadm primary mail")

    def lose_disk_of_standby(self):
        self._lose_disk("bob", "standby")

    def lose_disk_of_primary(self):
        self._lose_disk("alice", "primary")

    def _lose_disk(self, node, role):
        diskless = dict.fromkeys(NODES, "Connected Diskless")
        sh(self.lab, node, "drbdadm detach mail")
        self._note(f"disk of {role} detached", **diskless)
        sh(self.lab, node, "drbdadm attach mail")
        self._finish_sync()
        sh(self.lab, node, FAIL)
        sh(self.lab, "alice", WRITE)
        self._note(f"disk of {role} failed", **diskless)
        self._ask(f"disk of {role} failed", node, "drbdadm adjust mail")
        sh(self.lab, node, f"{RECOVER}; {ERASE}")
        self._note(f"disk of {role} new", **diskless)
        self._ask(f"disk of {role} new", node, "drbdadm adjust mail", "drbdadm attach mail")
        self._ask(f"disk of {role} new", node, "drbdadm create-md --force mail")
        sh(self.lab, node, "drbdadm attach mail")
        self._note(f"disk of {role} syncing", **dict.fromkeys(NODES, "done:"))
        self._finish_sync()

    def lose_standby(self):
        sh(self.lab, "alice", "rm /run/verdict")
        self.lab.poweroff("bob")
        self._note("standby dead, writes suspended", alice="WFConnection")
        sh(self.lab, "alice", f"echo {drbd_handler.GONE} >/run/verdict; {WRITE}")
        self._note("standby dead, writes resumed", alice="/Outdated")
        self._boot("bob")
        self._note("standby rebooted", bob="")
        sh(self.lab, "bob", "drbdadm up mail")
        self._finish_sync()

    def lose_primary(self):
        sh(self.lab, "alice", WRITE)
        self.lab.poweroff("alice")
        self._note("primary dead", bob="WFConnection")
        sh(self.lab, "bob", "drbdadm down mail; drbdadm up mail")
        self._note("primary dead, standby restarted", bob="WFConnection")
        sh(self.lab, "bob", f"drbdadm primary --force mail; {WRITE}")
        self._note("standby forced", bob="Primary/")
        sh(self.lab, "bob", "drbdadm secondary mail")
        self._note("standby forced and demoted", bob="Secondary/")

    def split_brain(self):
        self._boot("alice")
        self._note("primary rebooted", alice="")
        # Now alice writes without bob, too.
        sh(self.lab, "bob", "drbdadm disconnect mail")
        sh(self.lab, "alice", f"drbdadm up mail; drbdadm primary --force mail; {WRITE}")
        sh(self.lab, "bob", "drbdadm connect mail")
        wait_for("the split brain", lambda: "Split-Brain" in query(self.lab, "bob", "dmesg"))
        # The node that notices it second may keep waiting for a connection.
        self._on_both("drbdadm disconnect mail || :")
        self._note("split brain", alice="StandAlone", bob="StandAlone")

    def use_two_volumes(self):
        self._on_both("drbdadm down mail")
        self._configure(VOLUMES)
        self._on_both("drbdadm create-md --force mail; drbdadm up mail")
        self._await(alice="Connected")
        sh(self.lab, "alice", "drbdadm primary --force mail")
        self._finish_sync()
        self._note("two volumes in sync")
        sh(self.lab, "alice", "drbdadm detach mail/1")
        self._note("two volumes, one of primary detached", alice="Diskless", bob="Diskless")
        sh(self.lab, "alice", "rm /run/verdict")
        sh(self.lab, "bob", "drbdadm disconnect --force mail")
        self._note("two volumes, one of primary detached, writes suspended", alice="WFConnection")

    def _configure(self, volumes):
        """Add the last of the volumes, and write the resource file."""
        cards = tuple(
            NetworkCard("", IPv4Interface(self.lab.plan.address(node, INTERCONNECT)))
            for node in NODES
        )
        text = drbd.render_resource(
            [SimpleNamespace(name=node) for node in NODES],
            CommonNetwork(None, cards),
            dict.fromkeys(NODES, volumes),
            "secret",
            major=8,
        )
        text = text.replace("/usr/sbin/mailha-drbd", "/root/handler")
        # A sync must last until its state is recorded.
        text = text.replace("c-max-rate 50M", "c-max-rate 250k")
        for node in NODES:
            self.lab.copy_in(node, "/root/handler", HANDLER.encode(), 0o755)
            self.lab.copy_in(node, drbd.FILE, text.encode())
        self._on_both(f"lvcreate --yes --size 32M --name {volumes[-1]} data; sync")

    def _boot(self, node):
        self.lab.poweron(node)
        wait_for(f"the boot of {node}", lambda: booted(self.lab, node), timeout=LONG_TIMEOUT)
        sh(self.lab, node, f"modprobe drbd; echo {drbd_handler.OUTDATED} >/run/verdict")

    def _on_both(self, script):
        for node in NODES:
            sh(self.lab, node, script)

    def _finish_sync(self):
        self._await(**dict.fromkeys(NODES, "connection:Connected"))
        self._on_both(FAST_SYNC)
        self._await(**dict.fromkeys(NODES, "Connected UpToDate/UpToDate"))
        self._on_both("drbdadm adjust mail")

    def _await(self, **wanted):
        """Wait until each named node shows all of its words."""
        script = "cat /proc/drbd; drbdsetup status --verbose --statistics"
        for node, words in wanted.items():

            def shows_all():
                text = query(self.lab, node, script)
                return all(word in text for word in words.split())

            wait_for(f"'{words}' on {node}", shows_all)

    def _note(self, state, **wanted):
        """Wait as _await does, and record the QUERIES on the named nodes; by default on both."""
        self._await(**wanted)
        for node in wanted or NODES:
            self._ask(state, node, *QUERIES)

    def _ask(self, state, node, *commands):
        result = self.lab.execute(node, ["python3", "-IS", "-c", RUN_EACH, *commands], timeout=60)
        for command, answer in zip(commands, json.loads(result.stdout)):
            self.answers[state, node, command] = Answer(*answer)
