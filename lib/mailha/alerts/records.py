# SPDX-License-Identifier: GPL-2.0-or-later
"""What mailha-watch.timer remembers about alerts between its runs, and how the nodes share it.

The ledger lists the problems that the administrator has been alerted to. The all-clear may be sent
by a different node from the one that sent the alert, so both nodes need the ledger. It is therefore
also stored in a private node attribute, which Pacemaker distributes but never writes to the CIB.
"""

from __future__ import annotations

import base64
import contextlib
import json
from dataclasses import asdict, dataclass, field

from mailha.alerts.delivery import Alert
from mailha.alerts.states import Ledger, Run
from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.site.watch_settings import RUN_DIRECTORY, STATE_DIRECTORY

FILE = f"{RUN_DIRECTORY}/alerts.json"
LEDGER = f"{STATE_DIRECTORY}/ledger.json"
"""A copy of the ledger that survives a reboot. A failure to write it does not stop the alerts."""

ATTRIBUTE_NAME = "mailha-alerts"
TIMEOUT = 5.0


@dataclass
class AlertRecord:
    """The state of the alerts on this node.

    runs: the timer's recent runs; see mailha.alerts.states.
    outbox: alerts that no delivery path has accepted yet, oldest first.
    error: why their delivery failed.
    """

    ledger: Ledger = field(default_factory=Ledger)
    runs: list[Run] = field(default_factory=list)
    outbox: list[Alert] = field(default_factory=list)
    error: str = ""


def read(machine: Machine) -> AlertRecord:
    """Return this node's record, without querying the other node."""
    return documents.read(machine, FILE, AlertRecord) or AlertRecord()


def load(machine: Machine) -> AlertRecord:
    """Return this node's record, with the newest ledger found on any node."""
    record = read(machine)
    ledgers = [record.ledger, documents.read(machine, LEDGER, Ledger) or Ledger(),
               *_shared_ledgers(machine)]
    record.ledger = max(ledgers, key=lambda ledger: (ledger.serial, ledger.sent))
    return record


def save(machine: Machine, record: AlertRecord) -> None:
    """Write the record, and publish the ledger to the other nodes. Raises errors.Failed."""
    documents.write(machine, FILE, record)
    if not record.ledger.serial:
        return
    with contextlib.suppress(errors.Failed):
        if documents.read(machine, LEDGER, Ledger) != record.ledger:
            documents.write(machine, LEDGER, record.ledger)
    with contextlib.suppress(errors.Failed):
        if record.ledger not in _shared_ledgers(machine):
            value = base64.b64encode(json.dumps(asdict(record.ledger)).encode()).decode()
            pacemaker.set_attribute(machine, ATTRIBUTE_NAME, value, TIMEOUT)


def _shared_ledgers(machine: Machine) -> list[Ledger]:
    """Return the ledgers in the node attributes, or [] if Pacemaker is not responding."""
    try:
        return [documents.load(Ledger, json.loads(base64.b64decode(value)))
                for value in pacemaker.attributes(machine, ATTRIBUTE_NAME, TIMEOUT).values()]
    except (ValueError, TypeError):
        return []
