# SPDX-License-Identifier: GPL-2.0-or-later
"""What setup moves for a mail server in Docker, and what it refuses."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from fake_docker import FakeDocker
from test_site_inventory import Server

from mailha.services.contents import Contents
from mailha.site.docker import engine
from mailha.site.inventory import docker_limits, survey, units
from mailha.site.inventory.packages import SITE

LISTED = Contents(address="198.51.100.100", mounts={"/var/lib/docker": "", "/opt/suite": ""})


@pytest.fixture
def server(tmp_path, monkeypatch):
    """A machine with the packages from Docker's own repository."""
    server = Server(tmp_path)
    server.docker = FakeDocker(monkeypatch)
    server.install("containerd.io", "/etc/containerd/config.toml", unit="containerd")
    server.install("docker-ce", unit="docker")
    server.install("docker-ce-cli")
    server.install("docker-compose-plugin")
    server.units[-1].listens = ["0.0.0.0:25", "0.0.0.0:993"]
    for directory in ("/var/lib/docker/", "/var/lib/containerd/", "/opt/suite/"):
        server.put(directory)

    def find(machine, database):
        for unit in server.units:
            unit.of_system = database.packages[unit.package].kind != SITE
        return server.units

    monkeypatch.setattr(units, "find", find)
    monkeypatch.setattr(survey, "MAIL_SERVERS", [])
    monkeypatch.setattr(engine, "is_running", lambda machine: True)
    return server


def test_docker_moves_with_its_packages_if_it_publishes_imap(server):
    result = survey.collect(server.machine)
    assert engine.is_mail_server(survey.contents(result, Contents("mail"), {}))
    assert {"/var/lib/docker", "/var/lib/containerd"} <= set(result.inventory.directories)
    assert {"docker-ce-cli", "docker-compose-plugin"} <= set(result.inventory.packages)
    assert "/home" not in result.inventory.directories


@pytest.mark.parametrize("port, taken", [(8080, []), (993, ["/var/vmail"])])
def test_docker_stays_without_imap_and_in_an_existing_pair(server, port, taken):
    server.units[-1].listens = [f"0.0.0.0:{port}"]
    inventory = survey.collect(server.machine, taken=taken).inventory
    assert "docker.service" in [unit.name for unit in inventory.staying]
    assert "/var/lib/docker" not in inventory.directories


def test_bind_mounts_and_project_files_move_but_not_those_of_the_machine(server):
    of_machine = ["/", "/etc/ssh", "/var/lib/dpkg", "/var/log/mail", "/run/docker.sock"]
    for path in ("/root/mail/", "/root/compose.yaml", "/root/mail.env", "/var/log/mail/"):
        server.put(path)
    before = survey.collect(server.machine).inventory
    server.docker.add("mail", 25, binds=["/root/mail", *of_machine], project="/root")
    after = survey.collect(server.machine).inventory
    assert set(after.directories) - set(before.directories) == {"/root/mail"}
    assert set(after.files) - set(before.files) == {"/root/compose.yaml", "/root/mail.env"}


def volume(driver, **options):
    return {"Name": "mail", "Driver": driver, "Options": options}


@pytest.mark.parametrize(
    "change, text",
    [
        (lambda docker: docker.info.update(LiveRestoreEnabled=True), "live-restore"),
        (lambda docker: docker.info.update(Swarm={"LocalNodeState": "active"}), "Swarm"),
        (lambda docker: docker.info.update(CgroupDriver="cgroupfs"), "cgroupfs"),
        (lambda docker: docker.info.update(Driver="zfs"), "storage driver zfs"),
        (lambda docker: docker.network.update(Driver="macvlan"), "macvlan"),
        (lambda docker: docker.volumes.append(volume("local", type="nfs")), "other storage"),
        (lambda docker: docker.volumes.append(volume("rclone")), "other storage"),
        (lambda docker: docker.add("front", 993, address="198.51.100.11"), "not a floating"),
        (lambda docker: docker.add("database", policy="on-failure"), "nothing would start"),
        (lambda docker: docker.add("store", binds=["/tmp/mail"]), "data in /tmp/mail"),
    ],
)
def test_unsafe_site_is_refused(server, change, text):
    server.put("/tmp/mail/anna/cur/1")
    server.docker.add("mail", 25, address=LISTED.address, binds=["/etc/ssh", "/opt/suite"])
    listed = LISTED._replace(mounts={**LISTED.mounts, "/var/lib/containerd": ""}).to_json()
    assert not docker_limits.problems(server.machine, listed)
    change(server.docker)
    [(problem, remedy)] = docker_limits.problems(server.machine, listed)
    assert text in problem and remedy


def test_floating_ipv6_address_needs_ipv6_in_the_container(server):
    network = server.docker.add("mail", 25)["NetworkSettings"]["Networks"]["default"]
    listed = LISTED._replace(address6="2001:db8::100").to_json()
    assert "has no IPv6 address" in str(docker_limits.problems(server.machine, listed))
    network["GlobalIPv6Address"] = "fd00::2"
    assert "IPv6" not in str(docker_limits.problems(server.machine, listed))


@pytest.mark.parametrize(
    "command, group, way",
    [
        ("rootlesskit", "/user.slice/user@1000.service/app.slice/docker.service", "rootless"),
        ("conmon", "/system.slice/mail.service/runtime", "Podman"),
        ("docker-proxy", "/system.slice/snap.docker.dockerd.service", "snap"),
        ("dovecot", f"/system.slice/docker-{'a' * 64}.scope", "network_mode: host"),
    ],
)
def test_mail_port_of_another_runtime_is_refused(server, command, group, way):
    server.put("/proc/70/comm", f"{command}\n")
    server.put("/proc/70/cgroup", f"0::{group}\n")
    server.machine.sockets = SimpleNamespace(
        listeners=lambda: [SimpleNamespace(inode=5, port=993)], owned_inodes=lambda pid: {5}
    )
    [(problem, _)] = docker_limits.foreign_listeners(server.machine)
    assert "port 993" in problem and way in problem
