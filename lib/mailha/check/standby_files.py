# SPDX-License-Identifier: GPL-2.0-or-later
"""Each file that the running site uses must be there after a failover.

It may lie on the mail disk or a file server, be a log or a temporary file, belong to the operating
system, or be copied by config-sync. Any other file must be the same on the standby; a package's
file must be undamaged there, and so must that package's other files. The standby cannot know
these files, so `mailha check` asks it about them.

The rules are silent about what the administrator has left to one node, and about differences
during an update.
"""

from __future__ import annotations

import hashlib
import itertools
import json
import os
import stat
from contextlib import suppress
from dataclasses import asdict
from typing import Iterator, Mapping

from mailha.check import scratch_files, settled_paths, used_files, writing
from mailha.check.cluster import Situation
from mailha.check.fact_types import ABSENT, DATA, PRESENT, Reply, UsedFacts, UsedFile
from mailha.check.node import Facts
from mailha.check.own_disks import OwnDisks
from mailha.check.settled_paths import SettledPaths
from mailha.check.used_files import Observation
from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.common.errors import join_names, printable
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.peering import ssh
from mailha.products.catalog import of_resource
from mailha.services import records
from mailha.site.inventory import places
from mailha.site.inventory.packages import SITE, PackageDatabase, PackageReader
from mailha.site.inventory.survey import POSTFIX_DIRECTORIES
from mailha.site.model.model import has_site
from mailha.sync import pause

TIMEOUT = 10.0
REPLY_TIMEOUT = 30.0

DIGESTED = 4 << 20
"""Of a larger file, only the size and this many bytes at each end are compared."""

MAX_DATA_DIRECTORIES = 1000
MAX_DAMAGED = 200

_TABLE_SUFFIXES = (".db", ".lmdb", ".cdb")
"""Two builds of one table differ, so its source is compared."""


# The active node


def collect(machine: Machine, cib: Cib, packages: PackageReader) -> UsedFacts:
    """Return what the site uses here; nothing on a standby. Raises errors.Failed or OSError."""
    observation = used_files.observe(machine, cib)
    _look_up_packages(machine, observation, packages)
    files = {}
    for path, sighting in observation.files.items():
        package = "" if sighting.is_written else sighting.package or ""
        if not sighting.is_of_system:
            files[path] = UsedFile(sighting.unit, sighting.is_written, package=package)
    data = _data_directories(machine, cib)
    if not files and not data:
        return UsedFacts(workspaces=sorted(observation.workspaces), deleted=observation.deleted)

    def compare_used_files() -> bytes:
        own = OwnDisks(machine, cib)
        for path, file in files.items():
            file.state = _state(machine, own, path, file)
        for path, resource in data.items():
            real = own.resolve(path)
            if real and own.is_on_disk(real) and _has_files(machine, real):
                files[real] = UsedFile(resource, is_written=True, state=DATA)
        return json.dumps(asdict(UsedFacts(_without_settled(machine, cib, files)))).encode()

    reply = machine.children.bounded(compare_used_files, timeout=TIMEOUT)
    facts = documents.load(UsedFacts, json.loads(reply))
    _mark_scratch(machine, facts.files)
    names = {file.package for file in facts.files.values() if file.package}
    facts.packages = pause.versions(machine, sorted(names))
    facts.workspaces = sorted(observation.workspaces)
    facts.deleted = observation.deleted
    return facts


def _look_up_packages(machine: Machine, observation: Observation, packages: PackageReader) -> None:
    """Complete the new sightings. Only they need the package database, which is slow to read."""
    new = [path for path, sighting in observation.files.items() if sighting.package is None]
    if not new:
        return
    database = packages.read()
    for path in new:
        sighting = observation.files[path]
        # The administrator or a service changes the files in /etc and /var.
        owner = None if is_within(path, ["/etc", "/var"]) else database.owner(path)
        sighting.package = owner.name.partition(":")[0] if owner else ""
        if owner:
            sighting.is_of_system = owner.kind != SITE and not sighting.is_written
        else:
            sighting.is_of_system = places.is_state_of_system(database, path)
    used_files.save(machine, observation)


def _mark_scratch(machine: Machine, files: dict[str, UsedFile]) -> None:
    users = {}
    for path, file in files.items():
        if file.is_written and file.state != DATA and file.user != used_files.PACEMAKER:
            users[path] = file.user
    with suppress(errors.Failed):  # then they count as data
        for path in scratch_files.find(machine, users):
            files[path].is_scratch = True


def _data_directories(machine: Machine, cib: Cib) -> dict[str, str]:
    """Return the directories whose files are open too briefly to be seen, with their resource."""
    directories = {}
    for resource in used_files.members(cib):
        product = of_resource(resource)
        if product and records.is_active(machine, resource.identifier):
            for path in product.other_data(resource):
                if not used_files.is_disposable(path):
                    directories[path] = f"'{resource.identifier}'"
    return directories


def _has_files(machine: Machine, directory: str) -> bool:
    levels = itertools.islice(os.walk(machine.root + directory), MAX_DATA_DIRECTORIES)
    return any(names for _, _, names in levels)


def _without_settled(machine: Machine, cib: Cib, files: dict[str, UsedFile]) -> dict[str, UsedFile]:
    """Leave out what config-sync copies, and what its rules or the administrator keep local."""
    settled = SettledPaths(machine, cib)
    unsettled = {}
    for path, file in files.items():
        if (
            file.state != ABSENT
            and path not in settled
            and not is_within(path, POSTFIX_DIRECTORIES)
        ):
            unsettled[path] = file
    return unsettled


def _state(machine: Machine, own: OwnDisks, path: str, file: UsedFile) -> str:
    """Return what this node has at a path. Only a regular file on a local disk is read."""
    real = own.resolve(path)
    if real and not os.path.exists(machine.root + real):
        return ABSENT
    if not real or file.package:
        return PRESENT
    source, suffix = os.path.splitext(path)
    if suffix in _TABLE_SUFFIXES and not file.is_written:
        real_source = own.resolve(source)
        if real_source and os.path.isfile(machine.root + real_source):
            real = real_source
    return _digest(machine.root + real)


def _digest(path: str) -> str:
    try:
        if not stat.S_ISREG(os.lstat(path).st_mode):
            return PRESENT
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            size = os.fstat(file.fileno()).st_size
            digest = hashlib.sha256(b"%d %s" % (size, file.read(DIGESTED)))
            file.seek(max(size - DIGESTED, DIGESTED))
            digest.update(file.read(DIGESTED))
    except FileNotFoundError:
        return ABSENT
    return digest.hexdigest()[:16]


# The standby


def answer(
    machine: Machine, cib: Cib, used: UsedFacts, packages: PackageReader | None = None
) -> Reply:
    """Return what this node has of another node's files. Raises errors.Failed."""

    def compare_used_files() -> bytes:
        own = OwnDisks(machine, cib)
        states = {path: _state(machine, own, path, file) for path, file in used.files.items()}
        for path in used.deleted:
            states[path] = _state(machine, own, path, UsedFile("", is_written=False))
        return json.dumps(states).encode()

    states = json.loads(machine.children.bounded(compare_used_files, timeout=TIMEOUT))
    unwritable = writing.find_unwritable(machine, cib, [*writing.DIRECTORIES, *used.workspaces])
    versions = pause.versions(machine, list(used.packages))
    same = {name for name, version in versions.items() if used.packages.get(name) == version}
    damaged = {}
    if same:
        damaged = _damaged_programs(machine, cib, (packages or PackageReader(machine)).read(), same)
    return Reply(states, versions, unwritable, damaged)


def _damaged_programs(
    machine: Machine, cib: Cib, database: PackageDatabase, packages: set[str]
) -> dict[str, UsedFile]:
    """Return the files in /usr and /opt that are not as these packages have installed them.

    Many are open only for a moment, or only at a start. Raises errors.Failed.
    """

    def verify_packages() -> bytes:
        own = OwnDisks(machine, cib)
        damaged = UsedFacts()
        for path, owners in database.owners.items():
            package = owners[0].partition(":")[0]
            if package not in packages or len(owners) > 1:  # a common directory, or a diversion
                continue
            if len(damaged.files) < MAX_DAMAGED and _is_damaged(machine, own, database, path):
                file = UsedFile(f"the package {package}", is_written=False)
                file.state = _state(machine, own, path, file)
                file.package = package
                damaged.files[path] = file
        return json.dumps(asdict(damaged)).encode()

    reply = machine.children.bounded(verify_packages, timeout=TIMEOUT)
    return documents.load(UsedFacts, json.loads(reply)).files


def _is_damaged(machine: Machine, own: OwnDisks, database: PackageDatabase, path: str) -> bool:
    # Manuals and translations count as generated, so a small system may omit them.
    if not is_within(path, ["/usr", "/opt"]) or places.is_generated(path):
        return False
    if not own.is_direct(path):
        return False
    try:
        return database.is_modified(path, os.lstat(machine.root + path))
    except (FileNotFoundError, NotADirectoryError):
        return True


def parse_question(text: str) -> UsedFacts:
    """Parse what ask() has sent. Raises errors.Failed."""
    try:
        return documents.load(UsedFacts, json.loads(text))
    except (ValueError, TypeError):
        raise errors.Failed("the input is not a list of files from the other node") from None


def ask(
    machine: Machine,
    situation: Situation,
    unknown: list[str],
    received: Mapping[str, Reply] = {},
) -> list[Reply]:
    """Return the replies of the nodes that could take over.

    unknown: gets the errors.
    received: the replies about this node's files that have come with the facts, by node.
    """
    replies = []
    for active, node in itertools.permutations(situation.facts, 2):
        used = situation.facts[active].used
        if active not in _serving_nodes(situation) or not used or used == UsedFacts():
            continue
        is_reachable = node == situation.here or node in situation.answer_times
        # A node without this fact has an older release, which does not know the question.
        if is_reachable and situation.facts[node].used is not None:
            try:
                if active == situation.here and node in received:
                    reply = received[node]
                else:
                    reply = _reply_of(machine, situation, node, used)
                _keep_differences(machine, situation, active, reply.damaged)
            except (errors.MailhaError, OSError) as error:
                unknown.append(f"whether {node} has the files that the site uses: {error}")
            else:
                reply.node = node
                reply.active = active
                replies.append(reply)
    return replies


def _keep_differences(
    machine: Machine, situation: Situation, active: str, damaged: dict[str, UsedFile]
) -> None:
    """Drop the programs that the active node lacks too, or has changed in the same way."""
    if not damaged:
        return
    question = UsedFacts({path: UsedFile("", is_written=False) for path in damaged})
    for path, state in _reply_of(machine, situation, active, question).states.items():
        if path in damaged and state in (ABSENT, damaged[path].state):
            del damaged[path]


def _serving_nodes(situation: Situation) -> set[str]:
    """Return the nodes that run a mail server, or its database or MTA."""
    nodes = situation.active_nodes
    for resource in used_files.members(situation.cib):
        if of_resource(resource):
            nodes.update(situation.status.places.get(resource.identifier, ()))
    return nodes


def _reply_of(machine: Machine, situation: Situation, node: str, used: UsedFacts) -> Reply:
    if node == situation.here:
        return answer(machine, situation.cib, used)
    question = json.dumps(asdict(used)).encode()
    for output in ssh.run_remote(machine, node, ssh.FILES, REPLY_TIMEOUT, question):
        with suppress(ValueError, TypeError):
            return documents.load(Reply, json.loads(output))
    raise errors.Failed("it has not answered")


# The rules


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield the files that would be missing or different after a failover."""
    if situation.service is None or situation.service.is_changing(situation.status):
        return
    for active, facts in situation.facts.items():
        if facts.used is None or active not in _serving_nodes(situation):
            continue
        files = _without_reported(facts, facts.used.files)
        replies = [reply for reply in situation.replies if reply.active == active]
        yield from _local_data(situation.cib, files, replies or [Reply()], active)
        yield from _deleted(facts.used.deleted, replies, active)
        for reply in replies:
            standby = situation.facts[reply.node]
            if not _is_updating(facts, standby):
                reported = _missing_programs(facts, standby) if situation.is_pair else set()
                others = {path: file for path, file in files.items() if path not in reported}
                # Another rule compares the patches that a site list lacks.
                reported.update(facts.site.files)
                damaged = {path: reply.damaged[path] for path in reply.damaged.keys() - reported}
                yield from _lacking(situation.cib, others, facts.used.packages, reply, damaged)


def _without_reported(facts: Facts, files: dict[str, UsedFile]) -> dict[str, UsedFile]:
    """Leave out the files that other rules compare in a better way."""
    compared = [*facts.site.directories, *facts.files, *facts.linked_data.values()]
    if facts.logins.sasldb:
        compared.append(facts.logins.sasldb)
    if facts.needs and facts.needs.paths:
        compared += facts.needs.paths.digests
    return {path: file for path, file in files.items() if not is_within(path, compared)}


def _missing_programs(active: Facts, standby: Facts) -> set[str]:
    """Return the programs that mailha.check.needs.programs reports."""
    if not active.needs or not standby.needs:
        return set()
    return set(active.needs.programs.present).intersection(standby.needs.programs.missing)


def _is_updating(active: Facts, standby: Facts) -> bool:
    if active.versions != standby.versions:
        return True
    installed = active.site.installed
    return any(
        installed.get(name) != standby.site.installed.get(name, installed.get(name))
        for name in active.site.listed
    )


def _local_data(
    cib: Cib, files: dict[str, UsedFile], replies: list[Reply], active: str
) -> Iterator[Finding]:
    """Yield the files that the site writes. Without a reply, they cannot count as the same."""
    by_user: dict[str, list[str]] = {}
    for path, file in sorted(files.items()):
        if file.is_written and any(reply.states.get(path) != file.state for reply in replies):
            by_user.setdefault(file.user, []).append(path)
    move = "stop the service, and move the data to the mail disk"
    remedy = f"{move}; {settled_paths.how_to_keep(cib)}"
    for user, paths in by_user.items():
        text = printable(f"{_describe(user)} writes to {join_names(paths)} on {active}'s own disk")
        if all(files[path].is_scratch for path in paths):
            why = "It has created that at its start, so it can start without it after a failover."
            yield Finding(catalog.SITE_FILE, NOTE, text, why, remedy, active)
        else:
            why = "After a failover, this data is missing or out of date."
            yield Finding(catalog.SITE_DATA, WARNING, text, why, remedy, active)


def _deleted(deleted: dict[str, str], replies: list[Reply], active: str) -> Iterator[Finding]:
    """Yield what a running service has lost, for the active node and each node that lacks it."""
    for path, user in sorted(deleted.items()):
        lacking = [reply.node for reply in replies if reply.states.get(path) == ABSENT]
        for node in (active, *lacking):
            yield Finding(
                catalog.PATH_MISSING,
                WARNING,
                printable(f"{node} lacks {path}, with which {_describe(user)} was started"),
                f"The service is still running, but may not start again on {node}.",
                "restore it with its owner and mode, or install its package again",
                node,
            )


def _lacking(
    cib: Cib,
    files: dict[str, UsedFile],
    packages: dict[str, str],
    reply: Reply,
    damaged: dict[str, UsedFile],
) -> Iterator[Finding]:
    """Yield the files that the site reads, and that a node lacks or has in another version."""
    copy = settled_paths.how_to_copy(cib, reply.active)
    groups: dict[tuple[str, str, str], list[str]] = {}
    for path, file in sorted(files.items()):
        state = reply.states.get(path, file.state)
        if file.is_written or state == file.state:
            continue
        if not file.package:
            verb = "lacks" if state == ABSENT else "has another version of"
            groups.setdefault((verb, file.user, copy), []).append(path)
        elif reply.packages.get(file.package) == packages.get(file.package):
            remedy = f"reinstall the package {file.package}"
            groups.setdefault(("lacks", file.user, remedy), []).append(path)
        elif file.package not in reply.packages and not has_site(cib):  # else: package-missing
            remedy = f"install the package {file.package}"
            groups.setdefault(("lacks", file.user, remedy), []).append(path)
    for path, file in sorted(damaged.items()):
        if path not in files or file.state != ABSENT:
            verb = "lacks" if file.state == ABSENT else "has another version of"
            remedy = f"reinstall the package {file.package}"
            groups.setdefault((verb, file.user, remedy), []).append(path)
    for (verb, user, remedy), paths in groups.items():
        yield Finding(
            catalog.PATH_MISSING,
            WARNING,
            printable(f"{reply.node} {verb} {join_names(paths)}, which {_describe(user)} uses"),
            "After a failover, the service may not start, or may work with old data.",
            remedy,
            reply.node,
        )


def _describe(user: str) -> str:
    return "a service of the cluster" if user == used_files.PACEMAKER else user
