# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup --undo` of a finished pair, on the fake pair."""

from __future__ import annotations

import shlex

import pytest
from fake_pair import disks, interrupted, serving_pair
from fake_pair.machine import BOOT_TIME

from mailha.pair.paths import KEY
from mailha.services import guards
from mailha.site.addresses import closed_ports
from mailha.steps import corosync, units
from mailha.tasks.setup import dissolve
from mailha.tasks.setup.steps import single

UNDO = "setup --undo --yes"


def finished_pair(mirror=""):
    pair = serving_pair(mirror=mirror)
    for machine in (pair.alice, pair.bob):
        for name in ("redis", "cron", "mailha-postfix", "mailha-exim"):
            machine.add_unit(f"{name}.service")
        machine.write(f"{corosync.CIB}/cib.xml", "<cib/>")
        machine.children.answer(["postconf", "-h", "queue_directory"], stdout=b"/var/spool/postfix")
    with pair.nodes() as (alice, _):  # the undo must add the guards that bob lacks
        units.write_guards(alice, pair.site.contents)
    return pair


@pytest.mark.parametrize(
    "mirror, device, on", [("", "/dev/mapper/san0", "alice"), ("mail", "/dev/data0/mailha", "bob")]
)
@pytest.mark.all
def test_active_node_serves_alone_even_after_a_reboot(mirror, device, on):
    def again(pair):
        if "FinishUndo" not in pair.applied:
            assert pair.run(UNDO, on=on).code == 0, pair.result

    # A task that is killed after its last step ends with 1, and leaves nothing to resume.
    for pair in interrupted(lambda: finished_pair(mirror), UNDO, on=on, again=again, codes=(0, 1)):
        alice, bob = pair.alice, pair.bob
        assert pair.reach(pair.site.ip) is alice and alice.is_active("redis.service")
        for machine in (alice, bob):
            machine.reboot()
            assert machine.files.names(single.BACKUP_DIRECTORY)[:2] == ["cib.xml", "corosync.conf"]
            assert not machine.files.exists(KEY) and not machine.files.exists(dissolve.RECORD)
            assert not machine.drbd.disk
        pair.clock.sleep(BOOT_TIME)
        assert not pair.cluster.online
        assert pair.reach(pair.site.ip) is alice and alice.is_active("redis.service")
        assert disks.mount_points(alice, device) == ["/var/lib/mailha-disk"]
        assert alice.files.names(f"{guards.DIRECTORY}/redis.service.d") == [single.DROP_IN]
        assert bob.files.exists(guards.path_of("redis.service"))


LIST_TABLE = ["nft", "--stateless", "list", "table", "inet", "mailha"]
TABLE = "table inet mailha {\n\tchain closed_ports {\n\t\ttcp dport 3306 counter drop\n\t}\n}"


@pytest.mark.parametrize("clients", [[], ["0.0.0.0/0"], ["::/0"]])
def test_closed_ports_stay_closed_on_the_single_server(clients):
    pair = finished_pair()
    pair.alice.write(closed_ports.FILE, closed_ports.file_text({"3306": clients}))
    pair.alice.children.answer(LIST_TABLE, code=1, stderr=b"Error: No such file or directory")
    code, _, err = pair.run(UNDO)
    assert code == 1 and "mailha setup --load-ports" in err and pair.cluster.online
    pair.alice.children.answer(LIST_TABLE, stdout=TABLE.encode())
    assert pair.run(UNDO).code == 0
    start = shlex.split(pair.alice.read(single.SCRIPT).partition("\nstart)\n")[2])
    assert start[:2] == ["nft", closed_ports.DELETE + TABLE]


def test_former_standby_starts_no_service_after_its_guards_are_removed():
    pair = finished_pair()
    pair.bob.execute("systemctl", "enable", "redis")
    assert pair.run(UNDO).code == pair.run("guards off --all", on="bob").code == 0
    pair.bob.reboot()
    pair.clock.sleep(BOOT_TIME)
    assert not pair.bob.is_active("redis.service")


def test_outdated_copy_never_becomes_the_only_one():
    pair = finished_pair("mail")
    pair.alice.drbd.disk = "Diskless"
    code, _, err = pair.run(UNDO)
    assert code == 1 and "on alice is Diskless, not UpToDate; nothing was changed" in err
    assert pair.cluster.online == {"alice", "bob"}


def test_broken_disk_of_the_standby_does_not_keep_the_mail_down():
    pair = finished_pair("mail")
    pair.bob.children.answer(["drbdadm", "--", "--force", "wipe-md"], code=20)
    code, out, _ = pair.run(UNDO)
    assert code == 0 and "never use this disk with DRBD again" in out
    assert pair.alice.is_active("redis.service")
