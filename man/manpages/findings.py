# SPDX-License-Identifier: GPL-2.0-or-later
"""Generate docs/findings.md from the catalog of findings and from man/findings.*."""

from __future__ import annotations

import configparser

from manpages import page

from mailha.findings import catalog
from mailha.findings.effects import Effect, Takeover

MEANINGS = "man/findings.ini"

PAGE = "man/findings.md.in"
"""The text of the page, after its licence line. {rows} stands for the rows of the table."""

_TAKEOVER = {Takeover.POSSIBLE: "yes", Takeover.DOUBTFUL: "in doubt", Takeover.IMPOSSIBLE: "no"}


def render() -> str:
    """Return the page. Raises page.PageWrong unless each row of the catalog has one meaning."""
    kinds = {name: kind for name, kind in vars(catalog).items() if isinstance(kind, catalog.Kind)}
    meanings = _read_meanings()
    if unmatched := sorted(kinds.keys() ^ meanings.keys()):
        raise page.PageWrong(f"{MEANINGS} and the catalog differ in {', '.join(unmatched)}")
    rows = ""
    for constant, kind in sorted(kinds.items(), key=lambda item: item[1].name):
        cells = [f"`{kind.name}`", meanings[constant], *_cells(kind.effect)]
        rows += f"| {' | '.join(cells)} |\n"
    _licence, _, text = (page.CHECKOUT / PAGE).read_text().partition("\n")
    return text.replace("{rows}", rows)


def _read_meanings() -> dict[str, str]:
    """Return the meaning of each row by the name of its constant."""
    parser = configparser.ConfigParser(interpolation=None)
    parser.read_string((page.CHECKOUT / MEANINGS).read_text())
    return {name.upper(): text for name, text in parser["meanings"].items()}


def _cells(effect: Effect) -> list[str]:
    """Return the cells of an effect, with a star for each that depends on the node."""
    here, elsewhere = _answers(effect), _answers(effect.elsewhere or effect)
    return [own if own == other else f"{own}*" for own, other in zip(here, elsewhere)]


def _answers(effect: Effect) -> list[str]:
    """Return whether a takeover, a switchover and a drill work."""
    switchover = "no" if effect.stops_switchover else "yes"
    drill = "no" if effect.stops_drill else "yes"
    return [_TAKEOVER[effect.takeover], switchover, drill]
