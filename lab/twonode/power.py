# SPDX-License-Identifier: GPL-2.0-or-later
"""The power of a node, which the button, the plug and the BMC control.

A node is "off", in its "firmware" (powered, not booted yet), "on", or "dying" (killed, but not gone
yet). It counts as powered in all states except "off". It leaves "dying" only when its processes
have exited and its disks are released. So "off" guarantees that the node no longer writes.
"""

from __future__ import annotations

import os
import select
import signal
import socket
import time
from pathlib import Path
from typing import Callable, Dict, List, Optional, Set

from twonode import boot, cgroup, chassislog, linux, network
from twonode.chassislog import ChassisLog
from twonode.events import Events
from twonode.loop import LoopDevice
from twonode.plan import NETWORKS, BadPlan, Places, Plan
from twonode.watchdog import Watchdog

SIGRTMIN_POWEROFF = signal.SIGRTMIN + 4     # systemd(1): starts poweroff.target

HOW_INIT_ENDS: Dict[int, str] = {signal.SIGHUP: "reboots", signal.SIGINT: "has shut down"}
"""The signal that ends process 1 of a pid namespace after reboot(2) -> its meaning."""

POLL = 0.01

MOUNT_POLL = 0.02
"""Seconds between two checks of a node's shared disks, in a lab with watchdogs."""


class Node:
    """One node and its power."""

    def __init__(self, name: str, plan: Plan, events: Events, groups: Path,
                 log: ChassisLog) -> None:
        """Describe a node that is off.

        groups: the directory of the lab's cgroups.
        log: records when the node is on and off.
        """
        self.name = name
        self.state = "off"
        self.process: Optional[int] = None
        self.cut: Set[str] = set()
        self.separated: Set[str] = set()        # the machines that it does not reach
        self.frozen = False
        self.sysrq: Optional[Path] = None
        self.group = groups / name
        self._plan = plan
        self._places = Places(plan.name)
        self._events = events
        self._log = log
        self._loops: Dict[str, LoopDevice] = {}
        self._then: Optional[str] = None        # the next step once it is off: None or "power on"
        self._cancel_firmware: Callable[[], None] = lambda: None
        self._booted_before = False
        self._watchdog: Optional[Watchdog] = None
        self._mounted: Set[str] = set()
        if plan.watchdogs and name in plan.nodes:
            self._watch_mounts()

    @property
    def powered(self) -> bool:
        """The power state that a correct BMC reports."""
        return self.state != "off"

    def power_on(self) -> None:
        """Power the node on. Does nothing unless it is off."""
        if self.state == "dying":
            self._then = "power on"
        if self.state != "off":
            return
        # Without the firmware's delay, a killed node could rejoin before its fencing has returned.
        # The cluster would then not fail over.
        wait = self._plan.post_seconds if self._booted_before else 0.0
        self.state = "firmware"
        self._events.say(f"{self.name}: powered on")
        self._log.note(self.name, chassislog.POWER, "on")
        if wait:
            self._cancel_firmware = self._events.after(wait, self._boot)
        else:
            self._boot()

    def power_off(self) -> None:
        """Cut the power. The node dies at once, and loses its unsynced writes."""
        if self.state == "firmware":
            self._cancel_firmware()
            self._set_off()
        elif self.state == "dying":
            self._then = None
        elif self.state == "on":
            assert self.process is not None
            # The node must be silent: no process may report its dead disk to a client, and the
            # kernel must not send a FIN for a killed process.
            (self.group / "cgroup.freeze").write_text("1")
            self._stop_disks()
            network.drop_carriers(self.name)
            self._stop_watchdog()
            os.kill(self.process, signal.SIGKILL)
            (self.group / "cgroup.freeze").write_text("0")
            self.state, self._then = "dying", None
            self._events.say(f"{self.name}: power lost")

    def reset(self) -> None:
        """Press the reset button. A node that is off has nothing to reset."""
        if self.state in ("on", "firmware"):
            self.power_off()
            self._then = "power on"
            if self.state == "off":
                self.power_on()

    def shut_down(self) -> None:
        """Press the power button briefly, which asks the node's systemd to shut down."""
        if self.state == "on":
            assert self.process is not None
            os.kill(self.process, SIGRTMIN_POWEROFF)
            self._events.say(f"{self.name}: power button pressed")

    def set_carrier(self, link: str, up: bool) -> None:
        """Cut or reconnect one cable. A cut survives a power cycle."""
        for candidate in NETWORKS:
            if candidate.name == link:
                (self.cut.discard if up else self.cut.add)(link)
                network.set_carrier(self.name, candidate, up)

    def set_reach(self, other: str, reaches: bool) -> None:
        """Allow or drop the packets to another machine. The setting survives a power cycle."""
        (self.separated.discard if reaches else self.separated.add)(other)
        if self.state == "on" and self.process:
            network.set_reach(self._plan, self.process, other, reaches)

    def freeze(self, *, watchdog_too: bool) -> None:
        """Freeze all processes of the node. Raises BadPlan unless it is on."""
        if self.state != "on":
            raise BadPlan(f"{self.name} is not running")
        (self.group / "cgroup.freeze").write_text("1")
        self.frozen = True
        if watchdog_too and self._watchdog:
            self._watchdog.pause()

    def thaw(self) -> None:
        """Undo `freeze`. A node that has been reset since is left alone."""
        if self.frozen:
            self.frozen = False
            if self._watchdog:
                self._watchdog.resume()
            (self.group / "cgroup.freeze").write_text("0")

    def _boot(self) -> None:
        """Make the node's first process, and plug in its cables when it asks for them."""
        self._booted_before = True
        machine = self._places.machine(self.name)
        cgroup.make(self.group)
        self._loops = {f"san-{disk}": LoopDevice(self._places.disk_image(disk), machine)
                       for disk in self._plan.disks if self.name in self._plan.nodes}
        disks = {name: loop.device for name, loop in self._loops.items()}
        ours, theirs = socket.socketpair()
        with ours, theirs:
            self.process = boot.start(
                lambda: boot.node(self._plan, self.name, machine, self.group, self.sysrq, disks,
                                  theirs),
                self._places.console(self.name))
            theirs.close()
            self.state = "on"
            self._events.when_ended(self.process, self._ended)
            ours.settimeout(30)
            if ours.recv(1) == b"?":
                network.plug_cables(self._plan, self.name, self.process, self.cut)
                ours.sendall(b"!")
                if self.name in self._plan.watchdogs:
                    self._start_watchdog(*socket.recv_fds(ours, 1, 2)[1])
                elif self.separated:
                    ours.recv(1)        # it closes its end when its cards are up
                for other in self.separated:
                    network.set_reach(self._plan, self.process, other, False)

    def _start_watchdog(self, fuse: int, reboots: int) -> None:
        """Serve the watchdog of this boot, and turn each reboot(2) of the node into a reset.

        If the kernel handled sbd's reboot, it would close the connections and flush the caches.
        """
        for descriptor in (fuse, reboots):
            os.set_inheritable(descriptor, False)
        self._watchdog = Watchdog(
            fuse, self._events, lambda what: self._log.note(self.name, chassislog.WATCHDOG, what),
            self.reset)

        def restart() -> None:
            # The descriptor also wakes us when the node has ended.
            poll = select.poll()
            poll.register(reboots, select.POLLIN)
            if self.state == "on" and any(event & select.POLLIN for _, event in poll.poll(0)):
                self._log.note(self.name, chassislog.NODE, "reboots")
                self.reset()
            self._events.forget(reboots)
            os.close(reboots)

        self._events.watch(reboots, restart)

    def _stop_watchdog(self) -> None:
        self.frozen = False
        if self._watchdog:
            self._watchdog.stop()
            self._watchdog = None

    def _watch_mounts(self) -> None:
        """Record each mount and each release of a shared disk, from now on."""
        self._events.after(MOUNT_POLL, self._watch_mounts)
        self._note_mounts()

    def _note_mounts(self) -> None:
        mounted = {disk for disk in self._plan.disks for loop in [self._loops.get(f"san-{disk}")]
                   if loop and loop.is_mounted and loop.in_use}
        for disk in sorted(mounted ^ self._mounted):
            self._log.note(self.name, chassislog.DISK,
                           f"{'mounted' if disk in mounted else 'released'} {disk}")
        self._mounted = mounted

    def _stop_disks(self) -> None:
        """Stop the file systems that the node has on the shared disks, as a power loss does.

        A kill is not enough, because the kernel flushes the caches when the last mount is removed.
        """
        descriptors = self._mounted_shared_disks()
        for descriptor in descriptors:
            try:
                linux.shut_down_file_system(descriptor)
            except OSError as error:
                self._events.say(f"{self.name}: its caches may reach a disk: {error}")
            os.close(descriptor)

    def _mounted_shared_disks(self) -> List[int]:
        """Return open directories of the file systems on the node's shared disks."""
        devices = {f"{os.major(loop.device)}:{os.minor(loop.device)}": loop
                   for loop in self._loops.values()}
        descriptors: Dict[str, int] = {}
        try:
            lines = Path(f"/proc/{self.process}/mountinfo").read_bytes().splitlines()
        except OSError:
            return []       # it has ended by itself
        for line in lines:
            # man 5 proc: mount id, parent id, major:minor, root, mount point (with \040 for blanks)
            _, _, device, _, point = line.split()[:5]
            if device.decode() in devices and device.decode() not in descriptors:
                path = b"/proc/%d/root%s" % (self.process or 0,
                                             point.decode("unicode_escape").encode("latin-1"))
                try:
                    descriptors[device.decode()] = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
                except OSError as error:
                    self._events.say(f"{self.name}: its caches may reach a disk: {error}")
        return list(descriptors.values())

    def _ended(self, status: int) -> None:
        """Determine why the first process exited, and wait for the rest of the node to end."""
        died_of = os.WTERMSIG(status) if os.WIFSIGNALED(status) else 0
        if self.state == "on":
            self._then = "power on" if died_of == signal.SIGHUP else None
            how = HOW_INIT_ENDS.get(died_of, f"its first process ended, wait status {status}")
            self._events.say(f"{self.name}: {how}")
            self._log.note(self.name, chassislog.NODE, how)
        self.state, self.process = "dying", None
        self._stop_watchdog()
        for loop in self._loops.values():
            loop.close()
        self._wait_until_gone(time.monotonic())

    def _wait_until_gone(self, since: float) -> None:
        """Poll until the node has released its disks and left its cgroup."""
        if (any(loop.in_use for loop in self._loops.values())
                or not cgroup.remove(self.group, timeout=0)):
            self._events.after(POLL, lambda: self._wait_until_gone(since))
            return
        self._loops = {}
        self._note_mounts()
        network.unplug_cables(self.name)
        self._events.say(f"{self.name}: off, {time.monotonic() - since:.3f} s after its end")
        self._set_off()

    def _set_off(self) -> None:
        """Enter the state "off", and power on again at once if that was requested."""
        self.state = "off"
        self._log.note(self.name, chassislog.POWER, "off")
        then, self._then = self._then, None
        if then == "power on":
            self.power_on()
