# SPDX-License-Identifier: GPL-2.0-or-later
"""The state files in /run: the record of an active group, locks, and stop requests.

The record (``/run/mailha/active/RESOURCE``) has two purposes. First, a managed unit can start only
while the record exists, because of a drop-in with ConditionPathExists (mailha.services.guards). The
start action creates the record before starting any service, and the stop action removes it before
stopping any. A power loss also removes it.

Second, the record describes the services that were started, so a recurring monitor does not read
the product's configuration files. Editing, breaking or deleting a configuration file therefore does
not affect running services.

The records also show which services another resource runs on this node. Two resources never share a
service.
"""

from __future__ import annotations

from typing import Any

from mailha.agent.declaration import Call
from mailha.cluster import renames
from mailha.common import errors
from mailha.node.cgroups import default_path
from mailha.node.files import FileLock, pack, resource_path, unpack
from mailha.node.machine import Machine, wait_for_lock
from mailha.services.service import Group, Listening, Service

DIRECTORY = "/run/mailha/active"

LOCK_DIRECTORY = "/run/mailha/lock"
PRODUCT_LOCK_DIRECTORY = "/run/mailha/lock-of-all"
STOP_REQUEST_DIRECTORY = "/run/mailha/stop-wanted"


# The record of an active group

class RecordUnreadable(errors.Failed):
    """The record exists but cannot be read or parsed. Its presence shows the group was active."""


# These tables map each keyword in the record to a Service field. A list is stored as one line per
# value.
_TEXT_FIELDS = {"unit": "unit", "program": "program", "main": "main",
                "configuration": "configuration",
                "default": "default_configuration", "option": "option", "leader": "leader",
                "pidfile": "pid_file", "directory": "data_directory"}
_LIST_FIELDS = {"listen": "listens", "ask": "extra_banners", "pipe": "pipes", "needs": "needs",
                "daemon": "daemon_options", "tool": "tool_options"}
# There can be many program paths, so they are grouped by directory: KEYWORD DIRECTORY NAME NAME...
_PROGRAM_FIELDS = {"helpers": "helpers", "tools": "tools"}


def path_of(resource: str) -> str:
    """Return the path of the record. Raises errors.Failed for an invalid resource name."""
    return resource_path(DIRECTORY, resource)


def read(machine: Machine, resource: str) -> Group | None:
    """Return the group that the start action recorded, or None if the resource is not active.

    The record does not say which services are optional. The caller takes that from the current
    parameters.

    Raises RecordUnreadable, or errors.Failed if it cannot be determined whether a record exists.
    """
    path = path_of(resource)
    try:
        return _parse(unpack(machine.files.read(path)), resource)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise RecordUnreadable(f"cannot read {path}: {error.strerror}",
                               remedy="check the file system of /run") from None
    except ValueError as error:
        problem = str(error)
    except errors.Failed as error:
        problem = error.reason
    raise RecordUnreadable(f"cannot parse the record {path}: {problem}",
                           remedy="the next start writes a new one")


def _parse(lines: list[str], resource: str) -> Group:
    """Return the group that the lines of a record describe. Raises ValueError.

    Unknown keywords are ignored, because a later release may add some.
    """
    manager = ""
    services: list[Service] = []
    mount_points: list[str] = []
    left_out: list[str] = []
    processes: dict[str, tuple[int, int]] = {}
    for line in lines:
        keyword, _, value = line.partition(" ")
        try:
            if keyword == "manager":
                manager = value
            elif keyword == "mount":
                mount_points.append(value)
            elif keyword == "without":
                left_out.append(value)
            elif keyword == "service":
                # The stop timeout is not recorded; the stop action takes it from the services that
                # the parameters name. For other services it stays 0, which means the action's full
                # timeout.
                services.append(Service(value, unit="", stop_timeout=0))
            elif keyword == "process":
                pid, start_time = value.split(" ")
                processes[services[-1].name] = (int(pid), int(start_time))
            else:
                services[-1] = services[-1]._replace(
                    **_parse_field(services[-1], keyword, value))
        except (ValueError, IndexError):
            raise ValueError(f"invalid line '{line[:80]}'") from None
    if not manager or not services:
        raise ValueError("the manager or the services are missing")
    return Group(resource, manager, services, (), mount_points, left_out, processes)


def _parse_field(service: Service, keyword: str, value: str) -> dict[str, Any]:
    """Return the field of a service that one line of the record holds. Raises ValueError."""
    if keyword == "data":
        return {"touches_data": True}
    if keyword in _TEXT_FIELDS:
        return {_TEXT_FIELDS[keyword]: value}
    if keyword in _PROGRAM_FIELDS:
        directory, *names = value.split(" ")
        paths = [f"{directory}/{name}" for name in names]
        return {_PROGRAM_FIELDS[keyword]: (*getattr(service, _PROGRAM_FIELDS[keyword]), *paths)}
    if keyword in _LIST_FIELDS:
        item: str | Listening = value
        if keyword in ("listen", "ask"):
            protocol, host, port = value.split(" ")
            item = Listening(protocol, host, int(port))
        return {_LIST_FIELDS[keyword]: (*getattr(service, _LIST_FIELDS[keyword]), item)}
    return {}


def write(machine: Machine, group: Group) -> None:
    """Create or replace the record. Raises errors.Failed."""
    lines = [f"manager {group.manager}"]
    for service in group.services:
        lines += _format_service(service)
        if service.name in group.processes:
            lines.append("process {} {}".format(*group.processes[service.name]))
    # Skip paths with a newline or with invalid UTF-8, which the record cannot store.
    lines += [f"mount {mount_point}"
              for mount_point in group.mount_points if mount_point.isprintable()]
    lines += [f"without {name}" for name in group.left_out]
    path = path_of(group.resource)
    machine.files.make_directory(DIRECTORY, 0o755)
    machine.files.write_atomic(path, pack(lines))


def _format_service(service: Service) -> list[str]:
    """Return the record lines that describe one service."""
    lines = [f"service {service.name}"]
    lines += [f"{word} {getattr(service, name)}" for word, name in _TEXT_FIELDS.items()
              if getattr(service, name)]
    for word, name in _LIST_FIELDS.items():
        lines += [f"{word} {' '.join(map(str, item)) if isinstance(item, Listening) else item}"
                  for item in getattr(service, name)]
    for word, name in _PROGRAM_FIELDS.items():
        directories: dict[str, list[str]] = {}
        for path in getattr(service, name):
            directory, _, program = path.rpartition("/")
            directories.setdefault(directory, []).append(program)
        lines += [" ".join([word, directory, *names]) for directory, names in directories.items()]
    return [*lines, "data"] if service.touches_data else lines


def is_active(machine: Machine, resource: str) -> bool:
    """Return True if the record exists, whatever it contains. Raises errors.Failed."""
    return machine.files.exists(path_of(resource))


def remove(machine: Machine, resource: str) -> bool:
    """Remove the record. Return False if there was none. Raises errors.Failed."""
    path = path_of(resource)
    # Check first: on a read-only file system, unlink fails even if the file does not exist.
    return machine.files.exists(path) and machine.files.remove(path)


def remove_or_warn(call: Call, machine: Machine) -> None:
    """Remove the record. A failure is only logged, because a failed stop would fence the node."""
    try:
        remove(machine, call.resource)
    except errors.MailhaError as error:
        call.log.warning(f"{error}; until this is fixed, the units can be started by hand")


# Services that another resource runs

def refuse_sharing(machine: Machine, group: Group) -> None:
    """Raise errors.NotAllowedHere if another resource on this node runs one of the services.

    Two resources never share a service, because stopping one would make the other fail.
    """
    others = units_of_others(machine, group)
    for service in group.services:
        if service.unit in others:
            raise errors.NotAllowedHere(
                f"service '{service.name}' is run by the cluster resource "
                f"'{others[service.unit]}', which is active on this node",
                remedy="list each service in one resource only: compare the 'services' parameter "
                       f"of '{others[service.unit]}' and '{group.resource}'")


def without_others(call: Call, machine: Machine, group: Group) -> Group:
    """Return the group without the services that another resource runs on this node.

    If a service is in two resources by mistake, a probe of the idle resource would find it running,
    and the stop that follows would take it away from the other resource.

    A record counts only while the cluster has its resource. Nothing else would stop the services.
    """
    others = units_of_others(machine, group)
    try:
        removed = renames.missing(call, machine, others.values())
    except errors.Failed as error:
        call.log.warning(f"the records of other resources are ignored: {error}")
        return group
    others = {unit: owner for unit, owner in others.items() if owner not in removed}
    taken = [service for service in group.services if service.unit in others]
    if not taken:
        return group
    call.log.warning(f"service '{taken[0].name}' is run by the cluster resource "
                     f"'{others[taken[0].unit]}', and is left alone; list each service in one "
                     "resource only")
    return group._replace(services=[service for service in group.services if service not in taken])


def units_of_others(machine: Machine, group: Group) -> dict[str, str]:
    """Map each of the group's units that another resource runs here to that resource's name.

    Unreadable records and records without a running process are ignored. They may belong to a
    resource that was renamed or deleted while it was unmanaged.
    """
    units = {service.unit for service in group.services}
    return {service.unit: owner for owner, service in services_of_others(machine, group.resource)
            if service.unit in units and _has_process(machine, service)}


def services_of_others(machine: Machine, resource: str) -> list[tuple[str, Service]]:
    """Return each service that other resources have recorded on this node, with its resource.

    The services need not be running. Unreadable records are skipped.
    """
    services: list[tuple[str, Service]] = []
    for owner in machine.files.names(DIRECTORY):
        # A name that begins with a dot is a record that is being written.
        if owner == resource or owner.startswith("."):
            continue
        try:
            record = read(machine, owner)
        except errors.Failed:
            continue
        services += [(owner, service) for service in (record.services if record else ())]
    return services


def is_running(machine: Machine, service: Service) -> bool:
    """Return True if a recorded service has a process running on this node.

    A node without systemd has no cgroups, so its services are identified by their programs.
    """
    try:
        return _has_process(machine, service)
    except errors.Failed:
        return any(service.claims(process)
                   for process in machine.processes.find(service.program))


def _has_process(machine: Machine, service: Service) -> bool:
    """Return True if the service has a running process, inside or outside its unit."""
    return machine.cgroups.populated(default_path(service.unit)) or bool(service.program) and any(
        service.claims(process) for process in machine.processes.find(service.program))


# Locks and stop requests

class Busy(errors.Failed):
    """Another start or stop of the resource is still running."""


def lock(machine: Machine, resource: str, timeout: float) -> FileLock:
    """Acquire and return the lock of a resource. The caller must release it.

    The lock allows one start or stop at a time on this node. Pacemaker never runs two at once, but
    an administrator can run `crm_resource --force-start` during a stop. The kernel releases the
    lock when the process that holds it exits.

    timeout: how many seconds to wait for the lock.

    Raises Busy on timeout, or errors.Failed if the lock file cannot be created.
    """
    return _lock_file(machine, resource_path(LOCK_DIRECTORY, resource), timeout,
                      f"another start or stop of '{resource}'")


def lock_product(machine: Machine, software: str, timeout: float) -> FileLock:
    """Acquire and return the lock that all resources of one product share.

    A start holds this lock while it checks the other resources and writes its own record. The
    caller must release it.

    Raises the same errors as lock().
    """
    return _lock_file(machine, resource_path(PRODUCT_LOCK_DIRECTORY, software), timeout,
                      f"another start of {software}")


def is_locked(machine: Machine, resource: str) -> bool:
    """Return True if a start or stop of the resource is in progress. Raises errors.Failed."""
    path = resource_path(LOCK_DIRECTORY, resource)
    if not machine.files.exists(path):
        return False
    lock = machine.files.lock(path)
    if lock is None:
        return True
    lock.release()
    return False


def _lock_file(machine: Machine, path: str, timeout: float, holder: str) -> FileLock:
    """Acquire and return the lock on a file.

    holder: a description of the lock's holder, for the error message.
    """
    machine.files.make_directory(path.rpartition("/")[0], 0o755)
    return wait_for_lock(machine, path, timeout, lambda: Busy(
        f"{holder} has been running on this node for {timeout:.0f} s",
        remedy=f"wait until it has finished; 'lslocks' shows the process that holds {path}"))


def request_stop(machine: Machine, resource: str) -> None:
    """Ask a running start of the resource to abort, because a stop is waiting.

    If the request cannot be written, the stop has to wait for the start to finish. Never raises
    errors.MailhaError.
    """
    try:
        machine.files.make_directory(STOP_REQUEST_DIRECTORY, 0o755)
        machine.files.write_atomic(resource_path(STOP_REQUEST_DIRECTORY, resource), b"")
    except errors.MailhaError:
        pass


def clear_stop_request(machine: Machine, resource: str) -> None:
    """Remove the stop request. Never raises errors.MailhaError."""
    try:
        machine.files.remove(resource_path(STOP_REQUEST_DIRECTORY, resource))
    except errors.MailhaError:
        pass


def abort_if_stop_requested(machine: Machine, resource: str) -> None:
    """Raise errors.Failed if a stop of the resource was requested during this start.

    A manual start may wait minutes for its database. Without this check it could continue after the
    stop has succeeded and the other node has taken over.
    """
    if machine.files.exists(resource_path(STOP_REQUEST_DIRECTORY, resource)):
        raise errors.Failed(f"the start of '{resource}' was aborted because a stop was requested")
