# SPDX-License-Identifier: GPL-2.0-or-later
"""Generate docs/findings.md from the catalog of findings and from man/findings.*."""

from __future__ import annotations

import configparser
from typing import Mapping

from manpages import markdown, page

from mailha.findings import catalog
from mailha.findings.effects import NO_EFFECT, Effect, Takeover

TEXTS = "man/findings.ini"

PAGE = "man/findings.md.in"
"""The text of the page, after its licence line. {entries} stands for the findings."""

_TAKEOVER = {Takeover.DOUBTFUL: "takeover in doubt", Takeover.IMPOSSIBLE: "takeover impossible"}


def render() -> str:
    """Return the page. Raises page.PageWrong unless each finding has a meaning and a remedy."""
    effects: dict[str, dict[str, Effect]] = {}
    for constant, kind in vars(catalog).items():
        if isinstance(kind, catalog.Kind):
            effects.setdefault(kind.name, {})[constant] = kind.effect
    texts = read_texts()
    if unmatched := sorted(effects.keys() ^ texts.keys()):
        raise page.PageWrong(f"{TEXTS} and the catalog differ in {', '.join(unmatched)}")
    entries = [_entry(name, texts[name], effects[name]) for name in sorted(effects)]
    _licence, _, text = (page.CHECKOUT / PAGE).read_text().partition("\n")
    return text.replace("{entries}", "\n\n".join(entries))


def read_texts() -> dict[str, dict[str, str]]:
    """Return the texts of each finding by its name. Their keys are in lower case."""
    parser = configparser.ConfigParser(interpolation=None)
    parser.read_string((page.CHECKOUT / TEXTS).read_text())
    return {name: dict(parser[name]) for name in parser.sections()}


def _entry(name: str, texts: Mapping[str, str], effects: Mapping[str, Effect]) -> str:
    """Return the section of a finding. effects: those of its rows, by the name of the constant.

    The heading is the name as it is printed. Sphinx's search ranks a heading by the part of it that
    the query matches, so any further word would lower it.
    """

    def text_of(key: str) -> str:
        if not texts.get(key.lower()):
            raise page.PageWrong(f"{TEXTS} lacks '{key}' for {name}")
        return " ".join(texts[key.lower()].split())

    paragraphs = [f"{text_of('meaning')} {text_of('remedy')}"]
    has_one_effect = len(set(effects.values())) == 1
    for constant, effect in effects.items():
        if effect != NO_EFFECT:
            text = _describe_by_node(effect)
            line = text if has_one_effect else f"{text_of(constant)}: {text}"
            paragraphs.append(f"*{line[0].upper()}{line[1:]}.*")
    return f"### [{name}]\n" + "\n\n".join(map(markdown.wrap, dict.fromkeys(paragraphs)))


def _describe_by_node(effect: Effect) -> str:
    """Return an effect in words, with the node if that makes a difference."""
    if effect.elsewhere is None:
        return _describe(effect)
    if effect.elsewhere == NO_EFFECT:
        return f"{_describe(effect)} (standby only)"
    return f"{_describe(effect)} (for the active node: {_describe(effect.elsewhere)})"


def _describe(effect: Effect) -> str:
    """Return what does not work: the takeover, a switchover or a drill."""
    tasks = {"switchover": effect.stops_switchover, "drill": effect.stops_drill}
    refused = " and ".join(task for task, is_refused in tasks.items() if is_refused)
    parts = [_TAKEOVER.get(effect.takeover), refused and f"{refused} refused"]
    return "; ".join(filter(None, parts))
