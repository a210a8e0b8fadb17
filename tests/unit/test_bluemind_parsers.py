# SPDX-License-Identifier: GPL-2.0-or-later
"""The parsers of BlueMind's files, replies and units. No input crashes them."""

from __future__ import annotations

import struct

import pytest
from bluemind_node import Node, json_answer
from fake_machine import FakeMachine, Program, Script
from hypothesis import given
from hypothesis import strategies as st

from mailha.agent.values import Invalid, Paths, Release
from mailha.node import sockets
from mailha.node.cgroups import default_path
from mailha.products.bluemind import configuration, profile, state
from mailha.services import banners, updating
from mailha.services.service import Listening, Service

# bm.ini


@given(st.binary(max_size=400))
def test_bm_ini_parser_accepts_any_bytes(content: bytes) -> None:
    for key, value in configuration.parse(content).addresses():
        assert key in configuration.ADDRESS_KEYS and value


@given(host=st.text("abcdef0123456789.-:", min_size=1, max_size=30),
       blanks=st.text(" \t", max_size=3), quote=st.sampled_from(["", '"']),
       section=st.sampled_from(["", "[global]\n", "# note\n", "; note\n\n"]))
def test_address_is_found_in_any_spelling(host: str, blanks: str, quote: str, section: str) -> None:
    text = f"{section}db=bj\n{blanks}host{blanks}={blanks}{quote}{host}{quote}{blanks}\r\n"
    assert configuration.parse(text.encode()).addresses() == [("host", host)]


def test_password_is_never_kept() -> None:
    parsed = configuration.parse(b"user=bj\npassword = secret\nDBPassword=secret\n")
    assert "secret" not in str(parsed.values)


# The state of core

@given(st.binary(max_size=300))
def test_state_parser_accepts_any_bytes(answer: bytes) -> None:
    assert state.parse(answer).strip("ABCDEFGHIJKLMNOPQRSTUVWXYZ_") == ""


@given(before=st.sampled_from([b"", b"HTTP/1.1 200 OK\r\n\r\n", b'{"state":']),
       word=st.sampled_from([state.RUNNING, state.STARTING, *state.ADMINISTRATIVE, "UNKNOWN"]),
       after=st.sampled_from([b"", b'"', b"\r\n", b'"}', b" x"]))
def test_state_is_extracted_from_the_reply(before: bytes, word: str, after: bytes) -> None:
    assert state.parse(before + b"CORE_STATE_" + word.encode() + after) == word


def core(script: Script, host: str = "127.0.0.1") -> FakeMachine:
    """Return a machine whose core replies according to the script."""
    machine = FakeMachine()
    machine.sockets.addresses.add("192.0.2.100")
    machine.processes.run(Program("/usr/bin/java", listens={(host, 8090): script}))
    return machine


def test_core_is_queried_where_it_listens() -> None:
    machine = core(Script(answers={b"GET": json_answer('"CORE_STATE_RUNNING"')}), "192.0.2.100")
    assert state.query(machine, 5.0) == "RUNNING"  # type: ignore[arg-type]


@pytest.mark.parametrize("script, words", [
    (Script(mode="unresponsive"), "no reply from"), (Script(mode="refuses"), "Connection refused"),
    (Script(mode="resets"), "reset by peer"), (Script(mode="closes"), "closed the connection"),
    (Script(answers={b"GET": b"220 mail\r\n"}), "220 mail"),
    (Script(answers={b"GET": b"HTTP/1.1 503 no\r\n\r\n"}, mode="closes"), "status 503")])
def test_core_without_state_reply_is_unresponsive(script: Script, words: str) -> None:
    with pytest.raises(state.CoreUnresponsive, match=words):
        state.query(core(script), 5.0)  # type: ignore[arg-type]


# Elasticsearch

@given(st.binary(max_size=300))
def test_health_parser_accepts_any_bytes(answer: bytes) -> None:
    assert state.parse_health(answer) in ("", "green", "yellow", "red")


@pytest.mark.parametrize("answer, expected", [
    (b'{"cluster_name":"bluemind-X","status":"yellow","timed_out":false}', "yellow"),
    (b'{\n  "status" : "green",\n', "green"), (b'{"status":"red"}', "red"),
    (b'{"status":503}', "")])
def test_health_is_parsed(answer: bytes, expected: str) -> None:
    assert state.parse_health(answer) == expected


# Memory

@given(st.lists(st.text(max_size=40)))
def test_other_log_files_are_not_heap_dumps(names: list[str]) -> None:
    assert all(f"java_pid{pid}.hprof" in names or f"java_pid0{pid}.hprof" in names
               or any(name.startswith("java_pid") for name in names)
               for pid in state.heap_dump_pids(names))


def test_heap_dumps_are_recognised_by_name() -> None:
    assert state.heap_dump_pids(["java_pid12.hprof", "java_pid.hprof", "java_pid7.hprof.gz", "x",
                                 "java_pid-3.hprof", "java_pid99999999999999999999999999999.hprof"]
                                ) == {12}


# The package manager

def test_rpm_lists_both_versions_during_an_update() -> None:
    machine = FakeMachine()
    machine.children.answer(["rpm"], stdout=b"bm-core\nbm-node\nbm-core\n")
    assert machine.call(updating.incomplete_packages, ["bm-*"], 5.0) == ["bm-core"]


# Binary protocols

class FixedReply:
    """A connection that returns fixed bytes and records what is sent."""

    def __init__(self, reply: bytes) -> None:
        self._reply = reply
        self.sent: list[bytes] = []

    def send(self, data: bytes, timeout: float) -> None:
        self.sent.append(data)

    def receive(self, limit: int, timeout: float) -> bytes:
        data, self._reply = self._reply[:limit], self._reply[limit:]
        return data


@given(st.binary(max_size=60))
def test_binary_probes_accept_any_reply(reply: bytes) -> None:
    for probe in (banners.probe_postgresql, banners.probe_milter):
        try:
            assert isinstance(probe(FixedReply(reply), lambda: 1.0), str)  # type: ignore[arg-type]
        except sockets.ConnectionFailed:
            pass


def test_postgresql_probe_sends_startup_and_terminate() -> None:
    connection = FixedReply(b"R" + struct.pack(">II", 8, 0))
    assert banners.probe_postgresql(connection, lambda: 1.0) == ""  # type: ignore[arg-type]
    length, version = struct.unpack_from(">II", connection.sent[0])
    assert (length, version) == (len(connection.sent[0]), 196608)
    assert connection.sent[0].endswith(b"\0\0") and b"user\0postgres\0" in connection.sent[0]
    assert connection.sent[1:] == [b"X\0\0\0\x04"], "an accepted client must send Terminate"


@pytest.mark.parametrize("protocol, port", [("tls", 8022), ("tcp", 5222)])
def test_tls_and_unknown_protocols_are_not_probed(protocol: str, port: int) -> None:
    machine = FakeMachine()
    service = Service("x", unit="x.service", listens=[Listening(protocol, "any", port)])
    machine.call(banners.check, service, 5.0)
    assert not banners.has_banner(service) and machine.sockets.connected == []


# Units and parameters

def test_release_ranges_begin_where_services_change():
    begins = {release.first for release in profile.RELEASES}
    always = Service("x", "x.service")
    for service in profile._SERVICES:
        assert {service.since, service.until} <= begins | {always.since, always.until}, service


@pytest.mark.parametrize("release", profile.RELEASES)
def test_dependencies_are_required_and_acyclic(release: profile.ReleaseProfile) -> None:
    started: set[str] = set()
    while len(started) < len(release.services):
        ready = {name for name, service in release.services.items()
                 if all(need in started or need not in release.services for need in service.needs)}
        assert ready - started, "a dependency cycle"
        started |= ready
    for service in release.services.values():
        for need in service.needs:
            assert need not in release.services or not release.services[need].optional


@pytest.mark.parametrize("unit, path", [
    ("x.service", "/system.slice/x.service"),
    ("postgresql@15-main.service",
     "/system.slice/system-postgresql.slice/postgresql@15-main.service"),
    ("bm-x@0.service", "/system.slice/system-bm\\x2dx.slice/bm-x@0.service")])
def test_default_cgroup_of_a_unit(unit: str, path: str) -> None:
    assert default_path(unit) == path


@pytest.mark.parametrize("more, word", [
    ({"services": "tika xmpp"}, "optional_services=none"),
    ({"optional_services": "none tika"}, "none"), ({"services": "core bogus"}, "bogus"),
    ({"version": "new"}, "release"), ({"version": "6.1"}, "(3.x, 4.x, 5.x)"),
    ({"version": "2.9"}, "not a supported release"), ({"shared_dirs": "/a b"}, "absolute path"),
    ({"update_timeout": "long"}, "update_timeout")])
def test_invalid_parameters_are_configuration_errors(
        mailnode: Node, more: dict[str, str], word: str) -> None:
    answer = mailnode.start(**more)
    assert answer.code == 6 and word in answer.reason
    assert mailnode.probe(**more).code == 7 and mailnode.stop(**more).code == 0


@given(st.text(max_size=40))
def test_parameter_types_accept_or_reject_any_text(text: str) -> None:
    for kind in (Paths(), Release()):
        try:
            kind.parse(text)
        except Invalid as error:
            assert "\n" not in str(error)


def test_paths_and_release_are_parsed() -> None:
    assert Paths().parse("/a/ /b,/a") == ("/a", "/b")
    assert Release().parse("4.9") == "4.9" and Release().parse("auto") == "auto"
