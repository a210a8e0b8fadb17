# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check` compares the companion services of realistic machines."""

from __future__ import annotations

import pytest
from configurations import configuration
from fake_machine import FakeMachine, FakeUnit, Program, Script
from test_check import MAIL, facts, findings_of, primitive, situation

from mailha.check import companions, node
from mailha.check.companions import CompanionFacts
from mailha.cluster import cib
from mailha.node.systemd import LIST_UNITS

# The units of a new Debian 12 and of the cluster, with the state of each unit file.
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


def collect(more="", running=(), files=(), resources=MAIL):
    """Return the companion services of a node. more: further unit files. files: texts by path."""
    fake = FakeMachine()
    for line in f"{DEBIAN.strip()}\n{more}".splitlines():
        name, state = line.split()
        fake.systemd.add(name, FakeUnit(properties={"enabled": state}))
        if state == "enabled":
            fake.files.put(f"/etc/systemd/system/multi-user.target.wants/{name}", b"")
    fake.children.answer(LIST_UNITS, stdout="\n".join(
        f"{name} loaded active running" for name in [*RUNNING, *running]).encode())
    for path in CRON:
        fake.files.put(path, b"0 3 * * * root maintenance\n")
    for path, text in dict(files).items():
        fake.files.put(path, text.encode())
    return companions.collect(fake, cib.parse(configuration(resources=resources)),
                              companions.list_units(fake))


def finding_for(alice, bob, one_node=()):
    """Return the finding about companion services while bob is active, or None."""
    state = situation(alice=facts("alice", neighbours=alice, one_node=list(one_node)),
                      bob=facts("bob", neighbours=bob))
    return findings_of(state).get("neighbour")


def test_plain_mail_server_has_no_companion_services():
    assert collect() == {}


FILTERS = ("opendkim.service enabled\nrspamd.service enabled\nredis-server.service enabled\n"
           "clamav-daemon.service enabled\nclamav-freshclam.service enabled\nsaslauthd.service "
           "enabled\n")
FILTERS_RUN = [line.split()[0] for line in FILTERS.splitlines()]


def test_filters_on_both_nodes_are_not_reported():
    both = collect(FILTERS, FILTERS_RUN)
    assert sorted(both) == sorted(FILTERS_RUN) and finding_for(both, both) is None


def test_filter_only_on_the_active_node_is_reported():
    finding = finding_for(collect(), collect("opendkim.service enabled\n", ["opendkim.service"]))
    assert finding.found == "opendkim.service runs on bob but not on alice"
    assert (finding.level, finding.node) == ("warning", "alice")
    assert companions.ONE_NODE_FILE in finding.remedy
    # A service that only the standby has is not missing after a failover.
    assert finding_for(collect("opendkim.service enabled\n", ["opendkim.service"]),
                       collect()) is None


def test_remedy_is_setup_if_setup_made_the_cluster():
    resources = MAIL + "".join(primitive(name, "ocf:x:y") for name in ("cyrus_ip", "cyrus_config"))
    state = situation(resources, alice=facts("alice", neighbours={}),
                      bob=facts("bob", neighbours={"x.service": CompanionFacts(True, True)}))
    assert findings_of(state)["neighbour"].remedy.startswith(
        "mailha setup, and let it convert the pair")


def test_service_enabled_on_one_node_is_reported():
    disabled = FILTERS.replace("enabled", "disabled")
    assert "rspamd.service" in finding_for(collect(disabled), collect(FILTERS, FILTERS_RUN)).found
    # The administrator has started it by hand, so it will be missing after the next boot.
    assert "start at boot on bob" in finding_for(collect(disabled, FILTERS_RUN),
                                                 collect(FILTERS, FILTERS_RUN)).found


def test_service_started_by_the_cyrus_agent_must_be_installed():
    cluster = MAIL + primitive("cyrus", "ocf:mailha:cyrus")
    on_bob = collect("saslauthd.service disabled\n", ["saslauthd.service"], resources=cluster)
    assert finding_for(collect("saslauthd.service disabled\n", resources=cluster), on_bob) is None
    assert "saslauthd.service runs" in finding_for(collect(resources=cluster), on_bob).found


def test_service_in_the_one_node_list_is_not_reported():
    webmail = collect("apache2.service enabled\nmariadb.service enabled\n",
                      ["apache2.service", "mariadb.service"])
    assert "apache2.service, mariadb.service run on bob" in finding_for(collect(), webmail).found
    assert "mariadb.service runs" in finding_for(collect(), webmail, ["apache2.service"]).found
    assert finding_for(collect(), webmail, ["apache2.service", "mariadb.service"]) is None


def test_cluster_resource_is_not_a_companion_service():
    webmail = MAIL + primitive("webmail-db", "systemd:mariadb") + primitive("php", "lsb:php")
    assert collect("mariadb.service enabled\nphp.service generated\n",
                   ["mariadb.service", "php.service"], resources=webmail) == {}


BACKUP = "# the good copy\nPASSWORD=hunter2\n30 2 * * * root rsync --delete /var/spool/cyrus nas:\n"


@pytest.mark.parametrize("path", ["/etc/cron.d/backup", "/var/spool/cron/crontabs/root"])
def test_cron_job_on_one_node_is_reported(path):
    on_bob = collect(files={path: BACKUP})
    assert finding_for(collect(), on_bob).found == f"{path} runs on bob but not on alice"
    other = collect(files={path: BACKUP.replace("30 2", "0 4")})
    assert finding_for(other, on_bob).found == f"{path} has jobs on bob but not on alice"
    # A different comment is not a difference.
    assert finding_for(collect(files={path: BACKUP.replace("good", "best")}), on_bob) is None


def test_local_script_and_timer_are_collected():
    on_bob = collect("backup.timer enabled\nbackup.service static\n", ["backup.timer"],
                     {"/etc/cron.daily/fetch": "#!/bin/sh\nfetchmail\n"})
    assert sorted(on_bob) == ["/etc/cron.daily/fetch", "backup.timer"]


def test_listening_sockets_are_collected():
    fake = FakeMachine()
    fake.children.answer(LIST_UNITS, stdout=b"opendkim.service loaded active\n")
    fake.systemd.add("opendkim.service", FakeUnit(properties={"enabled": "disabled"}))
    fake.processes.run(Program("/usr/sbin/opendkim", listens={
        ("127.0.0.1", 8891): Script(), "/run/opendkim/opendkim.sock": Script()}),
        cgroup="/system.slice/opendkim.service")
    services = companions.collect(fake, cib.parse(configuration(resources=MAIL)),
                              companions.list_units(fake))
    assert services["opendkim.service"].listens == ["/run/opendkim/opendkim.sock", "port 8891"]


def test_facts_are_serialized_and_optional_for_older_releases():
    on_bob = facts("bob", neighbours={"a.service": CompanionFacts(True, True, ["port 1"])})
    assert node.parse(on_bob.to_json()) == on_bob
    assert finding_for(None, on_bob.neighbours) is None
    assert "hunter2" not in facts("bob", neighbours=collect(
        files={"/etc/cron.d/backup": BACKUP})).to_json()
