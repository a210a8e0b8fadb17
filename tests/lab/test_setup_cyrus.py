# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` and `mailha drill` from two bare machines with Debian's Postfix and Cyrus."""

from __future__ import annotations

import re

import pytest

import bare_machines
import foreign_server
import runbooks
from bare_machines import (ADDRESS, INTERRUPT, MAKE_MAILBOX, answer, answer_until_restart, drill,
                           let_in, log_in, machines)
from foreign_server import ForeignServer
from mailha.steps.state import BEGUN, PLAN, STOPPED
from mailserver.recipe import MAIL
from waiting import wait_for

pytestmark = [pytest.mark.releases, pytest.mark.slow]

USER, PASSWORD = "anna", "s3cret"

# Without a relay, Pacemaker sends the alerts.
ALERTS = [["email address for alerts", "admin@elsewhere.example"], ["relays the alerts", "none"]]

MAIN_CF = f"""\
compatibility_level = 3.6
myhostname = mail.town.example
mydestination = town.example, localhost
mailbox_transport = lmtp:unix:/run/cyrus/socket/lmtp
local_recipient_maps =
relayhost = [{foreign_server.ADDRESS}]
"""

ACCOUNT = f"""
# Only the group may open Cyrus's LMTP socket.
adduser --quiet postfix mail
echo "postmaster: {USER}" >/etc/aliases; newaliases
echo {PASSWORD} | saslpasswd2 -p -c {USER}
chown cyrus:mail /etc/sasldb2
# System users, which saslauthd checks by PAM. The user cyrus creates the mailboxes.
useradd --no-create-home --shell /usr/sbin/nologin bert
printf '%s:{PASSWORD}\\n' bert cyrus | chpasswd
adduser --quiet cyrus sasl
echo START=yes >>/etc/default/saslauthd
systemctl restart saslauthd
# The image has no links for init scripts, so "enable" would fail on them.
export SYSTEMCTL_SKIP_SYSV=1
systemctl enable --now cyrus-imapd postfix
python3 - <<END
{MAKE_MAILBOX.format(user=USER, password=PASSWORD)}
user = imaplib.IMAP4("127.0.0.1")
user.login("{USER}", "{PASSWORD}")
print(user.append("INBOX", None, None, b"Subject: from before\\r\\n\\r\\nx\\r\\n"))
END
mount /dev/san-full /mnt; echo mail >/mnt/precious; umount /mnt
"""


SLOW = f"""\
#!/bin/sh
# Pauses the migration, either while the mail server is stopped or while it still runs.
[ -e {STOPPED} ] && moment=off || moment=running
while [ -e {BEGUN} ] && [ -e /run/slow-$moment ]; do sleep 0.1; done
exec /usr/bin/rsync "$@"
"""

STEP = {"running": "copy the data to the mail disk while",
        "off": "copy what has changed in the meantime"}
"""The step at which SLOW pauses the migration."""

CONFIGURATION = ["sh", "-euc", "cat /etc/imapd.conf /etc/postfix/main.cf /etc/postfix/master.cf; "
                 "find /etc/systemd/system /run/systemd/system -name '*mailha*' "
                 "! -path '*/corosync.service.wants/*'"]
"""Prints what the migration changes and the rollback restores. The empty cluster stays."""


def site(mail_layer, main_cf=MAIN_CF):
    """Return a function that writes the configuration of Cyrus and Postfix on a machine."""
    services = re.sub(r"^\s*(nntp|http)\s.*\n", "", (mail_layer / "etc/cyrus.conf").read_text(),
                      flags=re.M)
    master = (mail_layer / "usr/share/postfix/master.cf.dist").read_text()
    imapd = re.sub("^sasl_pwcheck_method:.*", "sasl_pwcheck_method: auxprop saslauthd",
                   (mail_layer / "etc/imapd.conf").read_text(), flags=re.M) + "admins: cyrus\n"

    def provision(node, disk):
        (disk / "etc/cyrus.conf").write_text(services)
        (disk / "etc/imapd.conf").write_text(imapd)
        # LMTP runs outside the chroot, as Debian's Cyrus documentation says.
        (disk / "etc/postfix").mkdir(exist_ok=True)
        (disk / "etc/postfix/main.cf").write_text(main_cf)
        (disk / "etc/postfix/master.cf").write_text(re.sub(
            r"^(lmtp +unix +- +- +)y", r"\1n", master, flags=re.M))

    return provision


@pytest.fixture(scope="module")
def lab(mail_layer):
    """Two machines, and a mailbox with a message on alice."""
    with machines("c", site(mail_layer), disks={"mail": 64, "full": 16}, layers=(MAIL,)) as lab:
        lab.execute("alice", ["sh", "-eux"], input=ACCOUNT, timeout=120)
        let_in(lab)
        yield lab


@pytest.fixture(scope="module")
def remote_server(lab):
    """The mail server of an outside domain."""
    server = ForeignServer(lab)
    yield server
    server.close()


def message_arrives(lab, subject, address=ADDRESS):
    bare_machines.message_arrives(lab, subject, f"{USER}@town.example", USER, PASSWORD, address)


def has_old_mail(lab, address=ADDRESS):
    try:
        client = log_in(lab, USER, PASSWORD, address)
    except OSError:
        return False
    client.select("INBOX")
    return b"from before" in client.fetch("1", "(BODY[HEADER])")[1][0][1]


def test_disk_with_data_is_not_formatted(lab):
    """Setup reports the data before it powers off any node."""
    result = answer(lab, ["disk for the mail", "/dev/san-full"], ["disk for the mail", INTERRUPT])
    assert "/dev/san-full holds ext4 with precious" in result.stdout
    assert "The mail server is running as before; run 'mailha setup' to continue" in result.stdout
    assert "BMC" not in result.stdout
    lab.execute("alice", ["sh", "-euc", "mount /dev/san-full /mnt; cat /mnt/precious; umount /mnt"],
                timeout=60)


@pytest.mark.matrix
def test_wrong_password_is_reported_and_asked_again(lab):
    result = answer(lab, ["password", "wrong"], ["restart bob", INTERRUPT])
    assert "has another password for user 'operator'" in result.stdout
    assert "Each machine can reach the fencing device of the other machine" in result.stdout


@pytest.mark.matrix
def test_undo_before_migration_removes_the_cluster(lab):
    answer(lab, ["restart alice", "n"], ["restart bob", "n"], ["move the mail", INTERRUPT])
    assert lab.online("alice") == {"alice", "bob"}
    result = lab.execute("alice", ["mailha", "setup", "--undo"], input="\n", timeout=300)
    assert "alice and bob are as they were before the setup" in result.stdout
    for node in lab.plan.nodes:
        leftovers = lab.execute(node, [
            "sh", "-c", "ls /etc/corosync/corosync.conf /etc/mailha/bmc-* /var/lib/mailha/setup; "
            "systemctl is-active corosync pacemaker; grep mailha-setup /root/.ssh/authorized_keys"],
            timeout=60, check=False)
        assert leftovers.stdout.split() == ["inactive", "inactive"]
    let_in(lab)


@pytest.mark.matrix
def test_swapped_bmc_addresses_are_detected(lab):
    answer_until_restart(lab, ["BMC of alice", lab.plan.bmc_address("bob")],
                         ["BMC of bob", lab.plan.bmc_address("alice")])
    result = answer(lab, ["restart bob", INTERRUPT])
    assert f"{lab.plan.bmc_address('alice')} belongs to alice, not to bob" in result.stdout
    assert f"BMC of bob [{lab.plan.bmc_address('bob')}]" in result.stdout


@pytest.fixture(scope="module")
def ready(lab):
    """The same machines after all steps of setup except the migration."""
    # alice may already have restarted, in the test with the swapped BMC addresses.
    answer_until_restart(lab, ["move the mail", INTERRUPT])
    lab.execute("alice", ["sh", "-euc", f"cat >/usr/local/sbin/rsync <<'END'\n{SLOW}END\n"
                          "chmod 755 /usr/local/sbin/rsync"], timeout=60)
    return lab


def require_single_server(lab, configuration, subject):
    """Assert that alice serves alone, with its configuration from before the migration."""
    assert lab.execute("alice", CONFIGURATION, timeout=60).stdout == configuration
    address = lab.plan.address("alice")
    wait_for("Cyrus as before", lambda: has_old_mail(lab, address))
    message_arrives(lab, subject, address)


@pytest.mark.matrix
@pytest.mark.parametrize("moment", STEP)
def test_ctrl_c_rolls_back_the_migration(ready, moment):
    before = ready.execute("alice", CONFIGURATION, timeout=60).stdout
    ready.execute("alice", ["touch", f"/run/slow-{moment}"], timeout=60)
    result = answer(ready, until=[STEP[moment]], interrupted=True)
    ready.execute("alice", ["rm", f"/run/slow-{moment}"], timeout=60)
    assert "The single server is running on alice as before" in " ".join(result.stdout.split())
    require_single_server(ready, before, f"interrupted-{moment}")


@pytest.mark.matrix
def test_killed_migration_is_rolled_back(ready):
    before = ready.execute("alice", CONFIGURATION, timeout=60).stdout
    ready.execute("alice", ["touch", "/run/slow-off"], timeout=60)
    answer(ready, until=[STEP["off"]])
    ready.execute("alice", ["systemctl", "kill", "-s", "KILL", "--kill-who=main", "mailha-move"],
                  timeout=60)
    wait_for("the end of the migration", lambda: not ready.execute(
        "alice", ["ls", PLAN, "/etc/systemd/system/mailha-move.service"], timeout=60,
        check=False).stdout)
    ready.execute("alice", ["rm", "/run/slow-off"], timeout=60)
    require_single_server(ready, before, "killed")


@pytest.mark.matrix
def test_failed_copy_is_rolled_back(ready):
    before = ready.execute("alice", CONFIGURATION, timeout=60).stdout
    # More files than the disk has inodes, but few bytes.
    ready.execute("alice", ["sh", "-euc", "cd /var/spool/cyrus; mkdir many; cd many; "
                            "seq 20000 | xargs touch"], timeout=120)
    result = answer(ready)
    ready.execute("alice", ["rm", "-r", "/var/spool/cyrus/many"], timeout=60)
    assert result.returncode == 1 and "No space left on device" in " ".join(result.stdout.split())
    require_single_server(ready, before, "full")


def test_closed_terminal_does_not_stop_the_migration(ready):
    """Regression: after a lost connection, mail stayed down and nothing reported it."""
    ready.execute("alice", ["touch", "/run/slow-off"], timeout=60)
    answer(ready, *ALERTS, until=[STEP["off"]])
    check_result = ready.execute("alice", ["mailha", "check"], timeout=60, check=False)
    ready.execute("alice", ["rm", "/run/slow-off"], timeout=60)
    assert check_result.returncode == 1 \
        and "Cyrus is stopped: its mail is being moved" in check_result.stdout


def test_setup_creates_a_working_pair(lab, remote_server):
    result = answer(lab, *ALERTS)
    output = " ".join(result.stdout.split())
    assert result.returncode == 0 and "Cyrus is running in the cluster, on alice" in output
    assert output.count(f"a test message for {USER}@town.example is stored in the mailbox") == 2
    assert "'saslpasswd2 -u alice -c USER'" in output
    assert has_old_mail(lab)
    client = log_in(lab, USER, PASSWORD)
    client.select("INBOX")
    assert client.search(None, "SUBJECT", "mailha-rehearsal")[1] == [b""]
    check_result = lab.execute("alice", ["mailha", "check"], timeout=60, check=False)
    assert check_result.returncode == 0, check_result.stdout


def test_cyrus_disk_uses_data_journaling(lab):
    output = lab.execute("alice", ["tune2fs", "-l", "/dev/san-mail"], timeout=60).stdout
    assert re.search(r"^Default mount options:.* journal_data\b", output, re.M), output


def test_drill_loses_no_message(lab):
    message_arrives(lab, "first")
    assert " s  alice fenced\n" in drill(lab, USER, PASSWORD)
    assert has_old_mail(lab)


def test_failover_sends_alerts(remote_server):
    wait_for("the alert", lambda: "cyrus_imapd runs on bob" in str(remote_server.subjects()))
    subjects = remote_server.subjects()
    for expected in ("alerts about this cluster arrive here",
                     "alice was switched off by the cluster (fencing)"):
        assert any(expected in subject for subject in subjects), subjects
    assert len(subjects) <= 5, subjects


@pytest.mark.matrix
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


@pytest.mark.matrix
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


@pytest.mark.matrix
def test_switchover_drill_fences_no_node(lab):
    wait_for("alice in the cluster", lambda: lab.online("bob") == {"alice", "bob"})
    assert "fenced" not in drill(lab, USER, PASSWORD, "--switchover")
    # A leftover constraint would cause a failback after a failure, and so a second outage.
    assert "cli-" not in lab.execute("bob", ["cibadmin", "--query"], timeout=60).stdout
