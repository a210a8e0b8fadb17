# SPDX-License-Identifier: GPL-2.0-or-later
"""This release reads each member of the files that the releases since 0.2.0 have stored.

data/stored/releases/README.md describes the files. Each file there is one test, and fails unless a
function with @reads matches its path. That function parses the file without the library, and
compares the result with what the library's reader returns.
"""

from __future__ import annotations

import calendar
import dataclasses
import fnmatch
import json
import shutil
import time
from pathlib import Path
from typing import NamedTuple
from unittest import mock
from xml.etree import ElementTree

import pytest
from configurations import configuration as cib_with
from test_stored_formats import assert_runs_and_stops, run_units

from mailha.agent import loading
from mailha.agent.declaration import Call
from mailha.alerts import records as alerts
from mailha.check.needs.sudo import SudoAccount
from mailha.cluster import cib, stonith
from mailha.common import errors
from mailha.flow import result as probe
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.peering import peers
from mailha.services import contents, guards, partial, records, release
from mailha.services.clients import LIST_NAME, connections
from mailha.site.addresses import closed_ports
from mailha.site.model import model
from mailha.site.records import history, schedule, spare, watch_settings
from mailha.status import comparison
from mailha.steps.packages import NodeSoftware
from mailha.sync import accounts, deferral, generation, outdated, sent_mark, settings
from mailha.sync.empty_copies import EmptyCopy
from mailha.sync.kept import KeptCopies
from mailha.sync.manifest import Manifest
from mailha.sync.pause import Pause
from mailha.sync.places import SyncPlaces
from mailha.tasks import description, unit
from mailha.tasks.restore import isolation
from mailha.tasks.restore import record as restore_record
from mailha.tasks.setup.migration_plan import MigrationPlan
from mailha.tasks.spare import copies, proof, receiving, serving

RELEASES = Path(__file__).parent / "data" / "stored" / "releases"
FILES = sorted(
    str(path.relative_to(RELEASES)) for path in RELEASES.glob("*/**/*") if path.is_file()
)

PLAN = "/var/lib/mailha/setup/plan.json"
KOPANO_DATA = "/srv/mail/lib/kopano"
SYNC = SyncPlaces("config")
SYNC_RESOURCE = """<primitive id="config" class="ocf" provider="mailha" type="config-sync">
<instance_attributes id="a"><nvpair id="b" name="generation_dir" value="/data"/>
</instance_attributes></primitive>"""
TIMEOUT = 60.0

READERS = {}


class Stored(NamedTuple):
    """A file on a machine, whose root is a copy of one folder of a release."""

    machine: Machine
    path: str

    @property
    def file(self):
        return Path(self.machine.root + self.path)

    @property
    def members(self):
        """The members of a JSON file, without the number of its format."""
        members = json.loads(self.file.read_text())
        members.pop("format", None)
        return members

    @property
    def fields(self):
        """The keyword and the value of each line between "format 1" and "end"."""
        return [line.partition(" ")[::2] for line in self.file.read_text().splitlines()[1:-1]]


def reads(pattern):
    """Register the test of the files with such a path. The paths are spelled out on purpose."""

    def register(function):
        READERS[pattern] = function
        return function

    return register


@pytest.mark.parametrize("name", FILES)
def test_file_is_read_whole(name, tmp_path, monkeypatch):
    version, folder, path = name.split("/", 2)
    shutil.copytree(RELEASES / version / folder, tmp_path / "node")
    # The real function trusts only a file of root.
    monkeypatch.setattr(connections, "_content", lambda path: Path(path).read_bytes())
    patterns = [pattern for pattern in READERS if fnmatch.fnmatchcase(f"/{path}", pattern)]
    assert len(patterns) == 1, "exactly one function with @reads must match this file"
    READERS[patterns[0]](Stored(Machine(str(tmp_path / "node")), f"/{path}"))


def test_each_reader_has_a_file():
    paths = ["/" + name.split("/", 2)[2] for name in FILES]
    assert [pattern for pattern in READERS if not fnmatch.filter(paths, pattern)] == []


def test_each_release_is_in_the_readme():
    text = (RELEASES / "README.md").read_text()
    for version in {name.partition("/")[0] for name in FILES}:
        assert f"\n| {version} |" in text


def assert_whole(stored, value, where="the file"):
    """Assert that a value has each member of some JSON data. It may have more members."""
    if dataclasses.is_dataclass(value):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(stored, dict):
        if hasattr(value, "_asdict"):
            value = value._asdict()
        assert isinstance(value, dict), f"{where} is read as {value!r}"
        for name, member in stored.items():
            assert name in value, f"{where}: {name} is dropped"
            assert_whole(member, value[name], f"{where}: {name}")
    elif isinstance(stored, list):
        assert isinstance(value, (list, tuple)), f"{where} is read as {value!r}"
        assert len(value) == len(stored), f"{where} is read as {value!r}"
        for member, item in zip(stored, value):
            assert_whole(member, item, where)
    else:
        assert value == stored, f"{where} is read as {value!r}"


# Setup


@reads("/etc/mailha/site.json")
def site_list(stored):
    assert_whole(stored.members, contents.read(stored.machine))


@reads("/etc/mailha/watch.conf")
def settings_of_watch(stored):
    read, problems = watch_settings.read(stored.machine)
    assert problems == []
    for line in stored.file.read_text().splitlines()[1:]:
        name, _, value = line.partition(": ")
        assert getattr(read, name.replace("-", "_")) == value


def ports_in(stored):
    lines = [line.split() for line in stored.file.read_text().splitlines() if line[0] != "#"]
    return {port: clients for port, *clients in lines}


@reads("/etc/mailha/closed-ports")
def list_of_closed_ports(stored):
    assert closed_ports.parse(stored.file.read_text()) == ports_in(stored)
    assert closed_ports.listed(stored.machine) == set(map(int, ports_in(stored).keys() - {"*"}))
    assert "iifname" not in closed_ports.table(stored.machine, []), "it is for all interfaces"


@reads("/var/lib/mailha/closed-ports")
def last_good_list_of_closed_ports(stored):
    """The list next to this copy has the same text. The copy replaces it after a typo."""
    good = closed_ports.table(stored.machine, [])
    stored.machine.files.write_atomic(closed_ports.FILE, b"typo\n")
    with mock.patch.object(closed_ports, "_apply") as apply, pytest.raises(errors.Failed):
        closed_ports.load(stored.machine, [])
    apply.assert_called_once_with(stored.machine, good)


@reads(PLAN)
def plan_of_setup(stored):
    plan, members = MigrationPlan.read(stored.machine), stored.members
    site = json.loads(members.pop("site"))
    assert_whole(members, plan)

    listed = json.loads(site.pop("contents"))
    del listed["format"]
    assert_whole(listed, plan.site.contents)

    addresses = [{"resource": site.pop("address"), "is_required": True}]
    if address6 := site.pop("address6", None):
        addresses.append({"resource": address6, "is_required": False})
    addresses += site.pop("more_addresses", [])
    assert_whole(addresses, plan.site.addresses)
    assert_whole(site, plan.site)


@reads("/cib.xml")
def configuration(stored):
    root = ElementTree.parse(stored.file).getroot()
    if root.tag != "configuration":
        root = root.find("configuration")
    if root.find("nodes/node") is None:  # Pacemaker adds the nodes, not setup
        nodes = ElementTree.SubElement(root, "nodes")
        for number, name in enumerate(contents.read(stored.machine).nodes, 1):
            ElementTree.SubElement(nodes, "node", id=str(number), uname=name)
    running = cib.parse(ElementTree.tostring(root))
    assert_resources_are_read(root, running)
    assert_own_properties_are_read(root, running)
    if stored.machine.files.exists(PLAN):
        assert_site_is_as_planned(root, running, stored.machine)


def values_of(element, path):
    return {pair.get("name"): pair.get("value") for pair in element.iterfind(path)}


def assert_resources_are_read(root, running):
    """Each resource keeps its parameters, and our agents know and accept all of theirs."""
    primitives = list(root.iter("primitive"))
    assert primitives
    for primitive in primitives:
        parameters = values_of(primitive, "instance_attributes/nvpair")
        assert cib.find(running, primitive.get("id")).parameters() == parameters
        if primitive.get("provider") != "mailha":
            continue
        agent = loading.declaration(primitive.get("type"))
        assert set(parameters) <= {parameter.name for parameter in agent.parameters}
        environment = {f"OCF_RESKEY_{name}": value for name, value in parameters.items()}
        assert Call(agent, "start", environment, time.monotonic).parameter_problems() == []


def assert_own_properties_are_read(root, running):
    for element in root.iter("cluster_property_set"):
        name = element.get("id")
        if name == "mailha-schedule":
            found = schedule.read(running)
            read = {**found._asdict(), "when": found.recurrence, "due": int(found.due)}
        elif name == "mailha-spare":
            read = spare.read(running)._asdict()
        else:
            assert not name.startswith("mailha"), "this property set needs a branch here"
            continue
        for key, value in values_of(element, "nvpair").items():
            assert str(read[key.removeprefix(f"{name}-")]) == value


def assert_site_is_as_planned(root, running, machine):
    """The site that today's code finds in the CIB is the one that the old setup has planned."""
    planned, listed = MigrationPlan.read(machine).site, contents.read(machine)
    site = model.site_from_configuration(running, listed)

    # Setup configures the IPv6 address and the alerts after the move, so they differ from the plan.
    assert (site.ip6, sorted(site.ips)) == (listed.address6, sorted(listed.floating))
    assert site.addresses[: len(planned.addresses)] == planned.addresses
    recipient = root.find("alerts/alert/recipient")
    assert site.recipient == ("" if recipient is None else recipient.get("value"))

    # The CIB names neither the active node nor the disks below DRBD.
    assert site == dataclasses.replace(
        planned,
        addresses=site.addresses,
        recipient=site.recipient,
        contents=listed,
        active="",
        backing={},
    )


# The agents' records, in /run and on the mail disk

SERVICE_TEXTS = {
    "unit": "unit",
    "program": "program",
    "configuration": "configuration",
    "default": "default_configuration",
    "option": "option",
    "pidfile": "pid_file",
}
SERVICE_LISTS = {"listen": "listens", "pipe": "pipes", "needs": "needs", "daemon": "daemon_options"}


@reads("/run/mailha/active/*")
def active_group(stored):
    expected = {"services": [], "mount_points": []}
    services = expected["services"]
    for keyword, value in stored.fields:
        if keyword == "manager":
            expected["manager"] = value
        elif keyword == "mount":
            expected["mount_points"].append(value)
        elif keyword == "service":
            services.append({"name": value, "touches_data": False})
        elif keyword == "data":
            services[-1]["touches_data"] = True
        elif keyword == "listen":
            protocol, host, port = value.split()
            services[-1].setdefault("listens", []).append([protocol, host, int(port)])
        elif keyword in SERVICE_LISTS:
            services[-1].setdefault(SERVICE_LISTS[keyword], []).append(value)
        else:
            services[-1][SERVICE_TEXTS[keyword]] = value
    assert_whole(expected, records.read(stored.machine, stored.file.name))


@reads("/run/mailha/partial/*")
def missing_services(stored):
    (tried_at, _), (mail, _), *missing = stored.fields
    expected = {"tried_at": float(tried_at), "defers": mail == "defer", "missing": dict(missing)}
    assert_whole(expected, partial.read(stored.machine, stored.file.name))


@reads("/etc/systemd/system/*.d/zz-mailha.conf")
def guard(stored):
    owner = guards.owner(stored.machine, stored.file.parent.name.removesuffix(".d"))
    assert f"\nConditionPathExists={records.path_of(owner)}\n" in stored.file.read_text()


@reads("/run/mailha/fencing-verdict")
def fencing_verdict(stored):
    expected = dict(stored.fields)
    expected["nodes"] = expected["nodes"].split()
    assert_whole(expected, stonith._read_saved_result(stored.machine))


@reads("/data/.mailha-last-run")
def last_run(stored):
    expected = dict(stored.fields)
    expected["when"] = calendar.timegm(time.strptime(expected.pop("time"), "%Y-%m-%dT%H:%M:%SZ"))
    read = release.read(Machine(), str(stored.file.parent), TIMEOUT)
    assert_whole(expected, read._replace(version=read.version.text))


@reads("/data/.mailha-clients")
def clients(stored):
    expected = []
    for line in stored.file.read_text().splitlines():
        address, port, client, client_port = line.split()
        expected.append(
            dict(address=address, port=int(port), client=client, client_port=int(client_port))
        )
    path = str(stored.file.with_name(LIST_NAME))
    assert_whole(expected, connections.read(stored.machine, path, TIMEOUT))


@pytest.mark.parametrize("name", fnmatch.filter(FILES, "*/run/mailha/active/kopano_services"))
def test_kopano_of_an_earlier_release_keeps_running_and_stops(name, node):
    folder = RELEASES.joinpath(*name.split("/")[:2])
    for file in folder.rglob("*"):
        if file.is_dir():
            continue
        text = file.read_text().replace(KOPANO_DATA, str(node.data))
        if file.parent == folder / "data":
            (node.data / file.name).write_text(text)
        else:
            node.machine.files.put(f"/{file.relative_to(folder)}", text.encode())
    run_units(node.machine)
    assert_runs_and_stops(node)
    assert node.alive() == [] and node.start().code == 0


# config-sync


@reads("/etc/mailha/sync/peers/*")
def peer(stored):
    assert_whole(stored.members, peers.find(stored.machine, stored.file.name))


@reads("/run/mailha/sync/config/settings")
def settings_of_sync(stored):
    assert_whole(stored.members, settings.read(stored.machine, SYNC.resource))


@reads("/var/lib/mailha/sync/config/state")
def state_of_sync(stored):
    assert_whole(stored.members, vars(generation.SyncState(stored.machine, SYNC)))


@reads("/var/lib/mailha/sync/config/paused")
def pause(stored):
    assert stored.members == {"reason": Pause(stored.machine, SYNC).reason()}


@reads("/var/lib/mailha/sync/config/manifest")
def manifest(stored):
    expected = {}
    for line in stored.file.read_text().splitlines()[1:]:
        expected.update(json.loads(line.partition(" ")[2]))
    read = Manifest(stored.machine, SYNC)
    assert {path: read.fingerprints(path) for path in read.paths()} == {
        path: (fingerprint,) for path, fingerprint in expected.pop("agreed").items()
    }
    deleted = expected.pop("deleted")
    stored.machine.clock.wall = lambda: deleted[-1]
    assert read.recently_deleted() == len(deleted)
    for name, value in expected.items():
        assert getattr(read, name) == (set(value) if isinstance(value, list) else value)


@reads("/var/lib/mailha/sync/config/kept/*")
def kept_copy(stored):
    path, when, why = stored.path.partition("/kept")[2].split("~")
    listed = KeptCopies(stored.machine, SYNC).listing()
    assert (path, when, why) in [(copy.path, copy.when, copy.why) for copy in listed]


@reads("/srv/shared/.mailha-sync-generation-config")
def generation_on_the_disk(stored):
    """The name of the node in this file is only for the administrator."""
    last = int(dict(stored.fields)["generation"])
    number = generation.increment_in_file(stored.machine, "/srv/shared", "config", "a", 1, TIMEOUT)
    assert number == last + 1


@reads("/data/.mailha-sync-generation.sent-config")
def mark_on_the_disk(stored):
    fields = dict(stored.fields)
    number, revision = int(fields["generation"]), int(fields["sent"].removeprefix("revision "))
    running = cib.parse(cib_with(resources=SYNC_RESOURCE))
    resource = cib.find(running, SYNC.resource)
    for own in (revision - 1, revision):
        with mock.patch.object(sent_mark, "Manifest", return_value=mock.Mock(revision=own)):
            is_proved = sent_mark.proves_current(stored.machine, running, resource, number, TIMEOUT)
        assert is_proved == (own == revision)


@reads("/var/lib/mailha/sync/config/outdated")
def outdated_configuration(stored):
    assert_whole(stored.members, outdated.read(stored.machine, SYNC))


@reads("/run/mailha/deferral/resources/*")
def request_of_deferral(stored):
    assert deferral.requesters(stored.machine) == [stored.file.name]


@reads("/var/lib/mailha-site/accounts")
def exported_accounts(stored):
    read = accounts._parse(stored.machine.files.text(accounts.FILE))
    assert_whole(stored.members, {**read._asdict(), **read.tables})


@reads("/var/lib/mailha/site/accounts-base")
def agreed_accounts(stored):
    assert_whole(stored.members, accounts._read_base(stored.machine))


# Backups and the spare


@reads("/var/backups/mailha/dumps/description.json")
def description_of_backup(stored):
    members, read = stored.members, description.read(stored.machine)
    assert_whole(members, read)
    # Description leaves these members as JSON. The restore builds their classes later.
    if read.software:
        assert_whole(members["software"], vars(NodeSoftware(**read.software)))
    for entry in (*read.skeleton, *read.parents):
        assert_whole(entry, EmptyCopy(*entry))
    for account in (read.sudo or {}).values():
        assert_whole(account, documents.load(SudoAccount, account))


@reads("/var/backups/mailha-spare/*/description.json")
def copy_on_the_spare(stored):
    [name] = copies.finished(stored.machine)
    copy = Machine(f"{stored.machine.root}{copies.DIRECTORY}/{name}")
    description_of_backup(Stored(copy, description.FILE))


@reads("/var/lib/mailha/spare/serving")
def mark_of_serving(stored):
    assert receiving.is_serving(stored.machine)
    assert serving.served_copy(stored.machine) == stored.file.read_text()


@reads("/var/lib/mailha/restore/record.json")
def record_of_restore(stored):
    assert_whole(stored.members, restore_record.read(str(stored.file.parent)))


@reads("/var/lib/mailha/restore/unrepaired")
@reads("/etc/systemd/system/*.d/zz-mailha-repair.conf")
def hold_of_the_jobs(stored):
    with mock.patch.object(isolation.units, "reload"):
        isolation.release_jobs(stored.machine)
    assert not stored.file.exists()


# Records that are one dataclass


def document(path, kind):
    return lambda machine: documents.read(machine, path, kind)


DOCUMENTS = {
    "/run/mailha/task/record.json": unit.read_record,
    "/run/mailha/watch/alerts.json": alerts.read,
    "/run/mailha/watch/comparison.json": comparison.read,
    "/run/mailha/watch/probe.json": probe.read,
    "/var/lib/mailha/spare/pair.json": receiving.read_pair,
    "/var/lib/mailha/spare/proof.json": proof.read,
    "/var/lib/mailha/watch/backup.json": history.last_backup,
    "/var/lib/mailha/watch/history.json": document(history.SHARED, history.PairHistory),
    "/var/lib/mailha/watch/ledger.json": document(alerts.LEDGER, alerts.Ledger),
    "/var/lib/mailha/watch/served.json": document(history.SERVED, history.Served),
    "/var/lib/mailha/watch/spare.json": document(history.SPARE, spare.SpareContact),
}


def one_document(stored):
    assert_whole(stored.members, DOCUMENTS[stored.path](stored.machine))


READERS.update(dict.fromkeys(DOCUMENTS, one_document))
