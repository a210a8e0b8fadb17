# SPDX-License-Identifier: GPL-2.0-or-later
"""What setup plans for BlueMind's units, directories and files, and copies to the standby."""

from mailha.site.backup import layout
from mailha.steps import configuration

BACKUPS, SCRIPT = "/var/backups/bluemind", "/etc/init.d/bm-iptables"


def test_firewall_backups_markers_and_unknown_units_follow_the_mail(machines):
    alice, bob = machines.hosts
    others = ["bm-iptables.service", "bm-minio.service", "postfix-mta-sts-resolver.service"]
    for name in ("bm-core", "bm-postgresql", "bm-minio", "postfix-mta-sts-resolver"):
        alice.add_unit(f"{name}.service", name)
    alice.add_unit(others[0], "bm-conf", Type="oneshot", ExecStart=f"{{ path={SCRIPT} ; }}")
    alice.add_package("bm-settings", ["/etc/bm/local"], "bm-conf")
    alice.write(SCRIPT, "#!/bin/sh\niptables -F bmports\n", 0o755)
    for path in (f"{BACKUPS}/1", "/var/backups/other/1", "/etc/bm/bm-eas.disabled"):
        alice.write(path)
    for name in ("bm-keycloak", "bm-core"):
        bob.write(f"/etc/bm/{name}.disabled")

    pair = machines.plan()
    site = pair.site.contents = pair.site.contents._replace(server="bluemind")
    assert [unit.name for unit in site.of_part("services")] == others
    assert [path for path in site.mounts if "backups" in path] == [BACKUPS]

    configuration.CopyConfiguration(pair.standby, pair).apply()
    assert bob.read(SCRIPT) == alice.read(SCRIPT)
    assert bob.sh("cd /etc/bm; echo *.disabled") == "bm-core.disabled bm-eas.disabled"
    assert [dump.name for dump in layout.databases(alice.machine, [], site)] == ["bm-postgresql"]


def test_queue_for_the_backup_of_bluemind_5_follows_the_mail(machines):
    alice, queues = machines.alice, "/var/cache/bm-core"
    alice.add_unit("bm-core.service", "bm-core")
    alice.write(f"{queues}/file")
    alice.sh(f"echo {queues} >>/var/lib/dpkg/info/bm-core.list")
    assert queues not in machines.plan().site.contents.mounts
    alice.sh("sed -i '/^Package: bm-core/,/^$/s/^Version:.*/Version: 5.0.3/' /var/lib/dpkg/status")
    assert queues in machines.plan().site.contents.mounts
