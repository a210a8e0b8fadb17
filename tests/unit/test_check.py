# SPDX-License-Identifier: GPL-2.0-or-later
"""The rules of `mailha check` report dangers to the mail, and accept ordinary clusters."""

from __future__ import annotations

import dataclasses
import importlib
import inspect
import pkgutil
import shlex
from pathlib import Path
from xml.etree import ElementTree

import pytest
from configurations import configuration, device, properties
from fake_machine import FakeMachine, ip_listing

from mailha import check
from mailha.check import addresses, nodes, rules, services
from mailha.check.cluster import Situation, without_cluster
from mailha.check.logins import Logins
from mailha.check.node import Disk, Facts, Passwords, UnitFacts, parse
from mailha.cluster import cib, stonith
from mailha.cluster.pacemaker import Status
from mailha.common import errors
from mailha.products.cyrus.product import CyrusProduct

BMC = '<nvpair id="{0}-{1}" name="{1}" value="{2}"/>'
DELAY = BMC.format("st-alice", "pcmk_delay_base", "5s")
ADDRESSES = {name: BMC.format(f"st-{name}", "ip", f"192.0.2.{number}")
             for number, name in enumerate(("alice", "bob"), 1)}
DEVICES = (device("st-alice", targets="alice", parameters=ADDRESSES["alice"] + DELAY)
           + device("st-bob", targets="bob", parameters=ADDRESSES["bob"]))

DAY = 24 * 3600.0

COROSYNC = """quorum {
    provider: corosync_votequorum
    two_node: 1
}
nodelist {
    node {
        name: alice
        ring0_addr: 192.0.2.11
        ring1_addr: 198.51.100.11
    }
}
"""


def primitive(name, agent, *, meta="", **parameters):
    """Return the XML of a resource."""
    parts = agent.split(":")
    kind = f'class="{parts[0]}" type="{parts[-1]}"' \
        + (f' provider="{parts[1]}"' if len(parts) > 2 else "")
    pairs = "".join(f'<nvpair id="{name}-{key}" name="{key}" value="{value}"/>'
                    for key, value in parameters.items())
    return (f'<primitive id="{name}" {kind}>{meta}<instance_attributes id="{name}-i">{pairs}'
            "</instance_attributes></primitive>")


def disk(name, directory="/var/lib/cyrus", at="/dev/san"):
    return primitive(name, "ocf:heartbeat:Filesystem", device=at, directory=directory,
                     fstype="ext4")


GUARD = primitive("guard", "ocf:mailha:fencing-guard")
IP = primitive("ip", "ocf:heartbeat:IPaddr2", ip="192.0.2.50")
CYRUS = primitive("imapd", "systemd:cyrus-imapd")


def group(*members, name="mail"):
    return f'<group id="{name}">{"".join(members)}</group>'


MAIL = group(GUARD, disk("lib"), CYRUS, IP)


def status(*, active="bob", online=("alice", "bob"), more="", standby="", maintenance="",
           fenced=("alice", "bob"), others=""):
    """Return the status that crm_mon shows for a cluster with the group MAIL on one node."""
    members = "".join(
        f'<node name="{name}" online="{str(name in online).lower()}" unclean="false" '
        f'standby="{str(name == standby).lower()}" '
        f'maintenance="{str(name == maintenance).lower()}"/>'
        for name in ("alice", "bob"))
    running = "".join(
        f'<resource id="{name}" managed="true" failed="false"><node name="{active}"/></resource>'
        for name in ("guard", "lib", "imapd", "ip") if active)
    running += "".join(f'<resource id="st-{name}" failed="false"><node name="bob"/></resource>'
                       for name in ("alice", "bob"))
    history = "".join(f'<fence_event target="{name}" action="reboot" status="success" '
                      'completed="2026-12-01"/>' for name in fenced)
    return Status(ElementTree.fromstring(
        f"<r><summary><current_dc with_quorum='true'/></summary><nodes>{members}</nodes>"
        f"<resources>{running}{others}</resources>{more}"
        f"<fence_history>{history}</fence_history></r>"))


def recorded(name):
    """Return a recorded output of crm_mon 2.1.5 (with CIB_file) for the group MAIL on bob.

    "away": Pacemaker was stopped on bob. crm_mon then omits the resources that still run on bob.
    """
    return Status(ElementTree.parse(Path(__file__).parent / f"data/crm_mon/{name}.xml").getroot())


def meta(name, value):
    return (f'<meta_attributes id="m"><nvpair id="m-1" name="{name}" value="{value}"/>'
            "</meta_attributes>")


def facts(name, **more):
    """Return a healthy node; only bob has the disk mounted."""
    defaults = {"disks": {"lib": Disk("/dev/san", mounted=["/var/lib/cyrus"] * (name == "bob"))},
                "units": {"imapd": [UnitFacts("cyrus-imapd.service", "loaded",
                                              "active" if name == "bob" else "inactive", "disabled",
                                              True)]},
                "versions": {"Cyrus": "3.6.1"}, "users": {"cyrus": "107:8"},
                "files": {"/etc/imapd.conf": "a"}, "certificates": {"/etc/ssl/mail.pem": 30 * DAY},
                "addresses": ["192.0.2.11", *["192.0.2.50"] * (name == "bob")]}
    return Facts(name, 1000.0, "0.2.0", **{**defaults, **more})


def collected(machine, parsed_cib, node, rows=rules.TABLE):
    """Return the facts that these rows collect on a machine."""
    here = rules.begin(machine, parsed_cib, node)
    rules.add_facts(here, rows)
    return here.facts


def situation(resources=MAIL, *, devices=DEVICES, constraints="", options="", seen=None,
              corosync=COROSYNC, links="", alice=None, bob=None, verdict=None, foreign_owners=None,
              tested_devices=""):
    """Return the input of the rules; without arguments, that of a healthy cluster."""
    parsed = cib.parse(configuration(resources=devices + resources, constraints=constraints,
                                     options=options))
    return Situation("bob", parsed, seen or status(),
                     {"bob": bob or facts("bob"), "alice": alice or facts("alice")},
                     links=links, corosync=corosync, fencing=verdict or stonith.FencingVerdict([]),
                     foreign_owners=foreign_owners or {}, tested_devices=tested_devices)


def findings_of(state):
    """Return the findings by name, and assert that each has a text, a reason and a remedy."""
    findings = rules.apply(state, rules.TABLE)
    for finding in findings:
        assert finding.found and finding.why and finding.remedy, finding
    return {finding.check: finding for finding in findings}


def test_missing_group_membership_on_one_node_is_reported():
    facts = {name: Facts(name, 0.0, groups={"postfix": groups, "cyrus": "sasl"})
             for name, groups in (("alice", "mail sasl"), ("bob", "sasl"))}
    [finding] = nodes.find_differing_groups(without_cluster(list(facts.values())))
    assert finding.found == "postfix is in the group mail on the other node, but not on bob"
    assert (finding.remedy, finding.node) == ("usermod -aG mail postfix", "bob")


def test_fencing_test_by_setup_counts_as_fenced():
    tested_devices = "alice 192.0.2.1\nbob 192.0.2.2\n"
    fresh = status(fenced=())
    assert findings_of(situation(seen=fresh, tested_devices=tested_devices)) == {}
    # The BMC of bob has been replaced since.
    replaced = findings_of(situation(seen=fresh,
                                     tested_devices=tested_devices.replace(".2\n", ".3\n")))
    assert "bob has not been fenced since" in replaced["never-fired"].found


def test_a_healthy_cluster_has_no_findings():
    assert findings_of(situation()) == {}


@pytest.mark.parametrize("resources, more", [
    # A second disk.
    (group(GUARD, disk("lib"), disk("spool", "/var/spool/cyrus", "/dev/san2"), CYRUS, IP), {}),
    # Several services of one group may share a disk.
    (group(GUARD, disk("lib"), disk("bound", "/srv/x"), CYRUS), {}),
    # DRBD creates its device when it is promoted.
    (f'<clone id="drbd-clone">{primitive("drbd", "ocf:linbit:drbd")}</clone>'
     + group(GUARD, disk("lib", at="/dev/drbd0"), CYRUS), {
         "constraints": '<rsc_order id="o" first="drbd-clone" first-action="promote" '
                        'then="mail" then-action="start"/>',
         "alice": facts("alice", disks={"lib": Disk("/dev/drbd0", present=False)})}),
    # The disk of a web server needs no guard.
    (MAIL + group(disk("www", "/srv/www", "/dev/www"), primitive("apache", "systemd:apache2"),
                  name="web"), {}),
    # A switchover is in progress.
    (MAIL, {"seen": status(active="", others='<resource id="lib" role="Stopping"/>'
                           '<resource id="imapd" role="Starting"/>')}),
    # A move with a lifetime ends by itself.
    (MAIL, {"constraints": '<rsc_location id="cli-prefer-mail" rsc="mail" role="Started"><rule '
            'id="r"><date_expression id="d" operation="lt" end="2026-12-31"/></rule>'
            "</rsc_location>"}),
    # One PDU serves all nodes at one address.
    (MAIL, {"devices": device("a", targets="alice", agent="fence_apc", parameters=BMC.format(
        "a", "ip", "192.0.2.9") + BMC.format("a", "delay", "5"))
        + device("b", targets="bob", agent="fence_apc", parameters=BMC.format(
            "b", "ip", "192.0.2.9"))}),
    # The BMC of a chassis has several machines behind one address.
    *[(MAIL, {"devices": "".join(device(f"st-{node}", targets=node, agent=agent, parameters=
                                        (DELAY if node == "alice" else "")
                                        + BMC.format(node, "ip", "192.0.2.9")
                                        + BMC.format(f"{node}-1", parameter, f"of-{node}"))
                                 for node in ("alice", "bob"))})
      for agent, parameter in (
          ("fence_cisco_ucs", "plug"), ("fence_ilo_moonshot", "plug"), ("fence_drac5", "port"),
          ("fence_drac5", "pcmk_host_map"), ("fence_redfish", "systems_uri"),
          ("fence_ipmilan", "target"))],
])
def test_ordinary_clusters_have_no_findings(resources, more):
    assert findings_of(situation(resources, **more)) == {}


@pytest.mark.parametrize("name, words, state", [
    # disks
    ("disk-mounted", "/dev/san is mounted on alice at /mnt, and in use on bob (lib)", {
        "alice": facts("alice", disks={"lib": Disk("/dev/san", mounted=["/mnt"])})}),
    ("disk-mounted", "at /mnt (process 77)", {
        "alice": facts("alice", disks={"lib": Disk("/dev/san", mounted=["/mnt (process 77)"])})}),
    ("disk-named-twice", "'lib' and 'second' mount the same disk, /dev/san", {
        "resources": MAIL + disk("second", "/srv/mail")}),
    ("disk-in-fstab", "/dev/san is in /etc/fstab on alice", {
        "alice": facts("alice", disks={"lib": Disk("/dev/san", at_boot="/dev/san /x ext4")})}),
    ("disk-missing", "/dev/san does not exist on alice ('lib')", {
        "alice": facts("alice", disks={"lib": Disk("/dev/san", present=False)})}),
    ("disk-errors", "has recorded 9 errors", {
        "bob": facts("bob", disks={"lib": Disk("/dev/san", mounted=["/m"], errors=9)})}),
    ("service-before-disk", "'imapd' (Cyrus) may start without its disk, 'lib'", {
        "resources": group(GUARD, IP, CYRUS, disk("lib"))}),
    ("no-guard", "starts before lib", {"resources": group(disk("lib"), GUARD, CYRUS, IP)}),
    # fencing
    ("fencing", "STONITH is off", {
        "verdict": stonith.FencingVerdict([], "STONITH is off", "on with it")}),
    ("fence-device-failed", "'st-bob' has failed: wrong password", {"seen": status(
        more='<failures><failure op_key="st-bob_start_0" node="alice" exitcode="1" '
             'exitreason="wrong password"/></failures>',
        others='<resource id="st-bob" failed="true"/>')}),
    ("fence-device-name", "is 'bbo', which is not a node", {
        "devices": DEVICES.replace('value="bob"', 'value="bbo"')}),
    ("fence-address-twice", "through the same address, 192.0.2.1", {
        "devices": DEVICES.replace("192.0.2.2", "192.0.2.1")}),
    ("fence-address-twice", "'st-alice' and 'st-bob' fence different nodes through the same", {
        "devices": DEVICES.replace("192.0.2.2", "192.0.2.1").replace("fence_ipmilan",
                                                                     "fence_bmc_redfish")}),
    ("fence-race", "no fencing delay gives one node", {"devices": DEVICES.replace(DELAY, "")}),
    ("starts-without-fencing", "'lib' may start before a lost node is fenced (requires=nothing)", {
        "resources": MAIL.replace('<group id="mail">', '<group id="mail"><meta_attributes id="m">'
                                  '<nvpair id="m-r" name="requires" value="nothing"/>'
                                  "</meta_attributes>")}),
    ("never-fired", "alice has not been fenced since", {"seen": status(fenced=["bob"])}),
    # services
    ("runs-outside", "cyrus-imapd.service is running on alice, but 'imapd' is not", {
        "alice": facts("alice", units={"imapd": [
            UnitFacts("cyrus-imapd.service", "loaded", "active", "disabled", True)]})}),
    ("unguarded", "can be started on alice outside the cluster, and starts at each boot", {
        "alice": facts("alice", units={"imapd": [
            UnitFacts("cyrus-imapd.service", "loaded", "inactive", "enabled", False)]})}),
    ("masked", "cyrus-imapd.service is masked on alice", {
        "alice": facts("alice", units={"imapd": [
            UnitFacts("cyrus-imapd.service", "masked", "inactive", "masked", True)]})}),
    ("not-installed", "cyrus-imapd.service is not installed on alice", {
        "alice": facts("alice", units={"imapd": [
            UnitFacts("cyrus-imapd.service", "not-found", "inactive", "", True)]})}),
    ("not-running", "'imapd' is not running on any node: it has failed on bob: it is broken", {
        "seen": status(
            active="",
            more='<failures><failure op_key="imapd_start_0" node="bob" exitcode="1" '
                 'exitreason="it is broken"/></failures>')}),
    ("degraded", "'guard' on bob is degraded: no fencing", {"seen": status(
        more='<failures><failure op_key="guard_monitor_30000" node="bob" exitcode="190" '
             'exitreason="no fencing"/></failures>')}),
    ("degraded", "'guard' on bob is degraded: one replica", {"seen": status(
        more='<failures><failure op_key="guard_monitor_30000" node="bob" exitcode="191" '
             'exitreason="one replica"/></failures>')}),
    ("active-twice", "'imapd' is active on alice and bob", {"seen": status(
        others='<resource id="imapd"><node name="alice"/></resource>')}),
    ("move-left-behind", "'mail' is banned from alice by an earlier move", {
        "constraints": '<rsc_location id="cli-ban-mail-on-alice" rsc="mail" node="alice" '
                       'score="-INFINITY"/>'}),
    ("not-running", "'imapd' was on bob, which is lost and has not been fenced", {
        "seen": status(online=["alice"])}),
    ("node-offline", "alice is not online", {"seen": status(online=["bob"])}),
    ("node-standby", "alice is in standby", {"seen": status(standby="alice")}),
    ("node-standby", "alice is in maintenance", {"seen": status(maintenance="alice")}),
    ("maintenance-mode", "maintenance-mode is on", {
        "options": properties(maintenance_mode="true")}),
    ("not-seen", "'imapd' might be running on bob, which is in maintenance and offline", {
        "seen": status(active="", online=["alice"]),
        "options": properties(maintenance_mode="true")}),
    ("not-seen", "'imapd' might be running on bob",
     {"seen": status(online=["alice"], maintenance="bob")}),
    # Corosync
    ("two-node", "does not contain 'two_node: 1'",
     {"corosync": COROSYNC.replace("two_node: 1", "")}),
    ("two-node", "contains 'auto_tie_breaker: 1'", {
        "corosync": COROSYNC.replace("two_node: 1", "two_node: 1\nauto_tie_breaker: 1")}),
    ("one-link", "has only one link", {"corosync": COROSYNC.replace("ring1_addr", "#")}),
    ("link-down", "link 1 is down: node 2 is disconnected", {
        "links": "LINK ID 0 udp\n\tstatus:\n\t\tnodeid:          2:\tconnected\nLINK ID 1 udp\n"
                 "\tstatus:\n\t\tnodeid:          1:\tlocalhost\n"
                 "\t\tnodeid:          2:\tdisconnected\n"}),
    ("failed-too-often", "'imapd' has reached its migration-threshold on alice", {
        "seen": status(more='<node_history><node name="alice"><resource_history id="imapd" '
                       'migration-threshold="3" fail-count="1000000"/></node></node_history>')}),
    ("failed-too-often", "'imapd' is no longer allowed to start on alice: no such user", {
        "seen": status(more='<failures><failure op_key="imapd_monitor_0" node="alice" exitcode="5" '
                       'exitreason="no such user"/></failures>')}),
    ("mirror-differs", "DRBD's 'mail': the copies differ in 4 KiB", {
        "bob": facts("bob", mirrors={"mail": "the copies differ in 4 KiB"})}),
    ("mirror-behind", "DRBD's 'mail': no second copy until about 14:30", {
        "bob": facts("bob", mirrors={"mail": "no second copy until about 14:30"})}),
    # nodes
    ("version-differs", "Cyrus is 3.6.1 on bob and is 3.4.0 on alice", {
        "alice": facts("alice", versions={"Cyrus": "3.4.0"})}),
    ("user-differs", "cyrus has uid:gid 107:8 on bob and has uid:gid 112:8 on alice", {
        "alice": facts("alice", users={"cyrus": "112:8"})}),
    ("file-differs", "/etc/imapd.conf differs between bob and alice", {
        "alice": facts("alice", files={"/etc/imapd.conf": "b"})}),
    ("setting", "MariaDB has sync_binlog = 0 on bob and alice", {name: facts(name, dangers=[
        ["MariaDB has sync_binlog = 0", "a power cut loses mail", "write another"]])
        for name in ("bob", "alice")}),
    ("passwords", "the passwords of 3 users are in /etc/sasldb2 on bob", {
        "bob": facts("bob", passwords=Passwords("/etc/sasldb2", 3, 3, "x"))}),
    ("certificate", "/etc/ssl/mail.pem expires on 1970-01-14", {
        "bob": facts("bob", certificates={"/etc/ssl/mail.pem": 13 * DAY})}),
    ("certificate", "/etc/ssl/mail.pem expired on 1970-01-01", {
        "alice": facts("alice", certificates={"/etc/ssl/mail.pem": 900.0})}),
    ("certificate-differs", "the nodes have different certificates in /etc/ssl/mail.pem", {
        "alice": facts("alice", certificates={"/etc/ssl/mail.pem": 40 * DAY})}),
    ("user-number", "anna has a different uid on each node", {
        name: facts(name, logins=Logins(users={"anna": ["x", "1"]}, numbers={"anna": number}))
        for name, number in (("bob", "1001"), ("alice", "1002"))}),
    ("address-twice", "alice has the address 192.0.2.50 in addition to bob", {
        "alice": facts("alice", addresses=["192.0.2.50"])}),
    ("address-old", "/etc/mailha/exim.conf on alice contains 192.0.2.49, which is not a floating", {
        "alice": facts("alice", old_addresses={"/etc/mailha/exim.conf": "192.0.2.49"})}),
    ("address-foreign", "MAC address 52:54:00:12:34:56 also answers for 192.0.2.50", {
        "foreign_owners": {"192.0.2.50": "52:54:00:12:34:56"}}),
    ("block-list", "when queried from alice, zen.example.org reports every sender as listed", {
        "alice": facts("alice", block_lists=["zen.example.org"])}),
])
def test_danger_is_reported(name, words, state):
    findings = findings_of(situation(**state))
    assert name in findings, findings
    assert words in findings[name].found


def test_remedy_starts_the_active_node_before_ending_maintenance():
    """Otherwise Pacemaker treats the active node as dead, and powers it off."""
    findings = findings_of(situation(seen=status(active="", online=["alice"]),
                                     options=properties(maintenance_mode="true")))
    assert findings["maintenance-mode"].remedy.startswith(
        "start corosync and pacemaker on bob first")
    assert "not-running" not in findings


MODE = {"options": properties(maintenance_mode="true")}
IN_MAINTENANCE = {"resources": MAIL.replace(GUARD, meta("maintenance", "true") + GUARD)}
UNMANAGED = {"resources": MAIL.replace(GUARD, meta("is-managed", "false") + GUARD)}
LEFT_RUNNING = [("maintenance-mode-away", MODE), ("node-maintenance-away", {}),
                ("group-unmanaged-away", IN_MAINTENANCE), ("group-unmanaged-away", UNMANAGED)]


@pytest.mark.parametrize("recording, changes", LEFT_RUNNING)
def test_stopped_pacemaker_in_maintenance_is_not_critical(recording, changes):
    """The facts of bob show that the unit runs, the disk is mounted and the address is up."""
    findings = findings_of(situation(seen=recorded(recording), **changes))
    assert [finding.found for finding in findings.values() if finding.level == "critical"] == []
    assert "'imapd' might be running on bob" in findings["not-seen"].found
    assert all(finding.remedy.startswith("start corosync and pacemaker on bob first")
               for finding in findings.values() if "--delete" in finding.remedy)


@pytest.mark.parametrize("recording, changes", LEFT_RUNNING)
def test_second_mount_is_reported_during_maintenance(recording, changes):
    alice = facts("alice", disks={"lib": Disk("/dev/san", mounted=["/mnt"])})
    findings = findings_of(situation(seen=recorded(recording), alice=alice, **changes))
    assert findings["disk-mounted"].node == "alice"


def test_node_with_stopped_pacemaker_is_not_in_standby():
    """crm_mon 2.1.5 shows the node as in standby, but the remedy for standby has no effect."""
    document = ElementTree.parse(Path(__file__).parent / "data/crm_mon/maintenance-mode.xml")
    document.find("nodes/node[@name='bob']").attrib.update(standby="true", pending="true")
    findings = findings_of(situation(seen=Status(document.getroot()), **MODE))
    assert "node-standby" not in findings
    assert "'imapd' might be running on bob" in findings["not-seen"].found
    assert findings["maintenance-mode"].remedy.startswith(
        "start corosync and pacemaker on bob first")


def test_unmanaged_group_on_a_fenced_node_is_not_running():
    findings = findings_of(situation(seen=recorded("group-unmanaged-fenced"), **UNMANAGED))
    assert "not-running" in findings and "not-seen" not in findings


@pytest.mark.parametrize("recording, changes, remedy", [
    ("maintenance-mode", MODE, "crm_attribute --name maintenance-mode --delete"),
    ("node-maintenance", {}, "crm_attribute --node bob --name maintenance --delete"),
    ("group-unmanaged", IN_MAINTENANCE,
     "crm_resource -r mail --meta --delete-parameter maintenance"),
    ("group-unmanaged", UNMANAGED, "crm_resource -r mail --meta --delete-parameter is-managed"),
    ("group-unmanaged", {"resources": group(GUARD, disk("lib"), primitive(
        "imapd", "systemd:cyrus-imapd", meta=meta("is-managed", "no")), IP)},
     "crm_resource -r imapd --meta --delete-parameter is-managed"),
    # Pacemaker has blocked the resource, as after a failed stop with on-fail=block.
    ("group-unmanaged", {}, "after fixing the cause: crm_resource --cleanup -r imapd")])
def test_remedy_matches_the_kind_of_maintenance(recording, changes, remedy):
    findings = findings_of(situation(seen=recorded(recording), **changes))
    assert [finding.remedy for finding in findings.values() if finding.level != "note"] == [remedy]


@pytest.mark.parametrize("well_at, degraded", [
    ("Thu Dec 24 18:11:54 2026", False), ("Thu Dec 24 17:00:00 2026", True)])
def test_degraded_ends_when_the_monitor_succeeds(well_at, degraded):
    """Pacemaker shows the failure until the administrator cleans it up."""
    monitor = 'operation_history call="54" task="monitor" interval="30000ms"'
    findings = findings_of(situation(seen=status(more=f"""
        <node_history><node name="bob"><resource_history id="imapd">
        <{monitor} rc="190" last-rc-change="Thu Dec 24 18:11:23 2026"/>
        <{monitor} rc="0" last-rc-change="{well_at}"/></resource_history></node></node_history>
        <failures><failure op_key="imapd_monitor_30000" node="bob" exitcode="190" call="54"
        exitreason="no logins"/></failures>""")))
    assert ("degraded" in findings) == degraded


@pytest.mark.parametrize("start, degraded", [(107, False), (50, True)])
def test_degraded_ends_when_the_resource_is_restarted(start, degraded):
    findings = findings_of(situation(seen=status(more=f"""
        <node_history><node name="bob"><resource_history id="imapd">
        <operation_history call="{start}" task="start" rc="0"/>
        <operation_history call="54" task="monitor" rc="190"/></resource_history></node>
        </node_history><failures><failure op_key="imapd_monitor_30000" node="bob" exitcode="190"
        call="54" exitreason="no logins"/></failures>""")))
    assert ("degraded" in findings) == degraded


def about_resources(recording, **changes):
    """Return the findings about the mail server, by name."""
    return {finding.check: finding
            for finding in services.find_problems(situation(seen=recorded(recording), **changes))
            if finding.found.startswith("'imapd'")}


def test_a_repaired_warning_does_not_come_back():
    assert not about_resources("repaired-and-restarted")
    assert "degraded" not in about_resources("repaired-in-maintenance", **MODE)


def test_monitor_not_resumed_after_maintenance_is_reported():
    finding = about_resources("repaired-after-maintenance")["degraded"]
    assert "is degraded" in finding.found and "has not restarted its monitor" in finding.why
    assert finding.remedy == "crm_resource --cleanup -r imapd"


def test_sync_that_was_degraded_since_its_start_is_not_called_unmonitored():
    seen = recorded("repaired-after-maintenance")
    reporting = {name: facts(name, sync={"imapd": "copies are kept"}) for name in ("alice", "bob")}
    state = situation(primitive("imapd", "ocf:mailha:config-sync"), seen=seen, **reporting)
    assert findings_of(state)["degraded"].found.endswith("is degraded: copies are kept")


def test_degraded_reason_comes_from_the_active_node():
    assert about_resources("degraded-on-both")["degraded"].found == \
        "'imapd' on alice is degraded: reason of alice"


STOPPED = meta("target-role", "Stopped")


@pytest.mark.parametrize("recording, changes, level, words, remedy", [
    ("all-in-standby", {}, "critical", "any node: alice and bob are in standby",
     "mailha maintenance off alice"),
    ("all-in-standby", {"options": properties(stop_all_resources="true")}, "critical",
     "stop-all-resources is on", "crm_attribute --name stop-all-resources --delete"),
    ("all-in-standby", {"resources": MAIL.replace(GUARD, STOPPED + GUARD)}, "note",
     "at the administrator's request",
     "crm_resource -r mail --meta --delete-parameter target-role"),
    ("all-in-standby", {"resources": group(primitive("lib", "ocf:x:y", meta=STOPPED), CYRUS)},
     "critical", "it needs 'lib', which the administrator has stopped",
     "crm_resource -r lib --meta --delete-parameter target-role"),
    ("disk-fails-everywhere", {}, "critical", "'lib' has failed on alice: no disk on alice; 'lib' "
     "has failed on bob: no disk on bob",
     "after fixing the cause: crm_resource --cleanup -r lib")])
def test_remedy_matches_the_reason_for_not_running(recording, changes, level, words, remedy):
    """Each case has old failures of the mail server. They are not the cause."""
    [finding] = about_resources(recording, **changes).values()
    assert finding.found.endswith(words) and (finding.level, finding.remedy) == (level, remedy)


def without_alice(*, lost=False, quorate=True, third=False, active="bob"):
    """Return the status that crm_mon shows while alice is offline."""
    seen = status(online=["bob"], active=active)
    seen.lost, seen.quorate = ["alice"] * lost, quorate
    seen.nodes += ["carol"] * third
    seen.online += ["carol"] * third
    return seen


SYNCED = MAIL + primitive("config", "ocf:mailha:config-sync")


@pytest.mark.parametrize("check, resources, state, ending", [
    ("node-offline", MAIL, {}, "systemctl start corosync pacemaker"),
    ("node-offline", SYNCED, {}, "for a new machine: 'mailha replace alice' on bob"),
    ("node-offline", SYNCED, {"third": True}, "systemctl start corosync pacemaker"),
    ("node-offline", SYNCED, {"lost": True}, "'mailha takeover' on bob"),
    ("not-running", MAIL, {"lost": True, "active": "alice"}, "mailha takeover"),
    ("not-running", MAIL, {"lost": True, "active": "alice", "third": True},
     "has no power, then: stonith_admin --confirm alice"),
    ("quorum", MAIL, {"quorate": False, "active": ""}, "if it is dead: mailha takeover"),
    ("quorum", IP, {"quorate": False, "active": ""}, "quorum.cancel_wait_for_all u8 1")])
def test_remedy_for_an_offline_node_fits_the_cluster(check, resources, state, ending):
    assert findings_of(situation(resources,
                                 seen=without_alice(**state)))[check].remedy.endswith(ending)


@pytest.mark.parametrize("resources, remedy", [
    (MAIL, "mailha update;"), (IP, "install the same release"),
    (primitive("imapd", "ocf:mailha:bluemind"), "follow 'Updating BlueMind'")])
def test_remedy_for_different_versions_fits_the_cluster(resources, remedy):
    state = situation(resources, alice=facts("alice", versions={"Cyrus": "3.6.0"}))
    assert findings_of(state)["version-differs"].remedy.startswith(remedy)


def test_remedy_for_a_manual_move_points_to_switchover():
    state = situation(constraints='<rsc_location id="cli-prefer-mail" rsc="mail" node="bob" '
                                  'score="INFINITY"/>')
    remedy = findings_of(state)["move-left-behind"].remedy
    assert remedy.startswith("crm_resource --clear -r mail ") and "# 'mailha switchover'" in remedy


def test_postfix_that_follows_a_stopped_group_counts_as_stopped():
    state = situation(MAIL.replace(GUARD, STOPPED + GUARD)
                      + primitive("mta", "ocf:mailha:postfix", queue_dir="/var/lib/cyrus/queue"),
                      constraints='<rsc_colocation id="c" rsc="mta" with-rsc="ip" '
                                  'score="INFINITY"/>', seen=status(active=""))
    [finding] = [finding
                 for finding in services.find_problems(state) if finding.found.startswith("'mta'")]
    assert (finding.check, finding.remedy) == (
        "stopped", "crm_resource -r mail --meta --delete-parameter target-role")


@pytest.mark.parametrize("name, may_be_off", [("imapd", True), ("guard", False)])
def test_degraded_mail_server_is_not_reported_as_serving(name, may_be_off):
    why = findings_of(situation(seen=status(
        more=f'<failures><failure op_key="{name}_monitor_30000" node="bob" exitcode="190" '
             'exitreason="Cyrus still prepares its start"/></failures>')))["degraded"].why
    assert "It serves" not in why and ("may get no mail" in why) is may_be_off


def test_start_that_takes_minutes_is_reported():
    seen = recorded("starting")
    state = situation(seen=seen, bob=facts("bob", addresses=[]))
    assert findings_of(state)["starting"].found == "'imapd' has been starting on bob for 300 s"
    seen.starting["imapd"] = 5.0
    assert "starting" not in findings_of(state)


def test_old_failure_on_the_standby_is_not_reported():
    failure = ('<failures><failure op_key="imapd_monitor_30000" node="alice" exitcode="190" '
               'exitreason="its disk is full"/></failures>')
    assert findings_of(situation(seen=status(more=failure))) == {}


def test_resource_with_a_pending_monitor_is_checked():
    monitored = '<resource id="lib" pending="Monitoring"><node name="bob"/></resource>'
    state = situation(seen=status(others=monitored),
                      alice=facts("alice", disks={"lib": Disk("/dev/san", mounted=["/mnt"])}))
    assert list(findings_of(state)) == ["disk-mounted"]


def test_address_that_moves_during_the_check_is_not_reported():
    moved = facts("bob", addresses=[])
    assert findings_of(situation(bob=moved, alice=facts("alice", addresses=["192.0.2.50"]))) == {}


def test_address_conflict_is_probed_on_the_active_node():
    node = FakeMachine()
    node.children.answer(["ip"], stdout=ip_listing("192.0.2.50/24").encode())
    node.children.answer(["arping"], stdout=b"ARPING 192.0.2.50 from 0.0.0.0 eth0\n"
                         b"Received 0 response(s)\n")
    assert addresses.find_foreign_owners(node, situation()) == {}
    node.children.answer(["arping"], code=1, stdout=b"ARPING 192.0.2.50 from 0.0.0.0 eth0\n"
                         b"Unicast reply from 192.0.2.50 [8E:E0:82:6B:20:D8]  0.529ms\n")
    assert addresses.find_foreign_owners(node, situation()) == {"192.0.2.50": "8e:e0:82:6b:20:d8"}
    assert node.children.ran[-1].argv[-2:] == ["eth0", "192.0.2.50"]
    assert addresses.find_foreign_owners(node, situation(seen=status(active="alice"))) == {}


@pytest.mark.parametrize("code", [None, 1, 2])
def test_missing_or_failing_arping_is_reported(code):
    node, seen = FakeMachine(), situation()
    node.children.answer(["ip"], stdout=ip_listing("192.0.2.50/24").encode())
    if code:
        node.children.answer(["arping"], code=code)
    assert addresses.find_foreign_owners(node, seen) == {}
    finding, = addresses.find_problems(seen)
    assert (finding.check, finding.level) == ("address-unknown", "note")
    assert "arping" in finding.found


def test_one_mistake_is_one_finding():
    """Ten findings for one cause would hide the cause."""
    state = situation(alice=facts("alice", disks={"lib": Disk("/dev/san", mounted=["/mnt"])}))
    assert list(findings_of(state)) == ["disk-mounted"]


def test_equal_passwords_on_both_nodes_are_accepted():
    passwords = Passwords("/etc/sasldb2", 3, 0, "x")
    assert findings_of(situation(alice=facts("alice", passwords=passwords),
                                 bob=facts("bob", passwords=passwords))) == {}


def test_clock_difference_is_reported():
    state = situation()
    state.answer_times = {"alice": 1060.0}
    assert list(findings_of(state)) == ["clock"]
    state.answer_times = {"alice": 1002.0}
    assert not findings_of(state)


def test_each_fact_has_one_row_in_the_table():
    keys = [rule.key for rule in rules.TABLE if rule.key]
    fields = {field.name for field in dataclasses.fields(Facts)}
    assert sorted(keys) == sorted(fields - {"node", "time", "release", "unknown"})
    assert all(bool(rule.key) == bool(rule.collect) for rule in rules.TABLE)


def test_each_rule_has_a_row_in_the_table():
    wired = {rule.find_problems for rule in rules.TABLE}
    for name in pkgutil.walk_packages(check.__path__, "mailha.check."):
        rule = getattr(importlib.import_module(name.name), "find_problems", None)
        if rule and list(inspect.signature(rule).parameters) == ["situation"]:
            assert rule in wired, name.name


def test_facts_with_unknown_keys_are_parsed():
    sent = facts("alice", passwords=Passwords("/etc/sasldb2", 3, 0, "x"), dangers=[["a", "b", "c"]])
    text = sent.to_json()
    assert parse(text) == sent
    assert parse(text.replace('"errors"', '"later": 1, "errors"')) == sent


def test_version_timeout_is_not_reported_as_a_missing_server(monkeypatch):
    def time_out(product, machine, timeout):
        raise errors.Failed("`master -V` timed out after 5 s")

    monkeypatch.setattr(CyrusProduct, "installed_version", time_out)
    bob = collected(FakeMachine(), None, "bob")
    assert "`master -V` timed out after 5 s" in bob.unknown
    assert not findings_of(situation(bob=facts("bob", versions=bob.versions)))


def test_names_in_remedies_are_shell_quoted():
    unit = r"cyrus@a\x2db.service"
    state = situation(alice=facts("alice", units={"imapd": [
        UnitFacts(unit, "masked", "inactive", "masked", True)]}))
    state.status.nodes.append("a;touch x")
    state.status.online.append("a;touch x")
    state.status.standby.append("a;touch x")
    findings = findings_of(state)
    assert shlex.split(findings["masked"].remedy) == ["systemctl", "unmask", unit]
    assert shlex.split(findings["node-standby"].remedy)[2:] == ["off", "a;touch x"]
