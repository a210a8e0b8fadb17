# SPDX-License-Identifier: GPL-2.0-or-later
"""Generate the pages of docs/ that come from the manual pages, the agents and the findings."""

from __future__ import annotations

import re
from typing import Callable, NamedTuple, Sequence

from manpages import findings, markdown, page

from mailha.agent import loading
from mailha.agent.declaration import Agent, Parameter
from mailha.fencing.declaration import ACTIONS, FenceAgent, FenceOption
from mailha.products.catalog import MAIL_SERVERS

HEAD = """\
<!-- SPDX-License-Identifier: GPL-2.0-or-later -->
<!-- Written by "make metadata": change {source}, not this. -->
"""

RUNBOOKS = """\
# Runbooks
bob is the affected node, and alice the other one. All commands need root, and
work on either node unless one is named. The resource names are those of Cyrus.
The manual page of each mail server has these runbooks with its own names.
Further runbooks are for [DRBD](runbooks-drbd.md), and for
[one mail server](runbooks-servers.md).

| mail server | resource | group | page |
|---|---|---|---|
{names}"""

SERVER_RUNBOOKS = """\
# Runbooks for one mail server
All commands need root. The [other runbooks](runbooks.md) apply to several mail
servers.
"""

DRBD_RUNBOOKS = """\
# Runbooks for DRBD
All commands need root. [DRBD](drbd.md) describes the daily work and a failed
disk. `man mailha-drbd` explains how mailha keeps an old copy from being used.
"""

DRBD_SECTIONS_LEFT_OUT = ("NAME", "SYNOPSIS", "DESCRIPTION", "SEE ALSO")
"""Each other section of mailha-drbd(8) is a runbook."""

PARAMETERS = """\
# Agents and parameters
The resource agents are in `/usr/lib/ocf/resource.d/mailha`, and the fence
agents in `/usr/sbin`. [by-hand.md](by-hand.md) shows how to build a cluster
with them.

Each agent has a manual page, such as `man ocf_mailha_cyrus` or
`man fence_ipmi`. The cluster shells describe it too:
`crm ra info ocf:mailha:cyrus`, `pcs resource describe ocf:mailha:cyrus`.

You can change a **reloadable** parameter without a restart of the resource
(Pacemaker 2.1 and later). A BMC (baseboard management controller) switches a
server's power.
"""

FENCE_AGENTS = """
## All fence agents
These are the names for the cluster configuration. On the command line,
`password_script` is `--password-script`, and so on. Every device needs the
address (`ip`) and a way to log in.
"""


class Place(NamedTuple):
    """The page of docs/ that has a runbook, and the mail server whose resource names it uses."""

    document: str
    server: str


def render() -> dict[str, str]:
    """Return the pages by their names."""
    return {
        "runbooks.md": runbooks(),
        "runbooks-servers.md": server_runbooks(),
        "runbooks-drbd.md": drbd_runbooks(),
        "parameters.md": parameters(),
        "findings.md": HEAD.format(source="man/findings.*") + findings.render(),
    }


def runbooks() -> str:
    """Return the runbooks that several mail servers share, with the resource names of Cyrus."""
    rows = ""
    for server in MAIL_SERVERS:
        name = server.agent.name
        rows += f"| {server.name} | `{server.resource}` | `{name}` | `man mailha-{name}` |\n"
    return _runbook_page("runbooks.md", RUNBOOKS.format(names=rows))


def server_runbooks() -> str:
    """Return the runbooks that only one mail server has, each with its own resource names."""
    return _runbook_page("runbooks-servers.md", SERVER_RUNBOOKS)


def drbd_runbooks() -> str:
    """Return the runbooks of mailha-drbd(8)."""

    def add_links(paragraph: str) -> str:
        return _link_pages(paragraph.replace("SPLIT BRAIN", "[Split brain](#split-brain)"))

    text = HEAD.format(source="man/mailha-drbd.8.in") + DRBD_RUNBOOKS
    for level, title, source in markdown.sections(page.render("mailha-drbd.8")):
        if title not in DRBD_SECTIONS_LEFT_OUT:
            heading = f"## {title.capitalize()}" if level == 1 else f"### {title}"
            text += f"\n{heading}\n{markdown.convert(source, add_links)}\n"
    return text


def parameters() -> str:
    """Return the purpose of each agent, and the default and purpose of its parameters."""
    text = HEAD.format(source="the agent's declaration") + PARAMETERS
    first_agents: dict[tuple[object, ...], str] = {}
    for name in _names("agents"):
        agent: Agent = loading.declaration(name)
        text += f"\n## ocf:mailha:{name}\n{markdown.wrap(agent.short + '.')}\n"
        text += _parameters(agent, first_agents)
    agents: list[FenceAgent] = [loading.declaration(name) for name in _names("fence")]
    common = list(agents[0].options)
    for fence_agent in agents:
        common = [option for option in common if option in fence_agent.options]
    text += FENCE_AGENTS + _options(common)
    for fence_agent in agents:
        specific = [option for option in fence_agent.options if option not in common]
        text += f"\n## {fence_agent.name}\n{markdown.wrap(fence_agent.short + '.')}\n"
        text += "It also has [the parameters of all fence agents](#all-fence-agents).\n"
        text += _options(specific)
    return text


def _runbook_places() -> dict[str, Place]:
    """Return the place of each runbook of the mail servers, by its title."""
    places = {title: Place("runbooks-servers.md", "cyrus") for title in _chapters("cyrus")}
    for server in MAIL_SERVERS:
        name = server.agent.name
        for title in _chapters(name):
            if title not in places:
                places[title] = Place("runbooks-servers.md", name)
            elif places[title].server != name:
                places[title] = Place("runbooks.md", places[title].server)
    return places


def _runbook_page(document: str, introduction: str) -> str:
    """Return a page of runbooks."""
    places = _runbook_places()
    links = {}
    for title, place in places.items():
        target = "" if place.document == document else place.document
        links[title] = f"[{title}]({target}#{markdown.anchor(title)})"

    def add_links(paragraph: str) -> str:
        for title, link in links.items():
            paragraph = paragraph.replace(f"`{title}`", link)
        return _link_pages(paragraph)

    body = ""
    for title, place in places.items():
        if place.document == document:
            body += f"\n## {title}\n{_chapters(place.server, add_links)[title]}\n"
    return HEAD.format(source="man/sections/runbooks") + introduction + body


def _link_pages(paragraph: str) -> str:
    """Replace the installed path of each page of docs/ with a link."""
    return re.sub(r"`/usr/share/doc/mailha/docs/(\S+)`", r"[\1](\1)", paragraph)


def _chapters(server: str, edit: Callable[[str], str] = str) -> dict[str, str]:
    """Return the runbooks of a mail server by their titles. edit: see markdown.chapters()."""
    return markdown.chapters(page.render(f"mailha-{server}.7"), edit)


def _names(folder: str) -> list[str]:
    """Return the agents in a folder of the source."""
    return sorted(path.name for path in (page.CHECKOUT / folder).iterdir() if path.is_file())


def _parameters(agent: Agent, first_agents: dict[tuple[object, ...], str]) -> str:
    """Return the list of a resource agent's parameters.

    first_agents: the agent under which each description stands. New descriptions are added.
    """
    text = "\n"
    for parameter in agent.parameters:
        first = first_agents.setdefault((parameter.name, parameter.long), agent.name)
        if first != agent.name:
            purpose = f"As for [{first}](#ocfmailha{first})."
        elif _repeats_summary(parameter):
            purpose = _escape(parameter.long)
        else:
            summary = parameter.short[0].upper() + parameter.short[1:]
            purpose = f"{_escape(summary)}. {_escape(parameter.long)}"
        text += _item(parameter, purpose)
    return text


def _repeats_summary(parameter: Parameter) -> bool:
    """Return True if the description's first sentence has most of the summary's longer words.

    Other descriptions only explain the values, so the summary has to precede them.
    """
    words = re.findall(r"\w{4,}", parameter.short.lower())
    sentence = parameter.long.lower().partition(". ")[0]
    return 2 * sum(word in sentence for word in words) > len(words)


def _options(options: Sequence[FenceOption]) -> str:
    """Return the list of a fence agent's options, and the names of those without an effect."""
    text = "\n"
    ignored = []
    for option in options:
        if option.why_ignored:
            ignored.append(option.name)
            continue
        purpose = f"{_escape(option.short)}."
        choices = ACTIONS if option.name == "action" else option.choices
        if choices:
            purpose += f" One of {_as_code(choices)}."
        if option.obsoletes:
            purpose += f" Also called {_as_code(option.obsoletes)}."
        text += _item(option, purpose)
    if ignored:
        note = f"Accepted for compatibility, but without effect: {_as_code(ignored)}."
        text += f"\n{markdown.wrap(note)}\n"
    return text


def _item(parameter: Parameter | FenceOption, purpose: str) -> str:
    """Return a parameter as an item of a list."""
    default = "**required**" if parameter.required else "not set"
    if parameter.default:
        default = f"default `{parameter.default}`"
    if isinstance(parameter, Parameter) and parameter.reloadable:
        default += "; reloadable"
    return markdown.wrap(f"`{parameter.name}` ({default}): {purpose}", "- ") + "\n"


def _escape(text: str) -> str:
    """Return plain text as one line of Markdown."""
    return re.sub(r"[\\*<\[`]", r"\\\g<0>", " ".join(text.split()))


def _as_code(names: Sequence[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)
