# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that give the standby the paths and the sudo rules of the site, on two machines."""

import os

import pytest

from mailha.steps import named_paths, sudo_rules
from twonode import layer

SUDO = layer.Recipe("sudo", ("sudo",))


@pytest.fixture
def machine_layers():
    return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), SUDO, print)]


def test_standby_gets_the_log_directory_and_the_file_that_the_site_names(machines):
    alice, bob, pair = machines.alice, machines.bob, machines.plan(directories=[])
    log, key, planted = "/var/log/app/mail/app.log", "/usr/lib/jvm/own/key", "/usr/src/app/key"
    for host in machines.hosts:
        host.write("/usr/local/etc/app.conf", f"log = {log}\nkeys = {key} {planted}\n")
    for path in (log, key, planted):
        alice.write(path, "secret", 0o640)
    alice.sh("chown -R mail: /var/log/app /usr/src/app; chmod 700 /var/log/app /usr/lib/jvm/own")

    remarks = named_paths.AddNamedPaths(pair).apply()
    assert f"has got {key} once" in remarks and f"copy {planted} yourself" in remarks
    listing = f"stat -c '%U %a' /var/log/app /var/log/app/mail {log} /usr/lib/jvm/own {key}"
    assert bob.sh(listing) == alice.sh(listing)
    assert (bob.read(log), bob.read(key)) == ("", "secret") and not bob.node.exists(planted)


def test_sudo_obeys_the_copied_rule_and_never_gets_a_broken_file(machines):
    alice, bob, pair = machines.alice, machines.bob, machines.plan(directories=[])
    rule = "Cmnd_Alias ASK = /usr/bin/id\nwww-data ALL=(mail) NOPASSWD: ASK\n"
    alice.write("/etc/sudoers.d/web", rule, 0o440)
    bob.write("/etc/sudoers.d/own", "Cmnd_Alias ASK = /usr/bin/who\n", 0o440)
    step = sudo_rules.CopySudoRules(bob.node, sudo_rules.lacking(pair))
    assert "with visudo" in step.apply() and not bob.node.exists("/etc/sudoers.d/web")

    bob.node.remove("/etc/sudoers.d/own")
    assert not step.apply() and step.done()
    assert "(mail) NOPASSWD: /usr/bin/id" in bob.sh("visudo -c; sudo -l -U www-data")
