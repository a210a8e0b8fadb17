# SPDX-License-Identifier: GPL-2.0-or-later
"""Prometheus's own programs read the metrics and the alert rules."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

import pytest
from sample_reports import of_active, of_standby

from mailha.findings.finding import Finding
from mailha.node.space import Space
from mailha.status.prometheus import render
from mailha.status.report import BackupPart, HardwarePart, Part, SparePart, StatusReport, TimedPart
from twonode import image, layer
from twonode.bare import BareSandbox

pytestmark = pytest.mark.weekly

SUITE = os.environ.get("LAB_SUITE", "bookworm")
PROMETHEUS = layer.Recipe("prometheus", ("prometheus", "prometheus-node-exporter"))
CHECKOUT = Path(__file__).resolve().parents[2]
RULES = CHECKOUT / "examples/prometheus/mailha.rules.yml"

LIMIT = 120.0
MINUTES = 40
FAULT = 10
"""The minute in which each fault begins."""


@pytest.fixture(scope="module")
def machine():
    with BareSandbox(image.ensure(SUITE),
                     layers=[layer.ensure(SUITE, PROMETHEUS, print)]) as sandbox:
        shutil.copy(RULES, sandbox.path("/rules.yml"))
        yield sandbox


def promtool(machine, *arguments, text=None):
    result = machine.run(["promtool", *arguments], input=text, timeout=LIMIT)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


def finding(check, level="critical"):
    return Finding.from_members(dict(check=check, level=level, found="", why="", remedy=""))


def full_report():
    """Return a report that has every metric, and labels that need escaping."""
    report = of_active(1798272000.25)
    report.findings = [finding("certificate"), finding("certificate")]
    report.disk.file_systems.append(Space('/ä "b"\\\n\udcff', 1, 1, 0, 0, 50))
    report.last_failover = report.last_drill = TimedPart("ok", "", 1798000000)
    report.last_backup = BackupPart("ok", "", 1798000000, False)
    report.spare = SparePart("ok", "", 1798000000, "carol", 1798000000, False, False)
    report.last_served.time = 1798000000
    report.hardware = [HardwarePart("ok", "", "bob")]
    return report


@pytest.mark.parametrize("report", [full_report(), of_standby(1), StatusReport("bob", 1)],
                         ids=["active", "standby", "unknown"])
def test_promtool_accepts_the_metrics(machine, report):
    assert promtool(machine, "check", "metrics", text=render(report)) == ""


def test_promtool_accepts_the_rules(machine):
    assert "SUCCESS: 9 rules found" in promtool(machine, "check", "rules", "--lint-fatal",
                                                "/rules.yml")


def test_exporter_serves_and_manual_lists_every_metric(machine):
    text = render(full_report())
    machine.path("/var/lib/prometheus/node-exporter/mailha.prom").write_text(text, "utf-8")
    served = machine.run(["sh", "-c", """
        ip link set lo up
        prometheus-node-exporter --web.listen-address=127.0.0.1:9100 --collector.disable-defaults \
            --collector.textfile >/exporter.log 2>&1 &
        curl -s --noproxy '*' --retry 60 --retry-delay 1 --retry-connrefused 127.0.0.1:9100/metrics
        kill $!"""], timeout=LIMIT).stdout
    assert "\nnode_textfile_scrape_error 0\n" in served
    assert served.count("\nmailha_") == text.count("\nmailha_")
    page = (CHECKOUT / "docs/monitoring.md").read_text()
    names = [line.split()[2] for line in text.splitlines() if line.startswith("# TYPE")]
    assert [name for name in names if f"`{name}`" not in page] == []


# Each scenario changes the reports of a healthy minute, and returns those that Prometheus gets.

def healthy(minute, bob, alice):
    return bob, alice


def standby_off(minute, bob, alice):
    bob.takeover, bob.copy.state = Part("warning"), "warning"
    bob.nodes[0].role, bob.findings = "offline", [finding("node-offline", "warning")]
    return bob,


def standby_reboots(minute, bob, alice):
    """The standby is off for 10 minutes and serves its old file; then its copy is behind."""
    if minute < FAULT + 10:
        return standby_off(minute, bob, alice)
    if minute < FAULT + 14:
        bob.takeover = alice.takeover = Part("warning")
    return bob, of_standby(60 * FAULT) if minute == FAULT + 10 else alice


def mail_refused(minute, bob, alice):
    bob.is_mail_down, bob.flow.state, bob.findings = True, "critical", [finding("mail-flow")]
    return bob, alice


def mail_runs_nowhere(minute, bob, alice):
    bob = of_standby(bob.time)
    bob.node = "bob"
    for report in (bob, alice):
        report.is_mail_down, report.mail.node, report.mail.state = True, None, "critical"
        report.findings = [finding("not-running")]
    return bob, alice


def failover(minute, bob, alice):
    if minute == FAULT:
        return mail_runs_nowhere(minute, bob, alice)[1:]
    bob.node = bob.mail.node = alice.mail.node = "alice"
    alice.node = "bob"
    if minute == FAULT + 1:
        bob.flow = alice.flow
    return (bob, alice) if minute > FAULT + 5 else (bob,)


def disk_fills(minute, bob, alice):
    bob.disk.state, bob.findings = "critical", [finding("disk-space")]
    return bob, alice


def certificate_expires(minute, bob, alice):
    bob.certificate = alice.certificate = TimedPart("warning", "", 86400)
    return bob, alice


def fencing_fails(minute, bob, alice):
    bob.findings = alice.findings = [finding("fencing"), finding("fencing")]
    return bob, alice


def timer_dies_in_a_failover(minute, bob, alice):
    return bob, mail_runs_nowhere(minute, bob, of_standby(60 * (FAULT - 5)))[1]


def timer_of_active_node_dies(minute, bob, alice):
    return of_active(60 * FAULT), alice


def probe_stops(minute, bob, alice):
    bob.flow.state, bob.flow.time = "unknown", 60 * FAULT
    return bob, alice


def exporter_of_active_node_stops(minute, bob, alice):
    return alice,


def both_nodes_are_off(minute, bob, alice):
    return ()


def scraped(scenario, cluster):
    """Return the series of a pair in promtool's notation, with a value for each minute."""
    values = {}
    for minute in range(MINUTES + 1):
        reports = of_active(60 * minute), of_standby(60 * minute)
        for report in scenario(minute, *reports) if minute >= FAULT else reports:
            target = f'job="node",cluster="{cluster}",instance="{report.node}.{cluster}"'
            for line in render(report).splitlines():
                if not line.startswith("#"):
                    series, value = line.rsplit(" ", 1)
                    name, _, labels = series.rstrip("}").partition("{")
                    values.setdefault(f"{name}{{{target},{labels}}}", {})[minute] = value
    return [{"series": series, "values": " ".join(
        by_minute.get(minute, "stale" if minute - 1 in by_minute else "_")
        for minute in range(MINUTES + 1))} for series, by_minute in values.items()]


def expect(machine, series, alert, labels, first):
    """Assert that no alert fires before the minute `first`, and exactly one from then on."""
    firing = [{"labels": f'ALERTS{{alertstate="firing",alertname="Mailha{alert}",{labels}}}',
               "value": 1}]
    machine.path("/test.yml").write_text(json.dumps({
        "rule_files": ["/rules.yml"], "evaluation_interval": "1m",
        "tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [
            {"expr": 'ALERTS{alertstate="firing"}', "eval_time": f"{minute}m",
             "exp_samples": firing if minute >= first else []}
            for minute in range(MINUTES + 1)]}]}))
    assert "SUCCESS" in promtool(machine, "test", "rules", "/test.yml")


@pytest.mark.parametrize("scenario", [healthy, standby_reboots, failover])
def test_no_alert_fires(machine, scenario):
    expect(machine, scraped(scenario, "town"), "", "", MINUTES + 1)


@pytest.mark.parametrize("scenario, alert, labels, after", [
    (standby_off, "NoFailover", 'severity="warning"', 15),
    (mail_refused, "MailDown", 'severity="critical"', 2),
    (mail_runs_nowhere, "MailDown", 'severity="critical"', 2),
    (disk_fills, "Disk", 'severity="critical",state="critical"', 2),
    (certificate_expires, "Certificate", 'severity="warning",state="warning"', 5),
    (fencing_fails, "CriticalFinding", 'severity="critical",check="fencing"', 5),
    (timer_dies_in_a_failover, "TimerDead", 'severity="warning",instance="alice.town"', 3),
    (timer_of_active_node_dies, "TimerDead", 'severity="warning",instance="bob.town"', 8),
    (probe_stops, "ProbeOld", 'severity="warning"', 10),
    (exporter_of_active_node_stops, "MetricsAbsent", 'severity="critical"', 5),
    (both_nodes_are_off, "MetricsAbsent", 'severity="critical"', 5),
], ids=lambda value: getattr(value, "__name__", ""))
def test_one_alert_fires_in_time_next_to_a_healthy_pair(machine, scenario, alert, labels, after):
    expect(machine, scraped(scenario, "town") + scraped(healthy, "school"), alert,
           f'job="node",cluster="town",{labels}', FAULT + after)


def test_alert_fires_if_there_never_were_metrics(machine):
    expect(machine, [], "MetricsAbsent", 'severity="critical"', 5)
