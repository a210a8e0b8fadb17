# SPDX-License-Identifier: GPL-2.0-or-later
"""A fault that follows the mail to the other node costs only the service that has it."""

from __future__ import annotations

import contextlib
import os
import smtplib

import pytest
from bare_machines import ADDRESS, set_up_unattended
from conftest import SUITE, keep
from example_site import under_load
from failing_starts import failing_start
from failover.cluster import Cluster
from failover.products.bluemind import SERVICES, BlueMind
from journeys import healthy, messages_to
from mailserver.sites import FOR_TOWN, INSTALL, PASSWORD, SHOP
from mirrored import other, task
from waiting import wait_for
from whole_sites import sh, site, succeeds, words

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(1800)]

ANNA = "anna@shop.example"

DAMAGED_INDEX = "/etc/systemd/system/bm-elasticsearch.service.d/damaged.conf"
DAMAGE_INDEX = f"""mkdir -p $(dirname {DAMAGED_INDEX})
printf '[Service]\\nExecStart=\\nExecStart=/bin/false\\n' >{DAMAGED_INDEX}; systemctl daemon-reload
"""
RETIRED_HOST = (
    "sed -i 's|^http {|&\\nserver { listen 81; location / { proxy_pass http://wiki.invalid; } }|' "
    "/etc/nginx/nginx.conf"
)
BEHIND_PROXY = """touch /etc/nginx/bm-nginx-use-proxy-protocol
sed -i 's/listen 443 ssl;/listen 443 ssl proxy_protocol;/' /etc/nginx/nginx.conf
grep -c proxy_protocol /etc/nginx/nginx.conf"""
FILL_RUN = """mount -o remount,size=$(($(df -k --output=used /run | tail -n 1) + 1024))k /run
cat /dev/zero >/run/fill || true"""


def on_both(lab, script):
    for node in lab.plan.nodes:
        sh(lab, node, script)


def wait_for_reason(lab, node, reason):
    """Wait until the monitor on a node reports that the resource lacks a service."""
    pattern = f"monitor.* on {node} .*running without {reason}"
    wait_for(pattern, lambda: succeeds(lab, node, f"crm_mon -1 | grep '{pattern}'"), timeout=600)
    print(sh(lab, node, "crm_mon -1f"))


def wait_until_complete(lab, node):
    is_complete = 'test -z "$(ls /run/mailha/partial)"'
    wait_for("the missing service", lambda: succeeds(lab, node, is_complete), timeout=120)


def invocation(lab, node, unit):
    return sh(lab, node, f"systemctl show -P InvocationID {unit}")


def reply_to_recipient(lab, recipient):
    with contextlib.closing(smtplib.SMTP()) as client:
        client.sock = lab.connect(ADDRESS, 25, 30)
        client.getreply()
        client.helo("mx.example.net")
        client.mail("a@example.net")
        return client.rcpt(recipient)[0]


@pytest.fixture(scope="class")
def example(image):
    cluster = Cluster(BlueMind(), f"t{os.getpid()}-ln", SUITE)
    with keep(cluster.lab):
        cluster.up()
        with under_load(cluster, per_second=0.2) as example:
            yield example


@pytest.fixture(scope="class")
def lab(image):
    with site("ln", FOR_TOWN, SHOP) as lab:
        on_both(lab, f"{INSTALL} nftables")
        assert set_up_unattended(lab).returncode == 0
        yield lab


@pytest.fixture(scope="class")
def traffic(lab):
    with messages_to(lab, ANNA, ANNA, PASSWORD, per_second=0.5) as sent:
        yield sent


class TestExample:
    def test_mail_flows_without_the_index_and_nginx_until_they_return(self, example):
        lab, (first, last) = example.lab, example.roles()
        on_both(lab, f"{DAMAGE_INDEX}{BEHIND_PROXY}; {RETIRED_HOST}")
        sh(lab, first, "crm_standby -v on")
        wait_for_reason(lab, last, "elasticsearch and 1 more")
        example.flows()
        assert "running without elasticsearch" in words(task(lab, last, "status"))
        assert f"{SERVICES} came back only in part" in words(task(lab, last, "why"))
        postfix = invocation(lab, last, "postfix@-")

        sh(lab, first, "crm_standby -D")
        on_both(lab, f"rm {DAMAGED_INDEX}; systemctl daemon-reload")
        cause = "journalctl --since=-2min | grep -c 'without nginx: .*host not found in upstream'"
        wait_for("the index", lambda: succeeds(lab, last, cause), timeout=120)
        on_both(lab, "sed -i /wiki.invalid/d /etc/nginx/nginx.conf")
        wait_until_complete(lab, last)

        assert succeeds(lab, last, "systemctl is-active bm-nginx bm-elasticsearch")
        assert invocation(lab, last, "postfix@-") == postfix
        assert example.cluster.state().only_place(SERVICES) == last
        assert not succeeds(lab, last, f"crm_mon -1f | grep '{SERVICES}.*fail-count'")
        example.require_all()


class TestPairOfSetup:
    def test_node_with_a_full_run_takes_over(self, lab, traffic):
        first = healthy(lab)
        last = other(lab, first)
        sh(lab, last, FILL_RUN)
        sh(lab, first, "crm_standby -v on")
        is_up = "systemctl is-active dovecot && systemctl is-active postfix@-"
        wait_for("the mail services", lambda: succeeds(lab, last, is_up), timeout=300)
        traffic.flows("with a full /run")
        sh(lab, last, "rm /run/fill; mount -o remount,size=50% /run")
        sh(lab, first, "crm_standby -D")

    def test_postfix_queues_mail_while_dovecot_starts_on_no_node(self, lab, traffic):
        first = healthy(lab)
        last = other(lab, first)
        sh(lab, first, "echo 'no such setting' >/etc/dovecot/conf.d/99-typo.conf; mailha sync push")
        sh(lab, first, "systemctl kill --signal=KILL dovecot")
        wait_for_reason(lab, last, "dovecot: .*99-typo.conf")
        assert succeeds(lab, last, "crm_mon -1f | grep 'dovecot_imapd.*fail-count=1000000'")
        wait_for("a queued message", lambda: succeeds(lab, last, "mailq | grep -c anna@"))
        assert reply_to_recipient(lab, "nobody@shop.example") == 450
        assert "running without dovecot" in words(task(lab, first, "status"))
        postfix = invocation(lab, last, "postfix@-")

        sh(lab, last, f"crm_resource --cleanup --node {first}; rm /etc/dovecot/conf.d/99-typo.conf")
        wait_until_complete(lab, last)
        assert healthy(lab) == last and invocation(lab, last, "postfix@-") == postfix
        wait_for("rejections", lambda: reply_to_recipient(lab, "nobody@shop.example") == 550)
        traffic.wait_for_all()

    def test_first_node_returns_if_the_other_one_refuses_the_data(self, lab, traffic):
        first = healthy(lab)
        sh(lab, first, "systemctl mask --runtime postfix@-.service")
        with failing_start(lab, other(lab, first), "mailha/site-mounts", 5):
            sh(lab, first, "systemctl kill --signal=KILL postfix@-")
            wait_for_reason(lab, first, "postfix: .*masked")
        assert succeeds(lab, first, "journalctl | grep -c 'so this node tries again'")
        assert succeeds(lab, first, "systemctl is-active dovecot")

        sh(lab, first, "systemctl unmask --runtime postfix@-.service")
        wait_until_complete(lab, first)
        traffic.flows("with Postfix")
        traffic.require_all()
