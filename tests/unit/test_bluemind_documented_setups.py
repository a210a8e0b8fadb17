# SPDX-License-Identifier: GPL-2.0-or-later
"""BlueMind set up as its documentation describes: split disks, logins, bm.ini."""

from __future__ import annotations

from typing import Callable

import pytest
from bluemind_node import ADDRESS, Node

from mailha.services import guards

Make = Callable[..., Node]
SPOOL = "/var/spool/cyrus"


def split(node: Node, *parts: str) -> None:
    """Mount subdirectories of the Cyrus spool instead of the whole spool."""
    node.machine.unmount(SPOOL)
    for part in parts:
        node.machine.mount(f"{SPOOL}/{part}", "nfs4" if part == "data" else "ext4", "/dev/part")


def test_spool_may_be_split_over_several_disks(mailnode: Node) -> None:
    split(mailnode, "meta", "data")
    mailnode.started()
    assert mailnode.monitor(level=10).code == 0
    mailnode.machine.unmount(f"{SPOOL}/data")
    answer = mailnode.monitor()
    assert answer.code == 1 and f"{SPOOL}/data" in answer.reason


def test_split_spool_with_missing_part_is_refused(mailnode: Node) -> None:
    split(mailnode, "meta")
    reason = mailnode.refuses(1, f"'{SPOOL}/data' is not a mount point")
    assert "create" not in reason, "a marker on the system disk would disable the check"


def test_probe_treats_split_spool_as_mounted_data(mailnode: Node) -> None:
    for path in mailnode.profile.directories:
        mailnode.machine.unmount(path)
    mailnode.machine.systemd.start(mailnode.unit("cyrus").name)
    assert mailnode.probe().code == 7
    mailnode.machine.mount(f"{SPOOL}/meta", "ext4", "/dev/part")
    assert mailnode.probe().code == 1


def test_dead_keycloak_fails_the_monitor(make_bluemind: Make) -> None:
    node = make_bluemind("5.1").started()
    node.machine.systemd.lose("bm-keycloak.service")
    answer = node.monitor()
    assert answer.code == 1 and "keycloak" in answer.reason


def test_systemd_restarts_optional_services(mailnode: Node) -> None:
    """Phones use bm-eas, which used to be less available than without a cluster."""
    mailnode.started()
    texts = {name: mailnode.machine.files.read(guards.path_of(mailnode.unit(name).name)).decode()
             for name in ("eas", "core")}
    assert "\nRestart=always\n" in texts["eas"] and "\nRestart=no\n" in texts["core"]


def test_crash_loop_of_optional_service_does_not_delay_start(mailnode: Node) -> None:
    unit = mailnode.unit("eas")
    assert unit.program is not None
    unit.crash_loop, unit.program.exit_after, unit.program.exit_code = True, 0.0, 1
    answer = mailnode.start()
    assert answer.code == 0 and answer.seconds < 30.0
    assert "optional service eas is not available" in answer.log
    assert mailnode.monitor().code == 190
    mailnode.stops()


@pytest.mark.parametrize("line", ["host: {}", "host {}", "host\t=\t{}", "  host={}"])
def test_bm_ini_address_is_parsed_as_java_does(mailnode: Node, line: str) -> None:
    def write(address: str) -> None:
        mailnode.machine.files.put("/etc/bm/bm.ini", f"[global]\n{line.format(address)}\n".encode())

    write("192.0.2.77")
    mailnode.refuses(1, "host = 192.0.2.77", "not an address of this node")
    write(ADDRESS)
    mailnode.started()


def test_bm_ini_keys_are_case_sensitive(mailnode: Node) -> None:
    mailnode.machine.files.put("/etc/bm/bm.ini", f"Host=192.0.2.77\nhost={ADDRESS}\n".encode())
    mailnode.started()
