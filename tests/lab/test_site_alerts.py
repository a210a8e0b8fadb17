# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` gives a pair the timer, alerts and a test mailbox. Cockpit stays on its node."""

from __future__ import annotations

import pytest

from alert_relay import AlertRelay
from bare_machines import ADDRESS, answer, set_up_unattended
from mailha.site.records.watch_settings import FILE, TIMER
from mailserver.sites import FOR_WATCHED_TOWN, INSTALL, PASSWORD, TOWN
from whole_sites import check, sh, site, succeeds, words

pytestmark = pytest.mark.weekly

ADMIN, PROBE = "admin@elsewhere.example", "user1@town.example"
MAILBOX = (f"test-mailbox: {PROBE}", f"test-password: {PASSWORD}")
EXISTING = "ignore: boot-delay"
ALERTS = "cibadmin --query --scope alerts"


@pytest.fixture(scope="module")
def lab(image):
    with site("w", FOR_WATCHED_TOWN, TOWN) as lab:
        sh(lab, "alice", f"{INSTALL} prometheus-node-exporter prometheus-node-exporter-collectors;"
           f" mkdir -p /etc/mailha; echo '{EXISTING}' >{FILE}")
        yield lab


@pytest.fixture(scope="module")
def relay(lab):
    with AlertRelay(lab) as server:
        yield server


def settings(lab):
    return [sh(lab, node, f"cat {FILE} 2>/dev/null || :") for node in lab.plan.nodes]


def join(lab, refused):
    sh(lab, "bob", next(line for line in refused.stdout.splitlines() if "--join" in line))


def test_wrong_password_is_refused_before_any_change(lab):
    result = set_up_unattended(lab, MAILBOX[0], "test-password: wrong")
    assert result.returncode == 1 and "Authentication failed" in words(result)
    assert settings(lab) == [EXISTING, ""] and not succeeds(lab, "bob", "id vmail")


def test_undo_restores_the_settings(lab):
    result = set_up_unattended(lab, "alert-to: anna@town.example", *MAILBOX, "load: no")
    assert "anna@town.example is on this mail server" in words(result)
    assert all(PASSWORD in text for text in settings(lab))
    sh(lab, "alice", "mailha setup --answers /root/answers --undo")
    assert settings(lab) == [EXISTING, ""]
    join(lab, set_up_unattended(lab))


def test_new_pair_is_probed_and_dead_relay_is_a_warning(lab):
    lines = (f"alert-to: {ADMIN}", "alert-relay: elsewhere.invalid", *MAILBOX)
    assert set_up_unattended(lab, *lines, "cluster: no").returncode == 1
    output = sh(lab, "alice", "mailha setup --answers /root/answers --dry-run --debug 2>&1")
    assert "[open] bob: write the settings" in output and PASSWORD not in output
    assert settings(lab) == [EXISTING, ""]
    result = set_up_unattended(lab, *lines)
    assert result.returncode == 0 and "the test alert from bob failed" in result.stderr
    assert ADMIN in sh(lab, "bob", ALERTS)
    first, second = settings(lab)
    assert first == second and EXISTING in first and PROBE in first
    for node in lab.plan.nodes:
        assert sh(lab, node, f"stat -c %a {FILE}; systemctl is-enabled {TIMER}; "
                  f"systemctl is-active {TIMER}").split() == ["600", "enabled", "active"]
        assert not sh(lab, node, f"grep -rl {PASSWORD} /var/lib/mailha/setup /var/lib/pacemaker "
                      "|| :")
    assert succeeds(lab, "alice", "mailha status --json | grep " + PROBE)


def test_working_relay_replaces_pacemaker_alert(lab, relay):
    lines = (f"alert-to: {ADMIN}", f"alert-relay: {relay.address}")
    result = set_up_unattended(lab, *lines)
    assert result.returncode == 0 and words(result).count("has sent a test alert") == 2
    assert {message["From"].addresses[0].display_name for message in relay.messages} \
        == {"mailha on alice", "mailha on bob"}
    assert "mailha_alert" not in sh(lab, "bob", ALERTS)
    assert all(PROBE in text and relay.address in text for text in settings(lab))
    again = set_up_unattended(lab, *lines)
    assert again.returncode == 0 and "--join" not in again.stdout


def test_running_pair_is_offered_timer_alerts_and_mailbox(lab, relay):
    for node in lab.plan.nodes:
        sh(lab, node, f"systemctl disable --now {TIMER}; rm {FILE}")
    result = set_up_unattended(lab)
    assert result.returncode == 0 and words(result).count("start the timer") == 2
    result = answer(lab, ["Do that now", "yes"], ["email address for alerts", ADMIN],
                    ["relays the alerts", relay.address],
                    ["address of the test mailbox", PROBE], ["IMAP password", "wrong"],
                    ["IMAP password", PASSWORD], ["address of the test mailbox", PROBE])
    assert result.returncode == 0 and words(result).count(f"at {ADDRESS} failed") == 1
    assert words(result).count("has sent a test alert") == 2
    assert all(PASSWORD in text and ADMIN in text for text in settings(lab))
    assert all(succeeds(lab, node, f"systemctl is-active {TIMER}") for node in lab.plan.nodes)


def test_cockpit_and_the_exporter_stay_on_their_node(lab):
    sh(lab, "alice", f"{INSTALL} cockpit cockpit-packagekit appstream; "
       "curl -sk https://localhost:9090 >/dev/null; ls /etc/cockpit/ws-certs.d/*; mailha sync push")
    assert "[site-" not in check(lab, "alice").stdout
    assert not sh(lab, "bob", "find /etc /var/lib -maxdepth 4 -name '*cockpit*' "
                  "-o -name '*node-exporter*'")
    assert not succeeds(lab, "alice", "grep -r -l 'cockpit\\|exporter\\|mailha-watch' "
                        "/var/lib/pacemaker/cib/cib.xml || ls /etc/systemd/system/*exporter*.d")
