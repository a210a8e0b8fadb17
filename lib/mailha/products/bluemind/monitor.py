# SPDX-License-Identifier: GPL-2.0-or-later
"""The monitor for ocf:mailha:bluemind: checks bm-core's state and banners, records the version.

An administrator's wizard can put bm-core into a state such as UPGRADE or MAINTENANCE. That is not a
failure, because a restart would stop the wizard, and only the wizard ends the state. IMAP, LMTP and
the web server refuse connections in such a state, so their banners are not checked.
"""

from __future__ import annotations

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.cgroups import default_path
from mailha.node.machine import Machine
from mailha.products.bluemind import configuration, group, state
from mailha.products.bluemind.profile import CORE, SOFTWARE
from mailha.services import causes, release, restarts, silence
from mailha.services.banners import BadBanner, BadBanners
from mailha.services.causes import CauseFinder
from mailha.services.health import Health
from mailha.services.responses import Responses
from mailha.services.service import Group, Service

REFUSED_UNLESS_RUNNING = ("imap", "pop3", "lmtp", "sieve", "ping", "http")
"""Protocols that BlueMind may refuse or ignore in every state except RUNNING."""
# With this many processes, a Cyrus that sends no banner is assumed to have reached maxchild.
BUSY_PROCESS_COUNT = 10
# The timeout for querying the state of bm-core: in seconds, and as a fraction of the remaining
# time. A JVM may not respond for a few seconds during garbage collection.
STATE_TIMEOUT, STATE_SHARE = 20.0, 0.4
# Guarantee: bm-core may be in the STARTING state for this many seconds after it was started.
MAX_STARTING_TIME = 600.0
# The timeout for accessing the version record: in seconds, and as a fraction of the remaining time.
RECORD_TIMEOUT, RECORD_SHARE = 10.0, 0.15


def check_state(call: Call, machine: Machine, states: list[Health]) -> errors.Degraded | None:
    """Return an error if bm-core's state is degraded, or None if it is RUNNING or not in the group.

    Raises errors.Failed for any other state in which bm-core does not work.
    """
    core = next((status for status in states if status.service.name == CORE and status.is_ready),
                None)
    if core is None:
        return None
    core_state = _require_state(call, machine, core.service)
    if core_state == state.RUNNING:
        return None
    if not core_state:
        # The request is undocumented, so a later release may require a password. In that case only
        # the banners are checked.
        call.log.warning("bm-core responds but does not report its state; continuing without it")
        return None
    if core_state in state.ADMINISTRATIVE:
        return administrative_state_error(core_state)
    if core_state == state.STARTING:
        age = max((machine.processes.age(process) for process in core.processes), default=0.0)
        if age < MAX_STARTING_TIME:
            return errors.Degraded(f"bm-core has been starting for {age:.0f} s (state STARTING)")
    raise errors.Failed(f"bm-core is in the state {core_state}, in which it serves no clients",
                        remedy="see /var/log/bm/core.log")


def _require_state(call: Call, machine: Machine, core: Service) -> str:
    """Return the state of bm-core. Raises errors.Degraded or errors.Failed if it reports none."""
    timer = silence.timer(call, machine, "state")
    for pause in (0.0, 1.0):
        machine.clock.sleep(min(pause, call.time_left() / 2))
        try:
            core_state = state.query(machine, min(STATE_TIMEOUT, call.time_left() * STATE_SHARE))
        except state.CoreUnresponsive as error:
            failure = error
        else:
            timer.reset()
            return core_state
    if ban := causes.find_ban(machine, core.name, core.listens[0]):
        timer.reset()
        raise ban
    if failure.is_down:
        raise failure
    raise silence.judge(call, machine, failure.reason, timer.seconds(), default_path(core.unit))


def administrative_state_error(core_state: str) -> errors.Degraded:
    """Return the error for an administrative state."""
    if core_state == state.UPGRADE:
        return errors.Degraded(
            "bm-core is in the state UPGRADE until its database has the same version: mail is "
            "delayed",
            remedy="after an update, finish BlueMind's setup wizard; otherwise check that "
                   "PostgreSQL has the right data; the cluster does not intervene")
    return errors.Degraded(
        f"an administrator has set bm-core to the state {core_state}: mail is delayed",
        remedy="finish the operation in BlueMind's administration; the cluster does not intervene")


def deep_check(call: Call, machine: Machine, group: Group, states: list[Health],
               find_cause: CauseFinder) -> None:
    """Check that every running service responds correctly, and record the running version.

    Raises errors.Degraded if only optional services do not respond or the index is incomplete, or
    errors.Failed for any other fault.
    """
    report_heap_dumps(call, machine, states)
    core_state = _current_state(machine, call)
    skipped_protocols = REFUSED_UNLESS_RUNNING if core_state not in ("", state.RUNNING) else ()
    services = [status.service for status in states if status.is_ready]
    behind_proxy = configuration.protocols_behind_proxy(machine, call.parameters["config_dir"])
    responses = Responses(call, machine, group, find_cause, skipped_protocols + behind_proxy)
    responses.read(services)
    responses.investigate()
    failures = responses.failures
    # Record the version before raising any error. After a failed update the other node takes over,
    # and its software may be older.
    record_version(call, machine, states)
    if failures and not skipped_protocols and _current_state(machine, call) not in ("",
                                                                                    state.RUNNING):
        # The administrator has changed the state since the first request.
        return
    _raise_if_recovering(failures)
    responses.conclude()
    for service in services:
        _wait_for_login_socket(call, machine, service)
    problem = state.find_index_problem(machine, services, max(1.0, call.time_left() / 4))
    if problem:
        raise errors.Degraded(problem)


def _wait_for_login_socket(call: Call, machine: Machine, service: Service) -> None:
    """Raise errors.Failed if bm-ysnp has no login socket, after waiting for a restart."""
    end = machine.clock.monotonic() + min(restarts.RESTART_TIMEOUT, call.time_left() / 3)
    while True:
        try:
            return state.require_saslauthd(machine, service)
        except errors.Failed:
            if machine.clock.monotonic() >= end:
                raise
        machine.clock.sleep(restarts.PAUSE)


def _raise_if_recovering(failures: BadBanners) -> None:
    """Raise errors.Degraded if PostgreSQL is recovering its data."""
    reasons = [error.reason for service, error in failures]
    if any(error.cause == "starting" for _, error in failures):
        # Services that need the database do not respond during its recovery, and a restart would
        # make the recovery start over.
        raise errors.Degraded(f"{'; '.join(reasons)}; this ends by itself when PostgreSQL has "
                              "recovered")


def find_full_cyrus(machine: Machine, service: Service, error: BadBanner) -> errors.Degraded | None:
    """Return a finding if the service is Cyrus, and seems to keep new clients waiting."""
    if service.name != "cyrus" or error.cause != "timeout":
        return None
    count = len(machine.cgroups.processes(default_path(service.unit)))
    if count < BUSY_PROCESS_COUNT:
        return None
    return causes.Obstacle(f"all {count} processes of cyrus may be in use (maxchild): "
                           f"{error.reason}", remedy="check which clients use them; raise maxchild")


def _current_state(machine: Machine, call: Call) -> str:
    """Return the local bm-core's state, even if another resource runs it; "" if it is silent."""
    try:
        return state.query(machine, max(0.5, min(5.0, call.time_left() / 8)))
    except state.CoreUnresponsive:
        return ""


def report_heap_dumps(call: Call, machine: Machine, states: list[Health]) -> None:
    """Log each new heap dump of a running service."""
    for line in state.new_heap_dumps(machine, call.resource, states,
                                     max(1.0, call.time_left() / 8)):
        call.log.warning(line)


def record_version(call: Call, machine: Machine, states: list[Health]) -> None:
    """Update the version recorded on the data disk if bm-core is running a different one.

    Packages are updated on the active node while BlueMind is running. BlueMind's wizard then
    restarts BlueMind, so the agent's start action does not get to record the new version. With the
    old record, the node with the older software could take over the newer data.

    The installed version is recorded only if bm-core was started after it was installed. Errors are
    only logged, because they are not a reason to restart BlueMind.
    """
    core = next((status for status in states if status.service.name == CORE and status.is_ready),
                None)
    if core is None:
        return
    directory = call.parameters["data_dir"]
    timeout = max(1.0, min(RECORD_TIMEOUT, call.time_left() * RECORD_SHARE))
    try:
        version = group.version(call, machine)
        previous = release.read(machine, directory, timeout)
        if previous is not None and previous.version.text == version.text:
            return
        if previous is not None and version.older(previous.version):
            # The record protects newer data from older software. Only 'mailha accept-version' may
            # set an older version.
            call.log.warning(f"BlueMind {version} on this node is older than {previous.version}, "
                             "which ran on this data, so the next start would fail: update this "
                             "node")
            return
        started_at = machine.clock.wall() - max(map(machine.processes.age, core.processes),
                                                default=0.0)
        unpacked_at = configuration.unpacked_at(machine, timeout)
        if unpacked_at is not None and started_at < unpacked_at:
            call.log.info(f"bm-core {version} is installed, but an older version is running: "
                          "restart it to apply the update")
            return
        release.write(machine, directory, release.Record(
            SOFTWARE, version, call.node or "unknown", machine.clock.wall()), timeout)
        call.log.info(f"BlueMind {version} is now running on this data"
                      + (f", after {previous.version}" if previous is not None else ""))
    except errors.MailhaError as error:
        call.log.warning(str(error))
