# SPDX-License-Identifier: GPL-2.0-or-later
"""Delivery after a start, an update and a script, and the retirement of a service."""

from __future__ import annotations

import pytest
from bare_machines import ADDRESS, log_in, set_up_unattended
from journeys import fail_script_and_resume, healthy, succeed
from mailserver.sites import FOR_TOWN, INSTALL, PASSWORD, SHOP
from mirrored import other, task
from newer_packages import add_repository, postinst, publish, starts
from waiting import wait_for
from whole_sites import power_cut, sh, site, subjects, succeeds, words

pytestmark = pytest.mark.weekly

USER = "anna@shop.example"

# The filter opens its port only while /run/slow is missing. Postfix would retry after an hour.
SITE = f"""
{SHOP}
{INSTALL} memcached cron
cd /etc/systemd/system
cat >filter.service <<'END'
[Service]
ExecStart=/bin/sh -c 'while [ -e /run/slow ]; do sleep 1; done; exec systemd-socket-activate \
    -l 127.0.0.1:10024 /lib/systemd/systemd-socket-proxyd 127.0.0.1:10025'
[Install]
WantedBy=multi-user.target
END
printf '[Service]\\nType=oneshot\\nExecStart=/bin/true\\n' >/lib/systemd/system/fetch.service
printf '[Timer]\\nOnCalendar=daily\\n[Install]\\nWantedBy=timers.target\\n' >fetch.timer
systemctl enable --now filter fetch.timer
postconf -M 'filter/unix=filter unix - - y - - smtp' \
    '127.0.0.1:10025/inet=127.0.0.1:10025 inet n - y - - smtpd -o content_filter='
postconf 'content_filter=filter:[127.0.0.1]:10024' minimal_backoff_time=1h maximal_backoff_time=1h
systemctl restart postfix@-
"""

RESTORE = ("run", "--", "sh", "-c", "systemctl stop dovecot filter; exit 7")


@pytest.fixture(scope="module")
def lab(image):
    with site("f", FOR_TOWN, SITE) as lab:
        assert set_up_unattended(lab).returncode == 0
        yield lab


def send(subject):
    return f"for n in 1 2 3 4 5 6 7 8; do echo Subject: {subject} | sendmail {USER}; done"


def arrives(lab, subject):
    wait_for(f"the messages '{subject}'", lambda: (subjects(lab, USER) or []).count(subject) >= 8)


def is_deferred(lab, node):
    return succeeds(lab, node, "[ $(postqueue -j | grep -c deferred) -ge 8 ]")


def test_update_leaves_neither_deferred_mail_nor_an_old_process(lab):
    node = healthy(lab)
    add_repository(lab)
    script = (
        f"mailha here || exit 0; systemctl stop filter; {send('update')}; "
        "until [ $(postqueue -j | grep -c deferred) -ge 8 ]; do sleep 1; done; "
        'pgrep -x "qmgr|pickup" >/run/old-processes'
    )
    publish(lab, "memcached", script=postinst(script))
    session = log_in(lab, USER, PASSWORD, ADDRESS)
    succeed(lab, node, "update", "--yes")
    arrives(lab, "update")
    assert not sh(lab, node, "test -s /run/old-processes; ps h $(cat /run/old-processes) || :")
    assert session.select("INBOX")[0] == "OK"


def test_services_stay_stopped_after_a_failed_restore_until_the_remedy(lab):
    node, before = healthy(lab), starts(lab)
    standby = other(lab, node)
    assert task(lab, standby, *RESTORE).returncode == 125
    assert task(lab, node, *RESTORE).returncode == 7
    sh(lab, node, send("restore"))
    monitor = "OCF_RESKEY_CRM_meta_interval=30000 /usr/lib/ocf/resource.d/mailha/dovecot monitor"
    sh(lab, node, f"mailha watch; OCF_RESOURCE_INSTANCE=dovecot_imapd {monitor}")
    assert "mailha run --resume" in words(task(lab, standby, "status", "--probe"))
    assert "'mailha run'" in task(lab, standby, "switchover", "--yes").stderr
    wait_for("deferred mail", lambda: is_deferred(lab, node))
    assert not succeeds(lab, node, "systemctl is-active dovecot filter")
    succeed(lab, node, "run", "--resume")
    arrives(lab, "restore")
    assert healthy(lab) == node and starts(lab) == before
    fail_script_and_resume(lab)


def test_retired_services_are_disabled_on_both_nodes(lab):
    node = healthy(lab)
    standby = other(lab, node)
    sh(lab, standby, "systemctl enable memcached fetch.timer")
    sh(lab, node, "systemctl mask memcached fetch.service")
    assert "the retired fetch.service, fetch.timer, memcached" in words(set_up_unattended(lab))
    for name in lab.plan.nodes:
        assert not succeeds(lab, name, "systemctl is-active memcached fetch.timer")
        assert not succeeds(lab, name, "systemctl is-enabled memcached fetch.timer")
        assert not succeeds(lab, name, "ls /etc/systemd/system/memcached.service.d")
    assert not succeeds(lab, standby, "ls /etc/rc2.d/S*memcached")


def test_failover_works_during_a_pause_and_mail_follows_a_slow_filter(lab):
    node = healthy(lab)
    standby = other(lab, node)
    assert task(lab, node, *RESTORE).returncode == 7
    sh(lab, standby, "touch /run/slow")
    power_cut(lab, node, standby)
    sh(lab, standby, send("failover"))
    wait_for("deferred mail", lambda: is_deferred(lab, standby))
    sh(lab, standby, "rm /run/slow")
    arrives(lab, "failover")
    assert not succeeds(lab, standby, "systemctl is-active memcached fetch.timer")
    assert "not paused" in succeed(lab, standby, "run", "--resume")
