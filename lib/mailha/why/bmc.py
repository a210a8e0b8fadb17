# SPDX-License-Identifier: GPL-2.0-or-later
"""What the controller of a node (BMC) has written down: power supplies, watchdogs, memory, panics.

pyghmi reads it, which is not needed for anything else. The event log is never cleared.
"""

from __future__ import annotations

import hashlib
import importlib
import json
from datetime import datetime
from typing import Any, Mapping, NamedTuple

from mailha import errors
from mailha.cluster import fence_agents
from mailha.cluster.devices import devices
from mailha.fencing import secrets
from mailha.fencing.deadline import Deadline
from mailha.node.machine import Machine
from mailha.why.inputs import Recorded

PATIENCE = 60.0
"""Seconds for the whole log. Real controllers have hundreds of entries, and are slow."""

_REDFISH = ("fence_bmc_redfish", "fence_redfish")


class BmcEvent(NamedTuple):
    """Something that a controller reports. when: 0 if it does not say."""

    when: float
    text: str


def events(machine: Machine, recorded: Recorded, node: str) -> list[BmcEvent]:
    """Return the event log of a node's controller, and what is wrong now. Raises errors.Failed."""
    device = next((each for each in devices(recorded.cib).values()
                   if each.method.kind == fence_agents.CONTROLLER and each.may_fence(node)
                   and each.node in ("", node.lower())), None)
    if device is None:
        raise errors.Failed(f"no fencing device is the controller (BMC) of {node}",
                            remedy="read its event log with the tools of its maker")
    given = recorded.resources[device.name].parameters()
    command_of = _redfish if device.agent in _REDFISH else _ipmi

    def read() -> bytes:
        try:
            command = command_of(given)
            found = [_event(each) for each in command.get_event_log()]
        except (AttributeError, TypeError) as error:    # Debian 11: some IPMI; 13: all Redfish
            raise errors.Failed(f"the pyghmi of this machine has a defect ({error})",
                                remedy="read the log on the web page of the BMC") from None
        try:
            found += [BmcEvent(0, f"{each.name}: {', '.join(each.states)} (now)")
                      for each in command.get_health()["badreadings"]]
        except Exception:       # many controllers lack some sensor, and pyghmi stumbles over it
            pass
        return json.dumps(found).encode()

    # pyghmi has no time limit of its own.
    return [BmcEvent(*each) for each in json.loads(
        machine.children.bounded(read, timeout=PATIENCE))]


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
