# SPDX-License-Identifier: GPL-2.0-or-later
"""The order and colocation of resources, derived from constraints and groups."""

from __future__ import annotations

import pytest
from configurations import configuration

from mailha.cluster import cib
from mailha.cluster.constraints import on_same_node, started_after

RESOURCES = "".join(f'<primitive id="{name}"/>' for name in "abcd") \
    + '<group id="g"><primitive id="e"/><primitive id="f"/></group>'

SETS = ('<resource_set id="s1" {}><resource_ref id="a"/><resource_ref id="b"/></resource_set>'
        '<resource_set id="s2"><resource_ref id="c"/><resource_ref id="g"/></resource_set>')


def parsed(constraint: str) -> cib.Cib:
    """Return a configuration with that constraint."""
    return cib.parse(configuration(resources=RESOURCES, constraints=constraint))


@pytest.mark.parametrize("order, after_a, after_b", [
    ('<rsc_order id="o" first="a" then="g"/>', "aef", "b"),
    ('<rsc_order id="o" first="a" then="g" kind="Optional"/>', "a", "b"),
    ('<rsc_order id="o" first="a" then="g" first-action="stop"/>', "a", "b"),
    (f'<rsc_order id="o">{SETS.format("")}</rsc_order>', "abcef", "bcef"),
    ('<rsc_order id="o">' + SETS.format("sequential='false'") + "</rsc_order>", "acef", "bcef")])
def test_started_after(order: str, after_a: str, after_b: str) -> None:
    config = parsed(order)
    assert (started_after(config, "a"), started_after(config, "b")) == (set(after_a), set(after_b))


@pytest.mark.parametrize("colocation, with_a, with_f", [
    ('<rsc_colocation id="c" rsc="g" with-rsc="a"/>', "aef", "aef"),
    ('<rsc_colocation id="c" rsc="g" with-rsc="a" score="100"/>', "a", "ef"),
    (f'<rsc_colocation id="c" score="INFINITY">{SETS.format("")}</rsc_colocation>', "abcef",
     "abcef")])
def test_on_same_node(colocation: str, with_a: str, with_f: str) -> None:
    config = parsed(colocation)
    assert (on_same_node(config, "a"), on_same_node(config, "f")) == (set(with_a), set(with_f))
