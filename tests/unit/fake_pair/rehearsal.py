# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for the agents that setup calls itself, and for its probes of the site.

An agent starts the units that its resource guards. pair.cluster.broken makes it fail.
"""

from __future__ import annotations

from types import SimpleNamespace

from fake_pair.registry import failure, notify, on, program, remote, run_unchanged, script

from mailha.services import contents, records
from mailha.site.inventory.messages import SUBJECT
from mailha.tasks.setup.steps import incoming, rehearsal

run_unchanged("units.lacks_guard", "units.write_guards", "units.remove_guards")
run_unchanged("accepted_mail.save", "ports.remove")

TABLE = "/run/rehearsal.nft"
"""Stands for the table in the kernel, which a reboot removes too."""


@on("new")
def leave_out_no_unit(machine):
    machine.left_out = set()  # the units that no agent starts


@program("nft")
def change_table(machine, command):
    if command.arguments == [f"list table {incoming.TABLE}"]:
        return machine.files.exists(TABLE)
    if incoming.TABLE not in command.stdin:
        return NotImplemented
    if "chain" not in command.stdin:
        machine.files.remove(TABLE)
    elif "--check" not in command.arguments:
        machine.write(TABLE, command.stdin)
    return 0


@program("python3", "-c", rehearsal.CONNECT)
def connect_while_locked_out(machine, command):
    return failure(1, "TimeoutError: timed out")


@program("tee")
def write_drop_ins(machine, command):
    if not command.arguments[0].startswith(rehearsal.RUNTIME_UNITS):
        return NotImplemented
    for path in command.arguments:
        machine.path(path).write_text(command.stdin)
    return command.stdin


@script(rehearsal.RUN_AGENT)
def run_agent(machine, command):
    *_, path, action = command.arguments
    agent = ":".join(["ocf", *path.split("/")[-2:]])
    name = command.value("OCF_RESOURCE_INSTANCE")
    resource = SimpleNamespace(
        identifier=name, value=lambda key: command.value(f"OCF_RESKEY_{key}")
    )
    if action == "start" and (reason := machine.pair.cluster.broken.get((name, machine.name))):
        return failure(1, reason)
    if agent == "ocf:heartbeat:Filesystem":
        _switch_disk(machine, action, resource.value("device"), resource.value("directory"))
    else:
        notify((action, agent), machine, resource)
        _switch_units(machine, action, name)
    return 0


@on("start", contents.SERVICES_AGENT)
def start_services(machine, resource):
    machine.write(records.path_of(resource.identifier), "manager systemd\n")
    _switch_units(machine, "start", resource.identifier)


@on("stop", contents.SERVICES_AGENT)
def stop_services(machine, resource):
    _switch_units(machine, "stop", resource.identifier)


def _switch_disk(machine, action, device, place):
    if action == "start":
        machine.files.make_directory(place)
        machine.execute("mount", device, place)
    else:
        machine.execute("umount", place)


def _switch_units(machine, action, resource):
    guarded = contents.read(machine).guarded if machine.files.exists(contents.FILE) else {}
    names = [name for name, owner in guarded.items() if owner == resource]
    if action == "stop":
        records.remove(machine, resource)
    elif names:
        names = [name for name in names if name not in machine.left_out]
        machine.write(records.path_of(resource), "manager systemd\n")
    machine.execute("systemctl", action, *names)


@remote("continuity.recorded_units")
def recorded_units(machine, resources):
    return []


@remote("unit_failures.not_loaded")
def not_loaded(machine, names):
    return {name: "not-found" for name in names if name not in machine.systemd.installed}


@remote("unit_failures.failed")
@remote("unit_failures.log")
def no_failures(machine, **arguments):
    return []


@remote("observation.listeners")
def listeners(machine):
    known = [*machine.other.inventory.units, *machine.inventory.units]
    return {unit.name: unit.listens for unit in known if machine.is_active(unit.name)}


@remote("observation.reachable")
def reachable(machine, address, ports):
    return ports if machine.pair.reach(address) else []


@remote("observation.banners")
def banners(machine, address, ports, nodes):
    return {f"the banner on port {port}": "220" for port in reachable(machine, address, ports)}


@remote("ports.facts")
def no_firewall(machine, listed):
    return {}


def _inbox(machine):
    """Return the directory of anna's new messages in the copy."""
    mounts = contents.read(machine).mounts
    return f"{mounts.get('/var/vmail') or min(mounts.values())}/anna/new"


@remote("delivery.recipients")
def recipients(machine, **arguments):
    return ["anna@example.com"]


@remote("delivery.send_test")
def send_test(machine, **arguments):
    machine.write(f"{_inbox(machine)}/test-{machine.name}", f"Subject: {SUBJECT}\n")
    return {"code": 250, "result": "arrives", "headers": []}


@remote("messages.count")
def count(machine, server, directories):
    return {"anna": len(machine.files.names(_inbox(machine)))}


@remote("messages.count_tests")
def count_tests(machine, mailbox):
    return len(machine.glob(f"{_inbox(machine)}/test-*"))


@remote("messages.count_queued")
def count_queued(machine, queues):
    queued = []
    for place in machine.linked_disks:
        for pattern in queues:
            queued += machine.glob(f"{place}{pattern}/*")
    return len(queued)
