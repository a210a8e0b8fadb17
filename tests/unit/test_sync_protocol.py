# SPDX-License-Identifier: GPL-2.0-or-later
"""The sync protocol between nodes with different releases."""

from __future__ import annotations

import io
import json
import os
import sys

import pytest
from sync_node import RESOURCE, SyncNode, replicate

import mailha
from mailha.common import errors
from mailha.node.commands import ChildFailed
from mailha.peering import peers, protocol, ssh
from mailha.peering.protocol import Refused
from mailha.sync import receiving
from mailha.sync.link import SyncRequest
from mailha.sync.scanning import SyncEntry
from mailha.sync.selection import Selection

HERE = f"{os.uname().nodename} has {mailha.__version__}"
REQUEST = SyncRequest(RESOURCE, "alice", Selection(["/etc"]),
                      entries={"/etc/a": SyncEntry("/etc/a", "file", 0o644, "root", "root")})


def test_request_has_the_members_that_release_1_5_reads():
    message = REQUEST.to_message()
    assert set(message) >= set("resource node selection generation session patterns packages "
                               "services sysctl needed force whole entries unknown".split())
    assert set(message["entries"][0]) == set(
        "path kind mode owner group digest target size attributes".split())


def test_reply_has_the_members_that_release_1_5_reads(tmp_path):
    reply = replicate(SyncNode(tmp_path / "alice"), SyncNode(tmp_path / "bob"))
    assert set(reply) >= set("session differing wanted due problems conflicts unsent waiting "
                             "crowded missing".split())


def test_request_of_a_later_release_may_have_more_members():
    message = {**REQUEST.to_message(), "new": 1}
    message["entries"][0]["new"] = 1
    assert SyncRequest.from_message(message).entries == REQUEST.entries


@pytest.mark.parametrize("reply, members, invalid", [
    ({}, protocol.COMPARED, "differing"),
    ({"differing": [{"path": "/etc/a"}]}, protocol.COMPARED, "differing"),
    ({"copies": [7]}, protocol.COPIES, "copies"),
    ({"hooks": []}, protocol.HOOKS, "hooks"),
    ({"code": "0"}, protocol.FETCHED, "code"),
    ({"refused": "busy"}, protocol.FETCHED, "reason"),
    ({"error": "full"}, protocol.FETCHED, "remedy")])
def test_incomplete_reply_error_names_both_releases(monkeypatch, reply, members, invalid):
    with monkeypatch.context() as later:
        later.setattr(mailha, "__version__", "9.0.0")
        line = protocol.pack(reply)
    with pytest.raises(Refused) as raised:
        protocol.unpack("bob", line, members)
    assert raised.value.reason == (f"bob has mailha 9.0.0 and {HERE}, and the reply from bob has "
                                   f"no valid '{invalid}'")


def test_truncated_reply_is_a_clear_error():
    with pytest.raises(Refused, match="the reply from bob cannot be read"):
        protocol.unpack("bob", protocol.pack({"code": 0})[:-9], protocol.FETCHED)


@pytest.mark.parametrize("words, given", [
    ("", {}), ("compare", {}), ("new config", {}), ("carry config", {}), ("fetch config a", {}),
    ("compare config", 7), ("hooks config", {})])
def test_unknown_request_error_names_both_releases(tmp_path, monkeypatch, words, given):
    node, output = SyncNode(tmp_path), io.StringIO()
    with monkeypatch.context() as later:
        later.setattr(mailha, "__version__", "9.0.0")
        later.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(json.dumps(given).encode())))
        later.setattr(sys, "stderr", output)
        receiving.serve(node.machine, " ".join([*protocol.COMMAND_PREFIX, words]))
    with pytest.raises(errors.Failed) as raised:
        protocol.unpack("bob", output.getvalue().strip(), protocol.COMPARED)
    assert raised.value.reason.endswith(f"(bob has mailha 9.0.0 and {HERE})")
    assert "internal error" not in str(raised.value)


@pytest.mark.parametrize("code", [0, 1])
def test_unknown_remote_command_error_names_both_releases(tmp_path, monkeypatch, code):
    node = SyncNode(tmp_path)
    peers.write(node.machine, peers.Peer("bob", "192.0.2.2"))
    node.write("/banner", protocol.BANNER_PREFIX.decode() + '{"release":"9.0.0"}')
    monkeypatch.setattr(ssh, "PROGRAM", "/bin/sh")
    monkeypatch.setattr(ssh, "ROOT_LOGIN", ["false"])
    monkeypatch.setattr(ssh, "command", lambda peer: [
        "/bin/sh", "-c", f"cat {tmp_path}/banner; exit {code}"])
    with pytest.raises(ChildFailed, match=f"bob has mailha 9.0.0 and {HERE}"):
        list(ssh.run_remote(node.machine, "bob", ssh.FACTS, 60))
