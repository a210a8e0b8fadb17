# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:cyrus without parameters: the distribution's Cyrus, the only one on its node."""

from __future__ import annotations

import pytest
from cyrus_instance import Node, prepare
from hangs import monitor_until_hung

from mailha.products.cyrus.product import PRODUCT
from mailha.products.product import ManagedResource
from mailha.services import guards


@pytest.fixture
def node(tmp_path, capfd, monkeypatch):
    """A node with one Cyrus, which does not run."""
    node = Node(tmp_path, capfd)
    prepare(monkeypatch, node)
    node.install_alone(tmp_path)
    return node


def test_runs_in_the_distributions_unit_with_a_guard(node):
    assert node.start().code == 0
    assert node.machine.systemd.units([node.one.unit])[node.one.unit].active == "active"
    assert guards.owner(node.machine, node.one.unit) == node.one.resource
    assert node.monitor().code == node.monitor(level=10).code == 0
    assert not [path for path in node.machine.files.content if path.startswith("/run/mailha/cyrus")]
    assert node.stop().code == 0 and node.probe().code == 7


def test_hanging_cyrus_fails_though_its_unit_is_active(node):
    assert node.start().code == 0
    node.one.scripts["imap"].banner = b""
    answer = monitor_until_hung(node)
    assert answer.code == 1 and ":143 accepts connections but sends no banner" in answer.reason


@pytest.mark.parametrize("name, value", [
    ("instance_root", "/usr/local/cyrus-server1"), ("imapd_conf", "/etc/other.conf"),
    ("cyrus_conf", "/etc/other.conf"), ("manager", "direct")])
def test_instance_parameters_require_ip(node, name, value):
    answer = node.start(**{name: value})
    assert answer.code == 6 and "set ip to" in answer.reason


def test_product_reports_unit_and_data_directory(node):
    resource = ManagedResource("cyrus_imapd", PRODUCT, object(), None)
    assert PRODUCT.units_of(node.machine, (), 5.0, resource)["cyrus"].name == "cyrus-imapd.service"
    assert PRODUCT.data_directories(node.machine, resource) == [f"{node.one.root}/data/conf"]
