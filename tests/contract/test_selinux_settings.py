# SPDX-License-Identifier: GPL-2.0-or-later
"""`check` and its remedies, with the real semanage and Debian's policy, which is not loaded."""

import os

import pytest
from two_machines import MOUNT_POINT
from situations import with_fact

from mailha.check import selinux as check
from mailha.node import labels, selinux
from mailha.services import contents
from twonode import layer

pytestmark = pytest.mark.weekly

TOOLS = layer.Recipe("selinux", ("policycoreutils-python-utils", "selinux-policy-default"))

SETTINGS = """\
port -a -t smtp_port_t -p tcp 2525
fcontext -a -t mail_spool_t '/var/vmail(/.*)?'
fcontext -a -e /var/www /srv/webmail
"""

MODULE = (
    "echo '(allow httpd_t mail_spool_t (dir (search)))' >/tmp/web.cil; semodule -i /tmp/web.cil"
)
RELABEL = f"setfiles /etc/selinux/default/contexts/files/file_contexts {MOUNT_POINT}"


@pytest.fixture(scope="module")
def machine_layers():
    return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), TOOLS, print)]


@pytest.fixture(autouse=True)
def enforce(machines, monkeypatch):
    monkeypatch.setattr(selinux, "KERNEL", "/run/selinuxfs")
    monkeypatch.setattr(selinux, "TIMEOUT", 120)
    for host in machines.hosts:
        host.write("/run/selinuxfs/enforce", "1")
        host.write("/etc/protocols", "tcp 6 TCP\n")


def findings(machines):
    facts = {host.name: check.collect(host.machine) for host in machines.hosts}
    return list(check.find_problems(with_fact("selinux", facts)))


def test_missing_settings_are_reported_until_they_are_imported(machines):
    alice, bob = machines.hosts
    assert findings(machines) == []
    alice.sh(f"semanage import; {MODULE}", stdin=SETTINGS, timeout=900)
    added = set(selinux.local_settings(alice.machine)) - set(selinux.local_settings(bob.machine))
    subjects = sorted(line.partition(":")[0] for line in added)
    assert subjects == ["equivalence", "file_contexts", "module", "ports"]
    assert [(found.check, found.node) for found in findings(machines)] == [
        ("selinux-differs", "bob")
    ]
    exported = alice.sh("semanage export", timeout=900)
    bob.sh(f"{MODULE}; semanage import", stdin=exported, timeout=900)
    assert findings(machines) == []


def test_remedy_keeps_a_relabelling_off_the_mail_disk(machines):
    alice, copy = machines.alice, f"{MOUNT_POINT}/var/mail"
    alice.write(contents.FILE, machines.plan(directories=["/var/mail"]).site.contents.to_json())
    alice.sh(f"mkdir -p {copy}")
    selinux.label_directory(alice.machine, "/var/mail")

    def type_after_relabelling():
        labels.copy(alice.path("/var/mail"), alice.path(copy))
        alice.sh(RELABEL, timeout=300)
        return labels.read(alice.path(copy)).split(":")[2]

    assert type_after_relabelling() == "var_lib_t"
    [finding] = findings(machines)
    alice.sh(finding.remedy, timeout=900)
    assert type_after_relabelling() == "mail_spool_t" and not check.collect(alice.machine).exposed
