# SPDX-License-Identifier: GPL-2.0-or-later
"""The monitor of ocf:mailha:bluemind: the state of bm-core, the greetings of all services, and the
record of the version that runs.

A state into which an administrator has brought BlueMind is not a failure: a restart would stop the
very wizard that leads out of it. IMAP, LMTP and the web server refuse connections meanwhile, so
their greetings are not checked.
"""

from __future__ import annotations

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.bluemind import configuration, group, state
from mailha.products.bluemind.profile import CORE, SOFTWARE
from mailha.services import banners, release, restarts
from mailha.services.banners import BadGreetings
from mailha.services.evidence import Health
from mailha.services.service import Group, Service

REFUSED_MEANWHILE = ("imap", "pop3", "lmtp", "sieve", "ping", "http")
"""Protocols that BlueMind refuses, or does not answer, in every state but RUNNING."""
# Services that let a connection wait while all their processes are in use, and the number of
# processes from which on that is assumed: a flood of spam must not restart everything.
CROWDED, CROWD = ("postfix", "cyrus"), 10
# Timeout of bm-core's state in seconds, and as a part of the time left. A Java machine does not
# answer for some seconds while it collects garbage.
STATE_TIMEOUT, STATE_SHARE = 20.0, 0.4
# Promise: bm-core may be in the state STARTING for these seconds after its start.
LONGEST_START = 600.0
# Timeout of the record on the data's disk in seconds, and as a part of the time left.
RECORD_TIMEOUT, RECORD_SHARE = 10.0, 0.15


def check_state(call: Call, machine: Machine, seen: list[Health]) -> errors.Degraded | None:
    """Return the error for a degraded state of bm-core, None if it is RUNNING or not in the group.

    Raises errors.Failed for a state in which it does not work and that no administrator has set.
    """
    core = next((each for each in seen if each.service.name == CORE and each.serves), None)
    if core is None:
        return None
    try:
        found = state.ask(machine, min(STATE_TIMEOUT, call.left() * STATE_SHARE))
    except state.Mute:
        # If bm-core has ended since its processes were listed, the second attempt fails.
        if call.left() < 2.0:
            raise
        machine.clock.sleep(1.0)
        found = state.ask(machine, min(STATE_TIMEOUT, call.left() * STATE_SHARE))
    if found == state.RUNNING:
        return None
    if not found:
        # The request is undocumented, so a later release may want a password. Then only the
        # greetings are checked.
        call.log.warning("bm-core answers and does not say its state; going on without it")
        return None
    if found in state.ADMINISTRATIVE:
        return administrative(found)
    if found == state.STARTING:
        age = max((machine.processes.age(each) for each in core.processes), default=0.0)
        if age < LONGEST_START:
            return errors.Degraded(f"bm-core is starting since {age:.0f} s (state STARTING)")
    raise errors.Failed(f"bm-core is in the state {found}, in which it serves nobody",
                        remedy="see /var/log/bm/core.log")


def administrative(found: str) -> errors.Degraded:
    """Return the error for an administrative state."""
    return errors.Degraded(
        f"bm-core is in the state {found}, into which an administrator has brought it: mail waits",
        remedy="end what was begun in BlueMind's administration; the cluster leaves it alone")


def deep_check(call: Call, machine: Machine, group: Group, seen: list[Health]) -> None:
    """Return if every running service answers as it should, and record which version runs.

    Raises errors.Degraded when only optional services do not answer, or the index is not whole,
    and errors.Failed.
    """
    report_heap_dumps(call, machine, seen)
    without = REFUSED_MEANWHILE if _current_state(machine, call) not in ("", state.RUNNING) else ()
    services = [each.service for each in seen if each.serves]
    bad = banners.greet(call, machine, services, without)
    bad = banners.ask_again(call, machine, bad, without)
    # Before anything is raised: after a failed update the other node takes over, and its software
    # may be older.
    record_version(call, machine, seen)
    if bad and not without and _current_state(machine, call) not in ("", state.RUNNING):
        # The administrator has changed the state since the first request.
        return
    _raise_if_busy(bad, {each.service.name: len(each.processes) for each in seen})
    banners.judge(group, restarts.greet_again(call, machine, group, bad, without))
    for service in services:
        _require_logins(call, machine, service)
    health = state.health(machine, services, max(1.0, call.left() / 4))
    if health:
        raise errors.Degraded(health)


def _require_logins(call: Call, machine: Machine, service: Service) -> None:
    """Raise errors.Failed if bm-ysnp has no socket for logins, and no restart of it brings one."""
    end = machine.clock.monotonic() + min(restarts.RESTART_TIMEOUT, call.left() / 3)
    while True:
        try:
            return state.require_saslauthd(machine, service)
        except errors.Failed:
            if machine.clock.monotonic() >= end:
                raise
        machine.clock.sleep(restarts.PAUSE)


def _raise_if_busy(bad: BadGreetings, processes: dict[str, int]) -> None:
    """Raise errors.Degraded if the only fault is one that a restart would make worse.

    processes: how many each service has.
    """
    reasons = [error.reason for service, error in bad]
    if any(error.cause == "starting" for _, error in bad):
        # Services that need the database do not answer meanwhile, and a restart would begin the
        # recovery again.
        raise errors.Degraded(f"{'; '.join(reasons)}; it heals by itself when PostgreSQL has "
                              "recovered")
    if bad and all(service.name in CROWDED and error.cause == "timeout"
                   and processes.get(service.name, 0) >= CROWD for service, error in bad):
        raise errors.Degraded(
            f"{'; '.join(reasons)}: all of its processes may be in use ("
            + ", ".join(f"{processes[service.name]} of {service.name}" for service, _ in bad)
            + ")", remedy="see who keeps them busy; raise default_process_limit or maxchild")


def _current_state(machine: Machine, call: Call) -> str:
    """Return the state of bm-core on this node, also of another resource, "" if it is silent."""
    try:
        return state.ask(machine, max(0.5, min(5.0, call.left() / 8)))
    except state.Mute:
        return ""


def report_heap_dumps(call: Call, machine: Machine, seen: list[Health]) -> None:
    """Log each new heap dump of a running service."""
    for line in state.new_heap_dumps(machine, call.resource, seen, max(1.0, call.left() / 8)):
        call.log.warning(line)


def record_version(call: Call, machine: Machine, seen: list[Health]) -> None:
    """Record the version of bm-core that runs, if the record has another one.

    Packages are updated on the active node while BlueMind runs, and BlueMind's own wizard restarts
    it, not the cluster. With a record of the previous version the node with the older software
    could take over the newer data. The installed version counts only if the running bm-core was
    started from it. Errors are logged as warnings: they are no reason to restart BlueMind.
    """
    core = next((each for each in seen if each.service.name == CORE and each.serves), None)
    if core is None:
        return
    directory = call.parameters["data_dir"]
    timeout = max(1.0, min(RECORD_TIMEOUT, call.left() * RECORD_SHARE))
    try:
        version = group.version(call, machine)
        before = release.read(machine, directory, timeout)
        if before is not None and before.version.text == version.text:
            return
        if before is not None and version.older(before.version):
            # The record keeps older software from newer data; only 'mailha accept-version' sets an
            # older version.
            call.log.warning(f"BlueMind {version} is installed on this node, which is older than "
                             f"{before.version} that ran on this data; it would not be started "
                             "again: update this node")
            return
        begun = machine.clock.wall() - max(map(machine.processes.age, core.processes), default=0.0)
        unpacked = configuration.unpacked_at(machine, timeout)
        if unpacked is not None and begun < unpacked:
            call.log.info(f"bm-core {version} is installed, and the one that runs is older: "
                          "restart it to bring the update into force")
            return
        release.write(machine, directory, release.Record(
            SOFTWARE, version, call.node or "unknown", machine.clock.wall()), timeout)
        call.log.info(f"BlueMind {version} runs on this data now"
                      + (f", after {before.version}" if before is not None else ""))
    except errors.MailhaError as error:
        call.log.warning(str(error))
