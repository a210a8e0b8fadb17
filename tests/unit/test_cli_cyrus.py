# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha` on a node with one or more instances of Cyrus."""

from __future__ import annotations

from pathlib import Path

import pytest
from cli_machine import call, configuration, guarded
from fake_machine import FakeMachine, FakeUnit

from mailha.cluster.cib import QUERY
from mailha.node.packages import Version
from mailha.services import release

pytestmark = pytest.mark.usefixtures("as_root")

VERSION = "3.8.1-Debian-3.8.1-2"
UNIT = "mailha-cyrus@server1.service"


def instance(name: str, **parameters: str) -> str:
    """Return the primitive of an instance, in XML."""
    pairs = "".join(f'<nvpair id="{name}-{key}" name="{key}" value="{value}"/>'
                    for key, value in parameters.items())
    return (f'<primitive id="{name}" class="ocf" provider="mailha" type="cyrus">'
            f'<instance_attributes id="{name}-a">{pairs}</instance_attributes></primitive>')


def node(root: str, *, binaries: str = "/usr/lib/cyrus/bin") -> FakeMachine:
    """Return a node of a cluster with one instance, mounted at its root."""
    machine = FakeMachine()
    machine.children.answer(QUERY, stdout=configuration(
        instance("server1", ip="192.0.2.11", instance_root=root)))
    machine.files.put(f"{binaries}/master", b"\x7fELF")
    machine.children.answer([f"{binaries}/cyr_info"], stdout=f"cyrus-imapd {VERSION}\n".encode())
    machine.files.directories.add("/etc/systemd/system")
    machine.systemd.add(UNIT, FakeUnit(properties={"enabled": "static"}))
    machine.mount(root, "ext4", "/dev/server1")
    return machine


def test_instance_unit_is_guarded_by_resource_name(tmp_path: Path) -> None:
    machine = node(str(tmp_path))
    result = call(machine, "guards", "on", "server1")
    assert result.code == 0, result
    assert guarded(machine) == {UNIT: "# mailha guard of the cluster resource server1"}
    assert UNIT in call(machine, "guards", "show").out


def test_newer_release_is_accepted_for_one_instance(tmp_path: Path) -> None:
    machine = node(str(tmp_path))
    release.write(machine, str(tmp_path),     # type: ignore[arg-type]
                  release.Record("cyrus", Version("3.6.1"), "bob", 1e9), 5.0)
    result = call(machine, "accept-version", "server1")
    assert (result.code, result.err) == (0,
                                         "") and f"Accepted: Cyrus {VERSION}" in result.out, result
    assert "Cyrus 3.6.1 last ran on the data, on node" in " ".join(result.out.split())
    accepted = release.accepted_version(machine, "server1")     # type: ignore[arg-type]
    assert accepted is not None and accepted.text == VERSION
    assert "This version of Cyrus is installed" in call(
        machine, "accept-version", "--show", "server1").out


def test_required_intermediate_release_is_named(tmp_path: Path) -> None:
    machine = node(str(tmp_path))
    release.write(machine, str(tmp_path),     # type: ignore[arg-type]
                  release.Record("cyrus", Version("3.2.6"), "bob", 1e9), 5.0)
    result = call(machine, "accept-version", "server1")
    assert result.code == 0 and "Cyrus 3.2.10, 3.4.4 or Debian's 3.2.6-2+deb11u2" in result.err


def test_programs_in_the_instance_tree_are_used(tmp_path: Path) -> None:
    machine = node(str(tmp_path), binaries=f"{tmp_path}/bin")
    assert f"Accepted: Cyrus {VERSION}" in call(machine, "accept-version", "server1").out


def test_data_directory_on_separate_disk_is_checked(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    machine = node(str(tmp_path))
    machine.unmount(str(tmp_path))
    machine.mount(f"{tmp_path}/data", "ext4", "/dev/server1")
    release.write(machine, f"{tmp_path}/data",     # type: ignore[arg-type]
                  release.Record("cyrus", Version("3.10.0"), "bob", 1e9), 5.0)
    result = call(machine, "accept-version", "server1")
    assert result.code == 1 and "older than 3.10.0" in result.err


def test_last_version_is_unknown_without_data_dir(tmp_path: Path) -> None:
    machine = node(str(tmp_path))
    machine.children.answer(QUERY, stdout=configuration(
        instance("server1", imapd_conf="/etc/imapd.conf", cyrus_conf="/etc/cyrus.conf")))
    assert "data_dir is not set" in call(machine, "accept-version", "server1").out
