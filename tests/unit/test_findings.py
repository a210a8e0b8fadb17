# SPDX-License-Identifier: GPL-2.0-or-later
"""The catalog of findings: status, alerts and the tasks agree about what each finding means."""

from __future__ import annotations

import json
from dataclasses import MISSING, asdict, fields
from pathlib import Path

import pytest
from cli_machine import call
from test_cli_check import REFUSED, node, proof_result  # noqa: F401
from test_cli_status import pair  # noqa: F401

from mailha.check import config_sync
from mailha.findings import catalog
from mailha.findings.effects import Effect, Takeover
from mailha.findings.finding import Finding
from mailha.findings.readiness import readiness
from mailha.node import documents
from mailha.services.validation import START_FAILS
from mailha.status import topics
from mailha.sync.kept import OVERWRITTEN
from mailha.sync.outdated import Outdated

RELEASED = (Path(__file__).parent / "data/released-findings.txt").read_text().splitlines()

FAULTS_OF_THE_STANDBY = {
    "no-logins": {"logins": {"saslauthd": "/run/saslauthd/mux", "silent": True}},
    "groups-differ": {"groups": {"cyrus": "mail"}},
    "disk-mounted": {"disks": {"lib": {"device": "/dev/san", "mounted": ["/media/rescue"]}}},
    "block-list": {"block_lists": ["list.example.net"]},
    "setting": {"dangers": [["Cyrus has a wrong line", START_FAILS, "remove it"]]}}


@pytest.mark.parametrize("name", FAULTS_OF_THE_STANDBY)
def test_status_promises_no_takeover_by_a_standby_that_cannot_serve(pair, name):  # noqa: F811
    if name == "groups-differ":
        pair.machine.files.put("/etc/group", b"mail:x:8:\nssl-cert:x:110:cyrus\n")
    pair.bob_has = FAULTS_OF_THE_STANDBY[name]
    pair.minutes(11)
    assert json.loads(pair.status("--json").out)["takeover"]["text"].startswith("in doubt: ")
    for command in (["switchover"], ["maintenance", "on", "alice"]):
        result = call(pair.machine, *command, "--dry-run")
        assert result.code == 1 and f"--ignore {name}" in " ".join(result.err.split())
    assert call(pair.machine, "switchover", "--dry-run", "--ignore", name).code == 0
    assert call(pair.machine, "maintenance", "on", "bob", "--dry-run").code == 0


def test_fault_of_the_flow_and_risky_setting_block_no_switchover(pair):  # noqa: F811
    pair.tests = [REFUSED]
    pair.bob_has = {"dangers": [["Cyrus has an unknown option", "it is ignored", "remove it"]]}
    pair.minutes(11)
    report = json.loads(pair.status("--json").out)
    assert {"mail-flow", "setting"} <= {finding["check"] for finding in report["findings"]}
    assert report["takeover"]["state"] == "ok"
    assert call(pair.machine, "switchover", "--dry-run").code == 0


def test_old_configuration_is_alerted_and_blocks_no_switchover(pair, monkeypatch):  # noqa: F811
    record = Outdated("bob", pair.since, paths=["/etc/aliases"])
    monkeypatch.setattr(config_sync, "collect_outdated", lambda *_: {"config": record})
    assert pair.minutes(2) == [record.describe("alice")]
    assert "mailha switchover bob" in " ".join(pair.sent[0].body.split())
    for command in "status", "check":
        assert '"old-configuration"' in call(pair.machine, command, "--json").out
    assert call(pair.machine, "switchover", "--dry-run").code == 0


def test_overwritten_change_is_alerted_at_the_next_run(pair, monkeypatch):  # noqa: F811
    reasons = {"config": f"bob keeps copies of locally changed files: /etc/aliases; {OVERWRITTEN}"}
    monkeypatch.setattr(config_sync, "collect", lambda *_: reasons)
    monkeypatch.setattr(config_sync, "confirm", lambda *_: None)
    [subject] = pair.minutes(1)
    assert "/etc/aliases" in subject
    assert call(pair.machine, "switchover", "--dry-run", "--ignore", "config-sync").code == 0
    reasons["config"] = ""
    assert pair.minutes(11)[-1].startswith("all clear")


def test_fault_of_the_active_node_does_not_keep_the_mail_there():
    findings = [Finding(catalog.NO_LOGINS, "warning", "", "", "", "alice")]
    assert readiness(findings, "bob") == (Takeover.POSSIBLE, [], [], [], [])
    assert readiness(findings, "alice").switchover == findings


@pytest.mark.parametrize("line", [line for line in RELEASED if not line.startswith("#")])
def test_released_finding_keeps_its_name_its_alert_and_its_refusals(line):
    row, level, name, stopped, alert = line.split(maxsplit=4)
    finding = Finding(getattr(catalog, row), level, "X", "", "", "bob")
    alerts = [f"{problem.topic} {problem.severity} {problem.grace:.0f} {problem.headline}"
              for problem in topics.problems([finding], was_fault=False, is_updating=False)]
    assert (finding.check, alerts or ["-"]) == (name, [alert])
    ready = readiness([finding], "bob")
    for letter, against in zip("TSD", (ready.takeover, ready.switchover, ready.drill)):
        assert against or letter not in stopped


def test_no_kind_is_harmless_by_default():
    for field in (*fields(catalog.Kind), *fields(Effect)):
        assert field.default is field.default_factory is MISSING


def test_stored_finding_keeps_its_row():
    for kind in catalog.KINDS:
        stored = json.dumps(asdict(Finding(kind, "warning", "a", "b", "c")))
        assert documents.load(Finding, json.loads(stored)).kind is kind


@pytest.mark.parametrize("name, level, verdict", [
    ("fencing", "critical", Takeover.IMPOSSIBLE), ("fencing", "warning", Takeover.DOUBTFUL),
    ("postfix", "note", Takeover.POSSIBLE), ("postfix", "warning", Takeover.DOUBTFUL),
    ("of-a-later-release", "warning", Takeover.DOUBTFUL),
    ("of-a-later-release", "note", Takeover.POSSIBLE)])
def test_finding_of_another_release_gets_the_worst_effect_that_fits(name, level, verdict):
    members = dict(check=name, level=level, found="a", why="b", remedy="c", node="", resource="")
    finding = documents.load(Finding, members)
    assert readiness([finding], "bob").verdict is verdict and finding.public_members() == members
