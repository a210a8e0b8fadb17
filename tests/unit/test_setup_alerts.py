# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` configures the timer, alerts and a test mailbox for a pair."""

from __future__ import annotations

import io
from dataclasses import replace

import pytest
from fake_machine import FakeMachine, ip_listing
from scripted_node import ScriptedNode

import sample_sites
from mailha.common import errors
from mailha.console import questions
from mailha.console.terminal import Terminal
from mailha.node import commands
from mailha.node.machine import Machine
from mailha.pair.node import Node
from mailha.site.model import model
from mailha.site.model.model import Pair
from mailha.site.records.watch_settings import FILE, WatchSettings
from mailha.steps import cluster, watch_timer
from mailha.tasks.setup import alert_questions
from mailha.tasks.setup.steps import alerts

SITE = sample_sites.site()
ADMIN, PROBE, URL = "admin@example.com", "probe@town.example", "https://chat.example/s3cret"
RELAY = f"alert-to: {ADMIN}\nalert-relay: smtp.example.net\n"
LOGIN = "alert-user: town\nalert-password: s3cret\n"
MAILBOX = f"test-mailbox: {PROBE}\ntest-password: s3cret\n"
WITH_RELAY = WatchSettings(alert_to=ADMIN, alert_relay="smtp.example.net")
WITH_LOGIN = replace(WITH_RELAY, alert_user="town", alert_password="s3cret")
WITH_MAILBOX = WatchSettings(test_mailbox=PROBE, test_password="s3cret")


class AlertNode(ScriptedNode):
    """A node that stores its settings, and whose IMAP server accepts one password."""

    def __init__(self, name, address):
        super().__init__(name, {"mydestination": "town.example",
                                "is-active": OSError(), "ip -json": ip_listing(f"{address}/24")})
        self.logins = []

    @property
    def settings(self):
        return watch_timer.read([self])

    def write(self, path, text, mode=0o644):
        assert (path, mode) == (FILE, 0o600)
        self.outputs[f"cat {FILE}"] = text

    def call(self, function, *, user, password, address):
        self.logins.append((user, password))
        return "" if password == "s3cret" else "the login failed"


class Running:
    """A running pair. recipient: the recipient of Pacemaker's alert."""

    def __init__(self, monkeypatch):
        self._monkeypatch = monkeypatch
        self.machine, self.recipient = FakeMachine(), ""
        self.active, self.standby = AlertNode("bob", "192.0.2.12"), AlertNode("alice", "192.0.2.11")
        self.nodes = self.active, self.standby
        monkeypatch.setattr(model, "read", lambda node: replace(SITE, recipient=self.recipient))
        monkeypatch.setattr(cluster, "has_element", lambda node, name: bool(self.recipient))

    def put_settings(self, settings):
        for node in self.nodes:
            node.write(FILE, settings.to_text(), 0o600)

    def _call(self, function, answers, *arguments, **options):
        """answers: the text of a file, or the lines that are typed."""
        is_file = isinstance(answers, str)
        typed = io.StringIO("" if is_file else "".join(f"{line}\n" for line in answers))
        self._monkeypatch.setattr("sys.stdin", typed)
        self._monkeypatch.setattr("getpass.getpass", lambda prompt: typed.readline()[:-1])
        stream = io.StringIO()
        result = function(Terminal(stream, stream), questions.Questions(
            self.machine, questions.parse(answers) if is_file else None), *arguments, **options)
        assert not typed.read(), "a question was not asked"
        self.output = " ".join(stream.getvalue().split())
        return result

    def set_up(self, answers, dry_run=False):
        self._call(alert_questions.update, answers, Pair(model.read(None), *self.nodes),
                   dry_run=dry_run)
        return self.output

    def needs_update(self, answers, can_log_in=False):
        return self._call(alert_questions.needs_update, answers, self.active, lambda: can_log_in)

    def ran(self, words):
        return [words in node.log for node in self.nodes]


@pytest.fixture
def pair(monkeypatch):
    return Running(monkeypatch)


@pytest.mark.parametrize("answers", [["", ""], "other: alice"])
def test_defaults_start_the_timer_and_write_no_settings(pair, answers):
    pair.set_up(answers)
    assert pair.ran("enable --quiet --now mailha-watch.timer") == [True, True]
    assert not any(f"cat {FILE}" in node.outputs for node in pair.nodes)


@pytest.mark.parametrize("answers, settings", [
    ([ADMIN, "smtp.example.net", "town", "s3cret", "", ""], WITH_LOGIN),
    (RELAY + LOGIN, WITH_LOGIN),
    ([URL, ""], WatchSettings(alert_webhook=URL)),
    (f"alert-to: {URL}", WatchSettings(alert_webhook=URL)),
    (f"{RELAY}alert-webhook: {URL}", replace(WITH_RELAY, alert_webhook=URL)),
    (["", PROBE, "", "s3cret"], WITH_MAILBOX),
    (f"{MAILBOX}test-user: probe", replace(WITH_MAILBOX, test_user="probe"))])
def test_both_nodes_get_the_answers_and_no_secret_leaks(pair, capsys, answers, settings):
    output = pair.set_up(answers)
    assert [node.settings for node in pair.nodes] == [settings] * 2
    assert pair.ran("mailha alert test --here") == [settings.has_alerts] * 2
    assert "s3cret" not in output + capsys.readouterr().out + questions._read_remembered(
        pair.machine)
    assert pair.ran("s3cret") == [False, False]


def test_alias_of_root_on_another_server_is_proposed(pair):
    pair.active.outputs["cat /etc/aliases"] = f"# root: a@b.example\nroot: anna, {PROBE},{ADMIN}\n"
    pair.set_up(["", "smtp.example.net", "", "", ""])
    assert pair.standby.settings == WITH_RELAY


def test_second_run_does_not_ask_for_stored_settings(pair):
    """The fencing test reboots this machine, and setup does not remember passwords."""
    pair.set_up(RELAY + LOGIN + MAILBOX)
    assert f"The test mailbox is {PROBE}" in pair.set_up([])
    pair.set_up(RELAY + LOGIN + MAILBOX)
    assert len(pair.active.logins) == pair.active.log.count("alert test") == 1


def test_a_refused_password_is_tried_once_and_asked_again(pair):
    output = pair.set_up(["", PROBE, "", "wrong", PROBE, "probe", "s3cret"])
    assert "the login failed" in output
    assert pair.active.logins == [(PROBE, "wrong"), ("probe", "s3cret")]


def test_default_skips_the_test_mailbox_after_a_refused_password(pair):
    pair.set_up(["", PROBE, "", "wrong", ""])
    assert pair.active.settings == WatchSettings()


def test_password_with_a_trailing_space_is_asked_again(pair):
    assert "begins or ends with a space" in pair.set_up(["", PROBE, "", "s3cret ", ""])


@pytest.mark.parametrize("relayhost, proposed", [
    ("[smtp.example.net]:submission", "smtp.example.net:587"), ("[192.0.2.25]", "192.0.2.25:25"),
    ("[2001:db8::25]:2525, [b.example]", "[2001:db8::25]:2525"), ("[127.0.0.1]:10026", "none"),
    ("", "none")])
def test_external_relayhost_is_proposed(pair, capsys, relayhost, proposed):
    pair.active.outputs["relayhost"] = relayhost
    pair.set_up([ADMIN, "smtp.example.org", "", "", ""])
    assert f"'none' [{proposed}]:" in " ".join(capsys.readouterr().out.split())


@pytest.mark.parametrize("answers, error", [
    *((f"alert-to: {ADMIN}\nalert-relay: {relay}", "is part of this cluster") for relay in (
        "alice", "192.0.2.11:587", SITE.ip, "localhost", "[::1]:25", "mx.town.example")),
    ("alert-relay: smtp.example.net", "'alert-relay' needs 'alert-to'"),
    (f"alert-to: {ADMIN}\n{LOGIN}", "'alert-user' needs 'alert-relay'"),
    (f"{RELAY}alert-user: town", "'alert-user' needs 'alert-password'"),
    ("alert-from: a@example.com", "'alert-from' needs 'alert-relay'"),
    ("test-password: s3cret", "'test-password' needs 'test-mailbox'"),
    (f"test-mailbox: {PROBE}", "needs 'test-password'"),
    (f"test-mailbox: {PROBE}\ntest-password: wrong", "the login failed"),
    ("test-mailbox: probe\ntest-password: s3cret", "needs an email address"),
    ("alert-webhook: http://chat.example/s3cret", "not an https URL"),
    (f"alert-to: {URL}\nalert-webhook: {URL}2", "different URLs"),
    ("alert-to: admin", "not an email address")])
def test_a_wrong_answer_is_refused_before_any_change(pair, answers, error):
    pair.active.outputs["ahosts -- mx.town.example"] = f"{SITE.ip} STREAM mx.town.example"
    with pytest.raises(errors.Failed, match=error) as raised:
        pair.set_up(answers)
    assert "s3cret" not in str(raised.value)
    assert pair.standby.settings == WatchSettings() and pair.ran("enable") == [False, False]


def test_settings_without_an_answer_are_kept(pair):
    pair.put_settings(replace(WITH_MAILBOX, ignore="boot-delay"))
    pair.standby.outputs[f"cat {FILE}"] += "prometheus-file: /run/a.prom\n"
    pair.set_up(RELAY)
    assert pair.active.settings == replace(WITH_RELAY, ignore="boot-delay", test_mailbox=PROBE,
                                           test_password="s3cret")
    assert pair.standby.settings == replace(pair.active.settings, prometheus_file="/run/a.prom")


def test_settings_file_with_an_error_is_not_rewritten(pair):
    pair.active.outputs[f"cat {FILE}"] = "ignor: boot-delay\n"
    with pytest.raises(errors.Failed, match="on bob: .* unknown setting 'ignor'"):
        pair.set_up(RELAY)
    assert pair.standby.settings == WatchSettings()


def test_a_new_node_gets_the_settings_of_the_other_one(pair):
    pair.active.write(FILE, WITH_LOGIN.to_text(), 0o600)
    pair.set_up("")
    assert pair.standby.settings == WITH_LOGIN


@pytest.mark.parametrize("answers, settings", [
    ("alert-relay: smtp.example.org", replace(WITH_RELAY, alert_relay="smtp.example.org")),
    ("alert-password: new", replace(WITH_LOGIN, alert_password="new")),
    ("alert-to: new@example.com", replace(WITH_LOGIN, alert_to="new@example.com")),
    ("alert-relay: none", WatchSettings())])
def test_answer_changes_a_setting_and_new_relay_gets_no_password(pair, answers, settings):
    pair.put_settings(WITH_LOGIN)
    assert pair.needs_update(answers)
    pair.set_up(answers)
    assert [node.settings for node in pair.nodes] == [settings] * 2


@pytest.mark.parametrize("more, dry_run", [("", True), ("load: no", False)])
def test_a_dry_run_shows_the_steps_and_changes_nothing(pair, more, dry_run):
    assert "[open] alice: write the settings" in pair.set_up(RELAY + more, dry_run)
    assert pair.standby.settings == WatchSettings()
    assert pair.ran("enable") == pair.ran("alert test") == [False, False]


def test_pacemaker_alert_stays_until_both_nodes_pass_the_test(pair):
    pair.recipient = ADMIN
    pair.standby.outputs["alert test"] = errors.Failed(
        "alice: FAILED: the relay did not answer; check the firewall")
    output = pair.set_up(RELAY)
    assert "warning: the test alert from alice failed: the relay did not answer; check the" \
        in output
    assert "bob has sent a test alert" in output and pair.ran("--delete") == [False, False]
    del pair.standby.outputs["alert test"]
    pair.set_up(RELAY)
    assert '--delete --xml-text <alert id="mailha_alert" />' in pair.active.log


def test_old_answers_need_no_login_and_missing_settings_are_shown(pair):
    pair.recipient = ADMIN
    assert not pair.needs_update(f"alert-to: {ADMIN}")
    assert "Without 'alert-relay'" in pair.output \
        and "enable --now mailha-watch.timer" in pair.output
    assert pair.needs_update(f"alert-to: {ADMIN}", can_log_in=True) and pair.needs_update(MAILBOX)


def test_running_pair_is_offered_missing_settings(pair):
    assert pair.needs_update([""]) and not pair.needs_update(["no"]) and not pair.needs_update([])
    pair.put_settings(replace(WITH_RELAY, test_mailbox=PROBE))
    pair.active.outputs["is-active"] = ""
    assert not pair.needs_update([]) and not pair.output


def test_a_recipient_on_this_server_is_a_warning(pair):
    assert "anna@town.example is on this mail server" in pair.set_up(
        ["anna@town.example", "smtp.example.net", "", "", ""])


@pytest.mark.parametrize("domain, is_local", [
    ("Town.example", True), ("listed.example", True), ("table.example", True), ("example", False)])
def test_local_domains_come_from_names_files_and_tables(tmp_path, monkeypatch, domain, is_local):
    (tmp_path / "domains").write_text("listed.example\n")
    for name, script in (("postconf", f"echo localhost, town.example {tmp_path}/domains hash:/a"),
                         ("postmap", '[ "$2" = table.example ]')):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o700)
    monkeypatch.setattr(commands, "ENVIRONMENT", {"PATH": f"{tmp_path}:/usr/bin:/bin"})
    assert alerts.is_local_domain(Node(Machine(), "bob"), domain) == is_local
