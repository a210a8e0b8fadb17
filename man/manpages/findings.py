# SPDX-License-Identifier: GPL-2.0-or-later
"""Generate docs/findings.md from the catalog of findings and from man/findings.ini."""

from __future__ import annotations

import configparser

from manpages import page

from mailha.findings import catalog
from mailha.findings.effects import Effect, Takeover

MEANINGS = "man/findings.ini"

PAGE = """\
# Findings: the names in brackets
`mailha status`, `mailha check` and the alerts end each problem with a name in
brackets, such as `[node-offline]`. The remedy is printed below the problem,
and `mailha check` also explains the harm. To look a name up:

    grep node-offline /usr/share/doc/mailha/docs/findings.md

The last three columns of the table say what still works:
- **takeover:** whether the standby would serve the site if the active node
  failed now. The line "Takeover" of `mailha status` shows "no" as "not
  possible". This is a forecast: no finding blocks a failover.
- **switchover:** whether `mailha switchover`, `mailha update`, and
  `mailha maintenance on` for the active node begin. They also need a standby
  that is online and in service.
- **drill:** whether `mailha drill` begins. Even with "yes", it refuses if the
  finding is CRITICAL.

A star means that the effect applies only if the finding names the node that is
to take over. A name with several effects has several rows. "yes" does not mean
that the problem is harmless, only that it would be no worse on the standby.

| finding | meaning | takeover | switchover | drill |
|---|---|---|---|---|
{rows}
## Accept a finding
To accept a finding permanently, add its name to `ignore` in
[watch.conf](status.md#settings). `--ignore NAME` does that for one run of
`mailha check`, `switchover`, `maintenance` or `update`.

- For a `degraded` config-sync, the tasks take `--ignore config-sync`.
- `--ignore version-differs` does not cover a release that is too old for the
  data.
- The drill reads only `watch.conf`. It never accepts a finding that is
  CRITICAL, or that has "no" for the takeover.

## More about a finding
- Differences between the nodes, and `cannot-start`: [mailha check](check.md)
- `mail-flow` and `port-unreachable`: [the probe](probe.md)
- `degraded`: [a server that is full or slow](overload.md), or
  [config-sync](config-sync.md)
- `mirror-behind` and `mirror-differs`: [DRBD](drbd.md)
- The witness, the watchdog and sbd: [watchdogs](watchdog.md)
- The names that `mailha prove` prints: `man mailha-prove`
"""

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
    return PAGE.format(rows=rows)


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
