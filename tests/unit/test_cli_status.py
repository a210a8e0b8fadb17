# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha status` and the timer on a fake node: output, exit codes, and alerts over days."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from types import SimpleNamespace

import pytest
from cli_machine import call, widest
from fake_machine import FakeUnit
from test_cli_check import REFUSED, answer_for_bob, fill, node, proof_result, probed  # noqa: F401

from mailha.alerts import delivery, records, states
from mailha.check import next_start
from mailha.cluster import pacemaker, probes
from mailha.cluster.cib import QUERY
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import Finding
from mailha.flow import probe
from mailha.flow.result import FILE, MESSAGE, SMTP, Outcome, PresentedCertificate, ProbeResult
from mailha.node import documents, space
from mailha.node.commands import ChildResult
from mailha.site.model.mail_service import MailService
from mailha.site.records import watch_settings
from mailha.status import parts
from mailha.status.report import StatusReport

ARRIVES = Outcome(MESSAGE, "probe@example.com", "ok", "a test message arrives")

SETTINGS = b"alert-to: admin@example.net\nalert-relay: relay.example.net\n"


class Pair:
    """A pair whose active node is alice. sent: its alerts. tests: the outcomes of each probe."""

    def __init__(self, machine, monkeypatch):
        self.machine, self.sent, self.tests, self.refusal = machine, [], [ARRIVES], ""
        self.since = machine.clock.wall() - 3600
        self.bob_has = {}
        machine.files.put(watch_settings.FILE, SETTINGS)
        self._bob = json.loads(answer_for_bob(machine, addresses=[]))
        machine.children.answer(("/usr/sbin/attrd_updater", "--name", records.ATTRIBUTE_NAME))
        monkeypatch.setattr(probe, "run", lambda *_, **__: probed(machine, *self.tests))
        monkeypatch.setattr(delivery, "send", self._send)
        self.show()
        assert call(machine, "watch").code == 0

    def _send(self, machine, settings, alert):
        if self.refusal:
            raise errors.Failed(self.refusal)
        self.sent.append(alert)
        return []

    def show(self, bob='online="true"', active="alice", fenced=None, quorum="true", degraded=False):
        """Set the output of crm_mon. degraded: True, or the reason."""
        places = "".join(f'<resource id="{name}"><node name="{active}"/></resource>'
                         for name in ("guard", "lib", "imapd", "ip") if active)
        fencing = "" if fenced is None else '<fence_event target="bob" action="reboot" ' \
            f'status="success" completed="{time.strftime("%F %TZ", time.gmtime(fenced))}"/>'
        reason = "the disk is full" if degraded is True else degraded
        failure = '<failures><failure op_key="imapd_monitor_120000" node="alice" exitcode="190" ' \
            f'exitreason="{reason}"/></failures>' if degraded else ""
        self.machine.children.answer(pacemaker.MONITOR, stdout=f"""<r>
<summary><current_dc with_quorum="{quorum}"/></summary>
<nodes><node name="alice" online="true"/><node name="bob" {bob}/></nodes>
<resources>{places}</resources>{failure}<fence_history>{fencing}</fence_history>
<node_history><node name="{active}"><resource_history id="lib"><operation_history task="start"
 rc="0" last-rc-change="{time.ctime(self.since)}"/></resource_history></node></node_history>
</r>""".encode())

    def minutes(self, count):
        """Run the timer once a minute; return the subjects of the new alerts."""
        before = len(self.sent)
        for _ in range(count):
            self.machine.clock.sleep(60)
            self.machine.children.answer(["ssh"], stdout=json.dumps(
                {**self._bob, "time": self.machine.clock.wall(), **self.bob_has}).encode())
            assert call(self.machine, "watch").code == 0
        return [alert.subject for alert in self.sent[before:]]

    def status(self, *options):
        return call(self.machine, "status", *options)


@pytest.fixture
def pair(node, monkeypatch):  # noqa: F811
    return Pair(node, monkeypatch)


ALL_CLEAR = "all clear: mail flows on alice, and bob can take over"
OFF = "bob is off: no failover is possible"


def test_a_healthy_pair_fits_on_one_screen_and_sends_nothing(pair):
    result = call(pair.machine)
    assert (result.code, result.err) == (0, "") and result.out == pair.status().out
    assert result.out.startswith("Mail flows, and bob can take over.\n")
    assert widest(result.out) < 80 and result.out.count("\n") < 24 and not pair.minutes(12)


def test_mail_flow_is_not_claimed_without_a_test_mailbox(pair):
    pair.tests = [Outcome(SMTP, "192.0.2.50:25", "ok", "accepts mail")]
    pair.minutes(1)
    result = pair.status()
    assert result.out.startswith("Mail is accepted, and") and "not probed: filtering" in result.out
    assert result.code == 0 and "\n-    Flow " in result.out


def test_only_what_was_seen_is_marked_ok(pair):
    result = pair.status()
    marks = {line[5:18].strip(): line[:4].strip() for line in result.out.splitlines()[2:]}
    assert result.code == 0
    assert [title for title, mark in marks.items() if mark == "ok"] == [
        "Mail", "Flow", "Takeover", "Disk", "Fencing", "Alerts"]
    assert [title for title, mark in marks.items() if mark == "-"] == [
        "Second copy", "Certificate", "Last served", "Last failover", "Last drill", "Last backup"]
    backup = json.loads(pair.status("--json").out)["last_backup"]
    assert (backup["state"], backup["is_neutral"]) == ("ok", True)


def test_mail_line_is_not_ok_while_the_mail_server_is_degraded(pair):
    pair.show(degraded=True)
    assert "WARN Mail " in pair.status().out


def test_refusal_that_the_monitor_and_check_both_see_is_one_finding(pair, monkeypatch):
    def remedies(command):
        findings = json.loads(call(pair.machine, command, "--json").out)["findings"]
        return [finding["remedy"] for finding in findings if finding["check"] == "cannot-start"]

    pair.show(degraded="the next start will be refused: no such path")
    assert len(remedies("status")) == 1
    problem = next_start.StartProblem("Cyrus", "no such path", "correct imapd.conf", True, "imapd")
    monkeypatch.setattr(next_start, "collect", lambda *_: [problem])
    pair.minutes(11)
    assert remedies("status") == remedies("check") == ["correct imapd.conf"]


WITHOUT = "running without nginx: host not found in upstream"


@pytest.mark.parametrize("earlier", [
    [ARRIVES], [REFUSED], [Outcome("filter", "a:1", "warning", "mail bypasses a filter")]])
def test_service_that_the_last_node_lacks_gets_an_alert_with_its_reason(pair, earlier):
    off = 'online="false"'
    pair.tests = earlier
    pair.show(bob=off, fenced=pair.machine.clock.wall())
    assert pair.minutes(3)
    pair.show(bob=off, degraded=WITHOUT)
    assert pair.minutes(10) == [f"'imapd' on alice is degraded: {WITHOUT}"]
    pair.tests = [ARRIVES]
    pair.show(bob=off)
    assert pair.minutes(8)[-1].startswith("resolved:") and WITHOUT in pair.sent[-1].body


def test_certificate_that_was_not_reloaded_shows_in_status_metric_and_check(pair):
    now = pair.machine.clock.wall()
    expiry = int(now) - 60
    documents.write(pair.machine, FILE, ProbeResult(now, [ARRIVES], certificates=[
        PresentedCertificate("192.0.2.50:25", now + 80 * 86400),
        PresentedCertificate("192.0.2.50:993", expiry, "dovecot.service")]))
    for result in pair.status(), call(pair.machine, "check"):
        assert result.code == 1 and "systemctl reload dovecot" in result.out
        assert "192.0.2.50:993 expired" in " ".join(result.out.split())
    assert "CRIT Certificate" in pair.status().out
    assert f"certificate_expiry_timestamp_seconds {expiry}\n" in pair.status("--prometheus").out


def test_json_keys_are_stable(pair):
    document = json.loads(pair.status("--json").out)
    assert set(document) >= {
        "format", "node", "time", "state", "summary", "is_mail_down", "mail", "flow", "takeover",
        "nodes", "disk", "copy", "fencing", "certificate", "alerts", "last_failover", "last_drill",
        "hardware", "findings", "unknown"}
    assert (document["mail"]["node"], document["mail"]["since"]) == ("alice", int(pair.since))
    assert [(part["name"], part["role"]) for part in document["nodes"]] == [
        ("alice", "active"), ("bob", "standby")]
    assert document["disk"]["file_systems"][0]["percent"] == 20


def test_incomplete_comparison_is_not_called_a_missing_one(pair):
    pair.bob_has = {"unknown": ["the version cannot be read"]}
    pair.minutes(12)
    takeover = json.loads(pair.status("--json").out)["takeover"]
    assert takeover["state"] == "unknown" and "the version cannot be read" in takeover["text"]


def test_an_old_probe_is_unknown(pair):
    pair.machine.clock.sleep(200)
    result = pair.status()
    assert result.code != 0 and "Mail flows" not in result.out and "no recent probe" in result.out


def test_probe_from_before_the_last_start_is_ignored(pair):
    pair.since = pair.machine.clock.wall() + 5
    pair.machine.clock.sleep(10)
    pair.show()
    assert pair.status().code == 3


def test_the_standby_shows_the_report_of_the_active_node(pair):
    active = pair.status("--json").out
    pair.machine.children.answer(pacemaker.OWN_NAME, stdout=b"bob\n")
    pair.machine.children.answer(["ssh"], stdout=active.replace(
        '"format": 1', '"format": 1, "of_a_later_release": []').encode())
    assert pair.status("--json").out == active
    pair.machine.children.answer(["ssh"], code=255)
    result = pair.status()
    assert result.code == 3 and "the result is available only on alice" in result.out


def test_node_without_pacemaker_shows_the_remedy(pair):
    pair.machine.children.answer(QUERY, code=102)
    pair.machine.systemd.add("pacemaker.service", FakeUnit())
    result = pair.status()
    assert result.code == 1 and "systemctl start corosync pacemaker" in result.out
    assert not pair.minutes(15) and pair.minutes(2) == ["Pacemaker is not running on " + json.loads(
        pair.status("--json").out)["node"]]


def test_text_from_a_server_cannot_control_the_terminal(pair):
    pair.tests = [Outcome(SMTP, "x", "critical", "answers '451 \x1b[2J'", "see \x1b[2J")]
    pair.minutes(2)
    assert "\x1b" not in pair.status("--all").out


def test_refused_mail_sends_alert_daily_reminder_and_all_clear(pair):
    pair.tests = [REFUSED]
    assert not pair.minutes(1) and pair.status().code == 3
    [subject] = pair.minutes(1)
    assert subject.startswith("mail is refused") and "451 4.7.1" in subject
    assert pair.status().code == 4 and "on alice: see the log" in pair.sent[0].body
    assert not pair.minutes(5)
    pair.machine.clock.wall_offset += 86400
    assert pair.minutes(5) == [f"reminder: {subject}"]
    pair.tests = [ARRIVES]
    assert pair.minutes(5) == [ALL_CLEAR] and pair.sent[-1].state == "ok"


def test_single_failures_send_nothing(pair):
    for _ in range(3):
        pair.tests = [REFUSED]
        pair.minutes(1)
        pair.tests = [ARRIVES]
        pair.minutes(1)
    assert not pair.sent


def test_clean_shutdown_is_reported_after_15_minutes(pair):
    pair.show(bob='online="false"')
    pair.machine.children.answer(["/usr/sbin/corosync-cfgtool"],
                                 stdout=b"LINK ID 0 udp\n nodeid: 2: disconnected\n")
    assert not pair.minutes(14) and "cable" not in pair.status().out
    pair.machine.children.answer(["/usr/sbin/corosync-cfgtool"], stdout=b"LINK ID 0 udp\n")
    result = pair.status()
    assert result.code == 1 and result.out.startswith(OFF) and "on bob: power it on" in result.out
    assert pair.minutes(5) == [OFF]
    pair.show()
    assert pair.minutes(3) == [ALL_CLEAR]


def test_mail_that_waits_on_the_standby_is_a_note_and_then_a_warning(pair):
    waiting = {"unit": "mailha-postfix", "age": 120, "reason": "451 4.7.1 later"}
    pair.bob_has = {"waiting": waiting}
    assert not pair.minutes(12) and "[standby-mail]" in call(pair.machine, "check").out
    waiting["age"] = 1000
    [subject] = pair.minutes(12)
    assert "waiting on bob" in subject and "451" in subject
    assert "bob can take over" in pair.status().out


def test_a_forgotten_standby_mode_is_reported(pair):
    pair.show(bob='online="true" standby="true"')
    assert pair.minutes(17) == ["bob is in standby: no failover is possible"]


def test_power_cut_is_reported_without_a_grace_period(pair):
    cut = pair.machine.clock.wall()
    pair.show(bob='online="false"', fenced=cut)
    assert pair.minutes(2) == [OFF]
    pair.show(fenced=cut)
    assert pair.minutes(5) == [ALL_CLEAR]


def test_fenced_node_is_reported_even_if_back_at_once(pair):
    pair.show(fenced=pair.machine.clock.wall())
    [subject] = pair.minutes(5)
    assert subject.startswith("bob was fenced at ")


@pytest.mark.parametrize("free, takeover", [(30 << 20, "ok"), (0, "critical")])
def test_full_mail_disk_puts_the_takeover_in_doubt(pair, monkeypatch, free, takeover):
    fill(monkeypatch, free)
    pair.minutes(1)
    assert json.loads(pair.status("--json").out)["takeover"]["state"] == takeover


def test_known_warning_hides_neither_a_new_problem_nor_its_end(pair, monkeypatch):
    fill(monkeypatch, 30 << 20)
    assert "94 % full" in pair.minutes(3)[0]
    pair.show(bob='online="false" unclean="true"')
    assert pair.minutes(3) == [OFF]
    pair.show()
    [subject] = pair.minutes(3)
    assert subject.startswith(f"resolved: {OFF}; still open: the mail disk")


@pytest.mark.parametrize("minutes, alerts", [(1, []), (15, [OFF])])
def test_problem_named_as_still_open_gets_an_all_clear(pair, monkeypatch, minutes, alerts):
    fill(monkeypatch, 30 << 20)
    pair.minutes(3)
    pair.show(bob='online="false"')     # a clean shutdown, which has a grace period
    fill(monkeypatch, 400 << 20)
    [subject] = pair.minutes(3)
    assert subject.endswith(f"still open: {OFF}")
    assert pair.minutes(minutes) == alerts
    pair.show()
    assert pair.minutes(3) == [ALL_CLEAR]


def test_late_monitor_recovery_causes_no_third_alert(pair, monkeypatch):
    fill(monkeypatch, 0)
    pair.tests = [REFUSED]
    pair.minutes(2)
    pair.show(degraded=True)
    pair.minutes(2)
    fill(monkeypatch, 400 << 20)
    pair.tests = [ARRIVES]
    pair.minutes(3)
    pair.show()
    assert pair.minutes(3) == [ALL_CLEAR] and len(pair.sent) == 2


def test_slow_restart_after_a_failure_is_an_outage(pair):
    pair.show(degraded=True)
    pair.minutes(1)
    pair.machine.children.answer(pacemaker.MONITOR, stdout=f"""<r><nodes>
<node name="alice" online="true"/><node name="bob" online="true"/></nodes><resources>
<resource id="imapd" role="Starting"><node name="alice"/></resource></resources><failures>
<failure op_key="imapd_monitor_30000" node="alice" exitcode="1" exitreason="no database"
 last-rc-change="{time.ctime(pair.machine.clock.wall())}"/></failures></r>""".encode())
    [subject] = pair.minutes(1)
    assert subject.startswith("mail is down") and "no database" in subject
    assert pair.status().code == 4 and not pair.minutes(3)


def test_disk_that_stays_near_90_percent_sends_one_alert(pair, monkeypatch):
    for free in (49, 56, 49, 56):
        fill(monkeypatch, free << 20)
        pair.minutes(3)
    assert len(pair.sent) == 1
    fill(monkeypatch, 100 << 20)
    assert pair.minutes(3) == [ALL_CLEAR]


def test_node_difference_stays_in_the_status_until_repaired(pair):
    pair.bob_has = {"versions": {"Cyrus": "3.8"}}
    [subject] = pair.minutes(12)
    result = pair.status()
    assert "Cyrus is" in subject and result.code == 1 and "in doubt: Cyrus is" in result.out
    pair.bob_has = {}
    assert pair.minutes(2) == [ALL_CLEAR]


def test_finding_about_the_standby_survives_its_reboot(pair):
    pair.bob_has = {"versions": {"Cyrus": "3.8"}}
    pair.minutes(12)
    pair.show(bob='online="false"')
    assert not pair.minutes(5)
    pair.show()
    assert not pair.minutes(5)


def test_an_ignored_finding_sends_nothing(pair):
    pair.machine.files.put(watch_settings.FILE, SETTINGS
                           + b"ignore: version-differs, watch-differs\n")
    pair.bob_has = {"versions": {"Cyrus": "3.8"}}
    assert not pair.minutes(13) and pair.status().code == 0


def test_alerts_are_queued_in_order_while_the_relay_is_down(pair):
    pair.refusal, pair.tests = "the relay does not answer", [REFUSED]
    pair.minutes(3)
    pair.tests = [ARRIVES]
    pair.minutes(3)
    result = pair.status()
    assert result.code == 1 and "the relay does not answer" in result.out
    pair.refusal = ""
    first, second = pair.minutes(2)
    assert first.startswith("mail is refused") and second == ALL_CLEAR and not pair.status().code


def test_the_standby_sends_nothing_while_it_sees_the_active_node(pair):
    pair.machine.children.answer(pacemaker.OWN_NAME, stdout=b"bob\n")
    pair.show(bob='online="true" standby="true"')
    assert not pair.minutes(18)


@pytest.mark.parametrize("name, count", [("alice", 1), ("bob", 0)])
def test_only_one_node_reports_mail_that_runs_nowhere(pair, name, count):
    pair.machine.children.answer(pacemaker.OWN_NAME, stdout=name.encode())
    pair.show(active="")
    assert len(pair.minutes(3)) == count and pair.status().code == 4


def test_node_that_booted_alone_sends_an_alert(pair):
    pair.show(bob='online="false"', active="", quorum="false")
    assert pair.minutes(3) == ["mail is down: alice started alone and is waiting for bob"]
    assert "mailha takeover" in pair.status().out


@pytest.mark.parametrize("state", [{"active": "bob"}, {"active": "", "quorum": "false"}])
def test_pair_that_waits_for_takeover_alerts_at_the_next_run(pair, state):
    pair.show(bob='online="false" unclean="true"', **state)
    [subject] = pair.minutes(1)
    assert subject.startswith("mail is down") and "mailha takeover" in pair.sent[0].body
    assert not pair.minutes(3)


def test_run_during_a_fencing_does_not_call_for_takeover(pair):
    pair.show(bob='online="false" unclean="true"', active="bob")
    pair.machine.clock.after(60 + 20, lambda: pair.show(bob='online="false"'))
    assert not pair.minutes(1)


def test_warning_about_the_mail_does_not_turn_a_fencing_into_an_outage(pair):
    pair.show(degraded=True)
    assert len(pair.minutes(3)) == 1 and pair.sent[0].state == "warning"
    pair.show(bob='online="false" unclean="true"', active="bob")
    pair.machine.clock.after(60 + 20, lambda: pair.show(bob='online="false"'))
    assert not pair.minutes(1)


@pytest.mark.parametrize("reported", [states.MENTIONED, states.WARN])
def test_outage_without_an_alert_holds_back_no_other_alert(reported):
    ledger = states.Ledger(reported={catalog.MAIL: states.Reported(reported, "mail is slow")})
    stopped = states.Problem(catalog.MAIL, states.DANGER, "stopped", grace=900, is_outage=True)
    disk = states.Problem("disk", states.WARN, "the disk is nearly full", is_confirmed=True)
    observation = states.RunObservation([stopped, disk], False, "")
    assert states.decide(ledger, [], observation, 0, 0).subject == disk.headline


def test_joining_standby_does_not_report_an_outage(pair):
    pair.machine.children.answer(pacemaker.OWN_NAME, stdout=b"bob\n")
    pair.machine.children.answer(pacemaker.MONITOR, stdout=b"""<r><summary>
<current_dc present="false"/></summary><nodes><node name="alice" online="false" unclean="true"/>
<node name="bob" online="false" unclean="true"/></nodes></r>""")
    assert not pair.minutes(3) and pair.status().out.startswith("bob has not joined the cluster")


def test_reboot_repeats_no_alert_and_keeps_the_all_clear(pair):
    pair.tests = [REFUSED]
    pair.minutes(2)
    pair.machine.files.remove(records.FILE)
    assert not pair.minutes(3)
    pair.tests = [ARRIVES]
    assert pair.minutes(3) == [ALL_CLEAR]


def test_a_misspelt_setting_is_reported_and_stops_no_alert(pair):
    pair.machine.files.put(watch_settings.FILE, SETTINGS + b"test-mailbx: a@example.com\n")
    [subject] = pair.minutes(3)
    assert "'test-mailbx'" in subject and "did you mean 'test-mailbox'?" in pair.status().out


def test_line_without_a_colon_does_not_disable_alerts(pair):
    pair.machine.files.put(watch_settings.FILE, b"ignore never-fired\n" + SETTINGS)
    [subject] = pair.minutes(3)
    assert subject == f"line 1 of {watch_settings.FILE} is not 'name: value', and is ignored"
    pair.machine.files.put(watch_settings.FILE, SETTINGS)
    assert pair.status().code == 0


def test_a_relay_on_the_floating_address_is_reported(pair):
    pair.machine.sockets.addresses.add("192.0.2.50")
    pair.machine.files.put(watch_settings.FILE, SETTINGS + b"alert-relay: 192.0.2.50\n")
    assert "alert-relay points to this cluster" in pair.status().out


def test_shared_remedy_is_shown_once(pair):
    pair.tests = [REFUSED, Outcome("filter", "a:1", "critical", "a filter is dead", REFUSED.remedy)]
    pair.minutes(2)
    text = pair.status().out
    assert text.count(REFUSED.remedy) == 1 and "a filter is dead" in text


def test_the_timer_writes_the_metrics(pair):
    pair.machine.files.make_directory("/metrics")
    pair.machine.files.put(watch_settings.FILE, SETTINGS
                           + b"prometheus-file: /metrics/mailha.prom\n")
    pair.minutes(1)
    assert b"\nmailha_mail_down 0" in pair.machine.files.read("/metrics/mailha.prom")
    assert "\nmailha_mail_down 0" in pair.status("--prometheus").out


def clean_up(machine, probes_take):
    """Show the mail server as stopped, until its probe on alice has finished."""
    running = pacemaker.run_tool(machine, pacemaker.MONITOR, 1)
    stopped = running.replace(b'"imapd"><node name="alice"/>', b'"imapd">')
    end = machine.clock.monotonic() + probes_take

    def answer(command, before, after):
        machine.children.answer(command, function=lambda ran: ChildResult(
            0, before if machine.clock.monotonic() < end else after, b""))

    history = b"""<status><node_state uname="alice"><lrm_resource id="imapd">
<lrm_rsc_op op-status="%d"/></lrm_resource></node_state></status>"""
    answer(pacemaker.MONITOR, stopped, running)
    answer(probes.HISTORY, history % -1, history % 0)


@pytest.mark.parametrize("command", ["status", "check"])
def test_mail_is_not_reported_as_down_just_after_a_cleanup(pair, command):
    clean_up(pair.machine, probes_take=5)
    result = call(pair.machine, command)
    assert result.code == 0, result.out


def test_status_does_not_wait_for_a_probe_that_never_ends(pair):
    clean_up(pair.machine, probes_take=3600)
    assert "'imapd' is not running" in pair.status().out


@pytest.mark.parametrize("command", ["status", "check"])
def test_crashed_corosync_is_named_with_its_remedy(pair, command):
    pair.machine.children.answer(QUERY, code=102)
    pair.machine.systemd.add("pacemaker.service", FakeUnit(active="active"))
    pair.machine.systemd.add("corosync.service", FakeUnit(active="failed"))
    result = call(pair.machine, command)
    assert result.code != 0 and "Corosync has failed on" in result.out
    assert "systemctl start corosync" in " ".join(result.out.split())


def test_restart_of_config_sync_does_not_hide_the_running_mail_server():
    sync = SimpleNamespace(identifier="config", agent="ocf:mailha:config-sync")
    status = SimpleNamespace(places={"imapd": {"bob"}}, online=["bob"], started={},
                             changing={"config"})
    service = MailService("imapd", "Cyrus", [sync], "", [], has_mta=False)
    line = parts.mail(SimpleNamespace(status=status), service, [], 0.0)
    assert line.text == "Cyrus is running on bob"


@pytest.mark.parametrize("command,is_loaded", [("status", False), ("update", True)])
def test_status_is_not_slowed_by_loading_the_probe(command, is_loaded):
    script = (f"import sys; sys.path[:0] = {sys.path!r}; from mailha.cli import main; "
              "main.parser(sys.argv[1:]); print(*sys.modules)")
    loaded = subprocess.check_output([sys.executable, "-c", script, command], text=True)
    assert ("mailha.flow.probe" in loaded.split()) == is_loaded


def test_standby_that_would_send_no_alert_is_not_green(pair):
    pair.bob_has = {"has_timer": False}
    assert len(pair.minutes(20)) == 1
    result = pair.status()
    assert result.code == 1 and "on bob: systemctl enable --now mailha-watch.timer" in result.out
    assert "bob can take over" in result.out
    pair.bob_has = {"has_timer": True}
    assert pair.minutes(20) == [ALL_CLEAR]


def test_missing_user_is_not_to_be_renumbered(pair):
    pair.bob_has = {"users": {**pair._bob["users"], "vmail": "5000:5000"}}
    pair.minutes(11)
    out = pair.status().out
    assert out.startswith("alice lacks the user vmail, which has uid:gid 5000:5000 on bob.")
    assert "usermod" not in out


def test_summary_does_not_capitalise_the_name_of_a_unit():
    report = StatusReport("alice", 0, findings=[
        Finding(catalog.UNGUARDED, "warning", "dovecot.service can be started", "", "")])
    parts.conclude(report)
    assert report.summary == "dovecot.service can be started."


def test_full_system_disk_is_named_at_once_in_the_disk_line(pair, monkeypatch):
    measure = space.measure
    monkeypatch.setattr(space, "measure", lambda machine, paths, timeout: [
        space.Space("/var/log", 1 << 30, 0, 100, 50, 100)]
        if "/var/log" in paths else measure(machine, paths, timeout))
    for minutes in (0, 12):
        pair.minutes(minutes)
        report = json.loads(pair.status("--json").out)
        assert report["disk"]["state"] == "warning"
        assert "on alice, /var/log is 100 % full" in report["disk"]["text"]
        assert [finding["check"] for finding in report["findings"]].count("own-disk-space") == 1
