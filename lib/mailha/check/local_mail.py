# SPDX-License-Identifier: GPL-2.0-or-later
"""Report mail of the standby's own programs, such as smartd, that the active node has not taken."""

from __future__ import annotations

import contextlib
import glob
import os
from typing import Iterator

from mailha.check.cluster import Situation
from mailha.check.fact_types import WaitingMail
from mailha.common import errors
from mailha.common.times import duration
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.products import programs
from mailha.products.postfix import instances, postqueue, queue_files
from mailha.products.postfix.agent import DEFAULT_QUEUE

USUAL_WAIT = 60.0
"""A message may wait this many seconds for its first attempt."""

LONG_WAIT = 900.0
"""After this many seconds, neither a failover nor greylisting explains the delay."""


def collect(machine: Machine) -> WaitingMail | None:
    """Return the oldest delayed message. Raises errors.Failed or OSError."""
    try:
        waiting = list(_in_postfix(machine))
    except (errors.Failed, OSError):
        waiting = list(_in_postfix(machine))  # the queue may just have changed hands
    waiting += _in_exim(machine)
    delayed = [mail for mail in waiting if mail.reason or mail.age > USUAL_WAIT]
    return max(delayed, key=lambda mail: mail.age) if delayed else None


def _in_postfix(machine: Machine) -> Iterator[WaitingMail]:
    if (
        machine.files.exists(programs.STANDBY_POSTFIX_FILE)
        and mounts.mount_of(machine, DEFAULT_QUEUE).mount_point != DEFAULT_QUEUE
        and queue_files.count(machine.root + DEFAULT_QUEUE, 1)
    ):
        queued, _ = postqueue.sample(machine, instances.read(machine, programs.STANDBY_POSTFIX))
        for mail in queued:
            if mail.queue != "hold":
                age = machine.clock.wall() - mail.arrived
                yield WaitingMail("mailha-postfix", age, mail.reason)


def _in_exim(machine: Machine) -> Iterator[WaitingMail]:
    for queue in programs.EXIM.queues:
        if machine.files.exists(f"{os.path.dirname(queue)}/mailha-standby"):
            for path in glob.iglob(f"{machine.root}{queue}/**/*-D", recursive=True):
                with contextlib.suppress(FileNotFoundError):  # it has just been delivered
                    yield WaitingMail("mailha-exim", machine.clock.wall() - os.lstat(path).st_mtime)


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a finding for each node on which mail waits."""
    for node, facts in situation.facts.items():
        if facts.waiting:
            yield finding(node, facts.waiting)


def finding(node: str, mail: WaitingMail) -> Finding:
    """Return the finding for the mail that waits on a node."""
    retry, delete = "postqueue -f", "postsuper -d ID"
    if mail.unit == "mailha-exim":
        retry, delete = f"exim -C {programs.STANDBY_EXIM} -qff", "exim -Mrm ID"
    reason = mail.reason and f": {errors.printable(mail.reason)}"
    return Finding(
        catalog.STANDBY_MAIL,
        WARNING if mail.age > LONG_WAIT else NOTE,
        f"mail of local programs has been waiting on {node} for {duration(mail.age)}{reason}",
        "You get no warning from its smartd, mdadm or cron.",
        f"'mailq' lists it, and '{delete}' deletes a message; make the site's filters and "
        f"firewall accept {node}; then: systemctl start {mail.unit}; {retry}",
        node,
    )
