# SPDX-License-Identifier: GPL-2.0-or-later
"""Give a fake machine a kernel that blacklists its watchdog drivers."""

import os

from fake_machine import FakeFiles
from mailha.node.commands import ChildResult
from mailha.site.hardware.kernel_modules import RELEASE, SYSFS

RUNNING = "6.8.0-9-generic"
DRIVERS = ("softdog", "i6300esb", "iTCO_wdt")

ALIASES = """\
alias pci:v00008086d000025ABsv*sd*bc*sc*i* i6300esb
alias pci:v00008086d*sv*sd*bc*sc*i* no_watchdog
alias platform:iTCO_wdt iTCO_wdt
"""

HARDWARE = {
    "i6300esb": "pci:v00008086d000025ABsv00001AF4sd00001100bc08sc80i00",
    "iTCO_wdt": "platform:iTCO_wdt",
}


def add_kernel(machine, release):
    modules = "".join(f"kernel/drivers/watchdog/{name}.ko.zst:\n" for name in DRIVERS)
    blacklist = "".join(f"blacklist {name}\n" for name in DRIVERS)
    machine.files.put(f"/boot/vmlinuz-{release}", b"")
    machine.files.put(f"/lib/modules/{release}/modules.dep", modules.encode())
    machine.files.put(f"/lib/modules/{release}/modules.alias", ALIASES.encode())
    machine.files.put(f"/lib/modprobe.d/blacklist_linux_{release}.conf", blacklist.encode())


def load(machine, driver):
    machine.files.put(f"/sys/module/{driver}/initstate", b"live\n")
    machine.files.put("/dev/watchdog", b"")
    if driver in HARDWARE:
        link, target = f"{SYSFS}/device/driver/module", f"../../../../module/{driver}"
        machine.files.put(f"{SYSFS}/device/driver/uevent", b"")
        if isinstance(machine.files, FakeFiles):
            machine.files.links[link] = target
        else:
            os.symlink(target, machine.files.root + link)
    return ChildResult(0)


def install(machine, *hardware):
    """hardware: the drivers for which the machine has a device."""
    machine.files.put(RELEASE, f"{RUNNING}\n".encode())
    add_kernel(machine, RUNNING)
    for alias in map(HARDWARE.get, hardware):
        machine.files.put(f"/sys/bus/{alias.partition(':')[0]}/devices/0/modalias", alias.encode())
    machine.children.answer(["modprobe"], function=lambda ran: load(machine, ran.argv[1]))
