# SPDX-License-Identifier: GPL-2.0-or-later
"""The other node accepts the key of a task only while the cluster has its hash."""

from __future__ import annotations

import hashlib

import pytest
from cli_machine import call
from test_cli_check import node, proof_result  # noqa: F401

from mailha.cluster import pacemaker
from mailha.common import errors
from mailha.node.files import Files
from mailha.pair import access
from mailha.peering.peers import AUTHORIZED_KEYS

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIDcJ0oGxRr1vM0S0m1G3cQ2Zq5y3WmG9o5mQ0m0v7x1a"
DIGEST = hashlib.sha256(KEY.encode()).hexdigest()


def announce(machine, name, value):
    machine.children.answer([pacemaker.ATTRIBUTES, "--name", name],
                            stdout=f'name="{name}" host="bob" value="{value}"\n'.encode())


@pytest.mark.parametrize("digest, seconds", [("", 0), ("0" * 64, 60), (DIGEST, -1)])
def test_pairing_key_alone_gains_no_login(node, digest, seconds):  # noqa: F811
    announce(node, access.ATTRIBUTE, digest and f"{digest}:{node.clock.wall() + seconds:.0f}")
    with pytest.raises(errors.Failed, match="has announced this key"):
        access.accept(node, KEY)
    assert not node.files.exists(AUTHORIZED_KEYS)


def test_announced_key_expires_and_replaces_only_expired_ones(node, tmp_path):  # noqa: F811
    node.files = Files(str(tmp_path))
    kept = ["ssh-rsa AAAA admin", 'expiry-time="299901010000" ssh-rsa BBBB mailha-task']
    node.files.make_directory("/root/.ssh")
    node.files.write_atomic(AUTHORIZED_KEYS, "\n".join(
        [*kept, 'expiry-time="197001010000" ssh-rsa CCCC mailha-task', ""]).encode())
    announce(node, access.ATTRIBUTE, f"{DIGEST}:{node.clock.wall() + 60:.0f}")
    access.accept(node, f"{KEY}\n")
    *others, added = node.files.read(AUTHORIZED_KEYS).decode().splitlines()
    assert others == kept and added.startswith('expiry-time="') and KEY in added


def test_a_task_is_refused_while_one_runs_on_the_other_node(node):  # noqa: F811
    announce(node, "mailha-task", "update")
    result = call(node, "switchover", "--yes")
    assert result.code == 1 and "'mailha update' is running on bob" in result.err
