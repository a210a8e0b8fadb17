# SPDX-License-Identifier: GPL-2.0-or-later
"""Convert Pacemaker's bundles (containers that each run one service) to clones."""

from __future__ import annotations

from xml.etree import ElementTree
from xml.etree.ElementTree import Element

CONTAINER_TAGS = ("docker", "podman", "rkt")


def unpack(configuration: Element) -> list[str]:
    """Replace each bundle with a clone of its service, and return the names of the bundles.

    Constraints treat bundles and clones alike, so the same number of instances runs on the same
    nodes.
    """
    names = []
    for parent in list(configuration.iter()):
        for bundle in parent.findall("bundle"):
            parent[list(parent).index(bundle)] = _equivalent_clone(bundle)
            names.append(str(bundle.get("id")))
    return names


def _equivalent_clone(bundle: Element) -> Element:
    """Return a clone that behaves like the bundle."""
    name = str(bundle.get("id"))
    container = next((child for child in bundle if child.tag in CONTAINER_TAGS), Element("docker"))
    promoted_max = container.get("promoted-max", container.get("masters", "0"))
    per_host = container.get("replicas-per-host", "1")
    values = {"clone-max": container.get("replicas", promoted_max if promoted_max != "0" else "1"),
              "clone-node-max": per_host, "globally-unique": str(per_host != "1").lower()}
    if promoted_max != "0":
        values.update({"promotable": "true", "promoted-max": promoted_max, "notify": "true"})
    clone = Element("clone", id=name)
    clone.extend(bundle.findall("meta_attributes"))
    attributes = ElementTree.SubElement(clone, "meta_attributes", id=f"prove-{name}")
    for key, value in values.items():
        ElementTree.SubElement(attributes, "nvpair", id=f"prove-{name}-{key}", name=key,
                               value=value)
    primitive = bundle.find("primitive")
    if primitive is None:       # the image itself is the service
        primitive = Element("primitive", {"id": f"{name}-{container.tag}", "class": "ocf",
                                          "provider": "heartbeat", "type": container.tag})
        operations = ElementTree.SubElement(primitive, "operations")
        ElementTree.SubElement(operations, "op", id=f"prove-{name}-monitor", name="monitor",
                               interval="60s")
    clone.append(primitive)
    return clone
