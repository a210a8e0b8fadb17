# SPDX-License-Identifier: GPL-2.0-or-later
"""The configuration of `mailha setup`, tested with the real cibadmin, scheduler, crm and pcs."""

from __future__ import annotations

import functools
import json
import shutil
import time
from dataclasses import replace
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path
from types import SimpleNamespace
from xml.etree import ElementTree

import pytest

import clusterplan
import sample_sites
from clusterplan import LIMIT
from mailha.cluster import cib as cib_model
from mailha.cluster.constraints import started_after
from mailha.pair.cluster import MODIFY
from mailha.services.clients import WAKE
from mailha.services.contents import Contents
from mailha.site.addresses import addresses
from mailha.site.backup import layout
from mailha.site.model import mail_service, model
from mailha.site.render import render
from mailha.site.render.patch import SCHEMAS, Patch, validate
from mailha.steps import drbd, link_check
from mailha.steps.corosync import CommonNetwork, NetworkCard
from test_examples import (OF_OLD, load, machine_with_examples, ready, require_clients_in_order,
                           running)

PROVE_TIMEOUT = 300.0

DISKS = pytest.mark.parametrize("mirror", ["", drbd.NAME], ids=["shared", "drbd"])


def sites(*default):
    """Return a mark for each mail server on DRBD, and for one on a shared disk.

    DRBD adds the same resources for each server. Only `weekly` runs more than the default sites.
    """
    cases = [("dovecot", ""), *((server, drbd.NAME) for server in sample_sites.SERVERS)]
    return pytest.mark.parametrize("server, mirror", [
        pytest.param(server, mirror, id=f"{server}-{mirror and 'drbd' or 'shared'}",
                     marks=[] if (server, mirror) in default else pytest.mark.weekly)
        for server, mirror in cases])


@pytest.fixture(scope="module")
def machine():
    with machine_with_examples() as sandbox:
        shutil.copytree(Path(__file__).with_name("data"), sandbox.path("/examples/data"))
        yield sandbox


def on_file(machine, command, **more):
    """Run a command on the CIB in /new.xml; return its output."""
    result = machine.run(["sh", "-c", command], environment={"CIB_file": "/new.xml"}, timeout=LIMIT,
                         **more)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


def patched(machine, cib, patch):
    """Apply a patch to a CIB. Return the result, which also stays in /new.xml."""
    clusterplan.write(machine, "/new.xml", cib)
    on_file(machine, " ".join(MODIFY), input=str(patch))
    return machine.path("/new.xml").read_text()


@functools.lru_cache(maxsize=None)
def loaded(machine, server, mirror):
    """Return the CIB of a new pair."""
    return patched(machine, clusterplan.empty_cib(machine),
                   render.new_pair(sample_sites.site(server, mirror), old=OF_OLD))


def read_back(cib, listed):
    return model.site_from_configuration(cib_model.parse(ElementTree.tostring(
        ElementTree.fromstring(cib).find("configuration"))), listed)


@DISKS
@pytest.mark.parametrize("server", sample_sites.SERVERS)
def test_configuration_is_valid_and_starts_in_order(machine, monkeypatch, server, mirror):
    site, cib = sample_sites.site(server, mirror), loaded(machine, server, mirror)
    monkeypatch.setattr("mailha.site.render.patch.SCHEMAS", machine.path(SCHEMAS))
    validate(cib)
    assert read_back(cib, site.contents) == replace(site, active="")
    plan = clusterplan.plan(machine, ready(cib))
    promoted = ["drbd_guard_start_0 bob", "drbd_mail_clone_promote_0"] if mirror else []
    starts = [f"{name}_start_0 bob" for name in (
        f"{server}_guard", *(resource.name for resource in render.start_order(site)),
        f"{server}_site_jobs")]
    if not site.needs_database:
        # MariaDB does not wait for the address.
        starts.remove("mysqld_start_0 bob")
        assert plan.in_order(f"{server}_site_mounts_start_0 bob", "mysqld_start_0 bob",
                             f"{server}_site_services_start_0 bob")
    assert plan.in_order(*promoted, *starts)


@DISKS
def test_first_start_is_on_the_original_node(machine, mirror):
    """DNS still points to the original node, so it must win even if the other is ready first."""
    site = sample_sites.site("cyrus", mirror)
    patch = render.new_pair(site, old=OF_OLD)
    render.first_start(patch, site, "2999-01-01T00:00:00Z")
    cib = ElementTree.fromstring(patched(machine, clusterplan.empty_cib(machine), patch))
    for node, name, value in (("alice", "master-drbd_mail", 10000), ("bob", "pingd", 0)):
        cib.find(f"status/node_state[@uname='{node}']").append(ElementTree.fromstring(
            f'<transient_attributes id="t{node}"><instance_attributes id="i{node}"><nvpair '
            f'id="n{node}" name="{name}" value="{value}"/></instance_attributes>'
            "</transient_attributes>"))
    plan = clusterplan.plan(machine, ElementTree.tostring(cib, encoding="unicode"))
    assert "drbd_mail:0_promote_0 alice" not in plan.actions
    assert plan.all_placed("start", site.volumes[0].resource) == (set() if mirror else {"bob"})


@sites(("dovecot", drbd.NAME))
def test_no_fault_makes_the_data_active_twice(machine, server, mirror):
    """Setup runs the same check with `mailha prove` before it loads a configuration."""
    clusterplan.write(machine, "/draft.xml", loaded(machine, server, mirror))
    result = machine.run(["mailha", "prove", "/draft.xml", "--json"], timeout=PROVE_TIMEOUT)
    assert [finding for finding in json.loads(result.stdout)["findings"]
            if finding["severity"] == "data"] == [], result.stderr


@sites(("cyrus", drbd.NAME))
@pytest.mark.parametrize("show, edit", [
    ("crm configure show",
     "crm configure show {0} | sed 's/timeout=20s/timeout=33s/' | crm -F configure load update -"),
    ("pcs -f /new.xml resource config && pcs -f /new.xml constraint --full",
     "pcs -f /new.xml resource update {0} op monitor interval=10s timeout=33s")],
    ids=["crm", "pcs"])
def test_crm_and_pcs_show_and_edit_the_configuration(machine, server, mirror, show, edit):
    site, cib = sample_sites.site(server, mirror), loaded(machine, server, mirror)
    clusterplan.write(machine, "/new.xml", cib)
    shown, root = on_file(machine, show), ElementTree.fromstring(cib)
    assert "<" not in shown, "crm shows unknown elements as XML"
    for element in (*root.findall(".//primitive[@class='ocf']"), *root.find(".//constraints")):
        assert element.get("id") in shown
    on_file(machine, edit.format(site.address.name))
    before, after = map(clusterplan.meaning, (cib, machine.path("/new.xml").read_text()))
    old, new = (meaning["primitives"].pop(site.address.name) for meaning in (before, after))
    assert before == after and old[:-1] == new[:-1]
    assert ("monitor", "10s", "33s") in {operation[:3] for operation in new[-1]}


def stops_server(machine, cib, server, failures):
    """Return True if this sequence of failures stops the mail server."""
    for failure in failures:
        plan = clusterplan.plan(machine, cib, "--op-inject", failure)
        if f"{server} stop" in plan.changed():
            return True
        cib = plan.after
    return False


@sites(("dovecot", ""))
def test_failed_companion_service_never_stops_the_mail_server(machine, server, mirror):
    site = sample_sites.site(server, mirror)
    cib, mail = running(machine, loaded(machine, server, mirror)), site.server[-1].name
    # A dead service is "degraded".
    assert not stops_server(machine, cib, mail, [f"{server}_site_services_monitor_10000@bob=190"])
    for name in (f"{server}_site_jobs", "mysqld"):
        # More often than the default migration-threshold.
        failures = [f"{name}_monitor_20000@bob=1"] * 4 + [f"{name}_start_0@bob=1"] * (not OF_OLD)
        assert stops_server(machine, cib, mail, failures) == (name == "mysqld"
                                                              and site.needs_database)


@DISKS
def test_hold_and_wake_enclose_a_switchover(machine, mirror):
    cib = loaded(machine, "dovecot", mirror)
    require_clients_in_order(machine, cib, "dovecot", "dovecot_imapd")


def test_clients_do_not_wait_for_stops_that_can_come_earlier(machine):
    cib = running(machine, loaded(machine, "dovecot", ""))
    move = '<rsc_location id="move" rsc="dovecot" node="bob" score="-INFINITY"/></constraints>'
    plan = clusterplan.plan(machine, cib.replace("</constraints>", move))
    for first in "dovecot_site_jobs", "dovecot_config":
        names = first, "dovecot_clients_hold", "postfix", "dovecot_site_services"
        assert plan.in_order(*(f"{name}_stop_0 bob" for name in names))
    assert not plan.in_order("postfix_stop_0 bob", "dovecot_imapd_stop_0 bob")
    assert plan.in_order("dovecot_imapd_start_0 alice", "postfix_start_0 alice")


def test_failed_services_monitor_does_not_restart_the_mail_server(machine):
    assert not stops_server(machine, running(machine, loaded(machine, "dovecot", "")),
                            "dovecot_imapd",
                            ["dovecot_site_services_monitor_10000@bob=1"])


@functools.lru_cache(maxsize=None)
def converted(machine, server):
    """Return the site and the CIB of a running pair of an earlier release, after conversion."""
    text = machine.path(f"/examples/data/earlier-{server}.crm")
    if OF_OLD:
        text.write_text(text.read_text().replace("Unpromoted", "Slave")
                        .replace("Promoted", "Master"))
    cib = running(machine, load(machine, "crm", f"data/earlier-{server}",
                                over=clusterplan.empty_cib(machine)).cib)
    site = read_back(cib, Contents(server, server))
    return site, patched(machine, cib, render.conversion_patch(site, old=OF_OLD))


EARLIER = pytest.mark.parametrize("server", ["cyrus", "dovecot"])


@EARLIER
def test_conversion_of_an_earlier_pair_restarts_nothing(machine, server):
    site, cib = converted(machine, server)
    plan = clusterplan.plan(machine, cib)
    assert plan.changed() == {f"{server}_site_{part} start"
                              for part in ("mounts", "services", "jobs")}
    assert not stops_server(machine, plan.after, site.server[-1].name, [
        *[f"{server}_site_services_monitor_10000@bob=1"] * 4,
        *[f"{server}_site_services_start_0@bob=1"] * (not OF_OLD)])


@EARLIER
def test_adding_hold_and_wake_restarts_nothing(machine, server):
    site, cib = converted(machine, server)
    patch = Patch(old=OF_OLD)
    render.add_clients(patch, site)
    plan = clusterplan.plan(machine, patched(machine, clusterplan.plan(machine, cib).after, patch))
    assert plan.changed() == {f"{server}_clients_{part} start" for part in ("hold", "wake")}
    assert clusterplan.plan(machine, plan.after, "--node-fail", "bob").in_order(
        f"{site.server[-1].name}_start_0 alice", f"{server}_clients_wake_start_0 alice")


@EARLIER
def test_a_converted_pair_fails_over_in_order(machine, server):
    site, cib = converted(machine, server)
    cib = patched(machine, clusterplan.plan(machine, cib).after,
                  render.mount_constraints(site, old=OF_OLD))
    plan = clusterplan.plan(machine, cib, "--node-fail", "bob")
    assert plan.in_order(*(f"{name}_start_0 alice" for name in (
        site.volumes[0].resource, f"{server}_site_mounts", f"{server}_site_services",
        site.server[-1].name, f"{server}_site_jobs")))


def test_converted_pair_does_not_start_without_its_directories(machine):
    site, cib = converted(machine, "dovecot")
    cib = patched(machine, clusterplan.plan(machine, cib).after,
                  render.mount_constraints(site, old=OF_OLD))
    assert not clusterplan.plan(machine, cib).changed()
    plan = clusterplan.plan(machine, cib, "--node-fail", "bob",
                            *["--op-inject", "dovecot_site_mounts_start_0@alice=1"] * 3)
    assert "dovecot_imapd start" not in plan.changed()


@pytest.mark.parametrize("major, drbdadm", [(8, "/lib/drbd/drbdadm-84"), (9, "drbdadm")])
def test_drbdadm_accepts_the_resource_file(machine, major, drbdadm):
    hosts = [SimpleNamespace(name=name) for name in ("alice", "bob")]
    network = IPv4Network("192.0.2.0/24")
    link = CommonNetwork(network, tuple(NetworkCard("eth1", IPv4Interface(f"192.0.2.{number}/24"))
                                        for number in (11, 12)))
    disks = {"alice": ["/dev/sdb1", "/dev/sdb2"], "bob": ["/dev/vg/one", "/dev/disk/by-id/x:1"]}
    clusterplan.write(machine, drbd.FILE,
                      drbd.render_resource(hosts, link, disks, "secret", major=major))
    for number, (name, node_disks) in enumerate(disks.items()):
        calls = machine.run(["unshare", "--uts", "sh", "-ec", f"hostname {name}; "
                             f"{drbdadm} --dry-run adjust {drbd.NAME}"], timeout=LIMIT)
        for minor, disk in enumerate(node_disks):
            assert f"attach {minor} {disk} " in calls.stdout, calls.stderr
        assert f"ipv4:192.0.2.{11 + number}:{drbd.PORT} ipv4:192.0.2.{12 - number}:" in calls.stdout
        assert "--c-min-rate=20M" in calls.stdout
        assert "--fencing=resource-and-stonith" in calls.stdout


def require_ban_to_stop_only_services(machine, cib):
    """Apply the ban of `mailha backup --stop` to a running cluster, then end the ban."""
    def modified(cib, options, xml):
        clusterplan.write(machine, "/new.xml", cib)
        on_file(machine, f"cibadmin --modify {options} --xml-pipe", input=xml)
        return clusterplan.plan(machine, machine.path("/new.xml").read_text())

    parsed = cib_model.parse(cib.encode())
    server = mail_service.find(parsed).server
    services = layout.resources(parsed, server).services
    following = {resource.identifier for resource in cib_model.all_resources(parsed)
                 if resource.agent in (model.SYNC, model.STORAGE) or resource.value("part") == WAKE}
    stop = modified(running(machine, cib), "--allow-create --scope constraints",
                    layout.ban(services, time.time() + 3600))
    start = modified(stop.after, "", layout.ban_end(time.time() - 1))
    for plan, action in ((stop, "stop"), (start, "start")):
        assert {change for change in plan.changed() if change.split()[0] not in following} \
            == {f"{name} {action}" for name in services}
    assert start.placed("start", server) == stop.placed("stop", server)


@sites()
def test_a_backup_stops_only_the_services_of_a_pair(machine, server, mirror):
    require_ban_to_stop_only_services(machine, loaded(machine, server, mirror))


@pytest.mark.weekly
@pytest.mark.parametrize("example", ["kopano-drbd", *(
    f"{server}-shared-storage" for server in ("bluemind", "cyrus", "dovecot", "kopano"))])
def test_a_backup_stops_only_the_services_of_an_example(machine, example):
    require_ban_to_stop_only_services(machine, load(
        machine, "crm", f"{example}/cluster", over=clusterplan.empty_cib(machine)).cib)


PAIRS = pytest.mark.parametrize("server, mirror", [
    ("dovecot", ""), ("kopano", drbd.NAME), (sample_sites.GENERAL, ""), ("cyrus", "earlier")])


def serving(machine, server, mirror):
    """Return the site and the CIB of a running pair: a new one, or a converted one."""
    if mirror == "earlier":
        site, cib = converted(machine, server)
        return site, clusterplan.plan(machine, cib).after
    return sample_sites.site(server, mirror), running(machine, loaded(machine, server, mirror))


@pytest.mark.weekly
@PAIRS
def test_new_address_restarts_only_dependent_resources(machine, server, mirror):
    site, cib = serving(machine, server, mirror)
    before = cib_model.parse(ElementTree.tostring(
        ElementTree.fromstring(cib).find("configuration")))
    patch = Patch(old=OF_OLD)
    patch.set_parameters(before, site.address.name, {"ip": "203.0.113.7"})
    cib = patched(machine, cib, patch)
    assert read_back(cib, site.contents).address.resource.parameters == {
        **site.address.resource.parameters, "ip": "203.0.113.7"}
    touched = {change.split()[0] for change in clusterplan.plan(machine, cib).changed()}
    assert {site.address.name} <= touched <= started_after(before, site.address.name)


def without(cib, path):
    """Return a CIB without the elements that a path selects."""
    root = ElementTree.fromstring(cib)
    for parent in root.findall(f".//{path}/.."):
        for element in parent.findall(path):
            parent.remove(element)
    return ElementTree.tostring(root, encoding="unicode")


@pytest.mark.weekly
@pytest.mark.each_debian
@DISKS
def test_link_check_is_switched_off_without_a_restart(machine, mirror):
    def changed(expiry):
        patch = Patch(old=OF_OLD)
        link_check.add_change(patch, cib_model.parse(cib.encode()), expiry)
        return patched(machine, cib, patch)

    new_pair = loaded(machine, "dovecot", mirror)
    cib = running(machine, without(new_pair, "nvpair[@name='check_link_status']"))
    assert "dovecot_imapd stop" in clusterplan.plan(machine, changed("2020-01-01")).changed()
    held = changed("2100-01-01T00:00:00Z")
    assert clusterplan.plan(machine, held).changed() == set()
    probing = clusterplan.plan(machine, without(held, "lrm_resource[@id='dovecot_ip']"))
    assert probing.changed() == set() and probing.all_placed("monitor", "dovecot_ip")


@pytest.mark.weekly
@PAIRS
def test_ipv6_address_follows_and_never_restarts_the_mail_server(machine, server, mirror):
    site, cib = serving(machine, server, mirror)
    patch = Patch(old=OF_OLD)
    patch.companion(addresses.new_additional("six", "2001:db8::7", 64, "").resource)
    render.tie_address(patch, site, "six")
    cib = patched(machine, cib, patch)
    after = read_back(cib, site.contents)
    assert (after.ip, after.ip6) == (site.ip, "2001:db8::7")
    plan = clusterplan.plan(machine, cib)
    assert plan.changed() == {"six start"}
    [node] = plan.all_placed("start", "six")
    assert not stops_server(machine, plan.after, site.server[-1].name, [
        *[f"six_monitor_10000@{node}=7"] * 4, *[f"six_start_0@{node}=1"] * (not OF_OLD)])
    assert clusterplan.plan(machine, plan.after, "--node-fail", node).all_placed("start", "six") \
        == {"alice", "bob"} - {node}
