# SPDX-License-Identifier: GPL-2.0-or-later
"""Text that root's login shell prints on the other node disturbs nothing.

bash and rsync are real. The stand-in for ssh runs the startup file and then the command.
"""

from __future__ import annotations

import base64
import json
import os
import shlex
import ssl

import pytest
from sync_pair_of_nodes import RESOURCE, Nodes

from mailha.alerts import selftest
from mailha.check import node as facts
from mailha.cli import check
from mailha.common import errors
from mailha.node import commands
from mailha.node.machine import Machine
from mailha.pair.copying import rsync
from mailha.pair.node import CommandFailed, Node, NodeUnreachable
from mailha.peering import ssh
from mailha.peering.peers import Peer
from mailha.status.report import StatusReport
from mailha.steps import witness
from mailha.sync import link, pairing
from mailha.sync.settings import SyncPlaces
from mailha.tasks.setup.steps import vote
from mailha.why.record import NodeRecord

TEXTS = {"line": r" 10:00 up 3 days\n", "no newline": "Welcome",
         "escapes and Latin-1": r"\033[1mGr\374\337e\033[0m\r\0 [",
         "JSON": r'{"ip": "192.0.2.1"}\n["a"]{"'}


@pytest.fixture
def bashrc(tmp_path, monkeypatch):
    """The startup file of the shell that `ssh` starts."""
    (tmp_path / "ssh").write_text(
        '#!/bin/bash\nwhile [ "$1" != bob ]; do shift; done; shift\n'
        f'. {tmp_path}/bashrc; eval "$*"\n')
    (tmp_path / "ssh").chmod(0o700)
    (tmp_path / "sync").symlink_to("/bin/true")
    monkeypatch.setitem(commands.ENVIRONMENT, "PATH", f"{tmp_path}:/usr/bin:/bin")
    return tmp_path / "bashrc"


@pytest.fixture(params=TEXTS)
def bob(request, bashrc):
    """A node whose shell prints before and after each command, on stdout and stderr."""
    text = shlex.quote(TEXTS[request.param])
    bashrc.write_text(f"show() {{ printf {text}; printf {text} >&2; }}; show; trap show EXIT\n")
    return Node(Machine(), "bob", "bob")


def reply_with(bashrc, program, text):
    with bashrc.open("a") as file:
        file.write(f"{program}() {{ printf '%s\\n' {shlex.quote(text)}; }}\n")


def test_output_and_error_are_those_of_the_script(bob):
    assert (bob.script("cat", stdin="a\nb"), bob.script(":")) == ("a\nb", "")
    with pytest.raises(CommandFailed, match="^on bob: no space$"):
        bob.script("echo no space >&2; exit 3")
    with pytest.raises(CommandFailed, match="exited with code 1$"):
        bob.script("false")


def test_each_byte_of_an_argument_arrives(bashrc):
    bashrc.touch()
    words = [os.fsdecode(bytes(range(1, 256))), "", "line\n"]
    output = Node(Machine(), "bob", "bob").attempt(["printf", r"%s\0", *words]).stdout
    assert output.split("\0")[:-1] == words


def test_rsync_copies_in_both_directions(bob, tmp_path):
    alice, data = Node(Machine(), "alice"), os.urandom(1 << 20)
    (tmp_path / "first").write_bytes(data)
    rsync(alice, bob, [], f"{tmp_path}/first", f"{tmp_path}/second")
    rsync(bob, alice, [], f"{tmp_path}/second", f"{tmp_path}/third")
    assert (tmp_path / "third").read_bytes() == data
    with pytest.raises(CommandFailed, match="^on alice: rsync: .*absent.*No such file"):
        rsync(bob, alice, [], f"{tmp_path}/absent", f"{tmp_path}/third")


def test_config_sync_replicates(bob, bashrc, tmp_path, monkeypatch):
    nodes = Nodes(tmp_path, monkeypatch)
    login = [f"{tmp_path}/ssh", "bob", *link.command(None)]
    monkeypatch.setattr(link, "command", lambda peer, shared="": login)
    nodes.alice.write("/etc/app/file", "1")
    nodes.start()
    try:
        assert nodes.query("push", timeout=60)["reason"] == ""
    finally:
        nodes.stop()
    link.PeerLink(nodes.alice.machine, Peer("bob", "bob")).fetch(
        SyncPlaces(RESOURCE), "/etc/app/file", f"{tmp_path}/fetched", 60)
    assert (tmp_path / "fetched").read_text() == "1"


def test_json_replies_are_found(bob, bashrc, tmp_path):
    for command, reply in {
            ssh.FACTS: facts.Facts("bob", 0).to_json(),
            ssh.STATUS: StatusReport("bob", 0).to_json(),
            ssh.ALERT: json.dumps(vars(selftest.AlertTestResult())),
            ssh.RECORD: NodeRecord("bob", {"file": b"x"}).to_json(),
            ssh.VISIT: '[{"name": "IMAP"}]'}.items():
        reply_with(bashrc, "mailha", reply)
        assert list(ssh.run_remote(Machine(str(tmp_path)), "bob", command, 60)) == [reply.encode()]


def test_facts_from_the_administrators_own_ssh_are_read(bob, bashrc, tmp_path):
    reply_with(bashrc, "mailha", facts.Facts("bob", 0).to_json())
    Node(Machine(), "alice").script(f"ssh bob {ssh.FACTS} >{tmp_path}/facts")
    assert check._read(f"{tmp_path}/facts").node == "bob"


def test_pairing_gets_only_the_offer(bob, tmp_path):
    assert pairing._run_remote([f"{tmp_path}/ssh", "bob"], "cat", "offer") == "offer"


def test_pairing_shows_the_errors_of_the_other_node_without_the_marks(bashrc, tmp_path, capfd):
    bashrc.write_text("")
    pairing._run_remote([f"{tmp_path}/ssh", "bob"], "echo problem >&2")
    assert capfd.readouterr() == ("", "problem\n")


def test_certificates_of_the_witness_are_found(bob, bashrc):
    for length in (680, 681, 682):      # 680 fills the last line, and needs no padding
        der = b"\x30\x82" + length.to_bytes(2, "big") + bytes(length)
        reply_with(bashrc, witness.SIGN, base64.encodebytes(der).decode().strip())
        assert base64.b64decode(vote.request(Machine(), "bob", witness.SIGN)) == der
    pem = "Certificate:\n    Data:\n" + ssl.DER_cert_to_PEM_cert(der)
    reply_with(bashrc, witness.AUTHORITY, pem)
    assert vote.request(Machine(), "bob", witness.AUTHORITY) == f"{pem}\n"


@pytest.mark.parametrize("code", [0, 1])
def test_shell_that_exits_is_quoted_and_is_not_an_answer(bashrc, code):
    bashrc.write_text(f"echo Log in as admin; exit {code}")
    with pytest.raises(NodeUnreachable, match="printed 'Log in as admin'.*/root/.bashrc"):
        Node(Machine(), "bob", "bob").exists("/")
    with pytest.raises(errors.Failed, match="Log in as admin"):
        vote.request(Machine(), "bob", witness.SIGN)
