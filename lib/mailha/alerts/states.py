# SPDX-License-Identifier: GPL-2.0-or-later
"""When an alert is sent: once for a new problem, each day while it lasts, and once when it ends.

The timer calls decide() each minute. A problem must be seen in two runs in a row, and so must its
end. A problem that gets worse is a new one.
"""

from __future__ import annotations

import textwrap
from dataclasses import dataclass, field
from typing import NamedTuple, Sequence

WARN, AWAY, DANGER = 1, 2, 3
"""Severities. A node that is away ranks above a warning that the administrator already knows."""

REMINDER = 24 * 3600.0

EASED = 300.0
"""Seconds after which a danger that has become a warning is reported. Pacemaker's monitors take
two minutes to notice a repair, and the all-clear usually follows in that time."""

KEPT = 30
"""Runs that are remembered: more than fit into the longest grace."""


class Problem(NamedTuple):
    """What is wrong about one topic.

    grace: seconds before it is reported. is_confirmed: it was already seen twice. is_fading: it
    keeps an alert open, and starts none. is_outage: users get no mail. lags: it is
    seen for minutes after its repair.
    """

    topic: str
    severity: int
    headline: str
    grace: float = 0.0
    is_confirmed: bool = False
    is_fading: bool = False
    is_outage: bool = False
    lags: bool = False


@dataclass
class Run:
    """What one run has seen.

    time: of the monotonic clock. severities: by topic. is_whole: whether the run could have seen
    any problem; only then does a missing one count as ended.
    """

    time: float
    severities: dict[str, int]
    is_whole: bool


@dataclass
class Reported:
    """A problem that the administrator was sent."""

    severity: int
    headline: str


@dataclass
class Ledger:
    """What the administrator knows. Both nodes keep it, and the one with the higher serial counts.

    sent: when the last alert was made. fenced: the time of the last fencing that was reported.
    """

    serial: int = 0
    sent: float = 0.0
    fenced: float = 0.0
    reported: dict[str, Reported] = field(default_factory=dict)


class Seen(NamedTuple):
    """What the present run has seen.

    problems: the worst first. is_whole: see Run. fencing: the time of a recent fencing and a
    sentence about it, None without one. all_well: what to say if there is no problem.
    """

    problems: Sequence[Problem]
    is_whole: bool
    all_well: str
    fencing: tuple[float, str] | None = None


class Decision(NamedTuple):
    """An alert. state: ok, warning or critical. ended: the headlines of what is over."""

    subject: str
    state: str
    ended: list[str]


def decide(ledger: Ledger, runs: list[Run], seen: Seen, monotonic: float, now: float
           ) -> Decision | None:
    """Add the present run to the runs, update the ledger, and return the alert that is due."""
    runs[:] = [*runs[1 - KEPT:], Run(monotonic, {
        problem.topic: problem.severity for problem in seen.problems
        if not problem.is_fading or problem.topic in ledger.reported}, seen.is_whole)]
    present = {problem.topic: problem for problem in seen.problems}
    before = dict(ledger.reported)
    is_lagging = any(problem.lags for problem in seen.problems)
    # Problems with one cause end at different times, and get one all-clear.
    patience = EASED if is_lagging or len(runs) > 1 and set(runs[-2].severities) - set(present) \
        else 0.0
    ended = [ledger.reported.pop(topic).headline for topic in before
             if len(runs) > 1 and all(run.is_whole and topic not in run.severities
                                      for run in runs[-2:]) and _age(runs, topic, 0, 0) >= patience]
    for topic, known in list(ledger.reported.items()):
        if topic in present and _age(runs, topic, 1, known.severity - 1) >= EASED:
            ended += [known.headline] * (known.severity > WARN)
            ledger.reported[topic] = Reported(present[topic].severity, present[topic].headline)
    new = [problem for problem in seen.problems if _is_new(problem, ledger, runs)]
    # While mail is down, the administrator is at work; the alert at its end names what is left.
    is_down = any(problem.is_outage and problem not in new and problem.topic in ledger.reported
                  for problem in seen.problems)
    ledger.reported.update((problem.topic, Reported(problem.severity, problem.headline))
                           for problem in new)
    subject = new[0].headline if new and not is_down else _without_news(ledger, runs, seen, ended,
                                                                        now)
    if subject or ledger.reported != before:
        ledger.serial += 1
    if not subject:
        return None
    ledger.sent, ledger.fenced = now, seen.fencing[0] if seen.fencing else ledger.fenced
    worst = max((known.severity for known in ledger.reported.values()), default=0)
    return Decision(subject, {0: "ok", DANGER: "critical"}.get(worst, "warning"), ended)


def _without_news(ledger: Ledger, runs: Sequence[Run], seen: Seen, ended: Sequence[str],
                  now: float) -> str:
    """Return the subject of an all-clear, a reminder or the notice of a fencing; "" for none."""
    lasting = [problem.headline for problem in seen.problems if problem.topic in ledger.reported]
    if ended:
        left = [problem.headline for problem in seen.problems if not problem.is_fading]
        return f"resolved: {_short(ended[0])}; still open: {_short(left[0])}" if left \
            else f"all clear: {seen.all_well}"
    if lasting and abs(now - ledger.sent) >= REMINDER:
        return f"reminder: {lasting[0]}"
    # A fenced node may be back before two runs have seen it away.
    if seen.fencing and seen.fencing[0] > ledger.fenced and len(runs) > 1 and all(
            run.is_whole and set(run.severities) <= set(ledger.reported) for run in runs[-2:]):
        return seen.fencing[1]
    return ""


def _short(headline: str) -> str:
    return textwrap.shorten(headline, 80, placeholder=" ...")


def _is_new(problem: Problem, ledger: Ledger, runs: Sequence[Run]) -> bool:
    known = ledger.reported.get(problem.topic)
    if problem.is_fading or known and known.severity >= problem.severity:
        return False
    # A known problem counts from the run in which it got worse.
    lowest = known.severity + 1 if known else 1
    is_repeated = len(runs) > 1 and runs[-2].severities.get(problem.topic, 0) >= lowest
    return (is_repeated or problem.is_confirmed) \
        and _age(runs, problem.topic, lowest, DANGER) >= problem.grace


def _age(runs: Sequence[Run], topic: str, lowest: int, highest: int) -> float:
    """Return for how many seconds the severity of a topic has been in a range; -1 if it is not."""
    age = -1.0
    for run in reversed(runs):
        if not lowest <= run.severities.get(topic, 0) <= highest:
            break
        age = runs[-1].time - run.time
    return age
