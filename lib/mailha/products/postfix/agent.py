# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent ocf:mailha:postfix: Postfix, with a queue that moves with the mail."""

from __future__ import annotations

import shlex
from typing import Mapping, Sequence

from mailha.agent.declaration import Agent, Parameter
from mailha.agent.values import Path
from mailha.common import errors
from mailha.node import mounts
from mailha.node.commands import ChildFailed
from mailha.node.systemd import SystemdUnavailable, Unit
from mailha.products.postfix import listeners, queue
from mailha.services.actions import actions
from mailha.services.mailserver import MailServer
from mailha.services.parameters import MANUAL_NODE, disk_timeout, require_stonith
from mailha.services.service import SYSTEMD, Group, Listening, Service

INSTANCE, PLAIN = "postfix@-.service", "postfix.service"
"""Up to Debian 12, postfix.service runs /bin/true, and an instance of a template runs Postfix."""

STANDBY = "mailha-postfix.service"
"""The unit that sends the node's own letters while the mail service runs on the other node."""

USUAL_QUEUE = "/var/spool/postfix"


class Postfix(MailServer):
    """One call of ocf:mailha:postfix."""

    def bare_group(self) -> Group:
        """Return the unit as a group of one service."""
        try:
            unit = unit_name(self.machine.systemd.units([INSTANCE, PLAIN],
                                                        timeout=self.call.left() / 4))
        except SystemdUnavailable:
            unit = PLAIN
        return self._group(unit, USUAL_QUEUE)

    def examine(self) -> Group:
        """Return the same for a start. Raises what keeps Postfix from running here."""
        group = self.bare_group()
        unit = group.services[0].unit
        seen = self.machine.systemd.units([unit], timeout=self.call.left() / 4)[unit]
        if seen.load in ("masked", "not-found"):
            raise errors.NotInstalled(f"the unit {unit} is {seen.load} on this node",
                                      remedy="install postfix, or "
                                             f"'systemctl unmask {shlex.quote(unit)}'")
        timeout = disk_timeout(self.call)
        return self._group(unit, queue.directory(self.machine, timeout),
                           listeners.read(self.machine, timeout))

    def touches_data(self) -> bool:
        """Tell that two of it would send letters twice and damage the queue."""
        return True

    def release(self, group: Group) -> None:
        """Tell that every release of Postfix reads the queue of every other one."""

    def is_complete(self, recorded: set[str]) -> bool:
        """Tell whether what a start has recorded is the one service of the resource."""
        return recorded == {"postfix"}

    def make_room(self, group: Group) -> None:
        """Mount the queue of the mail service. Raises errors.Failed."""
        [own] = group.mount_points
        shared = self.call.parameters["queue_dir"]
        if mounts.mount_of(self.machine, shared).mount_point == "/":
            raise errors.Failed(f"{shared} is on the disk of this node, and the queue has to move "
                                "with the mail", remedy="mount the disk of the mail first: a "
                                "Filesystem, and an order constraint")
        timeout = self.call.left() / 4
        self.machine.children.run(["systemctl", "stop", STANDBY, group.services[0].unit],
                                  timeout=timeout, accept=(0, 5))
        queue.mount(self.machine, shared, own, timeout)

    def end(self, group: Group) -> None:
        """Let 'systemctl reload postfix' work, which certificates' renewal calls, for example."""
        if group.services[0].unit == INSTANCE:
            self.machine.systemd.start(PLAIN)

    def tidy_up(self, group: Group) -> None:
        """Unmount the queue, and let the node send its own letters again."""
        [own] = group.mount_points
        try:
            queue.unmount(self.machine, self.call.parameters["queue_dir"], own,
                          self.call.left() / 2)
        except errors.Failed as error:
            self.call.log.warning(f"the mounts of Postfix's queue are not as before: {error}")
        try:
            self.machine.children.run(["systemctl", "start", "--no-block", STANDBY],
                                      timeout=self.call.left() / 2)
        except ChildFailed as error:
            self.call.log.warning(f"letters of this node's own programs wait: {error.reason}")

    def _group(self, unit: str, own: str, listens: Sequence[Listening] = ()) -> Group:
        return Group(self.call.resource, SYSTEMD, [Service(
            "postfix", unit, touches_data=True, leader="master", listens=listens,
            serves_at_once=True)], mount_points=[own])


def unit_name(seen: Mapping[str, Unit]) -> str:
    """Return which unit runs Postfix itself. seen: what systemd says of INSTANCE and PLAIN."""
    return INSTANCE if seen[PLAIN].only_groups else PLAIN


AGENT = Agent(
    "postfix",
    short="Runs Postfix with a queue that moves with the mail",
    long="""\
Runs the Postfix of the distribution in front of Cyrus, Kopano or another mail server. Its queue
lies on the disk that moves with the mail, so that letters which were accepted and not delivered yet
go out from the other node after a failover.

It is a resource of its own, on the node with the mail's address: while only the mail server is
restarted, Postfix goes on taking letters.

start mounts queue_dir over Postfix's queue directory, and starts Postfix. Messages that wait in the
node's own queue are taken along. If Postfix has another uid on this node, the queue is given to
that uid first; the next start finishes what a power cut has interrupted.

Mounts below the queue directory stay visible, such as the directory of saslauthd that /etc/fstab
binds into the chroot. They belong to the node, so both nodes need the line in /etc/fstab. Sockets
that Dovecot, OpenDKIM or saslauthd have in the queue directory stay where they are: these services
may start before Postfix, and are not restarted.

monitor checks the unit, its master process, one port and the mount (depth 0), and reads the banner
of that port (depth 10). The port is 25, or another one of master.cf if Postfix does not listen on
25. No banner is expected where the configuration rules it out: with the PROXY protocol, TLS wrapper
mode, an empty postscreen_greet_banner, or client restrictions with smtpd_delay_reject = no.

stop ends Postfix, proves that no process of Postfix lives, and unmounts queue_dir. Any other file
system at the queue directory stays mounted.

While the mail service runs on the other node, mailha-postfix.service sends the letters of this
node's own programs, such as cron, to the address of the mail service. For letters to other domains
the addresses of the nodes have to be in mynetworks there, as 'mailha setup' writes them.""",
    parameters=(
        Parameter("queue_dir", Path(), required=True, unique_group="queue_dir",
                  short="directory for the queue, on the disk of the mail",
                  long="""\
A directory on the disk that moves with the mail. Postfix makes its queue in it at the first start.
"""),
        require_stonith("Two nodes that send from one queue\nsend letters twice, and lose some."),
        MANUAL_NODE,
    ),
    actions=actions(Postfix, to_start=180, to_stop=120),
)
