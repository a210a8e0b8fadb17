# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:fencing-guard on the fake machine alice, called as Pacemaker calls it."""

from __future__ import annotations

import os
from typing import Any, Dict, List, NamedTuple

import pytest
from configurations import BOTH, Pacemaker, configuration
from fake_machine import FakeMachine, Ran

from mailha.agent import run
from mailha.cluster import guard
from mailha.node.commands import ChildFailed, ChildResult

GROUP = """<group id="mail"><primitive id="guard" class="ocf" provider="mailha"
type="fencing-guard"/><primitive id="disk" class="ocf" provider="heartbeat" type="Filesystem">
<instance_attributes id="di"><nvpair id="dd" name="device" value="/dev/vdb"/><nvpair id="dm"
name="directory" value="/srv/mail"/><nvpair id="df" name="fstype" value="ext4"/>
</instance_attributes></primitive></group>"""

TIMEOUTS = {"start": 60, "stop": 20, "monitor": 20, "reload-agent": 20, "validate-all": 20}


class Answer(NamedTuple):
    """The result of one call. seconds: its duration by the machine's clock."""

    code: int
    reason: str
    log: str
    seconds: float


class GuardNode:
    """The resource "guard", first in a group with the disk /dev/vdb, on a healthy cluster.

    node: the local node name, empty for a manual call.
    parameters: the parameters of the resource.
    busy: mount points that cannot be unmounted.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> None:
        self.machine = FakeMachine()
        self.node = "alice"
        self.parameters: Dict[str, str] = {}
        self.busy: List[str] = []
        self.pacemaker = Pacemaker(self.machine)
        self.configure()
        self.pacemaker.fencer = {"alice": "st-alice", "bob": "st-bob"}
        self._capfd = capfd
        monkeypatch.setattr(run, "Machine", lambda: self.machine)
        monkeypatch.setattr(os, "geteuid", lambda: 0)
        self.machine.files.put("/sys/class/block/vdb/dev", b"8:21\n")
        self.machine.children.answer(["umount"], function=self._umount)

    def configure(self, **more: str) -> None:
        """Set the cluster configuration. more: arguments of configurations.configuration()."""
        more["resources"] = more.get("resources", BOTH) + GROUP
        self.pacemaker.configuration = configuration(**more)

    def contain(self, process: int, mount_point: str) -> None:
        """Put a process in a separate mount namespace, in which the disk is still mounted."""
        files = self.machine.files
        files.links["/proc/self/ns/mnt"] = "mnt:[1]"
        files.links[f"/proc/{process}/ns/mnt"] = f"mnt:[{process}]"
        files.put(f"/proc/{process}/comm", b"cadvisor\n")
        files.put(f"/proc/{process}/mountinfo",
                  b"50 1 8:20 / / rw - ext4 /dev/vda1 rw\n"
                  b"51 50 8:21 / %s rw - ext4 /dev/vdb rw\n" % mount_point.encode())

    def _umount(self, ran: Ran) -> ChildResult:
        """Unmount the topmost mount at a path. Like the kernel, refuse one with a mount below."""
        mount_point, process = ran.argv[-1], "self"
        if "--namespace" in ran.argv:
            process = ran.argv[ran.argv.index("--namespace") + 1]
        table = f"/proc/{process}/mountinfo"
        lines = self.machine.files.content[table].splitlines(keepends=True)
        if mount_point in self.busy or any(f" {mount_point}/".encode() in line for line in lines):
            raise ChildFailed(f"umount: {mount_point}: target is busy.", command=ran.argv,
                              exit_code=32)
        if process == "self":
            self.machine.unmount(mount_point)
        else:
            lines.remove([line for line in lines if f" {mount_point} ".encode() in line][-1])
            self.machine.files.put(table, b"".join(lines))
        return ChildResult(0)

    def call(self, action: str, *, interval: int = 0, timeout: float = 0) -> Answer:
        """Call the agent."""
        timeout = timeout or TIMEOUTS[action]
        environment = {"OCF_RESOURCE_INSTANCE": "guard", "HA_logfacility": "none",
                       "OCF_RESKEY_CRM_meta_timeout": str(int(timeout * 1000)),
                       **{"OCF_RESKEY_" + name: value for name, value in self.parameters.items()}}
        if self.node:
            environment["OCF_RESKEY_CRM_meta_on_node"] = self.node
        if interval:
            environment["OCF_RESKEY_CRM_meta_interval"] = str(interval * 1000)
        begin = self.machine.clock.monotonic()
        self._capfd.readouterr()
        code = run.perform(guard.AGENT, ["fencing-guard", action], environment)
        stderr = self._capfd.readouterr().err
        seconds = self.machine.clock.monotonic() - begin
        reason = stderr.partition("ocf-exit-reason:")[2].rstrip("\n")
        assert "Traceback" not in stderr and "internal error" not in stderr, stderr
        assert "\n" not in reason, stderr
        assert seconds < timeout, "Pacemaker would have killed it"
        return Answer(code, reason, stderr, seconds)

    def start(self, **more: Any) -> Answer:
        return self.call("start", **more)

    def stop(self, **more: Any) -> Answer:
        return self.call("stop", **more)

    def probe(self) -> Answer:
        return self.call("monitor")

    def monitor(self, **more: Any) -> Answer:
        """Call the recurring monitor."""
        return self.call("monitor", interval=30, **more)
