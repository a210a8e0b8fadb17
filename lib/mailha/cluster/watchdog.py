# SPDX-License-Identifier: GPL-2.0-or-later
"""Fencing by a watchdog (sbd): the settings that setup writes, and checks of a node's settings.

A lost node resets itself. The other node gets no confirmation: it waits for a fixed time, and then
assumes that the reset has happened. Each timeout must therefore be longer than the event that it
waits for. The defaults of sbd, Pacemaker and corosync-qdevice are all unsafe for a pair.

"The witness" is the quorum device: corosync-qnetd on a third machine.
"""

from __future__ import annotations

import math
import os
import re
from typing import NamedTuple

from mailha.cluster import durations, quorum
from mailha.cluster.cib import Cib, name_in_force, property_command, property_values
from mailha.common import errors, text_files
from mailha.node.machine import Machine

TIMEOUT = 10
"""Guarantee: a watchdog that is no longer fed resets its node after this many seconds."""

HEARTBEAT_INTERVAL = 3
"""The interval between heartbeats to the witness, in seconds."""

SYNC_TIMEOUT = 5
"""Seconds to wait for the witness's vote after a membership change (sync_timeout).

This must exceed the 1.2 heartbeat intervals that the witness takes to drop a dead node. HEURISTIC
runs during those intervals, so it needs no extra time.
"""

QUORUM_LOSS_DELAY = 5
"""Time allowed for sbd to notice that its node has lost quorum, in seconds."""

FENCING_TIMEOUT = SYNC_TIMEOUT + TIMEOUT + QUORUM_LOSS_DELAY
"""Guarantee: with a witness, a lost node is considered off after this many seconds."""

MESSAGE_WAIT = 2 * TIMEOUT
"""If sbd uses a disk, a lost node is considered off after this many seconds (msgwait)."""

GUARD_START_TIMEOUT = 120
"""The start timeout of a fencing-guard resource, in seconds.

It is long because the start may have to wait for a fenced node that rejoined Corosync before its
watchdog reset it (see absence.py).
"""

LEVEL = "watchdog"
"""The name of the watchdog in a fencing topology. It is not a resource."""

PROPERTIES = {"stonith-watchdog-timeout": str(FENCING_TIMEOUT), "no-quorum-policy": "suicide",
              "fence-reaction": "panic"}
"""The cluster properties for a pair with a witness.

no-quorum-policy must not be "freeze", because both nodes could then write to the disk when quorum
returns. The timeout has no unit, or crmsh 5.1 would refuse to change any property.
"""

FILES = ("/etc/default/sbd", "/etc/sysconfig/sbd")
"""The sbd configuration file: first the Debian path, then the RHEL and SUSE path."""

HEURISTIC = "/usr/sbin/mailha-vote"
"""The heuristic of corosync-qdevice. It succeeds only where the given directory is mounted.

If the nodes lose contact with each other, the witness therefore votes for the active node.
"""

PROGRAM = "/usr/sbin/sbd"

LINK = "/etc/systemd/system/corosync.service.requires/sbd.service"
"""This link exists if sbd is enabled."""

VOTES_COMMAND = ("/usr/sbin/corosync-quorumtool", "-s")


class SbdSettings(NamedTuple):
    """The sbd settings of one node. The default values are sbd's own.

    disks: empty if a witness is used.
    """

    device: str = "/dev/watchdog"
    timeout: int = 5
    disks: tuple[str, ...] = ()
    delays_start: bool = False

    def to_text(self) -> str:
        """Return the file's text. SBD_DELAY_START is off, because mailha delays Corosync."""
        return "".join(f"{line}\n" for line in (
            "# Made by 'mailha setup'.",
            *[f'SBD_DEVICE="{";".join(self.disks)}"'] * bool(self.disks),
            f"SBD_WATCHDOG_DEV={self.device}", f"SBD_WATCHDOG_TIMEOUT={self.timeout}",
            "SBD_DELAY_START=no", "SBD_PACEMAKER=yes", "SBD_STARTMODE=always",
            "SBD_SYNC_RESOURCE_STARTUP=yes", "SBD_TIMEOUT_ACTION=noflush,reboot"))


def parse(text: str) -> SbdSettings:
    """Return the settings in the text of one of FILES."""
    values = {name: text_files.parse_value(value) for name, value in
              re.findall(r"(?m)^\s*(?:export\s+)?SBD_(\w+)=(.*)$", text)}
    defaults, timeout = SbdSettings(), values.get("WATCHDOG_TIMEOUT", "")
    return SbdSettings(
        values.get("WATCHDOG_DEV") or defaults.device,
        int(timeout) if timeout.isdecimal() else defaults.timeout,
        tuple(filter(None, map(str.strip, values.get("DEVICE", "").split(";")))),
        values.get("DELAY_START", "").lower() not in ("", "no", "n", "false", "off", "0"))


def read(machine: Machine) -> SbdSettings | None:
    """Return the settings of this node; None if none of FILES can be read."""
    for path in FILES:
        try:
            return parse(text_files.decode(machine.files.read(path)))
        except (OSError, errors.MailhaError):
            continue
    return None


def quorum_section(witness: str, directory: str) -> str:
    """Return the 'quorum' section of corosync.conf.

    directory: where the mail disk is mounted.
    """
    return f"""\
quorum {{
    provider: corosync_votequorum
    device {{
        model: net
        votes: 1
        timeout: {HEARTBEAT_INTERVAL * 1000}
        sync_timeout: {SYNC_TIMEOUT * 1000}
        net {{
            host: {witness}
            tls: required
            algorithm: ffsplit
        }}
        heuristics {{
            mode: sync
            exec_mail: {HEURISTIC} {directory}
        }}
    }}
}}
"""


# The rules

def fencing_time(cib: Cib, sbd: SbdSettings) -> float:
    """Return how many seconds Pacemaker waits to consider a lost node off; 0 if no timeout is set.

    A negative timeout means twice the sbd timeout. If several values are possible, the longest is
    returned.
    """
    def seconds(value: str) -> float:
        duration = durations.plain_seconds(value)
        return 2.0 * sbd.timeout if duration is None else duration

    return max(seconds(value or "0") for value in property_values(cib, "stonith-watchdog-timeout"))


def message_wait(machine: Machine, disk: str, timeout: float) -> int:
    """Return the msgwait of an sbd disk. Raises errors.MailhaError if it cannot be read."""
    header = machine.children.run([PROGRAM, "-d", disk, "dump"], timeout=timeout).stdout
    match = re.search(rb"\(msgwait\)\s*:\s*(\d+)", header)
    if not match:
        raise errors.Failed(f"'sbd -d {disk} dump' does not show msgwait")
    return int(match[1])


def query_witness_vote(machine: Machine, timeout: float) -> bool:
    """Return True if the witness votes for this node. Raises errors.Failed if the query fails."""
    # Exit code 2 means "no quorum".
    output = machine.children.run(VOTES_COMMAND, timeout=timeout, accept=(0, 2)).stdout
    return quorum.parse_votes(os.fsdecode(output)).has_witness_vote


def no_vote_finding(corosync: str) -> errors.Degraded:
    """Return the finding for a witness that is not voting.

    corosync: the text of corosync.conf.
    """
    host = quorum.settings(corosync)[0].get("quorum.device.net.host", "")
    # Do not change the words before the colon. check/watchdog.py recognises the reason by them,
    # including when it comes from an older release on the other node.
    return errors.Degraded(
        f"the witness {host} gives no vote: if one node stops now, the other one resets itself",
        remedy="do not stop or reboot a node; check corosync-qnetd on the witness, and run "
               "'corosync-qdevice-tool -s' here")


def wrong_reaction(cib: Cib) -> list[errors.Degraded]:
    """Return a finding unless a node resets at once when it learns that it was fenced."""
    if {(value or "").lower() for value in property_values(cib, "fence-reaction")} == {"panic"}:
        return []
    name = name_in_force(cib, "fence-reaction")
    return [errors.Degraded(
        f"{name} is not panic: a node that was fenced by its watchdog can keep running",
        remedy=f"set it with '{property_command(cib, name, 'panic')}'")]


def wrong_timeouts(cib: Cib, corosync: str, sbd: SbdSettings) -> list[errors.Degraded]:
    """Return a finding for each timeout that is too short relative to another, worst first.

    Call this only if stonith-watchdog-timeout is set.

    corosync: the text of corosync.conf.
    """
    values = quorum.settings(corosync)[0]
    if "quorum.device.model" not in values:
        return []

    def device_setting(name: str, default: int) -> float:
        value = values.get(f"quorum.device.{name}", "")
        return (int(value) if value.isdecimal() else default) / 1000

    heartbeat, sync = device_setting("timeout", 10000), device_setting("sync_timeout", 30000)
    # With any other no-quorum-policy, Pacemaker leaves the reset to sbd, which takes 4 s longer.
    pacemaker_resets_node = all((value or "").lower() in ("suicide", "fence")
                                for value in property_values(cib, "no-quorum-policy"))
    required, configured = sync + sbd.timeout + QUORUM_LOSS_DELAY + (0 if pacemaker_resets_node
                                                                     else 4), fencing_time(cib, sbd)
    findings = []
    if configured < required:
        name = name_in_force(cib, "stonith-watchdog-timeout")
        # With less than twice the timeout of sbd, crmsh 5.1 refuses to change any property.
        seconds = max(math.ceil(required), 2 * sbd.timeout)
        findings.append(errors.Degraded(
            f"{name} is {configured:g} s, but a lost node can run for "
            f"{required:g} s: two nodes can mount the disk",
            remedy=f"set it with '{property_command(cib, name, str(seconds))}'"))
    if sync > sbd.timeout:
        findings.append(errors.Degraded(
            f"sync_timeout of the quorum device is {sync:g} s, more than SBD_WATCHDOG_TIMEOUT "
            f"({sbd.timeout} s): sbd can reset both nodes",
            remedy=f"set timeout: {HEARTBEAT_INTERVAL * 1000} and sync_timeout: "
                   f"{SYNC_TIMEOUT * 1000} in corosync.conf on both nodes"))
    if sync <= 1.2 * heartbeat:
        findings.append(errors.Degraded(
            f"sync_timeout of the quorum device is {sync:g} s, but the witness needs "
            f"{1.2 * heartbeat:g} s to drop a dead node: the survivor resets itself",
            remedy=f"set timeout: {HEARTBEAT_INTERVAL * 1000} and sync_timeout: "
                   f"{SYNC_TIMEOUT * 1000} in corosync.conf on both nodes"))
    return findings
