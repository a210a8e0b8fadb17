# SPDX-License-Identifier: GPL-2.0-or-later
"""Copies keep their SELinux labels. No policy is loaded, so a label is a plain attribute here."""

import os

import pytest
from two_machines import AGENTS, MOUNT_POINT

from mailha.pair import copying
from mailha.services import contents
from mailha.site.directories import originals
from mailha.steps import homes, queue_mounts, volumes
from mailha.sync import ssh_keys
from mailha.tasks.setup.steps import edited_files, transfer
from mailserver import recipe
from twonode import layer

QUEUE = "/var/spool/postfix"
SITE_MOUNTS = f"OCF_ROOT=/usr/lib/ocf OCF_RESOURCE_INSTANCE=mounts {AGENTS}/site-mounts"

MOUNT_QUEUE = f"""PYTHONPATH=/usr/lib/ocf/lib python3 -c '
from mailha.node.machine import Machine
from mailha.products.postfix import queue
queue.mount(Machine(), "{MOUNT_POINT}/postfix", "{QUEUE}", 60)'; mountpoint {QUEUE}"""


@pytest.fixture(scope="module")
def machine_layers():
    return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), recipe.POSTFIX, print)]


def label_of(path):
    return f"system_u:object_r:of{path.replace('/', '_')}_t:s0\0".encode()


def label(host, *paths):
    """Give each path a label of its own, and return the paths."""
    for path in paths:
        os.setxattr(host.path(path), "security.selinux", label_of(path), follow_symlinks=False)
    return paths


def assert_labelled(host, paths, below=""):
    for path in paths:
        found = os.getxattr(host.path(below + path), "security.selinux", follow_symlinks=False)
        assert found == label_of(path)


def test_labels_survive_the_move_to_the_mail_disk(machines):
    alice, bob = machines.hosts
    alice.write("/etc/postfix/main.cf", "compatibility_level = 3.6\nmyhostname = a.example.org\n")
    alice.write("/data/mail/1")
    alice.sh("postfix check; ln -s 1 /data/mail/link")
    alice.add_package("mail", ["/data/mail/link"])
    alice.write(f"{QUEUE}/maildrop/1", mode=0o744)
    mail = label(alice, "/data", "/data/mail", "/data/mail/link", "/data/mail/1")
    queue = label(alice, QUEUE, f"{QUEUE}/incoming", f"{QUEUE}/public")
    label(alice, f"{QUEUE}/maildrop/1")
    os.setxattr(alice.path("/"), "security.selinux", label_of(""))
    pair = machines.plan(machines.add_disk(), ["/data/mail"])
    volumes.FormatDisk(pair, pair.site.volumes[0], "id", journal_data=False).apply()
    transfer.FirstCopy(pair, transfer.CopyState()).apply()

    assert alice.node.call(originals.set_aside, directories=["/data/mail"])
    assert_labelled(alice, mail[:3])

    bob.write(contents.FILE, pair.site.contents.to_json())
    bob.sh(f"mkdir {MOUNT_POINT}; mount /dev/san {MOUNT_POINT}; {SITE_MOUNTS} start")
    assert_labelled(bob, mail)
    assert_labelled(bob, ["", *mail], below=MOUNT_POINT)
    bob.sh(f"{SITE_MOUNTS} stop; umount {MOUNT_POINT}")
    assert_labelled(bob, mail[:2])

    alice.sh(f"mount /dev/san {MOUNT_POINT}; {MOUNT_QUEUE}")
    assert_labelled(alice, queue)
    [message] = alice.path(f"{QUEUE}/maildrop").iterdir()
    assert os.getxattr(message, "security.selinux") == label_of(f"{QUEUE}/maildrop/1")


def test_labels_survive_replacements_and_copies_between_the_nodes(machines):
    alice, bob = machines.hosts
    main = "/etc/postfix/main.cf"
    alice.write(main)
    label(alice, main)
    alice.node.write(main, "biff = no\n")
    alice.machine.files.write_atomic(main, b"biff = yes\n")
    with edited_files.preserved(alice.node, [main]):
        alice.sh("postconf -e biff=no")
    copying.rsync(*machines.nodes, ["--archive"], main, main)
    assert_labelled(bob, [main])

    keys = "/home/anna/.ssh/authorized_keys"
    bob.write(keys, "old\n")
    home = label(bob, "/home/anna", "/home/anna/.ssh", keys)
    directory = os.open(bob.path(keys).parent, os.O_RDONLY)
    ssh_keys._write_keys(directory, ssh_keys.Home("/home/anna", 0, 0), "new\n")
    os.close(directory)
    pair = machines.plan(directories=["/home"])
    alice.sh(f"mkdir -p {MOUNT_POINT}/home /var/logins {QUEUE}/logins")
    homes.add_standby_homes(pair)
    assert_labelled(alice, home, below=MOUNT_POINT)

    alice.write("/etc/fstab", f"/var/logins {QUEUE}/logins none bind 0 0\n")
    alice.sh("mount --all")
    source = label(alice, "/var/logins")
    assert queue_mounts.CopyQueueMounts(pair).apply() is None
    assert_labelled(bob, source)
