# SPDX-License-Identifier: GPL-2.0-or-later
"""The record of what an interrupted task has done, where the pair itself does not show that.

A task notes an entry before the change, and forgets it when nothing is left to do. Each entry is a
cluster property, so both nodes have the same record, and it outlasts a reboot.

The functions take any node of the pair, and raise errors.Failed.
"""

from __future__ import annotations

import hashlib
import os
from xml.etree import ElementTree

from mailha.pair.cluster import Cluster
from mailha.pair.node import Node

PREFIX = "mailha-unfinished-"

CONVERSION, UNTESTED = "conversion", "untested"
"""The entry, and its value, for a converted pair that has not passed its switchover test."""


def growth(place: str) -> str:
    """Return the entry of `grow +SIZE` for a mount point: "AMOUNT NEW_SIZE", in bytes."""
    return f"grow-{hashlib.sha256(os.fsencode(place)).hexdigest()[:8]}"


def replacement(node: str) -> str:
    """Return the entry with the time at which a new machine has joined the pair."""
    return f"replace-{node.partition('.')[0]}"  # crmsh cannot show a name with a dot


def read(node: Node, entry: str) -> str:
    """Return the value of an entry, "" if there is none."""
    element = Cluster(node).configuration().by_id(f"{PREFIX}{entry}-value")
    return "" if element is None else element.get("value", "")


def note(node: Node, entry: str, value: str) -> None:
    """Add an entry, or change its value."""
    name, root = PREFIX + entry, ElementTree.Element("configuration")
    section = ElementTree.SubElement(root, "crm_config")
    properties = ElementTree.SubElement(section, "cluster_property_set", id=name)
    ElementTree.SubElement(properties, "nvpair", id=f"{name}-value", name=name, value=value)
    Cluster(node).modify(ElementTree.tostring(root, encoding="unicode"))


def forget(node: Node, entry: str) -> None:
    """Delete an entry, if it exists."""
    Cluster(node).delete("cluster_property_set", PREFIX + entry)
