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
TELL = [["email address for alerts", "admin@elsewhere.example"], ["relays the alerts", "none"]]

MAIN_CF = f"""\
compatibility_level = 3.6
myhostname = mail.town.example
mydestination = town.example, localhost
mailbox_transport = lmtp:unix:/run/cyrus/socket/lmtp
local_recipient_maps =
relayhost = [{foreign_server.ADDRESS}]
"""

ACCOUNT = f"""
# Only the group may open the socket on which Cyrus takes letters.
adduser --quiet postfix mail
echo "postmaster: {USER}" >/etc/aliases; newaliases
echo {PASSWORD} | saslpasswd2 -p -c {USER}
chown cyrus:mail /etc/sasldb2
# And users of the system, whom saslauthd finds by PAM: one makes the mailboxes.
useradd --no-create-home --shell /usr/sbin/nologin bert
printf '%s:{PASSWORD}\\n' bert cyrus | chpasswd
adduser --quiet cyrus sasl
echo START=yes >>/etc/default/saslauthd
systemctl restart saslauthd
# The image has no links for init scripts, without which "enable" gives up.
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
# Lets a test choose the moment of the move: the mail server is off, or still runs.
[ -e {STOPPED} ] && moment=off || moment=running
while [ -e {BEGUN} ] && [ -e /run/slow-$moment ]; do sleep 0.1; done
exec /usr/bin/rsync "$@"
"""

STEP = {"running": "copy the data to the mail disk while", "off": "copy what has changed meanwhile"}
"""The step at which SLOW holds the move."""

CONFIGURATION = ["sh", "-euc", "cat /etc/imapd.conf /etc/postfix/main.cf /etc/postfix/master.cf; "
                 "find /etc/systemd/system /run/systemd/system -name '*mailha*' "
                 "! -path '*/corosync.service.wants/*'"]
"""Prints what the move changes, and the way back restores. The empty cluster stays."""


def site(mail_layer, main_cf=MAIN_CF):
    """Return what writes the configuration of Cyrus and Postfix on a machine."""
    services = re.sub(r"^\s*(nntp|http)\s.*\n", "", (mail_layer / "etc/cyrus.conf").read_text(),
                      flags=re.M)
    master = (mail_layer / "usr/share/postfix/master.cf.dist").read_text()
    imapd = re.sub("^sasl_pwcheck_method:.*", "sasl_pwcheck_method: auxprop saslauthd",
                   (mail_layer / "etc/imapd.conf").read_text(), flags=re.M) + "admins: cyrus\n"

    def provision(node, disk):
        (disk / "etc/cyrus.conf").write_text(services)
        (disk / "etc/imapd.conf").write_text(imapd)
        # LMTP leaves the chroot, as Debian's page on Cyrus has it.
        (disk / "etc/postfix").mkdir(exist_ok=True)
        (disk / "etc/postfix/main.cf").write_text(main_cf)
        (disk / "etc/postfix/master.cf").write_text(re.sub(
            r"^(lmtp +unix +- +- +)y", r"\1n", master, flags=re.M))

    return provision


@pytest.fixture(scope="module")
def lab(mail_layer):
    """Two machines, and a mailbox with a message on alice."""
    with machines("c", site(mail_layer), disks={"mail": 64, "full": 16}, layers=(MAIL,)) as made:
        made.execute("alice", ["sh", "-eux"], input=ACCOUNT, timeout=120)
        let_in(made)
        yield made


@pytest.fixture(scope="module")
def elsewhere(lab):
    """The server of an address outside."""
    made = ForeignServer(lab)
    yield made
    made.close()


def letter_arrives(lab, subject, address=ADDRESS):
    bare_machines.letter_arrives(lab, subject, f"{USER}@town.example", USER, PASSWORD, address)


def has_old_mail(lab, address=ADDRESS):
    try:
        client = log_in(lab, USER, PASSWORD, address)
    except OSError:
        return False
    client.select("INBOX")
    return b"from before" in client.fetch("1", "(BODY[HEADER])")[1][0][1]


def test_a_disk_that_holds_anything_is_left_alone(lab):
    """And that is said before anybody's power is cut."""
    done = answer(lab, ["disk for the mail", "/dev/san-full"], ["disk for the mail", INTERRUPT])
    assert "/dev/san-full holds ext4 with precious" in done.stdout
    assert "The mail server runs as before; run 'mailha setup' to continue" in done.stdout
    assert "BMC" not in done.stdout
    lab.execute("alice", ["sh", "-euc", "mount /dev/san-full /mnt; cat /mnt/precious; umount /mnt"],
                timeout=60)


@pytest.mark.matrix
def test_a_wrong_password_is_told_and_asked_for_again(lab):
    done = answer(lab, ["password", "wrong"], ["restart bob", INTERRUPT])
    assert "has another password for user 'operator'" in done.stdout
    assert "Each machine can reach the fencing device of the other machine" in done.stdout


@pytest.mark.matrix
def test_what_was_made_before_the_mail_has_moved_can_be_taken_back(lab):
    answer(lab, ["restart alice", "n"], ["restart bob", "n"], ["move the mail", INTERRUPT])
    assert lab.online("alice") == {"alice", "bob"}
    done = lab.execute("alice", ["mailha", "setup", "--undo"], input="\n", timeout=300)
    assert "alice and bob are as before the setup" in done.stdout
    for node in lab.plan.nodes:
        left = lab.execute(node, ["sh", "-c", "ls /etc/corosync/corosync.conf /etc/mailha/bmc-*"
                                  " /var/lib/mailha/setup; systemctl is-active corosync pacemaker; "
                                  "grep mailha-setup /root/.ssh/authorized_keys"],
                           timeout=60, check=False)
        assert left.stdout.split() == ["inactive", "inactive"]
    let_in(lab)


@pytest.mark.matrix
def test_bmcs_with_each_others_address_are_found_before_there_is_mail(lab):
    answer_until_restart(lab, ["BMC of alice", lab.plan.bmc_address("bob")],
                         ["BMC of bob", lab.plan.bmc_address("alice")])
    done = answer(lab, ["restart bob", INTERRUPT])
    assert f"{lab.plan.bmc_address('alice')} belongs to alice, not to bob" in done.stdout
    assert f"BMC of bob [{lab.plan.bmc_address('bob')}]" in done.stdout


@pytest.fixture(scope="module")
def ready(lab):
    """The same machines, of which only the mail has not moved."""
    # Alice may have restarted before, by the address that was bob's.
    answer_until_restart(lab, ["move the mail", INTERRUPT])
    lab.execute("alice", ["sh", "-euc", f"cat >/usr/local/sbin/rsync <<'END'\n{SLOW}END\n"
                          "chmod 755 /usr/local/sbin/rsync"], timeout=60)
    return lab


def require_single_server(lab, configuration, subject):
    """Assert that alice serves alone, with the configuration that it had before the move."""
    assert lab.execute("alice", CONFIGURATION, timeout=60).stdout == configuration
    address = lab.plan.address("alice")
    wait_for("Cyrus as before", lambda: has_old_mail(lab, address))
    letter_arrives(lab, subject, address)


@pytest.mark.matrix
@pytest.mark.parametrize("moment", STEP)
def test_ctrl_c_takes_the_move_back(ready, moment):
    before = ready.execute("alice", CONFIGURATION, timeout=60).stdout
    ready.execute("alice", ["touch", f"/run/slow-{moment}"], timeout=60)
    done = answer(ready, until=[STEP[moment]], interrupted=True)
    ready.execute("alice", ["rm", f"/run/slow-{moment}"], timeout=60)
    assert "The single server runs on alice as before" in " ".join(done.stdout.split())
    require_single_server(ready, before, f"interrupted-{moment}")


@pytest.mark.matrix
def test_a_killed_move_is_taken_back(ready):
    before = ready.execute("alice", CONFIGURATION, timeout=60).stdout
    ready.execute("alice", ["touch", "/run/slow-off"], timeout=60)
    answer(ready, until=[STEP["off"]])
    ready.execute("alice", ["systemctl", "kill", "-s", "KILL", "--kill-who=main", "mailha-move"],
                  timeout=60)
    wait_for("the end of the move", lambda: not ready.execute(
        "alice", ["ls", PLAN, "/etc/systemd/system/mailha-move.service"], timeout=60,
        check=False).stdout)
    ready.execute("alice", ["rm", "/run/slow-off"], timeout=60)
    require_single_server(ready, before, "killed")


@pytest.mark.matrix
def test_mail_goes_on_as_before_when_it_cannot_be_copied(ready):
    before = ready.execute("alice", CONFIGURATION, timeout=60).stdout
    # More files than the disk has room for, and few bytes.
    ready.execute("alice", ["sh", "-euc", "cd /var/spool/cyrus; mkdir many; cd many; "
                            "seq 20000 | xargs touch"], timeout=120)
    done = answer(ready)
    ready.execute("alice", ["rm", "-r", "/var/spool/cyrus/many"], timeout=60)
    assert done.returncode == 1 and "No space left on device" in " ".join(done.stdout.split())
    require_single_server(ready, before, "full")


def test_a_closed_terminal_does_not_end_the_move(ready):
    """Mail stayed off when the connection was lost, and nobody said so."""
    ready.execute("alice", ["touch", "/run/slow-off"], timeout=60)
    answer(ready, *TELL, until=[STEP["off"]])
    checked = ready.execute("alice", ["mailha", "check"], timeout=60, check=False)
    ready.execute("alice", ["rm", "/run/slow-off"], timeout=60)
    assert checked.returncode == 1 and "Cyrus is stopped: its mail is being moved" in checked.stdout


def test_two_bare_machines_keep_mail_available(lab, elsewhere):
    done = answer(lab, *TELL)
    said = " ".join(done.stdout.split())
    assert done.returncode == 0 and "Cyrus runs in the cluster, on alice" in said
    assert said.count(f"a test message for {USER}@town.example is stored in the mailbox") == 2
    assert "'saslpasswd2 -u alice -c USER'" in said
    assert has_old_mail(lab)
    client = log_in(lab, USER, PASSWORD)
    client.select("INBOX")
    assert client.search(None, "SUBJECT", "mailha-rehearsal")[1] == [b""]
    checked = lab.execute("alice", ["mailha", "check"], timeout=60, check=False)
    assert checked.returncode == 0, checked.stdout


def test_a_power_cut_cannot_tear_files_on_the_disk_of_cyrus(lab):
    said = lab.execute("alice", ["tune2fs", "-l", "/dev/san-mail"], timeout=60).stdout
    assert re.search(r"^Default mount options:.* journal_data\b", said, re.M), said


def test_the_drill_shows_that_nothing_is_lost(lab):
    letter_arrives(lab, "first")
    assert " s  alice fenced\n" in drill(lab, USER, PASSWORD)
    assert has_old_mail(lab)


def test_somebody_outside_is_told_of_the_failover(elsewhere):
    wait_for("the letter", lambda: "cyrus_imapd runs on bob" in str(elsewhere.subjects()))
    told = elsewhere.subjects()
    for words in ("alerts about this cluster arrive here",
                  "alice was switched off by the cluster (fencing)"):
        assert any(words in each for each in told), told
    assert len(told) <= 5, told


@pytest.mark.matrix
def test_somebody_outside_is_told_when_nobody_can_log_in(lab, elsewhere):
    lab.execute("bob", ["systemctl", "mask", "--runtime", "--now", "saslauthd"], timeout=60)
    wait_for("the letter", lambda: "cyrus_imapd on bob is degraded" in str(elsewhere.subjects()))
    lab.execute("bob", ["sh", "-euc", "systemctl unmask --runtime saslauthd; "
                        "systemctl start saslauthd; crm_resource --cleanup -r cyrus_imapd"],
                timeout=60)


def test_letters_arrive_on_the_other_node_too(lab):
    letter_arrives(lab, "second")


def test_everybody_can_log_in_on_the_other_node(lab):
    """A user of the system, and one whose password was made after the setup."""
    log_in(lab, "bert", PASSWORD)
    log_in(lab, "cyrus", PASSWORD)
    lab.execute("bob", ["sh", "-euc", f"echo {PASSWORD} | saslpasswd2 -p -u alice -c frida"],
                timeout=60)
    log_in(lab, "frida", PASSWORD)


@pytest.mark.matrix
def test_certbot_renews_on_the_node_with_the_mail_alone(lab):
    wait_for("alice in the cluster", lambda: lab.online("bob") == {"alice", "bob"})
    unit = "[Service]\\nType=oneshot\\nExecStart=/usr/bin/touch /run/renewed\\n"
    renewed = []
    for node in lab.plan.nodes:
        lab.execute(node, ["sh", "-euc",
                           f"printf '{unit}' >/etc/systemd/system/certbot.service"], timeout=60)
        runbooks.play(lab, node, "certificate.certbot")
        done = lab.execute(node, ["sh", "-c", "systemctl start certbot; ls /run/renewed"],
                           timeout=60, check=False)
        renewed += [node] * (done.returncode == 0)
    assert renewed == ["bob"]


@pytest.mark.matrix
def test_a_drill_without_a_power_cut_moves_the_mail(lab):
    wait_for("alice in the cluster", lambda: lab.online("bob") == {"alice", "bob"})
    assert "fenced" not in drill(lab, USER, PASSWORD, "--switchover")
    # Else it goes back to that node after a failure, with a second outage.
    assert "cli-" not in lab.execute("bob", ["cibadmin", "--query"], timeout=60).stdout
