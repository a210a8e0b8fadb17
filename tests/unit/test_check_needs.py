# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check` names what the standby will need and lacks, and config-sync's present state."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from configurations import configuration
from fake_machine import FakeMachine
from sync_node import SyncNode
from test_check import CYRUS, MAIL, disk, findings_of, group, primitive, situation, status

from mailha.check.needs import facts as needs
from mailha.check.node import Facts, parse
from mailha.cluster import cib, update_labels
from mailha.findings import catalog
from mailha.services import contents
from mailha.services.contents import Contents, SiteUnit

SITE = Contents(units=[SiteUnit("filter.service", "services")], owned=["/etc/filter"],
                mounts={"/srv": "/var/lib/cyrus/srv"})
IPV4, IPV6 = "192.0.2.50", "2001:db8::50"


class Node(SyncNode):
    """A node with one unit. link, unit: what ip and systemctl print."""

    def __init__(self, root):
        super().__init__(root)
        self.machine.children = FakeMachine().children
        self.machine.children.answer(["getent"], code=2)
        self.link = {"ifname": "eth0", "flags": ["UP"], "addr_info": [
            {"local": "192.0.2.11", "prefixlen": 24}, {"local": "2001:db8::11", "prefixlen": 64}]}
        self.unit = {"Id": "filter.service", "LoadState": "loaded"}
        self.write(contents.FILE, SITE.to_json())
        for path in ("/run/systemd/system/x", "/srv/x", "/etc/passwd", "/etc/group"):
            self.write(path, "")
        for name in ("eth0", "ens192"):
            self.write(f"/proc/sys/net/ipv6/conf/{name}/disable_ipv6", "0\n")

    def add_account(self, name="webmail", number=700):
        self.write("/etc/passwd", f"{name}:x:{number}:{number}::/srv:/bin/false\n")
        self.write("/etc/group", f"{name}:x:{number}:\n")

    def install(self, path, text=""):
        self.write(path, text)
        self.path(path).chmod(0o755)

    def facts(self, **address):
        self.machine.children.answer(["ip"], stdout=json.dumps([self.link]).encode())
        self.machine.children.answer(["systemctl"], stdout="".join(
            f"{name}={value}\n" for name, value in self.unit.items()).encode())
        resources = group(disk("lib"), primitive("mounts", contents.MOUNTS_AGENT), CYRUS,
                          primitive("ip", "ocf:heartbeat:IPaddr2", **address))
        facts = needs.collect(self.machine, cib.parse(configuration(resources=resources)), [], [])
        return parse(Facts("", 0, needs=facts).to_json()).needs


@pytest.fixture
def alice(tmp_path):
    return Node(tmp_path / "alice")


@pytest.fixture
def bob(tmp_path):
    return Node(tmp_path / "bob")


def compare(active, standby):
    return list(needs.compare({"alice": active, "bob": standby}, ["alice"], []))


def reported(alice, bob, **address):
    return "\n".join(f"{finding.found}: {finding.remedy}"
                     for finding in compare(alice.facts(**address), bob.facts(**address)))


@pytest.mark.parametrize("ip", [IPV4, IPV6])
@pytest.mark.parametrize("nic, link, words", [
    ("eth0", {"ifname": "ens192"}, "on ens192, not on eth0: crm_resource -r ip --delete-param"),
    ("eth0", {"ifname": "ens192", "addr_info": []}, "it has no interface eth0"),
    ("eth0", {"flags": []}, "ip link set eth0 up"),
    ("", {"flags": ["UP", "NO-CARRIER"]}, "eth0 has no carrier"),
    ("", {"addr_info": []}, "no interface in that network"),
    ("", {"ifname": "ens192"}, ""), ("eth0:mail", {}, ""), ("eth0", {"addr_info": []}, "")])
def test_interface_of_the_standby(alice, bob, ip, nic, link, words):
    bob.link.update(link)
    text = reported(alice, bob, ip=ip, nic=nic)
    assert words in text and bool(text) == bool(words)


def test_disabled_ipv6_matters_only_for_an_ipv6_address(alice, bob):
    bob.write("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", "1\n")
    assert "IPv6 is disabled on eth0" in reported(alice, bob, ip=IPV6, nic="eth0")
    assert not reported(alice, bob, ip=IPV4, nic="eth0")


@pytest.mark.parametrize("path, line, is_needed", [
    ("/etc/filter/conf.d/a", "  group = webmail", True),
    ("/etc/filter/a", "mail_access_groups = mail webmail", True),
    ("/etc/filter/a", "UserID webmail", True), ("/etc/filter/a", "user=nobody:webmail", True),
    ("/etc/cron.d/a", "*/5 * * * * webmail true", True),
    ("/etc/filter/a", "# group = webmail", False), ("/etc/filter/a", "host = webmail", False),
    ("/etc/monitoring/a", "group = webmail", False)])
def test_account_in_a_copied_file(alice, bob, path, line, is_needed):
    alice.add_account()
    alice.write(path, line)
    assert (f"{path} uses: groupadd --system --gid 700 webmail" in reported(alice, bob)) \
        == is_needed


def test_user_of_a_unit_is_needed_unless_it_is_dynamic(alice, bob):
    alice.add_account()
    alice.unit["User"] = "webmail"
    assert "useradd --system --uid 700 --gid webmail" in reported(alice, bob)
    bob.add_account("other")
    assert "groupadd --system webmail" in reported(alice, bob)
    alice.unit["DynamicUser"] = "yes"
    assert not reported(alice, bob)


def lost_accounts(alice, bob):
    """Return the findings while alice has a process with the uid and gid 700."""
    alice.unit["ControlGroup"] = "/filter"
    alice.machine.cgroups.processes = lambda group: [7]
    alice.write("/proc/7/status", "Uid:\t0\t700\nGid:\t0\t700\n")
    return list(needs.find_lost_accounts({"alice": alice.facts(), "bob": bob.facts()}))


@pytest.mark.parametrize("passwd", ["", "webmail:x:701:700::/srv:/bin/false\n"])
def test_account_of_a_running_service_is_missed_until_it_is_put_back(alice, bob, passwd):
    alice.add_account()
    assert not lost_accounts(alice, bob)
    alice.write("/etc/passwd", passwd)
    [finding] = lost_accounts(alice, bob)
    assert finding.found == ("filter.service could not start again: it runs as the user webmail, "
                             "but /etc/passwd no longer has the id 700")
    assert finding.kind is catalog.CANNOT_START
    bob.add_account()
    [finding] = lost_accounts(alice, bob)
    assert finding.kind is catalog.CANNOT_START_ON_NODE
    alice.add_account()
    assert not lost_accounts(alice, bob)


def test_id_without_a_name_or_with_another_source_is_not_lost(alice, bob):
    assert not lost_accounts(alice, bob)
    alice.add_account()
    assert not lost_accounts(alice, bob)
    alice.add_account("renamed")
    assert not lost_accounts(alice, bob)
    alice.write("/etc/passwd", "")
    alice.machine.children.answer(["getent", "passwd"], stdout=b"renamed:*:700:700::/:\n")
    assert not lost_accounts(alice, bob)


def test_account_from_a_directory_server_is_not_missing(alice, bob):
    alice.add_account()
    alice.unit["Group"] = bob.unit["Group"] = "webmail"
    bob.machine.children.answer(["getent", "group"], stdout=b"webmail:*:700:\n")
    assert not reported(alice, bob)


def test_different_uid_is_a_warning_only_for_an_owner_of_data(alice, bob):
    alice.add_account()
    bob.add_account(number=701)
    alice.unit["User"] = "webmail"
    used = alice.facts()
    assert {finding.level for finding in compare(used, bob.facts())} == {"note"}
    used.accounts.owners["/srv"] = 700
    assert compare(used, bob.facts())[-1].check == "user-differs"


@pytest.mark.parametrize("command, may_fail, only_on_alice, is_needed", [
    ("/opt/filter", "no", "/opt/filter", True), ("filter", "no", "/usr/bin/filter", True),
    ("/bin/sh -e /opt/filter", "no", "/opt/filter", True),
    ("/opt/script", "no", "/usr/bin/ruby", True), ("/opt/filter", "yes", "/opt/filter", False),
    ("/opt/link/filter", "no", "/srv/filter", False), ("/opt/absent", "no", "/opt/other", False),
    ("/opt/script /opt/state", "no", "/opt/state", False)])
def test_program_of_a_unit(alice, bob, command, may_fail, only_on_alice, is_needed):
    for node in alice, bob:
        node.unit["ExecStartPre"] = \
            f"{{ path={command.split()[0]} ; argv[]={command} ; ignore_errors={may_fail} ; pid=0 }}"
        node.install("/opt/script", "#!/usr/bin/env ruby\n")
        node.path("/opt/link").symlink_to("../srv")
    alice.install(only_on_alice)
    assert ("which filter.service starts, is missing" in reported(alice, bob)) == is_needed
    bob.install(only_on_alice)
    assert not reported(alice, bob)


def test_masked_unit_of_the_site(alice, bob):
    bob.unit.update(LoadState="masked", FragmentPath="/run/systemd/system/filter.service")
    assert "systemctl unmask --runtime filter.service" in reported(alice, bob)


def test_standby_with_an_earlier_release_raises_no_alarm(alice):
    alice.add_account()
    alice.unit["User"] = "webmail"
    facts = {"bob": Facts("bob", 0, needs=alice.facts()), "alice": Facts("alice", 0)}
    assert "account-missing" not in findings_of(replace(situation(), facts=facts))
    facts["alice"].needs = needs.NeedsFacts()
    assert "account-missing" in findings_of(replace(situation(), facts=facts))


def degraded_sync(present):
    """Return the finding about a config-sync whose monitor has reported the reason "old"."""
    cluster = situation(resources=MAIL + primitive("config", "ocf:mailha:config-sync"), seen=status(
        others='<resource id="config"><node name="bob"/></resource>',
        more='<failures><failure op_key="config_monitor_30000" node="bob" exitcode="190" '
             'exitreason="old" last-rc-change="Thu Dec 24"/></failures>'))
    cluster.facts["bob"].sync = present
    return findings_of(cluster).get("degraded")


def test_pause_of_an_update_has_the_remedy_of_the_update():
    assert degraded_sync({"config": update_labels.PAUSE_REASON}).remedy == update_labels.REMEDY


@pytest.mark.parametrize("present, shown", [
    ({"config": ""}, None), ({"config": "new"}, "new"), ({}, "old (as reported Thu Dec 24)")])
def test_old_reason_of_config_sync_is_not_shown_as_the_present_one(present, shown):
    finding = degraded_sync(present)
    assert (finding and finding.found.partition(": ")[2]) == shown


@pytest.mark.parametrize("is_service, level", [(False, "note"), (True, "warning")])
def test_what_only_a_job_needs_refuses_no_switchover(alice, bob, is_service, level):
    timer = SiteUnit("filter.timer", "jobs")
    site = SITE._replace(units=[timer, *SITE.units] if is_service else [timer])
    for node in (alice, bob):
        node.write(contents.FILE, site.to_json())
        node.write("/etc/cron.d/report", "@daily webmail report")
        node.unit.update(User="webmail", ExecStart="{ path=/x ; argv[]=/x ; ignore_errors=no }")
    alice.add_account()
    alice.install("/x")
    findings = compare(alice.facts(), bob.facts())
    assert [finding.level for finding in findings] == [level] * 3
    assert {finding.kind.effect.stops_switchover for finding in findings} == {level == "warning"}
