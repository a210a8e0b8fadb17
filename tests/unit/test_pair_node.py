# SPDX-License-Identifier: GPL-2.0-or-later
"""Commands on either node, and the keys with which `mailha setup` logs in."""

from __future__ import annotations

import importlib
import json
import os
import pkgutil
import re
import subprocess
import sys

import pytest
import this_host
from fake_machine import FakeMachine
from pathlib import Path

import mailha
from mailha.cli.setup_answer import serve_request
from mailha.common import errors
from mailha.node import commands, login_text
from mailha.node.machine import Machine
from mailha.pair import calls, keys, ssh
from mailha.pair.node import CommandFailed, Node, NodeUnreachable, local
from mailha.peering import peers
from mailha.site.hardware import devices


def node_with_reply(**reply):
    """Return the other node, whose ssh gives this reply."""
    machine = FakeMachine()
    machine.children.answer(["ssh"], **reply)
    return Node(machine, "bob", "192.0.2.12")


@pytest.mark.parametrize("method", ["script", "read", "names", "exists", "has_program"])
@pytest.mark.parametrize(
    "reply",
    [{"code": 255, "stderr": b"No route to host"}, {"takes": 999}],
    ids=["ssh fails", "timeout"],
)
def test_unreachable_node_raises_instead_of_returning_false(method, reply):
    with pytest.raises(NodeUnreachable, match="bob does not answer"):
        getattr(node_with_reply(**reply), method)("/etc/imapd.conf")


def test_failed_command_on_a_reachable_node_returns_false():
    other = node_with_reply(code=1, stdout=login_text.BEGIN, stderr=b"mailha: no such file")
    assert not other.succeeds(["x"]) and not other.exists("/x")
    with pytest.raises(CommandFailed, match="on bob: no such file"):
        other.run(["x"])


def test_program_that_exits_like_ssh_is_not_taken_for_a_dead_node():
    other = node_with_reply(code=255, stdout=login_text.BEGIN + login_text.END + b"255;")
    assert not other.succeeds(["ssh-keygen", "-t", "ed25519"])
    with pytest.raises(NodeUnreachable):
        node_with_reply(code=255, stdout=login_text.BEGIN).succeeds(["sync"])


def test_connection_that_drops_after_the_output_is_not_taken_for_no():
    with pytest.raises(NodeUnreachable):
        node_with_reply(code=255, stdout=login_text.BEGIN + login_text.END + b"0;").exists("/etc")


def test_a_request_of_another_release_is_refused():
    def request(name):
        return json.dumps({"function": name, "arguments": {"directories": []}})

    survey = "mailha.site.inventory.survey"
    assert serve_request(FakeMachine(), request(f"{survey}.count_files")) == "[0, 0]"
    names = (
        f"{survey}.product",
        f"{survey}.gone",
        "survey.count_files",
        "mailha.gone.f",
        "os.stat",
    )
    for wrong in (*map(request, names), '{"do": "move"}', ""):
        with pytest.raises(errors.Failed, match="install the same release"):
            serve_request(FakeMachine(), wrong)


def test_request_does_not_load_all_of_setup():
    script = (
        f"import sys; sys.path[:0] = {sys.path!r}; from mailha.cli import main; "
        "main.parser(sys.argv[1:])[0].parse_args(); print(*sys.modules)"
    )
    loaded = subprocess.check_output([sys.executable, "-c", script, "setup", "--answer"], text=True)
    assert "mailha.pair.calls" in loaded and "mailha.tasks.setup.session" not in loaded


def test_reason_of_a_failed_mount_is_shown():
    machine = FakeMachine()
    machine.children.answer(
        ["mount"],
        code=32,
        stderr=b"mount: /mnt: wrong fs type, bad superblock.\n"
        b"       dmesg(1) may have more information after failed mount.\n",
    )
    with pytest.raises(errors.Failed, match="on alice: mount: /mnt: wrong fs type"):
        Node(machine, "alice").run(["mount", "/dev/sdb", "/mnt"])


def test_only_a_setup_key_is_authorized():
    for key in ("", "ssh-ed25519 AAAA admin", "ssh-ed25519 AAAA mailha-setup\nssh-rsa BBBB x"):
        with pytest.raises(errors.Failed, match="not a key from 'mailha setup'"):
            keys.authorize_key(FakeMachine(), key)


def test_key_wrapped_by_a_terminal_is_authorized(tmp_path):
    machine = FakeMachine()
    machine.files = Machine(str(tmp_path)).files
    machine.children.answer(["sh"], stdout=b"/moduli//ssh_host_rsa_key.pub/")
    machine.children.answer(["ssh-keygen"], stdout=b"SHA256:x")
    assert keys.authorize_key(machine, "ssh-ed25519 AAAA\nBBBB mailha-\nsetup") == "SHA256:x"
    assert "ssh-ed25519 AAAABBBB mailha-setup" in machine.files.read(peers.AUTHORIZED_KEYS).decode()


@pytest.mark.parametrize("fips, kind", [(False, "ssh-ed25519"), (True, "ecdsa-sha2-nistp256")])
def test_setup_uses_ecdsa_if_fips_forbids_ed25519(tmp_path, monkeypatch, fips, kind):
    this_host.require("ssh-keygen")
    if fips:
        (tmp_path / "ssh-keygen").write_text(
            '#!/bin/sh\ncase "$*" in *"-t ed25519"*) echo "not allowed in FIPS mode" >&2; exit 255'
            ' ;; esac\nexec /usr/bin/ssh-keygen "$@"\n'
        )
        (tmp_path / "ssh-keygen").chmod(0o700)
    monkeypatch.setattr(commands, "ENVIRONMENT", {"PATH": f"{tmp_path}:/usr/bin:/bin"})
    monkeypatch.setattr(keys, "DIRECTORY", f"{tmp_path}/setup")
    monkeypatch.setattr(keys, "KEY", f"{tmp_path}/setup/key")
    monkeypatch.setattr(devices, "KEY", f"{tmp_path}/etc/key")
    alice, bob = Node(Machine(), "alice"), FakeMachine()
    bob.files = Machine(str(tmp_path)).files
    bob.children.answer(["sh"])
    bob.children.answer(["mailha"])
    keys.authorize_peer(alice, Node(bob, "bob"))
    key = keys.public_key(Machine())
    assert key.startswith(f"{kind} ") and key in bob.children.ran[-1].argv[-1]
    keys.authorize_key(bob, key)
    assert key in bob.files.read(peers.AUTHORIZED_KEYS).decode()
    assert devices.share_key([alice]).startswith(f"{kind} ")


def test_fingerprint_is_found_for_a_capitalized_name(tmp_path, monkeypatch):
    """Regression: ssh stores 'Bob' as 'bob', so no fingerprint was shown."""
    this_host.require("ssh-keygen")
    subprocess.run(
        [
            "sh",
            "-euc",
            "ssh-keygen -q -t ecdsa -N '' -f key; echo bob $(cat key.pub) "
            ">known; ssh-keygen -H -f known",
        ],
        cwd=tmp_path,
        check=True,
    )
    monkeypatch.setattr(keys, "KNOWN_HOSTS", f"{tmp_path}/known")
    assert keys.fingerprint(Machine(), "Bob") == peers.fingerprint(
        (tmp_path / "key.pub").read_text()
    )


def test_setup_also_uses_the_default_key_of_root(tmp_path, monkeypatch):
    """Regression: 'ssh root@bob' worked, but setup reported "Permission denied"."""
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh/id_ed25519").touch()
    assert f"IdentityFile={tmp_path}/.ssh/id_ed25519" in ssh.login("bob")


def test_wait_for_a_login_does_not_fail_twice_as_often_with_an_agent(monkeypatch):
    monkeypatch.setenv("SSH_AUTH_SOCK", "/run/agent")
    monkeypatch.setattr(ssh, "_agent_helps", {})
    machine = FakeMachine()
    refusal = b"Received disconnect: Too many authentication failures\nDisconnected from bob\n"
    machine.children.answer(["ssh"], code=255, stderr=refusal)
    for _ in range(3):
        with pytest.raises(NodeUnreachable, match="Permission denied"):
            Node(machine, "bob", "bob").run(["true"])
    with_agent = ["IdentityAgent=none" not in ran.argv for ran in machine.children.ran]
    assert with_agent == [False, True, False, False]


def test_remote_functions_have_distinct_names():
    marked = 0
    for module in pkgutil.walk_packages(mailha.__path__, "mailha."):
        source = Path(importlib.import_module(module.name).__file__).read_text()
        marked += len(re.findall(r"(?m)^@(calls\.)?remote$", source))
    assert marked == len(calls.FUNCTIONS)


@pytest.mark.parametrize(
    "name",
    """kernel_modules.boot_problems lock.holder files.rewrite blocks.fingerprint blocks.is_claimed
    blocks.overwrite_start blocks.read blocks.read_block""".split(),
)
def test_request_between_two_releases_keeps_its_name(name):
    assert calls.name_of(calls.find(name)) == name


@pytest.mark.parametrize("name", ["plain", " two words ", "-rf", "a\nb", "$(id)'*", "\udcff"])
def test_file_operations_take_any_name(tmp_path, name):
    node, directory = Node(Machine(), "alice"), tmp_path / name
    path = f"{directory}/{name}"
    assert node.read(path) is None and node.names(str(directory)) == []
    node.write(path, " text\r\n", 0o600)
    assert node.read(path) == " text\r\n" and node.names(str(directory)) == [name]
    assert (directory / name).stat().st_mode & 0o777 == 0o600
    node.remove(path, path)
    assert not node.exists(path)


def test_failure_is_not_an_empty_answer(tmp_path):
    node = Node(Machine(), "alice")
    with pytest.raises(CommandFailed, match="Is a directory"):
        node.read(str(tmp_path))
    with pytest.raises(CommandFailed, match="no-such-program"):
        node.run(["no-such-program"], accept=(0, 1))


def test_node_keeps_its_cluster_name_after_a_change_of_the_host_name():
    machine = FakeMachine()
    nodes = b"nodelist {\nnode {\n name: alice\n}\nnode {\n name: bob.example\n}\n}\n"
    machine.files.put(peers.COROSYNC, nodes)
    assert local(machine).name == os.uname().nodename.partition(".")[0]
    machine.files.put(f"{peers.PEERS}/bob.example", b"")
    assert local(machine).name == "alice"
