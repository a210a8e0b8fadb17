# SPDX-License-Identifier: GPL-2.0-or-later
"""The ocf:mailha:postfix agent, which runs Postfix with a queue that moves with the mail."""

from __future__ import annotations

import contextlib
import os
import shlex
from functools import cached_property
from typing import Iterator, Mapping, Sequence

from mailha.agent.declaration import Agent, Call, Parameter
from mailha.agent.values import Path
from mailha.cluster.manual_calls import join_cluster
from mailha.common import errors
from mailha.node import paths
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.node.sockets import ports_and_paths
from mailha.node.systemd import SystemdUnavailable, Unit
from mailha.products.postfix import busy, integrity, listeners, queue
from mailha.services import data, guards, partial, records, updating
from mailha.services.actions import actions, with_fencing
from mailha.services.banners import BadBanner
from mailha.services.mailserver import MailServer
from mailha.services.parameters import MANUAL_NODE, disk_timeout, require_stonith
from mailha.services.service import SYSTEMD, Group, Listening, Service
from mailha.sync import freshness

INSTANCE, PLAIN = "postfix@-.service", "postfix.service"
"""The units that may run Postfix. Up to Debian 12, INSTANCE does, and PLAIN only runs /bin/true."""

STANDBY = "mailha-postfix.service"
"""The unit that sends the standby's local mail while the mail service runs on the other node."""

DEFAULT_QUEUE = "/var/spool/postfix"


class Postfix(MailServer):
    """One invocation of ocf:mailha:postfix."""

    validates_while_running = True
    _is_check_postponed = False

    @cached_property
    def _units(self) -> dict[str, Unit]:
        """INSTANCE and PLAIN as they were when the action began. Raises SystemdUnavailable."""
        return self.machine.systemd.units([INSTANCE, PLAIN], timeout=self.call.time_left() / 4)

    def bare_group(self) -> Group:
        """Return a group with Postfix's unit as its only service, without reading main.cf."""
        try:
            unit = unit_name(self._units)
        except SystemdUnavailable:
            unit = PLAIN
        return self._group(unit, DEFAULT_QUEUE)

    def validate(self) -> Group:
        """Return the service group to start. Raises an error if Postfix cannot run on this node."""
        group = self.bare_group()
        unit = group.services[0].unit
        state = self._units[unit]
        if state.load in ("masked", "not-found"):
            raise errors.NotInstalled(
                f"the unit {unit} is {state.load} on this node",
                remedy=f"install postfix, or run 'systemctl unmask {shlex.quote(unit)}'")
        timeout, sockets = disk_timeout(self.call), ports_and_paths(self.machine.sockets)
        group = self._group(unit, queue.directory(self.machine, timeout),
                            listeners.read(self.machine, timeout, sockets))
        shared_queue = self.call.parameters["queue_dir"]
        if paths.locate(self.machine, shared_queue, timeout).mount.mount_point == "/":
            raise data.NotMounted(
                f"{shared_queue} is on the root file system, but the queue must move with the mail",
                remedy="mount the mail disk first, with a Filesystem resource and an order "
                "constraint")
        return group

    def touches_data(self) -> bool:
        """Return True: two instances on the shared queue would send mail twice and damage it."""
        return True

    def release(self, group: Group) -> None:
        """Return no version check, because every Postfix release can read any other's queue."""

    def is_complete(self, recorded: set[str]) -> bool:
        """Return True if the start action has recorded the resource's only service."""
        return recorded == {"postfix"}

    def prepare_start(self, group: Group) -> None:
        """Mount the shared queue. Raises errors.Failed."""
        [local_queue] = group.mount_points
        shared_queue = self.call.parameters["queue_dir"]
        timeout = self.call.time_left() / 4
        if self.call.in_cluster:
            freshness.assess_before_start(self.machine, self.call.node, self.call.log.warning,
                                          timeout)
        # From Debian 13 on, the other instances are PartOf this unit. They are running already.
        self.machine.children.run(["systemctl", "stop", STANDBY, group.services[0].unit,
                                   "--job-mode=ignore-dependencies"],
                                  timeout=timeout, accept=(0, 5))
        queue.mount(self.machine, shared_queue, local_queue, timeout)
        if not integrity.is_checked_by(self._units[group.services[0].unit]):
            self._is_check_postponed = integrity.postpone_check(self.machine, local_queue,
                                                                timeout / 4)

    def after_start(self, group: Group) -> None:
        """Start postfix.service so that 'systemctl reload postfix' works; certbot relies on it."""
        if group.services[0].unit == INSTANCE:
            self.machine.systemd.start(PLAIN)
        if self._is_check_postponed:
            try:
                integrity.start_postponed_check(self.machine, group.mount_points[0],
                                                group.services[0].unit, self.call.time_left() / 2)
            except errors.Failed as error:
                self.call.log.warning(f"cannot check the queue: {error}")

    def as_configured(self, service: Service) -> Service:
        """Return Postfix with the port that a start would choose now."""
        sockets = ports_and_paths(self.machine.sockets)
        return service._replace(
            listens=listeners.read(self.machine, self.question_timeout(), sockets))

    def find_cause(self, service: Service, error: BadBanner) -> errors.Degraded | None:
        """Return why Postfix sends no banner although its master works."""
        return busy.find_cause(self.machine, service, error, self.question_timeout())

    def group_to_stop(self) -> Group:
        """Return the group with the queue directory that Postfix names, unless a record has it."""
        group = self.bare_group()
        with contextlib.suppress(errors.Failed):        # the stop must work with a broken main.cf
            if not records.is_active(self.machine, self.call.resource):
                local_queue = queue.directory(self.machine, self.question_timeout())
                return group._replace(mount_points=[local_queue or DEFAULT_QUEUE])
        return group

    def clean_up(self, group: Group) -> None:
        """Unmount the queue, and let the node send its local mail again."""
        if not group.services:
            return      # Postfix keeps running under another resource's name
        [local_queue] = group.mount_points
        try:
            queue.unmount(self.machine, self.call.parameters["queue_dir"], local_queue,
                          self.call.time_left() / 2)
        except errors.Failed as error:
            self.call.log.warning(f"cannot restore the mounts of Postfix's queue: {error}")
        try:
            self.machine.children.run(["systemctl", "start", "--no-block", STANDBY],
                                      timeout=self.call.time_left() / 2)
        except ChildFailed as error:
            self.call.log.warning(f"mail from local programs is delayed: {error.reason}")

    def _group(self, unit: str, local_queue: str, listens: Sequence[Listening] = ()) -> Group:
        return Group(self.call.resource, SYSTEMD, [Service(
            "postfix", unit, touches_data=True, is_mta=True, leader="master", listens=listens,
            ready_when_active=True)], mount_points=[local_queue])


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield the problem that would make a start fail. Only root on a booted node can tell."""
    try:
        if not os.geteuid() and machine.systemd.running():
            Postfix(call, machine).validate()
    except errors.MailhaError as error:
        if isinstance(error, ChildFailed) and error.command[0] == "postconf" and error.exit_code:
            error.is_lasting = True     # it cannot parse main.cf or master.cf
        yield error


def unit_name(units: Mapping[str, Unit]) -> str:
    """Return the unit that runs Postfix itself.

    units: the states of INSTANCE and PLAIN.
    """
    return INSTANCE if units[PLAIN].is_wrapper else PLAIN


AGENT = Agent(
    "postfix",
    short="Runs Postfix with a queue that moves with the mail",
    long=f"""\
Runs the distribution's Postfix in front of Cyrus, Kopano or another mail server. Its queue is on
the mail disk, so after a failover the other node delivers the messages that were accepted but not
yet delivered.

Postfix is a separate resource on the node with the floating address, so it keeps accepting mail
while the mail server is being restarted.

start mounts queue_dir over Postfix's queue directory, and starts Postfix. Messages in the node's
local queue are moved to the shared queue. If Postfix has a different uid on this node, start first
changes the owner of the queue; if a power cut interrupts that, the next start finishes it.

Postfix accepts mail at once, and 'postfix check' follows in the background. The check comes first
only if a directory is missing, a message was copied, or the unit runs it, as in Debian 13.

After the start, mailha-flush-queue.service waits until the filters and the mail server listen, and
then flushes the queue, unless defer_transports is set.

Mounts below the queue directory stay visible, such as the saslauthd directory that /etc/fstab binds
into the chroot. These mounts belong to the node, so both nodes need the line in /etc/fstab. Sockets
that Dovecot, OpenDKIM or saslauthd create in the queue directory stay where they are, so these
services can start before Postfix and are not restarted.

monitor checks the unit, its master process, one port and the mount (depth 0), and reads the banner
on that port (depth 10). The port is 25, or another port from master.cf if Postfix does not listen
on 25. No banner is expected where the configuration rules it out: with the PROXY protocol, TLS
wrapper mode, an empty postscreen_greet_banner, or client restrictions with smtpd_delay_reject = no.
None is expected either if the port offers logins through Dovecot, and Postfix starts without it.

A Postfix that has reached maxproc, replies 421, is blocked by a firewall, or waits for a milter or
the resolver is "degraded" (190). It is restarted only if showq is silent too, for five minutes.

stop stops Postfix, verifies that none of its processes is still running, and unmounts queue_dir.
Any other file system at the queue directory stays mounted.

On the standby, mailha-postfix.service sends mail from local programs, such as cron, to the
floating address. For mail to other domains, the addresses of the nodes must be in mynetworks on the
active node; 'mailha setup' adds them.

{partial.DESCRIPTION}

{guards.DESCRIPTION}

{updating.DESCRIPTION}""",
    parameters=(
        Parameter("queue_dir", Path(), required=True, unique_group="queue_dir",
                  short="directory for the queue, on the mail disk",
                  long="""\
A directory on the mail disk. Postfix creates its queue in it at the first start.
"""),
        require_stonith("Two nodes that send from one queue\n"
                        "send some messages twice, and lose others."),
        MANUAL_NODE,
    ),
    actions=actions(Postfix, to_start=180, to_stop=120),
    findings=with_fencing(findings),
    before=join_cluster,
)
