# SPDX-License-Identifier: GPL-2.0-or-later
"""On bad input, ocf:mailha:kopano prints one reason and starts nothing."""

from __future__ import annotations

import errno
import os
from typing import Any, Callable, Dict, List

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from kopano_machine import ADDRESS, NAMES, RESOURCE, unit
from kopano_node import Node

from mailha.products.kopano import agent, validation
from mailha.products.kopano.profile import DEFAULT_SERVICES, SERVICES
from mailha.services import data

# The caller and the resource name


@pytest.mark.parametrize("action", ["start", "stop", "monitor", "reload-agent"])
def test_actions_on_the_node_need_root(
        node: Node, monkeypatch: pytest.MonkeyPatch, action: str) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 65534)
    answer = node.call(action)
    assert answer.code == 4
    assert "must run as root" in answer.reason and "65534" in answer.reason
    assert node.launched() == []


def test_validate_needs_no_root(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 65534)
    assert node.call("validate-all").code == 0


@pytest.mark.parametrize("name", ["", "../../etc/passwd", ".hidden", "-r", "a\nb", "a/b"])
def test_resource_name_must_be_a_valid_file_name(
        node: Node, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    original = node.environment
    monkeypatch.setattr(node, "environment",
                        lambda **more: {**original(**more), "OCF_RESOURCE_INSTANCE": name})
    before = node.state()
    for action in ("start", "stop", "monitor"):
        answer = node.call(action)
        assert answer.code == 1 and "not a valid resource name" in answer.reason
    assert node.state() == before


def test_empty_parameter_counts_as_unset(node: Node) -> None:
    empty = {parameter.name: "" for parameter in agent.AGENT.parameters
             if parameter.name != "data_dir"}
    node.started(**empty)
    assert sorted(node.launched()) == sorted(DEFAULT_SERVICES)


# validate-all: the same findings, and never a ban

FINDINGS: List[Any] = [
    (lambda node: setattr(unit(node.machine, "ical"), "load", "masked"), 5, "unmask"),
    (lambda node: setattr(node.machine.systemd, "is_running", False), 5, "manager=direct"),
    (lambda node: node.machine.files.remove("/usr/sbin/kopano-ical"), 5, "install kopano-ical"),
    (lambda node: node.write("ical", "server_bind = 192.0.2.100\n"), 5, "ical_listen"),
    (lambda node: node.machine.unmount(str(node.data)), 1, "Filesystem"),
    (lambda node: node.machine.sockets.addresses.discard(ADDRESS), 1, "IPaddr2"),
]


@pytest.mark.parametrize("spoil, code, word", FINDINGS)
def test_validate_warns_and_fails_only_at_level_10(
        node: Node, spoil: Callable[[Node], None], code: int, word: str) -> None:
    spoil(node)
    before = node.state()
    answer = node.call("validate-all")
    assert answer.code == 0 and word in answer.log and "WARNING: " in answer.log
    deep = node.call("validate-all", level=10)
    assert deep.code == code and word in deep.reason
    assert node.state() == before and node.launched() == []


def test_validate_rejects_invalid_parameters(node: Node) -> None:
    answer = node.call("validate-all", services="server server", manager="upstart")
    assert answer.code == 6
    assert "services" in answer.reason and "manager" in answer.reason


def test_validate_on_a_healthy_node_has_no_warning(node: Node) -> None:
    answer = node.call("validate-all", level=10)
    assert answer.code == 0 and "WARNING" not in answer.log


def test_all_findings_are_reported_with_the_most_severe_first(node: Node) -> None:
    unit(node.machine, "gateway").load = "not-found"
    node.machine.sockets.addresses.discard(ADDRESS)
    node.machine.unmount(str(node.data))
    call = node.handler_call("validate-all")
    machine: Any = node.machine
    reasons = [str(finding) for finding in validation.findings(call, machine)]
    assert "kopano-gateway.service" in reasons[0]
    assert sum(ADDRESS in finding for finding in reasons) >= 2
    assert "not a mount point" in reasons[-1]


# Parameter values

NASTY = ["'; rm -rf /", "a\nb", "-x", "\udcff\udcfe", "x" * 5000, "\x1b[31m",
         "server\u2028spooler", "../..", "/"]


@pytest.mark.parametrize("name", [parameter.name for parameter in agent.AGENT.parameters])
def test_no_text_in_a_parameter_breaks_the_agent(node: Node, name: str) -> None:
    for text in NASTY:
        more = {name: text}
        assert node.call("validate-all", **more).code in (0, 6)
        assert node.probe(**more).code in (0, 5, 7)
        answer = node.start(**more)
        if answer.code == 6:
            assert name in answer.reason and len(answer.reason) <= 1000
        else:
            assert answer.code in (0, 1, 5)
        assert node.stop(**more).code == 0
        assert node.alive() == []


# Configuration files

TEXTS = st.lists(st.one_of(
    st.binary(max_size=20),
    st.sampled_from([b"server_listen", b"server_bind", b"imap_listen", b"mysql_host", b"=", b" ",
                     b"\n", b"#", b"!include ", b"/etc/kopano/gateway.cfg", b"*:236", b"localhost",
                     b"[::1]:143", b"\x00", b"$HOME", b"log_file", b"pid_file", b"99999999"])),
    max_size=12).map(b"".join)


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(name=st.sampled_from(["server", "gateway", "dagent", "ical", "spooler"]), text=TEXTS)
def test_no_configuration_file_breaks_the_agent(node: Node, name: str, text: bytes) -> None:
    path = f"/etc/kopano/{name}.cfg"
    original = node.machine.files.content[path]
    node.machine.files.put(path, text)
    try:
        assert node.probe().code == 7
        answer = node.start(timeout=20)
        assert answer.code in (0, 1, 5)
        if answer.code == 5:
            assert path in answer.reason
        assert node.stop().code == 0
        assert node.alive() == [] and not node.is_marked()
    finally:
        node.machine.files.put(path, original)


@pytest.mark.parametrize("name, text, words", [
    ("server", "server_listen = mail.example.org:236\n", ["server.cfg line 1", "server_listen",
                                                          "mail.example.org", "address"]),
    ("server", "server_listen = *:99999\n", ["server.cfg line 1", "server_listen", "port"]),
    ("server", "mysql_port = many\n", ["server.cfg line 1", "mysql_port"]),
    ("dagent", "lmtp_listen = 192.0.2.100:lmtp\n", ["dagent.cfg line 1", "lmtp_listen"]),
    ("gateway", "imap_listen = [::1\n", ["gateway.cfg line 1", "imap_listen", "bracket"]),
    ("ical", "no assignment at all\n", ["ical.cfg", "restore"]),
    ("gateway", "!include missing.cfg\n", ["/etc/kopano/missing.cfg", "gateway.cfg line 1"])])
def test_reason_names_file_key_and_remedy(
        node: Node, name: str, text: str, words: List[str]) -> None:
    node.write(name, text)
    node.refuses(5, *words)


def test_unreadable_configuration_file_is_refused(node: Node) -> None:
    node.machine.files.failing["/etc/kopano/server.cfg"] = errno.EIO
    node.refuses(5, "cannot read /etc/kopano/server.cfg", os.strerror(errno.EIO))


def test_unit_that_reads_another_file_is_refused(node: Node) -> None:
    unit(node.machine, "gateway").properties["commands"] = [
        ["/usr/sbin/kopano-gateway", "-F", "-c", "/srv/gateway.cfg"]]
    node.refuses(5, "kopano-gateway.service reads /srv/gateway.cfg", "config_dir",
                 "systemctl edit")


def test_service_of_another_resource_is_refused(node: Node) -> None:
    node.machine.files.put("/run/mailha/active/kopano_leaves", (
        "format 1\nmanager systemd\nservice ical\nunit kopano-ical.service\nend\n").encode())
    ical = unit(node.machine, "ical").program
    assert ical is not None
    node.machine.processes.run(ical, cgroup="/system.slice/kopano-ical.service")
    answer = node.start()
    assert answer.code == 5 and node.launched() == []
    assert "'ical'" in answer.reason and "'kopano_leaves'" in answer.reason


@pytest.mark.parametrize("record", [
    b"format 1\nmanager systemd\nservice ical\nunit kopano-ical.service\nend\n", b"nonsense"])
def test_record_of_a_removed_resource_is_ignored(node: Node, record: bytes) -> None:
    node.machine.files.put("/run/mailha/active/renamed", record)
    assert node.start().code == 0


def test_clone_is_a_configuration_error(node: Node) -> None:
    node.refuses(6, "clone of 2 instances", "clone-max=1", CRM_meta_clone_max="2")


def test_start_without_kopano_is_refused(node: Node) -> None:
    for name in NAMES:
        node.machine.files.remove(f"/usr/sbin/kopano-{name}")
        unit(node.machine, name).load = "not-found"
    node.refuses(5, "kopano-server.service", "install kopano-server")


def test_hanging_package_database_delays_the_start_briefly(node: Node) -> None:
    node.machine.children.answer(["dpkg-query"], takes=10_000)
    node.machine.children.answer(["rpm"], takes=10_000)
    node.machine.children.answer(["/usr/sbin/kopano-server", "-V"],
                                 stdout=b"kopano-server 8.7.25\n")
    answer = node.start()
    assert answer.code == 0 and answer.seconds < 120


@pytest.mark.parametrize("hanging", ["work", "marker"])
def test_dead_data_disk_is_refused(node: Node, hanging: str) -> None:
    if hanging == "marker":
        node.machine.unmount(str(node.data))
    node.machine.children.hanging.add(hanging)
    node.refuses(1, str(node.data), "did not respond", "state D")
    assert node.stop().code == 0


def test_marker_replaces_a_mount_point(node: Node) -> None:
    node.machine.unmount(str(node.data))
    node.machine.mount(str(node.data.parent), "ext4", "/dev/drbd1")
    node.refuses(1, data.MARKER)
    node.machine.files.put(f"{node.data}/{data.MARKER}", b"")
    node.started()
    assert node.monitor().code == 0
    node.machine.unmount(str(node.data.parent))
    assert node.monitor().code == 1


def test_system_disk_is_accepted_without_require_mount(node: Node) -> None:
    node.machine.unmount(str(node.data))
    node.started(require_mount="false")
    assert node.monitor(require_mount="false").code == 0


def test_attachments_on_the_system_disk_are_refused(node: Node) -> None:
    """The whitepaper makes this mistake: each node then has different attachments."""
    text = node.machine.files.content["/etc/kopano/server.cfg"].decode()
    node.write("server", text.replace(f"{node.data}/attachments", "/srv/attachments"))
    node.refuses(1, "/srv/attachments", "data_dir", "/etc/kopano/server.cfg")
    node.machine.mount("/srv", "xfs", "/dev/drbd2")
    node.started()


def test_frontends_need_no_data(make_node: Callable[..., Node]) -> None:
    node = make_node(names=("gateway", "ical"))
    node.machine.unmount(str(node.data))
    node.database.die()
    node.started()
    assert node.monitor(10).code == 0 and node.monitor(20).code == 0


def test_missing_run_kopano_is_created(node: Node) -> None:
    node.machine.files.directories -= {"/run/kopano", "/var/run/kopano"}
    node.started()
    [command] = [ran.argv for ran in node.machine.children.ran if ran.argv[0] == "install"]
    assert command[-1] == "/run/kopano" and "0775" in command


def test_every_service_of_the_profile_can_be_named(node: Node) -> None:
    parameters: Dict[str, str] = {"services": " ".join(SERVICES)}
    assert node.call("validate-all", **parameters).code == 0


def test_record_in_a_later_format_is_reported_and_ignored(node: Node) -> None:
    node.machine.files.put(f"/run/mailha/active/{RESOURCE}", b"format 9\n")
    answer = node.probe()
    assert answer.code == 7 and f"/run/mailha/active/{RESOURCE}" in answer.log
