# SPDX-License-Identifier: GPL-2.0-or-later
"""What `mailha check` says of an MTA that delivers with a command."""

import pytest
from configurations import configuration
from fake_machine import FakeMachine
from test_check import primitive
from situations import with_fact

from mailha.check import deliveries, site
from mailha.check.site import SiteFacts
from mailha.cluster import cib
from mailha.findings.finding import WARNING
from mailha.products import programs
from mailha.services import records
from mailha.site.inventory import missing_settings

POSTFIX = primitive("mta", "ocf:mailha:postfix")
EXIM = primitive("mta", "ocf:mailha:site-services", part="mta")


def cluster(mta=POSTFIX, server="cyrus", attributes='symmetrical="false"'):
    order = f'<rsc_order id="order" kind="Optional" first="imapd" then="mta" {attributes}/>'
    resources = primitive("imapd", f"ocf:mailha:{server}") + mta
    return cib.parse(configuration(resources=resources, constraints=order))


@pytest.mark.parametrize(
    "mta, runs_commands, attributes, is_reported",
    [
        (POSTFIX, False, 'symmetrical="false"', False),
        (POSTFIX, True, 'symmetrical="false"', True),
        (POSTFIX, True, "", False),
        (POSTFIX, True, 'symmetrical="false" first-action="stop"', False),
        (EXIM, False, 'symmetrical="no"', True),
        (EXIM, False, 'symmetrical="true"', False),
        (primitive("mta", "systemd:exim4"), False, 'symmetrical="false"', True),
    ],
)
def test_common_stop_is_reported_unless_it_is_safe(mta, runs_commands, attributes, is_reported):
    facts = {"alice": SiteFacts(), "bob": SiteFacts(runs_commands=runs_commands)}
    findings = deliveries.find_problems(
        with_fact("site", facts, cluster(mta, attributes=attributes))
    )
    remedies = [finding.remedy for finding in findings]
    assert remedies == (["remove symmetrical=false from the constraint order"] * is_reported)


@pytest.mark.parametrize(
    "server, is_active, is_reported",
    [
        ("cyrus", True, True),
        ("cyrus", False, False),
        ("kopano", True, True),
        ("dovecot", True, False),
    ],
)
def test_cluster_made_by_hand_is_warned_of_a_pipe(monkeypatch, server, is_active, is_reported):
    def inspect(machine, row):
        is_lacking = row in (programs.POSTFIX_TO_CYRUS, programs.POSTFIX_TO_KOPANO)
        return {row.settings[0].key: ["main.cf lacks it"]} if is_lacking else {}

    monkeypatch.setattr(missing_settings, "inspect", inspect)
    monkeypatch.setattr(missing_settings, "postfix_runs_commands", lambda node: True)
    monkeypatch.setattr(missing_settings, "delivers_without_dovecot", lambda node: True)
    machine = FakeMachine()
    if is_active:
        machine.files.put(records.path_of("imapd"), b"")
    facts = site.collect_by_hand(machine, cluster(server=server))
    assert facts.runs_commands == is_active and facts.bypasses_server == (server == "dovecot")
    findings = list(site.find_problems(with_fact("site", {"alice": SiteFacts(), "bob": facts})))
    assert [finding.check for finding in findings] == ["site-setting"] * is_reported
    assert all("Delivery through a pipe" in finding.remedy for finding in findings)


@pytest.mark.parametrize(
    "mta, bypasses_server, levels", [("", True, [WARNING]), ("", False, []), (POSTFIX, True, [])]
)
def test_mta_outside_the_cluster_must_not_deliver_without_dovecot(mta, bypasses_server, levels):
    facts = {"bob": SiteFacts(bypasses_server=bypasses_server)}
    findings = deliveries.find_problems(with_fact("site", facts, cluster(mta, "dovecot", "")))
    assert [finding.level for finding in findings] == levels
