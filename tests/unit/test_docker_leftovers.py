# SPDX-License-Identifier: GPL-2.0-or-later
"""Before Docker starts, only what a crash or the other node has left is removed."""

import pytest
from fake_machine import FakeMachine, Program
from kopano_machine import Log
from test_restore import fill, tree

from mailha.agent.declaration import Call
from mailha.services.contents import Contents
from mailha.site.agents import services_agent
from mailha.site.docker import service

LOCK = "anna/dovecot-uidlist.lock"
BRIDGE = "br-0123456789ab"


@pytest.fixture
def machine():
    machine = FakeMachine()
    for program in ("nft", "ip"):
        machine.children.answer([program])
    return machine


def prepare(machine, top):
    call = Call(services_agent.AGENT, "start", {}, machine.clock.monotonic)
    call.log = Log()
    site = Contents("mail", address="192.0.2.200", mounts={str(top): "/disk"})
    service.prepare(call, machine, site._replace(machine=[f"{top}/of the machine"]))


def deleted_bridges(machine):
    return [ran.argv[3] for ran in machine.children.ran if ran.argv[:3] == ["ip", "link", "delete"]]


@pytest.mark.parametrize(
    "other", ["overlay2", "vfs", "io.containerd.snapshotter.v1.overlayfs", "of the machine"]
)
def test_lock_is_removed_from_a_volume_but_not_from_an_image(machine, tmp_path, other):
    fill(tmp_path, {f"{directory}/{LOCK}": "14:0f3a9c2d71be" for directory in ("volumes", other)})
    prepare(machine, tmp_path)
    assert list(tree(tmp_path)) == [f"{other}/{LOCK}"]


def test_only_an_unused_bridge_of_docker_is_removed(machine, tmp_path):
    for name in (BRIDGE, "br-lan", f"{BRIDGE}c", "eth0", "br-aaaaaaaaaaaa/brif/veth1"):
        machine.files.make_directory(f"/sys/class/net/{name}")
    prepare(machine, tmp_path)
    assert deleted_bridges(machine) == [BRIDGE]


@pytest.mark.parametrize("unit", ["docker.service", f"docker-{'0' * 64}.scope"])
def test_nothing_is_removed_while_a_container_may_use_it(machine, tmp_path, unit):
    process = machine.processes.run(Program("/usr/sbin/dovecot"), f"/system.slice/{unit}")
    for path in (f"/proc/{process.pid}", f"/sys/class/net/{BRIDGE}"):
        machine.files.make_directory(path)
    fill(tmp_path, {LOCK: "14:0f3a9c2d71be"})
    prepare(machine, tmp_path)
    assert list(tree(tmp_path)) == [LOCK] and not deleted_bridges(machine)
