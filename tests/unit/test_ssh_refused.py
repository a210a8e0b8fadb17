# SPDX-License-Identifier: GPL-2.0-or-later
"""A node that is online, but refuses SSH, needs no new machine."""

from __future__ import annotations

import pytest
from fake_pair import serving_pair

from mailha.pair.paths import KEY

REFUSED = b"ssh: connect to host bob port 22: Connection refused"


def output_without_ssh(pair, line, stderr):
    for program in ("ssh", "/usr/bin/ssh"):
        pair.alice.children.answer([program], code=255, stderr=stderr)
    code, out, err = pair.run(line, on="alice", stdin="yes\n")
    assert code != 0
    return " ".join((out + err).split())


@pytest.mark.parametrize("line", ["grow --yes", "update --yes", "status --probe", "setup"])
@pytest.mark.parametrize("stderr", [REFUSED, REFUSED.replace(b"refused", b"timed out")])
def test_port_is_named_with_the_way_to_change_it(line, stderr):
    text = output_without_ssh(serving_pair(), line, stderr)
    assert "port 22" in text and "mailha sync pair bob" in text and "--port" in text
    assert "replace" not in text and "power it on" not in text


@pytest.mark.parametrize("line", ["grow --yes", "status --probe"])
def test_new_host_key_of_an_online_node_needs_no_new_machine(line):
    stderr = b"REMOTE HOST IDENTIFICATION HAS CHANGED!\nHost key verification failed."
    text = output_without_ssh(serving_pair(), line, stderr)
    assert "mailha replace" not in text and "mailha sync pair bob" in text


@pytest.mark.parametrize("stderr", [REFUSED, b"root@bob: Permission denied (publickey)."])
def test_remedy_needs_no_root_login_which_a_pair_does_not_have(stderr):
    text = output_without_ssh(serving_pair(), "status --probe", stderr)
    assert "run 'mailha setup' on alice" in text


def test_task_during_the_boot_of_the_other_node_leaves_no_unfinished_setup():
    """sshd starts before the cluster, which must confirm the task's key."""
    pair = serving_pair()
    pair.bob.power_off()
    text = output_without_ssh(pair, "grow --yes", b"root@bob: Permission denied (publickey).")
    assert "bob is not online in the cluster" in text and "PermitRootLogin" not in text
    assert not pair.alice.files.exists(KEY), "check would report an unfinished setup"
