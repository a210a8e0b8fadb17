# SPDX-License-Identifier: GPL-2.0-or-later
"""Generate the pages of docs/ that come from the manual pages and the agents' declarations."""

from __future__ import annotations

from typing import Dict, Iterable, List, Sequence, Tuple

from manpages import markdown, page

from mailha.agent import loading
from mailha.agent.declaration import Agent
from mailha.fencing.declaration import FenceAgent, FenceOption
from mailha.products.catalog import MAIL_SERVERS

HEAD = """\
<!-- SPDX-License-Identifier: GPL-2.0-or-later -->
<!-- Written by "make metadata": change {source} and not this page. -->
"""

RUNBOOKS = """\
# Runbooks
Most tasks have [one command](operations.md); this page has the rest. bob is the affected node,
and alice the other one. All commands need root, and work on either node unless one is named. The
resource names are those of Cyrus. For another mail server, replace them or read its manual page:

| mail server | resource | group | page |
|---|---|---|---|
{names}
"""

PARAMETERS = """\
# Parameters
`man ocf_mailha_cyrus`, `man fence_ipmi` and so on explain each of them. So do
`crm ra info ocf:mailha:cyrus` and `pcs resource describe ocf:mailha:cyrus`. Defaults are in
parentheses.
"""


def render() -> Dict[str, str]:
    """Return the pages by their names."""
    return {"runbooks.md": runbooks(), "parameters.md": parameters()}


def runbooks() -> str:
    """Return all runbooks: those of Cyrus, then those that only other mail servers have."""
    names = sorted((f"mailha-{server.agent.name}" for server in MAIL_SERVERS),
                   key=lambda name: name != "mailha-cyrus")
    chapters: Dict[str, str] = {}
    for name in names:
        chapters = {**markdown.chapters(page.render(f"{name}.7")), **chapters}
    order = list(markdown.chapters(page.render(f"{names[0]}.7")))
    titles = order + [title for title in chapters if title not in order]
    links = {title: f"[{title}](#{markdown.anchor(title)})" for title in titles}
    text = RUNBOOKS.format(names="".join(
        f"| {server.name} | `{server.resource}` | `{server.agent.name}` "
        f"| `man mailha-{server.agent.name}` |\n" for server in MAIL_SERVERS))
    text += "".join(f"- {link}\n" for link in links.values())
    for title in titles:
        chapter = chapters[title]
        for name, link in links.items():
            chapter = chapter.replace(f"`{name}`", link)
        text += f"\n## {title}\n{chapter}\n"
    return HEAD.format(source="man/sections/runbooks") + text


def parameters() -> str:
    """Return the parameters of all agents."""
    text = HEAD.format(source="the declaration of the agent") + PARAMETERS
    for name in _names("agents"):
        agent: Agent = loading.declaration(name)
        text += f"\n## ocf:mailha:{name}\n" + _list(
            (parameter.name, "required" if parameter.required else parameter.default,
             parameter.short)
            for parameter in agent.parameters)
    agents: List[FenceAgent] = [loading.declaration(name) for name in _names("fence")]
    common = [option
              for option in agents[0].options if all(option in other.options for other in agents)]
    text += f"\n## All fence agents\n{_options(common)}"
    for fence_agent in agents:
        specific = [option for option in fence_agent.options if option not in common]
        text += f"\n## {fence_agent.name}\n{_options(specific)}"
    return text


def _names(folder: str) -> List[str]:
    """Return the agents in a folder of the source."""
    return sorted(path.name for path in (page.CHECKOUT / folder).iterdir() if path.is_file())


def _options(options: Sequence[FenceOption]) -> str:
    """Return a list of the options of a fence agent, and the names of those without effect."""
    ignored = ", ".join(f"`{option.name}`" for option in options if option.why_ignored)
    return _list((option.name, option.default or "", option.short) for option in options
                 if not option.why_ignored) + (f"\nAccepted without effect: {ignored}.\n" if ignored
                                               else "")


def _list(parameters: Iterable[Tuple[str, str, str]]) -> str:
    """Return a Markdown list of parameters, given as (name, default, description)."""
    return "".join(f"- `{name}`{f' ({default})' if default else ''}: {text}\n"
                   for name, default, text in parameters)
