# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:kopano starts only where no other node can run it at the same time."""

from __future__ import annotations

import pytest
from kopano_machine import NAMES, RESOURCE
from kopano_node import Node

from mailha.cluster.cib import QUERY


def cib_queries(node: Node) -> int:
    """Return how often Pacemaker's configuration was queried."""
    return sum(ran.argv[0] == QUERY[0] for ran in node.machine.children.ran)


def hang_cib(node: Node) -> None:
    node.machine.children.answer([QUERY[0]], takes=10_000)


def test_only_the_start_queries_the_cib(node: Node) -> None:
    node.started()
    assert cib_queries(node) == 1
    for answer in (node.monitor(), node.monitor(10), node.monitor(20), node.probe(),
                   node.call("reload-agent"), node.stop()):
        assert answer.code == 0, answer
    assert cib_queries(node) == 1


def test_start_by_hand_of_a_resource_that_the_cluster_lacks_needs_no_stonith(node: Node) -> None:
    node.in_cluster = False
    node.answer_cib("crm_stonith_off.xml")
    assert node.start().code == 0


def test_without_stonith_nothing_starts(node: Node) -> None:
    node.answer_cib("crm_stonith_off.xml")
    node.refuses(5, "STONITH is off", "stonith-enabled --update true", "manual_node")
    assert node.probe().code == 7 and node.stop().code == 0


def test_disabled_fence_devices_do_not_count(node: Node) -> None:
    node.answer_cib("pcs_disabled.xml")
    node.refuses(5, "cannot be fenced", "device")


@pytest.mark.parametrize("requires", ["nothing", "quorum"])
def test_start_is_refused_while_a_lost_node_is_unfenced(node: Node, requires: str) -> None:
    primitive = (f'<primitive id="{RESOURCE}" class="ocf" provider="mailha" type="kopano">'
                 '<meta_attributes id="m"><nvpair id="r" name="requires" '
                 f'value="{requires}"/></meta_attributes></primitive></resources>')
    node.pacemaker.configuration = node.pacemaker.configuration.replace(b"</resources>",
                                                                        primitive.encode())
    node.pacemaker.nodes["bob"] = "lost"
    node.refuses(5, "'bob' is lost and not fenced", f"requires={requires}", "'mailha takeover'")


def test_without_stonith_the_manual_node_starts(node: Node) -> None:
    node.answer_cib("crm_stonith_off.xml")
    node.started(manual_node="alice")
    assert node.alive() == sorted(NAMES)


def test_without_stonith_other_nodes_are_refused(node: Node) -> None:
    node.answer_cib("crm_stonith_off.xml")
    node.refuses(5, "'bob'", "make sure that 'bob' is off", manual_node="bob")


def test_unknown_manual_node_is_refused(node: Node) -> None:
    node.answer_cib("crm_stonith_off.xml")
    node.refuses(5, "'carol'", "not a node of this cluster", manual_node="carol")


def test_require_stonith_false_skips_the_check(node: Node) -> None:
    node.answer_cib("crm_stonith_off.xml")
    node.started(require_stonith="false")
    assert cib_queries(node) == 0


def test_hanging_cib_without_recorded_result_is_refused(node: Node) -> None:
    hang_cib(node)
    node.refuses(1, "cannot check whether STONITH protects this cluster", "timed out after")


def test_hanging_cib_uses_a_bounded_part_of_the_timeout(node: Node) -> None:
    hang_cib(node)
    assert node.start().seconds <= 30.0
    assert node.start(timeout=60).seconds <= 12.0


def test_hanging_cib_uses_the_result_of_this_boot(node: Node) -> None:
    node.started()
    node.stop()
    hang_cib(node)
    node.started()
    node.stop()
    node.machine.reboot()
    hang_cib(node)
    assert node.start().code == 1


def test_hanging_cib_uses_the_refusal_of_this_boot(node: Node) -> None:
    node.answer_cib("crm_stonith_off.xml")
    assert node.start().code == 5
    hang_cib(node)
    node.refuses(5, "STONITH is off")


def test_node_without_pacemaker_tools_is_refused(node: Node) -> None:
    node.machine.children.answer([QUERY[0]], code=127, stderr=b"not found")
    node.refuses(1, "STONITH")


def test_stonith_disabled_after_start_changes_nothing(node: Node) -> None:
    node.started()
    node.answer_cib("crm_stonith_off.xml")
    assert node.monitor().code == node.monitor(10).code == node.probe().code == 0
    assert node.stop().code == 0


def test_stonith_disabled_during_the_wait_for_the_database_is_refused(node: Node) -> None:
    node.lose_database()
    node.machine.clock.after(20.0, lambda: node.answer_cib("crm_stonith_off.xml"))
    node.machine.clock.after(21.0, node.regain_database)
    answer = node.start()
    assert answer.code == 5 and "STONITH is off" in answer.reason
    assert node.launched() == [] and not node.is_marked()
