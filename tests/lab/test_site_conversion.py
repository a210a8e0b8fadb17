# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair from an earlier release keeps running unchanged, and is converted on request."""

from __future__ import annotations

import pytest

from bare_machines import message_arrives, set_up_unattended
from earlier_pair import earlier_pair
from mailserver.sites import PASSWORD
from waiting import wait_for
from whole_sites import check, power_cut, sh, subjects, wait_for_pair, words

pytestmark = pytest.mark.weekly

ANNA = "anna@town.example"

MAIL = "systemctl show --property=MainPID --value dovecot postfix@-"
CONFIGURATION = "cibadmin --query --scope resources; cibadmin --query --scope constraints"


@pytest.fixture(scope="module")
def lab(image):
    with earlier_pair("v") as lab:
        sh(lab, "alice", "redis-cli set learnt alice; "
           "mkdir /var/lib/keys; echo k >/var/lib/keys/k")
        sh(lab, "bob", "redis-cli set learnt bob; redis-cli save")
        yield lab


def test_update_and_old_answers_change_nothing(lab):
    before = sh(lab, "alice", f"{MAIL}; {CONFIGURATION}")
    result = set_up_unattended(lab)
    assert result.returncode == 0 and "Dovecot is set up in this cluster" in words(result)
    assert "ignored" not in result.stderr
    assert sh(lab, "alice", f"{MAIL}; {CONFIGURATION}") == before
    message_arrives(lab, "updated", ANNA, ANNA, PASSWORD)
    assert check(lab, "alice").returncode == 0


def test_new_answer_is_applied_or_refused(lab):
    for recipient in ("first@example.com", "second@example.com"):
        result = set_up_unattended(lab, f"alert-to: {recipient}", disk="drbd")
        assert result.returncode == 1 and "the answer 'disk' cannot be applied" in result.stderr
        assert set_up_unattended(lab, f"alert-to: {recipient}").returncode == 0
        alerts = sh(lab, "bob", "cibadmin --query --scope alerts")
        assert alerts.count("<recipient") == 1 and recipient in alerts
    sh(lab, "alice", "cibadmin --delete --xml-text '<alert id=\"mailha_alert\"/>'; "
       "postsuper -d ALL")


def test_conversion_adds_resources_and_switches_over(lab):
    group = sh(lab, "alice", "cibadmin --query --xpath //group")
    result = set_up_unattended(lab, "convert: yes")
    assert result.returncode == 0 and "It is running on bob" in words(result)
    assert sh(lab, "bob", "cibadmin --query --xpath //group") == group
    assert sh(lab, "alice", "journalctl -u dovecot | grep -c 'Started dovecot'") \
        == sh(lab, "alice", "journalctl -u dovecot | grep -c 'Stopped dovecot'")
    assert subjects(lab, ANNA) == ["from before", "updated"]
    assert sh(lab, "bob", "redis-cli get learnt; cat /var/lib/keys/k") == "alice\nk"
    assert sh(lab, "bob", "ls /var/lib/redis.before-mailha") == "dump.rdb"
    wait_for("a clean check", lambda: check(lab, "bob").returncode == 0)


def test_converted_site_survives_power_cut(lab):
    sh(lab, "bob", "redis-cli set learnt later; adduser --quiet --disabled-password --gecos '' "
       "--no-create-home carl; sync")
    wait_for("the new user on the standby", lambda: "carl" in sh(lab, "alice", "cat /etc/passwd"))
    power_cut(lab, "bob", "alice")
    message_arrives(lab, "converted", ANNA, ANNA, PASSWORD)
    assert sh(lab, "alice", "redis-cli get learnt") == "later"
    wait_for_pair(lab)
    wait_for("a clean check", lambda: check(lab, "alice").returncode == 0)
