# SPDX-License-Identifier: GPL-2.0-or-later
"""The login to the other node works with any SSH agent, and with any shell of root."""

import os
import re

import pytest
from two_machines import CHECKOUT

from mailha.pair import ssh
from mailha.pair.copying import rsync
from mailha.pair.node import NodeUnreachable
from mailha.peering.ssh import close_shared
from twonode import layer

SHELLS = layer.Recipe("shells", ("zsh", "fish", "tcsh"))

AGENT_WITH_SIX_KEYS = """export SSH_AUTH_SOCK=/run/agent; ssh-agent -a /run/agent >/dev/null
for n in 1 2 3 4 5 6; do ssh-keygen -q -t ed25519 -N '' -f /tmp/key$n; ssh-add -q /tmp/key$n; done
"""


def log_out(machines):
    close_shared(machines.alice.machine, ssh.login(machines.bob.address))


@pytest.mark.parametrize(
    "source", ["environment", pytest.param("ssh_config", marks=pytest.mark.weekly)]
)
def test_agent_with_many_keys_does_not_lock_mailha_out(machines, monkeypatch, source):
    alice, bob = machines.alice, machines.nodes[1]
    alice.sh(AGENT_WITH_SIX_KEYS)
    monkeypatch.setenv("SSH_AUTH_SOCK", "/run/agent")
    if source == "ssh_config":
        monkeypatch.delenv("SSH_AUTH_SOCK")
        alice.write("/root/.ssh/config", "IdentityAgent /run/agent\n")
    assert bob.run(["hostname"]) == "bob"

    def accept_only(key):
        log_out(machines)
        monkeypatch.setattr(ssh, "_agent_helps", {})
        machines.bob.write("/root/.ssh/authorized_keys2", key, 0o600)

    accept_only(alice.read("/tmp/key2.pub"))
    assert bob.run(["hostname"]) == "bob"
    accept_only("")
    with pytest.raises(NodeUnreachable, match="Permission denied"):
        bob.run(["hostname"])


@pytest.mark.weekly
def test_lines_of_the_manual_admit_root_only_from_the_nodes(machines):
    lines = re.search(r"Match Address .*\n.*\n", (CHECKOUT / "docs/setup.md").read_text())[0]
    machines.bob.write("/root/sshd_config", f"PermitRootLogin no\n{lines}")
    for client, is_refused in (("192.0.2.11", False), ("192.0.2.13", True)):
        settings = machines.bob.sh(f"sshd -T -f /root/sshd_config -C addr={client}")
        assert ("permitrootlogin no\n" in settings.lower()) == is_refused


@pytest.mark.weekly
class TestShells:
    @pytest.fixture
    def machine_layers(self):
        return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), SHELLS, print)]

    @pytest.mark.parametrize("shell", ["dash", *SHELLS.packages])
    def test_shell_does_not_change_a_command(self, machines, shell):
        alice, bob = machines.nodes
        machines.bob.sh(f"usermod -s /usr/bin/{shell} root")
        assert bob.run(["printenv", "SHELL"]).endswith(shell)
        words = [os.fsdecode(bytes(range(1, 256))), "", "a\n\n", r"\\ \' \c !! !a", "x " * 30000]
        assert bob.attempt(["printf", r"%s\0", *words]).stdout.split("\0")[:-1] == words
        assert bob.attempt(["sh", "-c", "cat\nexit 3"], stdin="text") == (3, "text", "")
        alice.write("/root/a file", "text")
        rsync(alice, bob, ["--archive", "--exclude=/*/"], "/root/a file", "/root/a file")
        assert bob.read("/root/a file") == "text"
