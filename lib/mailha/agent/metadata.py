# SPDX-License-Identifier: GPL-2.0-or-later
"""Generate the meta-data of an agent from its declaration.

The document must be valid for three consumers:

* The OCF 1.1 schema prescribes the order of the elements and defines four content types.
* The pcs schema reads <version> as the OCF version and rejects private="1".
* Pacemaker calls reload-agent only for agents that declare OCF version 1.1.

Timeouts include their unit, as the checks in the resource-agents project require. The meta-data
does not depend on the machine or the user.
"""

from __future__ import annotations

from xml.etree import ElementTree
from xml.etree.ElementTree import Element, SubElement

import mailha
from mailha.agent.declaration import BUILTIN_TIMEOUTS, Agent, Parameter

OCF_VERSION = "1.1"

# Only ocf-tester needs a document type: it runs "xmllint --valid", which fails without one. The DTD
# that comes with ocf-tester, ra-api-1.dtd, is for OCF 1.0 and lacks select, reload-agent,
# unique-group and reloadable. OCF 1.1 agents fail to validate against it, including Pacemaker's
# own. So the meta-data embeds the following DTD instead. It declares no default values, so it does
# not change what a parser reads.
DOCTYPE = b"""<!DOCTYPE resource-agent [
<!ELEMENT resource-agent (version, longdesc, shortdesc, parameters, actions)>
<!ATTLIST resource-agent name CDATA #REQUIRED version CDATA #IMPLIED>
<!ELEMENT version (#PCDATA)>
<!ELEMENT longdesc (#PCDATA)>
<!ATTLIST longdesc lang NMTOKEN #REQUIRED>
<!ELEMENT shortdesc (#PCDATA)>
<!ATTLIST shortdesc lang NMTOKEN #REQUIRED>
<!ELEMENT parameters (parameter+)>
<!ELEMENT parameter (longdesc, shortdesc, content)>
<!ATTLIST parameter name NMTOKEN #REQUIRED required (0|1) #REQUIRED
          unique-group CDATA #IMPLIED reloadable (0|1) #IMPLIED>
<!ELEMENT content (option*)>
<!ATTLIST content type (boolean|string|integer|select) #REQUIRED default CDATA #IMPLIED>
<!ELEMENT option EMPTY>
<!ATTLIST option value CDATA #REQUIRED>
<!ELEMENT actions (action+)>
<!ELEMENT action EMPTY>
<!ATTLIST action name NMTOKEN #REQUIRED timeout CDATA #REQUIRED interval CDATA #IMPLIED
          depth CDATA #IMPLIED>
]>
"""


def document(agent: Agent) -> bytes:
    """Return the meta-data of an agent, an XML document in ASCII."""
    root = Element("resource-agent", {"name": agent.name, "version": mailha.__version__})
    SubElement(root, "version").text = OCF_VERSION
    _describe(root, agent.long, agent.short)
    parameters = SubElement(root, "parameters")
    for parameter in agent.parameters:
        _add_parameter(parameters, parameter)
    actions = SubElement(root, "actions")
    for action in agent.actions:
        _add_action(actions, action.name, action.timeout, action.interval, action.depth)
    for name, timeout in BUILTIN_TIMEOUTS.items():
        _add_action(actions, name, timeout)
    ElementTree.indent(root, "")
    # Write ASCII without an encoding declaration. crmsh passes the decoded document to lxml, which
    # rejects text that declares an encoding ("Cannot parse meta-data XML").
    text = ElementTree.tostring(root, "unicode").encode("ascii", "xmlcharrefreplace")
    return b'<?xml version="1.0"?>\n' + DOCTYPE + text + b"\n"


def _describe(parent: Element, long: str, short: str) -> None:
    """Append both descriptions, in the order that the specification requires."""
    for tag, text in (("longdesc", long), ("shortdesc", short)):
        SubElement(parent, tag, {"lang": "en"}).text = text.strip()


def _add_parameter(parameters: Element, parameter: Parameter) -> None:
    attributes = {"name": parameter.name, "required": "1" if parameter.required else "0"}
    if parameter.unique_group:
        attributes["unique-group"] = parameter.unique_group
    if parameter.reloadable:
        attributes["reloadable"] = "1"
    element = SubElement(parameters, "parameter", attributes)
    _describe(element, parameter.long, parameter.short)
    content = SubElement(element, "content", {"type": parameter.type.content_type})
    if not parameter.required:
        content.set("default", parameter.default)
    for option in parameter.type.options:
        SubElement(content, "option", {"value": option})


def _add_action(actions: Element, name: str, timeout: int, interval: int | None = None,
                depth: int | None = None) -> None:
    attributes = {"name": name, "timeout": f"{timeout}s"}
    if interval is not None:
        attributes["interval"] = f"{interval}s"
    if depth is not None:
        attributes["depth"] = str(depth)
    SubElement(actions, "action", attributes)
