# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent ocf:mailha:address-command. None of its actions waits for the provider."""

from __future__ import annotations

import os
from typing import Iterator

from mailha.agent.declaration import Action, Agent, Call, Parameter
from mailha.agent.values import Address, Boolean, Path, Seconds
from mailha.cluster import renames
from mailha.cluster.manual_calls import join_cluster
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.site.addresses.address_move import (
    DIRECTORY,
    MAX_REPEATS,
    PAUSES,
    AddressMove,
    MoveRequest,
    output_file,
)


def _prepare(call: Call, machine: Machine) -> None:
    """End the command of a renamed or deleted resource, which would keep fetching the address."""
    join_cluster(call, machine)
    if call.is_recurring:
        return
    try:
        names = renames.other_names(call, machine, DIRECTORY)
        started = [name for name in names if not name.endswith((".progress", ".output"))]
        for name in renames.orphans(call, machine, started):
            AddressMove(machine, name).end()
    except errors.Failed as error:
        call.log.warning(f"cannot end the command of a removed resource: {error}")


def start(call: Call, machine: Machine) -> None:
    """Start the unit. Even a missing command is left to it: Pacemaker repeats no failed start."""
    move, values = AddressMove(machine, call.resource), call.parameters
    if move.request() is None:
        node = call.node or os.uname().nodename.partition(".")[0]
        timeout, now = values["move_timeout"], machine.clock.wall()
        move.begin(MoveRequest(values["ip"], values["command"], node, timeout, now))


def stop(call: Call, machine: Machine) -> None:
    """Kill the unit. This never fails, because no data is at risk that would justify fencing."""
    try:
        warning = AddressMove(machine, call.resource).end()
    except errors.Failed as error:
        warning = str(error)
    if warning:
        call.log.warning(warning)


def monitor(call: Call, machine: Machine) -> None:
    """Raise errors.NotRunning, or errors.Degraded if the command has not succeeded in time."""
    move = AddressMove(machine, call.resource)
    request = move.request()
    if request is None:
        raise errors.NotRunning("the resource is not started on this node")
    problem = move.progress().problem
    if call.is_probe or not problem:
        return
    move.resume()
    if machine.clock.wall() - request.since > request.timeout:
        raise errors.Degraded(
            f"the command for {request.ip} {problem}", remedy=f"see {output_file(call.resource)}"
        )


def findings(call: Call, machine: Machine) -> Iterator[errors.MailhaError]:
    """Yield an error if this node lacks the command."""
    command = call.parameters["command"]
    if not os.path.isfile(machine.root + command):
        yield errors.NotInstalled(f"{command} does not exist", remedy="copy it to this node")


MOVE_TIMEOUT = Parameter(
    "move_timeout",
    Seconds(5, 3600),
    default="120s",
    short="time that the provider may need",
    long="""\
A command that runs longer is killed and repeated. If the address has not arrived after this time,
'mailha status' is critical, and a switchover goes back.""",
)

OUTSIDE_TEST = Parameter(
    "outside_test",
    Boolean(),
    default="false",
    short="whether the standby tests the address",
    long=f"""\
If true, mailha-watch.timer on the standby connects to a mail port at the address. If that keeps
failing, the active node repeats the command, at most {MAX_REPEATS} times. 'mailha setup' enables
the test only if it passes in the rehearsal.""",
)

AGENT = Agent(
    "address-command",
    short="Runs a command that routes a floating address to this node",
    long=f"""\
For an address that only the provider can move. An IPaddr2 resource puts the address on the
interface. Colocate this resource with it and order it after it, outside the group, and set
critical=false. 'mailha setup' does that.

start launches mailha-address@RESOURCE.service, and returns at once. That unit runs the command
until it succeeds, with pauses that grow from {PAUSES[0]} to {PAUSES[-1]} seconds.
mailha-watch.timer starts it again once a day, to test the command.

monitor reports "degraded" if the command has not succeeded within move_timeout.

stop kills the unit and the command. Neither stop nor monitor contacts the provider.""",
    parameters=(
        Parameter(
            "ip",
            Address(),
            required=True,
            unique_group="address",
            short="the floating address",
            long="The first argument of the command.",
        ),
        Parameter(
            "command",
            Path(),
            required=True,
            short="the program that moves the address",
            long=f"""\
It runs as root on the node that needs the address, with the address and the node's name as
arguments. It must exit with 0 if the provider routes the address there, also if it did so before.
Its output goes only to {output_file("RESOURCE")}.""",
        ),
        MOVE_TIMEOUT,
        OUTSIDE_TEST,
    ),
    actions=(
        Action("start", start, timeout=60),
        Action("stop", stop, timeout=40),
        Action("monitor", monitor, timeout=40, interval=20),
    ),
    findings=findings,
    before=_prepare,
)
