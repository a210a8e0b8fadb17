# SPDX-License-Identifier: GPL-2.0-or-later
"""The pages of docs/ that are made of the manual pages and of what the agents declare."""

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
Most tasks have [one command](operations.md); this page has the rest. bob is the node in question,
and alice the other one. All commands need root, and work on either node unless one is named. The
names are those of Cyrus. For another mail server replace them, or read its page:

| mail server | resource | group | page |
|---|---|---|---|
{names}
"""

PARAMETERS = """\
# Parameters
`man ocf_mailha_cyrus`, `man fence_ipmi` and so on explain each of them. So do
`crm ra info ocf:mailha:cyrus` and `pcs resource describe ocf:mailha:cyrus`. Defaults are in
brackets.
"""


def render() -> Dict[str, str]:
    """Return the pages by their names."""
    return {"runbooks.md": runbooks(), "parameters.md": parameters()}


def runbooks() -> str:
    """Return all runbooks: those of Cyrus, and what only other mail servers have."""
    names = sorted((f"mailha-{each.agent.name}" for each in MAIL_SERVERS),
                   key=lambda name: name != "mailha-cyrus")
    found: Dict[str, str] = {}
    for name in names:
        found = {**markdown.chapters(page.render(f"{name}.7")), **found}
    order = list(markdown.chapters(page.render(f"{names[0]}.7")))
    titles = order + [title for title in found if title not in order]
    links = {title: f"[{title}](#{markdown.anchor(title)})" for title in titles}
    text = RUNBOOKS.format(names="".join(
        f"| {each.name} | `{each.resource}` | `{each.agent.name}` "
        f"| `man mailha-{each.agent.name}` |\n" for each in MAIL_SERVERS))
    text += "".join(f"- {link}\n" for link in links.values())
    for title in titles:
        chapter = found[title]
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
            (each.name, "required" if each.required else each.default, each.short)
            for each in agent.parameters)
    agents: List[FenceAgent] = [loading.declaration(name) for name in _names("fence")]
    common = [each for each in agents[0].options if all(each in other.options for other in agents)]
    text += f"\n## All fence agents\n{_options(common)}"
    for each in agents:
        text += f"\n## {each.name}\n{_options([own for own in each.options if own not in common])}"
    return text


def _names(folder: str) -> List[str]:
    """Return the agents in a folder of the source."""
    return sorted(path.name for path in (page.CHECKOUT / folder).iterdir() if path.is_file())


def _options(options: Sequence[FenceOption]) -> str:
    """Return a list of the options of a fence agent, and the names of those without effect."""
    idle = ", ".join(f"`{each.name}`" for each in options if each.why_ignored)
    return _list((each.name, each.default or "", each.short) for each in options
                 if not each.why_ignored) + (f"\nAccepted without effect: {idle}.\n" if idle
                                             else "")


def _list(parameters: Iterable[Tuple[str, str, str]]) -> str:
    """Return a list of names, defaults and what they are."""
    return "".join(f"- `{name}`{f' ({default})' if default else ''}: {text}\n"
                   for name, default, text in parameters)
