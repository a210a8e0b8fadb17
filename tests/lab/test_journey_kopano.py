# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of a site with Postfix, Kopano (the stand-in) and MariaDB.

Setup runs on the machine that has no mail yet. The mail server keeps its two addresses, and a
sender that knows only these runs from the first stage to the last. The machines have the shape of
Ubuntu: see mailserver.ubuntu.
"""

from __future__ import annotations

import pytest

import bare_machines
import ubuntu_site
from bare_machines import ADDRESS, answer, answer_until_restart, booted, drill, log_in, prompts
from journeys import back_up, healthy, messages_to, repeat_until_success, succeed, switch_over
from kept_addresses import BOTH, NEW, SECOND, holders, restart, sources
from kopano.provision import USERS
from mailserver import ubuntu
from mirrored import active, other, task
from ubuntu_site import configure_network, findings, invocations
from waiting import wait_for
from whole_sites import check, sh, succeeds, words

pytestmark = pytest.mark.release

LDAP = "192.0.2.50 ldap.example.org"


@pytest.fixture(scope="module")
def lab(image):
    with ubuntu_site.single_server() as lab:
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, USERS[1].email, USERS[1].login, USERS[1].password) as sent:
        yield sent


@pytest.fixture(scope="module")
def list_traffic(lab):
    user = USERS[2]
    with messages_to(lab, user.email, user.login, user.password, lambda: SECOND) as sent:
        yield sent


@pytest.fixture
def serves_as_before(lab, traffic, list_traffic):
    """Return a function that asserts that one node accepts and sends mail at both addresses."""
    def require(node):
        traffic.flows(f"at {ADDRESS}", 1)
        list_traffic.flows(f"at {SECOND}", 1)
        assert holders(lab, *BOTH) == {node}
        assert sources(lab, node) == {"smtp": ADDRESS, "slow": ADDRESS, "relay": SECOND}
    return require


def message_arrives(lab, subject):
    user = USERS[0]
    bare_machines.message_arrives(lab, subject, user.email, user.login, user.password)


def test_setup_offers_the_present_addresses_and_says_how_to_renumber(lab, serves_as_before):
    serves_as_before("bob")
    result = answer(lab, ["disk for the mail", "/dev/san-mail /dev/san-more"],
                    ["address for the mail clients", ""])
    assert result.returncode == 1 and len(prompts(result)) <= 14
    assert (f"Remove {ADDRESS} and {SECOND} from the network's configuration of bob: "
            f"{ubuntu.NETPLAN}.") in words(result)
    assert result.stdout.count("KeepConfiguration=static") == 2


def test_address_that_comes_back_at_boot_is_refused(lab, serves_as_before):
    configure_network(lab, NEW, SECOND)
    restart(lab, "bob")
    result = answer(lab)
    assert result.returncode == 1 and f"{SECOND} came back when bob booted" in words(result)
    assert not succeeds(lab, "bob", "test -e /etc/corosync/corosync.conf")
    serves_as_before("bob")


def test_power_cut_after_commit_loses_nothing(lab):
    configure_network(lab, NEW)
    restart(lab, "bob")
    assert not prompts(answer_until_restart(lab))
    assert "commit: from now on" in answer(lab, until=["rename the original directories"]).stdout
    lab.reset("bob")
    wait_for("bob after the power cut", lambda: booted(lab, "bob"))


def test_setup_creates_a_working_pair(lab, serves_as_before):
    result = answer(lab)
    if "keeps trying" in " ".join((result.stdout + result.stderr).split()):
        result = answer(lab)  # the migration has only now noticed bob's silent power cut
    assert result.returncode == 0 and "Kopano is running in the cluster, on bob" in result.stdout
    log_in(lab, USERS[0].login, USERS[0].password).logout()
    check_result = check(lab, "alice")
    assert check_result.returncode == 0, check_result.stdout
    assert "DNS: no change is needed" in words(result)
    assert not succeeds(lab, "bob", f"grep -Fe {ADDRESS} -e {SECOND} /etc/corosync/corosync.conf")
    assert not sh(lab, "bob", "find /etc /usr/local -name 'mailha-keep-address*'")
    serves_as_before("bob")


def test_check_reports_a_node_that_would_get_the_address_back(lab):
    configure_network(lab, NEW, ADDRESS)
    result = check(lab, "alice")
    configure_network(lab, NEW)
    assert result.returncode and f"on bob assigns the floating address {ADDRESS}" in words(result)


def test_unattended_upgrade_restarts_neither_the_network_nor_the_mail(lab):
    spared = ("systemd-networkd", "corosync", "pacemaker", "mariadb", "kopano-server", "postfix")
    before, resolver = invocations(lab, "bob", *spared), invocations(lab, "bob", "systemd-resolved")
    ubuntu_site.upgrade_unattended(lab, "bob", "libcap2")
    assert invocations(lab, "bob", "systemd-resolved") != resolver
    assert invocations(lab, "bob", *spared) == before


def test_addresses_survive_a_restart_of_networkd_after_the_remedy(lab, serves_as_before):
    unused = "198.51.100.77"
    add_and_restart = (f"ip address add {unused}/24 dev eth0; systemctl restart systemd-networkd; "
                       "/usr/lib/systemd/systemd-networkd-wait-online --interface=eth0")
    sh(lab, "alice", add_and_restart)
    wait_for("networkd to remove an address", lambda: not holders(lab, unused))
    for finding in findings(lab, "address-not-kept"):
        sh(lab, finding["node"], finding["remedy"])
    before = invocations(lab, "bob", "kopano-server")
    sh(lab, "bob", add_and_restart)
    assert not findings(lab, "address-not-kept")
    sh(lab, "bob", f"ip address delete {unused}/24 dev eth0")
    serves_as_before("bob")
    assert invocations(lab, "bob", "kopano-server") == before


def test_check_names_the_hosts_that_cloud_init_would_remove(lab):
    sh(lab, "bob", f"echo {LDAP} >>/etc/hosts")
    wait_for("the line on alice", lambda: LDAP in sh(lab, "alice", "cat /etc/hosts"))
    sh(lab, "alice", f"echo {LDAP} >>{ubuntu.HOSTS_TEMPLATE}")
    [finding] = findings(lab, "hosts-rewritten")
    assert "removes ldap.example.org from /etc/hosts when bob boots" in finding["found"]


def test_mail_is_deferred_while_server_restarts(lab, traffic):
    """During the restart, Kopano reports its users as unknown."""
    message_arrives(lab, "before")
    lab.execute("bob", ["killall", "-9", "kopano-server"], timeout=60)
    message_arrives(lab, "meanwhile")


def test_drill_loses_no_message(lab, serves_as_before):
    healthy(lab)
    output = drill(lab, USERS[0].login, USERS[0].password, "--mail-to", USERS[0].email,
                   node="alice")
    assert " s  MariaDB\n" in output and " s  first SMTP message accepted again\n" in output
    serves_as_before("alice")


def test_mail_is_delivered_soon_after_switchover(lab):
    healthy(lab)
    drill(lab, USERS[0].login, USERS[0].password, "--mail-to", USERS[0].email, "--switchover",
          node="alice")
    message_arrives(lab, "after")


def test_line_in_etc_hosts_has_survived_the_boot_of_bob(lab):
    assert active(lab) == "bob"
    for node in lab.plan.nodes:
        assert sh(lab, node, "cat /etc/hosts").count(LDAP) == 1


def test_switchover_moves_the_database(lab, traffic, serves_as_before):
    node = healthy(lab)
    switch_over(lab, traffic, node)
    assert not succeeds(lab, node, "pgrep -x mariadbd")
    serves_as_before(other(lab, node))


def test_backup_contains_a_dump_of_the_database(lab):
    node = healthy(lab)
    assert "var/lib/kopano/attachments/" in back_up(lab, node)
    assert USERS[1].email in sh(lab, node, "tar -xOf /root/backup.tar --wildcards '*/dumps/*.sql'")


@pytest.mark.weekly
def test_status_reports_that_only_strangers_are_refused(lab):
    node, user = active(lab), USERS[0]
    for name in lab.plan.nodes:
        lab.copy_in(name, "/etc/mailha/watch.conf", f"test-mailbox: {user.email}\ntest-user: "
                    f"{user.login}\ntest-password: {user.password}\n".encode(), 0o600)
    sh(lab, node, "postconf smtpd_helo_restrictions=permit_mynetworks,misspelt; "
       "mailha watch; mailha watch")
    result = task(lab, node, "status")
    sh(lab, node, "postconf -X smtpd_helo_restrictions; postfix reload")
    assert result.returncode == 4 and 'unknown smtpd restriction: "misspelt"' in words(result)
    repeat_until_success(lab, node, "status", "--probe")
    assert "a test message arrives" in words(task(lab, node, "status", "--all"))


def test_undo_leaves_one_server_that_boots_with_both_addresses(lab, serves_as_before):
    node = active(lab)
    assert f"Kopano is running on {node} alone" in succeed(lab, node, "setup", "--undo", "--yes")
    serves_as_before(node)
    restart(lab, node)
    serves_as_before(node)


def test_no_acknowledged_message_is_lost(traffic, list_traffic):
    traffic.require_all()
    list_traffic.require_all()
