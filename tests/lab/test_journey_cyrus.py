# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of a site with Debian's Postfix and Cyrus, which setup gets as typed answers."""

from __future__ import annotations

import json
import re
import shlex

import pytest

import runbooks
from bare_machines import answer, answer_until_restart, drill, log_in, prompts
from cyrus_disk import INDEX, TEAR
from cyrus_site import PASSWORD, USER, has_old_mail, message_arrives, single_server
from foreign_server import ForeignServer
from journeys import (fail_script_and_resume, healthy, messages_to, repeat_until_success, succeed,
                      switch_over)
from mirrored import active, other, task
from restoring import DIRECTORY, extract, save
from waiting import wait_for
from whole_sites import check, sh, succeeds, wait_for_pair

pytestmark = pytest.mark.each_debian

RESOURCE = "cyrus_imapd"

WELCOME = r"""welcome() { printf '\033[1mGr\374\337e' | tee /dev/stderr; }
welcome; trap welcome EXIT"""

NEW_CERTIFICATE = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=mail.town.example " \
    "-keyout /etc/ssl/imap.key -out /etc/ssl/imap.crt"

# Without a relay, Pacemaker sends the alerts.
ALERTS = [["email address for alerts", "admin@elsewhere.example"]]


@pytest.fixture(scope="module")
def lab(mail_layer):
    with single_server(mail_layer) as lab:
        yield lab


@pytest.fixture(scope="module")
def remote_server(lab):
    """The mail server of an outside domain."""
    server = ForeignServer(lab)
    yield server
    server.close()


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, f"{USER}@town.example", USER, PASSWORD) as sent:
        yield sent


@pytest.fixture(scope="module")
def runs(lab, remote_server):
    """The results of setup before and after it has reset alice."""
    return answer_until_restart(lab, *ALERTS), answer(lab, *ALERTS)


def test_setup_creates_a_working_pair(lab, runs):
    result = runs[1]
    output = " ".join(result.stdout.split())
    assert result.returncode == 0 and "Cyrus is running in the cluster, on alice" in output
    assert output.count(f"a test message for {USER}@town.example is stored in the mailbox") == 2
    assert "'saslpasswd2 -u alice -c USER'" in output
    assert "from the programs on bob" in output or "cron on bob does not reach root@" in output
    assert has_old_mail(lab)
    client = log_in(lab, USER, PASSWORD)
    client.select("INBOX")
    assert client.search(None, "SUBJECT", "mailha-rehearsal")[1] == [b""]
    check_result = check(lab, "alice")
    assert check_result.returncode == 0, check_result.stdout


def test_setup_asks_at_most_fourteen_questions_and_none_after_the_restart(runs):
    asked = prompts(runs[0])
    assert len(set(asked)) == len(asked) <= 14, asked
    assert "/dev/san-mail" in asked[-1] and not prompts(runs[1])


def test_cyrus_disk_uses_data_journaling(lab):
    output = lab.execute("alice", ["tune2fs", "-l", "/dev/san-mail"], timeout=60).stdout
    assert re.search(r"^Default mount options:.* journal_data\b", output, re.M), output


def test_drill_loses_no_message(lab, traffic):
    message_arrives(lab, "first")
    assert " s  alice fenced\n" in drill(lab, USER, PASSWORD)
    assert has_old_mail(lab)
    wait_for_pair(lab)  # the drill waits only for alice's SSH server
    wait_for("the history on alice", lambda: re.search(
        r"(?s)Last failover +\d.*Last drill +\d", task(lab, "alice", "status", "--here").stdout))
    assert "bob fenced alice" in task(lab, "bob", "why", "--all").stdout
    repeat_until_success(lab, "bob", "why")


def test_failover_sends_alerts(remote_server):
    wait_for("the alert", lambda: "cyrus_imapd runs on bob" in str(remote_server.subjects()))
    subjects = remote_server.subjects()
    for expected in ("alerts about this cluster arrive here",
                     "alice was switched off by the cluster (fencing)"):
        assert any(expected in subject for subject in subjects), subjects
    assert len(subjects) <= 5, subjects


@pytest.mark.weekly
def test_failed_logins_send_an_alert(lab, remote_server):
    lab.execute("bob", ["systemctl", "mask", "--runtime", "--now", "saslauthd"], timeout=60)
    wait_for("the alert", lambda: "cyrus_imapd on bob is degraded" in str(remote_server.subjects()))
    lab.execute("bob", ["sh", "-euc", "systemctl unmask --runtime saslauthd; "
                        "systemctl start saslauthd; crm_resource --cleanup -r cyrus_imapd"],
                timeout=60)


def test_mail_is_delivered_after_failover(lab):
    message_arrives(lab, "second")


def test_all_users_can_log_in_after_failover(lab):
    """This includes system users, and a user who was created after setup."""
    log_in(lab, "bert", PASSWORD)
    log_in(lab, "cyrus", PASSWORD)
    lab.execute("bob", ["sh", "-euc", f"echo {PASSWORD} | saslpasswd2 -p -u alice -c frida"],
                timeout=60)
    log_in(lab, "frida", PASSWORD)


def test_certbot_runs_only_on_active_node(lab):
    wait_for("alice in the cluster", lambda: lab.online("bob") == {"alice", "bob"})
    unit = "[Service]\\nType=oneshot\\nExecStart=/usr/bin/touch /run/renewed\\n"
    renewed = []
    for node in lab.plan.nodes:
        lab.execute(node, ["sh", "-euc",
                           f"printf '{unit}' >/etc/systemd/system/certbot.service"], timeout=60)
        runbooks.run(lab, node, "certificate.certbot")
        result = lab.execute(node, ["sh", "-c", "systemctl start certbot; ls /run/renewed"],
                             timeout=60, check=False)
        renewed += [node] * (result.returncode == 0)
    assert renewed == ["bob"]


def findings_in_status(lab, node):
    """Return the warnings of a new comparison, by name."""
    def complete_report():
        report = json.loads(task(lab, node, "status", "--probe", "--json").stdout)
        return None if report["unknown"] else report

    report = wait_for("a status that covers both nodes", complete_report)
    return {finding["check"]: finding for finding in report["findings"]
            if finding["level"] != "note"}


@pytest.mark.weekly
def test_config_sync_heals_after_roots_password_is_renewed(lab):
    node = healthy(lab)
    standby = other(lab, node)
    sh(lab, standby, "echo root:s3cret | chpasswd; chage -M 90 -d 2020-01-01 root")
    sh(lab, node, "systemctl restart 'mailha-sync@*.service'")
    assert f"run 'passwd root' on {standby}" in task(lab, node, "sync", "push").stderr
    sh(lab, standby, "printf 'n3w-s3cret\\nn3w-s3cret\\n' | passwd root")
    repeat_until_success(lab, node, "sync", "push")


def test_text_of_the_login_shell_disturbs_nothing(lab):
    """The later stages keep this text."""
    node = active(lab)
    for name in lab.plan.nodes:
        sh(lab, name, f"sed -i '1i . /root/welcome' /root/.bashrc; echo {shlex.quote(WELCOME)} "
                      ">/root/welcome")
    sh(lab, node, "echo 1 >/etc/postfix/after-welcome; mailha sync push")
    assert sh(lab, other(lab, node), "cat /etc/postfix/after-welcome") == "1"
    repeat_until_success(lab, other(lab, node), "status", "--probe")


def test_users_and_system_groups_follow_the_active_node(lab):
    node = active(lab)
    entries = "getent group webmail; getent passwd carla dora || :"
    for change in ("groupadd --gid 700 webmail; useradd carla; useradd dora", "userdel dora"):
        expected = sh(lab, node, f"{change}; {entries}")
        wait_for("the same accounts", lambda: sh(lab, other(lab, node), f"set +e; {entries}")
                 == expected)


@pytest.mark.weekly
def test_status_names_what_the_standby_lacks_and_the_remedies_work(lab):
    """The next stage finds the pair healthy, and switches over to the repaired node."""
    node = active(lab)
    standby = other(lab, node)
    # Older kernels rename an interface only while it is down.
    sh(lab, standby, """groupadd --gid 701 monitoring; chmod -x /usr/sbin/cyrmaster
        ip link set eth0 name ens192 ||
            printf 'link set %s\\n' 'eth0 down' 'eth0 name ens192' 'ens192 up' | ip -batch -""")
    sh(lab, node, """groupadd --gid 701 archive
        postconf -M 'keep/unix=keep unix - n n - - pipe user=nobody:archive argv=/bin/true'
        mailha sync push""")
    findings = findings_in_status(lab, node)
    assert "/usr/sbin/cyrmaster, which cyrus-imapd" in findings["program-missing"]["found"]
    sh(lab, standby, "chmod +x /usr/sbin/cyrmaster")
    for name in ("account-missing", "address-interface"):
        sh(lab, findings[name]["node"], findings[name]["remedy"])
    sh(lab, node, "crm_resource --wait")


@pytest.mark.weekly
def test_remedies_for_a_user_its_group_and_a_masked_unit_work(lab):
    node = active(lab)
    standby = other(lab, node)
    sh(lab, standby, "useradd --uid 702 --gid nogroup monitor; systemctl mask cyrus-imapd")
    sh(lab, node, """useradd --uid 702 --gid nogroup keeper
        postconf -M 'keep/unix=keep unix - n n - - pipe user=keeper:archive argv=/bin/true'
        mailha sync push""")
    findings = findings_in_status(lab, node)
    for name in ("account-missing", "masked"):
        sh(lab, standby, findings[name]["remedy"])
    sh(lab, node, "usermod --append --groups archive keeper; mailha sync push")
    sh(lab, standby, "usermod --groups '' keeper")
    sh(lab, standby, findings_in_status(lab, node)["groups-differ"]["remedy"])
    # Where master.cf had no pipe before, this one would need another run of setup.
    sh(lab, node, "postconf -MX keep/unix; mailha sync push")


@pytest.mark.weekly
def test_remedy_makes_cyrus_present_a_renewed_certificate(lab):
    def remedies():
        report = json.loads(task(lab, node, "status", "--probe", "--json").stdout)
        return [finding["remedy"].partition(";")[0] for finding in report["findings"]
                if "that clients get" in finding["found"]]

    node = active(lab)
    sh(lab, node, f"""{NEW_CERTIFICATE} -days 1; chown cyrus /etc/ssl/imap.*
        sed -i '/^tls_server_/d' /etc/imapd.conf
        printf 'tls_server_%s: /etc/ssl/imap.%s\\n' cert crt key key >>/etc/imapd.conf
        echo 'allowstarttls: yes' >>/etc/imapd.conf    # the default is no on Debian 13
        pkill -HUP -x cyrmaster""")
    [remedy] = wait_for("the old certificate", remedies)
    sh(lab, node, f"{NEW_CERTIFICATE} -days 900; {remedy}")
    wait_for("the new certificate", lambda: not remedies())


def test_switchover_moves_cyrus_and_its_storage(lab, traffic):
    node = healthy(lab)
    switch_over(lab, traffic, node)
    assert "block /data ext4" in succeed(lab, other(lab, node), "storage")
    assert task(lab, node, "storage").returncode == 1


@pytest.mark.weekly
def test_mail_is_not_reported_as_down_just_after_a_cleanup(lab):
    node = healthy(lab)
    status = sh(lab, node, f"crm_resource --refresh --force -r {RESOURCE}; mailha status || :")
    assert f"Cyrus is running on {node}" in status


def test_damaged_mailbox_is_repaired(lab):
    node = healthy(lab)
    log_in(lab, "cyrus", PASSWORD).create("user.bert")
    bert = log_in(lab, "bert", PASSWORD)
    assert bert.append("INBOX", None, None, b"Subject: kept\r\n\r\nx\r\n")[0] == "OK"
    bert.logout()
    directory = sh(lab, node, "/usr/lib/cyrus/bin/mbpath -m user.bert")
    lab.execute(node, ["python3", "-", f"{directory}/{INDEX}"], input=TEAR, timeout=60)
    damaged = task(lab, node, "mailboxes", RESOURCE)
    assert damaged.returncode == 1 and "bert" in damaged.stdout
    assert "has been repaired" in succeed(lab, node, "mailboxes", "--repair", RESOURCE)
    assert log_in(lab, "bert", PASSWORD).select("INBOX") == ("OK", [b"1"])


def test_guards_keep_cyrus_from_starting_on_the_standby(lab):
    standby = other(lab, healthy(lab))
    succeed(lab, standby, "guards", "off", RESOURCE)
    assert RESOURCE not in succeed(lab, standby, "guards", "show")
    succeed(lab, standby, "guards", "on", RESOURCE)
    sh(lab, standby, "systemctl start cyrus-imapd")
    assert not succeeds(lab, standby, "systemctl is-active cyrus-imapd")


def test_postfix_stays_stopped_after_a_failed_script_until_the_remedy(lab):
    fail_script_and_resume(lab)


def test_no_acknowledged_message_is_lost(traffic):
    traffic.require_all()


def test_restore_on_the_pair_brings_deleted_messages_back(lab, traffic):
    node = healthy(lab)
    extract(lab, node, save(lab, node))
    client = log_in(lab, USER, PASSWORD)
    client.select("INBOX")
    client.store("1:*", "+FLAGS", r"\Deleted")
    assert client.expunge()[0] == "OK" and client.select("INBOX")[1] == [b"0"]
    assert "warning" not in succeed(lab, node, "restore", DIRECTORY, "--yes")
    traffic.require_all()
    save(lab, node)
