# SPDX-License-Identifier: GPL-2.0-or-later
"""What a node says of its certificates, its logins and the block lists that it asks."""

from __future__ import annotations

import os
import subprocess
from types import SimpleNamespace

import pytest
from fake_machine import FakeMachine, FakeUnit, Program, Script

from mailha.check import certificates, logins
from mailha.node.machine import Machine
from mailha.products.cyrus.imapd import SASLAUTHD
from mailha.products.cyrus.product import PRODUCT as CYRUS
from mailha.products.cyrus.saslauthd import UNIT
from mailha.products.kopano.product import PRODUCT as KOPANO
from mailha.products.postfix import block_lists, settings

MAIN_CF = """smtpd_recipient_restrictions = permit_mynetworks, reject_rbl_client {}, permit
postscreen_dnsbl_sites = {}
postscreen_dnsbl_threshold = 3
postscreen_dnsbl_action = {}
"""


@pytest.fixture
def asked(monkeypatch):
    """Return the answers of the node's resolver, by name; what is not there does not exist."""
    known = {}
    monkeypatch.setattr(block_lists, "addresses", lambda name: known.get(name, []))
    return known


def listed(client="", sites="", action="enforce"):
    node = FakeMachine()
    node.files.put(settings.MAIN_CF, b"")
    node.children.answer(block_lists.SETTINGS,
                         stdout=MAIN_CF.format(client, sites, action).encode())
    return block_lists.rejecting_all(node)


def test_a_list_that_knows_the_resolver_says_listed_of_everybody(asked):
    assert listed("zen.example.org") == []
    asked["1.0.0.127.zen.example.org."] = ["127.255.255.254"]
    assert listed("zen.example.org") == ["zen.example.org"]
    # What the lists advise: then such an answer rejects nothing.
    assert listed("zen.example.org=127.0.0.[2..11]") == []
    assert listed("zen.example.org=127.255.[1;255].[250..255]") == ["zen.example.org"]


def test_a_list_of_domains_is_asked_for_a_domain(asked):
    """Such a list answers each question for an address, and that means nothing."""
    asked["1.0.0.127.dbl.example.org."] = ["127.0.1.255"]
    sender = "x.example.org, reject_rhsbl_sender dbl.example.org"
    assert listed(sender) == []
    asked["invalid.dbl.example.org."] = ["127.255.255.254"]
    assert listed(sender) == ["dbl.example.org"]


def test_postscreen_rejects_by_the_sum_of_its_lists(asked):
    asked["1.0.0.127.a.example.org."] = asked["1.0.0.127.b.example.org."] = ["127.255.255.254"]
    assert listed(sites="a.example.org*2, c.example.org*9") == []
    assert listed(sites="a.example.org*2 b.example.org") == ["a.example.org", "b.example.org"]
    assert listed(sites="a.example.org*3 b.example.org*-1") == []
    assert listed(sites="a.example.org*3", action="ignore") == []


def test_a_customers_key_is_in_no_message(asked):
    asked["1.0.0.127.abcdefghijklmnopqrstuvwxyz.zen.example.org."] = ["127.255.255.254"]
    assert listed("abcdefghijklmnopqrstuvwxyz.zen.example.org") == ["zen.example.org"]


def test_a_node_without_postfix_asks_nobody():
    assert block_lists.rejecting_all(FakeMachine()) == []


@pytest.mark.parametrize("file, line", [
    ("/etc/imapd.conf", "imaps_tls_server_cert: {}"), ("/etc/kopano/gateway.cfg",
                                                       "ssl_certificate_file = {}"),
    ("/etc/kopano/server.cfg", "server_ssl_key_file={}"),
    ("/etc/dovecot/conf.d/10-ssl.conf", "ssl_cert = <{}"),
    ("/etc/dovecot/conf.d/10-ssl.conf", "ssl_server_cert_file = {}"),
    ("/etc/postfix/main.cf", "smtpd_tls_cert_file = {}"),
    ("/etc/postfix/main.cf", "smtpd_tls_chain_files = /etc/key.pem, {}")])
def test_the_end_of_a_certificate_is_read_from_its_file(tmp_path, file, line):
    node = FakeMachine()
    certificate = str(tmp_path / "mail.pem")
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt",
                    "ec_paramgen_curve:prime256v1", "-nodes", "-subj", "/CN=mail", "-days", "9",
                    "-keyout", tmp_path / "key", "-out", certificate], check=True,
                   stderr=subprocess.DEVNULL)
    node.files.put(certificate, b"")
    node.files.put(file, f"# {line.format('/etc/old.pem')}\n{line.format(certificate)}\n".encode())
    node.files.put("/etc/key.pem", b"")
    node.children = Machine().children
    [(path, end)] = certificates.collect(node, [file]).items()
    made = (tmp_path / "mail.pem").stat().st_mtime
    assert path == certificate and abs(end - made - 9 * 24 * 3600) < 5


def test_a_configuration_without_a_certificate_has_none():
    node = FakeMachine()
    node.files.put("/etc/imapd.conf", b"tls_server_cert: disabled\ntls_client_ca_file: /etc/ca\n")
    assert certificates.collect(node, ["/etc/imapd.conf", "/etc/missing"]) == {}


# Logins

IMAPD = "configdirectory: /var/lib/cyrus\nsasl_pwcheck_method: {}\n"
SHADOW = b"""root:$y$j9T$r:19000:0:99999:7:::
cyrus:!:19000::::::
anna:$y$j9T$a:19000:0:99999:7:::
bert:$y$j9T$b:19000:0:99999:7:::
guest:!$y$j9T$g:19000:0:99999:7:::
nobody:*:19000:0:99999:7:::
"""


def node_with(method, more=""):
    node = FakeMachine()
    node.files.put("/etc/imapd.conf", (IMAPD.format(method) + more).encode())
    node.files.put("/etc/default/saslauthd", b'# MECHANISMS="ldap"\nMECHANISMS="pam"\n')
    node.files.put("/etc/shadow", SHADOW)
    return node


def said_by(node):
    return logins.collect(node, [CYRUS.accounts(node, 1.0)])


def named(**nodes):
    return [each.found for each in logins.find_problems(nodes)]


def test_saslauthd_that_does_not_run_and_users_who_are_on_one_node_alone():
    alice = node_with("saslauthd")
    alice.systemd.add(UNIT, FakeUnit(program=Program("/usr/sbin/saslauthd",
                                                     listens={SASLAUTHD: Script()})))
    alice.systemd.start(UNIT)
    bob = node_with("saslauthd")
    bob.files.put("/etc/shadow", SHADOW.replace(b"T$a:19000", b"T$x:19001")
                  .replace(b"bert:", b"bert:!"))
    assert sorted(said_by(alice).users) == ["anna", "bert"]
    assert named(alice=said_by(alice), bob=said_by(alice)) == []
    assert named(alice=said_by(alice), bob=said_by(bob)) == [
        "saslauthd does not listen at /var/run/saslauthd/mux on bob",
        "bert can log in on the other node, but not on bob",
        "the password of anna was changed on one node only"]
    asked = said_by(bob)
    asked.on_demand = True
    assert not [each for each in named(bob=asked) if "saslauthd" in each], "the agent starts it"
    assert "T$a" not in str(said_by(alice)), "no hash leaves the node"


def test_a_password_that_was_typed_on_both_nodes():
    bob = node_with("saslauthd")
    bob.files.put("/etc/shadow", SHADOW.replace(b"T$a", b"T$x"))
    assert not [each for each in named(alice=said_by(node_with("saslauthd")), bob=said_by(bob))
                if "password of" in each]


def test_the_user_by_which_mailboxes_are_made_is_missed_on_the_other_node():
    alice = node_with("saslauthd")
    alice.files.put("/etc/shadow", SHADOW.replace(b"cyrus:!", b"cyrus:$y$j9T$c"))
    assert "cyrus can log in on the other node, but not on bob" in named(
        alice=said_by(alice), bob=said_by(node_with("saslauthd")))


def test_kopano_may_take_its_users_from_the_system():
    node = node_with("auxprop")
    users = []
    for plugin in ("unix", "db"):
        node.files.put("/etc/kopano/server.cfg", f"user_plugin = {plugin}\n".encode())
        users.append(logins.collect(node, [KOPANO.accounts(node, 1.0)]).users)
    assert sorted(users[0]) == ["anna", "bert"] and users[1] is None


def test_who_asks_a_directory_needs_no_users_of_the_system():
    node = node_with("saslauthd")
    node.files.put("/etc/default/saslauthd", b"MECHANISMS=ldap\n")
    assert said_by(node).users is None and said_by(node_with("auxprop")).users is None


def test_passwords_that_are_made_in_a_file_that_nobody_reads():
    node = node_with("auxprop", "sasl_sasldb_path: /var/lib/cyrus/sasldb2\nservername: alice\n")
    node.files.put("/etc/sasldb2", b"")
    node.files.put("/var/lib/cyrus/sasldb2", b"")
    assert named(bob=said_by(node)) == [], "it is as old as its copy"
    node.clock.sleep(1)
    node.files.put("/etc/sasldb2", b"")
    assert named(bob=said_by(node)) == [
        "passwords were changed in /etc/sasldb2 on bob, but Cyrus reads /var/lib/cyrus/sasldb2"]
    node.files.put("/etc/postfix/sasl/smtpd.conf", b"pwcheck_method: auxprop\n")
    assert named(bob=said_by(node)) == [], "Postfix reads it"
    node.files.remove("/etc/postfix/sasl/smtpd.conf")
    node.files.links["/etc/sasldb2"] = "/var/lib/cyrus/sasldb2"
    assert named(bob=said_by(node)) == []


def test_a_password_under_the_name_of_the_node_that_has_taken_over(monkeypatch):
    monkeypatch.setattr(os, "uname", lambda: SimpleNamespace(nodename="bob"))
    node = node_with("auxprop", "servername: alice\n")
    node.files.put("/etc/sasldb2", b"")
    node.children.answer(["sasldblistusers2"], stdout=b"anna@alice: userPassword\n"
                         b"anna@bob: userPassword\nfrida@bob: userPassword\n"
                         b"gert@example.com: userPassword\n")
    assert named(bob=said_by(node)) == [
        "the passwords of frida are for the realm bob, but Cyrus uses alice"]
