# SPDX-License-Identifier: GPL-2.0-or-later
"""What the BMC of a node reports: power supplies, watchdogs, memory, panics.

`mailha why --bmc` and `mailha status --hardware` read it by pyghmi, which nothing else needs.
The event log is never cleared.
"""

from __future__ import annotations

import hashlib
import importlib
import json
from datetime import datetime
from typing import Any, Iterator, Mapping, NamedTuple

from mailha.cluster import fence_agents
from mailha.cluster.cib import Cib, every
from mailha.cluster.devices import devices
from mailha.common import errors
from mailha.fencing import secrets
from mailha.fencing.deadline import Deadline
from mailha.node.commands import ChildTimedOut
from mailha.node.machine import Machine

PATIENCE = 60.0
"""Seconds for the whole log. Real controllers have hundreds of entries, and are slow."""

_REDFISH = ("fence_bmc_redfish", "fence_redfish")

_BAD = ("Warning", "Critical")
"""Of Redfish's Health and Severity."""

_NOT_HARDWARE = (0x06, 0x2a)
"""IPMI's types of sensors that log wrong passwords."""

_NO_HEALTH = "System does not provide health information"
"""pyghmi returns this as a bad reading."""

_BY_HAND = "read the log on the web page of the BMC"

_NO_ANSWER = ("check the address and the password of its fencing device; a machine often cannot "
              "reach its own BMC, so try it on the other node")


class BmcEvent(NamedTuple):
    """Something that a BMC reports. when: 0 if it does not say."""

    when: float
    text: str


class BmcReading(NamedTuple):
    """What a BMC reports.

    log: its whole event log. logged_errors: the entries that report an error of the hardware.
    faults: what is wrong now. unread: why there may be more faults, "" if all sensors were read.
    """

    log: list[BmcEvent]
    logged_errors: list[BmcEvent]
    faults: list[str]
    unread: str


def events(machine: Machine, cib: Cib, node: str) -> list[BmcEvent]:
    """Return the event log of a node's BMC, and what is wrong now. Raises errors.Failed."""
    reading = read(machine, cib, node)
    return reading.log + [BmcEvent(0, f"{fault} (now)") for fault in reading.faults]


def read(machine: Machine, cib: Cib, node: str) -> BmcReading:
    """Read the BMC of a node. It forks, so do not call it from a thread. Raises errors.Failed."""
    device = next((device for device in devices(cib).values()
                   if device.method.kind == fence_agents.CONTROLLER and device.may_fence(node)
                   and device.node in ("", node.lower())), None)
    if device is None:
        raise errors.Failed(f"no fencing device is the controller (BMC) of {node}",
                            remedy="read its event log with the tools of its maker")
    given = next(resource.parameters() for resource in every(cib)
                 if resource.identifier == device.name)
    connect, log_of, faults_of = (
        (_redfish, _redfish_log, _redfish_faults) if device.agent in _REDFISH
        else (_ipmi, _ipmi_log, _bad_readings))

    def ask() -> bytes:
        command = None
        try:
            command = connect(given)
            log = log_of(command)
        except (AttributeError, TypeError) as error:    # Debian 11: some IPMI; 13: all Redfish
            raise errors.Failed(f"the pyghmi of this machine has a defect ({error})",
                                remedy=_BY_HAND) from None
        except errors.MailhaError:
            raise
        except Exception as error:
            raise errors.Failed(_described(error),
                                remedy=_NO_ANSWER if command is None else _BY_HAND) from None
        faults, unread = [], ""
        try:
            for fault in faults_of(command):
                faults.append(fault)
        except Exception as error:      # many BMCs lack some sensor, and pyghmi stumbles over it
            unread = _described(error)
        return json.dumps(BmcReading(
            [_event(entry) for entry, _ in log],
            [_event(entry) for entry, is_error in log if is_error], faults, unread)).encode()

    try:        # pyghmi has no time limit of its own.
        log, logged_errors, faults, unread = json.loads(
            machine.children.bounded(ask, timeout=PATIENCE))
    except ChildTimedOut:
        raise errors.Failed(f"it has not answered within {PATIENCE:g} s",
                            remedy=_NO_ANSWER) from None
    return BmcReading([BmcEvent(*event) for event in log],
                      [BmcEvent(*event) for event in logged_errors], faults, unread)


def _described(error: Exception) -> str:
    if str(error) == "None":        # pyghmi's text for an IPMI login that timed out
        return "it does not answer"
    return str(error) if isinstance(error, errors.Failed) else f"{type(error).__name__}: {error}"


def _ipmi_log(command: Any) -> list[tuple[Mapping[str, Any], bool]]:
    """Return the entries of the log, each with True if it is an error."""
    return [(entry, bool(entry.get("severity"))
             and entry.get("component_type_id") not in _NOT_HARDWARE
             and entry.get("event") != "Event driven soft shutdown")
            for entry in command.get_event_log()]


def _redfish_log(command: Any) -> list[tuple[Mapping[str, Any], bool]]:
    """Return the entries of the log, each with True if it is an error.

    pyghmi 1.5.34 calls every entry a warning, so the severity comes from the BMC's own answers.
    """
    request = command._do_web_request
    error_texts: set[str] = set()

    def request_and_note(*arguments: Any, **options: Any) -> Any:
        answer = request(*arguments, **options)
        error_texts.update(member.get("Message") for member in answer.get("Members", [])
                           if member.get("Severity") in _BAD)
        return answer

    command._do_web_request = request_and_note
    try:
        return [(entry, entry.get("message") in error_texts) for entry in command.get_event_log()]
    finally:
        del command._do_web_request


def _redfish_faults(command: Any) -> Iterator[str]:
    """Yield the faults. pyghmi's health covers the system, but not its power supplies and fans."""
    has_supplies = False
    for link in command.sysinfo.get("Links", {}).get("Chassis", []):
        chassis = command._do_web_request(link["@odata.id"])
        for page, kind in (("Power", "PowerSupplies"), ("Thermal", "Fans"),
                           ("Thermal", "Temperatures")):
            if page in chassis:
                for part in command._do_web_request(chassis[page]["@odata.id"]).get(kind, []):
                    status = part.get("Status", {})
                    has_supplies |= page == "Power"
                    if status.get("Health") in _BAD and status.get("State") != "Absent":
                        yield f"{part.get('Name', kind)}: {status['Health']}"
    status = command.sysinfo.get("Status", {})
    health = status.get("HealthRollup", status.get("Health"))
    if health in _BAD:      # pyghmi may find no part that explains it
        yield f"System: {health}"
    yield from _bad_readings(command)
    if not has_supplies:
        raise errors.Failed("it lists no power supplies")


def _bad_readings(command: Any) -> Iterator[str]:
    for reading in command.get_health()["badreadings"]:
        if reading.states == [_NO_HEALTH]:
            raise errors.Failed("it does not report the health of the system")
        yield f"{reading.name}: {', '.join(reading.states)}"


def _login(given: Mapping[str, str]) -> tuple[str, str, str]:
    """Return address, user and password. Each parameter has an old name as well."""
    address, user, script, password = (given.get(new, given.get(old, "")) for new, old in (
        ("ip", "ipaddr"), ("username", "login"), ("password_script", "passwd_script"),
        ("password", "passwd")))
    if script:
        password = secrets.from_program(script, Deadline(PATIENCE))
    elif "password_file" in given:
        password = secrets.from_file(given["password_file"])
    return address, user, password


def _ipmi(given: Mapping[str, str]) -> Any:
    address, user, password = _login(given)
    return _pyghmi("ipmi").Command(bmc=address, userid=user, password=password,
                                   port=int(given.get("ipport", 623)), privlevel=2)


def _redfish(given: Mapping[str, str]) -> Any:
    wanted = given.get("certificate_sha256", "").replace(":", "").lower().replace(",", " ").split()
    if not wanted:
        raise errors.Failed("its certificate is not known, so it is sent no password",
                            remedy="set certificate_sha256 of its device")
    return _pyghmi("redfish").Command(*_login(given), port=int(given.get("ipport", 443)),
                                      sysurl=given.get("systems_uri"),
                                      verifycallback=lambda certificate:
                                      hashlib.sha256(certificate).hexdigest() in wanted)


def _pyghmi(protocol: str) -> Any:
    try:
        return importlib.import_module(f"pyghmi.{protocol}.command")
    except ImportError:
        raise errors.Failed("pyghmi is missing, which reads it",
                            remedy="install the package python3-pyghmi") from None


def _event(entry: Mapping[str, Any]) -> BmcEvent:
    text = str(entry.get("event") or entry.get("message") or "?")
    component = entry.get("component")
    try:
        when = datetime.fromisoformat(str(entry.get("timestamp"))).timestamp()
    except ValueError:
        when = 0.0
    return BmcEvent(when, f"{component}: {text}" if component else text)
