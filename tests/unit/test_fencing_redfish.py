# SPDX-License-Identifier: GPL-2.0-or-later
"""Interpreting the responses of a Redfish service. Only one PowerState counts as off."""

from __future__ import annotations

from email.message import Message

import pytest

from mailha.agent.values import Invalid
from mailha.fencing import fence_bmc_redfish
from mailha.fencing.declaration import FenceSettings
from mailha.fencing.failures import (BadResponse, FencingFailed, PowerCommandRefused,
                                     PrivilegeTooLow, SessionLost)
from mailha.fencing.https import RedfishResponse

RESET = {"target": "/reset"}

SYSTEM = {"@odata.type": "#ComputerSystem.v1_20_0.ComputerSystem", "PowerState": "On",
          "Actions": {"#ComputerSystem.Reset": RESET}}


class RedfishConnection:
    """A connection that returns the given responses in order."""

    def __init__(self, *answers):
        self.answers = list(answers)
        self.requests = []

    def request(self, method, path, content=None, headers={}):
        self.requests.append((method, path, *(content or {}).values()))
        status, body, *more = self.answers.pop(0)
        response_headers = Message()
        for name, value in (more[0] if more else {}).items():
            response_headers[name] = value
        return RedfishResponse(status, response_headers, body)

    def begin_closing(self):
        pass

    def close(self):
        pass


def make_bmc(*answers, ip="192.0.2.1"):
    settings = FenceSettings(fence_bmc_redfish.AGENT, {
        "ip": ip, "username": "fencing", "password": "x", "systems_uri": "/system"})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(fence_bmc_redfish, "RedfishConnection",
                      lambda *words: RedfishConnection(*answers))
        return fence_bmc_redfish.Redfish(settings)


@pytest.mark.parametrize("state, is_on", [
    ("On", True), ("Off", False), ("PoweringOn", True), ("PoweringOff", True), ("Paused", True)])
def test_every_state_of_the_standard_is_known(state, is_on):
    assert make_bmc((200, {**SYSTEM, "PowerState": state})).is_on() is is_on


@pytest.mark.parametrize("state", [None, "", "off", "OFF", " Off", "Unknown", 0, False, [], ["Off"],
                                   {"Off": "Off"}])
def test_other_states_are_not_a_reading(state):
    with pytest.raises(BadResponse, match="does not report the power state") as failed:
        make_bmc((200, {**SYSTEM, "PowerState": state})).is_on()
    assert failed.value.transient


def test_chassis_is_not_a_system():
    with pytest.raises(FencingFailed, match="expected a ComputerSystem"):
        make_bmc((200, {"@odata.type": "#Chassis.v1_0_0.Chassis", "PowerState": "Off"}))


@pytest.mark.parametrize("collection, reason", [
    ({"Members": []}, "lists no system"), ({"Members": None}, "lists no system"),
    ({"Members": [{"@odata.id": "/a"}, {"@odata.id": "/b"}]}, "several systems: /a, /b"),
    ({"Members": [{"@odata.id": "/a"}], "Members@odata.nextLink": "/2"}, "several systems: /a")])
def test_collection_must_have_exactly_one_system(collection, reason):
    with pytest.raises(FencingFailed, match=reason):
        make_bmc((200, collection))


@pytest.mark.parametrize("body, message", [
    ({"error": {"@Message.ExtendedInfo": [{"Message": "No.\n  Never."}]}}, r"No\. Never \(HTTP"),
    ({"error": {"@Message.ExtendedInfo": [{"MessageId": "iLO.No"}]}}, r"iLO\.No \(HTTP 400"),
    ({"@Message.ExtendedInfo": [{"Message": "No"}]}, r"No \(HTTP 400"),
    ({"error": {"message": "No"}}, r"No \(HTTP 400"), ({"error": "No"}, "HTTP 400"),
    ({"error": {"@Message.ExtendedInfo": {}}}, "HTTP 400"), ({}, "HTTP 400"),
    ({"error": {"message": "x" * 5000}}, r"x{160}\.\.\. \(")])
def test_a_refusal_is_quoted_however_it_is_wrapped(body, message):
    with pytest.raises(PowerCommandRefused, match=f"refused ForceOff: {message}") as refused:
        make_bmc((200, SYSTEM), (400, body)).set_power(False)
    assert refused.value.maybe_done


@pytest.mark.parametrize("status, kind, transient", [
    (403, PrivilegeTooLow, False), (401, SessionLost, True), (404, FencingFailed, False),
    (500, FencingFailed, True), (503, FencingFailed, True), (429, FencingFailed, True)])
def test_transient_errors_are_marked_for_retry(status, kind, transient):
    with pytest.raises(kind) as failed:
        make_bmc((200, SYSTEM), (status, {})).set_power(False)
    assert failed.value.transient is transient


@pytest.mark.parametrize("ip, is_name", [
    ("bmc1.example.com", True), ("192.0.2.1", False), ("2001:db8::1", False)])
def test_bmc_that_does_not_know_its_name_is_to_be_called_by_address(ip, is_name):
    with pytest.raises(FencingFailed, match="HTTP 400") as failed:
        make_bmc((400, {}), ip=ip)
    assert ("set ip to the BMC's address" in failed.value.remedy) is is_name


def test_redirect_is_followed_on_the_same_bmc():
    bmc = make_bmc((308, {}, {"Location": "https://198.51.100.7/system/"}), (200, SYSTEM))
    assert bmc._connection.requests == [("GET", "/system"), ("GET", "/system/")]


def test_endless_redirect_fails():
    with pytest.raises(BadResponse, match="too many times"):
        make_bmc(*[(308, {}, {"Location": "/system"})] * 9)


@pytest.mark.parametrize("text", ["", "ab", "g" * 64, "ab" * 33, f"{'ab' * 32} x", ","])
def test_invalid_fingerprint_is_refused(text):
    with pytest.raises(Invalid, match="64 hexadecimal digits"):
        fence_bmc_redfish._parse_fingerprints(text)
