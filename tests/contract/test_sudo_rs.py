# SPDX-License-Identifier: GPL-2.0-or-later
"""The sudo rules with the real sudo-rs, whose listing lacks the defaults and the aliases."""

import pytest
from test_steps_needs import ALLOW, COPY, WEB, copy_rules, is_allowed, sudo_findings

from mailha.check.needs import sudo
from mailha.services.contents import Contents
from mailha.steps import sudo_rules
from twonode import image, layer

pytestmark = pytest.mark.testing

BOTH = layer.Recipe("two-sudos", ("sudo", "sudo-rs"))

LIMITED = [
    f"Defaults:www-data noexec\n{ALLOW}\n",
    f"Defaults!/usr/bin/env noexec\n{ALLOW}\n",
    "Runas_Alias ADMINS = root\nwww-data ALL=(ALL, !ADMINS) NOPASSWD: /usr/bin/env\n",
]

GRANTED = ("sudo-granted", "warning", "bob")


@pytest.fixture
def machine_layers(monkeypatch):
    monkeypatch.setenv("LAB_SUITE", image.TESTING)
    return [layer.ensure(image.TESTING, BOTH, print)]


def use_sudo_rs(*hosts):
    for host in hosts:
        host.sh("ln -s /usr/lib/cargo/bin/sudo /usr/lib/cargo/bin/visudo /usr/local/bin")


def as_release_1_4(monkeypatch):
    monkeypatch.setattr(sudo, "require_original", lambda *arguments: None)


@pytest.mark.parametrize("names", ["alice bob", "alice", "bob"])
def test_standby_gets_no_rule_if_a_node_has_sudo_rs(machines, names):
    alice, bob = machines.hosts
    use_sudo_rs(*(getattr(machines, name) for name in names.split()))
    for text in (*LIMITED, f"{ALLOW}\n"):
        alice.write(WEB, text, 0o440)
        assert is_allowed(alice) == (text not in LIMITED)
        remark = copy_rules(alice, bob)
        assert "not the original sudo" in remark and "add it with visudo" in remark
        assert not bob.node.exists(COPY) and not is_allowed(bob)
        assert [check for check, _, _ in sudo_findings(alice, bob)] == ["sudo-rule"]


@pytest.mark.parametrize("text", LIMITED)
def test_copy_of_1_4_is_reported_until_the_administrator_corrects_it(machines, monkeypatch, text):
    alice, bob = machines.hosts
    use_sudo_rs(alice, bob)
    alice.write(WEB, text, 0o440)
    with monkeypatch.context() as patch:
        as_release_1_4(patch)
        assert not copy_rules(alice, bob) and not sudo_findings(alice, bob)
    assert is_allowed(bob) and not is_allowed(alice)
    assert GRANTED in sudo_findings(alice, bob) and GRANTED in sudo_findings(bob, alice)

    for host in machines.hosts:  # a change to the original sudo does not correct the copy
        host.sh("rm /usr/local/bin/sudo /usr/local/bin/visudo")
        assert GRANTED in sudo_findings(alice, bob) and GRANTED in sudo_findings(bob, alice)

    use_sudo_rs(alice, bob)
    bob.write(COPY, text, 0o440)
    assert not is_allowed(bob) and GRANTED not in sudo_findings(alice, bob)


def test_backup_that_1_4_made_with_sudo_rs_restores_no_rule(machines, monkeypatch):
    alice, bob = machines.hosts
    use_sudo_rs(alice)
    alice.write(WEB, LIMITED[0], 0o440)
    with monkeypatch.context() as patch:
        as_release_1_4(patch)
        recorded = sudo_rules.read(alice.machine, Contents().to_json())
    assert recorded["www-data"]["rights"]["rules"]
    [warning] = sudo_rules.install(bob.machine, sudo_rules.from_backup(recorded))
    assert warning.endswith(f"with visudo: the rules for www-data (from {WEB})")
    assert not is_allowed(bob)
