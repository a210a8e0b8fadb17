# SPDX-License-Identifier: GPL-2.0-or-later
"""The demo's cluster loads the example, with the lab's values."""

from __future__ import annotations

import re
import shutil
from pathlib import Path
from typing import Dict, List

import pytest
from failover import configuration, products
from failover.product import EXAMPLES, NodeFile
from failover.products.kopano import MYSQL_ADDRESS, Kopano
from twonode.plan import BMC_PASSWORD, Plan

PLAN = Plan("demo", "bookworm", "/image", ("alice", "bob"), {"kopano": 512, "mysql": 512}, 15.0)
KOPANO = Kopano()


def primitives(text: str) -> Dict[str, str]:
    """Return the definition of each primitive by its name."""
    joined = text.replace("\\\n", " ")
    return {line.split()[1]: line for line in joined.splitlines() if line.startswith("primitive ")}


def intervals(definition: str) -> List[str]:
    return re.findall(r"op monitor interval=(\w+)", definition)


def test_only_values_differ_from_the_example() -> None:
    example = (EXAMPLES / KOPANO.example / "cluster.crm").read_text().splitlines()
    lab = configuration.cluster(KOPANO, PLAN).splitlines()
    assert len(example) == len(lab)
    for old, new in zip(example, lab):
        if new not in (old, old.replace(" search ", " ")):
            assert re.sub(r"[\w./-]*\d[\w./-]*|/dev/\S+|username=\w+", "", old) == \
                re.sub(r"[\w./-]*\d[\w./-]*|/dev/\S+|username=\w+", "", new)


def test_example_addresses_devices_and_secrets_are_replaced() -> None:
    text = configuration.cluster(KOPANO, PLAN)
    assert not re.search(r"203\.0\.113|/dev/mapper|CHANGE-ME", text)
    assert BMC_PASSWORD not in text


def test_fence_device_uses_the_bmc_of_its_target() -> None:
    definitions = primitives(configuration.cluster(KOPANO, PLAN))
    for node in PLAN.nodes:
        device = definitions[f"fence_{node}"]
        assert f" ip={PLAN.bmc_address(node)} " in device
        assert f" pcmk_host_list={node} " in device
        assert f" node={node} " in device
        assert " stonith:fence_ipmi " in device


def test_kopano_is_monitored_every_six_seconds() -> None:
    definitions = primitives(configuration.cluster(KOPANO, PLAN))
    assert intervals(definitions["kopano_services"]) == ["6s", "24s"]
    assert "interval=24s timeout=60s OCF_CHECK_LEVEL=10" in definitions["kopano_services"]


def test_as_shipped_keeps_the_monitor_intervals() -> None:
    text = configuration.cluster(KOPANO, PLAN, as_shipped=True)
    assert "monitor interval=30s timeout=60s" in text and "interval=120s" in text


def test_no_resource_has_two_monitors_of_one_interval() -> None:
    """Pacemaker identifies an operation by name and interval, and would keep only one."""
    for name, definition in primitives(configuration.cluster(KOPANO, PLAN)).items():
        assert len(set(intervals(definition))) == len(intervals(definition)), name


def test_fence_devices_keep_their_interval() -> None:
    assert intervals(primitives(configuration.cluster(KOPANO, PLAN))["fence_bob"]) == ["120s"]


def test_resources_exclude_fence_devices() -> None:
    assert configuration.resources(configuration.cluster(KOPANO, PLAN)) == [
        "mysql_guard", "mysql_fs", "mysql_ip", "mysqld", "kopano_guard", "kopano_fs", "kopano_ip",
        "kopano_services", "apache", "network"]


@pytest.fixture
def examples(tmp_path: Path) -> Path:
    """A copy of the example that a test may change."""
    shutil.copytree(EXAMPLES / KOPANO.example, tmp_path / KOPANO.example)
    return tmp_path


@pytest.mark.parametrize("old, new, complaint", [
    ("username=fencing", "username=root", "no longer contains 'username=fencing privlvl=operator'"),
    (" privlvl=operator", "", "no longer contains 'username=fencing privlvl=operator'"),
    ("ip=203.0.113.100 ", "ip=203.0.113.99 ", r"no longer contains 'ip=203\.0\.113\.100'"),
    ("node=bob", "node=bob ip2=203.0.113.9", r"contains 203\.0\.113\.9, for which the lab"),
])
def test_changed_example_is_refused(
        examples: Path, old: str, new: str, complaint: str) -> None:
    path = examples / KOPANO.example / "cluster.crm"
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))
    with pytest.raises(configuration.ExampleChanged, match=complaint):
        configuration.cluster(KOPANO, PLAN, examples)


def test_password_script_is_readable_only_by_root(tmp_path: Path) -> None:
    configuration.install_secret("alice", tmp_path)
    script = tmp_path / "etc/mailha/bmc-password"
    assert script.stat().st_mode & 0o777 == 0o700
    assert f"'{BMC_PASSWORD}'" in script.read_text()


def test_node_files_are_installed_with_lab_values(
        tmp_path: Path) -> None:
    configuration.install(tmp_path, KOPANO.node_files)
    mariadb = (tmp_path / "etc/mysql/mariadb.conf.d/99-cluster.cnf").read_text()
    assert f"bind-address = {MYSQL_ADDRESS}\n" in mariadb
    assert (tmp_path / "etc/systemd/system/mariadb.service.d/needs-mount.conf").exists()
    with pytest.raises(configuration.ExampleChanged):
        configuration.install(tmp_path, [NodeFile(KOPANO.node_files[0].source, "x", 0o644,
                                                  {"203.0.113.9": "1"})])


def test_every_product_matches_its_example() -> None:
    assert "kopano" in products.names()
    for name in products.names():
        product = products.load(name)
        assert product.name == name
        text = configuration.cluster(product, PLAN)
        assert {product.main, *product.everywhere} <= set(configuration.resources(text))
        assert {product.resource_of(service) for service in product.killed} <= set(
            configuration.resources(text))
        for disk in product.disks:
            assert re.search(rf"/dev/san-{disk}\b", text), f"{name} never mounts its disk {disk}"
    with pytest.raises(LookupError, match="no demo of exim; choose one of"):
        products.load("exim")
