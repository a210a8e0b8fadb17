# SPDX-License-Identifier: GPL-2.0-or-later
"""The manual's commands and the remedies work with the pcs, crm and Pacemaker of each release.

The cluster is a file. So the commands that need a running one are left to tests/lab.
"""

from __future__ import annotations

import json
import re
from dataclasses import replace

import clusterplan
import pytest
from clusterplan import LIMIT
from test_examples import EXAMPLES, OF_OLD, Loaded, complaints, load, machine_with_examples
from test_setup_configuration import on_file, patched

import runbooks
import sample_sites
from mailha.cluster import cib, stonith, watchdog
from mailha.site.render import render

pytestmark = [pytest.mark.weekly, pytest.mark.each_debian]

CLUSTER = "/new.xml"

CIBADMIN = f"""#!/bin/sh
[ -n "${{CIB_file-}}" ] && exec /usr/sbin/cibadmin.real "$@"
before=$(cksum {CLUSTER})
CIB_file={CLUSTER} /usr/sbin/cibadmin.real "$@" || exit
[ "$before" = "$(cksum {CLUSTER})" ] || echo "$*" >>/changes
"""
"""Gives pcs the file CLUSTER in place of a running cluster, and lists each change in /changes."""


@pytest.fixture(scope="module")
def machine():
    with machine_with_examples() as sandbox:
        program = sandbox.path("/usr/sbin/cibadmin")
        sandbox.run(["cp", "/usr/sbin/cibadmin", "/usr/sbin/cibadmin.real"], timeout=LIMIT)
        program.write_text(CIBADMIN)
        yield sandbox


@pytest.fixture(scope="module")
def kopano(machine):
    empty = clusterplan.empty_cib(machine)
    return load(machine, "crm", "kopano-shared-storage/cluster", over=empty).cib


def new_pair(machine):
    """Give the cluster the configuration that setup writes for a pair with a witness."""
    site = replace(sample_sites.site("dovecot", ""), watchdog="witness")
    return patched(machine, clusterplan.empty_cib(machine), render.new_pair(site, old=OF_OLD))


def configuration(machine):
    return cib.parse(machine.path(CLUSTER).read_bytes())


def follow(machine, commands):
    """Run commands on the cluster. They must succeed without a warning."""
    output = on_file(machine, f'set -e; pcs() {{ command pcs -f {CLUSTER} "$@"; }}\n{commands}')
    assert complaints(Loaded("", output.splitlines()), "") == []


# The examples for pcs, without -f


def run_example(machine, before, script):
    """Run a script on the cluster. Return the result, and the number of changes of the cluster."""
    clusterplan.write(machine, CLUSTER, before)
    clusterplan.write(machine, "/changes", "")
    clusterplan.write(machine, "/example.pcs.sh", script)
    result = machine.run(["sh", "/example.pcs.sh"], timeout=5 * LIMIT)
    return result, len(machine.path("/changes").read_text().splitlines())


def test_fence_devices_are_replaced_in_one_change(machine, kopano):
    expected = load(machine, "crm", "fencing/virsh", over=kopano).cib
    result, changes = run_example(machine, kopano, (EXAMPLES / "fencing/virsh.pcs.sh").read_text())
    assert (result.returncode, changes) == (0, 1), result.stdout + result.stderr
    assert clusterplan.meaning(machine.path(CLUSTER).read_text()) == clusterplan.meaning(expected)


def test_missing_fence_agent_leaves_the_old_devices(machine, kopano):
    script = (EXAMPLES / "fencing/virsh.pcs.sh").read_text().replace("fence_libvirt", "fence_none")
    result, changes = run_example(machine, kopano, script)
    assert result.returncode != 0 and "fence_none" in result.stderr
    assert changes == 0


def test_example_keeps_what_the_cluster_has_changed_meanwhile(machine, kopano):
    script = (EXAMPLES / "kopano-shared-storage/split-leaves.pcs.sh").read_text()
    script += f"CIB_file={CLUSTER} crm_attribute --name generation --update 7\n"
    result, _ = run_example(machine, kopano, script)
    assert result.returncode == 0, result.stdout + result.stderr
    assert cib.find(configuration(machine), "kopano_ical")
    assert cib.property_values(configuration(machine), "generation") == {"7"}


def test_levels_need_the_right_node_names_except_in_a_draft_without_nodes(machine, kopano):
    script = (EXAMPLES / "fencing/topology.pcs.sh").read_text()
    result, changes = run_example(machine, kopano.replace('uname="bob"', 'uname="carol"'), script)
    assert result.returncode != 0 and "Node 'bob'" in result.stderr and changes == 0
    draft = re.sub(r"(?s)<nodes>.*</nodes>", "<nodes/>", kopano)
    assert "fencing-level" in load(machine, "pcs", "fencing/topology", over=draft).cib


# The manual


@pytest.mark.parametrize(
    "page, resource",
    [("ocf_mailha_fencing-guard", "kopano_guard"), ("ocf_mailha_mariadb", "mysqld")],
)
def test_manual_page_puts_its_resource_at_the_right_place(machine, kopano, page, resource):
    [commands] = [block.text for block in runbooks.blocks(page) if block.text.startswith("pcs ")]
    clusterplan.write(machine, CLUSTER, kopano)
    on_file(machine, f"cibadmin --delete --xml-text '<primitive id=\"{resource}\"/>'")
    follow(machine, commands)
    groups = clusterplan.meaning(machine.path(CLUSTER).read_text())["groups"]
    assert groups == clusterplan.meaning(kopano)["groups"]
    assert not cib.find(configuration(machine), resource).is_stopped


@pytest.mark.parametrize("shell", ["crm", "pcs"])
def test_manual_page_adds_the_alert(machine, kopano, shell):
    blocks = runbooks.blocks("mailha-alert.8")
    [commands] = [block.text for block in blocks if block.text.startswith(shell)]
    clusterplan.write(machine, CLUSTER, kopano)
    follow(machine, commands)
    alert = ("/usr/sbin/mailha-alert", ("service", "cyrus_imapd"), "admin@example.com")
    assert alert in clusterplan.meaning(machine.path(CLUSTER).read_text())["alerts"]


def without_reload(meaning):
    """Remove the operations that pcs copies from the meta-data, and that the examples leave out."""
    for *_, operations in meaning["primitives"].values():
        operations -= {operation for operation in operations if operation[0].startswith("reload")}
    return meaning


def test_readme_completes_the_example_for_bluemind_in_one_change(machine):
    readme = (EXAMPLES.parent / "README.md").read_text()
    [commands] = re.findall(r"```sh\n(pcs .*?)```", readme, re.DOTALL)
    empty = clusterplan.empty_cib(machine)
    example = load(machine, "pcs", "bluemind5-shared-storage/cluster", over=empty).cib
    for resource in ("bluemind_guard", "bluemind_services"):
        on_file(machine, f"cibadmin --delete --xml-text '<primitive id=\"{resource}\"/>'")

    before = machine.path(CLUSTER).read_text()
    result, changes = run_example(machine, before, f"set -e; cd /tmp\n{commands}")
    assert (result.returncode, changes) == (0, 1), result.stdout + result.stderr
    after = clusterplan.meaning(machine.path(CLUSTER).read_text())
    assert without_reload(after) == clusterplan.meaning(example)


# A pair with a witness


def test_crm_changes_a_property_of_a_new_pair_with_a_witness(machine):
    new_pair(machine)
    on_file(machine, "crm -F configure property maintenance-mode=true")
    assert cib.property_values(configuration(machine), "maintenance-mode") == {"true"}


def test_runbook_works_with_the_watchdog_timeout_of_earlier_releases(machine):
    new_pair(machine)
    on_file(machine, "crm_attribute --name stonith-watchdog-timeout --update 20s")
    follow(machine, runbooks.script("hands.off"))
    assert cib.property_values(configuration(machine), "maintenance-mode") == {"true"}
    on_file(machine, runbooks.script("hands.on").removeprefix("crm_resource --cleanup;"))
    assert cib.property_values(configuration(machine), "maintenance-mode") == {None}


@pytest.mark.parametrize("form, timeout", [("crm", "20"), ("crm", "20s"), ("pcs.sh", "20")])
def test_prove_reads_the_witness_example_where_sbd_does_not_run(sandbox, form, timeout):
    for name in ("dovecot-shared-storage/cluster", "fencing/witness"):
        text = (EXAMPLES / f"{name}.{form}").read_text()
        text = text.replace("watchdog-timeout=20", f"watchdog-timeout={timeout}")
        clusterplan.write(sandbox, f"/{name.partition('/')[2]}", text)
    result = sandbox.run(["mailha", "prove", "--json", "/cluster", "/witness"], timeout=5 * LIMIT)
    assert result.returncode == 0, result.stdout + result.stderr
    assumed = "; ".join(json.loads(result.stdout)["assumed"])
    assert "SBD is running" in assumed and "does not set" not in assumed


def remedies(running):
    """Return the remedies for the fencing properties of a pair with a witness."""
    corosync = watchdog.quorum_section("203.0.113.9", "/srv/mail")
    errors = watchdog.wrong_reaction(running)
    errors += watchdog.wrong_timeouts(running, corosync, watchdog.SbdSettings(timeout=10))
    return list(filter(None, [stonith.fencing_disabled(running)[1], *(e.remedy for e in errors)]))


OLD = "stonith-enabled=false fence-reaction=stop stonith-watchdog-timeout=12s"
NEW = "fencing-enabled=false fencing-reaction=stop fencing-watchdog-timeout=12s"


@pytest.mark.parametrize(
    "version, wrong, place",
    [
        ("2.1.5", f"{OLD} {NEW}", cib.BOOTSTRAP_OPTIONS),
        ("3.0.3", OLD, cib.BOOTSTRAP_OPTIONS),
        ("3.0.3", NEW, cib.BOOTSTRAP_OPTIONS),
        ("3.0.3", f"{OLD} {NEW}", "second-set"),
    ],
    ids=["both names, old Pacemaker", "old names", "new names", "a second set"],
)
def test_remedy_for_a_fencing_property_ends_the_finding(machine, version, wrong, place):
    new_pair(machine)
    on_file(machine, f"crm_attribute --name dc-version --update {version}")
    for setting in wrong.split():
        name, value = setting.split("=")
        for identifier in {cib.BOOTSTRAP_OPTIONS, place}:
            on_file(machine, f"crm_attribute --set-name {identifier} -n {name} -v {value}")
    found = remedies(configuration(machine))
    assert len(found) == 3
    for remedy in found:
        on_file(machine, remedy.split("'")[1])
    assert remedies(configuration(machine)) == []
