# SPDX-License-Identifier: GPL-2.0-or-later
"""Render a manual page from its source."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Dict, List

from manpages import generated, roff

import mailha
from mailha.agent.declaration import Agent
from mailha.cli import commands
from mailha.products.catalog import MAIL_SERVERS, PRODUCTS

MAN = Path(__file__).resolve().parents[1]
CHECKOUT = MAN.parent

_MARKER = re.compile(r"@([A-Z]+)(?: ([^@]+))?@")
_NAME = re.compile(r"@([a-z]+)@")

_INDENTED = {".EX": [".RS 4", ".EX"], ".EE": [".EE", ".RE"]}
"""Example blocks are indented."""


class PageWrong(Exception):
    """A page's source refers to something that does not exist. The text names the file and line."""


def sources() -> Dict[str, Path]:
    """Return the source of each page by its name, as in "mailha.8".

    Agents and mail servers without their own source use agent.in and mailserver.in.
    """
    agents = [path.name for path in (CHECKOUT / "agents").iterdir() if path.is_file()]
    return {**{f"ocf_mailha_{name}.7": MAN / "agent.in" for name in agents},
            **{f"mailha-{server.agent.name}.7": MAN / "mailserver.in" for server in MAIL_SERVERS},
            **{path.name[:-len(".in")]: path for path in MAN.glob("*.[78].in")}}


def render(page: str) -> str:
    """Return a page in roff. page: its name. Raises PageWrong."""
    name, section = page.rsplit(".", 1)
    heading = "Resource agents" if name.startswith("ocf_") else "mailha"
    title = f'.TH {name.upper()} {section} "" "mailha {mailha.__version__}" "{heading}"'
    comment = '.\\" SPDX-License-Identifier: GPL-2.0-or-later'
    # No hyphenation and no extra spaces, not even after a sentence, because readers copy commands
    # and names from these pages. A newer groff returns to the adjustment AD at each paragraph.
    return "\n".join([comment, ".nr HY 0", ".ds AD l", title, ".ad l", ".ss 12 0",
                      *_filled(sources()[page], name, _names(name))]) + "\n"


def _names(page: str) -> Dict[str, str]:
    """Return the @name@ values of a product's page: the resource names that mailha setup uses."""
    for product in PRODUCTS:
        group = product.agent.name
        if page in (f"mailha-{group}", f"ocf_mailha_{group}"):
            return {name: roff.escape(text) for name, text in {
                "server": product.name, "group": group, "groups": group,
                "service": product.resource,
                "agent": f"ocf_mailha_{group}", "manual": f"{product.resource} {group}_guard",
                "ours": f"{product.resource} {group}_guard", "type": product.type,
                "guards": f"mailha guards on {product.resource}",
                "short": product.agent.short[:1].lower() + product.agent.short[1:]}.items()}
    return {}


def _filled(source: Path, name: str, names: Dict[str, str]) -> List[str]:
    """Return the lines of a source or a fragment with its markers replaced.

    names: the @name@ values defined so far.
    """
    lines: List[str] = []
    wanted = True
    for number, line in enumerate(source.read_text().splitlines(), 1):
        marker = _MARKER.fullmatch(line)
        if marker is not None and marker.group(1) == "FOR":
            wanted = name in (marker.group(2) or name).split()
            continue
        if not wanted:
            continue
        try:
            line = _NAME.sub(lambda match: names[match.group(1)], line)
            if marker is not None:
                lines += _replacement(marker.group(1), marker.group(2) or "", name, names)
            elif not line.startswith('.\\" SPDX'):
                lines += _INDENTED.get(line, [line])
        except (OSError, KeyError, ImportError) as error:
            raise PageWrong(f"{source}:{number}: {line}: {error!r}") from None
    return lines


def _replacement(word: str, argument: str, name: str, names: Dict[str, str]) -> List[str]:
    """Return the lines that replace a marker."""
    if word == "NAME":
        key, _, names[key] = argument.partition(" ")
        return []
    if word == "FILE":
        return roff.literal((CHECKOUT / argument).read_text())
    if word == "COMMANDS":
        return roff.literal(commands.overview())
    if word == "USAGE":
        return generated.usage()
    if word == "ERROR":
        return [".TP", roff.message(argument)]
    if word == "SECTION":
        return _filled(MAN / "sections" / f"{argument}.in", name, names)
    agent = generated.agent_of(name)
    if word == "PARAMETERS":
        return generated.parameters(agent)
    if word == "DESCRIPTION":
        return roff.paragraphs(agent.long)
    if word == "ACTIONS" and isinstance(agent, Agent):
        return generated.actions(agent)
    raise KeyError(word)
