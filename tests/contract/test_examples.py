# SPDX-License-Identifier: GPL-2.0-or-later
"""Every configuration in examples/, loaded by the real crm and pcs, planned by the real scheduler.

What a cluster would do is read from the scheduler's graph of actions, not from the order in which
it happens to list them: "before" means that one action cannot begin until the other is done.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
from pathlib import Path
from typing import Any, Dict, Iterator, List, NamedTuple, Tuple

import pytest

import clusterplan
from clusterplan import LIMIT
from twonode import image
from twonode.sandbox import Sandbox

pytestmark = pytest.mark.releases

SUITE = os.environ.get("LAB_SUITE", "bookworm")

OF_OLD = SUITE == "bullseye"
"""Whether this is Pacemaker 2.0, to which every resource is critical."""

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"

QUICK_PCS = Path(__file__).with_name("quick_pcs.py")

FENCED = ("kopano-shared-storage", "kopano-drbd")

RING = ("alice", "bob", "carol", "dave")
"""The nodes of the ring: instance n is at home on node n, its buddy is the next one."""

BUDDIES = ("cyrus-buddies", "ring")
"""Cyrus servers that are each other's buddies: a pair, and four in a ring."""

LEVELS = ("topology", "power-feeds", "second-path", "redfish")
"""The fencing topologies, each to be loaded over a cluster of FENCED."""

WITHOUT_BMC = {"sbd": "fence_sbd", "virsh": "fence_libvirt", "vmware": "fence_vmware_rest",
               **({} if OF_OLD else {"proxmox": "fence_pve"})}
"""What fences nodes without a controller, loaded like LEVELS, and the agent in it. The fence_pve of
Debian 11 cannot find the host of a guest by itself."""

FOLLOWING = {"follows-kopano": ("config-sync/kopano", "kopano-shared-storage"),
             "follows-cyrus": ("config-sync/cyrus", "cyrus-shared-storage"),
             "follows-2.0": ("config-sync/pacemaker-2.0", "kopano-shared-storage")}
"""Configuration that follows the active node: the file, and what it is loaded over."""

REPLICATED = {"replicated-cyrus": ("drbd/cyrus", "cyrus-shared-storage"),
              "replicated-bluemind": ("drbd/bluemind", "bluemind-shared-storage")}
"""On disks that DRBD mirrors: the file, and what it is loaded over."""

OVER = {"config-sync": ("bluemind-shared-storage/config-sync", "bluemind-shared-storage"),
        "split-leaves": ("kopano-shared-storage/split-leaves", "kopano-shared-storage"),
        "witness": ("fencing/witness", "dovecot-shared-storage"), **FOLLOWING, **REPLICATED,
        **{name: (f"fencing/{name}", "kopano-shared-storage") for name in (*LEVELS, *WITHOUT_BMC)}}
"""What does not stand alone: the file, and what it is loaded over."""

FOLLOWERS = (("follows-2.0", "kopano_services", "kopano_config"),
             *(() if OF_OLD else (("follows-kopano", "kopano_services", "kopano_config"),
                                  ("follows-cyrus", "cyrus_imapd", "cyrus_config"),
                                  ("config-sync", "bluemind_services", "bluemind_config"))))
"""What keeps its promise that the mail is never moved: all but the first by critical=false."""

EVERY = (*FENCED, "manual-changeover", "split-leaves", "cyrus-shared-storage", *BUDDIES,
         "dovecot-shared-storage", "bluemind-shared-storage", "config-sync", *LEVELS,
         *WITHOUT_BMC, *FOLLOWING, *REPLICATED, "witness")

LIKE_ANOTHER = ("dovecot-shared-storage", "kopano-drbd", "split-leaves", "ring",
                "bluemind-shared-storage", "power-feeds", "second-path", "redfish", "virsh",
                "proxmox", "vmware", "config-sync", "follows-2.0", "follows-kopano",
                "replicated-bluemind", "witness")
"""What consists of the same kinds of commands, and goes through the same faults, as another one."""

ONE_OF_EACH_KIND = [pytest.param(name, marks=[pytest.mark.matrix] if name in LIKE_ANOTHER else [])
                    for name in EVERY]

# What the tools say of a sound configuration: that there is no cluster here, and what they did.
SMALL_TALK = re.compile(
    r"INFO: |Adding \S+ \S+ \(kind: |Defaults do not apply|node existence in the cluster"
    r"|Deprecat|-INFINITY' without|unknown attribute 'critical'"     # crmsh before 4.5
    r"|'(start|stop|monitor)' is not a valid operation name"         # of what it does not know
    r"|Removing (Constraint - |references:|dependant elements?:)|Deleting Resource - ")

# pcs 0.12 has the agents look at the machine, which has neither the disks nor the network.
LOOKS_AROUND = re.compile(r"Validati(ng|on) |^  |Module drbd not found")

PCS = """#!/bin/sh
exec python3 -IS /shim/quick_pcs.py ask "$@"
"""

SHARED_ORDER = ("{group}_guard_start_0", "{group}_fs_start_0", "{group}_ip_start_0",
                "{service}_start_0")
DRBD_ORDER = ("{group}_guard_start_0", "drbd_{group}_clone_promote_0", "{group}_fs_start_0",
              "{group}_ip_start_0", "{service}_start_0")
SERVICES = {"mysql": "mysqld", "kopano": "kopano_services"}


class Loaded(NamedTuple):
    """A configuration that crm or pcs has loaded: the CIB, and the lines that the tool had to say.
    """

    cib: str
    said: List[str]


@pytest.fixture(scope="module")
def machine() -> Iterator[Sandbox]:
    """A machine with the cluster's tools, the suite and the examples."""
    with machine_with_examples() as sandbox:
        yield sandbox


@contextlib.contextmanager
def machine_with_examples() -> Iterator[Sandbox]:
    """Make that machine."""
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    with Sandbox(image.ensure(SUITE)) as sandbox:
        shutil.copytree(EXAMPLES, sandbox.path("/examples"))
        shim = sandbox.path("/shim/pcs")
        shim.parent.mkdir()
        shim.write_text(PCS)
        shim.chmod(0o755)
        shutil.copy(QUICK_PCS, shim.parent)
        yield sandbox


@pytest.fixture(scope="module")
def pacemaker(machine: Sandbox) -> Tuple[int, ...]:
    """The version of the machine's Pacemaker."""
    said = machine.run(["pacemakerd", "--version"], timeout=LIMIT, check=True).stdout
    found = re.search(r"Pacemaker (\d+)\.(\d+)\.(\d+)", said)
    assert found, said
    return tuple(int(number) for number in found.groups())


class Examples:
    """The examples by name, each loaded when it is first asked for."""

    def __init__(self, machine: Sandbox, pacemaker: Tuple[int, ...]) -> None:
        """Take the machine to load them on, and its Pacemaker's version."""
        self._machine = machine
        self._pacemaker = pacemaker
        self._found: Dict[Tuple[str, str], Loaded] = {}

    def __getitem__(self, name: str) -> str:
        """Return the CIB that crm makes of an example."""
        return self.by("crm", name).cib

    def by(self, tool: str, name: str) -> Loaded:
        """Return what a tool makes of an example, over what crm has made of the one below it."""
        if (tool, name) not in self._found:
            file, cib = self._place(name)
            self._found[tool, name] = load(self._machine, tool, file, over=cib)
        return self._found[tool, name]

    def _place(self, name: str) -> Tuple[str, str]:
        """Return the file of an example, without its ending, and the CIB to load it over."""
        if name in OVER:
            file, base = OVER[name]
            if name in REPLICATED:
                self._require_drbd("drbd")
            return file, self[base]
        if name == "kopano-drbd":
            self._require_drbd(name)
        if name == "ring":
            return "cyrus-buddies/ring", clusterplan.empty_cib(self._machine, RING)
        return f"{name}/cluster", clusterplan.empty_cib(self._machine)

    def _require_drbd(self, folder: str) -> None:
        """Skip where DRBD's agent is missing; name the roles of a folder as Pacemaker does."""
        if not self._machine.path("/usr/lib/ocf/resource.d/linbit/drbd").exists():
            pytest.skip("the image has no drbd-utils, which bring DRBD's agent")
        if self._pacemaker < (2, 1):
            self._use_old_role_names(folder)

    def _use_old_role_names(self, folder: str) -> None:
        """Do what docs/drbd.md says for Pacemaker 2.0."""
        page = (EXAMPLES.parent / "docs/drbd.md").read_text()
        rename = re.search(r"`(sed -i .*Master.*)`", page)
        assert rename, "docs/drbd.md no longer tells how to rename the roles"
        self._machine.run(["sh", "-ec", f"cd /examples/{folder}; {rename.group(1)}"],
                          timeout=LIMIT, check=True)


@pytest.fixture(scope="module")
def loaded(machine: Sandbox, pacemaker: Tuple[int, ...]) -> Examples:
    """Every example, as crm and as pcs have loaded it."""
    return Examples(machine, pacemaker)


def load(machine: Sandbox, tool: str, name: str, *, over: str) -> Loaded:
    """Load one example over a CIB, with crm or with pcs."""
    clusterplan.write(machine, "/new.xml", over)
    # Forced, or crm would refuse the whole file for the one resource that it cannot ask about.
    argv, environment = {
        "crm": (["crm", "-F", "configure", "load", "update", f"/examples/{name}.crm"],
                {"CIB_file": "/new.xml"}),
        "pcs": (["python3", "-Es", "/shim/quick_pcs.py", "serve",
                 "sh", f"/examples/{name}.pcs.sh", "-f", "/new.xml"],
                {"PATH": "/shim:/usr/sbin:/usr/bin:/sbin:/bin"})}[tool]
    done = machine.run(argv, timeout=5 * LIMIT, environment=environment)
    said = done.stdout + done.stderr
    assert done.returncode == 0, f"{argv}: {said}"
    return Loaded(machine.path("/new.xml").read_text(),
                  re.sub(r"\x1b\[\d+m", "", said).splitlines())


def groups_in_order(form: str, node: str) -> List[List[str]]:
    """Return what must happen one after the other to bring both groups up on `node`."""
    chains = []
    for group, service in SERVICES.items():
        pattern = DRBD_ORDER if form == "kopano-drbd" else SHARED_ORDER
        chains.append([name.format(group=group, service=service) + (
            "" if "_clone_" in name else f" {node}") for name in pattern])
    return chains + [[f"mysqld_start_0 {node}", f"kopano_services_start_0 {node}"]]


def running(machine: Sandbox, cib: str) -> str:
    """Return the CIB once the cluster has done what it wants with both nodes up."""
    return clusterplan.plan(machine, ready(cib)).after


def ready(cib: str) -> str:
    """Return the CIB with both sides of DRBD up to date, which its agent says by these scores."""
    return clusterplan.with_attributes(
        cib, {f"master-drbd_{name}": "10000" for name in (*SERVICES, "mail")})


@pytest.mark.parametrize("example", ONE_OF_EACH_KIND)
def test_crm_loads_every_example_and_nobody_has_anything_against_it(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    assert complaints(loaded.by("crm", example), example) == []
    clusterplan.write(machine, "/verify.xml", loaded[example])
    done = machine.run(["crm_verify", "-V", "--xml-file", "/verify.xml"], timeout=LIMIT)
    assert (done.returncode, done.stdout + done.stderr) == (0, "")


@pytest.mark.parametrize("example", ONE_OF_EACH_KIND)
def test_the_form_for_pcs_says_the_same(loaded: Examples, example: str) -> None:
    by_pcs = loaded.by("pcs", example)
    assert complaints(by_pcs, example) == []
    assert clusterplan.meaning(by_pcs.cib) == clusterplan.meaning(loaded[example])


def complaints(loaded: Loaded, example: str) -> List[str]:
    """Return the lines in which a tool has something against an example."""
    accounted = []
    if example == "manual-changeover":
        accounted.append("Blind faith: not fencing unseen nodes")     # which is its very point
    if example == "witness":        # the level is no resource
        accounted += ["resource watchdog does not exist", "'watchdog' do not exist"]
    # With the whole group it would take no letters where the mail server does not run.
    accounted += [f"postfix_with_address: resource {server}_ip is grouped"
                  for server in ("cyrus", "dovecot") if server in example]
    return [line for line in loaded.said
            if line and not SMALL_TALK.search(line) and not LOOKS_AROUND.search(line)
            and not any(name in line for name in accounted)]


@pytest.mark.parametrize("example", FENCED)
def test_both_groups_come_up_on_one_node_guard_first_and_database_before_kopano(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    plan = clusterplan.plan(machine, ready(loaded[example]))
    for chain in groups_in_order(example, "bob"):
        assert plan.in_order(*chain), chain
    assert plan.fenced() == set()


@pytest.mark.parametrize("away", [False, True], ids=["both nodes up", "bob lost"])
def test_nothing_of_cyrus_starts_before_its_storage_has_been_found_fit(
        machine: Sandbox, loaded: Examples, away: bool) -> None:
    cib, node = loaded["cyrus-shared-storage"], "bob"
    plan = clusterplan.plan(machine, cib)
    if away:
        plan, node = clusterplan.plan(machine, plan.after, "--node-fail", "bob"), "alice"
        assert plan.in_order("stonith 'reboot' bob", f"cyrus_guard_start_0 {node}")
    assert plan.in_order(*(f"cyrus_{name}_start_0 {node}" for name in (
        "guard", "lib", "spool", "storage", "ip", "imapd")), f"postfix_start_0 {node}")


def test_postfix_goes_on_taking_letters_while_only_cyrus_is_restarted(
        machine: Sandbox, loaded: Examples) -> None:
    cib = clusterplan.plan(machine, loaded["cyrus-shared-storage"]).after
    plan = clusterplan.plan(machine, cib, "--op-inject", "cyrus_imapd_monitor_30000@bob=1")
    assert plan.changed() == {"cyrus_imapd stop", "cyrus_imapd start"}


def test_a_node_whose_storage_is_unfit_is_left_for_the_other_one(
        machine: Sandbox, loaded: Examples) -> None:
    cib = clusterplan.plan(machine, loaded["cyrus-shared-storage"]).after
    refused = clusterplan.plan(machine, cib, "--op-inject", "cyrus_storage_start_0@bob=5")
    for name in ("cyrus_guard", "cyrus_lib", "cyrus_spool", "cyrus_storage", "cyrus_ip",
                 "cyrus_imapd", "postfix"):
        assert refused.placed("start", name) == "alice"


@pytest.mark.parametrize("example", [
    each for each in ONE_OF_EACH_KIND if "manual-changeover" not in each.values])
@pytest.mark.parametrize("faults", [
    pytest.param([], id="one"), pytest.param(["--double"], id="two", marks=pytest.mark.matrix)])
def test_no_fault_and_no_second_one_leaves_anybody_without_mail_or_runs_it_twice(
        machine: Sandbox, loaded: Examples, example: str, faults: List[str]) -> None:
    """But where nothing can tell any more whether a node lives: then it is right to wait.

    Two of the ring's four nodes that are lost at once leave no majority, as its README says. And
    where Postfix cannot start, Cyrus goes with it to the other node, though users reach one alone:
    without the second fault that is where letters arrive.
    """
    votes = {"ring": "cyrus-buddies/nodes/corosync-ring.conf",
             "witness": "fencing/nodes/quorum.conf"}.get(example)
    options = ("--corosync", f"/examples/{votes}") if votes else ()
    found = [finding for finding in proved(machine, loaded[example], *faults, *options)
             if finding["cause"] not in ("cold-start", "minor", "lingers")
             and {fault.partition("@")[0] for fault in finding["fault"]}
             != {"users:alice", "broken:postfix"}]
    unfenced = ("power+bmc:", "device:", "midway:power+bmc:")
    assert [(finding["story"], struck) for finding in found
            for struck in [finding["fault"], *finding["alike"]]
            if not any(fault.startswith(unfenced) for fault in struck)
            and not (finding["cause"] == "quorum" and struck[-1].startswith("midway:"))] == []
    assert {finding["cause"] for finding in found} <= {
        "unfenced", "hostage", *(["quorum"] if example == "ring" else [])}


@pytest.mark.parametrize("example, nodes", [
    ("cyrus-buddies", RING[:2]), pytest.param("ring", RING, marks=pytest.mark.matrix)])
def test_a_buddy_takes_over_and_gives_nothing_back_by_itself(
        machine: Sandbox, loaded: Examples, example: str, nodes: Tuple[str, ...]) -> None:
    first = clusterplan.plan(machine, loaded[example])
    for number, home in enumerate(nodes):
        order = [f"server{number + 1}_{name}_start_0" for name in (
            "guard", "disk", "storage", "ip", "cyrus")]
        assert first.in_order(*(f"{each} {home}" for each in order))
        buddy = nodes[(number + 1) % len(nodes)]
        lost = clusterplan.plan(machine, first.after, "--node-fail", home, "--quorum=1")
        assert lost.in_order(f"stonith 'reboot' {home}", *(f"{each} {buddy}" for each in order))
        assert not any(change.startswith("server") and not change.startswith(f"server{number + 1}_")
                       for change in lost.changed())
        back = clusterplan.plan(machine, lost.after, "--node-up", home)
        assert not any(change.startswith("server") for change in back.changed())


def test_without_fencing_no_fault_runs_the_mail_twice(machine: Sandbox, loaded: Examples) -> None:
    """The guards start on bob alone: whatever ends there waits for an administrator."""
    found = proved(machine, loaded["manual-changeover"])
    assert {finding["cause"] for finding in found if finding["severity"] != "hint"} == {"manual"}


def proved(machine: Sandbox, cib: str, *options: str) -> List[Dict[str, Any]]:
    """Return what `mailha prove` finds."""
    clusterplan.write(machine, "/prove.xml", cib)
    done = machine.run(["mailha", "prove", "--json", "--limit", "1500", "/prove.xml",
                        *options], timeout=1800)
    assert done.returncode in (0, 1), done.stderr
    found: List[Dict[str, Any]] = json.loads(done.stdout)["findings"]
    return found


@pytest.mark.parametrize("example, group", [("replicated-cyrus", "cyrus"),
                                            ("replicated-bluemind", "bluemind")])
def test_the_guard_is_asked_before_a_replicated_disk_becomes_primary(
        machine: Sandbox, loaded: Examples, example: str, group: str) -> None:
    plan = clusterplan.plan(machine, running(machine, loaded[example]), "--node-fail", "bob")
    assert plan.in_order("stonith 'reboot' bob", "drbd_guard_start_0 alice",
                         "drbd_mail_clone_promote_0", f"{group}_guard_start_0 alice")


@pytest.mark.parametrize("example", FENCED)
def test_no_node_is_the_one_that_reports_its_own_death(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    plan = clusterplan.plan(machine, ready(loaded[example]))
    assert plan.placed("start", "fence_bob") == "alice"
    assert plan.placed("start", "fence_alice") == "bob"
    alone = clusterplan.plan(machine, plan.after, "--node-fail", "bob")
    assert "fence_alice start" not in alone.changed()


@pytest.mark.parametrize("example", FENCED)
def test_a_node_that_comes_back_takes_nothing_back(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    alone = clusterplan.plan(
        machine, running(machine, loaded[example]), "--node-fail", "bob").after
    back = clusterplan.plan(machine, alone, "--node-up", "bob").changed()
    assert "fence_alice start" in back
    assert {change for change in back if change.endswith((" stop", " demote", " promote"))} == set()


def test_a_group_found_active_twice_is_stopped_only_where_it_should_not_be(
        machine: Sandbox, loaded: Examples, pacemaker: Tuple[int, ...]) -> None:
    cib = running(machine, loaded["kopano-shared-storage"])
    plan = clusterplan.plan(machine, cib, "--op-inject", "kopano_services_monitor_0@alice=0")
    # Before 2.1.4 Pacemaker does not know multiple-active=stop_unexpected, and stops both.
    stopped = {"alice", "bob"} if pacemaker < (2, 1, 4) else {"alice"}
    assert plan.all_placed("stop", "kopano_services") == stopped


def test_drbd_is_not_promoted_where_the_guard_does_not_run(
        machine: Sandbox, loaded: Examples) -> None:
    cib = clusterplan.with_meta(
        ready(loaded["kopano-drbd"]), "kopano_guard", "target-role", "Stopped")
    changed = clusterplan.plan(machine, cib).changed()
    assert "drbd_mysql promote" in changed
    assert "drbd_kopano start" in changed
    assert "drbd_kopano promote" not in changed


def test_an_outdated_side_of_drbd_stays_secondary_when_the_other_is_lost(
        machine: Sandbox, loaded: Examples) -> None:
    """The constraint is the one that crm-fence-peer.9.sh makes."""
    outdated = running(machine, loaded["kopano-drbd"]).replace(
        "</constraints>", '<rsc_location rsc="drbd_mysql_clone" id="outdated">'
        '<rule role="Master" score="-INFINITY" id="outdated-rule"><expression attribute="#uname" '
        'operation="ne" value="bob" id="outdated-name"/></rule></rsc_location></constraints>')
    plan = clusterplan.plan(machine, outdated, "--node-fail", "bob")
    assert plan.fenced() == {"bob"}
    assert not {"drbd_mysql promote", "mysql_fs start", "kopano_services start"} & set(
        plan.changed())


# To Pacemaker 2.0 everything is critical.
@pytest.mark.parametrize("critical, moves", [("false", OF_OLD), ("true", True)])
def test_an_ical_that_keeps_dying_moves_the_mail_only_if_it_is_critical(
        machine: Sandbox, loaded: Examples, critical: str, moves: bool) -> None:
    cib = clusterplan.with_meta(running(machine, loaded["split-leaves"]),
                                "kopano_ical", "critical", critical)
    for _ in range(3):
        plan = clusterplan.plan(machine, cib, "--op-inject", "kopano_ical_monitor_30000@bob=1")
        cib = plan.after
    assert "kopano_ical stop" in plan.changed()
    assert ("kopano_services stop" in plan.changed()) is moves
    assert ("kopano_gateway stop" in plan.changed()) is moves


@pytest.mark.parametrize("example, mail, follower", FOLLOWERS)
def test_configuration_follows_the_mail_and_never_moves_it(
        machine: Sandbox, loaded: Examples, example: str, mail: str, follower: str) -> None:
    first = clusterplan.plan(machine, loaded[example])
    assert first.in_order(f"{mail}_start_0 bob", f"{follower}_start_0 bob")
    cib = running(machine, loaded[example])
    for failure in (f"{follower}_monitor_30000@bob=1", f"{follower}_start_0@bob=1",
                    f"{follower}_start_0@bob=5"):
        after = clusterplan.plan(machine, cib, "--op-inject", failure)
        assert f"{mail} stop" not in after.changed(), failure
    # However often it dies, it is started again where the mail is.
    dying = cib
    for _ in range(5):
        after = clusterplan.plan(machine, dying, "--op-inject", f"{follower}_monitor_30000@bob=1")
        assert f"{mail} stop" not in after.changed()
        assert after.placed("start", follower) == "bob"
        dying = after.after
    lost = clusterplan.plan(machine, cib, "--node-fail", "bob")
    assert lost.placed("start", follower) == "alice"


def test_split_leaves_gives_every_service_to_one_resource(loaded: Examples) -> None:
    services = [name for resource in ("kopano_services", "kopano_gateway", "kopano_ical")
                for name in clusterplan.parameters(
                    loaded["split-leaves"], resource)["services"].split()]
    assert sorted(services) == ["dagent", "gateway", "ical", "monitor", "server", "spooler"]


@pytest.mark.parametrize("example", [*FENCED, *LEVELS])
def test_every_controller_is_told_its_node_twice(loaded: Examples, example: str) -> None:
    """In `node` for the agent, and in pcmk_host_list for Pacemaker."""
    devices = {name: parameters for name, (kind, _, agent, parameters, *_) in
               primitives(loaded[example]).items()
               if kind == "stonith" and agent != "fence_apc_snmp"}
    assert len(devices) >= 2
    for name, parameters in devices.items():
        node = name.split("_")[1]
        assert (parameters["node"], parameters["pcmk_host_list"]) == (node, node), name
        assert "pcmk_host_map" not in parameters
    delays = {name for name, parameters in devices.items() if "pcmk_delay_base" in parameters}
    races = {name for name, parameters in devices.items() if "race_delay" in parameters}
    assert delays == {"fence_alice"} and not races or not delays \
        and races == {"fence_alice", "fence_bob"}


def primitives(cib: str) -> Dict[str, Tuple[Any, ...]]:
    """Return class, provider, type, parameters, meta attributes and operations by name."""
    found = clusterplan.meaning(cib)["primitives"]
    assert isinstance(found, dict)
    return found


@pytest.mark.parametrize("example", LEVELS)
def test_each_node_has_two_levels_and_every_device_in_them_exists(
        loaded: Examples, example: str) -> None:
    levels = clusterplan.meaning(loaded[example])["levels"]
    assert isinstance(levels, set)
    assert {(target, index) for target, index, _ in levels} == {
        (node, index) for node in clusterplan.NODES for index in "12"}
    found = primitives(loaded[example])
    for target, index, devices in levels:
        for device in devices.split(","):
            parameters = found[device][3]
            if "pcmk_host_list" in parameters:
                assert parameters["pcmk_host_list"] == target
            else:
                assert f"{target}:" in parameters["pcmk_host_map"]
        assert index == "2" or devices == f"fence_{target}"


@pytest.mark.parametrize("example", WITHOUT_BMC)
def test_a_node_without_a_controller_has_a_device_in_its_place(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    devices = {name: (agent, parameters) for name, (kind, _, agent, parameters, *_) in
               primitives(loaded[example]).items() if kind == "stonith"}
    assert set(devices) == {"fence_bob", "fence_alice"}
    plan = clusterplan.plan(machine, ready(loaded[example]))
    for name, (agent, parameters) in devices.items():
        node = name.split("_")[1]
        named = parameters.get("pcmk_host_list") or parameters["pcmk_host_map"].split(":")[0]
        assert (agent, named) == (WITHOUT_BMC[example], node)
        assert plan.placed("start", name) != node


def test_both_power_feeds_of_a_node_belong_to_one_level(loaded: Examples) -> None:
    """In two levels the first strip's success would be the whole proof, with the node alive."""
    levels = clusterplan.meaning(loaded["power-feeds"])["levels"]
    assert isinstance(levels, set)
    assert {devices for _, index, devices in levels if index == "2"} == {
        "fence_feed_a,fence_feed_b"}
    found = primitives(loaded["power-feeds"])
    strips = [found[name][3] for name in ("fence_feed_a", "fence_feed_b")]
    assert strips[0].pop("ip") != strips[1].pop("ip")
    assert strips[0] == strips[1]


@pytest.mark.parametrize("example", LEVELS)
def test_no_second_way_to_a_node_is_on_the_node_itself(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    plan = clusterplan.plan(machine, ready(loaded[example]))
    for name, (kind, _, _, parameters, *_) in primitives(loaded[example]).items():
        if kind == "stonith" and "pcmk_host_list" in parameters:
            assert plan.placed("start", name) != parameters["pcmk_host_list"]
    assert plan.fenced() == set()
