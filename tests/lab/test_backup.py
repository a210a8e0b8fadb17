# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha backup` with restic and four databases, and the manual's restore of one mailbox.

Messages arrive during the backups, and no acknowledged message may be missing afterwards.
"""

from __future__ import annotations

import json
import re

import pytest

from bare_machines import ADDRESS, message_arrives, set_up_unattended
from cyrus_disk import CyrusDisk
from failover import mailboxes
from failover.mail import MailSender, Smtp
from mailserver.sites import FOR_OFFICE, INSTALL, OFFICE, PASSWORD
from mirrored import LONG_TIMEOUT, Traffic, active, other, task
from restoring import MANUAL
from waiting import wait_for
from whole_sites import sh, site, succeeds, wait_for_pair, wait_for_site, words

pytestmark = pytest.mark.weekly

ANNA, BERT = "anna@office.example", "bert@office.example"

PAGE = MANUAL.with_name("backup.md")

DUMPS = "/var/backups/mailha/dumps"
RESTIC = "restic backup --host mail --one-file-system"

# This program keeps the disk busy, ignores SIGTERM, and would succeed on an empty directory.
STUBBORN = """#!/bin/sh
trap '' TERM HUP INT; exec 3</var/vmail; touch /run/reading
while [ "$(ls /var/vmail)" ]; do sleep 0.2; done
touch /run/saw-nothing
"""

# Files grow and vanish all the time, as on a busy server.
BUSY = """
import itertools, os, time
os.makedirs("/var/vmail/busy"); os.chdir("/var/vmail/busy")
with open("log", "wb", buffering=0) as log:
    log.write(bytes(32 << 20))
    for number in itertools.count():
        open(f"message{number}", "w").close(); log.write(b"x")
        if number:
            os.remove(f"message{number - 1}")
        time.sleep(0.005)
"""


def documented(word):
    """Return the manual's shell block that contains a word, adapted to this site."""
    pages = PAGE.read_text() + MANUAL.read_text()
    [block] = [block for block in re.findall(r"```sh\n(.*?)```", pages, re.DOTALL)
               if word in block]
    return block.replace("sftp:backup@vault:mail", "/var/backups/vault").replace(
        "example.org", "office.example")


@pytest.fixture(scope="module")
def lab(image):
    with site("bk", FOR_OFFICE, OFFICE, mebibytes=1024) as lab:
        assert set_up_unattended(lab).returncode == 0
        sh(lab, "alice", documented("restic init") + "mailha sync push")
        # Each node has a local repository instead of the backup server.
        sh(lab, "bob", f"{INSTALL} restic; . /etc/restic/env; restic init")
        for node in lab.plan.nodes:
            lab.copy_in(node, "/root/stubborn", STUBBORN.encode(), 0o755)
        message_arrives(lab, "old", ANNA, ANNA, PASSWORD)
        yield lab


@pytest.fixture
def node(lab):
    """The active node of a healthy pair. The test must not fence or fail anything."""
    wait_for_pair(lab)
    # An earlier test may have left the warning about a failed backup.
    wait_for("a backup", lambda: backup(lab, active(lab), "-- true").returncode == 0)
    wait_for("a healthy pair", lambda: task(lab, "alice", "status", "--probe").returncode == 0)
    for name in lab.plan.nodes:
        sh(lab, name, "rm -f /run/reading /run/saw-nothing /run/ended")
    yield active(lab)
    for name in lab.plan.nodes:
        wait_for("the cleanup", lambda: not succeeds(
            lab, name, f"test -e {DUMPS} || pgrep -x stubborn || cibadmin -Q | grep mailha-backup"))
        assert not succeeds(lab, name, "test -e /run/saw-nothing")
    assert not re.search("Failed|fail-count|Fencing History", sh(lab, "alice", "crm_mon -1f -m3"))


@pytest.fixture
def traffic(lab, monkeypatch):
    def port(number):
        return lambda timeout: lab.connect(ADDRESS, number, timeout)

    sent = Traffic(monkeypatch, MailSender(port(25), [BERT], 1, protocol=Smtp),
                   lambda: mailboxes.by_imap(port(143), [(BERT, PASSWORD)]))
    sent.flows("at the beginning")
    yield sent
    sent.flows("at the end")
    sent.require_all()


def backup(lab, node, arguments):
    result = lab.execute(node, ["sh", "-c", f". /etc/restic/env; mailha backup {arguments}"],
                         timeout=LONG_TIMEOUT, check=False)
    print(f"{node}# mailha backup {arguments}\n{result.stdout}{result.stderr}")
    return result


def begin_backup(lab, node, options=""):
    """Start a backup whose program runs until it is killed, and return its pid."""
    pid = sh(lab, node, "rm -f /run/reading /run/ended\n"
             "systemd-run --quiet --collect --unit=caller sh -c "
             f"'mailha backup {options} -- /root/stubborn >/run/output 2>&1; echo $? >/run/ended'\n"
             "until [ -e /run/reading ] || [ -e /run/ended ]; do sleep 0.2; done; "
             "cat /run/output >&2\n"
             "pgrep -P $(systemctl show --property=MainPID --value caller)")
    return int(pid)


def end_of_backup(lab, node):
    wait_for("the end of the backup", lambda: succeeds(lab, node, "test -s /run/ended"))
    return int(sh(lab, node, "cat /run/ended")), sh(lab, node, "cat /run/output")


def saved(lab, node, path):
    return sh(lab, node, f". /etc/restic/env; restic dump latest {path} | tr -cd '[:print:]'")


def test_nightly_backup_has_mail_configuration_and_dumps(lab, node, traffic):
    servers = "systemctl show --property=MainPID dovecot postfix@- mariadb"
    before = sh(lab, node, servers)
    dry_run = backup(lab, node, "--dry-run").stdout
    assert {"/var/vmail", "/var/lib/mailha-disk/postfix", "/etc", DUMPS} <= set(dry_run.split())
    line = sh(lab, node, "sed 's/.* root //' /etc/cron.d/backup")
    result = lab.execute(node, ["env", "-i", "HOME=/root", "PATH=/usr/bin:/bin", "sh", "-c", line],
                         timeout=LONG_TIMEOUT, check=False)
    # restic exits with 3 if a message has left the queue during the backup.
    assert result.returncode in (0, 3), words(result)
    for file, text in (("mariadb.sql", "Carla"), ("postgresql@*-main.sql", "Carla"),
                       ("redis-server.rdb", "Carla"), ("slapd.ldif", "dc=office,dc=example"),
                       ("cib.xml", "dovecot_imapd")):
        file = file.replace("*", sh(lab, node, "ls /etc/postgresql"))
        assert text in saved(lab, node, f"{DUMPS}/{file}")
    assert ANNA in saved(lab, node, "/etc/dovecot/users")
    assert re.search(r"/var/vmail/anna/Maildir/(cur|new)/\d",
                     sh(lab, node, ". /etc/restic/env; restic ls latest /var/vmail --recursive"))
    assert sh(lab, node, servers) == before


@pytest.fixture
def busy(lab, node):
    sh(lab, node, f"systemd-run --collect --unit=busy python3 -c '{BUSY}'")
    yield
    sh(lab, node, "systemctl stop busy; rm -r /var/vmail/busy /mnt/backup")


def test_commands_of_the_manual_succeed_while_files_change(lab, node, traffic, busy):
    def last_backup():
        return json.loads(task(lab, node, "status", "--json").stdout)["last_backup"]

    def exit_code(script):
        sh(lab, node, "rm -rf /mnt/backup; mkdir /mnt/backup")
        before = last_backup()["time"]
        result = lab.execute(node, ["sh", "-ec", script], timeout=LONG_TIMEOUT, check=False)
        after = last_backup()
        assert after["time"] > before and not after["has_failed"], words(result)
        assert "mailha: warning" not in result.stderr
        return result.returncode

    [tar] = re.findall(r"(?m)^    (mailha backup -- .*)", PAGE.read_text())
    nightly = sh(lab, node, "sed 's/.* root //' /etc/cron.d/backup")
    scripts = [tar, documented("rsync -a"), documented("umask 027"), nightly]
    assert len(scripts) == PAGE.read_text().count("mailha backup -- ")
    for script in scripts:
        wait_for(f"a file that changes during: {script}", lambda: exit_code(script),
                 timeout=LONG_TIMEOUT)


def test_backup_that_all_users_could_read_is_refused(lab, node):
    lab.copy_in(node, "/root/printing", b'#!/bin/sh\ntar -c "$@" | gzip\n', 0o700)
    for command in ("tar -cf - >$file", "tar -cf - | gzip | tee $file", "/root/printing >>$file"):
        script = f"file=/var/tmp/mail; (umask 022; mailha backup -- {command}) 2>&1 >/dev/null || :"
        refusal = sh(lab, node, f"rm -f /var/tmp/mail; {script}")
        assert "all users can read the target /var/tmp/mail," in refusal
        assert not sh(lab, node, "tar -tf /var/tmp/mail || true")
        assert "[backup-failed]" in task(lab, node, "status").stdout
        remedy = re.search(r"run '(.*?)'", refusal)[1]
        sh(lab, node, f"{remedy}; : >/var/tmp/mail; {script}")
        sh(lab, node, "tar -xOf /var/tmp/mail etc/dovecot/users; rm /var/tmp/mail")


def test_copy_without_leading_directories_is_refused(lab, node):
    result = task(lab, node, "backup", "--", "sh", "-c", 'rsync -a "$@" /var/tmp/copy/', "sh")
    assert result.returncode == 125 and not succeeds(lab, node, "test -e /var/tmp/copy")
    sh(lab, node, result.stderr.rpartition(": ")[2].strip() + " || [ $? = 24 ]")
    sh(lab, node, "mailha restore --dry-run /var/tmp/copy; rm -r /var/tmp/copy")


def test_cp_succeeds_with_stop_while_mail_arrives(lab, node, traffic):
    sh(lab, node, "mkdir -m 700 /mnt/copy")
    assert backup(lab, node, "--stop -- cp -a --parents -t /mnt/copy").returncode == 0
    sh(lab, node, "ls /mnt/copy/var/vmail/bert/Maildir; rm -r /mnt/copy")


def test_environment_and_arguments_are_passed_but_not_logged(lab, node):
    program = ("echo \"$0 $BORG_PASSPHRASE\"; stat -c %a " + DUMPS + "; "
               "systemctl show \"mailha-backup*\" >/run/shown; exit 7")
    result = lab.execute(node, ["sh"], timeout=LONG_TIMEOUT, check=False, input=(
        f"BORG_PASSPHRASE=hush-hush mailha backup -- sh -c '{program}' 'hush$HOME%n'"))
    assert result.returncode == 7 and "hush$HOME%n hush-hush\n700\n" in result.stdout
    logged = sh(lab, node, "cat /run/shown; journalctl --quiet --output=verbose --since=-2min")
    assert "Id=mailha-backup.service" in logged and "hush" not in logged


def test_failed_dump_aborts_the_backup(lab, node):
    sh(lab, node, "printf '[mariadb-dump]\\nuser=x\\npassword=x\\n' >/root/.my.cnf")
    result, no_dump = (backup(lab, node, f"{options} -- echo ran")
                       for options in ("--stop", "--no-dump mariadb"))
    sh(lab, node, "rm /root/.my.cnf")
    assert result.returncode == 125 and "Access denied" in result.stderr \
        and "ran" not in result.stdout
    assert no_dump.returncode == 0 and "ran /" in no_dump.stdout


def test_dump_does_not_fill_its_disk(lab, node):
    sh(lab, node, "mkdir -p /var/backups/mailha; mount -t tmpfs -o size=1m x /var/backups/mailha")
    result = backup(lab, node, "-- echo ran")
    sh(lab, node, "umount /var/backups/mailha")
    assert result.returncode == 125 and "mariadb would fill the disk" in result.stderr


def test_stopped_services_restart_after_a_failed_program(lab, node, traffic):
    result = backup(lab, node, "--stop -- sh -c 'pgrep -xl \"dovecot|mariadbd|postgres|slapd\""
                    " || ss -Hltn | grep :25 && exit 99; mailha status; exit 9' -")
    assert result.returncode == 9 and "is stopped for a backup" in words(result)
    assert "The last backup has failed" in result.stdout
    assert active(lab) == node


@pytest.mark.parametrize("signal, code", [("HUP", 130), ("KILL", 137)])
def test_services_restart_after_any_signal(lab, node, traffic, signal, code):
    pid = begin_backup(lab, node, "--stop")
    assert "another backup is running" in backup(lab, node, "-- true").stderr
    sh(lab, node, f"kill -{signal} {pid}")
    assert end_of_backup(lab, node)[0] == code
    wait_for("the end of the ban", lambda: not succeeds(
        lab, node, "cibadmin -Q | grep mailha-backup"), timeout=60)
    traffic.flows("after the backup")
    assert active(lab) == node


def test_switchover_aborts_backup_started_by_cron(lab, node, traffic):
    sh(lab, node, "echo '* * * * * root rm /etc/cron.d/once; /usr/sbin/mailha backup -- "
       "/root/stubborn >/run/output 2>&1; echo $? >/run/ended' >/etc/cron.d/once")
    wait_for("the program", lambda: succeeds(lab, node, "test -e /run/reading"))
    assert task(lab, node, "switchover", "--yes").returncode == 0
    code, output = end_of_backup(lab, node)
    assert code == 125 and "the backup was aborted" in output and active(lab) == other(lab, node)
    assert "did not stop," not in sh(lab, node, "journalctl --quiet --since=-10min")


def test_standby_mode_during_stop_moves_the_mail(lab, node, traffic):
    begin_backup(lab, node, "--stop")
    sh(lab, node, f"crm_standby --node {node} --update on")
    assert end_of_backup(lab, node)[0] == 125
    traffic.flows("on the other node")
    sh(lab, node, f"crm_standby --node {node} --delete")
    assert active(lab) == other(lab, node)


def test_mailbox_is_restored_next_to_current_mail(lab, node):
    assert backup(lab, node, f"-- {RESTIC}").returncode == 0
    sh(lab, node, f"doveadm expunge -u {ANNA} mailbox '*' all")
    sh(lab, node, documented("restic restore") + documented("Restored all"))
    assert sh(lab, node, f"doveadm fetch -u {ANNA} hdr.subject mailbox 'Restored*'"
              ) == "hdr.subject: old"
    sh(lab, node, "rm -r /var/backups/restore")


def test_power_cut_during_stop_fails_over(lab, traffic):
    wait_for_pair(lab)
    node = active(lab)
    begin_backup(lab, node, "--stop")
    assert "mailha-backup" in sh(lab, other(lab, node), "cibadmin --query")
    lab.poweroff(node)
    wait_for_site(lab, other(lab, node))
    traffic.flows("after the power cut")
    assert backup(lab, other(lab, node), "-- true").returncode == 0
    assert "mailha-backup" not in sh(lab, other(lab, node), "cibadmin --query")


def test_cyrus_folder_is_restored_next_to_current_mail(image, mail_layer):
    with CyrusDisk(image, layers=[mail_layer]) as cyrus:
        cyrus.make()
        cyrus.start()
        cyrus.add("anna")
        assert not cyrus.deliver("anna", 3)
        cyrus.sh("mkdir -p /var/backups/restore; cp -a /mail /var/backups/restore")
        assert not cyrus.deliver("anna", 1, lines=2)
        cyrus.add("anna/Restored")
        script = documented("mbpath").replace("user.anna.", "user/anna/").replace("user.", "user/")
        cyrus.sh(script)
        cyrus.sh(f"! ({script})")       # a second copy could overwrite messages
        assert [len(cyrus.read("anna", folder)[1]) for folder in ("INBOX", "Restored")] == [4, 3]
