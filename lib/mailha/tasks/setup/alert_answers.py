# SPDX-License-Identifier: GPL-2.0-or-later
"""Turn the answers about alerts and the test mailbox into the settings of mailha-watch.timer."""

from __future__ import annotations

from dataclasses import asdict, replace

from mailha.common import errors
from mailha.console.questions import Questions
from mailha.site.records.watch_settings import NAMES, WatchSettings

RECIPIENT = "alert-to"
"""The name of the answer that specifies the email address or webhook URL for alerts."""

NONE = "none"
"""The answer that omits or removes a setting."""

ALERT_PREFIX, TEST_PREFIX = "alert", "test"
"""The name prefixes of the alert settings and of the test mailbox settings.

If one setting changes, all settings with its prefix are written.
"""

_DEPENDENTS = {
    "alert_relay": ("alert_to", "alert_user", "alert_from"),
    "alert_user": ("alert_password",),
    "test_mailbox": ("test_user", "test_password"),
}
"""The settings that are cleared when another one changes, unless the answers file provides them.

A stored password must never be sent to a different server, or for a different user.
"""

_NEEDS = (
    ("alert_relay", "alert_to"),
    ("alert_user", "alert_relay"),
    ("alert_user", "alert_password"),
    ("alert_password", "alert_user"),
    ("alert_from", "alert_relay"),
    ("test_user", "test_mailbox"),
    ("test_mailbox", "test_password"),
    ("test_password", "test_mailbox"),
)
"""The first setting of each row cannot be used without the second."""


def settings_in_file(
    questions: Questions, current: WatchSettings, recipient: str
) -> dict[str, str]:
    """Return the groups of settings that the answers file mentions.

    recipient: the address for alerts, if neither the answers nor the settings specify one.

    Raises errors.Failed.
    """
    values = _written_values(questions)
    for name, dependents in _DEPENDENTS.items():
        if name in values and values[name] != getattr(current, name):
            for dependent in dependents:
                values.setdefault(dependent, "")
    destination = questions.given("").get(RECIPIENT, "")
    relay = values.get("alert_relay", current.alert_relay)
    if relay and (email_in(destination) or "alert_to" in values):
        values["alert_to"] = _recipients(destination, current.alert_to, recipient)
    settings = replace(current, **values)
    answers = {}
    for prefix in (ALERT_PREFIX, TEST_PREFIX):
        if any(name.startswith(prefix) for name in values):
            answers.update(settings_with_prefix(settings, prefix))
    _require_complete(answers)
    return answers


def _written_values(questions: Questions) -> dict[str, str]:
    """Return the settings in the answers file by field name, except for the email address."""
    written, values = questions.given(""), {}
    for name, answer in written.items():
        is_setting = name in NAMES and name.startswith((ALERT_PREFIX, TEST_PREFIX))
        if answer and is_setting and name != RECIPIENT:
            value = answer if name.endswith("password") else empty_if_none(answer)
            values[name.replace("-", "_")] = value
    destination = written.get(RECIPIENT, "")
    if is_url(destination) and values.setdefault("alert_webhook", destination) != destination:
        raise errors.Failed(
            f"'{RECIPIENT}' and 'alert-webhook' have different URLs",
            remedy="remove one of them from the answers file",
        )
    return values


def _recipients(answer: str, current: str, default: str) -> str:
    """Return the recipients of the alerts. A list that contains the answer is kept."""
    if not answer:
        return current or default
    if email_in(answer) and answer not in current.replace(",", " ").split():
        return answer
    return current


def _require_complete(answers: dict[str, str]) -> None:
    for name, required_name in _NEEDS:
        if answers.get(name) and not answers[required_name]:
            missing = required_name.replace("_", "-")
            raise errors.Failed(
                f"the answer '{name.replace('_', '-')}' needs '{missing}'",
                remedy=f"write '{missing}: ...' in the answers file",
            )


def settings_with_prefix(settings: WatchSettings, prefix: str) -> dict[str, str]:
    """Return one group of settings, by field name."""
    return {name: value for name, value in asdict(settings).items() if name.startswith(prefix)}


def empty_if_none(answer: str) -> str:
    """Return an answer, or "" if it is NONE."""
    return "" if answer.lower() == NONE else answer


def is_url(answer: str) -> bool:
    """Return True if the answer for RECIPIENT names a webhook."""
    return "://" in answer


def wants_no_alerts(answer: str) -> bool:
    """Return True if the answer for RECIPIENT asks for no alerts."""
    return answer.lower() == NONE


def email_in(answer: str) -> str:
    """Return the email address in the answer for RECIPIENT, "" if it has none."""
    return "" if wants_no_alerts(answer) or is_url(answer) else answer
