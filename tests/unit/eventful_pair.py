# SPDX-License-Identifier: GPL-2.0-or-later
"""A fake pair on which any task and any fault can follow any other, and its administrator."""

from __future__ import annotations

import itertools
import json
import re
import shlex
import sys

import pytest
from fake_pair import interruptions, registry, serving_pair
from fake_pair.restore import DATA
from test_task_drill import FENCING_TIME, answer_drill
from test_task_replace import install_again

from mailha.cluster.disks import FILESYSTEM
from mailha.node.commands import ChildResult
from mailha.site.inventory.packages import DPKG
from mailha.steps import corosync
from mailha.tasks.restore.extracted import BEFORE, UNDONE, WORK
from mailha.tasks.takeover.plan import ACCEPT_DATA_LOSS_OPTION

TASKS = {
    "switchover": ("switchover --yes", 27),
    "maintenance on": ("maintenance on --yes", 46),
    "maintenance off": ("maintenance off --yes", 28),
    "drill": ("drill --yes", 50),
    "drill --switchover": ("drill --switchover --yes", 45),
    "backup": ("backup --stop --yes -- true", 67),
    "restore": ("restore /backup --yes", 41),
    "restore --undo": ("restore --undo --yes", 26),
    "update": ("update --yes", 249),
    "grow": ("grow --yes {place}", 27),
    "takeover": (f"takeover --yes {ACCEPT_DATA_LOSS_OPTION}", 22),
    "replace": ("replace {other} --yes", 250),
}
"""The command line of each task, and about how many moments it has for an interruption."""

ROLES = {"drill": "standby", "backup": "active", "restore": "active", "restore --undo": "active"}
"""The tasks that do nothing on the other node."""

FAULTS = ("power cut", "reboot", "death", "failed start")
"""A node that dies takes its BMC with it, and never returns."""

INTERRUPTIONS = ("kill", "abort", "power cut", "power cut of the peer", "death")

PAUSE = 180
"""Seconds between two events. A node boots in that time, and the ban of a backup expires."""

MAX_REMEDIES = 7


@pytest.fixture(autouse=True)
def stand_ins(monkeypatch):
    """Let the data follow the mail disk."""

    def move_data(machine, resource):
        source, machine.pair.holder = getattr(machine.pair, "holder", machine), machine
        for path in [DATA, f"/{BEFORE}", f"/{UNDONE}", *source.glob(f"/*/*/*/{WORK}*")]:
            if source.files.exists(path):
                machine.path(path).parent.mkdir(parents=True, exist_ok=True)
                source.path(path).rename(machine.path(path))

    mount = ("start", FILESYSTEM)
    monkeypatch.setitem(registry.LISTENERS, mount, [*registry.LISTENERS[mount], move_data])


class EventfulPair:
    """A serving pair. It prints each event, which pytest shows after a failure."""

    def __init__(self, mirror=""):
        self.pair = pair = serving_pair(mirror=mirror)
        self._cluster, self._server = pair.cluster, pair.site.server[-1].name
        print(f"\nA new pair with {'DRBD' if mirror else 'a shared disk'}")
        self._output = sys.stdout  # that of a running task is redirected
        self._versions = itertools.count(2)
        pair.alice.write(DATA, "previous")
        for machine in (pair.alice, pair.bob):
            machine.write(f"{corosync.CIB}/cib.xml", "<primitive/>")
            self._equip(machine, dict.fromkeys(("postfix", "pacemaker"), "1.0-1"))

    def _equip(self, machine, packages):
        def dump(ran):
            machine.write(ran.environment["file"].removeprefix(machine.root), "dump")
            return ChildResult(0)

        answer_drill(machine)
        machine.children.answer(["prlimit"], function=dump)
        machine.children.answer(["systemd-run", "--help"])
        machine.children.answer(["stonith_admin", "--fence"], code=1)
        machine.children.answer(["corosync-quorumtool"], stdout=b"Total votes: 2\nQuorum: 1\n")
        machine.write(f"{DPKG}/status", "\n")
        machine.apt.installed, machine.apt.offered = dict(packages), dict(packages)

    @property
    def serving(self):
        """The nodes on which the mail server runs."""
        return self._cluster.places(self._server)

    def _machine(self, role="active"):
        """Return the active node or the standby; if that is not online, the other one."""
        machine = self.pair.machines[self.pair.holder.name]
        if role == "standby":
            machine = machine.other
        return machine if machine.name in self._cluster.online else machine.other

    def wait(self):
        """Let the pair settle. It must never serve half of the data."""
        self.pair.clock.sleep(PAUSE)
        self._cluster.place()
        for name in self._cluster.online:
            self.pair.machines[name].write(f"{corosync.CIB}/cib.xml", "<primitive/>")
        for name in self.serving:
            assert self.pair.machines[name].read(DATA) in ("previous", "restored")

    def _run(self, machine, line):
        print(f"{machine.name}# mailha {line}")
        result = self.pair.run(line, on=machine.name, stdin=f"{machine.other.name}\n")
        print(f"    exit code {result.code}", *result.err.split())
        return result

    def fault(self, name, role):
        """Let a fault hit the active node or the standby."""
        self._strike(name, self._machine(role))
        self.wait()

    def _strike(self, fault, machine):
        peer = machine.other
        if len(self._cluster.online) < 2 or peer.drbd.disk == "Inconsistent":
            return  # a pair does not survive this second fault
        print(f"{machine.name}: {fault}", file=self._output)
        if fault == "failed start":
            self._cluster.broken[self._server, machine.name] = "the certificate is missing"
            self._cluster.running.pop((self._server, machine.name), None)
        elif fault == "death":
            machine.power_off(is_clean=False)
        elif fault == "reboot":
            machine.reboot()
        else:
            self.pair.clock.after(FENCING_TIME, lambda: self._cluster.confirm_fencing(machine.name))
            machine.reboot(is_clean=False)

    def task(self, name, role="active", interruption=None, percent=0):
        """Give a task something to do, and run it. It may refuse, but must not stop the mail."""
        pair, machine = self.pair, self._machine(ROLES.get(name, role))
        line, length = TASKS[name]
        self._prepare(name, machine)
        moments, was_serving = itertools.count(), self.serving and not self._cluster.broken

        def at_moment(kind, text):
            if next(moments) == length * percent // 100 and interruption:
                print(f"    {interruption} at: {text[:90]}", file=self._output)
                self._interrupt(interruption)

        def before_command(argv):
            pair.require_alive()
            if len(pair.processes) == 1:
                at_moment("command", shlex.join(argv))

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(pair, "at_moment", at_moment)
            if name.startswith(("backup", "drill")):  # these have no steps
                patch.setattr(pair, "before_command", before_command)
            place = pair.site.volumes[0].place
            self._run(machine, line.format(other=machine.other.name, place=place))
        self.wait()
        assert self.serving or interruption or not was_serving, "the task has stopped the mail"

    def _interrupt(self, how):
        machine = self.pair.processes[-1].machine
        if how in ("kill", "abort"):
            getattr(interruptions, how)(self.pair)
        elif how in FAULTS:
            self._strike(how, machine)
        else:
            self._strike("power cut", machine.other)
        self.pair.require_alive()

    def _prepare(self, task, machine):
        pair = self.pair
        if task == "update":
            offered = dict.fromkeys(machine.apt.installed, f"1.0-{next(self._versions)}")
            machine.apt.offered = machine.other.apt.offered = offered
        elif task == "grow":
            device = "/dev/pv-data0" if pair.site.mirror else pair.site.volumes[0].device
            for node in (pair.alice, pair.bob):
                node.disks[device].medium.size += 10 << 30
        elif task == "restore" and not machine.glob(f"/*/*/*/{WORK}*"):
            machine.execute("rm", "-f", f"/{BEFORE}", f"/{UNDONE}")  # real names have a date
        elif task in ("takeover", "replace"):
            self._strike("death", machine.other)
            if task == "replace" and self.serving == [machine.name]:
                self._install_peer(machine)

    def _install_peer(self, survivor):
        if not survivor.other.is_up:
            print(f"{survivor.other.name} is installed again")
            survivor.write(corosync.KEY, "the old key")
            self._equip(install_again(survivor.other), survivor.apt.installed)
            survivor.other.apt.offered = survivor.apt.offered

    def follow_remedies(self):
        """Do what `mailha status` says, until it reports that all is well."""
        self._cluster.broken.clear()
        for _ in range(MAX_REMEDIES):
            machine = self._machine()
            report = json.loads(self._run(machine, "status --probe --json").out)
            if report["state"] == "ok" and self.serving:
                return
            assert report["findings"], report["summary"]
            finding = report["findings"][0]
            print(f"    {finding['found']}: {finding['remedy']}")
            self._follow(self.pair.machines.get(finding["node"], machine), finding["remedy"])
            self.wait()
        pytest.fail("the remedies of 'mailha status' do not help")

    def _follow(self, machine, remedy):
        """Run the first command that a remedy names. A node that is not online is dead, or new."""
        if machine.name not in self._cluster.online:
            machine = machine.other
        match = re.search(r"\b(mailha|crm_resource) (?!why)([^';,(]+)", remedy)
        assert match, "the remedy names no command"
        program, line = match.groups()
        if program != "mailha":
            machine.execute(program, *shlex.split(line))
        elif line.startswith("backup"):
            self._run(machine, "backup -- true")
        else:
            if line.startswith("replace"):
                self._install_peer(machine)
            # With DRBD, the dead node may have accepted mail alone.
            if ACCEPT_DATA_LOSS_OPTION in self._run(machine, f"{line} --yes").err:
                assert self.pair.site.mirror and not self.serving
                self._run(machine, f"{line} --yes {ACCEPT_DATA_LOSS_OPTION}")

    def require_recovery(self):
        """Follow the remedies. A backup and a switchover must then succeed."""
        self.follow_remedies()
        machine = self._machine()
        assert self.serving == [machine.name]
        backup = self._run(machine, "backup -- true")
        assert backup.code == 0 and "run true" in backup.out
        assert self._run(machine, f"switchover {machine.other.name} --yes").code == 0
        assert self.serving == [machine.other.name]
        self.follow_remedies()
