# SPDX-License-Identifier: GPL-2.0-or-later
"""What runs beside the mail server, on machines as they are in practice."""

from __future__ import annotations

import pytest
from configurations import configuration
from fake_machine import FakeMachine, FakeUnit, Program, Script
from test_check import MAIL, facts, found, primitive, situation

from mailha.check import companions, node
from mailha.check.companions import CompanionFacts
from mailha.cluster import cib

# The units of Debian 12 after its installation, and the cluster's, with systemd's word for each.
DEBIAN = """
apparmor.service enabled
apt-daily.timer enabled
apt-daily.service static
corosync.service enabled
cron.service enabled
cyrus-imapd.service disabled
dbus.service static
e2scrub_reap.service enabled
fstrim.timer enabled
getty@.service enabled
mailha-sync@.service static
mdmonitor.service static
networking.service enabled
pacemaker.service enabled
qemu-guest-agent.service static
rsyslog.service enabled
smartmontools.service enabled
ssh.service enabled
systemd-timesyncd.service enabled
user@.service static
"""
RUNNING = """corosync.service cron.service cyrus-imapd.service dbus.service getty@tty1.service
mailha-sync@cyrus_config.service mdmonitor.service networking.service pacemaker.service
qemu-guest-agent.service rsyslog.service smartmontools.service ssh.service user@1000.service
apt-daily.timer fstrim.timer""".split()
CRON = ("/etc/cron.d/e2scrub_all", "/etc/cron.d/mdadm", "/etc/cron.d/.placeholder",
        "/etc/cron.daily/apt-compat", "/etc/cron.daily/logrotate", "/etc/cron.daily/man-db")


def machine(more="", running=(), files=(), resources=MAIL):
    """Return the neighbours that a node finds. more: unit files. files: by path."""
    made = FakeMachine()
    for line in f"{DEBIAN.strip()}\n{more}".splitlines():
        name, state = line.split()
        made.systemd.add(name, FakeUnit(properties={"enabled": state}))
        if state == "enabled":
            made.files.put(f"/etc/systemd/system/multi-user.target.wants/{name}", b"")
    made.children.answer(companions.LIST_ACTIVE, stdout="\n".join(
        f"{name} loaded active running" for name in [*RUNNING, *running]).encode())
    for path in CRON:
        made.files.put(path, b"0 3 * * * root maintenance\n")
    for path, text in dict(files).items():
        made.files.put(path, text.encode())
    return companions.collect(made, cib.parse(configuration(resources=resources)))


def named(alice, bob, settled=()):
    """Return what `mailha check` says where the mail runs on bob."""
    where = situation(alice=facts("alice", neighbours=alice, one_node=list(settled)),
                      bob=facts("bob", neighbours=bob))
    return found(where).get("neighbour")


def test_a_machine_with_nothing_but_its_mail_server_has_no_neighbours():
    assert machine() == {}


FILTERS = ("opendkim.service enabled\nrspamd.service enabled\nredis-server.service enabled\n"
           "clamav-daemon.service enabled\nclamav-freshclam.service enabled\nsaslauthd.service "
           "enabled\n")
FILTERS_RUN = [line.split()[0] for line in FILTERS.splitlines()]


def test_filters_on_both_nodes_are_quiet():
    both = machine(FILTERS, FILTERS_RUN)
    assert sorted(both) == sorted(FILTERS_RUN) and named(both, both) is None


def test_a_filter_that_is_only_on_the_node_with_the_mail_will_be_missing():
    finding = named(machine(), machine("opendkim.service enabled\n", ["opendkim.service"]))
    assert finding.found == "opendkim.service runs on bob but not on alice"
    assert (finding.level, finding.node) == ("warning", "alice")
    assert companions.ONE_NODE_FILE in finding.remedy
    # What only the standby node has is missed by nobody.
    assert named(machine("opendkim.service enabled\n", ["opendkim.service"]), machine()) is None


def test_a_cluster_that_setup_has_made_is_settled_by_it():
    made = MAIL + "".join(primitive(name, "ocf:x:y") for name in ("cyrus_ip", "cyrus_config"))
    where = situation(made, alice=facts("alice", neighbours={}),
                      bob=facts("bob", neighbours={"x.service": CompanionFacts(True, True)}))
    assert found(where)["neighbour"].remedy.startswith("mailha setup, and let it convert the pair")


def test_installed_on_both_and_started_on_one():
    disabled = FILTERS.replace("enabled", "disabled")
    assert "rspamd.service" in named(machine(disabled), machine(FILTERS, FILTERS_RUN)).found
    # Somebody has started it by hand: it will be missing after the next boot.
    assert "start at boot on bob" in named(machine(disabled, FILTERS_RUN),
                                           machine(FILTERS, FILTERS_RUN)).found


def test_what_the_agent_starts_with_cyrus_has_to_be_installed():
    cluster = MAIL + primitive("cyrus", "ocf:mailha:cyrus")
    there = machine("saslauthd.service disabled\n", ["saslauthd.service"], resources=cluster)
    assert named(machine("saslauthd.service disabled\n", resources=cluster), there) is None
    assert "saslauthd.service runs" in named(machine(resources=cluster), there).found


def test_what_is_to_run_on_one_node_alone_is_quiet():
    webmail = machine("apache2.service enabled\nmariadb.service enabled\n",
                      ["apache2.service", "mariadb.service"])
    assert "apache2.service, mariadb.service run on bob" in named(machine(), webmail).found
    assert "mariadb.service runs" in named(machine(), webmail, ["apache2.service"]).found
    assert named(machine(), webmail, ["apache2.service", "mariadb.service"]) is None


def test_what_the_cluster_moves_is_no_neighbour():
    webmail = MAIL + primitive("webmail-db", "systemd:mariadb") + primitive("php", "lsb:php")
    assert machine("mariadb.service enabled\nphp.service generated\n",
                   ["mariadb.service", "php.service"], resources=webmail) == {}


BACKUP = "# the good copy\nPASSWORD=secret\n30 2 * * * root rsync --delete /var/spool/cyrus nas:\n"


@pytest.mark.parametrize("path", ["/etc/cron.d/backup", "/var/spool/cron/crontabs/root"])
def test_a_backup_by_cron(path):
    there = machine(files={path: BACKUP})
    assert named(machine(), there).found == f"{path} runs on bob but not on alice"
    other = machine(files={path: BACKUP.replace("30 2", "0 4")})
    assert named(other, there).found == f"{path} has jobs on bob but not on alice"
    # Another order or comment is no difference.
    assert named(machine(files={path: BACKUP.replace("good", "best")}), there) is None


def test_a_script_and_a_timer_of_somebody():
    there = machine("backup.timer enabled\nbackup.service static\n", ["backup.timer"],
                    {"/etc/cron.daily/fetch": "#!/bin/sh\nfetchmail\n"})
    assert sorted(there) == ["/etc/cron.daily/fetch", "backup.timer"]


def test_a_service_is_known_with_what_it_listens_on():
    made = FakeMachine()
    made.children.answer(companions.LIST_ACTIVE, stdout=b"opendkim.service loaded active\n")
    made.systemd.add("opendkim.service", FakeUnit(properties={"enabled": "disabled"}))
    made.processes.run(Program("/usr/sbin/opendkim", listens={
        ("127.0.0.1", 8891): Script(), "/run/opendkim/opendkim.sock": Script()}),
        cgroup="/system.slice/opendkim.service")
    seen = companions.collect(made, cib.parse(configuration(resources=MAIL)))
    assert seen["opendkim.service"].listens == ["/run/opendkim/opendkim.sock", "port 8891"]


def test_the_other_node_reads_it_and_an_older_release_says_nothing():
    there = facts("bob", neighbours={"a.service": CompanionFacts(True, True, ["port 1"])})
    assert node.parse(there.to_json()) == there
    assert named(None, there.neighbours) is None
    assert "secret" not in facts("bob", neighbours=machine(
        files={"/etc/cron.d/backup": BACKUP})).to_json()
