# SPDX-License-Identifier: GPL-2.0-or-later
"""Generate the pages of docs/ that come from the manual pages and the agents' declarations."""

from __future__ import annotations

import re
from typing import Sequence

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
bob is the affected node, and alice the other one. All commands need root, and work on either node
unless one is named. The resource names are those of Cyrus. The manual page of each mail server has
these runbooks with its own names, and further ones, such as its upgrade:

| mail server | resource | group | page |
|---|---|---|---|
{names}
"""

PARAMETERS = """\
# Agents and parameters
`man ocf_mailha_cyrus`, `man fence_ipmi` and so on explain each parameter, and give its default.
So do `crm ra info ocf:mailha:cyrus` and `pcs resource describe ocf:mailha:cyrus`.
"""


def render() -> dict[str, str]:
    """Return the pages by their names."""
    return {"runbooks.md": runbooks(), "parameters.md": parameters()}


def runbooks() -> str:
    """Return the runbooks that several mail servers share, with the resource names of Cyrus."""
    rows = ""
    of_others: set[str] = set()
    for server in MAIL_SERVERS:
        name = server.agent.name
        rows += f"| {server.name} | `{server.resource}` | `{name}` | `man mailha-{name}` |\n"
        if name != "cyrus":
            of_others.update(_chapters(name))
    chapters = {title: text for title, text in _chapters("cyrus").items() if title in of_others}
    links = {title: f"[{title}](#{markdown.anchor(title)})" for title in chapters}
    text = RUNBOOKS.format(names=rows)
    text += "".join(f"- {link}\n" for link in links.values())
    for title, chapter in chapters.items():
        for name, link in links.items():
            chapter = chapter.replace(f"`{name}`", link)
        text += f"\n## {title}\n{chapter}\n"
    text = re.sub(r"`/usr/share/doc/mailha/docs/(\S+)`", r"[\1](\1)", text)
    return HEAD.format(source="man/sections/runbooks") + text


def parameters() -> str:
    """Return the purpose of each agent, and the names of its parameters."""
    text = HEAD.format(source="the declaration of the agent") + PARAMETERS
    for name in _names("agents"):
        agent: Agent = loading.declaration(name)
        names = ", ".join(f"`{parameter.name}`" for parameter in agent.parameters)
        text += f"\n## ocf:mailha:{name}\n{agent.short}.\n\n{names}\n"
    agents: list[FenceAgent] = [loading.declaration(name) for name in _names("fence")]
    common = list(agents[0].options)
    for fence_agent in agents:
        common = [option for option in common if option in fence_agent.options]
    text += f"\n## All fence agents\n{_options(common)}\n"
    for fence_agent in agents:
        specific = [option for option in fence_agent.options if option not in common]
        text += f"\n## {fence_agent.name}\n{fence_agent.short}.\n\n{_options(specific)}\n"
    return text


def _chapters(server: str) -> dict[str, str]:
    """Return the runbooks of a mail server by their titles."""
    return markdown.chapters(page.render(f"mailha-{server}.7"))


def _names(folder: str) -> list[str]:
    """Return the agents in a folder of the source."""
    return sorted(path.name for path in (page.CHECKOUT / folder).iterdir() if path.is_file())


def _options(options: Sequence[FenceOption]) -> str:
    """Return the names of the options that have an effect."""
    return ", ".join(f"`{option.name}`" for option in options if not option.why_ignored)
