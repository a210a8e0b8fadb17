# SPDX-License-Identifier: GPL-2.0-or-later
"""The metrics of `mailha status --prometheus`. tests/contract gives them to Prometheus's tools."""

from __future__ import annotations

import sample_reports

from mailha.findings import catalog
from mailha.findings.finding import Finding
from mailha.flow.result import Outcome
from mailha.node.space import Space
from mailha.status import prometheus
from mailha.status.report import HardwarePart, StatusReport

NOW = 1798272000.25


def series(report):
    lines = [line.rsplit(" ", 1) for line in prometheus.render(report).splitlines()
             if not line.startswith("#")]
    assert len(dict(lines)) == len(lines), "duplicate series"
    return dict(lines)


def test_healthy_active_node_has_base_units_and_timestamps():
    report = sample_reports.of_active(NOW)
    report.flow.queue_age = 30
    assert series(report).items() >= {
        'mailha_state{state="ok"}': "1", 'mailha_state{state="unknown"}': "0",
        "mailha_mail_down": "0", "mailha_active": "1",
        'mailha_node_role{node="alice",role="standby"}': "1",
        "mailha_report_timestamp_seconds": "1798272000.25",
        "mailha_queue_oldest_timestamp_seconds": "1798271969.25",
        'mailha_disk_free_bytes{path="/srv/mail"}': "64424509440",
        'mailha_disk_used_ratio{path="/srv/mail"}': "0.4"}.items()


def test_empty_report_is_unknown_and_has_no_numbers():
    values = series(StatusReport("bob", NOW))
    assert values.pop("mailha_report_timestamp_seconds")
    assert values and all(value == str(int('state="unknown"' in name)) and "state=" in name
                          for name, value in values.items())


def test_standby_does_not_report_mail_flow():
    values = series(sample_reports.of_standby(NOW))
    assert values["mailha_active"] == "0"
    assert not [name for name in values if name.startswith(
        ("mailha_mail_down", "mailha_probe", "mailha_disk", "mailha_queue"))]


def test_old_probe_does_not_report_mail_flow():
    report = sample_reports.of_active(NOW)
    report.flow.state = "unknown"
    assert "mailha_mail_down" not in series(report)


def test_mail_that_runs_nowhere_is_down_without_a_probe():
    report = sample_reports.of_standby(NOW)
    report.mail.node, report.mail.state, report.is_mail_down = None, "critical", True
    assert series(report).items() >= {"mailha_mail_down": "1", "mailha_active": "0"}.items()


def test_equal_names_are_counted_and_texts_are_omitted():
    report = sample_reports.of_active(NOW)
    report.summary = report.takeover.text = "private"
    report.findings = [Finding(catalog.CERTIFICATE, "warning",
                               "private", "private", "private", node)
                       for node in ("alice", "bob")]
    report.flow.tests = [Outcome("table", f"inline:{{private={n}}}", "ok", "private") for n in "12"]
    assert series(report).items() >= {
        'mailha_findings{check="certificate",level="warning"}': "2",
        'mailha_probe_tests{kind="table",state="ok"}': "2"}.items()
    assert "private" not in prometheus.render(report)


def test_odd_path_is_escaped_and_unlimited_inodes_are_not_zero():
    report = sample_reports.of_active(NOW)
    report.disk.file_systems = [Space('/ä "b"\\\n\udcff', 1, 1, 0, 0, 50)]
    assert r'mailha_disk_used_bytes{path="/ä \"b\"\\\\n\\xff"}' in series(report)
    assert "inodes{" not in prometheus.render(report)


def test_unread_bmc_has_no_fault_count():
    report = sample_reports.of_active(NOW)
    report.hardware = [HardwarePart("warning", "", "alice", ["PS2"]), HardwarePart(node="bob")]
    assert {name: value for name, value in series(report).items() if "hardware" in name} == {
        'mailha_hardware_faults{node="alice"}': "1"}
