# SPDX-License-Identifier: GPL-2.0-or-later
"""Enable and disable Pacemaker's recurring monitors.

pacemaker-execd cannot run one monitor on request at the cost of a recurring one: crm_resource
--force-check uses a separate process and connection. So the resources are configured with a monitor
every second, and put into maintenance, where Pacemaker monitors nothing. Ending the maintenance of
a resource enables its monitors.

The resources are also unmanaged. Pacemaker monitors what the benchmark has started, but never
starts or stops it.
"""

from __future__ import annotations

import time
from contextlib import contextmanager
from typing import Iterator
from xml.etree import ElementTree

from twonode.lab import Lab

from monitorcost.contestants import KOPANO_CLUSTERED, MANUAL_NODE, SERVICES, SYSTEMD, Clustered
from monitorcost.node import NODE

INTERVAL = 1.0
"""Seconds between two monitors of a resource."""

OFFSET = 0.4
"""The fraction of an interval between the first monitors and the body of the context.

It keeps monitors away from the start and the end of the measurement. Pacemaker counts the interval
from the end of a monitor, so each one comes a little later.
"""

SWITCH_LIMIT = 60.0

_META = "meta is-managed=false maintenance=true"
_MONITOR = f"op monitor interval={INTERVAL:.0f}s timeout=60s on-fail=ignore"

CONFIGURATION = "\n".join([
    "property stonith-enabled=false no-quorum-policy=ignore",
    *[f"primitive systemd-{service} systemd:kopano-{service} {_MONITOR}" for service in SERVICES],
    f"group {SYSTEMD.resource} {' '.join(f'systemd-{service}' for service in SERVICES)} {_META}",
    f"primitive {KOPANO_CLUSTERED.resource} ocf:mailha:kopano params manual_node={MANUAL_NODE} "
    f"{_MONITOR} {_META}",
    *[f"location only-here-{name} {name} resource-discovery=exclusive inf: {NODE}"
      for name in (SYSTEMD.resource, KOPANO_CLUSTERED.resource)],
]) + "\n"

# $1: the expected number of recurring monitors. Pacemaker records a monitor as pending when it
# starts, with status 0 after its first run, and deletes the record when it is cancelled. The last
# line of the output has the records.
WAIT = r"""
look() {
    cibadmin --query --local 2>/dev/null \
        --xpath "//lrm_rsc_op[@interval='%d' and @op-status='0']" || :
}
until [ "$(look | grep -c '<lrm_rsc_op ')" -eq "$1" ]; do
    sleep 0.1
done
look
""" % (INTERVAL * 1000)


def configure(lab: Lab) -> None:
    """Add the resources to the cluster, and wait until it has probed them."""
    lab.execute(NODE, ["crm", "--force", "configure", "load", "update", "-"], timeout=SWITCH_LIMIT,
                input=CONFIGURATION)
    lab.execute(NODE, ["crm_resource", "--wait", f"--timeout={SWITCH_LIMIT:.0f}"],
                timeout=2 * SWITCH_LIMIT)


@contextmanager
def monitored(lab: Lab, contestant: Clustered) -> Iterator[float]:
    """Let Pacemaker repeat the monitors of a resource during this context.

    Yields the milliseconds of the slowest first monitor, as Pacemaker measured it. They all run at
    the same time.
    """
    if not contestant.resource:
        yield 0.0
        return
    try:
        _maintain(lab, contestant, "false")
        records = _wait(lab, contestant.monitors)
        time.sleep(INTERVAL * OFFSET)
        yield max(float(record.get("exec-time", 0)) for record in records.iter("lrm_rsc_op"))
    finally:
        _maintain(lab, contestant, "true")
        _wait(lab, 0)


def _maintain(lab: Lab, contestant: Clustered, value: str) -> None:
    lab.execute(NODE, ["crm_resource", "--resource", contestant.resource, "--meta",
                       "--set-parameter", "maintenance", "--parameter-value", value],
                timeout=SWITCH_LIMIT)


def _wait(lab: Lab, monitors: int) -> ElementTree.Element:
    """Wait until Pacemaker repeats that many monitors; return its records of them."""
    output = lab.execute(NODE, ["sh", "-c", WAIT, "sh", str(monitors)], timeout=SWITCH_LIMIT).stdout
    return ElementTree.fromstring(output or "<none/>")
