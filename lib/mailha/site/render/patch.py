# SPDX-License-Identifier: GPL-2.0-or-later
"""A change of the cluster's configuration, as XML.

`cibadmin --modify` merges a patch, and leaves the rest of the CIB unchanged.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any, Mapping

from mailha.cluster.cib import Cib, Resource, all_resources
from mailha.common import errors
from mailha.node import libraries
from mailha.products.product import Primitive

try:
    from lxml import etree
except ImportError:  # only setup needs lxml, and Patch() reports that it is missing
    etree = None

SCHEMAS = "/usr/share/pacemaker"

_OPERATION_ATTRIBUTES = ("interval", "timeout", "role", "on-fail")


class Patch:
    """Resources, constraints and options to be added to a CIB. Raises errors.Failed without lxml.

    old: True for Pacemaker 2.0, which uses different role names and has no "critical" attribute.
    """

    def __init__(self, *, old: bool) -> None:
        if etree is None:
            raise errors.Failed(
                "the Python module lxml is missing", remedy=libraries.remedy("lxml")
            )
        self.old = old
        self.promoted = "Master" if old else "Promoted"
        self.root = etree.Element("configuration")

    def __str__(self) -> str:
        return str(etree.tostring(self.root, encoding="unicode", pretty_print=True))

    def agents(self) -> list[str]:
        """Return the agents of the resources."""
        return [
            ":".join(filter(None, map(element.get, ("class", "provider", "type"))))
            for element in self.root.iter("primitive")
        ]

    def resources(self) -> list[str]:
        """Return the names of the resources."""
        return [element.get("id") for element in self.root.iter("primitive")]

    def parts(self) -> list[str]:
        """Return the ids of the resources, constraints and sets of options."""
        return [element.get("id") for element in self.root.findall("*/*")]

    def add(self, parent: Any, tag: str, identifier: str, **attributes: str) -> Any:
        """Add an element to another one, or to the section with that name."""
        if isinstance(parent, str):
            section = self.root.find(parent)
            parent = etree.SubElement(self.root, parent) if section is None else section
        named = {name.replace("_", "-").rstrip("-"): value for name, value in attributes.items()}
        return etree.SubElement(parent, tag, {"id": identifier, **named})

    def pairs(self, parent: Any, tag: str, values: Mapping[str, str], identifier: str = "") -> None:
        """Add a set of attributes, unless it is empty."""
        if values:
            identifier = identifier or f"{parent.get('id')}-{tag}"
            element = self.add(parent, tag, identifier)
            for name, value in values.items():
                self.add(element, "nvpair", f"{identifier}-{name}", name=name, value=value)

    def primitive(self, resource: Primitive, parent: Any = "resources") -> None:
        """Add a resource."""
        standard, *provider, kind = resource.agent.split(":")
        element = self.add(parent, "primitive", resource.name, class_=standard)
        if provider:
            element.set("provider", provider[0])
        element.set("type", kind)
        self.pairs(element, "instance_attributes", resource.parameters)
        self.pairs(element, "meta_attributes", resource.meta)
        listing = etree.SubElement(element, "operations")
        for words in resource.operations:
            self._operation(listing, resource.name, words)

    def _operation(self, listing: Any, resource: str, words: str) -> None:
        name, *settings = words.split()
        values = {"interval": "0s", **dict(word.split("=") for word in settings)}
        if self.old and "role" in values:
            values["role"] = "Master" if values["role"] == "Promoted" else "Slave"
        identifier = f"{resource}-{name}-{values['interval']}"
        operation = self.add(listing, "op", identifier, name=name)
        for key in _OPERATION_ATTRIBUTES:
            if key in values:
                operation.set(key, values.pop(key))
        self.pairs(operation, "instance_attributes", values)

    def existing(self, running: Cib, resource: Resource) -> Any:
        """Add an empty element for an existing resource, inside its group or clone."""
        parent: Any = "resources"
        for identifier in (*resource.containers, resource.identifier):
            element = running.by_id(identifier)
            assert element is not None
            parent = self.add(parent, element.tag, identifier)
        return parent

    def set_start_timeout(self, running: Cib, resource: Resource, seconds: float) -> None:
        """Change the start timeout of an existing resource. This restarts nothing."""
        starts = [element for element in resource.operations() if element.get("name") == "start"]
        start = starts[0].attrib if starts else {}
        identifier = start.get("id", f"{resource.identifier}-start-0s")
        interval = start.get("interval", "0s")
        listing = etree.SubElement(self.existing(running, resource), "operations")
        self.add(listing, "op", identifier, name="start", interval=interval, timeout=f"{seconds}s")

    def set_parameters(self, running: Cib, name: str, values: Mapping[str, str]) -> None:
        """Change parameters of a resource. Raises errors.Failed if they use rules or references."""
        resource = next(known for known in all_resources(running) if known.identifier == name)
        element = running.by_id(name)
        sets = element.findall("instance_attributes") if element is not None else []
        if (
            len(sets) != 1
            or sets[0].get("id-ref")
            or any(child.tag != "nvpair" or child.get("id-ref") for child in sets[0])
        ):
            raise errors.Failed(
                f"the parameters of '{name}' have rules or references",
                remedy="change them with crm or pcs",
            )
        set_id = sets[0].get("id", "")
        ids = {pair.get("name"): pair.get("id", "") for pair in sets[0]}
        parent = self.add(self.existing(running, resource), "instance_attributes", set_id)
        for key, value in values.items():
            self.add(parent, "nvpair", ids.get(key, f"{set_id}-{key}"), name=key, value=value)

    def companion(self, resource: Primitive) -> None:
        """Add a resource whose failures never cause a failover."""
        meta = {} if self.old else {"critical": "false"}
        meta.update({"migration-threshold": "INFINITY", "failure-timeout": "2min"})
        self.primitive(replace(resource, meta=meta))

    def colocate(self, resource: str, target: str, score: str = "INFINITY", **roles: str) -> None:
        """Run a resource only on the node of the target."""
        self.add(
            "constraints",
            "rsc_colocation",
            f"{resource}_with_{target}",
            score=score,
            rsc=resource,
            with_rsc=target,
            **roles,
        )

    def order(self, first: str, then: str, kind: str = "Mandatory", **actions: str) -> None:
        """Start a resource after another one. With "Optional" they are restarted independently."""
        self.add(
            "constraints",
            "rsc_order",
            order_name(first, then),
            kind=kind,
            first=first,
            then=then,
            **actions,
        )

    def order_stops(self, first: str, then: str) -> None:
        """Stop a resource after another one, if both stop. This does not affect their starts."""
        stops = {"first_action": "stop", "then_action": "stop", "symmetrical": "false"}
        self.order(first, then, "Optional", **stops)

    def follow(self, resource: str, target: str) -> None:
        """Run a resource on the node of the target, and only while the target is running."""
        self.colocate(resource, target)
        self.order(target, resource)


def order_name(first: str, then: str) -> str:
    """Return the id of the constraint that Patch.order() adds."""
    return f"{then}_after_{first}"


def validate(document: str) -> None:
    """Raise errors.Failed unless a whole CIB is valid against the schema that it names."""
    root = etree.fromstring(document.encode())
    name = root.get("validate-with", "")
    if not re.fullmatch(r"pacemaker-[\d.]+", name):
        return  # the administrator has switched validation off
    try:
        schema = etree.RelaxNG(file=f"{SCHEMAS}/{name}.rng")
    except etree.LxmlError as error:
        raise errors.Failed(
            f"cannot read Pacemaker's schema {name}: {error}", remedy="reinstall Pacemaker"
        ) from None
    if not schema.validate(root):
        raise errors.Failed(
            f"the configuration is not valid for {name}: {schema.error_log.last_error.message}",
            remedy="'cibadmin --upgrade' may help; otherwise report a bug",
        )
