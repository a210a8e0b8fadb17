# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check` is not green with a timeout that a start or a stop would miss."""

import pytest
from configurations import configuration
from test_check import primitive, status

from mailha.check import timeouts
from mailha.check.cluster import Situation
from mailha.cluster import cib


def found(operation="", defaults="", history=""):
    resource = primitive("k", "ocf:mailha:kopano", meta=f"<operations>{operation}</operations>")
    parsed = cib.parse(configuration(resources=resource, more=defaults))
    more = f'<node_history><node name="bob"><resource_history id="k">{history}'
    seen = status(more=f"{more}</resource_history></node></node_history>")
    return [finding.found for finding in timeouts.find_problems(Situation("bob", parsed, seen, {}))]


def op_defaults(timeout):
    pair = f'<nvpair id="t" name="timeout" value="{timeout}"/>'
    return f'<op_defaults><meta_attributes id="d">{pair}</meta_attributes></op_defaults>'


@pytest.mark.parametrize("action", ["start", "stop"])
def test_timeout_with_the_wrong_unit_is_reported(action):
    operation = f'<op id="o" name="{action}" interval="0s" timeout="600ms"/>'
    assert found(operation) == [f"the {action} timeout of 'k' is only 0.6 s"]


@pytest.mark.parametrize("timeout", ["10s", "600", "PT10M", "0"])
def test_timeout_that_is_only_below_the_advice_is_accepted(timeout):
    assert found(f'<op id="o" name="start" interval="0s" timeout="{timeout}"/>') == found() == []


def test_default_timeout_counts_only_for_an_operation_without_its_own():
    operation = '<op id="o" name="start" interval="0s" timeout="600s"/>'
    assert found(operation, op_defaults("2s")) == ["the stop timeout of 'k' is only 2 s"]


def test_timeout_that_the_last_start_would_have_missed_is_reported():
    history = '<operation_history call="2" task="start" rc="0" exec-time="45300ms"/>'
    [text] = found(history=history)
    assert text == "the start timeout of 'k' is only 20 s, but its last start took 45.3 s"
    assert found(defaults=op_defaults("60s"), history=history) == []
