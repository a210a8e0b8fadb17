# SPDX-License-Identifier: GPL-2.0-or-later
"""Read the event log and the sensors of a node's BMC: power supplies, watchdogs, memory, panics.

`mailha why --bmc` and `mailha status --hardware` use this module, the only one that needs pyghmi.
The event log is never cleared.
"""

from __future__ import annotations

import hashlib
import importlib
import json
from datetime import datetime
from typing import Any, Iterator, Mapping, NamedTuple

from mailha.cluster import device_parameters, fence_agents
from mailha.cluster.cib import Cib
from mailha.cluster.devices import devices
from mailha.common import errors
from mailha.fencing import secrets
from mailha.fencing.deadline import Deadline
from mailha.node import libraries
from mailha.node.commands import ChildTimedOut
from mailha.node.machine import Machine

TIMEOUT = 60.0
"""The timeout for reading the whole log, in seconds.

Real BMCs are slow, and their logs contain hundreds of entries.
"""

_REDFISH_AGENTS = ("fence_bmc_redfish", "fence_redfish")

_UNHEALTHY_VALUES = ("Warning", "Critical")
"""The values of Redfish's Health and Severity that indicate a problem."""

_LOGIN_SENSOR_TYPES = (0x06, 0x2a)
"""The IPMI sensor types that log wrong passwords. Their entries are not hardware errors."""

_NO_HEALTH = "System does not provide health information"
"""pyghmi returns this text as if it were a bad sensor reading."""

_USE_WEB_PAGE = "read the log in the BMC's web interface"

_CHECK_CONNECTION = ("check the address and the password of its fence device; a machine often "
                     "cannot reach its own BMC, so try it on the other node")


class BmcEvent(NamedTuple):
    """An event that a BMC reports.

    when: the time of the event, or 0 if it has no timestamp.
    """

    when: float
    text: str


class BmcReading(NamedTuple):
    """The data that was read from a BMC.

    log: its whole event log.
    logged_errors: the entries that report a hardware error.
    faults: the current faults.
    unread: why some sensors could not be read, or "".
    """

    log: list[BmcEvent]
    logged_errors: list[BmcEvent]
    faults: list[str]
    unread: str


def events(machine: Machine, cib: Cib, node: str) -> list[BmcEvent]:
    """Return the event log of a node's BMC, and the current faults. Raises errors.Failed."""
    reading = read(machine, cib, node)
    return reading.log + [BmcEvent(0, f"{fault} (now)") for fault in reading.faults]


def read(machine: Machine, cib: Cib, node: str) -> BmcReading:
    """Read a node's BMC. This function forks, so do not call it from a thread.

    Raises errors.Failed, or errors.NotRoot.
    """
    device = next((device for device in devices(cib).values()
                   if device.method.kind == fence_agents.BMC_DEVICE and device.may_fence(node)
                   and device.node in ("", node.lower())), None)
    if device is None:
        raise errors.Failed(f"no fence device uses the BMC of {node}",
                            remedy="read its event log with the vendor's tools")
    parameters = device_parameters.read(machine, cib, device.name)
    connect, read_log, read_faults = (
        (_connect_redfish, _redfish_log, _redfish_faults) if device.agent in _REDFISH_AGENTS
        else (_connect_ipmi, _ipmi_log, _bad_readings))

    def query() -> bytes:
        command = None
        try:
            command = connect(parameters.values)
            log = read_log(command)
        except (AttributeError, TypeError) as error:
            # pyghmi raises these for some IPMI requests on Debian 11, and for all Redfish requests
            # on Debian 13.
            raise errors.Failed(f"the installed pyghmi has a bug ({error})",
                                remedy=_USE_WEB_PAGE) from None
        except errors.MailhaError as error:
            raise errors.Failed(parameters.mask(error.reason),
                                remedy=parameters.mask(error.remedy)) from None
        except Exception as error:
            raise errors.Failed(parameters.mask(_describe(error)),
                                remedy=_CHECK_CONNECTION if command is None
                                else _USE_WEB_PAGE) from None
        faults, unread = [], ""
        try:
            for fault in read_faults(command):
                faults.append(fault)
        except Exception as error:      # pyghmi fails if a sensor is missing, which is common
            unread = parameters.mask(_describe(error))
        return json.dumps(BmcReading(
            [_parse_event(entry) for entry, _ in log],
            [_parse_event(entry) for entry, is_error in log if is_error], faults, unread)).encode()

    try:        # pyghmi has no time limit of its own, so it runs in a child process that has one
        log, logged_errors, faults, unread = json.loads(
            machine.children.bounded(query, timeout=TIMEOUT))
    except ChildTimedOut:
        raise errors.Failed(f"timed out after {TIMEOUT:g} s",
                            remedy=_CHECK_CONNECTION) from None
    return BmcReading([BmcEvent(*event) for event in log],
                      [BmcEvent(*event) for event in logged_errors], faults, unread)


def _describe(error: Exception) -> str:
    if str(error) == "None":        # pyghmi's text for an IPMI login that timed out
        return "the BMC does not respond"
    return str(error) if isinstance(error, errors.Failed) else f"{type(error).__name__}: {error}"


def _ipmi_log(command: Any) -> list[tuple[Mapping[str, Any], bool]]:
    """Return the entries of the log, each with True if it is an error."""
    return [(entry, bool(entry.get("severity"))
             and entry.get("component_type_id") not in _LOGIN_SENSOR_TYPES
             and entry.get("event") != "Event driven soft shutdown")
            for entry in command.get_event_log()]


def _redfish_log(command: Any) -> list[tuple[Mapping[str, Any], bool]]:
    """Return the entries of the log, each with True if it is an error.

    pyghmi 1.5.34 reports every entry as a warning, so intercept the BMC's replies and read the
    severity from them.
    """
    request = command._do_web_request
    error_texts: set[str] = set()

    def recording_request(*arguments: Any, **options: Any) -> Any:
        reply = request(*arguments, **options)
        error_texts.update(member.get("Message") for member in reply.get("Members", [])
                           if member.get("Severity") in _UNHEALTHY_VALUES)
        return reply

    command._do_web_request = recording_request
    try:
        return [(entry, entry.get("message") in error_texts) for entry in command.get_event_log()]
    finally:
        del command._do_web_request


def _redfish_faults(command: Any) -> Iterator[str]:
    """Yield the current faults.

    pyghmi's health covers only the system, so query the power supplies, the fans and the
    temperatures separately.
    """
    has_supplies = False
    for link in command.sysinfo.get("Links", {}).get("Chassis", []):
        chassis = command._do_web_request(link["@odata.id"])
        for page, kind in (("Power", "PowerSupplies"), ("Thermal", "Fans"),
                           ("Thermal", "Temperatures")):
            if page in chassis:
                for part in command._do_web_request(chassis[page]["@odata.id"]).get(kind, []):
                    status = part.get("Status", {})
                    has_supplies |= page == "Power"
                    if status.get("Health") in _UNHEALTHY_VALUES \
                            and status.get("State") != "Absent":
                        yield f"{part.get('Name', kind)}: {status['Health']}"
    status = command.sysinfo.get("Status", {})
    health = status.get("HealthRollup", status.get("Health"))
    if health in _UNHEALTHY_VALUES:      # report it even if pyghmi finds no faulty component
        yield f"System: {health}"
    yield from _bad_readings(command)
    if not has_supplies:
        raise errors.Failed("the BMC lists no power supplies")


def _bad_readings(command: Any) -> Iterator[str]:
    for reading in command.get_health()["badreadings"]:
        if reading.states == [_NO_HEALTH]:
            raise errors.Failed("the BMC does not report the health of the system")
        yield f"{reading.name}: {', '.join(reading.states)}"


def _credentials(parameters: Mapping[str, str]) -> tuple[str, str, str]:
    """Return the address, user and password. Each parameter is also accepted under its old name."""
    names = (("ip", "ipaddr"), ("username", "login"), ("password_script", "passwd_script"),
             ("password", "passwd"))
    address, user, script, password = (parameters.get(new, parameters.get(old, ""))
                                       for new, old in names)
    if script:
        password = secrets.from_program(script, Deadline(TIMEOUT))
    elif "password_file" in parameters:
        password = secrets.from_file(parameters["password_file"])
    return address, user, password


def _connect_ipmi(parameters: Mapping[str, str]) -> Any:
    address, user, password = _credentials(parameters)
    return _import_pyghmi("ipmi").Command(bmc=address, userid=user, password=password,
                                          port=int(parameters.get("ipport", 623)), privlevel=2)


def _connect_redfish(parameters: Mapping[str, str]) -> Any:
    pinned = parameters.get("certificate_sha256", "")
    fingerprints = pinned.replace(":", "").lower().replace(",", " ").split()
    if not fingerprints:
        raise errors.Failed("the BMC's certificate is unknown, so the password is not sent",
                            remedy="set certificate_sha256 in its fence device")
    return _import_pyghmi("redfish").Command(
        *_credentials(parameters), port=int(parameters.get("ipport", 443)),
        sysurl=parameters.get("systems_uri"),
        verifycallback=lambda certificate: hashlib.sha256(certificate).hexdigest() in fingerprints)


def _import_pyghmi(protocol: str) -> Any:
    try:
        return importlib.import_module(f"pyghmi.{protocol}.command")
    except ImportError:
        raise errors.Failed("pyghmi is not installed", remedy=libraries.remedy("pyghmi")) from None


def _parse_event(entry: Mapping[str, Any]) -> BmcEvent:
    text = str(entry.get("event") or entry.get("message") or "?")
    component = entry.get("component")
    try:
        when = datetime.fromisoformat(str(entry.get("timestamp"))).timestamp()
    except ValueError:
        when = 0.0
    return BmcEvent(when, f"{component}: {text}" if component else text)
