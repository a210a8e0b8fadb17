# SPDX-License-Identifier: GPL-2.0-or-later
"""Load every configuration in examples/ with the real crm and pcs, and run the real scheduler.

The order of actions comes from the scheduler's graph, not from the order of its output. "Before"
means that one action cannot begin until the other has finished.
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
from mailha.check.groups import colocation_command, order_commands
from mailha.check.link_check import exposed_addresses
from mailha.check.outages import TAKEOVER_HOLD
from mailha.cluster.cib import NEW_NAMES, all_resources, parse
from mailha.cluster.disks import filesystems
from mailha.site.backup.layout import restore_ban
from mailha.tasks.takeover.hold import services_to_hold
from twonode import image
from twonode.sandbox import Sandbox

pytestmark = pytest.mark.each_debian

SUITE = os.environ.get("LAB_SUITE", "bookworm")

OF_OLD = SUITE == "bullseye"
"""True for Pacemaker 2.0, which treats every resource as critical."""

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"

QUICK_PCS = Path(__file__).with_name("quick_pcs.py")

FENCED = ("kopano-shared-storage", "kopano-drbd")

RING = ("alice", "bob", "carol", "dave")
"""The nodes of the ring: instance n has the home node n, and the next node is its buddy."""

BUDDIES = ("cyrus-buddies", "ring")
"""Cyrus servers that are each other's buddies: a pair, and four in a ring."""

LEVELS = ("topology", "power-feeds", "second-path", "redfish")
"""The fencing topologies, each to be loaded over a cluster of FENCED."""

WITHOUT_BMC = {"sbd": "fence_sbd", "virsh": "fence_libvirt", "vmware": "fence_vmware_rest",
               **({} if OF_OLD else {"proxmox": "fence_pve"})}
"""The examples for nodes without a BMC, with their fence agents; loaded like LEVELS. The fence_pve
of Debian 11 cannot find the host of a guest by itself."""

FOLLOWING = {"follows-kopano": ("config-sync/kopano", "kopano-shared-storage"),
             "follows-cyrus": ("config-sync/cyrus", "cyrus-shared-storage"),
             "follows-2.0": ("config-sync/pacemaker-2.0", "kopano-shared-storage")}
"""The config-sync examples: the file, and the example that it extends."""

REPLICATED = {"replicated-cyrus": ("drbd/cyrus", "cyrus-shared-storage"),
              "replicated-bluemind": ("drbd/bluemind", "bluemind-shared-storage")}
"""The DRBD examples: the file, and the example that it extends."""

SERVERS = {"bluemind": "bluemind_services", "cyrus": "cyrus_imapd", "dovecot": "dovecot_imapd",
           "kopano": "kopano_services"}

GO_ON_WITHOUT = (*SERVERS, "mariadb", "postfix")
"""The agents whose start succeeds on the last node although a service fails."""

NEEDED = ("fence_ipmi", "fencing-guard", "drbd", "Filesystem", "cyrus-storage", "IPaddr2")

CLIENTS = {f"clients-{name}": (f"clients/{name}", f"{name}-shared-storage") for name in SERVERS}
"""The examples that hold and wake clients: the file, and the example that it extends."""

OVER = {"config-sync": ("bluemind-shared-storage/config-sync", "bluemind-shared-storage"),
        "split-leaves": ("kopano-shared-storage/split-leaves", "kopano-shared-storage"),
        "witness": ("fencing/witness", "dovecot-shared-storage"), **FOLLOWING, **REPLICATED,
        **CLIENTS,
        **{name: (f"fencing/{name}", "kopano-shared-storage") for name in (*LEVELS, *WITHOUT_BMC)}}
"""All examples that extend another one: the file, and its base."""

FOLLOWERS = (("follows-2.0", "kopano_services", "kopano_config"),
             *(() if OF_OLD else (("follows-kopano", "kopano_services", "kopano_config"),
                                  ("follows-cyrus", "cyrus_imapd", "cyrus_config"),
                                  ("config-sync", "bluemind_services", "bluemind_config"))))
"""The config-sync resources that must never move the mail. All but the first use critical=false."""

EVERY = (*FENCED, "manual-changeover", "split-leaves", "cyrus-shared-storage", *BUDDIES,
         "dovecot-shared-storage", "bluemind-shared-storage", "config-sync", *LEVELS,
         *WITHOUT_BMC, *FOLLOWING, *REPLICATED, *CLIENTS, "witness", "bluemind5-shared-storage")

LIKE_ANOTHER = ("dovecot-shared-storage", "kopano-drbd", "split-leaves", "ring",
                "bluemind-shared-storage", "power-feeds", "second-path", "redfish", "virsh",
                "proxmox", "vmware", "config-sync", "follows-2.0", "follows-kopano",
                "replicated-bluemind", "witness", "clients-bluemind", "clients-dovecot",
                "clients-kopano", "bluemind5-shared-storage")
"""Examples with the same kinds of commands and faults as another one; only `weekly` runs them."""

SAME_FENCING = ("second-path", "redfish", "vmware", "proxmox")
"""For `mailha prove`, the first two fence like "topology", and the others like "virsh"."""

SLOW = [pytest.mark.weekly, pytest.mark.each_debian]
"""The marks of a case that `tests/run all` leaves out, and that is no mere variant."""


def variants(names, slow=()):
    """Return examples as parameters of a test, and leave some to `tests/run weekly`."""
    return [pytest.param(name, marks=pytest.mark.weekly if name in LIKE_ANOTHER
                         else SLOW if name in slow else ())
            for name in names]


def fencing_variants(names):
    """Like variants(), but they run on each Debian, because its fence agents differ."""
    return [pytest.param(name, marks=SLOW if name in LIKE_ANOTHER else ()) for name in names]


# Harmless output for a valid configuration: progress, and notes that no cluster is running.
# A deprecation is not harmless: the next version may refuse the example.
SMALL_TALK = re.compile(
    r"INFO: |Adding \S+ \S+ \(kind: |Defaults do not apply|node existence in the cluster"
    r"|unknown attribute 'critical'"                                 # crmsh before 4.5
    r"|Meta attributes of [a-z /]+ are not validated"                # pcs 0.12.3, for any of them
    r"|^Configuration may need attention$"                           # follows each other warning
    r"|invalid resource option 'check_link_status'"                  # resource-agents before 4.17
    r"|'(start|stop|monitor)' is not a valid operation name"         # for an unknown agent
    r"|Removing (Constraint - |references:|dependant elements?:)|Deleting Resource - ")

# pcs 0.12 runs the agents' validation, and this machine has neither the disks nor the network.
LOOKS_AROUND = re.compile(r"Validati(ng|on) |^  |Module drbd not found")

# Pacemaker 3.0.2 deprecates the only names of these properties that all versions know.
OLD_NAMES = re.compile("|".join(f"{old}.*{new}" for old, new in NEW_NAMES.items()))

PCS = """#!/bin/sh
exec python3 -IS /shim/quick_pcs.py ask "$@"
"""

SYSTEMCTL = """#!/bin/sh
[ "$*" = "is-active sbd.service" ] && echo active
"""
"""crmsh 5.1 accepts a watchdog timeout only where sbd runs, and a sandbox must not run sbd."""

SHARED_ORDER = ("{group}_guard_start_0", "{group}_fs_start_0", "{group}_ip_start_0",
                "{service}_start_0")
DRBD_ORDER = ("{group}_guard_start_0", "drbd_{group}_clone_promote_0", "{group}_fs_start_0",
              "{group}_ip_start_0", "{service}_start_0")
SERVICES = {"mysql": "mysqld", "kopano": "kopano_services"}


class Loaded(NamedTuple):
    """A configuration that crm or pcs has loaded: the CIB, and the tool's output lines."""

    cib: str
    output: List[str]


@pytest.fixture(scope="module")
def machine() -> Iterator[Sandbox]:
    """A machine with the cluster's tools, the suite and the examples."""
    with machine_with_examples() as sandbox:
        yield sandbox


@contextlib.contextmanager
def machine_with_examples() -> Iterator[Sandbox]:
    """Create a sandbox with the examples, the pcs shim, and what crmsh takes for sbd."""
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    with Sandbox(image.ensure(SUITE)) as sandbox:
        shutil.copytree(EXAMPLES, sandbox.path("/examples"))
        sandbox.path("/shim").mkdir()
        for path, script in (("/shim/pcs", PCS), ("/usr/local/bin/systemctl", SYSTEMCTL)):
            sandbox.path(path).write_text(script)
            sandbox.path(path).chmod(0o755)
        shutil.copy(QUICK_PCS, sandbox.path("/shim"))
        shutil.copy(EXAMPLES / "fencing/nodes/sbd", sandbox.path("/etc/default"))
        if SUITE == image.TESTING:
            # crm_resource of Pacemaker 3.0.1 aborts without the system's D-Bus.
            sandbox.run(["sh", "-ec", "mkdir -p /run/dbus; dbus-uuidgen --ensure; "
                         "dbus-daemon --system --fork"], timeout=LIMIT, check=True)
        yield sandbox


@pytest.fixture(scope="module")
def pacemaker(machine: Sandbox) -> Tuple[int, ...]:
    """The version of the machine's Pacemaker."""
    output = machine.run(["pacemakerd", "--version"], timeout=LIMIT, check=True).stdout
    match = re.search(r"Pacemaker (\d+)\.(\d+)\.(\d+)", output)
    assert match, output
    return tuple(int(number) for number in match.groups())


class Examples:
    """The examples by name, each loaded on first use."""

    def __init__(self, machine: Sandbox, pacemaker: Tuple[int, ...]) -> None:
        """Store the machine to load the examples on, and its Pacemaker version."""
        self._machine = machine
        self._pacemaker = pacemaker
        self._cache: Dict[Tuple[str, str], Loaded] = {}

    def __getitem__(self, name: str) -> str:
        """Return the CIB that crm makes of an example."""
        return self.by("crm", name).cib

    def by(self, tool: str, name: str) -> Loaded:
        """Load an example with a tool. Its base, if it has one, is loaded with crm."""
        if (tool, name) not in self._cache:
            file, cib = self._place(name)
            self._cache[tool, name] = load(self._machine, tool, file, over=cib)
        return self._cache[tool, name]

    def _place(self, name: str) -> Tuple[str, str]:
        """Return the file of an example, without its suffix, and the CIB to load it over."""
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
        """Skip if DRBD's agent is missing, and adapt the role names to this Pacemaker."""
        if not self._machine.path("/usr/lib/ocf/resource.d/linbit/drbd").exists():
            pytest.skip("the image has no drbd-utils, which bring DRBD's agent")
        if self._pacemaker < (2, 1):
            self._use_old_role_names(folder)

    def _use_old_role_names(self, folder: str) -> None:
        """Run the command that docs/drbd.md gives for Pacemaker 2.0."""
        page = (EXAMPLES.parent / "docs/drbd.md").read_text()
        rename = re.search(r"`(sed -i .*Master.*)`", page)
        assert rename, "docs/drbd.md no longer has the command that renames the roles"
        self._machine.run(["sh", "-ec", f"cd /examples/{folder}; {rename.group(1)}"],
                          timeout=LIMIT, check=True)


@pytest.fixture(scope="module")
def loaded(machine: Sandbox, pacemaker: Tuple[int, ...]) -> Examples:
    """Every example, as crm and as pcs have loaded it."""
    return Examples(machine, pacemaker)


def load(machine: Sandbox, tool: str, name: str, *, over: str) -> Loaded:
    """Load one example over a CIB, with crm or with pcs."""
    clusterplan.write(machine, "/new.xml", over)
    # Forced, or crm would refuse the whole file because of one agent that it cannot query.
    argv, environment = {
        "crm": (["crm", "-F", "configure", "load", "update", f"/examples/{name}.crm"],
                {"CIB_file": "/new.xml"}),
        "pcs": (["python3", "-Es", "/shim/quick_pcs.py", "serve",
                 "sh", f"/examples/{name}.pcs.sh", "-f", "/new.xml"],
                {"PATH": "/shim:/usr/sbin:/usr/bin:/sbin:/bin"})}[tool]
    result = machine.run(argv, timeout=5 * LIMIT, environment=environment)
    output = result.stdout + result.stderr
    assert result.returncode == 0, f"{argv}: {output}"
    return Loaded(machine.path("/new.xml").read_text(),
                  re.sub(r"\x1b\[\d+m", "", output).splitlines())


def groups_in_order(form: str, node: str) -> List[List[str]]:
    """Return the chains of actions that start both groups on `node`."""
    chains = []
    for group, service in SERVICES.items():
        pattern = DRBD_ORDER if form == "kopano-drbd" else SHARED_ORDER
        chains.append([name.format(group=group, service=service) + (
            "" if "_clone_" in name else f" {node}") for name in pattern])
    return chains + [[f"mysqld_start_0 {node}", f"kopano_services_start_0 {node}"]]


def running(machine: Sandbox, cib: str) -> str:
    """Return the CIB after the cluster has started everything with both nodes up."""
    return clusterplan.plan(machine, ready(cib)).after


def ready(cib: str) -> str:
    """Return the CIB with the promotion scores that DRBD's agent sets for up-to-date copies."""
    return clusterplan.with_attributes(
        cib, {f"master-drbd_{name}": "10000" for name in (*SERVICES, "mail")})


@pytest.mark.parametrize("example", variants(EVERY))
def test_crm_loads_example_without_warnings(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    assert complaints(loaded.by("crm", example), example) == []
    assert exposed_addresses(parse(loaded[example].encode())) == []
    clusterplan.write(machine, "/verify.xml", loaded[example])
    result = machine.run(["crm_verify", "-V", "--xml-file", "/verify.xml"], timeout=LIMIT)
    output = (result.stdout + result.stderr).splitlines()
    if any(map(OLD_NAMES.search, output)):
        assert [line for line in output if not OLD_NAMES.search(line)] == [
            "Configuration may need attention"]
    else:
        assert (result.returncode, output) == (0, [])


@pytest.mark.parametrize("example", variants(EVERY, slow=set(EVERY) - {"cyrus-shared-storage"}))
def test_pcs_form_is_equivalent(loaded: Examples, example: str) -> None:
    by_pcs = loaded.by("pcs", example)
    assert complaints(by_pcs, example) == []
    assert clusterplan.meaning(by_pcs.cib) == clusterplan.meaning(loaded[example])


def complaints(loaded: Loaded, example: str) -> List[str]:
    """Return the tool's unexpected warnings and errors for an example."""
    expected = []
    if example == "manual-changeover":
        expected.append("Blind faith: not fencing unseen nodes")     # intended in this example
    if example == "witness":        # the watchdog level is not a resource
        expected += ["resource watchdog does not exist", "'watchdog' do not exist"]
    if example in (*WITHOUT_BMC, "redfish"):        # pcs 0.12, for each deletion from a file
        expected.append("Resources are not going to be stopped before deletion")
    if example in ("manual-changeover", "sbd"):     # pcs 0.12 does not count fence_sbd
        expected.append("leaves the cluster with no enabled means to fence nodes")
    if example in CLIENTS:
        expected.append(f"hold_with_address: resource {example.partition('-')[2]}_ip is grouped")
    # Colocated with the whole group, Postfix would accept no mail while the mail server is down.
    expected += [f"postfix_with_address: resource {server}_ip is grouped"
                 for server in ("cyrus", "dovecot") if server in example]
    return [line for line in loaded.output
            if line and not SMALL_TALK.search(line) and not LOOKS_AROUND.search(line)
            and not OLD_NAMES.search(line) and not any(name in line for name in expected)]


@pytest.mark.parametrize("example", FENCED)
def test_start_order_is_guard_then_database_then_kopano(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    plan = clusterplan.plan(machine, ready(loaded[example]))
    for chain in groups_in_order(example, "bob"):
        assert plan.in_order(*chain), chain
    assert plan.fenced() == set()


@pytest.mark.parametrize("away", [False, True], ids=["both nodes up", "bob lost"])
def test_cyrus_starts_after_the_storage_check(
        machine: Sandbox, loaded: Examples, away: bool) -> None:
    cib, node = loaded["cyrus-shared-storage"], "bob"
    plan = clusterplan.plan(machine, cib)
    if away:
        plan, node = clusterplan.plan(machine, plan.after, "--node-fail", "bob"), "alice"
        assert plan.in_order("stonith 'reboot' bob", f"cyrus_guard_start_0 {node}")
    assert plan.in_order(*(f"cyrus_{name}_start_0 {node}" for name in (
        "guard", "lib", "spool", "storage", "ip", "imapd")), f"postfix_start_0 {node}")


def test_restart_of_cyrus_leaves_postfix_running(
        machine: Sandbox, loaded: Examples) -> None:
    cib = clusterplan.plan(machine, loaded["cyrus-shared-storage"]).after
    plan = clusterplan.plan(machine, cib, "--op-inject", "cyrus_imapd_monitor_30000@bob=1")
    assert plan.changed() == {"cyrus_imapd stop", "cyrus_imapd start"}


def test_unsuitable_storage_causes_a_failover(
        machine: Sandbox, loaded: Examples) -> None:
    cib = clusterplan.plan(machine, loaded["cyrus-shared-storage"]).after
    refused = clusterplan.plan(machine, cib, "--op-inject", "cyrus_storage_start_0@bob=5")
    for name in ("cyrus_guard", "cyrus_lib", "cyrus_spool", "cyrus_storage", "cyrus_ip",
                 "cyrus_imapd", "postfix"):
        assert refused.placed("start", name) == "alice"


def fault_cases():
    """Yield each example with single faults, and most of them with double faults."""
    names = [name for name in EVERY if name != "manual-changeover"]
    for name, variant in zip(names, variants(names, slow=CLIENTS)):
        yield pytest.param(name, [], id=f"one-{name}", marks=variant.marks)
    for name in names:
        if name not in SAME_FENCING:
            yield pytest.param(name, ["--double"], id=f"two-{name}", marks=pytest.mark.weekly)


def moves_out_of_reach(faults):
    """Return True if a part of the mail can run only on the node that has lost its users."""
    return bool(re.fullmatch(r"broken:(postfix|mysql\w+|kopano_guard)@bob users:alice",
                             " ".join(sorted(faults))))


@pytest.mark.parametrize("example, faults", list(fault_cases()))
def test_faults_cause_no_lasting_outage_and_no_double_start(
        machine: Sandbox, loaded: Examples, example: str, faults: List[str]) -> None:
    """The cluster may wait only if it cannot fence a lost node, with three more exceptions.

    The ring loses quorum if two of its four nodes are lost at once. SBD resets a node that has lost
    both the other node and the witness or disk. And if Postfix cannot start, Cyrus moves with it to
    the other node, even if users cannot reach that node. Without the second fault, that is the node
    where mail arrives. Kopano's two groups move together in the same way. Apart, they would serve
    no better, because the database's address is in the network that the other node has lost.
    """
    votes = {"ring": "cyrus-buddies/nodes/corosync-ring.conf",
             "witness": "fencing/nodes/quorum.conf"}.get(example)
    options = ("--corosync", f"/examples/{votes}") if votes else ()
    findings = [finding for finding in proved(machine, loaded[example], *faults, *options)
                if finding["cause"] not in ("cold-start", "minor", "lingers")
                and not all(map(moves_out_of_reach, [finding["fault"], *finding["alike"]]))]
    unfenced = ("power+bmc:", "device:", "midway:power+bmc:", "witness")
    exception = {"ring": "quorum", "sbd": "watchdog", "witness": "witness"}.get(example)
    assert [(finding["story"], sequence) for finding in findings
            for sequence in [finding["fault"], *finding["alike"]]
            if not any(fault.startswith(unfenced) for fault in sequence)
            and not (finding["cause"] == "quorum" and sequence[-1].startswith("midway:"))] == []
    assert {finding["cause"] for finding in findings} <= {"unfenced", "hostage", exception}
    assert faults or exception not in {finding["cause"] for finding in findings}


@pytest.mark.parametrize("example, nodes", [
    ("cyrus-buddies", RING[:2]), pytest.param("ring", RING, marks=pytest.mark.weekly)])
def test_buddy_takes_over_without_failback(
        machine: Sandbox, loaded: Examples, example: str, nodes: Tuple[str, ...]) -> None:
    first = clusterplan.plan(machine, loaded[example])
    for number, home in enumerate(nodes):
        order = [f"server{number + 1}_{name}_start_0" for name in (
            "guard", "disk", "storage", "ip", "cyrus")]
        assert first.in_order(*(f"{action} {home}" for action in order))
        buddy = nodes[(number + 1) % len(nodes)]
        lost = clusterplan.plan(machine, first.after, "--node-fail", home, "--quorum=1")
        assert lost.in_order(f"stonith 'reboot' {home}", *(f"{action} {buddy}" for action in order))
        assert not any(change.startswith("server") and not change.startswith(f"server{number + 1}_")
                       for change in lost.changed())
        back = clusterplan.plan(machine, lost.after, "--node-up", home)
        assert not any(change.startswith("server") for change in back.changed())


def test_without_fencing_no_fault_runs_the_mail_twice(machine: Sandbox, loaded: Examples) -> None:
    """The guards start only on bob, so every failover waits for an administrator."""
    findings = proved(machine, loaded["manual-changeover"])
    assert {finding["cause"] for finding in findings if finding["severity"] != "hint"} == {"manual"}


def proved(machine: Sandbox, cib: str, *options: str) -> List[Dict[str, Any]]:
    """Return what `mailha prove` finds."""
    clusterplan.write(machine, "/prove.xml", cib)
    result = machine.run(["mailha", "prove", "--json", "--limit", "1500", "/prove.xml",
                          *options], timeout=1800)
    assert result.returncode in (0, 1), result.stderr
    findings: List[Dict[str, Any]] = json.loads(result.stdout)["findings"]
    return findings


@pytest.mark.parametrize("example, group", [("replicated-cyrus", "cyrus"),
                                            ("replicated-bluemind", "bluemind")])
def test_guard_starts_before_drbd_is_promoted(
        machine: Sandbox, loaded: Examples, example: str, group: str) -> None:
    plan = clusterplan.plan(machine, running(machine, loaded[example]), "--node-fail", "bob")
    assert plan.in_order("stonith 'reboot' bob", "drbd_guard_start_0 alice",
                         "drbd_mail_clone_promote_0", f"{group}_guard_start_0 alice")


@pytest.mark.parametrize("example", FENCED)
def test_no_node_runs_its_own_fence_device(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    plan = clusterplan.plan(machine, ready(loaded[example]))
    assert plan.placed("start", "fence_bob") == "alice"
    assert plan.placed("start", "fence_alice") == "bob"
    alone = clusterplan.plan(machine, plan.after, "--node-fail", "bob")
    assert "fence_alice start" not in alone.changed()


@pytest.mark.parametrize("example", FENCED)
def test_returning_node_causes_no_failback(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    alone = clusterplan.plan(
        machine, running(machine, loaded[example]), "--node-fail", "bob").after
    back = clusterplan.plan(machine, alone, "--node-up", "bob").changed()
    assert "fence_alice start" in back
    assert {change for change in back if change.endswith((" stop", " demote", " promote"))} == set()


@pytest.mark.parametrize("example", FENCED)
def test_database_moves_with_kopano(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    cib = running(machine, loaded[example])

    def with_constraints(*places: Tuple[str, str, str]) -> clusterplan.Plan:
        rules = "".join(f'<rsc_location id="{name}-{node}" rsc="{name}" node="{node}" '
                        f'score="{score}"/>' for name, node, score in places)
        return clusterplan.plan(machine, cib.replace("</constraints>", f"{rules}</constraints>"))

    for cause in ("kopano_services", "alice", "INFINITY"), ("mysqld", "bob", "-INFINITY"):
        plan = with_constraints(cause)
        assert [plan.all_placed("start", name) for name in SERVICES.values()] == [{"alice"}] * 2
    plan = with_constraints(("mysqld", "alice", "-INFINITY"), ("mysqld", "bob", "-INFINITY"))
    assert plan.changed() == {"mysqld stop", "kopano_services stop"}, "a restore needs both disks"
    if example != "kopano-drbd":
        plan = with_constraints(("mysqld", "alice", "-INFINITY"), ("kopano", "bob", "-INFINITY"))
        assert plan.placed("start", "kopano_services") == "alice"
        assert "mysqld stop" not in plan.changed()


@pytest.mark.parametrize("example", FENCED)
def test_remedy_for_an_older_example_gives_the_present_one(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    older = re.sub(r'(?s)<rsc_colocation id="mysql_near.*?</rsc_colocation>', "", loaded[example])
    older = older.replace('then="kopano_services"', 'then="kopano"')
    configuration = parse(older.encode())
    disks = {disk.identifier: disk for disk in filesystems(configuration)}
    sides = (configuration, disks["mysql_fs"], disks["kopano_fs"])
    remedy = "; ".join([colocation_command(*sides), *order_commands(*sides, "kopano_services")])
    clusterplan.write(machine, "/older.xml", older)
    machine.run(["sh", "-c", remedy.replace("Promoted", "Master") if OF_OLD else remedy],
                environment={"CIB_file": "/older.xml"}, timeout=LIMIT, check=True)
    repaired = clusterplan.meaning(machine.path("/older.xml").read_text())
    assert repaired == clusterplan.meaning(loaded[example]) != clusterplan.meaning(older)


def test_group_active_twice_stops_only_on_the_unexpected_node(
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


@pytest.mark.parametrize("example, server, disk", [
    ("kopano-drbd", "kopano_services", "kopano_fs"),
    ("replicated-cyrus", "cyrus_imapd", "cyrus_spool"),
    ("replicated-bluemind", "bluemind_services", "bluemind_fs_postgresql")])
def test_hold_of_a_takeover_lets_only_the_disks_and_the_database_start(
        machine: Sandbox, loaded: Examples, example: str, server: str, disk: str) -> None:
    before = running(machine, loaded[example])
    held = services_to_hold(parse(before.encode()), ["mysql", "mail"])
    hold = restore_ban(held, TAKEOVER_HOLD)
    plan = clusterplan.plan(
        machine, before.replace("</constraints>", f"{hold}</constraints>"), "--node-fail", "bob")
    assert server in held and plan.placed("start", disk) == "alice"
    assert not {f"{name} start" for name in (server, "postfix")} & plan.changed()
    assert ("mysqld start" in plan.changed()) == (example == "kopano-drbd")
    released = clusterplan.plan(machine, re.sub(
        f'(?s)<rsc_location id="{TAKEOVER_HOLD}".*?</rsc_location>', "", plan.after))
    assert released.placed("start", server) == "alice" and f"{disk} stop" not in released.changed()


def test_outdated_drbd_copy_is_not_promoted(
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


# Pacemaker 2.0 treats every resource as critical.
@pytest.mark.parametrize("critical, moves", [("false", OF_OLD), ("true", True)])
def test_failing_ical_causes_a_failover_only_if_critical(
        machine: Sandbox, loaded: Examples, critical: str, moves: bool) -> None:
    cib = clusterplan.with_meta(running(machine, loaded["split-leaves"]),
                                "kopano_ical", "critical", critical)
    for _ in range(3):
        plan = clusterplan.plan(machine, cib, "--op-inject", "kopano_ical_monitor_30000@bob=1")
        cib = plan.after
    assert "kopano_ical stop" in plan.changed()
    assert ("kopano_services stop" in plan.changed()) is moves
    assert ("kopano_gateway stop" in plan.changed()) is moves


@pytest.mark.parametrize("example", variants(
    [*FENCED, "cyrus-shared-storage", "dovecot-shared-storage", "bluemind-shared-storage",
     "config-sync", "follows-cyrus", *CLIENTS]))
def test_resource_that_starts_on_no_node_stops_no_mail(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    """Only fencing, the data and the address may do that."""
    cib = loaded[example]
    resources = list(all_resources(parse(cib.encode())))
    mail = {resource.identifier for resource in resources if resource.type in GO_ON_WITHOUT}
    failures = []
    for resource in resources:
        if resource.type not in (*GO_ON_WITHOUT, *NEEDED):
            for node in clusterplan.NODES:
                failures += ["--op-inject", f"{resource.identifier}_start_0@{node}=1"]
    plan = clusterplan.plan(machine, ready(cib), *failures)
    assert failures and mail and all(plan.placed("start", name) for name in mail)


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
    # The sender is always restarted on the active node.
    dying = cib
    for _ in range(5):
        after = clusterplan.plan(machine, dying, "--op-inject", f"{follower}_monitor_30000@bob=1")
        assert f"{mail} stop" not in after.changed()
        assert after.placed("start", follower) == "bob"
        dying = after.after
    lost = clusterplan.plan(machine, cib, "--node-fail", "bob")
    assert lost.placed("start", follower) == "alice"


@pytest.mark.parametrize("example", variants(CLIENTS))
def test_hold_and_wake_enclose_a_switchover(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    group = example.partition("-")[2]
    require_clients_in_order(machine, loaded[example], group, SERVERS[group])


def require_clients_in_order(machine: Sandbox, cib: str, group: str, server: str) -> None:
    """Assert the order of a switchover from bob, and that no failure of the agent stops mail."""
    cib, hold, wake = running(machine, cib), f"{group}_clients_hold", f"{group}_clients_wake"
    move = f'<rsc_location id="move" rsc="{group}" node="bob" score="-INFINITY"/></constraints>'
    plan = clusterplan.plan(machine, cib.replace("</constraints>", move))
    assert plan.in_order(f"{hold}_stop_0 bob", f"{server}_stop_0 bob")
    assert plan.in_order(*(f"{name}_start_0 alice" for name in (hold, f"{group}_ip", server, wake)))
    failures = [f"{hold}_monitor_300000@bob=1", f"{wake}_monitor_10000@bob=1"]
    if not OF_OLD:
        failures += [f"{hold}_start_0@bob=5", f"{wake}_start_0@bob=5"]
    for failure in failures:
        changed = clusterplan.plan(machine, cib, "--op-inject", failure).changed()
        assert changed and all("_clients_" in change for change in changed), failure
    restart = clusterplan.plan(machine, cib, "--op-inject", f"{server}_monitor_30000@bob=1")
    assert f"{server} stop" in restart.changed() and f"{hold} stop" not in restart.changed()


def test_split_leaves_gives_every_service_to_one_resource(loaded: Examples) -> None:
    services = [name for resource in ("kopano_services", "kopano_gateway", "kopano_ical")
                for name in clusterplan.parameters(
                    loaded["split-leaves"], resource)["services"].split()]
    assert " ".join(sorted(services)) == "dagent gateway ical monitor search server spooler"


@pytest.mark.parametrize("example", fencing_variants([*FENCED, *LEVELS]))
def test_bmc_device_names_its_node_in_both_parameters(loaded: Examples, example: str) -> None:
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
    by_name = clusterplan.meaning(cib)["primitives"]
    assert isinstance(by_name, dict)
    return by_name


@pytest.mark.parametrize("example", fencing_variants(LEVELS))
def test_each_node_has_two_levels_and_every_device_in_them_exists(
        loaded: Examples, example: str) -> None:
    levels = clusterplan.meaning(loaded[example])["levels"]
    assert isinstance(levels, set)
    assert {(target, index) for target, index, _ in levels} == {
        (node, index) for node in clusterplan.NODES for index in "12"}
    resources = primitives(loaded[example])
    for target, index, devices in levels:
        for device in devices.split(","):
            parameters = resources[device][3]
            if "pcmk_host_list" in parameters:
                assert parameters["pcmk_host_list"] == target
            else:
                assert f"{target}:" in parameters["pcmk_host_map"]
        assert index == "2" or devices == f"fence_{target}"


@pytest.mark.parametrize("example", fencing_variants(WITHOUT_BMC))
def test_node_without_bmc_has_another_fence_device(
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
    """With two levels, the first strip's success would count as fencing while the node runs."""
    levels = clusterplan.meaning(loaded["power-feeds"])["levels"]
    assert isinstance(levels, set)
    assert {devices for _, index, devices in levels if index == "2"} == {
        "fence_feed_a,fence_feed_b"}
    resources = primitives(loaded["power-feeds"])
    strips = [resources[name][3] for name in ("fence_feed_a", "fence_feed_b")]
    assert strips[0].pop("ip") != strips[1].pop("ip")
    assert strips[0] == strips[1]


@pytest.mark.parametrize("example", fencing_variants(LEVELS))
def test_no_device_of_a_topology_runs_on_its_target(
        machine: Sandbox, loaded: Examples, example: str) -> None:
    plan = clusterplan.plan(machine, ready(loaded[example]))
    for name, (kind, _, _, parameters, *_) in primitives(loaded[example]).items():
        if kind == "stonith" and "pcmk_host_list" in parameters:
            assert plan.placed("start", name) != parameters["pcmk_host_list"]
    assert plan.fenced() == set()


def ask_for_another_node(machine: Sandbox, cib: str, resource: str) -> str:
    """Return the verdict that an agent on bob gets if this is the live CIB."""
    clusterplan.write(machine, "/live.xml", cib)
    program = f"""if True:
        import sys; sys.path.insert(0, "/usr/lib/ocf/lib")
        from mailha.cluster import last_node
        from mailha.node.machine import Machine
        last_node.QUERY = ("cat", "/live.xml")
        print(*last_node.can_another_try(Machine(), "{resource}", "bob", 60), sep=": ")"""
    return machine.run(["python3", "-c", program], timeout=2 * LIMIT, check=True).stdout.strip()


@pytest.mark.parametrize("example, resource, event, verdict", [
    ("cyrus-shared-storage", "cyrus_imapd", [], "yes: alice can try"),
    ("cyrus-shared-storage", "postfix", [], "yes: alice can try"),
    ("cyrus-shared-storage", "cyrus_imapd", ["--node-down", "alice"], "no"),
    ("cyrus-shared-storage", "cyrus_imapd", ["--op-inject", "cyrus_lib_start_0@alice=5"], "no"),
    ("cyrus-shared-storage", "cyrus_imapd", ["--op-inject", "postfix_start_0@alice=5"], "no"),
    ("cyrus-shared-storage", "postfix", ["--op-inject", "cyrus_imapd_start_0@alice=5"], "no"),
    ("replicated-cyrus", "cyrus_imapd", [], "yes: alice can try"),
    ("replicated-cyrus", "postfix", [], "yes: alice can try"),
    ("kopano-shared-storage", "mysqld", [], "yes: alice can try"),
    ("kopano-shared-storage", "kopano_services", [], "yes: alice can try"),
    ("kopano-shared-storage", "apache", [], "not placed")])
def test_agent_learns_from_the_scheduler_whether_another_node_can_try(
        machine: Sandbox, loaded: Examples, example: str, resource: str, event: List[str],
        verdict: str) -> None:
    cib = running(machine, loaded[example])
    cib = clusterplan.plan(machine, cib, *event).after if event else cib
    assert ask_for_another_node(machine, cib, resource).startswith(verdict)


def test_node_with_an_outdated_drbd_copy_cannot_try(machine: Sandbox, loaded: Examples) -> None:
    cib = running(machine, loaded["replicated-cyrus"])
    without_score = re.sub(r'(id="alice-[^"]*" name="master-drbd_mail" value=)"10000"',
                           r'\1"-INFINITY"', cib)
    assert without_score != cib
    assert ask_for_another_node(machine, without_score, "cyrus_imapd").startswith("no: ")
