# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha grow` on the fake pair."""

from __future__ import annotations

import itertools

import pytest
from fake_pair import disks, interrupted, serving_pair
from fake_pair.drbd import SYNC_TIME
from fake_pair.machine import BOOT_TIME, KILLED

from mailha.products.product import Volume

G = 1 << 30
PLACE = "/var/lib/mailha-disk"


def with_larger_san_disk(device):
    volume = Volume(device, PLACE, ["/var/lib/redis", "/var/vmail"], "dovecot_disk")
    pair = serving_pair(volumes=[volume])
    pair.alice.disks[device].medium.size = 150 * G
    return pair


def with_larger_lun_below_a_volume():
    pair = with_larger_san_disk("/dev/san/mail")
    lun = disks.add_shared(pair, "/dev/pv-san")
    lun.size = 150 * G
    volume = pair.alice.disks["/dev/san/mail"].medium
    volume.size = 100 * G
    for machine in (pair.alice, pair.bob):
        del machine.disks["/dev/san/mail"]
        parents = [machine.disks["/dev/pv-san"]]
        disks.add(machine, "/dev/san/mail", volume, kind="lvm", parents=parents)
    # The metadata are on the LUN, so both nodes read the same.
    on_alice = pair.alice.disks
    group = disks.VolumeGroup(on_alice["/dev/pv-san"], 100 * G, [on_alice["/dev/san/mail"]])
    pair.alice.volume_groups["san"] = pair.bob.volume_groups["san"] = group
    return pair


def with_larger_local_disks():
    pair = serving_pair(mirror="mail")
    pair.alice.disks["/dev/pv-data0"].medium.size = 200 * G
    pair.bob.disks["/dev/pv-data0"].medium.size = 150 * G
    return pair


def sizes(pair, device):
    """Return the sizes of the file system and of the device on each node, in GiB."""
    on_alice, on_bob = pair.alice.disks[device], pair.bob.disks[device]
    return on_alice.medium.file_system_size / G, on_alice.size / G, on_bob.size / G


def grown(make, line, on="alice"):
    """Yield the pair after each interruption. A task that had done its work is not repeated."""

    def again(pair):
        pair.run("status --probe" if "GrowFileSystem" in pair.applied else line, on=on)

    return interrupted(make, line, on=on, again=again)


@pytest.mark.parametrize("device", ["/dev/sdb", "/dev/mapper/san"])
@pytest.mark.all
def test_shared_disk_grows_on_both_nodes(device):
    for pair in grown(lambda: with_larger_san_disk(device), "grow --yes", on="bob"):
        assert sizes(pair, device) == (150, 150, 150)
        assert pair.cluster.active == "alice"


@pytest.mark.all
def test_shared_volume_grows_on_both_nodes():
    for pair in grown(with_larger_lun_below_a_volume, "grow --yes"):
        assert sizes(pair, "/dev/san/mail") == (150, 150, 150)


@pytest.mark.all
def test_size_is_added_to_a_mirror_only_once():
    for pair in interrupted(with_larger_local_disks, f"grow --yes {PLACE} +20G"):
        assert sizes(pair, "/dev/drbd0") == (120, 120, 120)
        assert sizes(pair, "/dev/drbd1") == (100, 100, 100)


def test_size_is_not_added_twice_if_the_terminal_was_lost_before_the_report():
    pair, line = with_larger_local_disks(), f"grow --yes {PLACE} +20G"

    def hang_up(kind, text):
        pair.processes[0].is_dead = True

    pair.at_moment = hang_up
    assert pair.run(line).code == KILLED
    pair.at_moment = lambda kind, text: None
    pair.clock.sleep(SYNC_TIME)
    for repeated in (f"{line} --dry-run", line):
        code, out, _ = pair.run(repeated)
        assert sizes(pair, "/dev/drbd0") == (120, 120, 120)
        assert code == 0 and "has already added 20 GiB" in out
    pair.run(line)
    assert sizes(pair, "/dev/drbd0") == (140, 140, 140)


def test_size_is_added_again_after_a_reported_success():
    pair = with_larger_local_disks()
    for size in (120, 140):
        assert pair.run(f"grow --yes {PLACE} +20G").code == 0
        assert sizes(pair, "/dev/drbd0") == (size, size, size)
        pair.clock.sleep(SYNC_TIME)


def test_file_system_waits_until_the_standbys_volume_has_grown():
    pair = with_larger_local_disks()
    pair.bob.children.answer(["lvextend"], code=5, stderr=b"Volume group is read-only")
    code, _, err = pair.run("grow --yes")
    assert code == 1 and "on bob: Volume group is read-only" in err
    assert sizes(pair, "/dev/drbd0") == (100, 100, 100)


def test_file_system_does_not_grow_after_a_failover():
    pair = with_larger_san_disk("/dev/sdb")

    def fail_over(kind, text):
        if text == "before GrowFileSystem on alice":
            pair.cluster.leave(pair.alice)

    pair.at_moment = fail_over
    code, _, err = pair.run("grow --yes")
    assert code == 1 and f"{PLACE} is not mounted any more" in err
    assert sizes(pair, "/dev/sdb") == (100, 150, 150)


ADD = f"grow --yes {PLACE} +20G"


@pytest.mark.all
def test_size_is_not_added_twice_by_the_other_node():
    def again(pair):
        pair.clock.sleep(SYNC_TIME)
        pair.run(ADD, on="bob")

    for pair in interrupted(with_larger_local_disks, ADD, again=again):
        assert sizes(pair, "/dev/drbd0") == (120, 120, 120)
    pair.run(ADD)
    assert sizes(pair, "/dev/drbd0") == (140, 140, 140)


@pytest.mark.all
def test_size_is_not_added_twice_after_a_reboot_before_any_change():
    changes = {"systemd-run", "lvextend", "resize", "resize2fs", "--modify", "--delete"}
    for position in itertools.count():
        pair, counter = with_larger_local_disks(), itertools.count()

        def before_command(argv):
            if changes.intersection(argv) and next(counter) == position:
                pair.alice.reboot()
            pair.require_alive()

        pair.before_command = before_command
        if pair.run(ADD).code == 0:
            break
        pair.clock.sleep(BOOT_TIME + SYNC_TIME)
        assert pair.run(ADD, on="bob").code == 0, pair.result
        assert sizes(pair, "/dev/drbd0") == (120, 120, 120)
    assert position > 6
