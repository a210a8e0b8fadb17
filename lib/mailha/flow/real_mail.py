# SPDX-License-Identifier: GPL-2.0-or-later
"""Judge incoming mail by the log. Strangers can influence the log, so it causes only warnings."""

from __future__ import annotations

from mailha.flow import smtp
from mailha.flow.result import (
    EXEMPT_REMEDY,
    INCOMING,
    MAX_AGE,
    MESSAGE,
    OK,
    SMTP,
    UNKNOWN,
    WARNING,
    LogSummary,
    Outcome,
    ProbeResult,
)
from mailha.products.postfix.instances import PostfixInstance
from mailha.products.postfix.traffic import LoggedTraffic

WINDOW = 600.0
"""How long a session counts, in seconds."""

SESSIONS, MIN_FAULTS, MIN_SHARE = 40, 4, 0.2
"""How many of the last sessions are judged, and how many of them must have failed."""

SEVERAL = 3
"""How many clients or relapses rule out one odd sender or one restart."""

RECOVERY = 10
"""This many accepted messages in a row end the warning."""

QUIET_LIMIT = 24 * 3600.0
"""How long a delivery excuses the refusal of the probe, in seconds. A night may have no mail."""


def record(traffic: LoggedTraffic, summary: LogSummary) -> None:
    """Remember when a message from outside last reached a mailbox."""
    for delivery in traffic.deliveries:
        is_local = delivery.program in ("lmtp", "local", "virtual", "pipe")
        is_passed_on = "queued as " in delivery.reply or "forwarded as " in delivery.reply
        if delivery.status == "sent" and delivery.is_from_outside and is_local and not is_passed_on:
            summary.delivered = max(summary.delivered, delivery.time)


def test_sessions(instance: PostfixInstance, traffic: LoggedTraffic, now: float) -> Outcome:
    """Warn if many clients meet a fault of the server. Rejected spam counts on neither side."""
    sessions = [session for session in traffic.sessions[-SESSIONS:] if now - session.time < WINDOW]
    if not sessions:
        return Outcome(INCOMING, instance.name, UNKNOWN, "the log shows no recent incoming mail")
    faults = [session for session in sessions if session.fault]
    clients = {session.client for session in faults}
    subjects = {session.address or session.client for session in faults}
    is_widespread = len(clients) >= SEVERAL and len(subjects) > 1
    # One odd address can provoke a fault, but that address is never accepted.
    served = {session.client for session in sessions if not session.fault}
    relapses = 0
    for before, session in zip(sessions, sessions[1:]):
        is_ordinary = session.client in served
        if "@" in session.address:
            is_ordinary = session.address in traffic.addresses
        if session.fault and not before.fault and (is_widespread or is_ordinary):
            relapses += 1
    is_intermittent = relapses >= SEVERAL and any(session.fault for session in sessions[-RECOVERY:])
    is_lasting = is_widespread and bool(sessions[-1].fault)
    text = f"{len(faults)} of the last {len(sessions)} SMTP sessions of other machines have failed"
    if len(faults) >= max(MIN_FAULTS, MIN_SHARE * len(sessions)) and (
        is_intermittent or is_lasting
    ):
        remedy = (
            f"{instance.advice('postfix', 'reload')}; if it recurs, the mail log shows the cause"
        )
        return Outcome(
            INCOMING, instance.name, WARNING, f"{text} ({faults[-1].fault[:300]})", remedy
        )
    return Outcome(INCOMING, instance.name, OK, text)


def excuse_refusal(result: ProbeResult) -> None:
    """Do not count a policy's refusal of the probe as a failure while other mail is delivered."""
    if not result.policy_reply:
        if any(test.kind == SMTP and test.state == OK for test in result.tests):
            result.last_admitted = result.time
        return
    delivered = max((summary.delivered for summary in result.logs.values()), default=0.0)
    # A delivery soon after the last good probe may precede a change that refuses all mail.
    limit = QUIET_LIMIT if delivered > result.last_admitted + MAX_AGE else MAX_AGE
    result.is_excused = delivered >= int(result.last_admitted) and result.time - delivered < limit
    for test in result.tests:
        if test.kind in (SMTP, MESSAGE) and test.has_failed and result.policy_reply in test.text:
            if result.is_excused:
                test.state, test.remedy = UNKNOWN, ""
            else:
                test.remedy = (
                    f"{smtp.SEE_LOG_REMEDY}; if only the probe is refused, {EXEMPT_REMEDY}"
                )
