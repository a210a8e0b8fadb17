# SPDX-License-Identifier: GPL-2.0-or-later
"""The probe finds what strangers and users meet at a real Postfix and Dovecot, and nothing else."""

from __future__ import annotations

import re
import sys
import time

import pytest

from conftest import SUITE
from mailserver.recipe import DOVECOT
from probed_site import (ADDRESS, ADDRESS6, GREYLISTING, PROBE, SILENT_PORT, STRANGER,
                         TEMPFAILING_MILTER, ProbedSite)
from twonode import layer
from twonode.bare import BareSandbox
from waiting import wait_for

pytestmark = pytest.mark.each_debian

FLOWS = "a test message is accepted and delivered, and its recipient can log in"
ERROR = re.compile(r".*(?:warning|error|fatal|reject|lost connection|improper|failed).*", re.I)
MISSPELT = "reject_non_fqdn_recipent"

CRASHING_POLICY = """
printf '#!/usr/bin/python3\\nimport gone_after_an_upgrade\\n' >/opt/policy; chmod 755 /opt/policy
postconf -M 'policy/unix=policy unix - n n - 0 spawn user=nobody argv=/opt/policy'
"""
POSTSCREEN = """
postconf -M 'smtp/inet=smtp inet n - y - 1 postscreen' 'smtpd/pass=smtpd pass - - n - - smtpd'
postconf postscreen_cache_map=
"""
UNSTEADY_POLICY = f"""{CRASHING_POLICY}
cat >/opt/policy <<'END'
#!/bin/sh
while read line; do
    [ "$line" ] && continue
    if mkdir /tmp/odd 2>/dev/null; then action=DUNNO; else rmdir /tmp/odd; action='451 4.3.0 x'; fi
    printf 'action=%s\\n\\n' "$action"
done
END
postconf smtpd_restriction_classes=unsteady 'unsteady=check_policy_service unix:private/policy'
"""
DEAD_RESOLVER = "echo 'nameserver 127.0.0.9' >/var/spool/postfix/etc/resolv.conf\n"


def restrict(restrictions, stage="recipient"):
    return f"postconf 'smtpd_{stage}_restrictions=permit_mynetworks, {restrictions}'\n"


def submission(setting):
    return f"postconf -P 'submission/inet/{setting}'\n"


def variant(*values, id):
    return pytest.param(*values, id=id, marks=pytest.mark.weekly)


def failures(result):
    return [(test.kind, test.state) for test in result.tests if test.has_failed]


@pytest.fixture(scope="module")
def started(image):
    software = layer.ensure(SUITE, DOVECOT, lambda line: print(line, file=sys.stderr))
    with BareSandbox(image, layers=[software]) as sandbox:
        yield ProbedSite(sandbox, software)


@pytest.fixture
def site(started):
    started.reset()
    yield started
    print(started.log())


def test_healthy_site_logs_no_error_and_submits_one_message_an_hour(site):
    site.change_postfix(restrict("reject_unauth_pipelining reject_non_fqdn_helo_hostname "
                                 "permit_sasl_authenticated reject_unknown_sender_domain"))
    result = site.probe()
    assert result.verdict() == ("ok", FLOWS)
    assert {test.kind for test in result.tests} >= {"outside", "resolver", "relay", "address"}
    assert {certificate.endpoint for certificate in result.certificates} == {
        f"{address}:{port}" for address in (ADDRESS, f"[{ADDRESS6}]")
        for port in (25, 110, 143, 465, 587, 993, 995, 4190)}
    assert site.probe(later=60).verdict() == ("ok", FLOWS)
    wait_for("two logins on each port", lambda: site.log().count(" auth=1 ") == 4)
    assert site.log().count("sasl_username") == 2
    site.probe(later=70, by_hand=True)
    wait_for("two more messages", lambda: site.log().count("sasl_username") == 4)
    assert not ERROR.findall(site.log()) and set(re.findall("to=<(.*?)>", site.log())) == {PROBE}


@pytest.mark.parametrize("fault, cause", [
    pytest.param(CRASHING_POLICY + restrict("check_policy_service unix:private/policy"),
                 "private/policy", id="policy crashes"),
    pytest.param(restrict(MISSPELT), MISSPELT, id="restriction misspelt"),
    pytest.param(DEAD_RESOLVER + restrict("reject_unknown_sender_domain"), "450 4.1.8",
                 id="resolver dead"),
    variant(DEAD_RESOLVER + restrict("reject_unknown_helo_hostname", "helo"), "DNS", id="helo"),
    variant(restrict(f"check_policy_service {GREYLISTING} {MISSPELT}"), MISSPELT, id="greylisted")])
def test_fault_behind_permit_mynetworks_is_an_outage(site, fault, cause):
    site.change_postfix(fault)
    state, text = site.verdict()
    assert state == "critical" and text.startswith("mail from outside is refused") and cause in text
    assert "postmaster" not in site.log() and "reject:" not in site.log()
    assert site.reply_to_stranger() in (450, 451)


@pytest.mark.parametrize("fault", [
    pytest.param(f"{POSTSCREEN}postconf -P smtpd/pass/smtpd_sender_restrictions="
                 f"permit_mynetworks,{MISSPELT}", id="option behind postscreen"),
    variant(restrict(MISSPELT) + "postconf virtual_mailbox_domains=inline:{example.com=x}",
            id="domains in a table"),
    variant(restrict(MISSPELT) + "postconf -P smtp/inet/smtpd_upstream_proxy_protocol=haproxy",
            id="proxy"),
    variant(restrict(MISSPELT, "data") + "postconf virtual_mailbox_maps=static:x", id="data")])
def test_misspelt_restriction_is_found_without_a_test_mailbox(site, fault):
    site.change_postfix(fault)
    assert failures(site.probe(mailbox="")) == [("outside", "critical")]


@pytest.mark.parametrize("policy, not_probed", [
    pytest.param(restrict(f"check_policy_service {GREYLISTING}"), "mail from outside",
                 id="greylisting"),
    pytest.param("postconf 'smtpd_sender_restrictions=check_sender_access inline:{<>=REJECT}'",
                 "filtering, mail from outside", id="no null sender"),
    variant(f"postconf 'smtpd_recipient_restrictions=check_policy_service {GREYLISTING}'",
            "filtering, mail from outside", id="greylisting for all"),
    variant(restrict("reject", "client"), "mail from outside", id="behind a gateway"),
    variant(submission("smtpd_sender_restrictions=reject"), "submission", id="may not send"),
    variant(submission("smtpd_upstream_proxy_protocol=haproxy"), "submission", id="proxy")])
def test_site_that_rejects_the_probe_stays_green(site, policy, not_probed):
    site.change_postfix(policy)
    state, text = site.verdict()
    assert state == "ok" and f"not probed: {not_probed}" in text
    assert site.log().count(": 554 ") <= 1, "fail2ban counts each rejection"


def test_submission_without_sasl_is_an_outage(site):
    site.change_postfix(submission("smtpd_sasl_path=private/renamed"))
    state, text = site.verdict()
    assert state == "critical" and text.startswith(f"users cannot send mail: {ADDRESS}:587")


def test_milter_that_tempfails_for_users_is_an_outage_until_its_repair(site):
    site.change_postfix(submission(f"smtpd_milters={TEMPFAILING_MILTER}"))
    state, text = site.verdict()
    assert state == "critical" and "answers a user's message with '451 4.7.1" in text
    site.change_postfix(submission("smtpd_milters="))
    assert site.probe().verdict() == ("ok", FLOWS)


@pytest.mark.parametrize("setting, kind", [
    ("smtpd_relay_restrictions=permit_mynetworks,reject_unauth_destination", "relay"),
    variant("smtpd_sasl_auth_enable=no", "submission", id="no AUTH")])
def test_users_who_can_no_longer_send_are_a_warning(site, setting, kind):
    site.probe()
    site.change_postfix(submission(setting))
    assert failures(site.probe(by_hand=True)) == [(kind, "warning")]


@pytest.mark.weekly
def test_refused_password_is_not_tried_at_the_submission_ports(site):
    assert failures(site.probe(password="wrong")) == [("login", "warning")]
    assert "SASL" not in site.log()


def test_domain_in_mydestination_is_reported(site):
    site.change_postfix("postconf mydestination=example.com")
    assert site.verdict() == ("warning", f"{ADDRESS} refuses mail for the test mailbox {PROBE}")


def test_renewed_certificate_counts_only_after_the_reload(site):
    def expiring():
        result = site.probe()
        return {certificate.endpoint.rpartition(":")[2] for certificate in result.certificates
                if certificate.expires_soon(result.time)}

    site.change_dovecot("cd /etc/dovecot/private; "
                        "openssl req -x509 -key dovecot.key -days 1 -subj /CN=old -out dovecot.pem")
    assert expiring()
    site.sh("cp /etc/postfix/dovecot.pem /etc/dovecot/private")
    assert expiring() == {"110", "143", "993", "995", "4190"}
    site.change_dovecot(":")
    assert not expiring()


def test_port_that_closes_at_the_ipv6_address_is_a_warning(site):
    site.probe()
    site.change_dovecot("echo 'listen = *' >>/etc/dovecot/local.conf")
    assert site.verdict() == ("warning", f"nothing is listening on [{ADDRESS6}]:143")
    site.sh(site.probe().failed[0].remedy.partition("intended: ")[2])
    state, text = site.probe().verdict()
    assert state == "ok" and f"not probed: [{ADDRESS6}]:143" in text


def test_dead_relay_host_is_a_warning_until_mail_leaves(site):
    def late_failures():
        """By that clock, the probe's own message would be overdue in the queue."""
        return [failure for failure in failures(site.probe(later=1900)) if failure[0] != "queue"]

    site.change_postfix("postconf 'relayhost=[127.0.0.1]:2525'")
    site.sh("echo x | sendmail -f anna@example.com far@example.net")
    wait_for("the deferral", lambda: "Connection refused" in site.sh("postqueue -j"))
    deferred = int(time.time())
    assert late_failures() == [("outgoing", "warning")]
    # The queue and the log have whole seconds, so only a later second proves the order.
    wait_for("the next second", lambda: int(time.time()) > deferred)
    site.change_postfix("smtp-sink -u nobody 127.0.0.1:2525 5 </dev/null >/dev/null 2>&1 &")
    wait_for("the relay", lambda: site.sh("ss -Hltn sport = 2525"))
    site.sh("echo x | sendmail -f anna@example.com next@example.net")
    wait_for("the delivery", lambda: re.search("next@.*status=sent", site.log()))
    assert not late_failures()


@pytest.mark.weekly
def test_queue_that_stands_still_for_five_minutes_is_a_warning(site):
    site.sh("kill -STOP $(pgrep -x qmgr)")
    try:
        site.sh("echo x | sendmail -f anna@example.com far@example.net")
        wait_for("the message", lambda: '"incoming"' in site.sh("postqueue -j"))
        assert not failures(site.probe(later=200, mailbox=""))
        state, text = site.verdict(later=310, mailbox="")
    finally:
        site.sh("kill -CONT $(pgrep -x qmgr)")
    assert (state, text) == (
        "warning", "a message has been waiting for 5 min without a delivery attempt")
    wait_for("the attempt", lambda: not re.search('"incoming"|"active"', site.sh("postqueue -j")))
    assert not failures(site.probe(later=310, mailbox=""))


def test_message_that_the_next_probe_finds_queued_is_unknown(site):
    site.change_postfix(f"postconf 'transport_maps=inline:{{{PROBE}=lmtp:inet:127.0.0.1:"
                        f"{SILENT_PORT}}}'")
    assert site.probe(arrival=0).verdict()[0] == "ok"
    state, text = site.probe(arrival=0).verdict()
    assert state == "unknown" and "waiting in the queue" in text


def test_relay_that_bounces_everything_is_a_warning_until_the_reload(site):
    site.change_postfix("postconf 'relayhost=[127.0.0.1]:2526'\n"
                        "smtp-sink -u nobody -f rcpt 127.0.0.1:2526 5 </dev/null >/dev/null 2>&1 &")
    wait_for("the relay", lambda: site.sh("ss -Hltn sport = 2526"))
    site.sh(f"echo x | sendmail -N never -f {PROBE} x@a.example x@b.example x@c.example")
    wait_for("the bounces", lambda: site.log().count("status=bounced") == 3)
    assert failures(site.probe()) == [("outgoing", "warning")]
    site.change_postfix("postconf relayhost=")
    assert not failures(site.probe())


def test_every_second_session_failing_is_a_warning_until_the_reload(site):
    site.change_postfix(
        UNSTEADY_POLICY + restrict(f"check_client_access inline:{{{STRANGER}=unsteady}}"))
    assert [site.reply_to_stranger() for _ in range(10)] == [250, 451] * 5
    wait_for("the deliveries", lambda: site.log().count("status=sent") == 5)
    assert failures(site.probe()) == [("incoming", "warning")]
    site.change_postfix(":")
    assert not failures(site.probe())


@pytest.mark.parametrize("stage", ["end_of_data", variant("client", id="client")])
def test_rejected_probe_is_green_once_other_mail_is_delivered(site, stage):
    site.change_postfix(f"postconf 'smtpd_{stage}_restrictions=permit_sasl_authenticated "
                        f"check_client_access inline:{{{ADDRESS}=REJECT}}'")
    assert failures(site.probe()) == [("message", "warning")]
    assert site.reply_to_stranger() == 250
    wait_for("the deliveries", lambda: site.log().count("status=sent") == 3)
    state, text = site.probe().verdict()
    assert state == "ok" and "other mail is delivered" in text
