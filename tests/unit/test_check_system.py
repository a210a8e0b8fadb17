# SPDX-License-Identifier: GPL-2.0-or-later
"""What the next kernel, cloud-init and systemd-networkd take away from a node."""

import pytest
import ubuntu_kernel
from fake_machine import FakeMachine, ip_listing
from mailha.check import system
from mailha.cluster.watchdog import LINK, SbdSettings
from mailha.site.hardware import kernel_modules
from mailha.site.hardware.kernel_modules import DRIVER_FILE, SOFTDOG_FILE

BOTH = ("i6300esb", "iTCO_wdt")
NETWORK = "systemd/network/10-netplan-eth0.network"
KEEP = "[Network]\nKeepConfiguration="
USER_DATA = "/var/lib/cloud/instance/cloud-config.txt"


def machine_with(files):
    machine = FakeMachine()
    for path, text in files.items():
        machine.files.put(path, text.encode())
    return machine


def problems(machine):
    facts = system.collect(machine, ["192.0.2.25"])
    return [finding.found for finding in system.findings("bob", facts)]


@pytest.mark.parametrize(
    "hardware, files, loaded",
    [
        (BOTH, {SOFTDOG_FILE: "# Made by 'mailha setup'.\nsoftdog\n"}, ["softdog"]),
        (BOTH, {DRIVER_FILE: "iTCO_wdt\n"}, ["iTCO_wdt"]),
        (BOTH, {"/etc/modules-load.d/modules.conf": "loop\niTCO-wdt\n"}, ["iTCO_wdt"]),
        (["i6300esb"], {}, ["i6300esb"]),
        (["i6300esb"], {"/dev/watchdog": ""}, []),
        (["i6300esb"], {"/etc/default/sbd": "# made by hand"}, []),
        (["iTCO_wdt"], {"/etc/modprobe.d/own.conf": "blacklist iTCO_wdt"}, []),
        (BOTH, {}, []),
        ([], {}, []),
    ],
)
def test_only_the_tested_watchdog_loads_despite_the_blacklist(hardware, files, loaded):
    machine = machine_with({"/etc/default/sbd": SbdSettings().to_text(), **files})
    ubuntu_kernel.install(machine, *hardware)
    kernel_modules.load_watchdog(machine)
    assert [ran.argv[1] for ran in machine.children.ran] == loaded


def test_blacklisted_driver_that_nothing_would_load_is_reported():
    machine = machine_with({LINK: ""})
    ubuntu_kernel.install(machine, *BOTH)
    ubuntu_kernel.load(machine, "i6300esb")
    assert kernel_modules.boot_problems(machine) == {
        "the watchdog driver i6300esb is blacklisted": f"add the line 'i6300esb' to {DRIVER_FILE}"
    }
    machine.files.put(DRIVER_FILE, b"i6300esb\n")
    assert not problems(machine)


@pytest.mark.parametrize(
    "code, version, expected",
    [
        (0, b"9.2.13\n", []),
        (0, b"8.4.11\n", ["DRBD 8 instead of 9"]),
        (1, b"", ["no module drbd", "no module softdog"]),
    ],
)
def test_modules_that_the_newest_kernel_lacks_are_reported(code, version, expected):
    machine = machine_with({LINK: "", SOFTDOG_FILE: "softdog", "/proc/drbd": ""})
    machine.files.put("/sys/module/drbd/version", b"9.2.12\n")
    machine.files.put("/lib/modules/7.0.0-removed/modules.dep", b"")
    ubuntu_kernel.install(machine)
    ubuntu_kernel.load(machine, "softdog")
    assert not problems(machine)
    ubuntu_kernel.add_kernel(machine, "6.8.0-10-generic")
    machine.children.answer(["modinfo", "-k", "6.8.0-10-generic"], code=code, stdout=version)
    assert problems(machine) == [
        f"the kernel 6.8.0-10-generic has {text} on bob" for text in expected
    ]


@pytest.mark.parametrize(
    "files, is_reported",
    [
        ({}, True),
        ({f"/run/{NETWORK}": f"{KEEP}dhcp"}, True),
        ({f"/run/{NETWORK}": f"{KEEP}yes", f"/etc/{NETWORK}.d/a.conf": f"{KEEP}no"}, True),
        ({f"/etc/{NETWORK}.d/a.conf": f"{KEEP}static"}, False),
        ({f"/run/{NETWORK}": "[DHCP]\nCriticalConnection=true"}, False),
        ({"/run/systemd/netif/links/2": "ADMIN_STATE=unmanaged"}, False),
    ],
)
def test_networkd_that_would_remove_the_address_is_reported(files, is_reported):
    state = {"/run/systemd/netif/links/2": f"NETWORK_FILE=/run/{NETWORK}\n"}
    machine = machine_with({"/sys/class/net/eth0/ifindex": "2\n", **state, **files})
    machine.children.answer(["ip"], stdout=ip_listing("192.0.2.12/24").encode())
    assert bool(problems(machine)) == is_reported


@pytest.mark.parametrize(
    "files, names",
    [
        ({}, ["alice-bmc"]),
        ({USER_DATA: "manage_etc_hosts: 'template'"}, ["alice-bmc"]),
        ({USER_DATA: "manage_etc_hosts: localhost"}, []),
        ({"/etc/cloud/cloud-init.disabled": ""}, []),
    ],
)
def test_names_that_cloud_init_would_remove_are_reported(files, names):
    machine = machine_with(
        {
            "/etc/cloud/cloud.cfg.d/99.cfg": "manage_etc_hosts: True\n",
            "/etc/cloud/templates/hosts.debian.tmpl": "127.0.1.1 {{fqdn}}\n192.0.2.11 alice\n",
            "/etc/hosts": "127.0.1.1 bob\n192.0.2.11 alice\n192.0.2.101 alice-bmc\n",
            **files,
        }
    )
    assert system.collect(machine, []).host_names == names
