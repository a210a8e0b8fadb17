# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup and its undo keep the administrator's files at the paths that setup uses, too."""

from mailha.cluster.fence_agents import KEY
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.site.hardware import devices
from mailha.steps import configuration, corosync, drbd, witness
from mailha.tasks.setup import dissolve
from mailha.tasks.setup.steps import single
from mailha.tasks.setup.undo import undo


def test_secrets_of_the_administrator_are_not_deleted(machines):
    alice, bob = machines.hosts
    restored = [devices.PASSWORD, corosync.KEY, corosync.FILE, drbd.FILE]
    for path in (*restored, devices.BMC_PASSWORD, KEY, f"{witness.DATABASE}/key4.db"):
        bob.write(path, "by hand")
    alice.write(f"{witness.DATABASE}/key4.db")
    for node in machines.nodes:
        devices.write_password(node, devices.BMC_PASSWORD, "secret")
        corosync.ConfigureCorosync(node, machines.nodes,
                                   corosync.common_networks(machines.nodes)).apply()
    devices.share_key(machines.nodes)
    witness.copy_certificate(*machines.nodes)
    undo(machines.nodes)
    for path in (*restored, devices.BMC_PASSWORD + BACKUP_SUFFIX, KEY + BACKUP_SUFFIX,
                 f"{witness.DATABASE}{BACKUP_SUFFIX}/key4.db"):
        assert bob.read(path) == "by hand", path
    for host in machines.hosts:
        assert host.read(devices.BMC_PASSWORD) is None and host.read(KEY) is None


def test_second_copy_of_the_configuration_keeps_the_standbys_original(machines):
    pair = machines.plan(directories=[])
    machines.bob.write("/etc/filter.conf", "bob's own")
    for text in ("as it was", "adjusted for a pair"):
        machines.alice.write("/etc/filter.conf", text)
        configuration.CopyConfiguration(pair.standby, pair).apply()
        assert machines.bob.read("/etc/filter.conf") == text
    assert machines.bob.read(f"{configuration.OVERWRITTEN}/etc/filter.conf") == "bob's own"


def test_single_machine_keeps_mount_options_and_its_local_paths(machines):
    alice, pair = machines.alice, machines.plan(directories=["/srv"], stays=["/srv/a", "/srv/b"])
    pair.site.contents = pair.site.contents._replace(mount_options={"/srv": "nosuid"})
    source = pair.site.contents.mounts["/srv"]
    for path in ("/srv/a/local", "/srv/b/local", f"{source}/a/hidden"):
        alice.write(path, "text")
    alice.path(f"{source}/b").symlink_to("/opt")
    alice.write(single.SCRIPT, dissolve._script(pair, [], {}), 0o755)
    assert "nosuid" in alice.sh(f"{single.SCRIPT} start; findmnt -no VFS-OPTIONS /srv")
    assert alice.read("/srv/a/local") and not alice.read("/opt/local")
    alice.sh(f"{single.SCRIPT} stop; ! mountpoint /srv")
