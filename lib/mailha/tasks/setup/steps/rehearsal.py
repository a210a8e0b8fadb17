# SPDX-License-Identifier: GPL-2.0-or-later
"""The rehearsal: each node runs the site from the copy on the mail disk, and setup compares them.

The resource agents are called directly, in the order in which Pacemaker will call them. So the
cluster has no resources yet, and a rollback does not need the cluster. Apart from the systemd
drop-ins that guard the units, a rehearsal only writes to /run and adds mounts and an nftables
table, so a power cut undoes it.

Clients are locked out by IPAddressDeny= on each unit. That works in both directions, so no message
can leave either. Name servers and databases are excepted, and the module `incoming` keeps them from
connecting to the site. SSH, Corosync and the firewall's own rules are not affected.
"""

from __future__ import annotations

import contextlib
import os
import re
from typing import Any, Mapping

from mailha.cluster import manual_calls
from mailha.common import errors
from mailha.flow import delivery
from mailha.pair.node import CommandFailed, Node, NodeUnreachable
from mailha.pair.waiting import wait_until
from mailha.products import programs
from mailha.products.product import Primitive
from mailha.services.contents import JOBS, REHEARSAL, Contents
from mailha.site.docker import engine
from mailha.site.inventory import messages
from mailha.site.inventory.units import ports_of
from mailha.site.model.model import Pair, Site
from mailha.site.observe import observation
from mailha.site.render import render
from mailha.steps import docker, units, users
from mailha.steps.state import Uncommitted
from mailha.tasks.setup import unit_failures
from mailha.tasks.setup.steps import accepted_mail, continuity, data, incoming, routed
from mailha.tasks.setup.steps.baseline import RehearsalResults
from mailha.tasks.setup.steps.transfer import CopyState

RUNTIME_UNITS = "/run/systemd/system"
LOCKOUT_DROP_IN = "zz-mailha-lockout.conf"

CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], 22), 1)"

RUN_AGENT = """log=$(mktemp); trap 'rm -f "$log"' EXIT
"$@" >"$log" 2>&1 </dev/null && exit
{ cat "$log"; sed -n 's/^ocf-exit-reason://p' "$log"; } >&2; exit 1"""
"""Runs an agent. After a failure, the last line of stderr is the exit reason.

The output goes to a file, because IPaddr2 leaves a process that would keep a pipe open.
"""

LISTEN_TIMEOUT = 60.0
"""Seconds to wait after the start for all services to listen."""

REACH_TIMEOUT = 15.0
"""Seconds to wait for the other node to learn where the floating address is."""


def queues(site: Site) -> list[str]:
    """Return the patterns of the queue directories outside of containers."""
    patterns: list[str] = []
    for row in programs.rows_for_site(site.contents):
        patterns += row.queues
    return patterns


def _resources(site: Site) -> list[Primitive]:
    return [*render.optional_addresses(site), *render.start_order(site)]


def require_lockout(node: Node, peer: Node, address: str) -> None:
    """Raise errors.Failed unless systemd can cut a unit off the network.

    Without kernel support, systemd accepts IPAddressDeny= and does nothing.

    address: the peer's address.
    """
    locked_out = ["systemd-run", "--quiet", "--wait", "--collect", "-p", "IPAddressDeny=any"]
    if node.succeeds([*locked_out, "/usr/bin/python3", "-c", CONNECT, address]):
        raise errors.Failed(
            f"systemd on {node.name} cannot lock clients out: a unit with IPAddressDeny=any still "
            f"reaches {peer.name}",
            remedy="setup needs a kernel with CONFIG_CGROUP_BPF and "
            "cgroup v2, such as the distribution's standard kernel",
        )


def lock_out(node: Node, listed: Contents, findings: RehearsalResults) -> None:
    """Let only the nodes connect to the site's units, until end() or a reboot."""
    directories = [
        f"{RUNTIME_UNITS}/{name}.d"
        for name in listed.guarded
        if name.endswith((".service", ".socket"))
    ]
    if engine.is_mail_server(listed):
        # The kernel forwards a published port to the container, past docker.service.
        directories.append(f"{RUNTIME_UNITS}/{docker.EVERY_SCOPE}.d")
    node.run(["mkdir", "-p", os.path.dirname(REHEARSAL), *directories])
    node.run(["touch", REHEARSAL])
    incoming.close(node, listed, findings)
    addresses = " ".join(["localhost", *findings.nodes, *findings.networks, *findings.servers])
    rules = f"IPAddressDeny=any\nIPAddressAllow=\nIPAddressAllow={addresses}\n"
    # Clients are waiting, so one command writes all files with the same text.
    for section in ("Service", "Socket", "Scope"):
        suffix = f".{section.lower()}.d"
        if files := [f"{path}/{LOCKOUT_DROP_IN}" for path in directories if path.endswith(suffix)]:
            node.run(["tee", *files], stdin=f"[{section}]\n{rules}")
    for name in findings.exempt:
        node.write(f"{RUNTIME_UNITS}/{name}.d/{LOCKOUT_DROP_IN}", "[Scope]\nIPAddressDeny=\n")
    units.reload(node)


class LockoutBreached(errors.Failed):
    """A client has delivered a message to the copy, so the original data lacks that message."""


class Rehearse(Uncommitted):
    """Start the site from the copy on one node, probe it, and stop it."""

    title = "rehearse: run the site from the copy, with clients locked out"

    def __init__(self, node: Node, pair: Pair, findings: RehearsalResults, copy: CopyState) -> None:
        super().__init__(node, pair)
        self._peer = pair.standby if node is pair.active else pair.active
        self._findings = findings
        self._copy = copy
        self._directories = list(pair.site.contents.mounts)
        self._unread_test_user = ""

    def apply(self) -> str:
        """Run the rehearsal. After an error the rollback stops the resources."""
        data.claim(self.pair, self.node)
        begin = data.clock(self.node)
        self._findings.starts.append(begin)
        self._record()
        lock_out(self.node, self.site.contents, self._findings)
        for resource in _resources(self.site):
            self._start(resource, begin)
        require_listeners(self.node, self.site.contents, begin)
        continuity.require_started_by_agents(self.node, self.site.contents, self._findings.running)
        self._findings.reached = routed.rehearse(self.pair, self.node, self._findings.reached)
        self._require_ports()
        observed = self._findings.observed[self.node.name] = self.node.call(
            observation.banners,
            address=self.site.ip,
            nodes=self.site.nodes,
            ports=sorted(observation.public_ports(self.site.contents)),
            timeout=4 * observation.REPLY_TIMEOUT,
        )
        before = self._count_messages()
        counted_at = data.clock(self.node)
        try:
            self._compare_counts(before)
            result = self._send_test(observed)
        except errors.Failed:
            # The server may be unable to count now. The rollback searches the files in any case.
            with contextlib.suppress(CommandFailed, NodeUnreachable):
                self._require_no_new_mail(before)
            raise
        self._findings.tests.append((counted_at, data.clock(self.node)))
        self._findings.counts = self._require_no_new_mail(before)
        self._record()
        end(self.node, self.site)
        self._copy.rehearsals.append((begin, data.clock(self.node)))
        self._compare_nodes()
        listeners = sum(len(ports_of(unit.listens)) for unit in self.site.contents.units)
        counted = (
            f"mailboxes: {len(before)}, messages: {sum(before.values())}"
            if before
            else "found no messages to count"
        )
        if before and result and self.node is self.pair.standby:
            counted += " after the first test"
        return f"ports: {listeners}, {counted}{result}"

    def _record(self) -> None:
        accepted_mail.record(
            self.pair, self._findings.queues, min(self._findings.starts), self._findings.tests
        )

    def _start(self, resource: Primitive, since: int) -> None:
        """Start a resource. Raises errors.Failed, which quotes the log of a failed unit."""
        listed = self.site.contents
        try:
            call_agent(self.node, resource, "start")
        except NodeUnreachable:
            raise
        except errors.Failed as error:
            # The cause may be a unit of an earlier resource, such as a database.
            names = [unit.name for unit in listed.units if unit.listens]
            for name in self.node.call(unit_failures.failed, names=names):
                raise unit_failures.explain(
                    self.node, name, f"{error}. {name} has failed", since
                ) from None
            raise

    def _require_ports(self) -> None:
        """Raise errors.Failed unless the single server's ports are open at the floating address."""
        expected, ip = self._findings.reached, self.site.ip
        reached: list[int] = []

        def reaches_all() -> bool:
            reached[:] = self._peer.call(observation.reachable, address=ip, ports=expected)
            return reached == expected

        if wait_until(REACH_TIMEOUT, reaches_all):
            return
        closed = [port for port in expected if port not in reached]
        open_locally = self.node.call(observation.reachable, address=ip, ports=closed)
        target = f"port {errors.join_names(list(map(str, closed)))} of {ip} on {self.node.name}"
        if not open_locally:
            raise errors.Failed(
                f"nothing is listening on {target}",
                remedy="configure the services to listen on all addresses",
            )
        cloud_hint = (
            "; if they are open, the network might not allow a floating address, as in most clouds "
            "(see 'address-command')"
        )
        raise errors.Failed(
            f"{self._peer.name} cannot reach {target}",
            remedy=f"open the ports in the firewall on {self.node.name}"
            f"{'' if reached else cloud_hint}",
        )

    def _count_messages(self) -> dict[str, int]:
        return self.node.call(
            messages.count,
            server=self.site.contents.server,
            directories=self._directories,
            timeout=2 * messages.COUNT_TIMEOUT,
        )

    def _count_tests(self, mailbox: str) -> int:
        return self.node.call(messages.count_tests, mailbox=mailbox, timeout=messages.COUNT_TIMEOUT)

    def _compare_counts(self, counts: Mapping[str, int]) -> None:
        """Raise errors.Failed unless each user has the messages that the first node showed."""
        first = self.pair.active.name
        differing = [
            name
            for name, number in self._findings.counts.items()
            if counts.get(name) != number and (number or not _is_local_only(self.pair, name))
        ]
        if differing:
            name = differing[0]
            on_this_node = f"{counts[name]} on" if name in counts else "is unknown on"
            raise errors.Failed(
                f"{name} has {self._findings.counts[name]} messages on {first} and {on_this_node} "
                f"{self.node.name}" + (f" ({len(differing)} differ)" if differing[1:] else ""),
                remedy="if that mail is in a directory that does not move, add it as +PATH at the "
                "question about the machine, or with 'move:' in the --answers file",
            )

    def _send_test(self, observed: dict[str, Any]) -> str:
        """Send a test message through all filters, and return the result for the administrator."""
        findings, outcome = self._findings, None
        for recipient in findings.recipients:
            outcome = self._send_to(recipient)
            # A user's mail may be forwarded to another server, which is locked out. In that case
            # try the next recipient.
            if outcome["code"] == 250:
                break
        if outcome is None:
            return ""
        findings.recipients = [recipient]
        if outcome["result"] == delivery.LEFT:
            self._unread_test_user = recipient.partition("@")[0].lower()
        if outcome["code"] // 100 == 4:
            raise errors.Failed(
                f"a test message for {recipient} {outcome['result']} on {self.node.name}",
                remedy="see the mail log there",
            )
        observed["the test message"] = outcome["result"] if outcome["code"] == 250 else "is refused"
        observed.update(
            {f"the header {name} of the test message": "present" for name in outcome["headers"]}
        )
        return f"; a test message for {recipient} {outcome['result']}"

    def _send_to(self, recipient: str) -> dict[str, Any]:
        """Send the test message. A filter in a container may still be starting, so retry there."""
        outcome: dict[str, Any] = {}

        def is_final() -> bool:
            outcome.update(
                self.node.call(
                    delivery.send_test,
                    server=self.site.contents.server,
                    address=self.site.ip,
                    recipient=recipient,
                    directories=self._directories,
                    queues=self._findings.queues,
                    has_containers=engine.is_mail_server(self.site.contents),
                    timeout=messages.COUNT_TIMEOUT,
                )
            )
            is_deferred = outcome["code"] // 100 == 4 and outcome["result"] != delivery.QUEUED
            return not (is_deferred and engine.is_mail_server(self.site.contents))

        wait_until(docker.TIMEOUT, is_final)
        return outcome

    def _require_no_new_mail(self, before: Mapping[str, int]) -> dict[str, int]:
        """Return the current counts. Raises LockoutBreached if a real message has arrived."""
        after = self._count_messages()
        places, user = [], self._unread_test_user
        for name, number in after.items():
            arrived = number - before.get(name, 0)
            # An encrypted or compressed test message is known only by its user's folder.
            if arrived > 0 and user and re.search(f"/{re.escape(user)}[/@]", name):
                arrived, user = arrived - 1, ""
            if arrived > 0 and arrived > self._count_tests(name):
                places.append(f"the mailbox {name}")
        if self.node.call(messages.count_queued, queues=self._findings.queues):
            places.append("the queue")
        if places:
            raise LockoutBreached(
                f"a message reached {errors.join_names(places)} on {self.node.name} during the "
                "rehearsal, and exists only in the copy",
                remedy=f"mount {self.site.volumes[0].device} and save it; the next 'mailha setup' "
                "asks before it erases the disk",
            )
        return after

    def _compare_nodes(self) -> None:
        """Raise errors.Failed if the standby behaves differently from the original node."""
        first, second = (self._findings.observed.get(node.name) for node in self.pair.nodes)
        if first is None or second is None:
            return
        differences = []
        for item, value in first.items():
            single, other = self._findings.single.get(item), second.get(item)
            if other != value and not _is_generated(item, single, value, other):
                differences.append(
                    f"{item}: '{value}' on {self.pair.active.name}, "
                    f"'{second.get(item, 'none')}' on {self.pair.standby.name}"
                )
        if differences:
            raise errors.Failed(
                f"the nodes differ in {'; '.join(differences[:3])}",
                remedy="look for a setting that depends on the node's name, or "
                "for a file that belongs to the machine",
            )


def _is_generated(item: str, *values: str | None) -> bool:
    """Return True if the item is a certificate that differed in each observation.

    Such a certificate is generated at each start, as Exim may do, so the difference is harmless.
    """
    return (
        item.startswith("the certificate")
        and "none" not in values
        and len(set(filter(None, values))) == len(values)
    )


def require_listeners(node: Node, listed: Contents, since: int = 0) -> None:
    """Raise errors.Failed unless each unit is installed, and listens as it did before.

    since: the time before the units were started. With it, a failed unit ends the wait.
    """
    missing: dict[str, str] = {}
    names = [unit.name for unit in listed.units]
    for name, state in node.call(unit_failures.not_loaded, names=names).items():
        raise errors.Failed(
            f"{name} is {state} on {node.name}",
            remedy="install or unmask it there, or answer that it belongs to the machine",
        )

    def all_listen() -> bool:
        listening: set[str] = set()
        for sockets in node.call(observation.listeners).values():
            listening.update(sockets)
        ports = ports_of(listening)
        missing.clear()
        for unit in listed.units:
            absent = [f"port {port}" for port in sorted(ports_of(unit.listens) - ports)]
            # Unix sockets may have a process id in their name, so one of them is enough.
            if not ports_of(unit.listens) and listening.isdisjoint(unit.listens):
                absent = list(unit.listens[:1])
            if absent and unit.part != JOBS:
                missing[unit.name] = absent[0]
        if missing and since:
            for name in node.call(unit_failures.failed, names=list(missing)):
                raise unit_failures.explain(node, name, f"{name} has failed on {node.name}", since)
        return not missing

    if not wait_until(LISTEN_TIMEOUT, all_listen):
        name, socket = next(iter(missing.items()))
        raise unit_failures.explain(
            node,
            name,
            f"{name} is not listening on {socket} on {node.name}, although it was before",
            since,
        )


def end(node: Node, site: Site) -> None:
    """Stop a rehearsal on a node, if there is one. Raises errors.Failed."""
    if node.exists(REHEARSAL):
        for resource in reversed(_resources(site)):
            call_agent(node, resource, "stop")
        # A local connection may have started a unit through its socket.
        units.stop(node, site.contents.guarded)
        incoming.reopen(node)
        # The units of an earlier rehearsal may no longer belong to the site.
        node.run(["find", RUNTIME_UNITS, "-name", LOCKOUT_DROP_IN, "-delete"])
        units.reload(node)
        units.reset_failed(node, site.contents.guarded)
        node.remove(REHEARSAL)


def call_agent(node: Node, resource: Primitive, action: str) -> None:
    """Call a resource agent as Pacemaker would. Raises errors.Failed with its exit reason."""
    seconds = 60
    for operation in resource.operations:
        if match := re.match(rf"{action} .*timeout=(\d+)s", operation):
            seconds = max(seconds, int(match[1]))
    _, provider, kind = resource.agent.split(":")
    variables = {
        "OCF_ROOT": "/usr/lib/ocf",
        "OCF_RESOURCE_INSTANCE": resource.name,
        "OCF_RESOURCE_PROVIDER": provider,
        "OCF_RESOURCE_TYPE": kind,
        "OCF_EXIT_REASON_PREFIX": "ocf-exit-reason:",
        "OCF_RESKEY_CRM_meta_timeout": f"{seconds}000",
        f"OCF_RESKEY_CRM_meta_{manual_calls.REHEARSAL}": "true",
        **{f"OCF_RESKEY_{name}": value for name, value in resource.parameters.items()},
    }
    environment = [f"{name}={value}" for name, value in variables.items()]
    agent = f"/usr/lib/ocf/resource.d/{provider}/{kind}"
    try:
        node.script(RUN_AGENT, "env", *environment, agent, action, timeout=seconds + 30)
    except CommandFailed as error:
        raise errors.Failed(f"{resource.name} failed to {action} {error.reason}") from None


def _is_local_only(pair: Pair, name: str) -> bool:
    """Return True if a user is a system account of the original node, which is not copied."""
    uid = users.read(pair.active).uids.get(name)
    return uid is not None and not users.FIRST_REGULAR_UID <= uid < 60000
