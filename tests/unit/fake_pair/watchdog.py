# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for sbd. Each machine has a watchdog, which resets it after `reset_delay` seconds."""

from __future__ import annotations

from mailha.cluster.watchdog import LINK
from mailha.site.hardware import kernel_modules
from mailha.steps import watchdog
from mailha.tasks.setup.steps import sbd

from fake_pair import systemctl
from fake_pair.registry import on, program, remote, script

systemctl.LINKS["sbd.service"] = LINK


@on("new")
def add_watchdog(machine):
    machine.reset_delay = 10
    machine.write(watchdog.DEVICE, "")
    machine.missing_programs.update(["sbd", "corosync-qdevice", "corosync-qnetd"])


@remote("packages.install_named")
def install(machine, names):
    for name in names:
        machine.missing_programs.discard("nft" if name == "nftables" else name)
        machine.add_unit(f"{name}.service")


for function in ("load_watchdog", "probe_watchdog", "unlisted_driver", "boot_problems"):
    remote(f"kernel_modules.{function}")(getattr(kernel_modules, function))


@program("modprobe", "softdog")
def load_softdog(machine, command):
    machine.write(watchdog.DEVICE, "")
    machine.write(f"{watchdog.SYSFS}/identity", "Software Watchdog\n")


@on("start", "pacemaker.service")
def start_sbd(machine):
    if machine.files.exists(LINK):
        machine.systemd.start("sbd.service")


@on("stop", "corosync.service")
def stop_sbd(machine):
    machine.systemd.stop("sbd.service")


@program("find", "/proc", "-maxdepth", "3")
def open_watchdogs(machine, command):
    return "/proc/77/fd/3\n" if machine.is_active("sbd.service") else ""


@program("cat", "/proc/77/comm")
def holder(machine, command):
    return "sbd\n"


@program("sbd", "-d")
def write_header(machine, command):
    machine.write(command.value("-d"), "SBD_SBD_")


@script(watchdog.START_TRIAL)
def start_trial(machine, command):
    unit, path, log, *settings = command.arguments
    machine.write(log, "")
    return machine.execute("systemd-run", f"--unit={unit}", "sh", path, log, *settings)


@script(watchdog.RUN_TRIAL)
def run_trial(machine, command):
    _stop_pacemaker(machine)
    machine.write(command.arguments[0], f"100.00\n{100 + machine.reset_delay}.00\n")
    machine.reboot()


@script(sbd.START_SBD)
def restart_with_sbd(machine, command):
    _stop_pacemaker(machine)
    machine.execute("systemctl", "enable", "sbd")
    machine.execute("systemctl", "start", "pacemaker")


@script(sbd.STOP_SBD)
def restart_without_sbd(machine, command):
    _stop_pacemaker(machine)
    machine.execute("systemctl", "disable", "--now", "sbd")
    machine.execute("systemctl", "start", "pacemaker")


def _stop_pacemaker(machine):
    assert machine.pair.cluster.active != machine.name, "the active node was stopped"
    machine.execute("systemctl", "stop", "pacemaker")
