# SPDX-License-Identifier: GPL-2.0-or-later
"""Generate the metadata, --help and --version of a fence agent from its declaration.

The metadata has three consumers:

* The fence agent schema (metadata.rng) prescribes the order of the elements and does not allow a
  long description for a parameter.
* pcs shows an option under its new name if the old name is "deprecated" and the new name
  "obsoletes" it.
* Pacemaker calls only the actions that the metadata lists. It passes the node name as plug, because
  the metadata lists a parameter of that name.

The "on" action has automatic="0", because power fencing needs no unfencing. The old option names
are listed too, because crmsh and pcs reject any parameter that is not in the metadata.
"""

from __future__ import annotations

import textwrap
from xml.etree import ElementTree
from xml.etree.ElementTree import Element, SubElement

import mailha
from mailha.fencing.declaration import ACTIONS, FenceAgent, FenceOption

_DESCRIPTION_COLUMN = 34
_HELP_WIDTH = 100


def text(agent: FenceAgent) -> str:
    """Return the metadata as an XML document in ASCII."""
    root = Element("resource-agent", {"name": agent.name, "shortdesc": agent.short})
    SubElement(root, "longdesc").text = " ".join(agent.long.split())
    SubElement(root, "vendor-url").text = agent.vendor_url
    parameters = SubElement(root, "parameters")
    for option in agent.options:
        _add_parameter(parameters, option, option.name,
                       {"obsoletes": option.obsoletes[0]} if option.obsoletes else {})
        for old_name in option.obsoletes:
            _add_parameter(parameters, option, old_name, {"deprecated": "1"})
    actions = SubElement(root, "actions")
    for name in ACTIONS:
        SubElement(actions, "action",
                   {"name": name, "automatic": "0"} if name == "on" else {"name": name})
    ElementTree.indent(root)
    document = ElementTree.tostring(root, "unicode").encode("ascii", "xmlcharrefreplace")
    return f'<?xml version="1.0"?>\n{document.decode()}\n'


def _add_parameter(parameters: Element, option: FenceOption, name: str,
                   extra_attributes: dict[str, str]) -> None:
    """Append an option under one of its names."""
    required = "1" if option.required and name == option.name else "0"
    parameter = SubElement(parameters, "parameter",
                           {"name": name, "unique": "0", "required": required, **extra_attributes})
    SubElement(parameter, "getopt", {"mixed": option_syntax(option)})
    content = SubElement(parameter, "content", {"type": option.kind})
    if option.default is not None:
        content.set("default", option.default)
    for choice in option.choices:
        SubElement(content, "option", {"value": choice})
    SubElement(parameter, "shortdesc", {"lang": "en"}).text = option.short


def option_syntax(option: FenceOption) -> str:
    """Return the command-line syntax of an option: -o, --action=[action]."""
    short = f"-{option.flag}, " if option.flag else ""
    value = f"=[{option.metavar or option.name}]" if option.takes_value else ""
    return f"{short}--{option.name.replace('_', '-')}{value}"


def usage(agent: FenceAgent) -> str:
    """Return the text of --help."""
    options = "\n".join(_format_option(option) for option in agent.options)
    return f"""{agent.name}: {agent.short}

Usage: {agent.name} OPTION...
   or: {agent.name} < FILE
Without options, the agent reads name=value lines from stdin, as Pacemaker passes
them. On stdin, write _ instead of - in option names.

Options:
{options}

Actions: {', '.join(ACTIONS)}

Exit status: 0 success (for status: the power is on); 2 for status: the power is
off; 1 failure, with the reason in one line on stderr.
"""


def _format_option(option: FenceOption) -> str:
    """Format the help text for one option, with the description in the second column."""
    remarks = [" or ".join(option.choices)] if option.choices else []
    if option.default:
        remarks.append(f"default {option.default}")
    remark = f" ({'; '.join(remarks)})" if remarks else ""
    head = f"  {option_syntax(option)}".ljust(_DESCRIPTION_COLUMN - 1)
    body = textwrap.fill(option.short + remark, _HELP_WIDTH,
                         initial_indent=" " * _DESCRIPTION_COLUMN,
                         subsequent_indent=" " * _DESCRIPTION_COLUMN)
    return f"{head}\n{body}" if len(head) >= _DESCRIPTION_COLUMN \
        else head + body[_DESCRIPTION_COLUMN - 1:]


def version(agent: FenceAgent) -> str:
    """Return the version."""
    return f"{agent.name} (mailha) {mailha.__version__}\n"
