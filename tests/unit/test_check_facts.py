# SPDX-License-Identifier: GPL-2.0-or-later
"""The facts of a node about its certificates, its logins and its DNS block lists."""

from __future__ import annotations

import os
import subprocess
from types import SimpleNamespace

import pytest
import this_host
from cli_machine import configuration
from fake_machine import FakeMachine, FakeUnit, Program, Script
from situations import with_fact

from mailha.check import certificates, collecting, logins, rules
from mailha.cluster import cib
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
def dns(monkeypatch):
    """Return the DNS records of the node's resolver, by name. Other names do not exist."""
    records = {}
    monkeypatch.setattr(block_lists, "addresses", lambda name: records.get(name, []))
    return records


def rejecting_lists(client="", sites="", action="enforce"):
    node = FakeMachine()
    node.files.put(settings.MAIN_CF, b"")
    node.children.answer(block_lists.READ_SETTINGS,
                         stdout=MAIN_CF.format(client, sites, action).encode())
    return block_lists.find_lists_rejecting_all(node)


def test_block_list_that_lists_every_sender_is_reported(dns):
    assert rejecting_lists("zen.example.org") == []
    dns["1.0.0.127.zen.example.org."] = ["127.255.255.254"]
    assert rejecting_lists("zen.example.org") == ["zen.example.org"]
    # The lists recommend this filter. With it, the error address rejects nothing.
    assert rejecting_lists("zen.example.org=127.0.0.[2..11]") == []
    assert rejecting_lists("zen.example.org=127.255.[1;255].[250..255]") == ["zen.example.org"]


def test_domain_list_is_queried_with_a_domain(dns):
    """A domain list returns an error address for every IP query, which means nothing."""
    dns["1.0.0.127.dbl.example.org."] = ["127.0.1.255"]
    sender = "x.example.org, reject_rhsbl_sender dbl.example.org"
    assert rejecting_lists(sender) == []
    dns["invalid.dbl.example.org."] = ["127.255.255.254"]
    assert rejecting_lists(sender) == ["dbl.example.org"]


def test_postscreen_rejects_by_the_sum_of_its_lists(dns):
    dns["1.0.0.127.a.example.org."] = dns["1.0.0.127.b.example.org."] = ["127.255.255.254"]
    assert rejecting_lists(sites="a.example.org*2, c.example.org*9") == []
    assert rejecting_lists(sites="a.example.org*2 b.example.org") == ["a.example.org",
                                                                      "b.example.org"]
    assert rejecting_lists(sites="a.example.org*3 b.example.org*-1") == []
    assert rejecting_lists(sites="a.example.org*3", action="ignore") == []


def test_customer_key_is_not_reported(dns):
    dns["1.0.0.127.abcdefghijklmnopqrstuvwxyz.zen.example.org."] = ["127.255.255.254"]
    assert rejecting_lists("abcdefghijklmnopqrstuvwxyz.zen.example.org") == ["zen.example.org"]


def test_node_without_postfix_queries_no_list():
    assert block_lists.find_lists_rejecting_all(FakeMachine()) == []


@pytest.mark.parametrize("file, line", [
    ("/etc/imapd.conf", "imaps_tls_server_cert: {}"), ("/etc/kopano/gateway.cfg",
                                                       "ssl_certificate_file = {}"),
    ("/etc/kopano/server.cfg", "server_ssl_key_file={}"),
    ("/etc/dovecot/conf.d/10-ssl.conf", "ssl_cert = <{}"),
    ("/etc/dovecot/conf.d/10-ssl.conf", "ssl_server_cert_file = {}"),
    ("/etc/postfix/main.cf", "smtpd_tls_cert_file = {}"),
    ("/etc/postfix/main.cf", "smtpd_tls_chain_files = /etc/key.pem, {}")])
def test_certificate_expiry_is_read_from_its_file(tmp_path, file, line):
    this_host.require("openssl")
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
    created = (tmp_path / "mail.pem").stat().st_mtime
    assert path == certificate and abs(end - created - 9 * 24 * 3600) < 5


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


def logins_of(node):
    return logins.collect(node, [CYRUS.accounts(node, 1.0)])


def findings(**nodes):
    return [finding.found for finding in logins.find_problems(with_fact("logins", nodes))]


@pytest.mark.parametrize("parameter, is_reported", [("user", True), ("instance_root", False)])
def test_passwords_of_the_node_do_not_concern_cyrus_buddies(parameter, is_reported):
    node = node_with("auxprop")
    node.files.put("/etc/sasldb2", b"")
    node.children.answer(["sasldblistusers2", "-f", "/etc/sasldb2"],
                         stdout=b"anna@bob: userPassword\n")
    cluster = cib.parse(configuration(
        '<primitive id="imapd" class="ocf" provider="mailha" type="cyrus"><instance_attributes '
        f'id="a"><nvpair id="b" name="{parameter}" value="/x"/></instance_attributes></primitive>'))
    assert bool(collecting.passwords(rules.begin(node, cluster, "bob"))) is is_reported


def test_stopped_saslauthd_and_different_users_are_reported():
    alice = node_with("saslauthd")
    alice.systemd.add(UNIT, FakeUnit(program=Program("/usr/sbin/saslauthd",
                                                     listens={SASLAUTHD: Script()})))
    alice.systemd.start(UNIT)
    bob = node_with("saslauthd")
    bob.files.put("/etc/shadow", SHADOW.replace(b"T$a:19000", b"T$x:19001")
                  .replace(b"bert:", b"bert:!"))
    assert sorted(logins_of(alice).users) == ["anna", "bert"]
    assert findings(alice=logins_of(alice), bob=logins_of(alice)) == []
    assert findings(alice=logins_of(alice), bob=logins_of(bob)) == [
        "saslauthd is not listening on /var/run/saslauthd/mux on bob",
        "bert can log in on the other node, but not on bob",
        "the password of anna was changed on one node only"]
    on_demand = logins_of(bob)
    on_demand.on_demand = True
    assert not [text
                for text in findings(bob=on_demand) if "saslauthd" in text], "the agent starts it"
    assert "T$a" not in str(logins_of(alice)), "no hash leaves the node"


def test_password_set_on_both_nodes_is_not_reported():
    bob = node_with("saslauthd")
    bob.files.put("/etc/shadow", SHADOW.replace(b"T$a", b"T$x"))
    assert not [text
                for text in findings(alice=logins_of(node_with("saslauthd")), bob=logins_of(bob))
                if "password of" in text]


def test_cyrus_admin_missing_on_one_node_is_reported():
    alice = node_with("saslauthd")
    alice.files.put("/etc/shadow", SHADOW.replace(b"cyrus:!", b"cyrus:$y$j9T$c"))
    assert "cyrus can log in on the other node, but not on bob" in findings(
        alice=logins_of(alice), bob=logins_of(node_with("saslauthd")))


def test_kopano_uses_system_users_only_with_the_unix_plugin():
    node = node_with("auxprop")
    users = []
    for plugin in ("unix", "db"):
        node.files.put("/etc/kopano/server.cfg", f"user_plugin = {plugin}\n".encode())
        users.append(logins.collect(node, [KOPANO.accounts(node, 1.0)]).users)
    assert sorted(users[0]) == ["anna", "bert"] and users[1] is None


def test_ldap_and_auxprop_need_no_system_users():
    node = node_with("saslauthd")
    node.files.put("/etc/default/saslauthd", b"MECHANISMS=ldap\n")
    assert logins_of(node).users is None and logins_of(node_with("auxprop")).users is None


def test_passwords_in_an_unused_sasldb_are_reported():
    node = node_with("auxprop", "sasl_sasldb_path: /var/lib/cyrus/sasldb2\nservername: alice\n")
    node.files.put("/etc/sasldb2", b"")
    node.files.put("/var/lib/cyrus/sasldb2", b"")
    assert findings(bob=logins_of(node)) == [], "both files have the same age"
    node.clock.sleep(1)
    node.files.put("/etc/sasldb2", b"")
    assert findings(bob=logins_of(node)) == [
        "passwords were changed in /etc/sasldb2 on bob, but Cyrus reads /var/lib/cyrus/sasldb2"]
    node.files.put("/etc/postfix/sasl/smtpd.conf", b"pwcheck_method: auxprop\n")
    assert findings(bob=logins_of(node)) == [], "Postfix reads it"
    node.files.remove("/etc/postfix/sasl/smtpd.conf")
    node.files.links["/etc/sasldb2"] = "/var/lib/cyrus/sasldb2"
    assert findings(bob=logins_of(node)) == []


def test_password_in_the_wrong_realm_is_reported(monkeypatch):
    monkeypatch.setattr(os, "uname", lambda: SimpleNamespace(nodename="bob"))
    node = node_with("auxprop", "servername: alice\n")
    node.files.put("/etc/sasldb2", b"")
    node.children.answer(["sasldblistusers2"], stdout=b"anna@alice: userPassword\n"
                         b"anna@bob: userPassword\nfrida@bob: userPassword\n"
                         b"gert@example.com: userPassword\n")
    assert findings(bob=logins_of(node)) == [
        "the passwords of frida are for the realm bob, but Cyrus uses alice"]
