# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that change a floating address, with the real ip, ss, grep and Postfix."""

import os

import pytest
from two_machines import ADDRESS

from mailha.common import errors
from mailha.flow import delivery
from mailha.products import programs
from mailha.steps import address_unit
from mailha.steps.configuration import files_with_address
from mailha.tasks.setup.steps import addresses, kept
from mailserver import recipe
from twonode import layer
from twonode.pair import INTERFACE, NETWORK

NEW = f"{NETWORK}.77"

MAIN_CF = """compatibility_level = 2
myhostname = mail.example.com
inet_protocols = ipv4
alias_maps =
smtpd_peername_lookup = no
home_mailbox = Maildir/
"""


@pytest.fixture(scope="module")
def machine_layers():
    return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), recipe.DOVECOT, print)]


def test_address_that_drops_pings_is_in_use(machines):
    machines.bob.sh("echo 1 >/proc/sys/net/ipv4/icmp_echo_ignore_all")
    for node in machines.nodes:
        with pytest.raises(errors.Failed, match="already in use"):
            addresses.require_free([node], machines.bob.address)
    addresses.require_free(machines.nodes, NEW)
    assert addresses.find_network(machines.nodes, NEW) == (24, INTERFACE)


def test_old_address_is_found_although_a_place_is_missing(machines):
    pair = machines.plan(directories=[])
    assert files_with_address(pair.nodes, pair.site.contents, [ADDRESS]) == []
    pair.site.contents = pair.site.contents._replace(files=["/srv/missing"])
    for path in ("/etc/a b.conf", "/etc/a.conf.before-mailha"):
        machines.bob.write(path, f"host = {ADDRESS}\n")
    assert files_with_address(pair.nodes, pair.site.contents, [ADDRESS]) == ["/etc/a b.conf"]


def test_postfix_reads_its_changed_settings_and_delivers(machines):
    alice = machines.alice
    alice.write("/etc/postfix/main.cf", MAIN_CF)
    alice.sh("useradd -m carla; postfix start </dev/null >/dev/null 2>&1")
    assert addresses.ipv4_only_ports(alice.node) == [25]

    alice.sh("postconf -M '587/inet=587 inet n - n - - smtpd'")
    write = addresses.WriteAddresses(alice.node, NEW, "", [ADDRESS])
    write.apply()
    reload = addresses.ReloadMta(write, is_active=True)
    reload.apply()
    assert reload.done()
    alice.sh("until ss -Hltn sport 587 | grep -q .; do :; done")

    site = {"server": "", "address": NEW, "directories": ["/home"]}
    assert "carla@mail.example.com" in alice.node.call(delivery.recipients, **site)
    site["queues"] = ["/var/spool/postfix/incoming", "/var/spool/postfix/active"]
    sent = alice.node.call(delivery.send_test, recipient="carla@mail.example.com", **site)
    assert sent["result"] == delivery.STORED and "Received" in sent["headers"]
    refused = alice.node.call(delivery.send_test, recipient="unknown@mail.example.com", **site)
    assert refused["result"].startswith("is refused: 550 5.1.1")


def test_postfix_transport_keeps_its_own_source_address(machines):
    alice = machines.alice
    alice.sh(f"ip address add {NEW}/24 dev {INTERFACE}")

    def bind(settings):
        alice.write("/etc/postfix/main.cf", f"{MAIN_CF}{settings}\n")
        master = "".join(f"{name} unix - - n - - smtp\n" for name in ("smtp", "scan", "lists"))
        alice.write("/etc/postfix/master.cf", f"{master} -o smtp_bind_address={NEW}\n")
        alice.node.run_editor(programs.BIND_VARIABLES + programs.POSTFIX.bind, ADDRESS, "")
        script = programs.CONFIGURE_VARIABLES + programs.POSTFIX.configure
        alice.node.run_editor(script, ADDRESS, alice.address)
        lines = alice.node.run(["postconf", "-P", "*/unix/smtp_bind_address"]).splitlines()
        return {line.partition("/")[0]: line.split()[-1] for line in lines}

    assert bind("") == {"smtp": ADDRESS, "scan": ADDRESS, "lists": NEW}
    assert bind("content_filter = scan:[127.0.0.1]:10024") == {"smtp": ADDRESS, "lists": NEW}
    assert bind(f"smtp_bind_address = {NEW}") == bind(f"inet_interfaces = {NEW}") == {"lists": NEW}
    with pytest.raises(errors.Failed, match="give that filter its own transport"):
        bind("content_filter = smtp:127.0.0.1:10024")


def test_single_server_adds_an_address_only_if_the_other_machine_lacks_it(machines):
    alice, bob = machines.alice, machines.bob
    add = address_unit.ADDRESS_FUNCTIONS + 'address "$@"; has "$1"'
    bob.sh("echo 1 | tee /proc/sys/net/ipv4/icmp_echo_ignore_all /proc/sys/net/ipv6/icmp/*_all")
    alice.sh(f"ip address add 2001:db8::11/64 dev {INTERFACE} nodad")
    for address, options in ((f"{NEW}/24", ""), ("2001:db8::7/64", "nodad")):
        bob.sh(f"ip address add {address} dev {INTERFACE} {options}")
        with pytest.raises(errors.Failed, match="another machine has it"):
            alice.node.script(add, address, INTERFACE)
        bob.sh(f"ip address delete {address} dev {INTERFACE}")
        alice.node.script(add, address, INTERFACE)


def test_release_of_the_first_address_keeps_the_machines_own_address_and_route(machines):
    alice = machines.alice
    alice.sh(f"""
        echo 0 | tee /proc/sys/net/ipv4/conf/*/promote_secondaries
        ip address flush dev {INTERFACE}
        ip address add {NEW}/24 dev {INTERFACE}
        ip address add {alice.address}/24 dev {INTERFACE}
        ip route replace default via {machines.bob.address}
    """)
    alice.node.script(f"{address_unit.SCRIPT_TEXT}keep {NEW}/24 {INTERFACE}", "stop")
    assert kept.present(alice.node) == [alice.address]
    assert f"src {alice.address} " in alice.node.run(["ip", "route", "get", "203.0.113.1"])
