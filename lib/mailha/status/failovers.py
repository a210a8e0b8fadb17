# SPDX-License-Identifier: GPL-2.0-or-later
"""Tell a failover from a switchover, and record it while Pacemaker still shows the evidence."""

from __future__ import annotations

import contextlib
from typing import Iterator

from mailha.check.outages import is_barring
from mailha.cluster.pacemaker import Status
from mailha.common import errors
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.site.model.mail_service import MailService
from mailha.site.records import history
from mailha.why.record import parse_time

FAILOVER_WINDOW = 300.0
"""A start is a failover if the other node failed at most this many seconds before."""


def record(machine: Machine, service: MailService, status: Status) -> None:
    """Record a failover if the mail has started after a fault on the other node."""
    active, since = service.node(status), service.since(status)
    last = history.last_failover(machine)
    if not active or not since or service.is_changing(status) or last and last.time >= since:
        return
    for moment, node in _faults_that_move_mail(service, status):
        if last and moment <= last.time:
            continue  # this fault has caused its failover already
        if node != active and -5 <= since - moment <= FAILOVER_WINDOW:
            with contextlib.suppress(errors.Failed):  # the node's own disk may be full
                documents.write(machine, history.FAILOVER, history.Failover(since, node, active))
                history.share(machine, status.online)
            return


def _faults_that_move_mail(service: MailService, status: Status) -> Iterator[tuple[float, str]]:
    """Yield (time, node) for each fault after which the mail could not stay on that node."""
    for node, when in status.fenced.items():
        # Fencing erases a node's history. If it shows a stop, the node has served again since.
        if (service.server, node) not in status.stopped:
            yield parse_time(when), node
    for failure in service.failures(status):
        if is_barring(status, failure):
            yield failure.time, failure.node
