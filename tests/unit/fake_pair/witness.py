# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for the witness, the machine carol, and for its clients on the nodes."""

from __future__ import annotations

import base64

from fake_pair.registry import on, program, remote

from mailha.steps import corosync, witness
from mailha.tasks.setup.steps import vote
from mailha.tasks.witness import plan

ADDRESS = "203.0.113.13"

AUTHORITY = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"

CERTIFICATE = b"\x30\x82\x01\x00" + bytes(range(256))

IMPORTED = f"{witness.DATABASE}/cert9.db"

WANTED = f"/etc/systemd/system/corosync.service.wants/{witness.UNIT}.service"


def add_witness(pair):
    """Add carol, as `mailha witness` leaves it."""
    carol = pair.add_machine("carol", ADDRESS)
    carol.add_unit(f"{plan.UNIT}.service", enabled=True, active=True)
    return carol


def has_vote(machine):
    """Return True if the witness votes for a node."""
    carol = machine.pair.reach(ADDRESS)
    if carol is None or not carol.is_active(f"{plan.UNIT}.service"):
        return False
    if not machine.is_active(f"{witness.UNIT}.service"):
        return False
    return ADDRESS in machine.read(corosync.FILE) and machine.files.read(IMPORTED) == CERTIFICATE


@program("corosync-qnetd-certutil", "-i")
def create_authority(machine, command):
    machine.write(f"{plan.DATABASE}/qnetd-cacert.crt", AUTHORITY)


@program("corosync-qnetd-tool", "-l")
def connected_clusters(machine, command):
    return 'Cluster "mail":\n' if has_vote(machine.pair.alice) else ""


@program("ssh", "-T", "-l", "root")
def request(machine, command):
    host, verb = command.arguments[-2:]
    if host != ADDRESS:
        return NotImplemented
    return {witness.AUTHORITY: AUTHORITY, witness.SIGN: base64.encodebytes(CERTIFICATE)}[verb]


@remote("vote.port_error")
def port_error(machine, host):
    return "" if machine.pair.reach(host) else "No route to host"


@program(vote.CERTUTIL)
def certutil(machine, command):
    if command.has("-r"):
        machine.write(f"{witness.DATABASE}/qdevice-net-node.crq", command.value("-n"))
    else:
        machine.write(IMPORTED, machine.read(command.value("-c")))


@program("base64")
def encode(machine, command):
    return base64.encodebytes(machine.files.read(command.arguments[0]))


@program("systemctl", "add-wants", "--quiet", "corosync.service", witness.UNIT)
def add_wants(machine, command):
    machine.write(WANTED, "")


@program("systemctl", "disable", "--quiet", witness.UNIT)
def remove_wants(machine, command):
    machine.files.remove(WANTED)
    return NotImplemented


@on("start", "corosync.service")
def start_client(machine):
    if machine.files.exists(WANTED):
        machine.systemd.start(f"{witness.UNIT}.service")


@program("corosync-cmapctl", "quorum.device.heuristics")
def heuristics(machine, command):
    return machine.read(corosync.FILE)


@program("corosync-quorumtool", "-s")
def votes(machine, command):
    if not machine.is_active("corosync.service"):
        return 1
    rows = []
    for number, node in enumerate((machine.pair.alice, machine.pair.bob), 1):
        if node.is_active("corosync.service"):
            rows.append(f"{number} 1 {'A,V,NMW' if has_vote(node) else 'NR'} {node.name}\n")
    if has_vote(machine):
        rows.append("0 1 Qdevice\n")
    needed = 2 if ADDRESS in machine.read(corosync.FILE) else 1
    return f"Total votes: {len(rows)}\nQuorum: {needed}\n" + "".join(rows)
