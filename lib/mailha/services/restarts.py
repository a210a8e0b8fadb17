# SPDX-License-Identifier: GPL-2.0-or-later
"""What a monitor does about services that come back without a restart of the whole group.

systemd restarts a service that no other one needs (mailha.services.guards), and an administrator
restarts one after he has renewed a certificate. The sessions of all other users go on meanwhile.
So the monitor waits, and kills a service that hangs, which systemd does not notice.
"""

from __future__ import annotations

from typing import Iterable

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import banners, evidence
from mailha.services.banners import BadGreetings
from mailha.services.evidence import DOWN, STARTING, STOPPING, Health
from mailha.services.grace_period import Lasting
from mailha.services.service import SYSTEMD, Group, Service

# The part of the timeout that systemd may take for its answer.
SYSTEMD_SHARE = 0.4

# Promise: a service that is restarted alone within these seconds is no failure.
RESTART_TIMEOUT = 15.0
PAUSE = 0.5

# Holds a file for each service that hung and was killed: since when, by the monotonic clock.
KILLED_DIRECTORY = "/run/mailha/killed-alone"
# Promise: a service that hangs is killed alone once in these seconds. The next time the whole group
# is restarted, because the fault may be another service's.
ONCE_IN = 600.0


def settle(call: Call, machine: Machine, group: Group, seen: list[Health]) -> list[Health]:
    """Return what is found when services that come or go have had a while for it.

    Those that hang are killed where systemd restarts them alone.
    """
    seen = _wait(call, machine, group, seen)
    hung = [state for state in seen if state.processes and not state.serves
            and state.unit is not None and state.unit.active == "active"]
    if _kill(call, machine, group, [(state.service, state.reason) for state in hung]):
        seen = _wait(call, machine, group, evidence.look(
            machine, group, timeout=call.left() * SYSTEMD_SHARE, leaders=True))
    return seen


def _wait(call: Call, machine: Machine, group: Group, seen: list[Health]) -> list[Health]:
    """Return what is found when no required service comes or goes any more, or time is up.

    Where one is down for good nothing is waited for.
    """
    end = machine.clock.monotonic() + min(RESTART_TIMEOUT, call.left() / 3)
    while machine.clock.monotonic() < end:
        # Of optional ones it is waited only for the second until systemd starts them again.
        phases = {state.phase for state in seen if group.required(state.service) or state.empty}
        if DOWN in phases or phases.isdisjoint((STARTING, STOPPING)):
            break
        machine.clock.sleep(PAUSE)
        seen = evidence.look(machine, group, timeout=call.left() * SYSTEMD_SHARE, leaders=True)
    return seen


def is_under_way(state: Health) -> bool:
    """Return whether systemd is about to bring a service back, and gives up by itself if it fails.

    A Java machine needs a minute; a start that takes too long systemd ends (TimeoutStartSec).
    """
    if state.unit is None:
        return False
    return state.unit.active == "activating" and (bool(state.processes) or state.empty) \
        or state.unit.active == "deactivating" and state.unit.restart != "no"


def revive(call: Call, machine: Machine, group: Group, seen: Iterable[Health]) -> None:
    """Start optional services again that systemd has given up.

    It refuses that until ten minutes have passed (StartLimitIntervalSec), so nothing is started
    again and again. One that an administrator has stopped is left alone.
    """
    for state in seen:
        if not group.required(state.service) and state.unit is not None \
                and state.unit.active == "failed":
            try:
                machine.systemd.start(state.unit.name, timeout=call.left() / 4)
            except errors.MailhaError as error:
                call.log.info(f"{state.service.name} is not started again yet: {error.reason}")


def greet_again(call: Call, machine: Machine, group: Group, bad: BadGreetings,
                without: tuple[str, ...] = ()) -> BadGreetings:
    """Return the services that do not greet even after those that hang have been killed.

    Nothing is killed where one of them answers something else, refuses, or is needed by others:
    then the fault is not its own. Raises errors.Degraded while a killed one comes back.
    """
    if any(error.cause != "timeout" for _, error in bad) \
            or not _kill(call, machine, group, [(each, error.reason) for each, error in bad]):
        return bad
    bad = banners.ask_again(call, machine, bad, without)
    if bad and all(error.cause in ("refused", "missing") for _, error in bad):
        raise errors.Degraded(f"{', '.join(each.name for each, _ in bad)} was mute, has been "
                              "killed, and is being started again")
    return bad


def _kill(call: Call, machine: Machine, group: Group, hung: list[tuple[Service, str]]
          ) -> bool:
    """Kill services that hang, each once in a while; return whether that may have cured them.

    hung: with what is wrong. Nothing is killed unless systemd restarts all of them alone.
    """
    if not hung or group.manager != SYSTEMD:
        return False
    timeout = call.left() / 4
    try:
        units = machine.systemd.units([each.unit for each, _ in hung], timeout=timeout)
    except errors.MailhaError:
        return False
    if any(unit.restart == "no" for unit in units.values()):
        return False
    if any([Lasting(call, machine, KILLED_DIRECTORY, f"{call.resource}-{each.name}", ONCE_IN
                    ).seconds() for each, _ in hung]):
        return False
    for service, reason in hung:
        call.log.warning(f"{service.name} hangs and is killed, and systemd restarts it alone: "
                         f"{reason}")
        machine.systemd.kill(service.unit, timeout=timeout)
    return True
