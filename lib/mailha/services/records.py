# SPDX-License-Identifier: GPL-2.0-or-later
"""What start and stop leave in /run: locks, orders to stop, and the record of an active group.

The record (``/run/mailha/active/RESOURCE``) is the file on whose existence every guarded unit
depends (ConditionPathExists): start makes it before anything else, stop removes it before anything
else, and a power loss removes it too. It also holds what start has proven, so that a recurring
monitor needs no configuration file of the product: a file that is edited, broken or gone while the
services run says nothing about services that serve.

From the records a resource also knows which services another one runs on this node: two resources
never share one.
"""

from __future__ import annotations

from typing import Any

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.cgroups import usual
from mailha.node.files import FileLock, of_resource, pack, unpack
from mailha.node.machine import Machine
from mailha.services.service import Group, Listening, Service

DIRECTORY = "/run/mailha/active"

LOCK_DIRECTORY = "/run/mailha/lock"
COMMON_DIRECTORY = "/run/mailha/lock-of-all"
WANTED_DIRECTORY = "/run/mailha/stop-wanted"
PAUSE = 0.1


# The record of an active group

class RecordUnreadable(errors.Failed):
    """There is a record and it cannot be understood; the group was active in any case."""


# Which word of the record sets which field of a service: once, or once for each value.
_TEXTS = {"unit": "unit", "program": "program", "main": "main", "configuration": "configuration",
          "default": "default_configuration", "option": "option", "leader": "leader",
          "pidfile": "pid_file"}
_LISTS = {"listen": "listens", "ask": "asked", "pipe": "pipes", "needs": "needs",
          "daemon": "daemon_options", "tool": "tool_options"}
# The same of paths of programs, of which there are many: DIRECTORY NAME NAME...
_PROGRAMS = {"helpers": "helpers", "tools": "tools"}


def path_of(resource: str) -> str:
    """Return the record's path. Raises errors.Failed for a name that no resource has."""
    return of_resource(DIRECTORY, resource)


def read(machine: Machine, resource: str) -> Group | None:
    """Return the group as its start has recorded it; None if it is not active in this boot.

    Which services are optional is not recorded: today's parameters say it.

    Raises RecordUnreadable, and errors.Failed if it cannot be found out whether there is one.
    """
    path = path_of(resource)
    try:
        return _parse(unpack(machine.files.read(path)), resource)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise RecordUnreadable(f"cannot read {path}: {error.strerror}",
                               remedy="see whether /run is whole") from None
    except ValueError as error:
        what = str(error)
    except errors.Failed as error:
        what = error.reason
    raise RecordUnreadable(f"the record {path} cannot be understood: {what}",
                           remedy="the next start writes a new one")


def _parse(lines: list[str], resource: str) -> Group:
    """Return the group that the lines of a record describe. Raises ValueError.

    Unknown words are passed over: a record of a later build of the same format.
    """
    manager = ""
    services: list[Service] = []
    mount_points: list[str] = []
    left_out: list[str] = []
    processes: dict[str, tuple[int, int]] = {}
    for line in lines:
        word, _, value = line.partition(" ")
        try:
            if word == "manager":
                manager = value
            elif word == "mount":
                mount_points.append(value)
            elif word == "without":
                left_out.append(value)
            elif word == "service":
                # How it stops is not recorded; what no parameter names any more gets all the time.
                services.append(Service(value, unit="", stop_timeout=0))
            elif word == "process":
                pid, start_time = value.split(" ")
                processes[services[-1].name] = (int(pid), int(start_time))
            else:
                services[-1] = services[-1]._replace(
                    **_field(services[-1], word, value))
        except (ValueError, IndexError):
            raise ValueError(f"its line '{line[:80]}' means nothing") from None
    if not manager or not services:
        raise ValueError("it names no manager or no service")
    return Group(resource, manager, services, (), mount_points, left_out, processes)


def _field(service: Service, word: str, value: str) -> dict[str, Any]:
    """Return the field of a service that one line of the record holds. Raises ValueError."""
    if word == "data":
        return {"touches_data": True}
    if word in _TEXTS:
        return {_TEXTS[word]: value}
    if word in _PROGRAMS:
        directory, *names = value.split(" ")
        paths = [f"{directory}/{name}" for name in names]
        return {_PROGRAMS[word]: (*getattr(service, _PROGRAMS[word]), *paths)}
    if word in _LISTS:
        more: str | Listening = value
        if word in ("listen", "ask"):
            protocol, host, port = value.split(" ")
            more = Listening(protocol, host, int(port))
        return {_LISTS[word]: (*getattr(service, _LISTS[word]), more)}
    return {}


def write(machine: Machine, group: Group) -> None:
    """Make the record, or replace it. Raises errors.Failed."""
    lines = [f"manager {group.manager}"]
    for service in group.services:
        lines += _lines(service)
        if service.name in group.processes:
            lines.append("process {} {}".format(*group.processes[service.name]))
    # A name with a line end or with bytes that are no UTF-8 has no place in the record.
    lines += [f"mount {place}" for place in group.mount_points if place.isprintable()]
    lines += [f"without {name}" for name in group.left_out]
    path = path_of(group.resource)
    machine.files.make_directory(DIRECTORY, 0o755)
    machine.files.write_atomic(path, pack(lines))


def _lines(service: Service) -> list[str]:
    """Return the lines about one service."""
    lines = [f"service {service.name}"]
    lines += [f"{word} {getattr(service, name)}" for word, name in _TEXTS.items()
              if getattr(service, name)]
    for word, name in _LISTS.items():
        lines += [f"{word} {' '.join(map(str, each)) if isinstance(each, Listening) else each}"
                  for each in getattr(service, name)]
    for word, name in _PROGRAMS.items():
        directories: dict[str, list[str]] = {}
        for path in getattr(service, name):
            directory, _, program = path.rpartition("/")
            directories.setdefault(directory, []).append(program)
        lines += [" ".join([word, directory, *names]) for directory, names in directories.items()]
    return [*lines, "data"] if service.touches_data else lines


def is_active(machine: Machine, resource: str) -> bool:
    """Return whether the record is there, whatever it says. Raises errors.Failed."""
    return machine.files.exists(path_of(resource))


def remove(machine: Machine, resource: str) -> bool:
    """Remove the record; False if there was none. Raises errors.Failed."""
    path = path_of(resource)
    # Looked at first: on a read-only file system the kernel refuses to remove a file before it
    # finds out that there is none.
    return machine.files.exists(path) and machine.files.remove(path)


def remove_or_warn(call: Call, machine: Machine) -> None:
    """Remove the record; one that cannot be removed is only logged: it must not fence this node."""
    try:
        remove(machine, call.resource)
    except errors.MailhaError as error:
        call.log.warning(f"{error}; until that is cured its units could be started by hand")


# Services that another resource runs

def refuse_sharing(machine: Machine, group: Group) -> None:
    """Raise errors.NotAllowedHere if another resource, active on this node, runs a service.

    Two resources never share a service: the stop of the one would be a failure of the other.
    """
    others = of_others(machine, group)
    for service in group.services:
        if service.unit in others:
            raise errors.NotAllowedHere(
                f"service '{service.name}' is run by the cluster resource "
                f"'{others[service.unit]}', which is active on this node",
                remedy="name each service in one resource only: compare 'services' of "
                       f"'{others[service.unit]}' and '{group.resource}'")


def without_others(call: Call, machine: Machine, group: Group) -> Group:
    """Return the group without the services that another resource runs on this node.

    A service that is named in two resources by mistake must not be taken down by a probe and the
    stop that follows it.
    """
    others = of_others(machine, group)
    taken = [service for service in group.services if service.unit in others]
    if not taken:
        return group
    call.log.warning(f"service '{taken[0].name}' is run by the cluster resource "
                     f"'{others[taken[0].unit]}', and is left alone; name each service in one "
                     "resource only")
    return group._replace(services=[each for each in group.services if each not in taken])


def of_others(machine: Machine, group: Group) -> dict[str, str]:
    """Return which units of the group another resource runs on this node: its name by unit.

    A record of which nothing lives counts for nothing, nor does one that cannot be read: it may be
    that of a resource that was renamed or deleted while it was not managed.
    """
    own = {service.unit for service in group.services}
    return {service.unit: other for other, service in services_of_others(machine, group.resource)
            if service.unit in own and _is_alive(machine, service)}


def services_of_others(machine: Machine, resource: str) -> list[tuple[str, Service]]:
    """Return each service that other resources have recorded on this node, with its resource.

    Whether it lives is not looked at. A record that cannot be read is passed over.
    """
    found: list[tuple[str, Service]] = []
    for other in machine.files.names(DIRECTORY):
        # A name with a dot in front is a record that is just being written.
        if other == resource or other.startswith("."):
            continue
        try:
            record = read(machine, other)
        except errors.Failed:
            continue
        found += [(other, service) for service in (record.services if record else ())]
    return found


def lives(machine: Machine, service: Service) -> bool:
    """Return whether a process of a recorded service lives on this node, as far as can be seen.

    A node without systemd has no control groups; its services are known by their programs.
    """
    try:
        return _is_alive(machine, service)
    except errors.Failed:
        return any(service.claims(process)
                   for process in machine.processes.find(service.program))


def _is_alive(machine: Machine, service: Service) -> bool:
    """Return whether a process of the service lives, in its unit or outside."""
    return machine.cgroups.populated(usual(service.unit)) or bool(service.program) and any(
        service.claims(process) for process in machine.processes.find(service.program))


# Locks, and orders to stop

class Busy(errors.Failed):
    """Another start or stop of the resource has not ended."""


def take(machine: Machine, resource: str, timeout: float) -> FileLock:
    """Return the lock of a resource, to be released by the caller.

    It allows one start or stop at a time on this node. Pacemaker never runs two, but
    `crm_resource --force-start` by hand during a stop of the cluster does. The lock ends with the
    process that holds it, however that ends.

    timeout: seconds to wait for the lock. Raises Busy when it is not free by then, and
    errors.Failed if the lock's file cannot be made.
    """
    return _take_file(machine, of_resource(LOCK_DIRECTORY, resource), timeout,
                      f"another start or stop of '{resource}'")


def take_common(machine: Machine, software: str, timeout: float) -> FileLock:
    """Return the lock that all resources of a software share, to be released by the caller.

    A start holds it from its look at the others until the others can see its record. Raises as
    take() does.
    """
    return _take_file(machine, of_resource(COMMON_DIRECTORY, software), timeout,
                      f"another start of {software}")


def is_held(machine: Machine, resource: str) -> bool:
    """Return whether a start or stop of a resource is under way. Raises errors.Failed."""
    path = of_resource(LOCK_DIRECTORY, resource)
    if not machine.files.exists(path):
        return False
    held = machine.files.lock(path)
    if held is None:
        return True
    held.release()
    return False


def _take_file(machine: Machine, path: str, timeout: float, who: str) -> FileLock:
    """Return the lock of a file. who: what may hold it, for the message."""
    machine.files.make_directory(path.rpartition("/")[0], 0o755)
    deadline = machine.clock.monotonic() + timeout
    while True:
        held = machine.files.lock(path)
        if held is not None:
            return held
        if machine.clock.monotonic() >= deadline:
            raise Busy(f"{who} has been running on this node for {timeout:.0f} s",
                       remedy="wait until it has ended: 'lslocks' names the process that holds "
                              f"{path}")
        machine.clock.sleep(PAUSE)


def want_stop(machine: Machine, resource: str) -> None:
    """Order a start of the resource that is under way to give way to a stop.

    Where that cannot be written, the start has to be waited for. Never raises errors.MailhaError.
    """
    try:
        machine.files.make_directory(WANTED_DIRECTORY, 0o755)
        machine.files.write_atomic(of_resource(WANTED_DIRECTORY, resource), b"")
    except errors.MailhaError:
        pass


def forget_stop(machine: Machine, resource: str) -> None:
    """Take back want_stop(). Never raises errors.MailhaError."""
    try:
        machine.files.remove(of_resource(WANTED_DIRECTORY, resource))
    except errors.MailhaError:
        pass


def give_way(machine: Machine, resource: str) -> None:
    """Raise errors.Failed if a stop of the resource has been ordered while a start is under way.

    A start by hand that waits for its database for minutes would else go on after a stop has said
    that nothing runs, and the other node has taken over.
    """
    if machine.files.exists(of_resource(WANTED_DIRECTORY, resource)):
        raise errors.Failed(f"a stop of '{resource}' was ordered while it was being started")
