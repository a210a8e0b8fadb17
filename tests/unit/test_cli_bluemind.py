# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha` on a node with BlueMind, where the units and services depend on the installation."""

from __future__ import annotations

from pathlib import Path
from typing import Optional

import pytest
from cli_machine import FILESYSTEM, call, configuration, guarded, kopano
from fake_machine import FakeMachine, FakeUnit

from mailha.cluster.cib import QUERY
from mailha.node.packages import Version
from mailha.services import release
from mailha.services.release import Record

pytestmark = pytest.mark.usefixtures("as_root")

UNITS = ("bm-core.service", "bm-node.service", "bm-cyrus-imapd.service", "postfix.service",
         "postgresql.service", "postgresql@15-main.service")


def bluemind(name: str = "mail", **parameters: str) -> str:
    """Return the primitive of a resource."""
    return kopano(name, **parameters).replace('type="kopano"', 'type="bluemind"')


def node(*resources: str, version: Optional[str] = "4.9.2-1") -> FakeMachine:
    """Return a node with some units of BlueMind, as Debian has them."""
    machine = FakeMachine()
    if resources:
        machine.children.answer(QUERY, stdout=configuration(*resources))
    else:
        machine.children.answer(QUERY, code=102, stderr=b"Could not connect: Not connected")
    machine.children.answer(["dpkg-query"], code=1)
    if version is not None:
        machine.children.answer(["dpkg-query", "-W", "-f", "${db:Status-Status} ${Version}\\n",
                                 "bm-core"], stdout=f"installed {version}\n".encode())
    machine.files.directories |= {"/etc/systemd/system", "/var/lib"}
    machine.files.put("/etc/postgresql/15/main/postgresql.conf", b"")
    for name in UNITS if version is not None else ():
        properties = {"enabled": "enabled"}
        if name == "postgresql.service":
            properties["commands"] = [["/bin/true"]]  # type: ignore
        machine.systemd.add(name, FakeUnit(properties=properties))
    return machine


def test_guards_cover_all_installed_units() -> None:
    machine = node(bluemind(), FILESYSTEM)
    result = call(machine, "guards", "on", "mail")
    assert result.code == 0, result.err
    assert set(guarded(machine)) == set(UNITS) - {"postgresql.service"}, \
        "Debian's postgresql.service runs nothing"


def test_guards_can_be_installed_before_the_software() -> None:
    machine = node(bluemind(), version=None)
    result = call(machine, "guards", "on", "mail")
    assert result.code == 0, result.err
    assert {"bm-core.service", "bm-cyrus-imapd.service", "bm-keycloak.service",
            "postfix.service"} <= set(guarded(machine))
    assert "guarded as soon as it is installed" in " ".join(result.out.split())


def test_guards_cover_only_the_named_services() -> None:
    machine = node(bluemind(services="core postfix"))
    assert call(machine, "guards", "on", "mail").code == 0
    assert set(guarded(machine)) == {"bm-core.service", "postfix.service"}
    machine = node(bluemind())
    assert call(machine, "guards", "on", "mail", "--services", "cyrus").code == 0
    assert set(guarded(machine)) == {"bm-cyrus-imapd.service"}


def test_without_a_cluster_the_installed_product_is_assumed() -> None:
    machine = node()
    result = call(machine, "guards", "on", "mail")
    assert result.code == 0 and "assuming that it runs BlueMind" in result.err
    assert "bm-core.service" in guarded(machine)


def test_units_that_blueminds_tools_need_are_not_to_be_disabled() -> None:
    machine = node(bluemind())
    call(machine, "guards", "on", "mail")
    output = call(machine, "guards", "show").out
    assert "bm-core.service" in output and "systemctl disable" not in output


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """Return a directory in which BlueMind 4.9 ran last."""
    release.write(FakeMachine(), str(tmp_path), Record(  # type: ignore[arg-type]
        "bluemind", Version("4.9.2-1"), "bob", 1.8e9), 30.0)
    return tmp_path


def test_newer_build_needs_approval_but_no_new_package_revision(data: Path) -> None:
    machine = node(bluemind(data_dir=str(data), require_mount="false"), version="4.9.7-3")
    result = call(machine, "accept-version", "mail")
    assert result.code == 0 and "Accepted: BlueMind 4.9.7-3" in result.out
    machine = node(bluemind(data_dir=str(data), require_mount="false"), version="4.9.2-3")
    result = call(machine, "accept-version", "mail")
    assert result.code == 0 and "needs no approval" in result.out


def test_older_version_is_accepted_only_for_restored_data(data: Path) -> None:
    machine = node(bluemind(data_dir=str(data), require_mount="false"), version="4.8.9-1")
    result = call(machine, "accept-version", "mail")
    assert result.code == 1 and "accept-version --restored mail" in result.err
    assert not machine.files.names(release.APPROVAL_DIRECTORY)
    result = call(machine, "accept-version", "--restored", "mail")
    assert result.code == 0 and "4.8.9-1 may open" in result.out and "4.9.2-1" in result.out
    assert machine.call(release.restored, "mail") is True
    assert call(machine, "accept-version", "--show", "mail").out.count("4.8.9-1") == 1
    assert call(machine, "accept-version", "--withdraw", "mail").code == 0


def test_resource_without_core_needs_no_approval() -> None:
    machine = node(bluemind(services="nginx"), bluemind("other"))
    result = call(machine, "accept-version", "mail")
    assert result.code == 1 and "BlueMind's core" in result.err and "'other'" in result.err
