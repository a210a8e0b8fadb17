# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that copy the site to the mail disk, with real disks and mounts."""

import contextlib
import os
import re
import shlex
import struct

import pytest
from two_machines import AGENTS
from situations import with_fact

from mailha.check import site as check_site
from mailha.common import errors
from mailha.services import contents
from mailha.site.directories import disk_parents, originals
from mailha.site.inventory import source_mounts
from mailha.site.inventory.packages import PackageReader
from mailha.steps import homes, volumes
from mailha.steps.state import MOVED
from mailha.tasks.setup import repair
from mailha.tasks.setup.disk_questions import MOUNT_POINT
from mailha.tasks.setup.steps import data, holders, single, transfer

MESSAGE = "/var/vmail/anna/new/1"
SITE_MOUNTS = f"OCF_ROOT=/usr/lib/ocf OCF_RESOURCE_INSTANCE=mounts {AGENTS}/site-mounts"


def formatted(machines, directories=("/var/vmail",), **answers):
    machines.alice.write(MESSAGE, "mail")
    pair = machines.plan(machines.add_disk(), directories, **answers)
    volumes.FormatDisk(pair, pair.site.volumes[0], "id", journal_data=False).apply()
    return pair


def first_copy(pair):
    transfer.FirstCopy(pair, transfer.CopyState()).apply()


def test_copy_says_how_far_it_is(machines):
    step, reports = transfer.FirstCopy(formatted(machines), transfer.CopyState()), []
    machines.alice.sh("head -c 20M /dev/urandom >/var/vmail/large")
    step.meter.finish = lambda: reports.append(step.progress())
    step.apply()
    assert re.fullmatch(r"2\d of about 2\d MiB copied; directory 1 of 1, /var/vmail", reports[0])


def test_setup_after_undo_does_not_delete_the_only_copy(machines):
    alice, pair = machines.alice, formatted(machines, stays=["/var/vmail/anna"])
    machines.add_disk("/dev/old")
    alice.sh(f"mkfs.ext4 -q -L mailha /dev/old; mkdir {MOUNT_POINT}; mount /dev/old {MOUNT_POINT}")
    alice.write(MOUNT_POINT + MESSAGE, "only copy")
    alice.write(contents.SINGLE_FILE, single.UNIT_TEXT)
    with pytest.raises(errors.Failed, match="earlier pair, which mail-site.service mounts"):
        first_copy(pair)
    alice.path(contents.SINGLE_FILE).unlink()
    with pytest.raises(errors.Failed, match=f"/dev/old is mounted at {MOUNT_POINT}"):
        first_copy(pair)
    data.unmount(pair.site, alice.node)
    pair.site.volumes[0].device = "/dev/old"
    with pytest.raises(errors.Failed, match="/dev/old holds files that this setup may not delete"):
        first_copy(pair)
    alice.sh(f"mount --bind {MOUNT_POINT}/var/vmail /var/vmail")
    with pytest.raises(errors.Failed, match="/var/vmail is on /dev/old already"):
        transfer.DiscardRehearsal(pair, transfer.CopyState()).apply()
    assert alice.read(MOUNT_POINT + MESSAGE) == "only copy"


def test_only_the_uncommitted_copy_is_cleaned(machines):
    alice, pair = machines.alice, formatted(machines)
    alice.write("/var/vmail/stale")
    alice.write("/var/vmail/queue/input/1")
    alice.write("/srv/queue/input/1", "queued")
    alice.path("/var/vmail/link").symlink_to("/srv/queue")
    first_copy(pair)
    alice.path("/var/vmail/stale").unlink()
    transfer.LastCopy(pair, transfer.CopyState(), ["/var/vmail/*/input"]).apply()
    assert alice.read("/srv/queue/input/1") == "queued"
    assert alice.sh(f"mount /dev/san {MOUNT_POINT}; find {MOUNT_POINT} -type f") \
        == MOUNT_POINT + MESSAGE
    alice.write(f"{MOUNT_POINT}/{MOVED}", "rehearsal\n")
    with pytest.raises(errors.Failed, match="may not delete"):
        first_copy(pair)


def test_new_directory_does_not_replace_files_on_the_running_mail_disk(machines):
    alice = machines.alice
    alice.write("/srv/new")
    alice.write("/mnt/used/mail")
    with pytest.raises(errors.Failed, match="/mnt/used exists on alice, and has files"):
        data.reserve(alice.node, {"/srv": "/mnt/used"}, [])
    data.reserve(alice.node, {"/srv": "/mnt/srv"}, [])
    alice.write("/mnt/srv/from-an-interrupted-copy")
    data.reserve(alice.node, {"/srv": "/mnt/srv"}, [])


def in_namespace(script):
    return "exec unshare --mount sh -ec " + shlex.quote(f"{script}; echo ready; read -r end")


def test_writers_of_the_old_directory_prevent_the_commit(machines, monkeypatch):
    monkeypatch.setattr(holders, "GRACE", 0)
    alice = machines.alice
    pair = machines.plan(directories=["/var/vmail", "/home"], stays=["/var/vmail/local"])
    alice.sh("useradd -m -G sudo admin; mkdir -p /var/vmail/local /var/vmail/job /var/vmail/box")
    alice.write(MESSAGE)
    with contextlib.ExitStack() as stack:
        for harmless in ("cd /home/admin; exec 3>setup.log", "cd /var/vmail/local",
                         f"exec 3<{MESSAGE}", in_namespace("mount --bind /home /home"),
                         in_namespace("mount --bind -o ro /var/vmail /mnt"),
                         "cd /var/vmail; echo 'echo ready' >/tmp/rc; BASH_ENV=/tmp/rc exec bash"):
            stack.enter_context(alice.running(harmless))
        assert "log in again" in holders.require_none(alice.node, ["/var/vmail", "/home"],
                                                      ["/var/vmail/local"])
        for writer in ("cd /var/vmail/job", "exec 3>/home/admin/mbox",
                       in_namespace("mount --bind /var/vmail/box /mnt")):
            stack.enter_context(alice.running(writer))
        for step in (transfer.LastCopy(pair, transfer.CopyState(), []),
                     transfer.Commit(pair, "id")):
            with pytest.raises(errors.Failed) as refusal:
                step.apply()
            for words in ("works in /var/vmail/job", "has opened /home/admin/mbox",
                          "has mounted /var/vmail/box"):
                assert words in str(refusal.value)


def test_bind_mount_does_not_become_two_copies(machines):
    alice = machines.alice
    alice.write("/srv/vmail/anna/new/1")
    alice.sh("mkdir /var/vmail; mount --bind /srv/vmail /var/vmail")
    with pytest.raises(errors.Failed, match="/var/vmail and /srv/vmail are one directory"):
        machines.plan()
    with pytest.raises(errors.Failed, match="are one directory"):
        first_copy(machines.plan(directories=["/srv"], stays=["/var/vmail"]))
    assert not alice.node.call(source_mounts.aliases, directories=["/srv", "/var/vmail"],
                               kept=["/srv/vmail"])


def test_directory_keeps_its_mount_options_and_its_old_files_are_reported(machines):
    alice, bob = machines.hosts
    machines.add_disk("/dev/local", [alice])
    alice.sh("mkfs.ext4 -q /dev/local; mkdir /var/vmail\n"
             "mount -o nosuid,nodev,noexec /dev/local /var/vmail")
    pair = formatted(machines, None, stays=["/srv/anna/local"])
    alice.path("/srv/anna").symlink_to("/etc")
    first_copy(pair)
    transfer.Commit(pair, "id").apply()
    assert "/var/vmail has a mount" in transfer.SetAside(pair).apply()
    bob.write("/srv/anna/local")
    bob.write(contents.FILE, pair.site.contents.to_json())
    bob.sh(f"mkdir {MOUNT_POINT}; mount -o noatime /dev/san {MOUNT_POINT}; {SITE_MOUNTS} start")
    assert bob.read(MESSAGE) == "mail"
    assert bob.sh("findmnt -t ext4 -no VFS-OPTIONS /var/vmail") == "rw,nosuid,nodev,noexec,noatime"
    assert bob.sh("findmnt -t ext4 -no VFS-OPTIONS /srv") == "rw,noatime"
    assert not bob.path("/etc/local").exists(), "a user's link was followed"
    bob.sh(f"{SITE_MOUNTS} monitor; {SITE_MOUNTS} stop; umount {MOUNT_POINT}")


def test_rename_keeps_earlier_originals_and_check_reports_later_writes(machines, monkeypatch):
    monkeypatch.setattr(check_site.requirements, "TABLE", ())  # they would describe the host
    alice = machines.alice
    for path in (MESSAGE, "/var/vmail/a/local/1", "/var/vmail.before-mailha/1",
                 "/var/vmail.new.before-mailha/2"):
        alice.write(path, "mail")
    for renamed in (["/var/vmail"], []):
        assert alice.node.call(originals.set_aside, directories=["/var/vmail"],
                               kept=["/var/vmail/a/local"]) == renamed
    assert alice.sh("cd /var; find vmail* -type f | sort").split() == [
        "vmail.1.before-mailha/1", "vmail.2.before-mailha/2", "vmail.before-mailha/anna/new/1",
        "vmail/a/local/1"]
    alice.write(contents.FILE, machines.plan(directories=["/var/vmail"]).site.contents.to_json())

    def findings():
        facts = check_site.collect(alice.machine, None, "alice", [], PackageReader(alice.machine))
        return [(finding.check, finding.level)
                for finding in check_site.find_problems(with_fact("site", {"alice": facts}))]

    assert findings() == []
    alice.write("/var/vmail.before-mailha/.bash_history")
    assert findings() == [("site-old-copy", "note")]
    alice.write("/var/vmail.before-mailha/anna/new/2")
    assert findings() == [("site-old-copy", "warning")]


def test_keys_of_the_standby_are_copied_without_following_links(machines):
    alice, bob = machines.hosts
    odd = "a b\n$(id)"
    for name in (odd, "anna"):
        bob.write(f"/home/{name}/.ssh/authorized_keys", "key of bob")
    bob.sh("mkdir -p /home/eve/.ssh; ln -s /etc/shadow /home/eve/.ssh/authorized_keys")
    alice.write(f"{MOUNT_POINT}/home/anna/.ssh/authorized_keys", "key of alice")
    homes.add_standby_homes(machines.plan(directories=["/home"]))
    assert {home.name: (home / ".ssh/authorized_keys").read_text()
            for home in alice.path(f"{MOUNT_POINT}/home").iterdir()} \
        == {odd: "key of bob", "anna": "key of alice"}


def test_change_by_a_rehearsal_is_discarded_although_size_and_time_match(machines, monkeypatch):
    alice, pair = machines.alice, formatted(machines, stays=["/var/vmail/local [1]"])
    alice.write("/var/vmail/local [1]/dump")
    copy = transfer.CopyState()
    transfer.FirstCopy(pair, copy).apply()
    transfer.LastCopy(pair, copy, []).apply()
    with data.mounted(pair):
        assert alice.sh(f"find {MOUNT_POINT} -type f") == MOUNT_POINT + MESSAGE
        alice.sh('printf junk >"$2"; touch -r "$1" "$2"', MESSAGE, MOUNT_POINT + MESSAGE)
    copy.rehearsals = [(copy.start_time, data.clock(alice.node)), (10, 20)]
    monkeypatch.setattr(data, "MMAP_WRITE_DELAY", -3600)  # the original counts as old
    transfer.DiscardRehearsal(pair, copy).apply()
    with data.mounted(pair):
        assert alice.read(MOUNT_POINT + MESSAGE) == "mail"


def readers(host, file):
    """Return the users who can read a file."""
    script = 'for user in anna bert nobody; do ! runuser -u $user cat "$1" >&2 || echo $user; done'
    return host.sh(script, file).split()


def deny_bert(directory):
    """Give a directory with mode 0755 the ACL u:bert:---. The image has no setfacl."""
    entries = [(1, 7, -1), (2, 0, 2002), (4, 5, -1), (16, 5, -1), (32, 5, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    os.setxattr(directory, "system.posix_acl_access", acl)


PRIVATE = {
    "/root/project": [],
    "/var/lib/private/webmail": [],
    "/opt/of-anna/open/data": ["anna"],
    "/opt/of-group/data": ["bert"],
    "/opt/with-acl/data": ["anna", "nobody"],
    "/opt/open/data": ["anna", "bert", "nobody"],
}
"""Directories that only their parents protect, with the users who can read them."""


def with_private_data(machines):
    alice = machines.alice
    for host in machines.hosts:
        host.sh("useradd -u 2001 anna; useradd -u 2002 bert")
    for directory in PRIVATE:
        alice.write(f"{directory}/file")
    alice.sh("chmod 700 /root /var/lib/private; chown anna: /opt/of-anna\n"
             "chgrp bert /opt/of-group; chmod 750 /opt/of-anna /opt/of-group")
    deny_bert(alice.path("/opt/with-acl"))
    assert all_readers(alice) == PRIVATE
    pair = formatted(machines, list(PRIVATE))
    first_copy(pair)
    for host in machines.hosts:
        host.write(contents.FILE, pair.site.contents.to_json())
    return pair


def all_readers(host, top=""):
    return {directory: readers(host, f"{top}{directory}/file") for directory in PRIVATE}


MOUNT_SITE = f"mkdir -p {MOUNT_POINT}; mount /dev/san {MOUNT_POINT}; {SITE_MOUNTS} start"
UNMOUNT_SITE = f"{SITE_MOUNTS} stop; umount {MOUNT_POINT}"


def test_private_data_stay_private_on_the_mail_disk_and_on_the_standby(machines):
    bob = machines.bob
    with_private_data(machines)
    bob.sh(f"rm -rf /var/lib/private; {MOUNT_SITE}")
    assert all_readers(bob, MOUNT_POINT) == all_readers(bob) == PRIVATE
    assert not bob.node.call(disk_parents.find, sources=contents.read(bob.machine).mounts)
    bob.sh(f"! runuser -u anna -- mv {MOUNT_POINT}/opt/of-anna/open {MOUNT_POINT}/opt/of-anna/x")
    bob.sh(UNMOUNT_SITE)


def test_parent_that_is_a_link_protects_as_the_way_to_its_target(machines):
    alice = machines.alice
    alice.write("/root/a/data/file")
    alice.sh("useradd anna; useradd bert; chmod 700 /root; ln -s /root/a /opt/link")
    data.copy(alice.node, {"/opt/link/data": "/mnt/opt/link/data"}, [])
    assert alice.path("/mnt/opt/link/data/file").exists()
    assert readers(alice, "/mnt/opt/link/data/file") == []


def test_open_parents_of_an_earlier_release_are_reported_and_closed(machines):
    (alice, bob), pair = machines.hosts, with_private_data(machines)
    aside = f"{MOUNT_POINT}/.before-restore-1"
    alice.sh(f"mount /dev/san {MOUNT_POINT}; cd {MOUNT_POINT}; mkdir old; mv root var opt old")
    for top in (MOUNT_POINT, aside):
        for directory in PRIVATE:
            alice.write(f"{top}{directory}/file")
    alice.sh(f"{SITE_MOUNTS} start")
    bob.sh("mkdir -p /opt/of-anna/open/data /opt/of-group/data /opt/with-acl/data")

    def findings(host):
        names = host.node.call(disk_parents.find, sources=pair.site.contents.mounts)
        return list(check_site.requirements.find_problems(host.name, {"site-readable": names}))

    assert len(findings(alice)) == 1 and not findings(bob)
    for step in repair.steps(pair, findings(alice)):
        step.apply()
    assert not findings(alice)
    for top in ("", MOUNT_POINT, aside):
        assert all_readers(alice, top) == PRIVATE
    alice.sh(f"{SITE_MOUNTS} monitor; {UNMOUNT_SITE}")
    bob.sh(MOUNT_SITE)
    assert all_readers(bob) == PRIVATE and not findings(bob)
    bob.sh(UNMOUNT_SITE)
