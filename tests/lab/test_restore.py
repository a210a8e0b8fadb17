# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha restore` of a live backup with four databases: on the pair, then on a fresh machine.

The tests build on each other.
"""

from __future__ import annotations

import dataclasses
import re

import pytest

from bare_machines import ADDRESS, booted, let_in, message_arrives, set_up_unattended
from foreign_server import ADDRESS as OUTSIDE
from foreign_server import ForeignServer
from journeys import healthy, succeed
from mailserver.sites import FOR_OFFICE, INSTALL, OFFICE, PASSWORD
from mirrored import task
from restoring import ARCHIVE, DIRECTORY, documented, erase_mail_disk, extract, install_fresh, save
from waiting import wait_for
from whole_sites import sh, site, subjects, succeeds, wait_for_pair, words

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]

ANNA, BERT = "anna@office.example", "bert@office.example"
DUMPS = f"{DIRECTORY}/var/backups/mailha/dumps"
NEW_ADDRESS = "198.51.100.101"
PRIVATE, DISK = "/var/lib/private/webmail/users", "/var/lib/mailha-disk"

POP3 = ("dovecot-pop3d", "fetchmail")
WITH_POP3 = dataclasses.replace(
    FOR_OFFICE, name="office-pop3", packages=(*FOR_OFFICE.packages, *POP3)
)

FIREWALL = """nft 'table inet office { chain input {
    type filter hook input priority 0; tcp dport 389 iif eth0 drop; }; }'"""

EXTRAS = f"""
{INSTALL} {" ".join(POP3)}
postconf -e 'relayhost=[{OUTSIDE}]'; postfix reload
mariadb -e "GRANT ALL ON webmail.* TO webmail@localhost IDENTIFIED BY 'secret'"
echo '* * * * * root /usr/sbin/mailha here 2>/dev/null && touch /run/job' >/etc/cron.d/job
install -d -o vmail /var/log/office
install -d -m 700 /var/lib/private /root/.config; install -D /etc/hostname {PRIVATE}
install -D /bin/true /root/.config/job/run
echo '@yearly root /root/.config/job/run' >/etc/cron.d/own
{FIREWALL}
"""

CONTACTS = """cd /; mariadb -u webmail -psecret -Ne 'SELECT * FROM contacts' webmail
runuser -u postgres -- psql -Atc 'SELECT * FROM contacts' calendar; redis-cli get contact
slapcat | grep -c '^dn: dc=office,dc=example'"""

RENAME = """cd /; change="UPDATE contacts SET name='Dora'"; mariadb -e "$change" webmail
runuser -u postgres -- psql -c "$change" calendar; redis-cli set contact Dora"""


@pytest.fixture(scope="module")
def lab(image):
    with site("rs", WITH_POP3, OFFICE + EXTRAS, mebibytes=2048, disks={"spare": 64}) as lab:
        assert set_up_unattended(lab).returncode == 0
        yield lab


@pytest.fixture(scope="module")
def archive(lab):
    """A backup with one message in a mailbox, and one in the queue."""
    message_arrives(lab, "saved", ANNA, ANNA, PASSWORD)
    queue(lab, "alice", "old", "dora@elsewhere.example")
    return save(lab, "alice")


@pytest.fixture(scope="module")
def fetchmail(lab):
    """Fetches anna's new mail by POP3, and leaves it on the server. Returns the subjects."""
    known = ""

    def fetch(node, address=ADDRESS):
        nonlocal known
        settings = f"poll mail via {address} protocol pop3 uidl user {ANNA} password {PASSWORD}"
        lab.copy_in(node, "/run/fetchmailrc", f"{settings} keep sslproto ''".encode(), 0o600)
        # fetchmail stores each UIDL with the address of the server.
        lab.copy_in(node, "/run/fetchids", known.replace(ADDRESS, address).encode(), 0o600)
        command = "fetchmail --silent --fetchmailrc /run/fetchmailrc --idfile /run/fetchids"
        mail = sh(lab, node, f"{command} --mda cat || [ $? = 1 ]")  # 1 means no new mail
        known = sh(lab, node, "cat /run/fetchids") + "\n"
        return re.findall(r"(?m)^Subject: (.*)", mail)

    return fetch


@pytest.fixture
def relay(lab):
    server = ForeignServer(lab)
    yield server
    server.close()


def queue(lab, node, subject, recipient):
    sh(lab, node, f"printf 'Subject: {subject}\\n\\nx\\n' | sendmail {recipient}")
    wait_for(
        "the deferral", lambda: succeeds(lab, node, f"postqueue -j | grep deferred.*{recipient}")
    )


def restore_until_the_dumps(lab):
    log = "/run/mailha/task/log"
    sh(lab, "alice", f"rm -f {log}; systemd-run --collect mailha restore {DIRECTORY} --yes")
    sh(lab, "alice", f"until grep -s 'load the dump' {log}; do sleep 0.1; done")


def has_contacts(lab, node, name):
    return sh(lab, node, CONTACTS).split() == [name, name, name, "1"]


def is_private(lab, file):
    sh(lab, "alice", f"test -f {file}")
    return not succeeds(lab, "alice", f"runuser -u nobody -- test -r {file}")


def test_setup_closes_a_mail_disk_that_an_earlier_release_has_left_open(lab, archive):
    assert is_private(lab, DISK + PRIVATE) and is_private(lab, ARCHIVE)
    assert "site-readable" not in task(lab, "alice", "check").stdout
    sh(lab, "alice", f"chmod 755 {DISK}/var/lib/private")
    assert "site-readable" in task(lab, "bob", "check").stdout
    server = sh(lab, "alice", "pgrep -x dovecot")
    assert set_up_unattended(lab).returncode == 0
    assert is_private(lab, DISK + PRIVATE) and sh(lab, "alice", "pgrep -x dovecot") == server
    assert "site-readable" not in task(lab, "alice", "check").stdout


def test_dump_that_cannot_be_loaded_brings_the_previous_data_back(lab, archive, fetchmail):
    assert fetchmail("alice") == ["saved"]
    sh(lab, "alice", f"postsuper -d ALL; doveadm expunge -u {ANNA} mailbox '*' all; {RENAME}")
    message_arrives(lab, "today", ANNA, ANNA, PASSWORD)
    extract(lab, "alice", archive)
    sh(lab, "alice", f"sed -i 's/^CREATE TABLE public/CREATE FABLE public/' {DUMPS}/postgresql*")
    assert "-main.sql is damaged" in words(task(lab, "alice", "restore", DIRECTORY, "--yes"))
    sh(lab, "alice", f"rm {DUMPS}/description.json")  # as in a backup of 1.1
    output = words(task(lab, "alice", "restore", DIRECTORY, "--yes"))
    assert "FABLE" in output and "The pair has its previous data" in output
    assert subjects(lab, ANNA) == ["today"] and has_contacts(lab, healthy(lab), "Dora")
    assert fetchmail("alice") == ["today"]


def test_undo_brings_the_previous_data_back_after_a_killed_restore(lab, archive):
    extract(lab, "alice", archive)
    restore_until_the_dumps(lab)
    sh(lab, "alice", "systemctl kill --signal=KILL mailha-task")
    wait_for("the task's end", lambda: not succeeds(lab, "alice", "pgrep -f 'mailh[a] restore'"))
    succeed(lab, "alice", "restore", "--undo", "--yes")
    assert subjects(lab, ANNA) == ["today"] and has_contacts(lab, healthy(lab), "Dora")


def test_power_cut_leaves_the_services_stopped(lab, archive):
    for node in lab.plan.nodes:
        extract(lab, node, archive)
    assert "alice has the mail disk" in words(task(lab, "bob", "restore", DIRECTORY, "--yes"))
    sh(lab, "alice", "postconf -e defer_transports=lmtp; postfix reload")
    queue(lab, "alice", "for a later user", BERT)
    queue(lab, "alice", "new", "dora@elsewhere.example")
    sh(lab, "alice", "sed -i /bert/d /etc/postfix/mailboxes; mailha sync push")
    restore_until_the_dumps(lab)
    lab.poweroff("alice")
    wait_for("the disk", lambda: succeeds(lab, "bob", "crm_mon -1 | grep 'mounts.*Started bob'"))
    wait_for_pair(lab)
    sh(lab, "alice", FIREWALL)  # no unit loads these rules at boot
    assert "'mailha restore' continues it" in words(task(lab, "bob", "status"))
    assert not succeeds(lab, "bob", "pgrep -x 'dovecot|mariadbd|cron'")


def test_other_node_finishes_and_keeps_the_present_queue(lab, relay):
    sh(lab, "bob", "postconf -X defer_transports")
    output = succeed(lab, "bob", "restore", "--yes")
    assert f"stays on hold, because the site does not accept '{BERT}'" in output
    assert subjects(lab, ANNA) == ["saved"] and has_contacts(lab, "bob", "Carla")
    sh(lab, "bob", f"echo '{BERT} x' >>/etc/postfix/mailboxes; postfix reload")
    sh(lab, "bob", "postsuper -H ALL; postqueue -f")
    wait_for("an empty queue", lambda: not sh(lab, "bob", "postqueue -j"))
    assert subjects(lab, BERT) == ["for a later user"] and relay.subjects() == ["new"]
    assert healthy(lab) == "bob"


def test_pop3_client_gets_the_first_message_after_the_restore(lab, fetchmail):
    message_arrives(lab, "next", ANNA, ANNA, PASSWORD)
    assert fetchmail("bob") == ["saved", "next"]  # anna had deleted the first one


def test_commands_of_the_manual_bring_newer_mail_back(lab):
    sh(lab, "bob", documented("mailbox-guid").replace("example.org", "office.example"))
    assert subjects(lab, ANNA) == ["next", "saved", "today"]
    save(lab, "bob")


def test_fresh_machine_stays_isolated_next_to_the_pair(lab, archive, relay):
    lab.shutdown("alice")
    lab.pull_plug("alice")
    install_fresh(lab, "alice")
    sh(lab, "alice", "useradd --uid 5000 --create-home admin")  # the uid of vmail
    extract(lab, "alice", archive)
    refused = task(lab, "alice", "restore", DIRECTORY, "--pair-is-gone", "--yes")
    assert f"another machine has {ADDRESS}" in words(refused)
    assert "restored, and isolated" in succeed(lab, "alice", "restore", DIRECTORY, "--yes")
    lab.shutdown("alice")
    lab.poweron("alice")
    wait_for("the boot", lambda: booted(lab, "alice"))
    assert has_contacts(lab, "alice", "Carla")
    assert "saved" in sh(lab, "alice", f"doveadm fetch -u {ANNA} hdr.subject all")
    assert sh(lab, "alice", "stat -c %U /var/vmail /var/log/office /home/admin").split() == [
        "vmail",
        "vmail",
        "admin",
    ]
    assert is_private(lab, PRIVATE) and sh(lab, "alice", "stat -c %a /root/.config") == "700"
    assert succeeds(lab, "alice", "</dev/tcp/127.0.0.1/143")
    assert not succeeds(lab, "bob", "timeout 3 bash -c '</dev/tcp/alice/143'")
    assert not succeeds(lab, "alice", "pgrep -x cron || ls /etc/corosync/authkey")
    queue(lab, "alice", "test", "dora@elsewhere.example")
    sh(lab, "alice", "postsuper -d ALL")
    assert not relay.messages


def test_same_machine_tests_another_backup_with_a_disk_for_one_mailbox(lab):
    sh(lab, "alice", f"echo >>{DUMPS}/description.json; {RENAME}")
    sh(lab, "alice", "mkfs.ext4 -q /dev/san-spare; mount /dev/san-spare /var/vmail/anna")
    succeed(lab, "alice", "restore", DIRECTORY, "--yes")
    assert "saved" in sh(lab, "alice", f"doveadm fetch -u {ANNA} hdr.subject all")
    assert has_contacts(lab, "alice", "Carla")


def test_pair_that_ignores_ping_keeps_its_address(lab):
    sh(lab, "bob", "echo 1 >/proc/sys/net/ipv4/icmp_echo_ignore_all")
    assert "another machine has it" in words(
        task(lab, "alice", "restore", "--pair-is-gone", "--yes")
    )
    assert not sh(lab, "alice", f"ip address show to {ADDRESS}")


def test_opened_server_sends_the_queue_and_runs_the_jobs(lab, relay, fetchmail):
    lab.pull_plug("bob")
    output = succeed(lab, "alice", "restore", "--pair-is-gone", "--address", NEW_ADDRESS, "--yes")
    assert f"only programs on this machine can still use {ADDRESS}" in output
    assert not succeeds(lab, "alice", f"cd /etc/postfix; grep {ADDRESS} *.cf *.cidr")
    assert lab.plan.address("bob") not in sh(lab, "alice", "cat /etc/postfix/mailha-nodes.cidr")
    wait_for("the queued message", lambda: relay.subjects() == ["old"])
    message_arrives(lab, "again", ANNA, ANNA, PASSWORD, NEW_ADDRESS)
    assert fetchmail("alice", NEW_ADDRESS) == ["again"]
    with pytest.raises(TimeoutError):
        lab.connect(NEW_ADDRESS, 389, 3)
    assert "dport 389" in sh(lab, "alice", "cat /var/lib/mailha/restore/firewall-alice")
    wait_for("the job", lambda: succeeds(lab, "alice", "test -e /run/job"))
    assert "already has a mail server" in words(task(lab, "alice", "restore", DIRECTORY, "--yes"))


def test_setup_pairs_the_server_again(lab):
    install_fresh(lab, "bob")
    erase_mail_disk(lab, "bob")
    let_in(lab)
    assert set_up_unattended(lab, address=NEW_ADDRESS).returncode == 0
    succeed(lab, "alice", "switchover", "--yes")
    assert subjects(lab, ANNA, NEW_ADDRESS) == ["again", "saved"]
    assert has_contacts(lab, "bob", "Carla")
    save(lab, "bob")
