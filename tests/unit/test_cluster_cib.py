# SPDX-License-Identifier: GPL-2.0-or-later
"""Parsing a CIB, and refusing invalid input."""

from __future__ import annotations

import pytest
from configurations import NODES, Pacemaker
from fake_machine import FakeMachine
from hypothesis import given
from hypothesis import strategies as st

from mailha.cluster import cib, disks, stonith
from mailha.common import errors

SMALL = b'<configuration><nodes><node id="1" uname="alice"/></nodes></configuration>'


@pytest.mark.parametrize("data, word", [
    (b"", "well-formed"),
    (b"<cib>", "well-formed"),
    (SMALL[:-5], "well-formed"),
    (b"Call cib_query failed", "well-formed"),
    (b"<html/>", "<html>"),
    (b"<cib/>", "no configuration"),
    (b"<cib><configuration/></cib>", "lists no node"),
    (b"<configuration><nodes><node id='1'/></nodes></configuration>", "lists no node"),
    (b"<!DOCTYPE cib [<!ENTITY a 'aa'>]><cib>&a;</cib>", "document type"),
    (SMALL.decode().encode("utf-16"), "invalid bytes"),
    (b"<?xml version='1.0' encoding='no-such'?>" + SMALL, "well-formed")])
def test_invalid_cib_is_refused_with_a_reason(data: bytes, word: str) -> None:
    with pytest.raises(cib.CibUnreadable) as caught:
        cib.parse(data)
    assert word in str(caught.value)
    assert "\n" not in str(caught.value)


def test_oversized_configuration_is_refused() -> None:
    machine = FakeMachine()
    Pacemaker(machine, SMALL + b" " * cib.MAX_SIZE)
    with pytest.raises(cib.CibUnreadable, match="bytes or larger"):
        machine.call(cib.read, 1.0)


def test_a_configuration_and_a_whole_cib_are_both_read() -> None:
    for data in (SMALL, b"<cib>" + SMALL + b"<status/></cib>"):
        assert [node.name for node in cib.parse(data).nodes()] == ["alice"]


@pytest.mark.parametrize("text, value", [
    ("INFINITY", 1_000_000), ("+INFINITY", 1_000_000), ("-infinity", -1_000_000), ("green", 0),
    ("12", 12), ("-3", -3), ("99999999", 1_000_000), ("", 0), ("x", 0)])
def test_scores(text: str, value: int) -> None:
    assert cib.score(text) == value


@given(st.binary(max_size=300))
def test_random_bytes_raise_only_mailha_errors(data: bytes) -> None:
    try:
        cib.parse(data)
    except errors.MailhaError as error:
        assert str(error)


TAGS = st.sampled_from(["resources", "constraints", "primitive", "group", "clone", "template",
                        "meta_attributes", "instance_attributes", "nvpair", "rule", "expression",
                        "rsc_location", "nodes", "node", "fencing-topology", "fencing-level",
                        "tags", "tag", "obj_ref", "crm_config", "cluster_property_set"])
NAMES = st.sampled_from(["id", "id-ref", "name", "value", "class", "type", "template", "rsc",
                         "node", "score", "target", "index", "devices", "uname", "operation",
                         "attribute", "rsc-pattern", "target-pattern", "boolean-op",
                         "score-attribute"])
VALUES = st.sampled_from(["a", "b", "alice", "bob", "stonith", "stonith-enabled", "pcmk_host_list",
                          "target-role", "Stopped", "1", "-INFINITY", "(", "!", "", "#uname", "eq"])
ATTRIBUTES = st.dictionaries(NAMES, VALUES, max_size=5)
TREES = st.recursive(
    st.tuples(TAGS, ATTRIBUTES, st.just([])),
    lambda inner: st.tuples(TAGS, ATTRIBUTES, st.lists(inner, max_size=4)), max_leaves=25)


def to_xml(tree: object) -> str:
    """Return the XML of a generated tree."""
    tag, attributes, children = tree  # type: ignore
    text = "".join(f' {name}="{value}"' for name, value in attributes.items())
    return f"<{tag}{text}>{''.join(map(to_xml, children))}</{tag}>"


@given(st.lists(TREES, max_size=6))
def test_every_configuration_gets_a_verdict(trees: object) -> None:
    """Even a configuration that crm_verify rejects gives a finding, never an exception."""
    text = "".join(map(to_xml, trees))  # type: ignore
    machine = FakeMachine()
    Pacemaker(machine).fencer = {"bob": "a"}
    parsed = cib.parse(f"<configuration><nodes>{NODES}</nodes>{text}</configuration>".encode())
    verdict = machine.call(stonith.check_fencing, parsed, "alice", "b", 9.0)
    assert {"alice", "bob"} <= set(verdict.nodes)
    assert bool(verdict.reason) == bool(verdict.remedy)
    machine.call(disks.find_duplicate_mount, parsed, "b")
