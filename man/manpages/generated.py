# SPDX-License-Identifier: GPL-2.0-or-later
"""The parts of a page that come from the declaration of an agent or a command."""

from __future__ import annotations

from typing import List, Union

from manpages import roff

from mailha.agent import loading
from mailha.agent.declaration import BUILTIN_TIMEOUTS, Agent, Parameter
from mailha.cli import main
from mailha.fencing.declaration import ACTIONS, FenceAgent, FenceOption
from mailha.fencing.metadata import option_syntax

Declared = Union[Agent, FenceAgent]


def agent_of(page: str) -> Declared:
    """Return the agent that a page is about, as in "ocf_mailha_fencing-guard" or "fence_ipmi"."""
    name = page[len("ocf_mailha_"):] if page.startswith("ocf_mailha_") else page
    agent: Declared = loading.declaration(name)
    return agent


def usage() -> List[str]:
    """Return the synopsis of each command and verb of mailha."""
    lines = []
    for command in main.all_parsers().values():
        for parser in command.subparsers_by_name.values() or [command]:
            syntax = parser.format_usage().partition(parser.prog)[2].replace("[-h]", "")
            lines.append(f'.SY "{roff.escape(parser.prog)}"')
            if syntax.strip():
                lines.append(roff.escape(" ".join(syntax.split())))
            lines.append(".YS")
    return lines


def parameters(agent: Declared) -> List[str]:
    """Return the list of parameters, or of options."""
    lines: List[str] = []
    if isinstance(agent, FenceAgent):
        for option in agent.options:
            lines += _option(option) if not option.why_ignored else []
        lines += [".SS Accepted without effect",
                  "These options let a device definition for another agent work unchanged."]
        for option in agent.options:
            lines += _option(option) if option.why_ignored else []
    else:
        for parameter in agent.parameters:
            lines += _parameter(parameter)
    return lines or ["There are none."]


def _parameter(parameter: Parameter) -> List[str]:
    """Return the entry of one parameter of an OCF agent."""
    remarks = [parameter.type.expected]
    if parameter.required:
        remarks.append("required")
    elif parameter.default:
        remarks.append(f"default {parameter.default}")
    if parameter.unique_group:
        remarks.append("must differ between resources")
    if parameter.reloadable:
        remarks.append("can be changed while the resource runs")
    return roff.item(roff.bold(parameter.name),
                     [*roff.paragraphs(_sentence(remarks)), ".IP",
                      *roff.paragraphs(parameter.long, ".IP")])


def _option(option: FenceOption) -> List[str]:
    """Return the entry of one option of a fence agent."""
    # In the metadata, the actions have a list of their own.
    choices = ACTIONS if option.name == "action" else option.choices
    remarks = []
    if choices:
        remarks.append("one of " + ", ".join(choices))
    # The action is "required" in the metadata, as in those of all fence agents, and has a default.
    if option.default:
        remarks.append(f"default {option.default}")
    elif option.required:
        remarks.append("required")
    if option.obsoletes:
        remarks.append("also called " + ", ".join(option.obsoletes))
    body = roff.paragraphs(f"{option.why_ignored[:1].upper()}{option.why_ignored[1:]}."
                           if option.why_ignored
                           else option.short + ".")
    if remarks:
        body += roff.paragraphs(_sentence(remarks))
    return roff.item(f"{roff.bold(option.name)} ({roff.escape(option_syntax(option))})", body)


def actions(agent: Agent) -> List[str]:
    """Return the list of actions, with the recommended intervals and timeouts."""
    lines: List[str] = []
    for action in agent.actions:
        text = f"timeout {action.timeout} s"
        if action.interval is not None:
            text = f"every {action.interval} s, {text}"
        name = action.name if not action.depth else f"{action.name}, OCF_CHECK_LEVEL={action.depth}"
        lines += roff.item(roff.bold(name), roff.paragraphs(_sentence([text])))
    for name, timeout in BUILTIN_TIMEOUTS.items():
        lines += roff.item(roff.bold(name), [f"Timeout {timeout} s."])
    return lines


def _sentence(remarks: List[str]) -> str:
    """Return remarks as one sentence."""
    text = "; ".join(remarks)
    return f"{text[:1].upper()}{text[1:]}."
