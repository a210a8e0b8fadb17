# SPDX-License-Identifier: GPL-2.0-or-later
"""The record of a round, the rules that judge it, and the score of many rounds."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Iterable

from chaos.promise.serving import ACCEPTS, LOGIN, MAIL, OLD_MAIL

FALSE_GREEN, FALSE_ALARM, SERVES_LESS = "false green", "false alarm", "serves less"

ALL_STOPS = "all mail stops"
"""The worst case of SERVES_LESS."""

NOT_JUDGED = "not judged"


@dataclass
class Seen:
    """What a round has observed. Each list has what is NOT served.

    status: the report of `mailha status --json`, after the damage and before the move.
    usual_state: the state of the undamaged site. Without an MTA, the flow is always unknown.
    before: by the pair at that time.
    on_target: after the move, by the node that was to take over.
    after: after the move, by either node.
    alone: by systemd alone with the same damage; not observed if the pair serves everything.
    """

    status: dict[str, Any]
    is_damaged: bool = True
    usual_state: str = "ok"
    before: list[str] = field(default_factory=list)
    on_target: list[str] = field(default_factory=list)
    after: list[str] = field(default_factory=list)
    alone: list[str] | None = None


def shows_no_problem(status: dict[str, Any], usual_state: str) -> bool:
    """Return True if a report is as green as that of the undamaged site can be."""
    can_take_over = "takeover" in status and status["takeover"]["state"] == "ok"
    return can_take_over and status["state"] in ("ok", usual_state)


def judge(seen: Seen) -> dict[str, str]:
    """Return each failure of a round with its reason."""
    failures = {}
    is_green = shows_no_problem(seen.status, seen.usual_state)
    takeover = seen.status.get("takeover", {"state": "unknown", "text": seen.status.get("error")})
    lost_by_move = set(seen.on_target) - set(seen.before)
    # Status says nothing about single messages, unless the move loses them.
    not_working = {*seen.before, *seen.on_target} - {OLD_MAIL}
    if takeover["state"] == "ok" and lost_by_move:
        failures[FALSE_GREEN] = f"'{takeover['text']}', but it lacks {_words(lost_by_move)}"
    elif is_green and not_working:
        failures[FALSE_GREEN] = f"all is green without {_words(not_working)}"

    if takeover["state"] != "ok" and not seen.before and not seen.on_target:
        failures[FALSE_ALARM] = f"'{takeover['text']}', but it serves everything"
    elif seen.status.get("is_mail_down") and not MAIL.intersection(seen.before):
        failures[FALSE_ALARM] = f"'{seen.status['summary']}', but mail flows"
    elif not seen.is_damaged and not is_green:
        failures[FALSE_ALARM] = f"'{seen.status['summary']}' without a damage"

    needless = set(seen.after) - set(seen.alone or ())
    if needless:
        failures[SERVES_LESS] = f"systemd alone also serves {_words(needless)}"
    if {ACCEPTS, LOGIN} <= set(seen.after) and {ACCEPTS, LOGIN} & needless:
        failures[ALL_STOPS] = "the pair neither accepts mail nor lets a user log in"
    return failures


def score(rounds: Iterable[Iterable[str]]) -> str:
    """Return one line about rounds, given the failures of each."""
    results = [set(failures) for failures in rounds]
    counts = [f"{len(results)} rounds", f"{results.count(set())} passed"]
    for failure in (FALSE_GREEN, FALSE_ALARM, SERVES_LESS, ALL_STOPS, NOT_JUDGED):
        counts.append(f"{failure}: {sum(failure in failures for failures in results)}")
    return ", ".join(counts)


def _words(names: Iterable[str]) -> str:
    """Name what users notice first, and only a few services."""
    ordered = sorted(names, key=lambda name: (name not in MAIL, name))
    more = f" and {len(ordered) - 6} more" if len(ordered) > 6 else ""
    return ", ".join(ordered[:6]) + more
