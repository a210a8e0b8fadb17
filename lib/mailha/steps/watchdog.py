# SPDX-License-Identifier: GPL-2.0-or-later
"""Set up sbd on a node, verify that its watchdog resets it, and remove sbd again.

The test runs as a separate systemd unit, which starts the cluster again if the node is not reset.
So a node gets its cluster back even if the task is interrupted.
"""

from __future__ import annotations

import contextlib
import os
from typing import Callable, Sequence

from mailha.cluster import watchdog
from mailha.cluster.watchdog import SbdSettings
from mailha.common import errors
from mailha.pair.node import Node, NodeUnreachable
from mailha.pair.paths import BACKUP_SUFFIX, MARKER
from mailha.pair.waiting import wait_until
from mailha.services.contents import Contents
from mailha.site.hardware import kernel_modules
from mailha.site.hardware.kernel_modules import DRIVER_FILE, SYSFS
from mailha.steps import corosync, fencing, packages, units, witness
from mailha.steps.step import Step

DEVICE = SbdSettings().device

PRESET = "/etc/systemd/system-preset/00-mailha-sbd.preset"
MODULES = kernel_modules.SOFTDOG_FILE

TRIAL = "/var/lib/mailha/watchdog-test"
"""The log of the watchdog test: the uptime, written several times a second until the reset."""

ARMED = "/run/mailha-watchdog-test"
"""The test script. It is in /run, so its absence shows that the node has rebooted."""

TRIAL_UNIT = "mailha-watchdog-test"

EARLIEST_RESET, LATEST_RESET = watchdog.TIMEOUT / 2, watchdog.TIMEOUT + 2
"""Guarantee: a watchdog passes if it resets the node within this range.

The values are seconds after the watchdog was last fed.
"""

_NOT_ACTIVE = (3, 4)
"""The exit codes of `systemctl is-active` for a unit that has ended, and for an unknown one."""

# The node records the time of its reset itself, so the result does not depend on an observer.
RUN_TRIAL = """\
log=$1 device=$2 timeout=$3
survive() {
    [ ! -e "$device" ] || printf V >"$device"
    echo survived >>"$log"; sync "$log"
    systemctl start --no-block corosync pacemaker
    exit
}
trap survive TERM
systemctl stop pacemaker corosync || survive
sync
cut -d ' ' -f 1 /proc/uptime >>"$log"
sbd -w "$device" -1 "$timeout" test-watchdog &
while kill -0 $! 2>/dev/null; do
    read -r now rest </proc/uptime; echo "$now" >>"$log"; sync "$log"; sleep 0.2
done
survive
"""

START_TRIAL = """unit=$1 script=$2 log=$3 device=$4 timeout=$5
touch "$log"
systemd-run --quiet --collect --unit="$unit" sh "$script" "$log" "$device" "$timeout"
"""
"""This is one script, because a log without a test would count as a failed test."""

StopCheck = Callable[[Node], None]
"""A check that raises errors.Failed unless Pacemaker may be stopped on a node now."""


def file_of(node: Node) -> str:
    """Return the path of the sbd settings file."""
    debian, sysconfig = watchdog.FILES
    return sysconfig if node.exists(sysconfig) or not node.exists("/etc/debian_version") else debian


def settings(node: Node) -> SbdSettings | None:
    """Return the sbd settings if setup has written them."""
    text = "".join(node.read(path) or "" for path in watchdog.FILES)
    return watchdog.parse(text) if MARKER in text else None


def is_running(node: Node) -> bool:
    """Return True if sbd is running on a node."""
    return units.is_active(node, "sbd")


def disable(node: Node) -> None:
    """Keep sbd from starting with the cluster."""
    node.attempt([*units.NATIVE_SYSTEMCTL, "disable", "--quiet", "sbd"])  # it may not be installed
    node.run(["sync"])


def holders(node: Node) -> list[str]:
    """Return the names of the programs that have a watchdog open."""
    # find and cat exit with 1 if a process ends meanwhile.
    descriptors = ["/proc", "-maxdepth", "3", "-path", "/proc/[0-9]*/fd/*"]
    links = node.run(["find", *descriptors, "-lname", f"{DEVICE}*"], accept=(0, 1))
    names: set[str] = set()
    for link in links.splitlines():
        process = link.partition("/fd/")[0]
        names.update(node.run(["cat", f"{process}/comm"], accept=(0, 1)).splitlines())
    return sorted(names)


def needs_softdog(node: Node) -> bool:
    """Return True if a node has no hardware watchdog. Loads its driver, but opens no device."""
    if not node.exists(DEVICE):
        node.call(kernel_modules.probe_watchdog)
    if not node.exists(DEVICE) or _attribute(node, "identity") == "Software Watchdog":
        return True
    return node.exists("/sys/module/softdog") and not node.exists(f"{SYSFS}/device")


def _attribute(node: Node, name: str) -> str:
    """Return an attribute of the watchdog, or "" if the kernel does not show it."""
    return (node.read(f"{SYSFS}/{name}") or "").strip()


def require_usable(node: Node) -> None:
    """Raise errors.Failed if another program feeds the watchdog, or if sbd cannot disarm it."""
    if _attribute(node, "nowayout") == "1":
        raise errors.Failed(
            f"the watchdog of {node.name} cannot be disarmed, so each stop of the "
            "cluster would reset the node",
            remedy="load its driver with the nowayout=0 option",
        )
    if others := [name for name in holders(node) if name != "sbd" or not settings(node)]:
        raise errors.Failed(
            f"{errors.join_names(others)} holds the watchdog of {node.name}, and would keep "
            "feeding it",
            remedy="disable that program; for systemd set RuntimeWatchdogSec=0 in "
            "/etc/systemd/system.conf, and run 'systemctl daemon-reexec'",
        )


def trial_error(record: str) -> str:
    """Return why the log of a finished test (TRIAL) shows a failure, or "" if the test passed."""
    # A reset can leave zero bytes at the end of a file, or half a line.
    lines = record.replace("\0", "").splitlines()
    times = [float(line) for line in lines if line.replace(".", "", 1).isdecimal()]
    if "survived" in lines or not times:
        return "did not reset the node"
    elapsed = max(times) - times[0]
    if EARLIEST_RESET <= elapsed <= LATEST_RESET:
        return ""
    return f"reset the node after {elapsed:.0f} s instead of {watchdog.TIMEOUT} s"


class InstallSbd(Step):
    """Install the packages, and leave sbd disabled.

    Debian's package would enable sbd. In a pair without a witness, sbd would then reset the
    surviving node after a failover.
    """

    def __init__(self, node: Node, names: Sequence[str]) -> None:
        super().__init__(node)
        self.title = f"install {' and '.join(names)}, and leave sbd disabled"
        self._names = list(names)

    def _is_installed(self) -> bool:
        return all(self.node.has_program(name) for name in self._names)

    def done(self) -> bool:
        """Return True if the packages are installed, and sbd is disabled or configured by setup."""
        return (
            self._is_installed()
            and not self.node.exists(PRESET)
            and (settings(self.node) is not None or not self.node.exists(watchdog.LINK))
        )

    def apply(self) -> None:
        """Install the packages. The preset keeps sbd disabled even after an interruption."""
        if not self._is_installed() or self.node.exists(PRESET):
            self.node.write(PRESET, "disable sbd.service\ndisable sbd_remote.service\n")
            self.node.call(packages.install_named, names=self._names, timeout=packages.TIMEOUT)
        if not is_running(self.node):
            disable(self.node)
        self.node.remove(PRESET)


class LoadSoftdog(Step):
    """Load the kernel's software watchdog, now and at each boot."""

    title = "load softdog, now and at each boot"

    def done(self) -> bool:
        """Return True if the module is loaded at boot, and the watchdog device exists."""
        return self.node.exists(MODULES) and self.node.exists(DEVICE)

    def apply(self) -> None:
        """Load the module as the start of sbd does. Raises errors.Failed."""
        self.node.write(MODULES, f"{MARKER}.\nsoftdog\n")
        self.node.call(kernel_modules.load_watchdog)
        if not wait_until(10, self.done):
            raise errors.Failed(
                f"cannot load softdog on {self.node.name}",
                remedy="run 'modprobe softdog' there to see the reason",
            )


class ListDriver(Step):
    """Record the driver of a hardware watchdog, so that sbd gets the one that was tested."""

    title = "load the driver of the watchdog at each boot"

    def done(self) -> bool:
        """Return True if the watchdog exists, and its driver is listed or built in."""
        return self.node.exists(DEVICE) and not self.node.call(kernel_modules.unlisted_driver)

    def apply(self) -> None:
        """Load and list the driver. Raises errors.Failed."""
        if not self.node.exists(DEVICE):  # the node has rebooted since the questions
            self.node.call(kernel_modules.probe_watchdog)
        if not self.node.exists(DEVICE):
            raise errors.Failed(
                f"{self.node.name} has no {DEVICE} any more",
                remedy=f"load its driver with modprobe, and add the name to {DRIVER_FILE}",
            )
        if driver := self.node.call(kernel_modules.unlisted_driver):
            self.node.write(DRIVER_FILE, f"{MARKER}.\n{driver}\n")


class WriteSbdSettings(Step):
    """Write the sbd settings.

    name: the node's name in the cluster.
    device: the sbd disk, or "".
    """

    title = "write the sbd settings"

    def __init__(self, node: Node, name: str, device: str) -> None:
        super().__init__(node)
        self._name = name
        self._settings = SbdSettings(timeout=watchdog.TIMEOUT, disks=(device,) if device else ())

    def done(self) -> bool:
        """Return True if the node has these settings."""
        return settings(self.node) == self._settings

    def apply(self) -> None:
        """Write the file. It names the node, because the cluster might not use the host name."""
        path = file_of(self.node)
        if settings(self.node) is None:
            self.node.back_up(path)
        self.node.write(path, f'{self._settings.to_text()}SBD_OPTS="-n {self._name}"\n')


class VerifyWatchdog(Step):
    """Test the watchdog by letting it reset the node.

    listed: what moves with the mail, if the site is running on that node outside the cluster.
        The site is then stopped for the test.
    """

    title = "stop the cluster here, and test that the watchdog resets this node"

    def __init__(
        self, node: Node, require_may_stop: StopCheck, listed: Contents | None = None
    ) -> None:
        super().__init__(node)
        self._require_may_stop = require_may_stop
        self._listed = listed

    def _read_trial(self) -> str:
        """Return the log of a test, or "" if the node has not rebooted since."""
        if self.node.exists(ARMED):
            return ""
        return self.node.read(TRIAL) or ""

    def done(self) -> bool:
        """Return True if the node has booted after a reset at the right time."""
        return not trial_error(self._read_trial())

    def _start(self) -> None:
        self.node.write(ARMED, RUN_TRIAL, 0o600)
        self.node.make_directory(os.path.dirname(TRIAL))
        self.node.script(START_TRIAL, TRIAL_UNIT, ARMED, TRIAL, DEVICE, str(watchdog.TIMEOUT))

    def _has_ended(self) -> bool:
        try:
            state = self.node.attempt(["systemctl", "is-active", "--quiet", TRIAL_UNIT], timeout=15)
        except NodeUnreachable:
            return False
        return state.code in _NOT_ACTIVE

    def apply(self) -> str:
        """Start the test unless it has started, and evaluate it. Raises errors.Failed."""
        node = self.node
        with contextlib.ExitStack() as stack:
            if not node.exists(TRIAL):
                if not node.exists(DEVICE):  # sbd, whose start loads the driver, is still disabled
                    node.call(kernel_modules.load_watchdog)
                require_usable(node)
                self._require_may_stop(node)
                if self._listed is not None:
                    stack.enter_context(units.paused(node, self._listed))
                self._start()
            if not wait_until(corosync.STOP_TIMEOUT + fencing.RESTART_TIMEOUT, self._has_ended):
                raise errors.Failed(
                    f"{node.name} has not come back after the watchdog test",
                    remedy="check its console, and run 'mailha setup' again",
                )
        record = self._read_trial()
        if error := trial_error(record):
            node.remove(TRIAL, ARMED)
            raise errors.Failed(
                f"the watchdog of {node.name} {error}, so it cannot be used",
                remedy=f"see 'journalctl -u {TRIAL_UNIT}' there and the firmware's settings, and "
                "run this command again; 'watchdog: none' undoes the changes so far",
            )
        # In some clusters Pacemaker is not enabled, and the administrator starts it after a boot.
        node.attempt(["systemctl", "start", "--no-block", "corosync", "pacemaker"])
        return f"The watchdog reset {node.name} in time."


class RemoveSbdSettings(Step):
    """Remove the files that setup wrote for sbd. The packages stay, and sbd is disabled."""

    title = "remove the sbd settings and the test result"

    def done(self) -> bool:
        """Return True if the files are gone."""
        paths = (MODULES, DRIVER_FILE, TRIAL, witness.SIGNED_BY)
        return settings(self.node) is None and not any(map(self.node.exists, paths))

    def apply(self) -> None:
        """Remove the files, and restore the original settings."""
        node, path = self.node, file_of(self.node)
        if node.exists(witness.SIGNED_BY):
            node.run(["rm", "-rf", witness.DATABASE])
        node.remove(MODULES, DRIVER_FILE, TRIAL, ARMED, witness.SIGNED_BY)
        if MARKER in (node.read(path) or ""):
            if node.exists(path + BACKUP_SUFFIX):
                node.run(["mv", path + BACKUP_SUFFIX, path])
            else:
                node.remove(path)
        node.run(["sync"])


def remove(node: Node) -> None:
    """Stop the cluster and remove sbd, if setup configured it. The node must hold no resources."""
    if settings(node):
        node.run(["systemctl", "stop", "pacemaker", "corosync"], timeout=corosync.STOP_TIMEOUT)
        disable(node)
        witness.disable(node)
        RemoveSbdSettings(node).apply()


class StopPacemaker(Step):
    """Stop and disable Pacemaker on the standby. Its Corosync keeps the active node quorate."""

    title = "stop and disable Pacemaker and sbd; Corosync still votes"

    def done(self) -> bool:
        """Return True if Pacemaker is stopped and sbd is disabled."""
        is_active = units.is_active(self.node, "pacemaker")
        return not is_active and not self.node.exists(watchdog.LINK)

    def apply(self) -> None:
        """Stop and disable Pacemaker and sbd."""
        self.node.run([*units.NATIVE_SYSTEMCTL, "disable", "--quiet", "pacemaker"])
        self.node.run(["systemctl", "stop", "pacemaker"], timeout=corosync.STOP_TIMEOUT)
        disable(self.node)
