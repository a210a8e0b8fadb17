# SPDX-License-Identifier: GPL-2.0-or-later
"""How a monitor handles services that restart individually, without the whole group.

systemd restarts a service that no other service needs (mailha.services.guards), and an
administrator may restart a service after renewing a certificate. The monitor waits for such a
restart instead of failing, so that the sessions of all other services continue. The monitor also
kills a hung service to make systemd restart it, because systemd does not notice a hang.
"""

from __future__ import annotations

from typing import Iterable

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import banners, health, silence
from mailha.services.banners import BadBanners
from mailha.services.grace_period import FaultTimer
from mailha.services.health import DOWN, STARTING, STOPPING, Health
from mailha.services.service import SYSTEMD, Group, Service

# The fraction of the action's remaining time that one query to systemd may take.
SYSTEMD_SHARE = 0.4

# Guarantee: a single service that restarts within this many seconds is not a failure.
RESTART_TIMEOUT = 15.0
PAUSE = 0.5

# Holds a file for each hung service that was killed, recording when (by the monotonic clock).
KILLED_DIRECTORY = "/run/mailha/killed-alone"
# Guarantee: a hung service is killed individually at most once in this many seconds. If it hangs
# again within that time, the whole group is restarted, because another service may be the cause.
KILL_INTERVAL = 600.0


def wait_for_restarts(call: Call, machine: Machine, group: Group,
                      states: list[Health]) -> list[Health]:
    """Wait for starting and stopping services, and return the new states.

    A hung service is killed, provided that systemd will restart it individually.
    """
    states = _wait(call, machine, group, states)
    hung = [state for state in states if state.processes and not state.is_ready
            and state.unit is not None and state.unit.active == "active"]
    if _kill(call, machine, group, [(state.service, state.reason) for state in hung]):
        states = _wait(call, machine, group, health.read_states(
            machine, group, timeout=call.time_left() * SYSTEMD_SHARE, main_process_only=True))
    return states


def _wait(call: Call, machine: Machine, group: Group, states: list[Health]) -> list[Health]:
    """Wait until no required service is starting or stopping, and return the new states.

    Returns at once if a required service is down, and after RESTART_TIMEOUT at the latest.
    """
    end = machine.clock.monotonic() + min(RESTART_TIMEOUT, call.time_left() / 3)
    while machine.clock.monotonic() < end:
        # An optional service counts only while its unit has no process, which is the one second
        # before systemd starts it again (RestartSec).
        phases = {state.phase for state in states if group.required(state.service) or state.empty}
        if DOWN in phases or phases.isdisjoint((STARTING, STOPPING)):
            break
        machine.clock.sleep(PAUSE)
        states = health.read_states(machine, group, timeout=call.time_left() * SYSTEMD_SHARE,
                                    main_process_only=True)
    return states


def is_restarting(state: Health) -> bool:
    """Return True if systemd is restarting the service.

    There is no time limit here: restarting a JVM can take a minute, and systemd itself aborts a
    start that takes too long (TimeoutStartSec).
    """
    if state.unit is None:
        return False
    return state.unit.active == "activating" and (bool(state.processes) or state.empty) \
        or state.unit.active == "deactivating" and state.unit.restart != "no"


def restart_optional(call: Call, machine: Machine, group: Group, states: Iterable[Health]) -> None:
    """Start the optional services that systemd has given up restarting.

    systemd refuses such a start for ten minutes (StartLimitIntervalSec), so there is no restart
    loop. A service that the administrator has stopped is left alone.
    """
    for state in states:
        if not group.required(state.service) and state.unit is not None \
                and state.unit.active == "failed":
            try:
                machine.systemd.start(state.unit.name, timeout=call.time_left() / 4)
            except errors.MailhaError as error:
                call.log.info(f"cannot restart {state.service.name} yet: {error.reason}")


def kill_and_retry(call: Call, machine: Machine, group: Group, failures: BadBanners,
                   skipped_protocols: tuple[str, ...] = ()) -> BadBanners:
    """Kill the services whose banner check timed out. Return those that still fail afterwards.

    Nothing is killed if one of them sends a wrong reply, refuses connections, or is needed by other
    services, because the cause may then be elsewhere.

    Raises errors.Degraded while a killed service is restarting.
    """
    if any(error.cause != "timeout" for _, error in failures) \
            or not _kill(call, machine, group,
                         [(service, error.reason) for service, error in failures]):
        return failures
    failures = banners.retry(call, machine, failures, skipped_protocols)
    if failures and all(error.is_down for _, error in failures):
        raise errors.Degraded(f"{', '.join(service.name for service, _ in failures)} did not "
                              "respond, was killed, and is restarting")
    return failures


def _kill(call: Call, machine: Machine, group: Group, hung: list[tuple[Service, str]]
          ) -> bool:
    """Kill hung services, each at most once in KILL_INTERVAL. Return True if they were killed.

    Nothing is killed unless systemd would restart every one of them individually.

    hung: the services, each with a description of its problem.
    """
    if not hung or group.manager != SYSTEMD:
        return False
    timeout = call.time_left() / 4
    try:
        units = machine.systemd.units([service.unit for service, _ in hung], timeout=timeout)
    except errors.MailhaError:
        return False
    if any(unit.restart == "no" for unit in units.values()):
        return False
    # seconds() starts a timer and returns 0, unless the service was killed within KILL_INTERVAL.
    if any([FaultTimer(call, machine, KILLED_DIRECTORY, f"{call.resource}-{service.name}",
                       KILL_INTERVAL).seconds() for service, _ in hung]):
        return False
    for service, reason in hung:
        call.log.warning(f"{service.name} is hung; killing it, so that systemd restarts only this "
                         f"service: {reason}")
        machine.systemd.kill(service.unit, timeout=timeout)
        silence.timer(call, machine, service.name).reset()
    return True
