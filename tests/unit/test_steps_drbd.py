# SPDX-License-Identifier: GPL-2.0-or-later
"""The DRBD checks of `mailha setup` on two machines, before it changes anything."""

from __future__ import annotations

import re
from ipaddress import IPv4Interface, IPv4Network

import pytest
from scripted_node import ScriptedNode

from mailha.common import errors
from mailha.node.drbd import parse
from mailha.site.model.model import backing_disks
from mailha.steps import drbd
from mailha.steps.corosync import CommonNetwork, NetworkCard

LINK = CommonNetwork(IPv4Network("192.0.2.0/24"), tuple(
    NetworkCard("eth1", IPv4Interface(f"192.0.2.{number}/24")) for number in (11, 12)))
DISKS = {"alice": ["/dev/sdb"], "bob": ["/dev/sdb"]}


class Machine(ScriptedNode):
    """A machine with fixed replies.

    code: the version of the kernel's DRBD. speed: of its network card. seconds: to read 64 MiB.
    """

    def __init__(self, name, code="0x08040b", *, speed="1000", seconds="0.1"):
        super().__init__(name, {"--version": f"DRBD_KERNEL_VERSION_CODE={code}", "/speed": speed})
        self.outputs["read_speed"] = 64 / float(seconds)


@pytest.mark.parametrize("codes, error", [
    (("0x08040b", "0x08040b"), ""), (("0x09020c", "0x090117"), ""),
    (("0x08040b", "0x000000"), "the kernel on bob has no module for DRBD 8.4 or 9"),
    (("0x08040b", "0x09020c"), "alice has DRBD 8.4 and bob has DRBD 9.2")])
def test_both_kernels_need_the_same_release_of_drbd(codes, error):
    hosts = [Machine(name, code) for name, code in zip(DISKS, codes)]
    if not error:
        drbd.require_drbd(hosts)
        return
    with pytest.raises(errors.Failed, match=re.escape(error)):
        drbd.require_drbd(hosts)


@pytest.mark.parametrize("bob, rate", [
    ({}, 20), ({"speed": "-1"}, 20), ({"speed": "100"}, 4), ({"seconds": "2"}, 10)])
def test_sync_rate_leaves_link_and_disk_capacity_for_mail(bob, rate):
    text = drbd.resource_text([Machine("alice"), Machine("bob", **bob)], LINK, DISKS)
    assert f"c-min-rate {rate}M;" in text


@pytest.mark.parametrize("major", [8, 9])
def test_disks_are_read_back_from_the_resource_file(major):
    disks = {"alice": ["/dev/sdb1", "/dev/sdb2"], "bob": ["/dev/vg/one", "/dev/disk/by-id/x:1"]}
    assert backing_disks(drbd.render_resource([*map(Machine, disks)], LINK, disks, "x",
                                              major=major)) == disks


def test_replaced_node_with_a_full_host_name_gets_its_new_name_and_disks():
    text = drbd.render_resource([*map(Machine, DISKS)], LINK, DISKS, "x",
                                names=["alice.example.org", "bob.example.org"])
    changed = drbd.with_disks(text, "bob", ["/dev/new"], "bob.example.net")
    assert "on bob.example.net {" in changed
    assert backing_disks(changed) == {**DISKS, "bob": ["/dev/new"]}


# 'drbdadm status' in the format of DRBD 9. test_node_drbd.py has the records of DRBD 8.4.
STATUS = """mail role:Primary
  volume:0 disk:UpToDate
  volume:1 disk:UpToDate
  bob role:Secondary
    volume:0 {0}
    volume:1 peer-disk:UpToDate

other role:Secondary
  disk:Inconsistent
  bob connection:Connecting
"""


@pytest.mark.parametrize("peer, behind", [
    ("peer-disk:UpToDate", ""), ("peer-disk:Outdated", "Outdated"),
    ("replication:SyncSource peer-disk:Inconsistent done:5.43", "5.43 % copied"),
    ("peer-disk:DUnknown", "not connected")])
def test_status_shows_why_a_mirror_is_behind(peer, behind):
    mirrors = parse(STATUS.format(peer))
    assert {name: mirror.why_behind for name, mirror in mirrors.items()} == {
        "mail": behind, "other": "not connected"}


def test_drbd_9_names_the_state_stand_alone():
    assert parse(STATUS.replace("Connecting", "StandAlone"))["other"].why_behind == "StandAlone"
