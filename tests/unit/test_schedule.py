# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha schedule` and the timer over days, on a fake node. A journey runs the switchover."""

from __future__ import annotations

import contextlib
import json
import time
from datetime import datetime
from xml.etree import ElementTree

import pytest
from cli_machine import call
from configurations import FENCER_TOOL
from fake_programs import Program
from test_cli_check import REFUSED, node, proof_result  # noqa: F401
from test_cli_status import ARRIVES, SETTINGS, Pair

from mailha.cluster import pacemaker
from mailha.cluster.cib import QUERY
from mailha.common import errors
from mailha.node.commands import ChildResult
from mailha.services import contents
from mailha.site.records import history, schedule, watch_settings
from mailha.steps.mail_flow import RequireMail
from mailha.steps.switchover import SwitchOverTo

DAY = 86400

MAILBOX = b"test-mailbox: probe@example.com\ntest-password: secret\n"


class ScheduledPair(Pair):
    """A pair whose CIB stores the schedule."""

    def __init__(self, machine, monkeypatch):
        super().__init__(machine, monkeypatch)
        machine.files.put(watch_settings.FILE, SETTINGS + MAILBOX)
        self.bob_has = {"watch": {}}
        self._configuration = machine.children.run(QUERY, timeout=1).stdout
        self._properties = {}
        machine.children.answer(QUERY, function=self._query)
        machine.children.answer([QUERY[0], "--modify"], function=self._modify)
        machine.children.answer(["systemd-run"])
        machine.children.answer(["systemctl", "is-active"], stdout=b"inactive")

    def _query(self, ran):
        root = ElementTree.fromstring(self._configuration)
        ElementTree.SubElement(root.find(".//crm_config"), "cluster_property_set",
                               id=schedule.PROPERTY_SET).extend(self._properties.values())
        return ChildResult(0, ElementTree.tostring(root))

    def _modify(self, ran):
        for nvpair in ElementTree.fromstring(ran.argv[-1]).iter("nvpair"):
            self._properties[nvpair.get("id")] = nvpair
        return ChildResult(0, b"")

    def order(self):
        """Order a daily run, the first one in five minutes."""
        minute = time.strftime("%H:%M", time.localtime(self.machine.clock.wall() + 300))
        return call(self.machine, "schedule", "daily", minute)

    def starts_within(self, minutes):
        """Run the timer until it has started the task, and return True if it has."""
        for _ in range(minutes):
            self.machine.children.ran.clear()
            self.minutes(1)
            if any(ran.argv[0] == "systemd-run" for ran in self.machine.children.ran):
                return True
        return False

    def follow_remedy(self):
        [finding] = [finding for finding in json.loads(self.status("--json").out)["findings"]
                     if finding["level"] != "note"]
        assert call(self.machine, *finding["remedy"].rpartition("mailha ")[2].split()).code == 0


@pytest.fixture
def pair(node, monkeypatch):  # noqa: F811
    return ScheduledPair(node, monkeypatch)


@pytest.fixture
def berlin():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize("text, now, expected", [
    ("daily 3:00", "2027-01-04 03:00", "2027-01-05 03:00"),
    ("SUN  03:00", "2027-01-04 12:00", "2027-01-10 03:00"),
    ("first Sunday 03:00", "2027-01-04 12:00", "2027-02-07 03:00"),
    ("Sunday 02:30", "2027-03-27 12:00", "2027-03-28 03:30")])      # the clocks skip 02:30
def test_next_run(berlin, text, now, expected):
    run = schedule.parse(text).first_after(datetime.fromisoformat(now).timestamp())
    assert f"{datetime.fromtimestamp(run):%F %R}" == expected


@pytest.mark.parametrize("text", ["03:00", "Sunday", "Sunday 24:00", "Sonntag 03:00", "S 03:00",
                                  "first daily 03:00", "Sunday 3:00 pm"])
def test_wrong_schedule_is_refused_with_examples(pair, text):
    result = call(pair.machine, "schedule", *text.split())
    assert result.code == 1 and "is not a schedule" in result.err
    assert "is off" in call(pair.machine, "schedule").out and not pair.starts_within(1)


def test_schedule_needs_fencing(pair):
    pair.machine.children.answer([FENCER_TOOL], stdout=b"<pacemaker-result/>")
    assert "without fencing" in pair.order().err


def test_run_begins_at_its_time_and_is_not_caught_up_at_noon(pair):
    pair.order()
    assert not pair.starts_within(4) and pair.starts_within(1)
    pair.machine.clock.sleep(3600)
    assert not pair.starts_within(2) and pair.status().code == 0


OBSTACLES = {
    "451": lambda pair: pair.tests.append(REFUSED),
    "bob is off": lambda pair: pair.show(bob='online="false"'),
    "'mailha backup' was running": lambda pair: pair.machine.files.locked_by_others.add(
        history.BACKUP_LOCK),
    "'mailha grow' was running": lambda pair: pair.machine.children.answer(
        [pacemaker.ATTRIBUTES, "--name", pacemaker.TASK], stdout=b'host="bob" value="grow"'),
    "as off": lambda pair: pair.machine.children.answer(["/usr/sbin/fence_ipmilan"], code=2)}


@pytest.mark.parametrize("reason", OBSTACLES)
def test_second_skipped_run_is_reported_with_its_reason(pair, reason):
    pair.order()
    OBSTACLES[reason](pair)
    assert not pair.starts_within(6)
    pair.machine.clock.sleep(DAY)
    assert not pair.starts_within(2) and "[schedule-skipped]" not in pair.status("--all").out
    pair.machine.clock.sleep(3600)
    findings = json.loads(pair.status("--json").out)["findings"]
    assert any(finding["check"] == "schedule-skipped" and reason in finding["found"]
               for finding in findings)


def test_run_waits_for_a_cron_job_but_not_for_a_daemon_that_cron_has_started(pair):
    site = contents.Contents(units=[contents.SiteUnit("cron.service", contents.JOBS, True)])
    pair.machine.files.put(contents.FILE, site.to_json().encode())
    cron = pair.machine.processes.run(Program("/usr/sbin/cron"), "/system.slice/cron.service")
    pair.machine.processes.run(Program("/usr/bin/rsync"), parent=cron.pid)
    pair.order()
    assert not pair.starts_within(6)
    pair.machine.clock.sleep(DAY)
    assert pair.starts_within(1)


def test_skipped_runs_alert_but_do_not_prevent_the_next_run(pair):
    pair.order()
    pair.machine.clock.sleep(2 * DAY)
    assert "were skipped" in pair.minutes(2)[0]
    assert pair.starts_within(3)
    pair.follow_remedy()
    assert pair.status().code == 0


@pytest.mark.parametrize("error, cause", [
    (errors.Failed("no start on bob"), "no start on bob"), (SystemExit(), "interrupted")])
def test_failed_run_alerts_and_suspends_the_schedule(pair, monkeypatch, error, cause):
    def fail(step):
        raise error

    monkeypatch.setattr(RequireMail, "begin", lambda step: None)
    monkeypatch.setattr(SwitchOverTo, "apply", fail)
    pair.order()
    assert pair.starts_within(5)
    with contextlib.suppress(SystemExit):
        call(pair.machine, "schedule", "--in-unit")
    [alert] = pair.minutes(3)
    assert cause in alert and "bob can take over" not in pair.status().out
    pair.machine.clock.sleep(DAY)
    assert not pair.starts_within(2)
    pair.follow_remedy()
    assert pair.status().code == 0


def test_status_shows_when_mail_last_flowed_on_the_standby(pair):
    assert "bob: not recorded" in pair.status().out
    pair.bob_has = {"watch": {"served": 1_600_000_000}}
    pair.minutes(10)
    assert "Last served   bob: 2020-09-1" in pair.status().out and pair.status().code == 0


def test_node_on_which_mail_is_refused_has_not_served(pair):
    before = pair.machine.clock.wall()
    pair.tests = [ARRIVES, REFUSED]
    pair.minutes(2)
    assert json.loads(call(pair.machine, "check", "--facts").out)["watch"]["served"] == before
