# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide when to alert: once for a new problem, daily while it lasts, and once when it ends.

mailha-watch.timer runs a check every minute, and each run calls decide(). A problem must be seen in
two consecutive runs before it is reported, and be absent from two before it counts as resolved. A
problem that gets worse counts as new.

Problems are tracked by topic, such as "mail", "standby" or "fencing"; each topic has at most one.
"""

from __future__ import annotations

import textwrap
from dataclasses import dataclass, field
from typing import NamedTuple, Sequence

WARN, AWAY, DANGER = 1, 2, 3
"""The severities, in rising order. AWAY means that a node is offline or in standby.

AWAY ranks above WARN so that a missing node triggers a new alert even if a warning on the same
topic has already been reported.
"""

MENTIONED = 0
"""The severity in the ledger of a problem that an alert has only named as still open.

Its end causes an all-clear. If it lasts, it still gets an alert of its own.
"""

REMINDER_INTERVAL = 24 * 3600.0
"""Seconds between reminders about a problem that lasts."""

DOWNGRADE_DELAY = 300.0
"""Seconds to wait before reporting that a critical problem has become a warning.

Pacemaker's monitors take two minutes to notice a repair. The warning usually disappears in that
time, so the administrator gets one all-clear instead of two messages.
"""

MAX_RUNS = 30
"""The number of runs to remember. They must span more than the longest Problem.grace."""


class Problem(NamedTuple):
    """The current problem for one topic.

    grace: the delay before it is reported, in seconds.
    is_confirmed: True if the check itself has already seen it twice, so no second run is needed.
    is_fading: True if it keeps an existing alert open but does not trigger a new one.
    is_outage: True if users are not getting mail.
    lags: True if it stays visible for several minutes after it has been fixed.
    is_cause: True if it may explain an outage, so that it is also reported during one.
    """

    topic: str
    severity: int
    headline: str
    grace: float = 0.0
    is_confirmed: bool = False
    is_fading: bool = False
    is_outage: bool = False
    lags: bool = False
    is_cause: bool = False


@dataclass
class Run:
    """The problems seen in one run.

    time: the time of the run, on the monotonic clock.
    severities: the severity of each problem, by topic.
    is_whole: True if the run was able to check every topic. Only then does an absent problem count
        as resolved.
    """

    time: float
    severities: dict[str, int]
    is_whole: bool


@dataclass
class Reported:
    """A problem that was reported to the administrator."""

    severity: int
    headline: str


@dataclass
class Ledger:
    """The problems reported so far. Both nodes keep a ledger; the one with the higher serial wins.

    serial: a counter that rises with each alert and each change to `reported`.
    sent: the time of the last alert.
    fenced: the time of the last fencing operation that was reported.
    """

    serial: int = 0
    sent: float = 0.0
    fenced: float = 0.0
    reported: dict[str, Reported] = field(default_factory=dict)

    def is_critical(self, topic: str) -> bool:
        """Return True if the topic was reported as critical."""
        return topic in self.reported and self.reported[topic].severity == DANGER


class RunObservation(NamedTuple):
    """The input from the current run.

    problems: the problems found, worst first.
    is_whole: see Run.
    all_well: the text for an all-clear.
    fencing: the time of a recent fencing operation and a sentence that describes it, or None.
    """

    problems: Sequence[Problem]
    is_whole: bool
    all_well: str
    fencing: tuple[float, str] | None = None


class Decision(NamedTuple):
    """An alert that is due.

    state: ok, warning or critical.
    ended: the headlines of the resolved problems.
    """

    subject: str
    state: str
    ended: list[str]


def decide(ledger: Ledger, runs: list[Run], observation: RunObservation, monotonic: float,
           now: float) -> Decision | None:
    """Append the current run to `runs`, update the ledger, and return the alert that is due."""
    runs[:] = [*runs[1 - MAX_RUNS:], Run(monotonic, {
        problem.topic: problem.severity for problem in observation.problems
        if not problem.is_fading or problem.topic in ledger.reported}, observation.is_whole)]
    present = {problem.topic: problem for problem in observation.problems}
    previously_reported = dict(ledger.reported)
    is_lagging = any(problem.lags for problem in observation.problems)
    # Problems with a common cause end at different times, but should get a single all-clear. So
    # delay it while a lagging problem is visible, or if a problem has only just disappeared.
    delay = DOWNGRADE_DELAY if is_lagging or len(runs) > 1 \
        and set(runs[-2].severities) - set(present) \
        else 0.0
    ended = [ledger.reported.pop(topic).headline for topic in previously_reported
             if len(runs) > 1 and all(run.is_whole and topic not in run.severities
                                      for run in runs[-2:])
             and _seconds_in_range(runs, topic, 0, 0) >= delay]
    for topic, reported in list(ledger.reported.items()):
        if topic in present \
                and _seconds_in_range(runs, topic, 1, reported.severity - 1) >= DOWNGRADE_DELAY:
            ended += [reported.headline] * (reported.severity > WARN)
            ledger.reported[topic] = Reported(present[topic].severity, present[topic].headline)
    new = [problem for problem in observation.problems if _is_new(problem, ledger, runs)]
    # Do not distract the administrator during an outage. The alert at its end lists what remains.
    in_reported_outage = any(problem.is_outage and problem not in new
                             and ledger.is_critical(problem.topic)
                             for problem in observation.problems)
    ledger.reported.update((problem.topic, Reported(problem.severity, problem.headline))
                           for problem in new)
    due = [problem for problem in new if problem.is_cause or not in_reported_outage]
    if due:
        subject = due[0].headline
    elif ended:
        subject = _announce_end(ledger, observation, ended[0])
    else:
        subject = _other_subject(ledger, runs, observation, now)
    if subject or ledger.reported != previously_reported:
        ledger.serial += 1
    if not subject:
        return None
    ledger.sent, ledger.fenced = now, observation.fencing[0] if observation.fencing \
        else ledger.fenced
    worst = max((reported.severity for reported in ledger.reported.values()), default=0)
    return Decision(subject, {0: "ok", DANGER: "critical"}.get(worst, "warning"), ended)


def _announce_end(ledger: Ledger, observation: RunObservation, headline: str) -> str:
    """Return the subject for a resolved problem, and record the one that it names as open."""
    remaining = [problem for problem in observation.problems if not problem.is_fading]
    if not remaining:
        return f"all clear: {observation.all_well}"
    worst = remaining[0]
    ledger.reported.setdefault(worst.topic, Reported(MENTIONED, worst.headline))
    return f"resolved: {_short(headline)}; still open: {_short(worst.headline)}"


def _other_subject(ledger: Ledger, runs: Sequence[Run], observation: RunObservation,
                   now: float) -> str:
    """Return the subject of a reminder or a fencing notice, or "" if none is due."""
    ongoing = [problem.headline for problem in observation.problems
               if problem.topic in ledger.reported]
    if ongoing and abs(now - ledger.sent) >= REMINDER_INTERVAL:
        return f"reminder: {ongoing[0]}"
    # A fenced node may be back before two runs have noticed its absence. No problem is reported
    # then, so report the fencing itself, once two runs have found nothing new.
    if observation.fencing and observation.fencing[0] > ledger.fenced and len(runs) > 1 and all(
            run.is_whole and set(run.severities) <= set(ledger.reported) for run in runs[-2:]):
        return observation.fencing[1]
    return ""


def _short(headline: str) -> str:
    return textwrap.shorten(headline, 80, placeholder=" ...")


def _is_new(problem: Problem, ledger: Ledger, runs: Sequence[Run]) -> bool:
    reported = ledger.reported.get(problem.topic)
    if problem.is_fading or reported and reported.severity >= problem.severity:
        return False
    # The age of a known problem is counted from the run in which it got worse.
    lowest = reported.severity + 1 if reported else 1
    is_repeated = len(runs) > 1 and runs[-2].severities.get(problem.topic, 0) >= lowest
    return (is_repeated or problem.is_confirmed) \
        and _seconds_in_range(runs, problem.topic, lowest, DANGER) >= problem.grace


def _seconds_in_range(runs: Sequence[Run], topic: str, lowest: int, highest: int) -> float:
    """Return how many seconds a topic's severity has been in the given range, or -1."""
    age = -1.0
    for run in reversed(runs):
        if not lowest <= run.severities.get(topic, 0) <= highest:
            break
        age = runs[-1].time - run.time
    return age
