# SPDX-License-Identifier: GPL-2.0-or-later
"""The questions of ``mailha setup`` about alerts and the test mailbox.

There are two kinds of alerts. mailha-watch.timer sends its alerts through an external relay or a
webhook. Without either, setup configures a Pacemaker alert, which sends email through the local
mail server. Once the first kind works, the Pacemaker alert is removed.

Setup remembers most answers for its next run, but never passwords or the webhook URL. It writes
those to the timer's settings file on both nodes before it restarts a node, so that they are not
lost. A later run does not ask for settings that are already in that file.
"""

from __future__ import annotations

import contextlib
import os
import re
from dataclasses import replace
from typing import Callable

from mailha.alerts import delivery
from mailha.common import errors
from mailha.console.questions import YES, EndOfInput, Questions, validate_yes_no
from mailha.console.terminal import Terminal
from mailha.pair.node import Node
from mailha.site.model import model
from mailha.site.model.model import Pair
from mailha.site.records.watch_settings import FILE, TIMER, WatchSettings, parse
from mailha.steps import runner, watch_timer
from mailha.tasks.setup.alert_answers import (
    ALERT_PREFIX,
    NONE,
    RECIPIENT,
    TEST_PREFIX,
    email_in,
    empty_if_none,
    is_url,
    settings_in_file,
    settings_with_prefix,
    wants_no_alerts,
)
from mailha.tasks.setup.steps import alerts

NO_RELAY_NOTE = (
    "Without 'alert-relay' or 'alert-webhook', you get no alert when mail stops "
    "flowing, and alerts are sent through the mail server that they report on."
)


class WatchQuestions:
    """Asks for the alert and test mailbox settings. It changes nothing.

    ask() sets two attributes:
    answers: the settings to write, keyed by WatchSettings field name.
    recipient: the address for Pacemaker's alert, or "" for none.
    """

    def __init__(self, terminal: Terminal, questions: Questions, pair: Pair) -> None:
        self._terminal = terminal
        self._questions = questions
        self._pair = pair
        self._current = watch_timer.read(pair.nodes)
        self._email = email_in(questions.proposed(RECIPIENT))
        self.answers: dict[str, str] = {}
        self.recipient = ""

    def ask(self, *, needs_mailbox: bool = False) -> None:
        """Ask for the missing settings, or read the answers file. Raises errors.Failed.

        needs_mailbox: do not offer to go without a test mailbox.
        """
        if self._questions.is_unattended:
            self._read_answers_file()
        elif not self._questions.is_resumed:
            self._ask_alerts()
            self._ask_mailbox(is_required=needs_mailbox)
        # Fail now if a node's settings file has an invalid line, which a rewrite would lose.
        if self.answers:
            for node in self._pair.nodes:
                watch_timer.read([node], strict=True)
        if self._email and not alerts.recipient_error(self._pair.active, self._email):
            self.recipient = self._email

    @property
    def settings(self) -> WatchSettings:
        """The settings with the answers applied."""
        return replace(self._current, **self.answers)

    def _read_answers_file(self) -> None:
        self.answers = settings_in_file(
            self._questions, self._current, self._pair.site.recipient or self._email
        )
        settings, problem = self.settings, ""
        if not settings.has_alerts and self._email not in ("", self._pair.site.recipient):
            problem = self._validate_email()
        if "alert_relay" in self.answers:
            problem = problem or self._validate_alerts(settings)
        mailbox = settings_with_prefix(settings, TEST_PREFIX)
        if mailbox != settings_with_prefix(self._current, TEST_PREFIX):
            problem = problem or self._validate_mailbox(settings)
        if problem:
            raise errors.Failed(problem, remedy="correct the answers file")

    def _ask_alerts(self) -> None:
        if self._current.has_alerts:
            self._terminal.say(
                f"Alerts are sent {delivery.describe(self._current)}, as set in {FILE}."
            )
            return
        self._terminal.say(
            "Alerts tell you when mail stops or a node fails. They need a webhook, or a mail "
            "server outside the cluster, such as the one that receives your address."
        )
        while True:
            settings = self._ask_alert_settings()
            problem = ""
            if settings.has_alerts:
                problem = self._validate_alerts(settings)
            elif self._email:
                problem = self._validate_email()
            if not problem:
                break
            self._terminal.relay(f"  {problem}")
        if settings.has_alerts:
            self.answers.update(settings_with_prefix(settings, ALERT_PREFIX))

    def _ask_alert_settings(self) -> WatchSettings:
        """Ask once for each alert setting."""
        answer = self._questions.ask_once(
            "email address for alerts, not on this mail server; or the URL of a webhook; or "
            f"'{NONE}'",
            self._pair.site.recipient or self._email or self._proposed_recipient(),
            _validate_destination,
        )
        self._email = email_in(answer)
        self._questions.remember(RECIPIENT, self._email or NONE)
        if not self._email:
            return WatchSettings(alert_webhook=answer if is_url(answer) else "")
        return self._ask_relay()

    def _proposed_recipient(self) -> str:
        """Return root's alias on another mail server, unless the administrator has declined."""
        node = self._pair.active
        aliases = "" if self._questions.known(RECIPIENT) else node.read("/etc/aliases") or ""
        for word in " ".join(re.findall(r"(?m)^root:([^#\n]*)", aliases)).replace(",", " ").split():
            domain = word.partition("@")[2]
            if domain and not (alerts.address_error(word) or alerts.is_local_domain(node, domain)):
                return word
        return NONE

    def _ask_relay(self) -> WatchSettings:
        """Ask for the relay and its login. Without a relay, there are no settings."""
        settings = WatchSettings(alert_to=self._email)
        relayhost = alerts.relayhost(self._pair.active)

        def validate(relay: str) -> str:
            return empty_if_none(relay) and self._validate_alerts(
                replace(settings, alert_relay=relay)
            )

        settings.alert_relay = empty_if_none(
            self._questions.ask(
                "alert-relay",
                "mail server outside the cluster that relays the alerts, as HOST or "
                f"HOST:PORT; or '{NONE}'",
                relayhost if relayhost and not validate(relayhost) else NONE,
                validate,
            )
        )
        if not settings.alert_relay:
            return WatchSettings()
        user = empty_if_none(
            self._questions.ask("alert-user", f"user name at the relay; or '{NONE}'", NONE)
        )
        if user:
            settings.alert_user = user
            settings.alert_password = self._questions.password(
                "alert-password", f"password of {user} at the relay"
            )
        settings.alert_from = empty_if_none(
            self._questions.ask(
                "alert-from",
                f"sender address of the alerts, if the relay requires one; or '{NONE}'",
                NONE,
                lambda text: _first_problem(replace(settings, alert_from=empty_if_none(text))),
            )
        )
        return settings

    def _ask_mailbox(self, *, is_required: bool) -> None:
        if self._current.test_mailbox:
            self._terminal.say(
                f"The test mailbox is {self._current.test_mailbox}, as set in {FILE}."
            )
            return
        self._terminal.say(
            "With a test mailbox, mailha sends a message through all filters every "
            "minute, logs in, and deletes the message. Without one, it cannot tell that mail "
            "arrives. Create an account for this purpose alone now, as you create any user."
        )
        while address := empty_if_none(
            self._questions.ask(
                "test-mailbox",
                "address of the test mailbox" + ("" if is_required else f"; or '{NONE}'"),
                "" if is_required else NONE,
                lambda text: empty_if_none(text) and _validate_test_address(text),
            )
        ):
            user = self._questions.ask_once("IMAP user name of the test mailbox", address)
            settings = WatchSettings(
                test_mailbox=address,
                test_user="" if user == address else user,
                test_password=self._questions.password("test-password", f"IMAP password of {user}"),
            )
            problem = self._validate_mailbox(settings)
            if not problem:
                self.answers.update(settings_with_prefix(settings, TEST_PREFIX))
                return
            self._terminal.relay(f"  {problem}")
            self._questions.forget("test-mailbox")

    def _validate_email(self) -> str:
        problem = alerts.recipient_error(self._pair.active, self._email)
        return problem and f"{RECIPIENT}: {problem}"

    def _validate_alerts(self, settings: WatchSettings) -> str:
        if problem := _first_problem(settings) or _validate_storable(settings):
            return problem
        if settings.alert_relay and alerts.is_cluster_host(
            self._pair, delivery.relay_host(settings)
        ):
            return (
                f"the relay {settings.alert_relay} is part of this cluster, and would fail "
                "together with it; alert-relay must be a mail server outside the cluster"
            )
        return ""

    def _validate_mailbox(self, settings: WatchSettings) -> str:
        """Return the problem with a test mailbox, "" if there is none. This logs in once."""
        if not settings.test_mailbox:
            return ""
        return (
            _validate_test_address(settings.test_mailbox)
            or _validate_storable(settings)
            or self._pair.active.call(
                watch_timer.try_login,
                address=self._pair.site.ip,
                password=settings.test_password,
                user=settings.test_user or settings.test_mailbox,
            )
        )


def warn_of_undeliverable_alerts(
    terminal: Terminal, questions: Questions, node: Node, settings: WatchSettings
) -> None:
    """Warn about alerts that would not arrive.

    settings: the settings with the answers applied.
    """
    email = email_in(questions.proposed(RECIPIENT))
    if questions.is_unattended and email and settings.alert_webhook and not settings.alert_relay:
        terminal.warn(
            f"the answer '{RECIPIENT}' is ignored once the webhook works, because email needs "
            "'alert-relay'"
        )
    if wants_no_alerts(questions.given("").get(RECIPIENT, "")) and settings.alert_to:
        terminal.warn(
            f"the answer '{RECIPIENT}' is ignored: alerts go to {settings.alert_to}; "
            f"'alert-relay: {NONE}' turns them off"
        )
    for address in (settings.alert_to or email).replace(",", " ").split():
        if alerts.is_local_domain(node, address.rpartition("@")[2]):
            terminal.warn(
                f"{address} is on this mail server, so an alert cannot arrive while the "
                "mail service is down; use an external address"
            )


def _first_problem(settings: WatchSettings) -> str:
    return next((str(error).removeprefix(f"{FILE}: ") for error in delivery.problems(settings)), "")


def _validate_destination(text: str) -> str:
    if is_url(text):
        return _first_problem(WatchSettings(alert_webhook=text))
    return "" if wants_no_alerts(text) or not text else alerts.address_error(text)


def _validate_storable(settings: WatchSettings) -> str:
    """Return a problem if the settings would change when they are written and read back."""
    with contextlib.suppress(errors.Failed):
        if parse(os.fsencode(settings.to_text()))[0] == settings:
            return ""
    return (
        f"{FILE} cannot store a password that is not UTF-8 or begins or ends with a space, "
        "or a name that contains quotes or ' #'"
    )


def _validate_test_address(text: str) -> str:
    name, _, domain = text.partition("@")
    if name and domain and text.isascii() and not set(text) & set(' <>,"'):
        return ""
    return "the test mailbox needs an email address, such as probe@example.com"


# At the end of a setup, and in a running pair


def settings_with_answers(questions: Questions, node: Node, recipient: str) -> WatchSettings:
    """Return the settings of a node with the answers file applied. Raises errors.Failed."""
    current = watch_timer.read([node])
    return replace(current, **settings_in_file(questions, current, recipient))


def _missing(settings: WatchSettings) -> list[str]:
    """Return what setup can add to these settings."""
    offers = []
    if not settings.has_alerts:
        offers.append("send alerts through a relay or a webhook")
    if not settings.test_mailbox:
        offers.append("use a test mailbox")
    return offers


def advice(pair: Pair) -> list[tuple[str, str]]:
    """Return the offer of the settings that a new pair still lacks, with a heading."""
    offers = ", and to ".join(_missing(watch_timer.read(pair.nodes)))
    return [("Alerts:", f"run 'mailha setup' again to {offers}.")] if offers else []


def needs_update(
    terminal: Terminal, questions: Questions, node: Node, can_log_in: Callable[[], bool]
) -> bool:
    """Return True if update() has work to do in a running pair.

    Setup calls this if it has no other reason to log in to the other node. At a terminal, the
    administrator is asked. With an answers file, a changed setting always counts as work. Less
    urgent work, such as starting the timer, counts only if the login is already possible.
    """
    try:
        site = model.read(node)
    except errors.Failed:
        return False
    current, has_timer = watch_timer.read([node]), watch_timer.StartTimer(node).done()
    has_both_alerts = current.has_alerts and bool(site.recipient)
    if questions.is_unattended:
        answers = settings_in_file(questions, current, site.recipient)
        is_due = bool(answers) or has_both_alerts or not has_timer
        if replace(current, **answers) != current or is_due and site.active and can_log_in():
            return True
    else:
        offers = [] if has_timer else ["start the timer that checks mail flow every minute"]
        if has_both_alerts:
            offers.append("replace Pacemaker's alerts")
        offers += _missing(current)
        if offers and _accepts(terminal, questions, offers):
            return True
    if site.recipient and not current.has_alerts:
        terminal.say(NO_RELAY_NOTE)
    if not has_timer:
        terminal.say(
            f"Mail flow is not being checked yet. Run on both nodes: systemctl enable --now {TIMER}"
        )
    return False


def _accepts(terminal: Terminal, questions: Questions, offers: list[str]) -> bool:
    """Return True if the administrator wants these things done now. No input means no."""
    question = f"setup can {', and '.join(offers)}. Do that now (yes or no)"
    try:
        return questions.ask_once(question, YES[0], validate_yes_no).lower() in YES
    except EndOfInput:
        terminal.line("")
        return False


def update(terminal: Terminal, questions: Questions, pair: Pair, *, dry_run: bool) -> None:
    """Enable mailha-watch.timer and write its settings in a running pair. Raises errors.Failed."""
    dialog = WatchQuestions(terminal, questions, pair)
    dialog.ask()
    old_alert_settings = [
        settings_with_prefix(watch_timer.read([node]), ALERT_PREFIX) for node in pair.nodes
    ]
    settings = dialog.settings
    steps = [*watch_timer.settings_steps(pair, dialog.answers), *watch_timer.timer_steps(pair)]
    # With an answers file, the warnings are already printed and the recipient is set.
    if not questions.is_unattended:
        warn_of_undeliverable_alerts(terminal, questions, pair.active, settings)
        if dialog.recipient and not settings.has_alerts:
            steps.append(alerts.SetRecipient(pair.active, pair.site, dialog.recipient))
    if (
        dry_run
        or questions.is_unattended
        and not questions.agree("load", "apply the pending steps")
    ):
        runner.show(steps, terminal.line)
        return
    runner.run(steps, terminal.line)
    new_alert_settings = settings_with_prefix(settings, ALERT_PREFIX)
    has_changed = any(old != new_alert_settings for old in old_alert_settings)
    if settings.has_alerts and (pair.site.recipient or has_changed):
        test_alerts(terminal, pair)
    elif not settings.has_alerts and (dialog.recipient or pair.site.recipient):
        terminal.say(NO_RELAY_NOTE)


def apply_answers(terminal: Terminal, questions: Questions, pair: Pair) -> None:
    """Apply alert and test mailbox answers that were edited during the migration.

    Raises errors.Failed.
    """
    if settings_with_answers(questions, pair.active, pair.site.recipient) != watch_timer.read(
        [pair.active]
    ):
        dialog = WatchQuestions(terminal, questions, pair)
        dialog.ask()
        runner.run(watch_timer.settings_steps(pair, dialog.answers), terminal.line)


def test_alerts(terminal: Terminal, pair: Pair) -> None:
    """Send a test alert from each node. If both pass, remove Pacemaker's alert."""
    settings = watch_timer.read(pair.nodes)
    if not settings.has_alerts:
        terminal.say(alerts.send_test(pair.active, pair.site.recipient))
        if pair.site.recipient:
            terminal.say(NO_RELAY_NOTE)
        return
    failures = {node.name: alerts.test_delivery(node) for node in pair.nodes}
    for name, failure in failures.items():
        if failure:
            terminal.warn(f"the test alert from {name} failed: {failure}")
        else:
            terminal.say(f"{name} has sent a test alert {delivery.describe(settings)}.")
    if not any(failures.values()):
        runner.run([alerts.RemoveEventAlert(pair.active)], terminal.line)
        return
    text = f"The settings are in {FILE} on both nodes. Correct them, and run 'mailha alert test'."
    if pair.site.recipient:
        text += (
            f" Pacemaker keeps sending its alerts to {pair.site.recipient} until this test "
            "passes in 'mailha setup'."
        )
    terminal.say(text)
