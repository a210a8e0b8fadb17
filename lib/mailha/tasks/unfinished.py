# SPDX-License-Identifier: GPL-2.0-or-later
"""The record of what an interrupted task has done, where the pair itself does not show that.

A task notes an entry before the change, and forgets it when nothing is left to do. Each entry is a
cluster property, so both nodes have the same record, and it outlasts a reboot.

The functions take the nodes that the caller can log in to, because release 1.1 kept files there.
They raise errors.Failed.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import time
from typing import Sequence
from xml.etree import ElementTree

from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.pair.paths import DIRECTORY
from mailha.tasks.unit import RECORD as LAST_TASK

PREFIX = "mailha-unfinished-"

CONVERSION, UNTESTED = "conversion", "untested"
"""The entry, and its value, for a converted pair that has not passed its switchover test."""

OLD_CONVERSION, OLD_GROWTH = f"{DIRECTORY}/untested-conversion", "/var/lib/mailha/grow.json"


def growth(place: str) -> str:
    """Return the entry of `grow +SIZE` for a mount point: "AMOUNT NEW_SIZE", in bytes."""
    return f"grow-{hashlib.sha256(os.fsencode(place)).hexdigest()[:8]}"


def replacement(node: str) -> str:
    """Return the entry with the time at which a new machine has joined the pair."""
    return f"replace-{node.partition('.')[0]}"  # crmsh cannot show a name with a dot


def read(nodes: Sequence[Node], entry: str) -> str:
    """Return the value of an entry, "" if there is none."""
    element = Cluster(nodes[0]).configuration().by_id(f"{PREFIX}{entry}-value")
    if element is not None:
        return element.get("value", "")
    for node in nodes:
        if value := _read_old(node, entry):
            return value
    return ""


def note(nodes: Sequence[Node], entry: str, value: str) -> None:
    """Add an entry, or change its value."""
    name, root = PREFIX + entry, ElementTree.Element("configuration")
    section = ElementTree.SubElement(root, "crm_config")
    properties = ElementTree.SubElement(section, "cluster_property_set", id=name)
    ElementTree.SubElement(properties, "nvpair", id=f"{name}-value", name=name, value=value)
    Cluster(nodes[0]).modify(ElementTree.tostring(root, encoding="unicode"))
    _forget_old(nodes, entry)


def forget(nodes: Sequence[Node], entry: str) -> None:
    """Delete an entry, if it exists."""
    _forget_old(nodes, entry)
    Cluster(nodes[0]).delete("cluster_property_set", PREFIX + entry)


def _read_old(node: Node, entry: str) -> str:
    """Return an entry from the files of release 1.1."""
    if entry == CONVERSION:
        return UNTESTED if node.exists(OLD_CONVERSION) else ""
    with contextlib.suppress(ValueError, LookupError, TypeError):
        addition = json.loads(node.read(OLD_GROWTH) or "")
        if entry == growth(addition["place"]):
            return f"{addition['amount']} {addition['base'] + addition['amount']}"
    with contextlib.suppress(ValueError, LookupError, TypeError):
        last = json.loads(node.read(LAST_TASK) or "")
        command, name = last["arguments"]
        if command == "replace" and entry == replacement(name) and "run_id" not in last:
            return "" if last["is_done"] else f"{time.time():.0f}"
    return ""


def _forget_old(nodes: Sequence[Node], entry: str) -> None:
    for node in nodes:
        if entry == CONVERSION:
            node.remove(OLD_CONVERSION)
        elif entry.startswith("grow-") and _read_old(node, entry):
            node.remove(OLD_GROWTH)
