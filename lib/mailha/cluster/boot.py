# SPDX-License-Identifier: GPL-2.0-or-later
"""Delay Corosync at boot until the cluster has finished fencing this node.

The surviving node reports the fencing only after it has formed a membership without the fenced
node. That takes the token timeout plus the consensus timeout, and a virtual machine can reboot in
less time. Without the delay, the rebooted node would join in time to receive the report of its own
fencing ("We were allegedly just fenced"). Its Pacemaker would then stay down until an administrator
starts it.
"""

from __future__ import annotations

from mailha.cluster import cib, devices, quorum, watchdog
from mailha.common import errors
from mailha.node.machine import Machine

UNIT = "mailha-boot-delay.service"
LINK = f"/etc/systemd/system/corosync.service.wants/{UNIT}"

TOKEN, TOKEN_COEFFICIENT, CONSENSUS_FACTOR = 3000, 650, 1.2
"""The Corosync 3.1 defaults. The first two are in milliseconds."""

FENCING_REPORT_TIME = 10.0
"""Time allowed for the fence agent to exit and for Pacemaker to report the result, in seconds."""

FAILED_LEVEL_TIME = 30.0
"""Time allowed for a fencing level to fail, in seconds.

A BMC that does not respond takes 8 s. But the fencing first waits for a running monitor of that
device, which tries twice.
"""

STORED_CIB = "/var/lib/pacemaker/cib/cib.xml"


def current_or_stored_cib(machine: Machine, timeout: float) -> cib.Cib:
    """Return the configuration or, if Pacemaker does not answer, its last copy on this node.

    Raises cib.CibUnreadable if there is neither.
    """
    try:
        return cib.read(machine, timeout)
    except cib.CibUnreadable as error:
        try:
            return cib.parse(machine.files.read(STORED_CIB, 8 * cib.MAX_SIZE))
        except (OSError, errors.Failed):
            raise error from None


def detection_time(corosync: str) -> float:
    """Return how many seconds Corosync takes to drop a dead node.

    corosync: the text of corosync.conf.
    """
    values, nodes, _ = quorum.settings(corosync)

    def setting(name: str, default: float) -> float:
        value = values.get(f"totem.{name}", "")
        return int(value) if value.isdecimal() else default

    token = setting("token", TOKEN) \
        + max(0, len(nodes) - 2) * setting("token_coefficient", TOKEN_COEFFICIENT)
    return (token + setting("consensus", CONSENSUS_FACTOR * token)) / 1000


def watchdog_time(machine: Machine) -> float:
    """Return how many seconds the other node waits for this node's watchdog; 0 without sbd.

    At boot, the timeout may be unreadable: Pacemaker is not running yet, and the sbd disk may be
    missing. In that case, the value that `mailha setup` configures is assumed.
    """
    sbd = watchdog.read(machine) if machine.files.exists(watchdog.LINK) else None
    if sbd is None:
        return 0.0
    try:
        if sbd.disks:
            return watchdog.message_wait(machine, sbd.disks[0], FENCING_REPORT_TIME)
        return watchdog.fencing_time(cib.parse(machine.files.read(STORED_CIB, cib.MAX_SIZE)), sbd)
    except (OSError, errors.MailhaError):
        return watchdog.MESSAGE_WAIT if sbd.disks else watchdog.FENCING_TIMEOUT


def earlier_levels_time(machine: Machine) -> float:
    """Return how many seconds the other node may spend on the levels before the watchdog.

    Without sbd this is 0, because the node is reset only by the level that succeeds.
    """
    if not machine.files.exists(watchdog.LINK):
        return 0.0
    try:
        stored = cib.parse(machine.files.read(STORED_CIB, cib.MAX_SIZE))
    except (OSError, errors.MailhaError):
        return 0.0
    counts = [len(devices.levels(stored, node)[:-1]) for node in stored.members()]
    return FAILED_LEVEL_TIME * max(counts, default=0)


def remaining_delay(machine: Machine, corosync: str) -> float:
    """Return how many more seconds Corosync must wait. The delay begins when systemd starts."""
    delay = detection_time(corosync) + FENCING_REPORT_TIME
    delay += earlier_levels_time(machine) + watchdog_time(machine)
    init = machine.processes.read(1)
    return max(0.0, delay - (machine.processes.age(init) if init else 0.0))
