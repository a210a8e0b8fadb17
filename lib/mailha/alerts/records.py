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
from mailha.site.records.watch_settings import RUN_DIRECTORY, STATE_DIRECTORY

FILE = f"{RUN_DIRECTORY}/alerts.json"
LEDGER = f"{STATE_DIRECTORY}/ledger.json"
"""A copy of the ledger that survives a reboot. A failure to write it does not stop the alerts."""

ATTRIBUTE_NAME = "mailha-alerts"
TIMEOUT = 5.0


@dataclass
class Silence:
    """How long another node's timer has given no sign of life; see mailha.alerts.notices.

    beat: its last sign; 0 if it has given none.
    since: when this node first saw that sign, on the monotonic clock.
    seconds: the length of the silence at this node's last run.
    """

    beat: int
    since: float
    seconds: float


@dataclass
class AlertRecord:
    """The state of the alerts on this node.

    runs: the timer's recent runs; see mailha.alerts.states.
    outbox: alerts that no delivery path has accepted yet, oldest first.
    error: why their delivery failed.
    time: when the timer last decided about alerts.
    save_error: why FILE could not be written then.
    silences: by node.
    relayed: the digests of the other nodes' waiting alerts that this node has delivered.
    """

    ledger: Ledger = field(default_factory=Ledger)
    runs: list[Run] = field(default_factory=list)
    outbox: list[Alert] = field(default_factory=list)
    error: str = ""
    time: float = 0.0
    save_error: str = ""
    silences: dict[str, Silence] = field(default_factory=dict)
    relayed: list[str] = field(default_factory=list)


def read(machine: Machine) -> AlertRecord:
    """Return this node's record, without querying the other node."""
    return documents.read(machine, FILE, AlertRecord) or AlertRecord()


def update_ledger(machine: Machine, record: AlertRecord) -> None:
    """Give a record the newest ledger found on any node."""
    ledgers = [record.ledger, documents.read(machine, LEDGER, Ledger) or Ledger(),
               *_shared_ledgers(machine)]
    record.ledger = max(ledgers, key=lambda ledger: (ledger.serial, ledger.sent))


def share_ledger(machine: Machine, record: AlertRecord) -> None:
    """Keep the ledger for the next boot, and publish it to the other nodes."""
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
