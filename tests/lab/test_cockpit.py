# SPDX-License-Identifier: GPL-2.0-or-later
"""The page in a real Cockpit and a real Chromium: first on a single machine, then on a pair."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import re
import shlex
from pathlib import Path

import pytest

from alert_relay import AlertRelay
from bare_machines import ADDRESS, set_up_unattended
from mailserver.outages import SETTINGS
from mailserver.sites import FIRM, FOR_FIRM, INSTALL, PASSWORD
from twonode import package
from waiting import wait_for
from whole_sites import power_cut, sh, site, wait_for_pair

from mailha.findings import catalog
from mailha.findings.effects import NO_EFFECT
from mailha.findings.finding import Finding
from mailha.flow.result import Outcome
from mailha.site.records import watch_settings
from mailha.status import report as model

pytestmark = pytest.mark.weekly

MANUAL = Path(__file__).resolve().parents[2] / "docs/monitoring.md"

ARCHIVE = dataclasses.replace(FOR_FIRM, name="cockpit", packages=(*FOR_FIRM.packages, "cockpit"))

USERS = f"""
useradd --create-home --groups sudo admin; useradd --create-home guest
printf '%s:{PASSWORD}\\n' admin guest | chpasswd
"""

MARKUP = "<img src=x onerror=alert(1)><b>bold</b>"

STAND_IN = "/usr/local/sbin/mailha"
"""It comes before the real program in the PATH of sudo."""


@pytest.fixture(scope="module")
def lab(image):
    with site("c", ARCHIVE, FIRM + USERS, mebibytes=1024) as lab:
        [deb] = package.ensure(lab.plan.suite).parent.glob("mailha-cockpit_*.deb")
        for node in lab.plan.nodes:
            lab.copy_in(node, "/tmp/page.deb", deb.read_bytes())
            sh(lab, node, f"{INSTALL} /tmp/page.deb")
            assert not sh(lab, node, "ss -Htln sport 9090")
            sh(lab, node, f"{INSTALL} --no-install-recommends cockpit sudo")
        yield lab


@pytest.fixture(scope="module")
def pair(lab):
    assert set_up_unattended(lab).returncode == 0
    with AlertRelay(lab) as relay:
        for node in lab.plan.nodes:
            lab.copy_in(node, watch_settings.FILE, SETTINGS.format(relay=relay.address).encode(),
                        0o600)
        wait_for("a healthy pair", lambda: probe(lab)["state"] == "ok")
        yield lab


@pytest.fixture
def browser(lab):
    # Only `tests/run weekly` installs Selenium, and every part collects this file.
    from browser import Browser
    with lab.network():
        browser = Browser()
        try:
            yield browser
            assert browser.errors() == []
        finally:
            browser.driver.quit()


def open_page(lab, browser, node="alice"):
    """Log in as the administrator, and turn on administrative access when the page asks for it."""
    browser.log_in(lab.plan.address(node), "admin", PASSWORD)
    browser.enter_page()
    browser.wait_for_text("#problem", "Administrative access is required")
    browser.turn_on_administrative_access(PASSWORD)


def probe(lab, node="alice"):
    """Probe the mail path twice, which confirms a failure, and return the report."""
    return json.loads(sh(lab, node, "mailha status --probe >&2 || :; "
                                    "mailha status --probe --json || :"))


@contextlib.contextmanager
def changed(lab, change, undo):
    sh(lab, "alice", change)
    try:
        yield
    finally:
        sh(lab, "alice", undo)


def stand_in(lab, script):
    """Replace `mailha` with a script that answers the page's calls."""
    lab.copy_in("alice", "/root/stand-in", f"#!/bin/sh\n{script}\n".encode(), 0o755)
    return changed(lab, f"mv /root/stand-in {STAND_IN}", f"rm {STAND_IN}")


def test_unprivileged_user_gets_advice_and_no_data(lab, browser):
    browser.log_in(lab.plan.address("alice"), "guest", PASSWORD)
    browser.enter_page()
    browser.wait_for_text("#problem", "Administrative access is required Click “Limited access”")
    assert browser.texts("main") == []
    browser.screenshot("no-access")


def test_documented_pam_line_admits_only_administrators(lab, browser):
    [line] = re.findall(r"^    (account .*)", MANUAL.read_text(), re.MULTILINE)
    with changed(lab, f"sed -i '1a {line}' /etc/pam.d/cockpit", "sed -i 2d /etc/pam.d/cockpit"):
        browser.log_in(lab.plan.address("alice"), "guest", PASSWORD)
        browser.wait_for_text("#login-error-message", "Permission denied")
        open_page(lab, browser)


def test_page_gives_advice_without_mailha_or_cluster(lab, browser):
    with changed(lab, "mv /usr/sbin/mailha /root", "mv /root/mailha /usr/sbin"):
        open_page(lab, browser)
        browser.wait_for_text("#problem", "mailha is not installed")
    browser.wait_for_text("#summary", "Pacemaker is not running on alice")
    assert browser.texts("h2") == ["Findings"] and browser.texts(".remedy code")
    browser.screenshot("no-cluster")
    with stand_in(lab, """echo '{"error": "this cluster has no mail server"}'; exit 3"""):
        browser.driver.refresh()
        browser.enter_page()
        browser.wait_for_text("#problem", "The status cannot be read this cluster has no mail")


def printing(report, incidents=()):
    """Return a stand-in that prints a report and incidents, with an exit code other than 0."""
    why = json.dumps({"incidents": list(incidents)})
    return (f"if [ $1 = status ]; then printf %s {shlex.quote(report.to_json())}; "
            f"else printf %s {shlex.quote(why)}; fi; exit 1")


def mirrored_pair():
    return model.StatusReport(
        "alice", 0, "warning", "The copy on alice is out of date.",
        mail=model.MailPart("ok", "Cyrus is running on bob", "Cyrus", "bob", ADDRESS),
        nodes=[model.NodePart("ok", "online", "alice", "standby"),
               model.NodePart("ok", "online", "bob", "active")],
        disk=model.DiskPart("ok", "31 % used"), copy=model.CopyPart("warning", "out of date", True))


def test_mirrored_disks_show_as_two_copies_on_narrow_screen(lab, browser):
    with stand_in(lab, printing(mirrored_pair())):
        open_page(lab, browser)
        browser.wait_for_text("#incidents", "No incident is recorded.")
        browser.resize(360, 800)
        assert browser.texts(".disk") == ["Copy on alice out of date", "Disk of bob 31 % used"]
        assert browser.texts(".node.in-use") == ["bob Active online Cyrus"]
        assert browser.evaluate("document.body.scrollWidth <= innerWidth && innerWidth <= 360")
        browser.screenshot("narrow")


def test_markup_from_the_cluster_stays_text(lab, browser):
    report = mirrored_pair()
    report.node = report.summary = report.mail.server = report.mail.address = MARKUP
    for part in [*vars(report).values(), *report.nodes]:
        if isinstance(part, model.Part):
            part.state = part.text = MARKUP
    report.nodes[0].name = report.nodes[0].role = MARKUP
    report.flow.tests = [Outcome(*[MARKUP] * 5)]
    kind = catalog.Kind(MARKUP, catalog.OWN, NO_EFFECT)
    report.findings, report.unknown = [Finding(kind, *[MARKUP] * 5)], [MARKUP]
    incident = {"begin": 0, "text": MARKUP, "causes": [{"more": MARKUP}], "away": [],
                "left": [{"text": MARKUP, "command": MARKUP}]}
    with stand_in(lab, printing(report, [incident])):
        open_page(lab, browser)
        for part in ("#summary", "#age", "#diagram", "#parts", "#probe", "#findings", "#incidents"):
            browser.wait_for_text(part, MARKUP)
        assert browser.evaluate("document.images.length") == 0 and "bold" not in browser.texts("b")


def test_failed_call_marks_data_as_old_until_next_reply(lab, browser):
    """The incidents never arrive here, and the status does not wait for them."""
    with stand_in(lab, f"""[ $1 = why ] && exec cat
                           [ -e /run/fail ] && echo 'the cluster is down' >&2 && exit 3
                           {printing(mirrored_pair())}"""):
        open_page(lab, browser)
        browser.wait_for_text("#summary", "The copy on alice is out of date.")
        with changed(lab, "touch /run/fail", "rm /run/fail"):
            browser.wait_for_text("#problem", "old data. The last call failed: the cluster is down")
            assert browser.texts("#summary") == ["The present state is unknown."]
            browser.screenshot("old-data")
        browser.wait_for_text("#summary", "The copy on alice is out of date.")
        assert browser.texts("#problem, #incidents") == ["", "Reading the incidents…"]


def test_page_follows_system_and_cockpit_theme(lab, browser):
    def wait_for_theme(theme):
        wait_for(f"a {theme} page", lambda: theme == browser.evaluate(
            "getComputedStyle(document.body).colorScheme"))

    open_page(lab, browser)
    wait_for_theme("light")
    browser.set_system_theme("dark")
    wait_for_theme("dark")
    browser.choose_theme("Light")
    wait_for_theme("light")
    browser.set_system_theme("light")
    browser.choose_theme("Dark")
    wait_for_theme("dark")


def test_both_nodes_show_a_healthy_pair(pair, browser):
    for node in ("bob", "alice"):
        open_page(pair, browser, node)
        browser.wait_for_text("#summary", "Mail flows, and bob can take over.")
        assert browser.texts(".address") == [f"{ADDRESS} Floating address"]
        assert browser.texts(".node") == ["alice Active running the mail service Dovecot",
                                          "bob Standby online"]
        assert browser.texts(".disk h3") == ["Shared disk"]
        assert {"SMTP", "Filter", "Message"} <= set(browser.texts("#probe .ok dt"))
    wait_for("the incidents", lambda: browser.texts("#incidents li"))
    browser.screenshot("healthy")


def test_refused_mail_shows_reply_and_copyable_remedy(pair, browser):
    open_page(pair, browser)
    with changed(pair, "systemctl stop rspamd", "systemctl start rspamd"):
        remedy = probe(pair)["findings"][0]["remedy"]
        browser.wait_for_text("header.critical", "451 4.7.1 Service unavailable")
        assert browser.texts(".badge.critical") == ["Mail flow"]
        assert "Filter" in browser.texts("#probe .critical dt")
        wait_for("the incidents", lambda: browser.texts("#incidents li"))
        browser.screenshot("mail-down")
        browser.element("//*[@id='findings']//button[.='Copy']").click()
        wait_for("the remedy in the clipboard", lambda: browser.clipboard() == remedy)
    wait_for("a healthy pair", lambda: probe(pair)["state"] == "ok")
    browser.wait_for_text("header.ok", "Mail flows")


def test_page_shows_failover_and_offline_standby(pair, browser):
    open_page(pair, browser, "bob")
    power_cut(pair, "alice", "bob")
    browser.wait_for_text("#incidents .outage", "Mail was down for")
    pair.poweron("alice")
    wait_for_pair(pair)
    wait_for("a healthy pair", lambda: probe(pair, "bob")["state"] == "ok")
    browser.wait_for_text("header.ok", "Mail flows, and alice can take over.")
    browser.set_system_theme("dark")
    browser.screenshot("dark")
    browser.set_system_theme("light")

    pair.shutdown("alice")
    probe(pair, "bob")
    browser.wait_for_text("header.warning", "alice is off: no failover is possible.")
    assert browser.texts(".node.away h3, .node.in-use h3") == ["alice", "bob"]
    assert browser.texts(".badge.warning") == ["Takeover"]
    assert browser.texts("#findings .warning .remedy")
    browser.wait_for_text("#incidents", "Left to do: alice is not in the cluster")
    browser.screenshot("standby-off")
