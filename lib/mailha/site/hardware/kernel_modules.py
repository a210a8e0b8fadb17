# SPDX-License-Identifier: GPL-2.0-or-later
"""Load the driver of the watchdog, and find the modules that a node would lack after its next boot.

Each kernel package of Ubuntu brings a new blacklist with all watchdog drivers. udev and
systemd-modules-load obey it, but a modprobe by name does not.
"""

from __future__ import annotations

import fnmatch
import os
import re
from typing import Iterable

from mailha.cluster import watchdog
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.paths import MARKER

SOFTDOG = "softdog"
SOFTDOG_FILE = "/etc/modules-load.d/mailha-softdog.conf"
DRIVER_FILE = "/etc/modules-load.d/mailha-watchdog.conf"

SYSFS = "/sys/class/watchdog/watchdog0"
RELEASE = "/proc/sys/kernel/osrelease"

UBUNTU_PACKAGE = "linux-image-generic"
"""It keeps all modules installed. A linux-modules-extra package serves only one kernel."""

DRBD_REMEDY = (
    f"Debian's kernels include it; on Ubuntu install {UBUNTU_PACKAGE} and boot that kernel, "
    "on RHEL install kmod-drbd9x from ELRepo, on SUSE drbd-kmp-default"
)

TIMEOUT = 20.0


@remote
def load_watchdog(machine: Machine) -> None:
    """Load the driver that this node has used before, unless it has a watchdog."""
    if not _has_watchdog(machine):
        _load_first(machine, _drivers_at_boot(machine))


@remote
def probe_watchdog(machine: Machine) -> None:
    """Load a listed driver, or one that suits the hardware. The caller must test the watchdog."""
    _load_first(machine, [*_listed_drivers(machine), *_hardware_drivers(machine)])


@remote
def unlisted_driver(machine: Machine) -> str:
    """Return the module of the watchdog, unless it is listed for the boot or built in."""
    driver = _present_driver(machine)
    return "" if not driver or driver in _listed_drivers(machine) else driver


@remote
def boot_problems(machine: Machine) -> dict[str, str]:
    """Return why DRBD or sbd would not start after a boot, each reason with its remedy."""
    problems = {}
    needed = {"drbd": DRBD_REMEDY} if machine.files.exists("/proc/drbd") else {}
    if machine.files.exists(watchdog.LINK) and (driver := _present_driver(machine)):
        needed[driver] = f"install all modules of that kernel; on Ubuntu, install {UBUNTU_PACKAGE}"
        is_blacklisted = driver in _blacklist(machine, "/lib", "/etc")
        if is_blacklisted and driver not in _drivers_at_boot(machine):
            problems[f"the watchdog driver {driver} is blacklisted"] = (
                f"add the line '{driver}' to {DRIVER_FILE}"
            )
    kernel = _newest_kernel(machine) if needed else ""
    if not kernel or kernel == machine.files.text(RELEASE).strip():
        return problems
    for module, remedy in needed.items():
        command = ["modinfo", "-k", kernel, "-F", "version", module]
        result = machine.children.run(command, timeout=TIMEOUT, accept=(0, 1))
        # If DRBD 9 was not built for a kernel, modprobe takes the kernel's own DRBD 8.
        new = re.match(r"\d+", os.fsdecode(result.stdout))
        old = re.match(r"\d+", machine.files.text(f"/sys/module/{module}/version"))
        if result.code != 0:
            problems[f"the kernel {kernel} has no module {module}"] = remedy
        elif module == "drbd" and new and old and new[0] != old[0]:
            problems[f"the kernel {kernel} has DRBD {new[0]} instead of {old[0]}"] = (
                f"install or build the module of DRBD {old[0]} for that kernel"
            )
    return problems


def _has_watchdog(machine: Machine) -> bool:
    return machine.files.exists((watchdog.read(machine) or watchdog.SbdSettings()).device)


def _load_first(machine: Machine, drivers: Iterable[str]) -> None:
    for driver in drivers:
        # A driver fails, or creates no device, if the firmware has disabled its watchdog.
        machine.children.run(["modprobe", driver], timeout=TIMEOUT, accept=(0, 1))
        if _has_watchdog(machine):
            return


def _present_driver(machine: Machine) -> str:
    """Return the loaded module behind /dev/watchdog, or ""."""
    driver = SOFTDOG
    if machine.files.exists(f"{SYSFS}/device"):
        driver = os.path.basename(machine.files.link(f"{SYSFS}/device/driver/module"))
    return driver if driver and machine.files.exists(f"/sys/module/{driver}/initstate") else ""


def _drivers_at_boot(machine: Machine) -> list[str]:
    """Return the listed drivers, or else the only one that suits the hardware.

    A stored list may lack a hardware driver. Of several drivers, setup has tested just one.
    """
    if listed := _listed_drivers(machine):
        return listed
    if not any(MARKER in machine.files.text(path) for path in watchdog.FILES):
        return []
    suitable = _hardware_drivers(machine)
    return suitable if len(suitable) == 1 else []


def _listed_drivers(machine: Machine) -> list[str]:
    """Return the watchdog drivers that setup has listed, or else those of the administrator."""
    name = re.compile(r"(?m)^\s*(\w[\w-]*)")
    if own := name.findall("\n".join(map(machine.files.text, (SOFTDOG_FILE, DRIVER_FILE)))):
        return own
    listed = name.findall(_read_directory(machine, os.path.dirname(DRIVER_FILE)).replace("-", "_"))
    drivers = {*_all_drivers(machine), "ipmi_watchdog"}
    return [module for module in listed if module in drivers]


def _hardware_drivers(machine: Machine) -> list[str]:
    """Return the watchdog drivers that udev would load without the kernel's blacklist."""
    devices = []
    for bus in ("pci", "platform", "acpi", "amba"):
        for device in machine.files.names(f"/sys/bus/{bus}/devices"):
            devices.append(machine.files.text(f"/sys/bus/{bus}/devices/{device}/modalias").strip())
    drivers, suitable = _all_drivers(machine) - _blacklist(machine, "/etc"), set()
    for pattern, module in re.findall(r"(?m)^alias (\S+) (\S+)", _index(machine, "alias")):
        if module in drivers and fnmatch.filter(devices, pattern):
            suitable.add(module)
    # Every Intel chipset has an iTCO, but often it is not wired to the reset.
    return sorted(suitable, key=lambda module: (module == "iTCO_wdt", module))


def _all_drivers(machine: Machine) -> set[str]:
    names = re.findall(r"(?m)^kernel/drivers/watchdog/([\w-]+)\.ko", _index(machine, "dep"))
    return {name.replace("-", "_") for name in names}


def _blacklist(machine: Machine, *parents: str) -> set[str]:
    text = "\n".join(_read_directory(machine, f"{parent}/modprobe.d") for parent in parents)
    return set(re.findall(r"(?m)^\s*blacklist\s+(\w+)", text.replace("-", "_")))


def _newest_kernel(machine: Machine) -> str:
    """Return the kernel that GRUB boots by default. Removed ones leave files in /lib/modules."""
    images = {name.partition("-")[2] for name in machine.files.names("/boot") if _is_image(name)}
    kernels = sorted(images.intersection(machine.files.names("/lib/modules")), reverse=True)
    return max(kernels, key=_version_key, default="")


def _is_image(name: str) -> bool:
    return name.startswith(("vmlinuz-", "vmlinux-", "Image-"))


def _version_key(kernel: str) -> list[tuple[int, str]]:
    """As in rpm, a number is newer than a word: 427.2.1.el9 follows 427.el9."""
    parts = re.findall(r"\d+|[a-z]+", kernel)
    return [(int(part), "") if part.isdecimal() else (-1, part) for part in parts]


def _index(machine: Machine, kind: str) -> str:
    kernel = machine.files.text(RELEASE).strip()
    return machine.files.text(f"/lib/modules/{kernel}/modules.{kind}", 16 << 20)


def _read_directory(machine: Machine, directory: str) -> str:
    names = fnmatch.filter(machine.files.names(directory), "*.conf")
    return "\n".join(machine.files.text(f"{directory}/{name}") for name in names)
