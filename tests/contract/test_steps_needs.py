# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that give the standby the paths and the sudo rules of the site, on two machines."""

import os

import pytest

from mailha.check.needs import sudo
from mailha.services.contents import Contents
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


ALLOW = "www-data ALL=(ALL) NOPASSWD: /usr/bin/env"
WEB, COPY = "/etc/sudoers.d/web", "/etc/sudoers.d/mailha-www-data"

LIMITED = [
    f"echo '{ALLOW}' >web; chown 1000 web",
    f"sed -i '/^.includedir/i {ALLOW}' ../sudoers; echo 'www-data ALL=!/usr/bin/env' >limits",
    f"echo '{ALLOW}\nALL ALL=(root) !/usr/bin/env' >web",
    f"echo 'Defaults!/usr/bin/env noexec\n{ALLOW}' >web",
    f"echo 'Defaults>root noexec\n{ALLOW}' >web",
    f"echo 'Defaults noexec\n{ALLOW}' >web",
    "echo 'www-data alice.test.example=(root) NOPASSWD: /usr/bin/env' >web",
]
"""Scripts in /etc/sudoers.d. Each writes a rule that does not let www-data run whoami."""

SPELLINGS = [
    f"# a comment \\\n{ALLOW}",
    "www-data ALL=NOPASSWD: /bin/a, \\ \n /usr/bin/env",
    "Cmnd_Alias A = /bin/a : B = /usr/bin/env\nUser_Alias W = www-data, x\nW ALL=NOPASSWD: B",
    f'Defaults:www-data !requiretty, env_keep += "A B"\n%{ALLOW}',
    'www-data alice=(mail:mail) /bin/a x\\,y\\:z *, !/bin/c "", (root) NOPASSWD: /usr/bin/env',
]


def is_allowed(host):
    return host.sh("runuser -u www-data -- sudo -n env whoami || :") == "root"


def copy_rules(source, target):
    """Do what the step does, without the cost of starting mailha."""
    rules = sudo_rules.read(source.machine, Contents().to_json())
    return "\n".join(sudo_rules.install(target.machine, rules))


def sudo_findings(active, standby):
    facts = [sudo.collect(host.machine, Contents()) for host in (active, standby)]
    findings = sudo.find_problems(*facts, active.name, standby.name)
    return [(finding.check, finding.level, finding.node) for finding in findings]


def test_standby_gets_no_sudo_right_that_the_active_node_refuses(machines):
    alice, bob = machines.hosts
    for script in LIMITED:
        alice.write(sudo.FILE, bob.read(sudo.FILE), 0o440)
        alice.sh(f"cd /etc/sudoers.d; rm -f ./*; umask 337; {script}")
        bob.sh("rm -f /etc/sudoers.d/*")
        remark = copy_rules(alice, bob)
        assert not is_allowed(alice) and not is_allowed(bob), script
        assert (f"with visudo: {ALLOW}" in remark) == bool(sudo_findings(alice, bob)), script

        bob.node.remove(COPY)
        bob.write(WEB, f"{sudo.UNVERIFIED_HEADER}\n{ALLOW}\n", 0o440)  # as 1.3 did
        assert is_allowed(bob)
        for roles in (alice, bob), (bob, alice):
            assert ("sudo-granted", "warning", "bob") in sudo_findings(*roles), script
        assert "never verified" in copy_rules(bob, alice) and not is_allowed(alice)

    # Both remedies of the finding.
    alice.write(WEB, "www-data ALL=/bin/a\n", 0o440)
    bob.write(WEB, alice.read(WEB), 0o440)
    assert not sudo_findings(bob, alice)
    bob.node.remove(WEB)
    assert not copy_rules(alice, bob) and not sudo_findings(alice, bob)


def test_sudo_obeys_the_copied_rule_however_it_is_spelled(machines):
    alice, bob, pair = machines.alice, machines.bob, machines.plan(directories=[])
    bob.write("/etc/sudoers.d/own", "Cmnd_Alias B = /usr/bin/who\n", 0o440)
    for text in SPELLINGS:
        alice.write(WEB, f"{text}\n", 0o440)
        assert ("sudo-rule", "note", "bob") in sudo_findings(alice, bob)
        assert not copy_rules(alice, bob) and is_allowed(bob), text
        assert not sudo_findings(alice, bob)
    assert "env_keep" in bob.read(f"{COPY}.before-mailha")

    alice.node.remove(WEB)
    assert sudo_findings(alice, bob) == [("sudo-granted", "warning", "bob")]
    alice.write(WEB, f"{ALLOW}\n", 0o440)
    edited = f"{bob.read(COPY)}admin ALL=ALL\n"
    bob.write(COPY, edited, 0o440)
    assert "has been edited" in copy_rules(alice, bob) and bob.read(COPY) == edited

    bob.node.remove(COPY)
    bob.write(WEB, "Defaults !env_reset\n", 0o440)
    assert "with visudo" in copy_rules(alice, bob) and not is_allowed(bob)
    bob.node.remove(WEB)
    step = sudo_rules.CopySudoRules(bob.node, sudo_rules.lacking(pair))
    assert not step.apply() and step.done() and is_allowed(bob)
    assert "sudoers" not in bob.sh("visudo -cq; cat /proc/mounts")

    # The usual reason for an account's own default.
    for host in machines.hosts:
        host.sh("sed -i '1i Defaults requiretty' /etc/sudoers")
    alice.write(WEB, f"Defaults:www-data !requiretty\n{ALLOW}\n", 0o440)
    assert "must have a tty" in copy_rules(alice, bob)
    for host in machines.hosts:
        host.write("/etc/sudoers.d/own", "Defaults:root !requiretty\n", 0o440)
    assert not copy_rules(alice, bob) and is_allowed(bob)
