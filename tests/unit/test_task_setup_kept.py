# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` lets the mail server of the fake pair keep its addresses."""

from __future__ import annotations

import pytest
import sample_sites
from fake_pair import FakePair
from fake_pair.fencing import BMCS
from fake_pair.machine import BOOT_TIME
from fake_pair.pair import ADDRESSES
from test_task_setup import (  # noqa: F401 (a fixture)
    ADDRESS,
    DISK,
    PASSWORD,
    SETUP,
    assert_is_complete,
    assert_is_single,
    two_machines,
    without_scheduler,
)

from mailha.console import questions
from mailha.products.postfix.settings import MASTER_CF
from mailha.services import contents
from mailha.site.addresses import boot_addresses
from mailha.site.docker import engine
from mailha.site.model import model
from mailha.site.records import watch_settings
from mailha.steps import address_unit, corosync, docker
from mailha.sync import hosts
from mailha.tasks.setup.steps import kept

SECOND, UNUSED, NEW = "203.0.113.101", "203.0.113.102", ADDRESSES["alice"]
INTERFACES = "/etc/network/interfaces"
PREPARATION = ["WriteWatchSettings", "WriteWatchSettings", "KeepAddresses"]


def boot_with(machine, *ips):
    machine.write(INTERFACES, "".join(f"iface eth0 inet static\n address {ip}/24\n" for ip in ips))
    machine.power_off()
    machine.address, *machine.aliases = ips
    machine.power_on()


def old_server(more=f"{SECOND} {UNUSED}"):
    pair = two_machines(f"reset.alice: no\nreset.bob: no\nmore-addresses: {more}\n")
    pair.alice.inventory.units[1].listens.append(f"{SECOND}:587")
    boot_with(pair.alice, ADDRESS, SECOND)
    return pair


def assert_is_refused(pair, reason):
    result = pair.run(SETUP)
    assert result.code == 1 and reason in result.err, result.out + result.err
    assert_serves(pair)


def assert_serves(pair):
    assert pair.alice.is_active("dovecot.service")
    assert {ADDRESS, SECOND} <= pair.alice.sockets.addresses - pair.bob.sockets.addresses


def renumbered():
    pair = old_server()
    assert_is_refused(pair, f"{INTERFACES} on alice still assigns {ADDRESS}")
    assert f"={ADDRESS}" in pair.alice.read(MASTER_CF) and pair.applied == PREPARATION
    boot_with(pair.alice, NEW)
    assert_serves(pair)
    return pair


@pytest.mark.all
def test_all_addresses_float_and_only_the_bound_ones_are_required():
    pair = renumbered()
    pair.run(SETUP)
    assert_is_complete(pair)
    with pair.nodes() as (alice, _):
        site = model.read(alice)
    required = {address.ip: address.is_required for address in site.addresses}
    assert required == {ADDRESS: True, SECOND: True, UNUSED: False}
    assert ADDRESS not in pair.alice.read(corosync.FILE) and not pair.alice.read(
        address_unit.UNIT_FILE
    )
    line = f"{SECOND} lists.example.com"
    assert hosts.shared(pair.alice, contents.read(pair.alice), line, []) == [line]
    assert pair.run("switchover --yes").code == 0
    assert all(pair.reach(ip) is pair.bob for ip in required)


@pytest.mark.parametrize("names", ["alice.example.com alice", "Alice.example.com."])
def test_host_name_that_still_has_the_old_address_is_a_warning(names):
    pair = renumbered()
    pair.alice.write(hosts.FILE, f"# {ADDRESS} alice\n{NEW} alice\n{ADDRESS} mail.example.com\n")
    pair.bob.write(hosts.FILE, f"{ADDRESS} {names}\n")
    result = pair.run(SETUP)
    assert result.code == 0 and "/etc/hosts on alice" not in result.err
    assert f"/etc/hosts on bob still gives alice the address {ADDRESS}" in result.err


def test_name_of_the_service_is_not_taken_for_the_name_of_the_node():
    pair = renumbered()
    pair.alice.write(hosts.FILE, f"{NEW} alice\n{ADDRESS} alice.example.com\n")
    result = pair.run(SETUP)
    assert result.code == 0 and "still gives alice" not in result.err


def test_typed_secrets_outlast_the_renumbering(monkeypatch):
    pair, webhook = old_server(), "https://alerts.example.net/token"
    typed = {
        "the other machine": pair.bob.address,
        "disk for the mail": DISK,
        "address for alerts": webhook,
        "address of the test mailbox": "probe@example.com",
        "IMAP password": "secret",
        "fencing method": "bmc",
        "user of the BMCs": "fencing",
        "addresses of the BMCs": f"{BMCS['alice']} {BMCS['bob']}",
        "password": PASSWORD,
        "carry out": "y",
    }
    asked = []

    def type_answer(prompt, remedy):
        assert prompt not in asked
        asked.append(prompt)
        return next((answer for words, answer in typed.items() if words in prompt), "")

    for name in ("read", "read_secret"):
        monkeypatch.setattr(questions, name, type_answer)
    assert "still assigns" in pair.run("setup").err
    asked.clear()
    boot_with(pair.alice, NEW)
    assert "This machine is reset now" in pair.run("setup").out and not asked
    assert "probe@example.com" in pair.bob.read(watch_settings.FILE)
    assert all(webhook in machine.read(watch_settings.FILE) for machine in (pair.alice, pair.bob))


def test_script_sets_the_source_address_of_containers():
    pair, site = old_server(), sample_sites.site()
    site.contents = site.contents._replace(units=[contents.SiteUnit(engine.UNIT, "mailserver")])
    pair.alice.functions["docker.source_commands"] = docker.source_commands
    with pair.nodes() as nodes:
        assert not kept.KeepAddresses(model.Pair(site, *nodes), [ADDRESS]).apply()
    start, stop = pair.alice.read(address_unit.SCRIPT).splitlines()[-3:-1]
    assert "!= start" in start and f"snat ip to {ADDRESS}" in start
    assert "!= stop" in stop and "delete table" in stop and "snat" not in stop


def test_each_remaining_use_of_the_address_is_refused():
    pair = old_server()
    pair.alice.write(INTERFACES, "")
    assert_is_refused(pair, f"alice still uses {ADDRESS} as its own address")
    boot_with(pair.alice, NEW, SECOND)
    pair.alice.write(INTERFACES, "")
    assert_is_refused(pair, f"{SECOND} came back when alice booted")
    boot_with(pair.alice, NEW)
    pair.alice.logged_in_at = [ADDRESS]
    assert_is_refused(pair, f"setup's SSH session with alice uses {ADDRESS}")
    pair.bob.write(INTERFACES, f"address {SECOND}\n")
    assert_is_refused(pair, f"{INTERFACES} on bob assigns {SECOND}")
    pair.alice.write(corosync.FILE, f"ring0_addr: {ADDRESS}\n")
    assert_is_refused(pair, f"{ADDRESS} cannot float")
    assert pair.applied == PREPARATION


def test_address_that_was_added_by_hand_needs_a_boot_before_the_move():
    pair = old_server()
    boot_with(pair.alice, NEW)
    pair.alice.sockets.addresses.update([ADDRESS, SECOND])
    assert_is_refused(pair, "only a boot can prove")
    assert not pair.disk.tags


@pytest.mark.parametrize(
    "more, reason",
    [
        (ADDRESS, "is already a floating address"),
        (ADDRESSES["bob"], "is already in use"),
        ("192.0.2.7", "is not in any network"),
        (f"{SECOND}/24", "without a prefix length"),
    ],
)
def test_wrong_further_address_changes_nothing(more, reason):
    pair = old_server(more)
    assert_is_refused(pair, reason)
    assert_is_single(pair)


def test_lease_is_refused():
    pair = old_server()
    pair.alice.uses_dhcp = True
    assert_is_refused(pair, "from DHCP")


def test_postfix_whose_sendmail_would_fail_on_the_standby_is_refused():
    pair = old_server()
    interfaces = f"127.0.0.1, {SECOND}".encode()
    pair.alice.children.answer(["postconf", "-xh", "inet_interfaces"], stdout=interfaces)
    assert_is_refused(pair, f"has {SECOND} in inet_interfaces")
    assert_is_single(pair)


def test_undo_before_the_renumbering_removes_the_unit():
    pair = old_server()
    pair.run(SETUP)
    assert pair.run(f"{SETUP} --undo").code == 0 and not pair.alice.read(address_unit.SCRIPT)
    assert_serves(pair)


def test_rollback_and_undo_leave_the_addresses_also_after_a_boot():
    pair = renumbered()
    pair.cluster.broken["dovecot_imapd", "bob"] = "no such library"
    assert_is_refused(pair, "The single server is running on alice as before")
    assert f"alice keeps {ADDRESS} and {SECOND}" in pair.run(f"{SETUP} --undo").out
    boot_with(pair.alice, NEW)
    assert_serves(pair)


@pytest.mark.parametrize("step, is_added", [("ReleaseAddresses", True), ("Commit", False)])
def test_boot_adds_the_addresses_only_until_the_commit(step, is_added):
    pair = renumbered()

    def cut_power(kind, text):
        if text == f"after {step} on alice":
            pair.at_moment = lambda kind, text: None
            pair.alice.power_off(is_clean=False)

    pair.at_moment = cut_power
    pair.run(SETUP)
    pair.alice.power_on()
    assert (pair.reach(ADDRESS) is pair.alice) == is_added
    pair.clock.sleep(BOOT_TIME)
    if is_added:
        assert_serves(pair)
    else:
        pair.run(SETUP)
        assert_is_complete(pair)


@pytest.mark.parametrize(
    "path, text, is_found",
    [
        (INTERFACES, "  address IP", True),
        (INTERFACES, "  up ip addr add IP/24 dev eth0", True),
        (INTERFACES, "# address IP\n address IP0\n dns-nameservers IP\n gateway IP", False),
        (INTERFACES, "  up iptables -A INPUT -d IP/32 -j ACCEPT", False),
        ("/etc/network/interfaces.d/eth0.bak", "address IP", False),
        ("/etc/netplan/a.yaml", "addresses: [192.0.2.9/24, IP/24]", True),
        ("/etc/netplan/a.yaml", 'addresses:\n  - "2001:DB8:0::1/64"', True),
        ("/etc/netplan/a.yaml", "nameservers:\n addresses: [IP]\n - IP\n - to: IP/32", False),
        ("/etc/systemd/network/a.network", "Address=IP/24", True),
        ("/etc/NetworkManager/system-connections/a", "address2=IP/24,192.0.2.9", True),
        ("/etc/NetworkManager/system-connections/a", "address1=192.0.2.9/24,IP\ndns=IP;", False),
        ("/etc/sysconfig/network-scripts/ifcfg-eth0", 'IPADDR1="IP"', True),
        ("/etc/cron.d/alias", "@reboot root /sbin/ifconfig eth0:1 IP", True),
    ],
)
def test_only_an_assignment_counts_as_an_address_at_boot(path, text, is_found):
    machine = FakePair().alice
    machine.write(path, text.replace("IPADDR", "ipaddr").replace("IP", "192.0.2.1"))
    assert (path in boot_addresses.find(machine, ["192.0.2.1", "2001:db8::1"])) == is_found
