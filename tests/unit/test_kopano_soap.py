# SPDX-License-Identifier: GPL-2.0-or-later
"""The logon at kopano-server, with measured replies and with invalid ones."""

from __future__ import annotations

from typing import Any, Dict

import pytest
from fake_machine import FakeMachine, Program, Script
from hypothesis import given
from hypothesis import strategies as st

from mailha.common import errors
from mailha.products.kopano import soap

PIPE = "/var/run/kopano/server.sock"
LOGON = ("<er>0</er><ulSessionId>6021357442109349888</ulSessionId><lpszVersion>0,8,7,25"
         "</lpszVersion><ulCapabilities>0</ulCapabilities><sLicenseResponse></sLicenseResponse>")


def answer(call: str, elements: str, *, chunked: bool = False, status: str = "200 OK") -> bytes:
    """Return the HTTP response with an envelope, as gSOAP writes it."""
    body = ('<?xml version="1.0" encoding="UTF-8"?>\n<SOAP-ENV:Envelope xmlns:SOAP-ENV="http://'
            'schemas.xmlsoap.org/soap/envelope/" xmlns:ns="urn:zarafa"><SOAP-ENV:Body>'
            f"<ns:{call}Response>{elements}</ns:{call}Response></SOAP-ENV:Body></SOAP-ENV:Envelope>"
            ).encode()
    head = f"HTTP/1.1 {status}\r\nServer: gSOAP/2.8\r\nContent-Type: text/xml; charset=utf-8\r\n"
    if not chunked:
        return f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body
    pieces = [body[:10], body[10:]]
    chunks = b"".join(b"%x;x=y\r\n%s\r\n" % (len(piece), piece) for piece in pieces)
    return f"{head}Transfer-Encoding: Chunked\r\n\r\n".encode() + chunks + b"0\r\n\r\n"


HEALTHY = {"logon": LOGON, "getStore": "<er>0</er>", "getGroupListOfUser": "<er>0</er>",
           "logoff": "<er>0</er>"}


def machine_that_answers(answers: Dict[str, bytes] | None = None, **elements: str) -> Any:
    """Return a machine with a server. elements: replace those of the healthy replies."""
    machine = FakeMachine()
    scripted: Any = {f"<ns:{call}>".encode(): answer(call, text)
                     for call, text in {**HEALTHY, **elements}.items()}
    scripted.update({f"<ns:{call}>".encode(): data for call, data in (answers or {}).items()})
    machine.processes.run(Program("/usr/sbin/kopano-server",
                                  listens={PIPE: Script(answers=scripted)}))
    return machine


def log_on(machine: Any) -> None:
    soap.log_on(machine, PIPE, 10.0)


def calls(machine: Any) -> list[str]:
    """Return the names of the calls that were made."""
    return [data.partition(b"<ns:")[2].partition(b">")[0].decode()
            for _, data in machine.sockets.sent]


def test_healthy_server_opens_a_store_and_knows_its_users() -> None:
    machine = machine_that_answers()
    log_on(machine)
    assert calls(machine) == ["logon", "getStore", "getGroupListOfUser", "logoff"]


def test_logon_has_every_element_in_order() -> None:
    """Measured: omitting szImpersonateUser gives 0x80000009."""
    machine = machine_that_answers()
    log_on(machine)
    request = machine.sockets.sent[0][1].decode()
    names = ["szUsername", "szPassword", "szImpersonateUser", "szVersion", "ulCapabilities",
             "ulFlags", "sLicenseReq", "ullSessionGroup", "szClientApp", "szClientAppVersion",
             "szClientAppMisc"]
    places = [request.index(f"<{name}>") for name in names]
    assert places == sorted(places)
    assert "<szVersion>8,7,25,0</szVersion>" in request
    assert '\r\nSOAPAction: ""\r\n' in request
    head, _, body = request.partition("\r\n\r\n")
    assert f"Content-Length: {len(body)}" in head


def test_sample_uses_one_session() -> None:
    machine = machine_that_answers()
    soap.sample_threads(machine, PIPE, 10.0, 3)
    assert calls(machine) == ["logon", "getStore", "getStore", "getStore", "logoff"]


def test_client_claims_unicode_for_kopano_9_to_11() -> None:
    """Without it, the source returns 0x80000031 since 11.0.2, and 0x80040103 before.

    8.7.25 accepts the flag, too (measured).
    """
    machine = machine_that_answers()
    log_on(machine)
    assert b"<ulCapabilities>512</ulCapabilities>" in machine.sockets.sent[0][1]


def test_dead_database_shows_in_getstore_not_in_logon() -> None:
    machine = machine_that_answers(getStore=f"<er>{0x80000007}</er>")
    with pytest.raises(soap.DatabaseUnusable):
        log_on(machine)
    assert calls(machine) == ["logon", "getStore", "logoff"]


def test_dead_server_is_refused_or_missing() -> None:
    machine: Any = FakeMachine()
    with pytest.raises(soap.ServerDead, match="No such file"):
        log_on(machine)
    machine.files.put(PIPE, b"")
    with pytest.raises(soap.ServerDead, match="Connection refused"):
        log_on(machine)


def test_upgrading_or_stopped_server_is_unresponsive() -> None:
    machine = machine_that_answers()
    process = next(iter(machine.processes.table.values()))
    process.state = "T"
    with pytest.raises(soap.ServerUnresponsive, match="does not reply to logon"):
        log_on(machine)
    assert machine.clock.slept <= 10.5


def test_server_that_hangs_in_getstore_times_out() -> None:
    machine = machine_that_answers()
    script = next(iter(machine.processes.table.values())).program.listens[PIPE]
    del script.answers[b"<ns:getStore>"]
    with pytest.raises(soap.ServerUnresponsive, match="does not reply to getStore"):
        log_on(machine)
    assert machine.clock.slept <= 10.5


def test_refused_root_logon_names_local_admin_users() -> None:
    with pytest.raises(soap.LogonRefused, match="local_admin_users"):
        log_on(machine_that_answers(logon=f"<er>{0x80000009}</er>"))


def test_other_errors_are_named() -> None:
    with pytest.raises(errors.Failed, match="getStore with error 0x80000010"):
        log_on(machine_that_answers(getStore=f"<er>{0x80000010}</er>"))
    with pytest.raises(errors.Failed, match="no session"):
        log_on(machine_that_answers(logon="<er>0</er>"))


def test_failed_logoff_is_ignored() -> None:
    log_on(machine_that_answers(logoff="<er>5</er>"))
    log_on(machine_that_answers({"logoff": b"garbage\r\n"}))


def test_hanging_logoff_times_out_quickly() -> None:
    machine = machine_that_answers()
    script = next(iter(machine.processes.table.values())).program.listens[PIPE]
    del script.answers[b"<ns:logoff>"]
    log_on(machine)
    assert machine.clock.slept <= 2.5


def test_fault_is_quoted() -> None:
    fault = "<faultstring>Method not\x07 implemented</faultstring>"
    with pytest.raises(errors.Failed, match=r"logon with 'Method not\\x07 implemented'"):
        log_on(machine_that_answers(
            {"logon": answer("logon", fault, status="500 Internal Server Error")}))


def test_chunked_responses_are_read() -> None:
    log_on(machine_that_answers({call: answer(call, text, chunked=True)
                                 for call, text in HEALTHY.items()}))


def test_interim_response_is_skipped() -> None:
    data = b"HTTP/1.1 100 Continue\r\n\r\n" + answer("logon", LOGON)
    log_on(machine_that_answers({"logon": data}))


def test_response_without_length_ends_with_the_connection() -> None:
    machine = machine_that_answers({"logon": b"HTTP/1.0 200 OK\r\n\r\n" + LOGON.encode()})
    script = next(iter(machine.processes.table.values())).program.listens[PIPE]
    script.mode = "closes"
    log_on(machine)


@pytest.mark.parametrize("data, part", [
    (b"220 mail ESMTP\r\n", "is not kopano-server"),
    (b"HTTP/1.1 200 OK\r\nContent-Length: 99999999999\r\n\r\n", "too long or malformed"),
    (b"HTTP/1.1 200 OK\r\nContent-Length: 300000\r\n\r\n", "too long or malformed"),
    (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", "too long or malformed"),
    (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n-5\r\n", "too long or malformed"),
    (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nfffffff\r\n" + b"x" * 300000,
     "too long or malformed"),
    (b"HTTP/1.1 200 OK\r\n" + b"A: b\r\n" * 200, "too long or malformed"),
    (b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", "unrecognised response")],
    ids=lambda value: repr(value[-30:]))
def test_invalid_response_is_refused(data: bytes, part: str) -> None:
    with pytest.raises(errors.Failed, match=part):
        log_on(machine_that_answers({"logon": data}))


def test_truncated_response_is_refused() -> None:
    machine = machine_that_answers({"logon": answer("logon", LOGON)[:-20]})
    next(iter(machine.processes.table.values())).program.listens[PIPE].mode = "closes"
    with pytest.raises(errors.Failed, match="failed at logon"):
        log_on(machine)


def test_xml_entities_are_not_expanded() -> None:
    bomb = b'<!DOCTYPE x [<!ENTITY a "aaaa"><!ENTITY b "&a;&a;">]><er>&b;</er>'
    assert soap.element(bomb, "er") == "&b;"


@pytest.mark.parametrize("body, text", [
    (b"<er>7</er>", "7"), (b'<ns:er xsi:type="xsd:unsignedInt"> 7 </ns:er>', "7"),
    (b"<error>1</error><er>7</er>", "7"), (b"<er/>", ""), (b"", ""), (b"<er>" * 1000, ""),
    (b"<er>" + b"7" * 5000 + b"</er>", "")])
def test_values_are_found(body: bytes, text: str) -> None:
    assert soap.element(body, "er") == text


@given(st.binary())
def test_any_response_gives_a_one_line_error(data: bytes) -> None:
    machine = machine_that_answers({"logon": b"HTTP/1.1 200 OK\r\n\r\n" + data})
    next(iter(machine.processes.table.values())).program.listens[PIPE].mode = "closes"
    with pytest.raises(errors.MailhaError) as caught:
        log_on(machine)
    assert "\n" not in str(caught.value)
