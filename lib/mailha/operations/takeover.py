# SPDX-License-Identifier: GPL-2.0-or-later
"""A node that is alone starts the mail: what is refused, and the steps after the fencing."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor

from mailha.cluster import mirrors, pacemaker, quorum, witness
from mailha.cluster.cib import every
from mailha.common import errors
from mailha.node import drbd
from mailha.node.machine import Machine
from mailha.site.node import in_time, local
from mailha.status import gather
from mailha.status.gather import View
from mailha.steps.roles import QUESTION, SetService
from mailha.steps.runner import Say
from mailha.steps.step import Step
from mailha.steps.takeover import GoOnAlone, RaiseEpoch, UseOwnCopy, WaitForMail

ACCEPT = "--accept-data-loss"

ANSWER = 3.0
"""Seconds for a sign of life."""

BOOT = 300.0

PORTS = (22, 25, 143)


def wait_for_boot(machine: Machine, say: Say) -> None:
    """Wait while the cluster starts on this node, as it does in the first minute after a boot."""
    def is_starting() -> bool:
        return not isinstance(gather.look(machine), View) and local(machine).test(
            "systemctl --quiet is-active pacemaker || systemctl list-jobs | grep -q pacemaker")

    if is_starting():
        say("Waiting for the cluster to start on this node. That takes about a minute.")
        in_time(BOOT, lambda: not is_starting())


def require_alone(machine: Machine, view: View, other: str) -> None:
    """Raise errors.Failed while the other node answers anywhere."""
    situation = view.situation
    if other in situation.status.online:
        raise errors.Failed(f"{other} is online, so no takeover is needed",
                            remedy="'mailha switchover' moves the mail, 'mailha status' shows it")
    sign = _sign_of_life(machine, view, other)
    if sign:
        raise errors.Failed(f"{other} may still run: {sign}", remedy=f"start the cluster there "
                            f"(systemctl start corosync pacemaker), or switch {other} off")
    # A fencing by watchdog is only a wait. It proves nothing on a node without a quorum.
    if situation.votes.device_votes and not situation.status.quorate:
        raise errors.Failed(f"{situation.here} reaches neither {other} nor the witness, so it has "
                            "no quorum; nothing was changed",
                            remedy=witness.go_on_alone(situation.corosync, other))


def _sign_of_life(machine: Machine, view: View, other: str) -> str:
    if pacemaker.node_states(machine, QUESTION).get(other.lower()) in (pacemaker.ONLINE,
                                                                       pacemaker.STOPPED):
        return "it is a member of Corosync"
    if _resources(view) and any(mirror.peer for mirror in drbd.status(machine, QUESTION).values()):
        return "DRBD is connected to it"
    _, nodes, _ = quorum.settings(view.situation.corosync)
    candidates = [value for node in nodes
                  if other.lower() in (node.get("name", "").lower(), node.get("ring0_addr"))
                  for key, value in node.items() if key.endswith("_addr")]
    own = machine.sockets.local_addresses()
    addresses = [address for address in dict.fromkeys([*candidates, other, view.service.address])
                 if address and address not in own]
    with ThreadPoolExecutor(len(addresses) * (1 + len(PORTS))) as executor:
        answers = [(address, executor.submit(_answers, machine, address, port))
                   for address in addresses for port in (0, *PORTS)]
    return next((f"{address} answers" for address, answer in answers if answer.result()), "")


def _answers(machine: Machine, address: str, port: int) -> bool:
    """Return whether a TCP port is open; for port 0, whether the address answers a ping."""
    try:
        if port:
            socket.create_connection((address, port), ANSWER).close()
        else:
            machine.children.run(["ping", "-c", "1", "-W", f"{ANSWER:.0f}", "--", address],
                                 timeout=3 * ANSWER)
    except (OSError, errors.Failed):
        return False
    return True


def _resources(view: View) -> list[str]:
    """Return the resources of DRBD."""
    return [resource.value("drbd_resource") for resource in every(view.situation.cib)
            if resource.agent == mirrors.AGENT]


def doubt_about_data(machine: Machine, view: View, other: str) -> str:
    """Return why this node's copy of DRBD may lack mail; "" if it is proven to be the newest.

    A stale copy and the newest one both say Consistent. Raises errors.Failed for a copy that
    cannot be used at all.
    """
    running = drbd.status(machine, QUESTION) if _resources(view) else {}
    doubts = []
    for name in _resources(view):
        # DRBD 8.4 prints "OWN/PEER" for each volume, from the metadata if the resource is down.
        states = set(running[name].own) if name in running else {
            line.partition("/")[0] for line in machine.children.run(
                ["drbdadm", "dstate", name], timeout=QUESTION).stdout.decode().split()}
        unusable = states - {drbd.UP_TO_DATE, "Consistent", "Outdated"}
        if unusable or not states:
            raise errors.Failed(
                f"this node's copy of DRBD's '{name}' is {min(unusable, default='missing')}, so it "
                "is no whole file system", remedy=f"repair {other}, or restore a backup")
        newest = mirrors.newest(view.situation.cib, name)
        if "Outdated" in states or newest not in ("", view.situation.here):
            doubts.append(f"this node's copy of DRBD's '{name}' is older than that of {other}")
        elif not newest and not (name in running and running[name].is_up_to_date):
            doubts.append(f"nothing proves that this node's copy of DRBD's '{name}' is as new as "
                          f"that of {other}")
    return next(iter(doubts), "")


def steps(machine: Machine, view: View) -> list[Step]:
    """Return the steps that start the mail when the other node is off."""
    here = view.situation.here
    return [RaiseEpoch(machine), *(UseOwnCopy(machine, name, here) for name in _resources(view)),
            GoOnAlone(machine), *[SetService(machine, here, in_service=True)]
            * (here in view.situation.status.standby), WaitForMail(machine, view.service)]
