# SPDX-License-Identifier: GPL-2.0-or-later
"""The readers of `sshd -T` and `ssh -G`. OpenSSH's keywords may have any case."""

import pytest
from fake_machine import FakeMachine
from scripted_node import ScriptedNode

from mailha.common import errors
from mailha.pair import keys, ssh
from mailha.steps import config_sync

SSHD = "Port 2222\nListenAddress [::]:2222\nListenAddress 0.0.0.0:2222\n"
"""From OpenSSH 10.6. Earlier releases print it in lower case."""


@pytest.mark.parametrize("output", [SSHD, SSHD.lower()])
def test_own_port_is_not_taken_for_that_of_the_peer(output):
    node = ScriptedNode("alice", {"is-active": errors.Failed("inactive"), "sshd -T": output})
    assert config_sync._sshd_port(node, "22") == "2222"


@pytest.mark.parametrize("names", ["hostname port identityagent", "HostName Port IdentityAgent"])
def test_settings_of_the_client_are_found(monkeypatch, names):
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    output = "user root\n{} Bob\n{} 2222\n{} /run/agent\n".format(*names.split())
    machine = FakeMachine()
    machine.children.answer(["ssh", "-G"], stdout=output.encode())
    settings = keys.ssh_settings(ScriptedNode("alice", {"ssh -G": output}), "bob")
    assert (settings["hostname"], settings["port"]) == ("Bob", "2222")
    assert ssh._has_agent(machine, "bob")
