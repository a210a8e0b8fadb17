# SPDX-License-Identifier: GPL-2.0-or-later
"""The questions of ``mailha setup`` about alerts and the test mailbox.

Passwords and the URL of a webhook are never among the remembered answers. They reach the settings
file of both nodes before a node restarts, and a later call does not ask for what that file has.
"""

from __future__ import annotations

import contextlib
import os
from dataclasses import asdict, replace
from typing import Callable

from mailha.alerts import delivery
from mailha.common import errors
from mailha.console.questions import NO, YES, NobodyAnswers, Questions, neither_yes_nor_no
from mailha.console.terminal import Terminal
from mailha.site import model
from mailha.site.model import Pair
from mailha.site.node import SiteNode
from mailha.site.watch_settings import FILE, NAMES, TIMER, WatchSettings, parse
from mailha.steps import alerts, runner, watch_timer
from mailha.steps.alerts import ANSWER as TELL
from mailha.steps.alerts import NOBODY

NONE = "none"
"""The answer that leaves a setting out, or removes it."""

WITHOUT_RELAY = ("Without 'alert-relay' or 'alert-webhook', alerts miss stopped mail, and leave by "
                 "the mail server that they report on.")

ALERT, TEST = "alert", "test"
"""How the names of the two groups of settings begin. A group is always written as a whole."""


class WatchQuestions:
    """One conversation. It changes nothing.

    After ask(): answers has the settings to be written, by the members of WatchSettings. recipient
    is the address for Pacemaker's alert, "" for none.
    """

    def __init__(self, terminal: Terminal, questions: Questions, pair: Pair) -> None:
        self._terminal = terminal
        self._ask = questions
        self._pair = pair
        self._current = watch_timer.read(pair.nodes)
        self._tell = _address(questions.proposed(TELL))
        self.answers: dict[str, str] = {}
        self.recipient = ""

    def ask(self) -> None:
        """Ask for what the nodes lack, or take the file of answers. Raises errors.Failed."""
        if self._ask.is_unattended:
            self._take_file()
        else:
            self._ask_alerts()
            self._ask_mailbox()
        for node in self._pair.nodes if self.answers else ():
            watch_timer.read([node], strict=True)
        if self._tell and not alerts.trouble(self._pair.active, self._tell):
            self.recipient = self._tell

    @property
    def settings(self) -> WatchSettings:
        """The settings with the answers applied."""
        return replace(self._current, **self.answers)

    def _take_file(self) -> None:
        self.answers = _given(self._ask, self._current, self._pair.site.recipient or self._tell)
        settings, trouble = self.settings, ""
        if not settings.has_alerts and self._tell not in ("", self._pair.site.recipient):
            trouble = self._trouble_with_tell()
        if "alert_relay" in self.answers:
            trouble = trouble or self._trouble_with_alerts(settings)
        if _group(settings, TEST) != _group(self._current, TEST):
            trouble = trouble or self._trouble_with_mailbox(settings)
        if trouble:
            raise errors.Failed(trouble, remedy="correct the file of --answers")

    def _ask_alerts(self) -> None:
        if self._current.has_alerts:
            self._terminal.say(f"Alerts are sent {delivery.describe(self._current)}, as {FILE} "
                               "says.")
            return
        while True:
            settings = self._alert_settings()
            trouble = self._trouble_with_alerts(settings) if settings.has_alerts \
                else self._tell and self._trouble_with_tell()
            if not trouble:
                self.answers.update(_group(settings, ALERT) if settings.has_alerts else {})
                return
            self._terminal.line(f"  {trouble}")

    def _alert_settings(self) -> WatchSettings:
        """Ask once for each setting of the alerts."""
        answer = self._ask.ask_once(
            "email address for alerts, not on this mail server; or the URL of a webhook; or "
            f"'{NOBODY}'", self._pair.site.recipient or self._tell or NOBODY,
            lambda text: _problem(WatchSettings(alert_webhook=text)) if _is_url(text)
            else alerts.trouble_with_address(text))
        self._tell = _address(answer)
        self._ask.remember(TELL, self._tell or NOBODY)
        if not self._tell:
            return WatchSettings(alert_webhook=answer if _is_url(answer) else "")
        settings = WatchSettings(alert_to=self._tell)
        own = alerts.relayhost(self._pair.active)
        settings.alert_relay = _value(self._ask.ask(
            "alert-relay", "mail server outside the cluster that relays the alerts, as HOST or "
            f"HOST:PORT; or '{NONE}'",
            own if own and not self._trouble_with_alerts(replace(settings, alert_relay=own))
            else NONE, lambda text: _value(text)
            and self._trouble_with_alerts(replace(settings, alert_relay=text))))
        if not settings.alert_relay:
            return WatchSettings()
        user = _value(self._ask.ask("alert-user", f"user name at the relay; or '{NONE}'", NONE))
        if user:
            settings.alert_user = user
            settings.alert_password = self._ask.password("alert-password",
                                                         f"password of {user} at the relay")
        settings.alert_from = _value(self._ask.ask(
            "alert-from", f"sender address of the alerts, if the relay demands one; or '{NONE}'",
            NONE, lambda text: _problem(replace(settings, alert_from=_value(text)))))
        return settings

    def _ask_mailbox(self) -> None:
        if self._current.test_mailbox:
            self._terminal.say(f"The test mailbox is {self._current.test_mailbox}, as {FILE} says.")
            return
        self._terminal.say("With a test mailbox, mailha sends a message through all filters each "
                           "minute, logs in, and deletes the message. Use an account that you have "
                           "made only for this.")
        while address := _value(self._ask.ask(
                "test-mailbox", f"address of the test mailbox; or '{NONE}'", NONE,
                lambda text: _value(text) and _trouble_with_test_address(text))):
            user = self._ask.ask_once("its user name for IMAP", address)
            settings = WatchSettings(
                test_mailbox=address, test_user="" if user == address else user,
                test_password=self._ask.password("test-password", f"IMAP password of {user}"))
            trouble = self._trouble_with_mailbox(settings)
            if not trouble:
                self.answers.update(_group(settings, TEST))
                return
            self._terminal.line(f"  {trouble}")
            self._ask.forget("test-mailbox")

    def _trouble_with_tell(self) -> str:
        trouble = alerts.trouble(self._pair.active, self._tell)
        return trouble and f"{TELL}: {trouble}"

    def _trouble_with_alerts(self, settings: WatchSettings) -> str:
        if trouble := _problem(settings) or _unstorable(settings):
            return trouble
        if settings.alert_relay and alerts.is_own_host(self._pair, delivery.relay_host(settings)):
            return f"the relay {settings.alert_relay} is a part of this cluster, and would fail " \
                "together with it; alert-relay must be a mail server elsewhere"
        return ""

    def _trouble_with_mailbox(self, settings: WatchSettings) -> str:
        """Return why a test mailbox cannot be used. It logs in once."""
        if not settings.test_mailbox:
            return ""
        return _trouble_with_test_address(settings.test_mailbox) or _unstorable(settings) \
            or self._pair.active.call(
                watch_timer.try_login, address=self._pair.site.ip, password=settings.test_password,
                user=settings.test_user or settings.test_mailbox)


def warn(terminal: Terminal, questions: Questions, node: SiteNode, settings: WatchSettings) -> None:
    """Name the alerts that would not arrive. settings: with the answers applied."""
    tell = _address(questions.proposed(TELL))
    if questions.is_unattended and tell and settings.alert_webhook and not settings.alert_relay:
        terminal.warn(f"the answer '{TELL}' is ignored once the webhook works: email needs "
                      "'alert-relay'")
    if questions.given("").get(TELL) == NOBODY and settings.alert_to:
        terminal.warn(f"the answer '{TELL}' is ignored: alerts go to {settings.alert_to}; "
                      f"'alert-relay: {NONE}' ends that")
    for address in (settings.alert_to or tell).replace(",", " ").split():
        if alerts.is_local_domain(node, address.rpartition("@")[2]):
            terminal.warn(f"{address} is on this mail server, so an alert cannot arrive while the "
                          "mail is down; use an address elsewhere")


def _given(questions: Questions, current: WatchSettings, recipient: str) -> dict[str, str]:
    """Return the groups of settings for which a file has answers. Raises errors.Failed.

    recipient: the address for alerts if neither the answers nor the settings have one.
    """
    written = questions.given("")
    values = {name.replace("-", "_"): answer if name.endswith("password") else _value(answer)
              for name, answer in written.items()
              if answer and name in NAMES and name.startswith((ALERT, TEST))}
    tell = written.get(TELL, "")
    if _is_url(tell) and values.setdefault("alert_webhook", tell) != tell:
        raise errors.Failed(f"'{TELL}' and 'alert-webhook' have different URLs",
                            remedy="remove one of them from the file of --answers")
    # A password is never sent to another server, or for another user, than it was meant for.
    for name, dependents in (("alert_relay", ("alert_to", "alert_user", "alert_from")),
                             ("alert_user", ("alert_password",)),
                             ("test_mailbox", ("test_user", "test_password"))):
        if values.get(name, getattr(current, name)) != getattr(current, name):
            values = {**dict.fromkeys(dependents, ""), **values}
    if values.get("alert_relay", current.alert_relay) and (_address(tell) or "alert_to" in values):
        is_new = _address(tell) not in ("", *current.alert_to.replace(",", " ").split())
        values["alert_to"] = tell if is_new else current.alert_to or ("" if tell else recipient)
    settings = replace(current, **values)
    answers = {name: value for group in (ALERT, TEST)
               if any(name.startswith(group) for name in values)
               for name, value in _group(settings, group).items()}
    for name, needed in (("alert_relay", "alert_to"), ("alert_user", "alert_relay"),
                         ("alert_user", "alert_password"), ("alert_password", "alert_user"),
                         ("alert_from", "alert_relay"), ("test_user", "test_mailbox"),
                         ("test_mailbox", "test_password"), ("test_password", "test_mailbox")):
        if answers.get(name) and not answers[needed]:
            missing = TELL if needed == "alert_to" else needed.replace("_", "-")
            raise errors.Failed(f"the answer '{name.replace('_', '-')}' needs '{missing}'",
                                remedy=f"write '{missing}: ...' into the file of --answers")
    return answers


def _group(settings: WatchSettings, group: str) -> dict[str, str]:
    return {name: value for name, value in asdict(settings).items() if name.startswith(group)}


def _value(answer: str) -> str:
    return "" if answer.lower() == NONE else answer


def _is_url(answer: str) -> bool:
    return "://" in answer


def _address(answer: str) -> str:
    """Return the email address in the answer to TELL, "" if it has none."""
    return "" if answer == NOBODY or _is_url(answer) else answer


def _problem(settings: WatchSettings) -> str:
    return next((str(error).removeprefix(f"{FILE}: ").replace("alert-to", TELL)
                 for error in delivery.problems(settings)), "")


def _unstorable(settings: WatchSettings) -> str:
    """Return why the file would not give the settings back as they were typed, "" if it would."""
    with contextlib.suppress(errors.Failed):
        if parse(os.fsencode(settings.to_text()))[0] == settings:
            return ""
    return f"{FILE} cannot hold a password that is not in UTF-8 or has a blank at either end, " \
        "nor a name with quotes or ' #'"


def _trouble_with_test_address(text: str) -> str:
    name, _, domain = text.partition("@")
    return "" if name and domain and text.isascii() and not set(text) & set(' <>,"') else \
        "the test mailbox needs an email address, such as probe@example.com"


# The end of a setup, and a pair that runs

def settings_after(questions: Questions, node: SiteNode, recipient: str) -> WatchSettings:
    """Return the settings of a node with a file of answers applied. Raises errors.Failed."""
    current = watch_timer.read([node])
    return replace(current, **_given(questions, current, recipient))


def is_wanted(terminal: Terminal, questions: Questions, node: SiteNode,
              can_log_in: Callable[[], bool]) -> bool:
    """Return whether setup goes on to the other node of a running pair, for update() alone.

    A file of answers demands a login there only if it changes a setting.
    """
    try:
        site = model.read(node)
    except errors.Failed:
        return False
    current, has_timer = watch_timer.read([node]), watch_timer.StartTimer(node).done()
    has_both_alerts = current.has_alerts and bool(site.recipient)
    if questions.is_unattended:
        answers = _given(questions, current, site.recipient)
        is_due = bool(answers) or has_both_alerts or not has_timer
        if replace(current, **answers) != current or is_due and site.active and can_log_in():
            return True
    else:
        offers = [text for text, is_due in (
            ("start the timer that probes the mail each minute", not has_timer),
            ("send alerts by a relay or a webhook", not current.has_alerts),
            ("replace Pacemaker's alerts", has_both_alerts),
            ("use a test mailbox", not current.test_mailbox)) if is_due]
        try:
            if offers and questions.ask_once(
                    f"setup can {', and '.join(offers)}. Do that now; yes or no", NO[0],
                    neither_yes_nor_no).lower() in YES:
                return True
        except NobodyAnswers:
            terminal.line("")
    if site.recipient and not current.has_alerts:
        terminal.say(WITHOUT_RELAY)
    if not has_timer:
        terminal.say(f"The mail is not probed yet. On both nodes: systemctl enable --now {TIMER}")
    return False


def update(terminal: Terminal, questions: Questions, pair: Pair, *, dry_run: bool) -> None:
    """Give a running pair the timer, and the settings that are answered. Raises errors.Failed."""
    asked = WatchQuestions(terminal, questions, pair)
    asked.ask()
    before = [_group(watch_timer.read([node]), ALERT) for node in pair.nodes]
    settings = asked.settings
    steps = [*watch_timer.files(pair, asked.answers), *watch_timer.timers(pair)]
    # With a file of answers, setup_running.compare_answers() has done this.
    if not questions.is_unattended:
        warn(terminal, questions, pair.active, settings)
        if asked.recipient and not settings.has_alerts:
            steps.append(alerts.SetRecipient(pair.active, pair.site, asked.recipient))
    if dry_run or questions.is_unattended and not questions.agree("load", "apply the open steps"):
        runner.show(steps, terminal.line)
        return
    runner.run(steps, terminal.line)
    if settings.has_alerts and (pair.site.recipient or before != [_group(settings, ALERT)] * 2):
        test_alerts(terminal, pair)
    elif not settings.has_alerts and (asked.recipient or pair.site.recipient):
        terminal.say(WITHOUT_RELAY)


def apply_answers(terminal: Terminal, questions: Questions, pair: Pair) -> None:
    """Apply a file of answers that has changed since the move began. Raises errors.Failed."""
    if settings_after(questions, pair.active,
                      pair.site.recipient) != watch_timer.read([pair.active]):
        asked = WatchQuestions(terminal, questions, pair)
        asked.ask()
        runner.run(watch_timer.files(pair, asked.answers), terminal.line)


def test_alerts(terminal: Terminal, pair: Pair) -> None:
    """Send a test alert from each node. If both pass, remove Pacemaker's alert."""
    settings = watch_timer.read(pair.nodes)
    if not settings.has_alerts:
        terminal.say(alerts.test(pair.active, pair.site.recipient))
        if pair.site.recipient:
            terminal.say(WITHOUT_RELAY)
        return
    failures = {node.name: alerts.test_path(node) for node in pair.nodes}
    for name, failure in failures.items():
        if failure:
            terminal.warn(f"the test alert of {name} failed: {failure}")
        else:
            terminal.say(f"{name} has sent a test alert {delivery.describe(settings)}.")
    if not any(failures.values()):
        runner.run([alerts.RemoveEventAlert(pair.active)], terminal.line)
        return
    terminal.say(f"The settings are in {FILE} on both nodes. Correct them there, and call 'mailha "
                 "alert test'." + (f" Pacemaker's alerts to {pair.site.recipient} stay until "
                                   "'mailha setup' has seen that test pass."
                                   if pair.site.recipient else ""))
