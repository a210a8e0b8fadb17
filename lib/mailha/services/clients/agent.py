# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent ocf:mailha:clients. Mail flows without its work, so a failure there only warns."""

from __future__ import annotations

import contextlib
import os
from typing import Any, Callable, Iterator, Mapping

from mailha.agent.declaration import Action, Agent, Call, Parameter, reload_agent
from mailha.agent.state_file import StateFile
from mailha.agent.values import Address, Choice, Integer, ListOf, Path, Port
from mailha.cluster import renames
from mailha.cluster.manual_calls import join_cluster
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.services import contents
from mailha.services.clients import HOLD, LIST_NAME, WAKE, connections, hold, waking

DIRECTORY = "/run/mailha/clients"

USUAL_PORTS = (25, 80, 110, 143, 236, 237, 443, 465, 587, 993, 995, 4190)

SSH_PORT = 22
"""The administrator's own connections are neither held nor listed."""

DISK_TIMEOUT = 5.0
"""Seconds to wait for the mail disk. A failover cannot begin until the monitor has ended."""


def start(call: Call, machine: Machine) -> None:
    """Begin the hold; or end it, and wake the listed clients in the background."""
    state = StateFile(machine, DIRECTORY, call.resource)
    if state.is_set():
        return
    this_start = os.urandom(8).hex().encode()
    state.write(this_start)

    def is_wanted() -> bool:
        return state.is_set() and state.read() == this_start

    if call.parameters["part"] == HOLD:
        with _only_warning(call, "new connections are not held"):
            _hold_during_start(call, machine, is_wanted)
        return
    with _only_warning(call, "waiting clients are not woken"):
        _begin_waking(call, machine, is_wanted)
    with _only_warning(call, "a hold lasts until its timeout"):
        hold.release(machine)


def _hold_during_start(call: Call, machine: Machine, is_wanted: Callable[[], bool]) -> None:
    addresses, ports = _addresses(call, machine), _held_ports(call)
    if hold.during_start(machine, addresses, ports):
        machine.children.detach(
            lambda: hold.renew_until_arrival(machine, addresses, ports, is_wanted),
            timeout=hold.ADDRESS_TIMEOUT,
        )


def _begin_waking(call: Call, machine: Machine, is_wanted: Callable[[], bool]) -> None:
    addresses, ports = _addresses(call, machine), _served_ports(call, machine)
    rate = call.parameters["rate"]
    lost = []
    for connection in connections.read(machine, _list_path(call), DISK_TIMEOUT):
        if connection.address in addresses and connection.port in ports:
            lost.append(connection)
    if lost:
        call.log.info(f"connections to wake: {len(lost)}")
        limit = waking.time_limit(len(lost), rate)
        machine.children.detach(lambda: waking.wake(machine, lost, rate, is_wanted), timeout=limit)


def stop(call: Call, machine: Machine) -> None:
    """Begin the hold, or end the waking. This never fails, and never touches the mail disk."""
    state = StateFile(machine, DIRECTORY, call.resource)
    with _only_warning(call, "new connections are not held"):
        if call.parameters["part"] == HOLD and state.is_set():
            _hold_during_stop(call, machine)
    if warning := state.clear():
        call.log.warning(warning)


def _hold_during_stop(call: Call, machine: Machine) -> None:
    if hold.during_stop(machine, _addresses(call, machine), _held_ports(call)):
        machine.children.detach(
            lambda: hold.release_after_stops(machine, call.node), timeout=2 * hold.LIMIT
        )


def monitor(call: Call, machine: Machine) -> None:
    """Update the list. Raises errors.NotRunning."""
    if call.is_probe:
        renames.remove_orphans(call, machine, DIRECTORY)
    if not StateFile(machine, DIRECTORY, call.resource).is_set():
        raise errors.NotRunning("the resource is not started on this node")
    values = call.parameters
    if values["part"] == WAKE and values["directory"] and call.is_recurring:
        with _only_warning(call, "the list of clients is not updated"):
            addresses, ports = _addresses(call, machine), _served_ports(call, machine)
            present = connections.established(machine, addresses, ports)
            connections.write(machine, _list_path(call), present, DISK_TIMEOUT)


@contextlib.contextmanager
def _only_warning(call: Call, consequence: str) -> Iterator[None]:
    try:
        yield
    except (errors.MailhaError, OSError) as error:
        call.log.warning(f"{consequence}: {error}")


def _addresses(call: Call, machine: Machine) -> list[str]:
    if call.parameters["addresses"]:
        return list(call.parameters["addresses"])
    if not machine.files.exists(contents.FILE):
        raise errors.NotInstalled(
            "the floating addresses are unknown", remedy="set the parameter addresses"
        )
    return [canonical(address) for address in contents.read(machine).floating]


def _has_chosen_ports(call: Call) -> bool:
    return set(call.parameters["ports"]) != set(USUAL_PORTS)


def _held_ports(call: Call) -> list[str]:
    """Return the ports to hold. A node cannot see the site's listeners before they have started."""
    if _has_chosen_ports(call):
        return [str(port) for port in sorted(set(call.parameters["ports"]))]
    return [f"1-{SSH_PORT - 1}", f"{SSH_PORT + 1}-65535"]


def _served_ports(call: Call, machine: Machine) -> set[int]:
    """Return the ports whose clients are woken. A container's port may have no listener here."""
    ports = set(call.parameters["ports"])
    if not _has_chosen_ports(call):
        ports |= {listener.port for listener in machine.sockets.listeners()} - {SSH_PORT}
    return ports


def _list_path(call: Call) -> str:
    return f"{call.parameters['directory']}/{LIST_NAME}"


def check(values: Mapping[str, Any]) -> Iterator[str]:
    """Yield the conflicts between parameters."""
    if values["part"] == WAKE and not values["directory"]:
        yield "parameter directory: not set, but part=wake needs it"


AGENT = Agent(
    "clients",
    short="Brings mail programs through a failover or a switchover",
    long=f"""\
A mail server needs two of these resources, both outside its group and with critical=false.
'mailha setup' creates them.

With part=hold, a new connection waits while the mail services move, and is not refused. The
resource stops before the mail server and the MTA, and starts before the floating address. A hold
ends after {hold.LIMIT} seconds at the latest; on the new node, they count from the arrival of the
address. Without the nft command, this part does nothing.

With part=wake, monitor lists the clients' connections on the mail disk. The resource starts after
the mail server, and then tells each listed client that its connection is lost. Without that, a
client in IMAP's IDLE notices a failover only when its own timer ends.

A failure to hold, list or wake never fails an action. 'mailha check' reports a missing nft command,
and a firewall on the node that stops the waking.""",
    parameters=(
        Parameter(
            "part",
            Choice(HOLD, WAKE),
            default=HOLD,
            short="what this resource does",
            long="hold makes new connections wait. wake makes waiting clients connect again.",
        ),
        Parameter(
            "directory",
            Path(),
            reloadable=True,
            short="a directory on the mail disk",
            long=f"Required for part=wake, which keeps the file {LIST_NAME} there.",
        ),
        Parameter(
            "addresses",
            ListOf(Address()),
            reloadable=True,
            short="the floating addresses",
            long="Needed unless 'mailha setup' has made the pair, whose addresses are the default.",
        ),
        Parameter(
            "ports",
            ListOf(Port()),
            default=" ".join(map(str, USUAL_PORTS)),
            reloadable=True,
            short="the TCP ports that clients use",
            long=f"""\
With the default, the agent also covers each other port that the site opens, except SSH's port
{SSH_PORT}. With any other list, it covers only the listed ports.""",
        ),
        Parameter(
            "rate",
            Integer(1, 1000),
            default="100",
            reloadable=True,
            short="connections to wake per second",
            long="Each woken client logs in again. Lower the rate if that overloads the server.",
        ),
    ),
    actions=(
        Action("start", start, timeout=40),
        Action("stop", stop, timeout=40),
        Action("monitor", monitor, timeout=40, interval=10),
        Action("reload-agent", reload_agent, timeout=20),
    ),
    check=check,
    before=join_cluster,
)
