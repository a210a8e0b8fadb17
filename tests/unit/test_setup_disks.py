# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` proposes disks, and decides which of them are empty."""

from __future__ import annotations

import io
import json

import pytest
from fake_machine import FakeMachine
from scripted_node import ScriptedNode

from mailha.common import errors
from mailha.console import questions, terminal
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.pair.node import CommandFailed, Node
from mailha.site.inventory import source_mounts
from mailha.steps import blocks, disk
from mailha.tasks.setup import disk_questions


class Shell(Node):
    """A machine that runs the real programs."""

    def __init__(self):
        super().__init__(Machine(), "alice")

    def call(self, function, timeout=None, **arguments):
        return function(None, **arguments)


def test_a_disk_with_data_and_no_signature_is_not_empty(tmp_path):
    """Regression: a disk with 20 MB of text at offset 4 MiB was treated as empty and formatted."""
    shell, path = Shell(), tmp_path / "disk"
    with open(path, "wb") as file:
        file.truncate(64 << 20)
    assert (
        disk.describe_contents(shell, str(path), "")
        == disk.describe_contents(shell, str(path), "", 60)
        == ""
    )
    # A disk that was not read completely is not reported as empty.
    assert "the rest was not read" in disk.describe_contents(shell, str(path), "", 1e-9)
    with open(path, "r+b") as file:
        file.seek(4 << 20)
        file.write(b"message" * (3 << 20))
    assert disk.describe_contents(shell, str(path), "") == "data of an unknown kind"


def test_shared_disk_is_not_treated_as_two_disks(tmp_path):
    disks = [tmp_path / name for name in ("one", "other", "link")]
    for file in disks[:2]:
        file.write_bytes(bytes(8192))
    disks[2].symlink_to(disks[0])
    one, other, link = map(str, disks)
    assert disk.is_same_disk([Shell(), Shell()], [one, link])
    assert not disk.is_same_disk([Shell(), Shell()], [one, other])


def test_setup_without_a_disk_fails_with_a_remedy(monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.StringIO("\n"))
    machine = FakeMachine()
    disks = disk_questions.DiskQuestions(
        terminal.standard(),
        questions.Questions(machine, None),
        [ScriptedNode("alice"), ScriptedNode("bob")],
        [None],
        "",
    )
    with pytest.raises(errors.Failed, match="nothing was changed.*free space in a volume group"):
        disks.choose(ScriptedNode("alice"), "cyrus", ["/var/spool/cyrus"], [], reuse=False)
    assert "no free disk, partition or volume group on alice and bob" in " ".join(
        capsys.readouterr().out.split()
    )


def with_san(name):
    """Return a machine with a disk that lsblk does not show, and with data of an unknown kind."""
    return ScriptedNode(
        name,
        {
            "blockdev": str(64 << 20),
            "test -e": CommandFailed("no proof"),
            "readlink": "/dev/san",
            "read": blocks.BlockScan(64 << 20, 0, True),
        },
    )


@pytest.mark.parametrize(
    "answers, typed, error",
    [
        ({"disk": "/dev/san"}, "", "/dev/san holds data of an unknown kind"),
        ({"disk": "/dev/san", "erase": "/dev/san"}, "", ""),
        (None, "/dev/san\n/dev/other\n", "/dev/san holds data of an unknown kind"),
        (None, "/dev/san\n/dev/san\n", ""),
    ],
)
def test_disk_with_data_needs_a_confirmation(monkeypatch, answers, typed, error):
    monkeypatch.setattr("sys.stdin", io.StringIO(typed))
    hosts = [with_san("alice"), with_san("bob")]
    disks = disk_questions.DiskQuestions(
        terminal.standard(), questions.Questions(FakeMachine(), answers), hosts, [None], ""
    )

    def choose():
        return disks.choose(hosts[0], "cyrus", ["/var/lib/cyrus"], [], reuse=False)

    if error:
        with pytest.raises(errors.Failed, match=error):
            choose()
    else:
        assert [volume.device for volume in choose()] == ["/dev/san"]


@pytest.mark.parametrize("has_proof", [True, False])
def test_answers_file_is_told_how_to_continue_an_interrupted_format(has_proof):
    alice = with_san("alice")
    if has_proof:
        alice.outputs["test -e"] = ""
    unattended = questions.Questions(FakeMachine(), {})
    with pytest.raises(errors.Failed) as refusal:
        disk_questions.confirm_erasing(terminal.standard(), unattended, alice, "/dev/san", "data")
    assert ("'erase: /dev/san'" in str(refusal.value)) == has_proof


def test_free_disks_and_volume_groups_are_listed():
    rows = [
        {**disk_of(name, None), "type": kind, "fstype": fstype, "size": size << 30, "ro": False}
        for name, kind, fstype, size in (
            ("/dev/sda1", "part", "ext4", 9),
            ("/dev/sda2", "part", None, 20),
            ("/dev/sda3", "part", None, 0),
            ("/dev/sdb", "disk", None, 900),
            ("/dev/sdc", "disk", None, 800),
        )
    ]
    alice = with_disks(rows, {"ata-1": "/dev/sdb"})
    alice.outputs["vgs"] = f"vg0 {50 << 30}\n  full 0"
    alice.outputs["readlink -m /dev/disk/by-id/san"] = "/dev/sdc"
    alice.outputs["test -b /dev/vg0"] = CommandFailed("no volume")
    assert disk.free_disks(alice, ["/dev/disk/by-id/san"]) == {
        "/dev/disk/by-id/ata-1": "900.0 GiB, disk /dev/sdb",
        "/dev/sda2": "20.0 GiB, partition /dev/sda2",
        "vg0": "50.0 GiB, free in this volume group, in which setup creates a volume",
    }
    assert disk.capacity(alice, "vg0:20G") == 20 << 30
    with pytest.raises(errors.Failed, match="vg0 on alice has 51200 MiB free"):
        disk.capacity(alice, "vg0:1T")


def with_disks(devices, links):
    """Return a machine with a given output of lsblk, and given udev links to its disks."""
    names = sorted(links)
    outputs = {
        "lsblk": json.dumps({"blockdevices": devices}),
        f"readlink -m {disk.BY_ID}/{names[0]}": "\n".join(links[name] for name in names),
        f"sh {disk.BY_ID}": "".join(f"/{name}/" for name in names),
    }
    return ScriptedNode("alice", outputs)


def disk_of(name, wwn, *, mounted=None, children=()):
    return {
        "name": name,
        "kname": name,
        "type": "disk",
        "wwn": wwn,
        "serial": None,
        "mountpoint": mounted,
        "size": "2T",
        "children": list(children),
    }


def test_san_disk_is_proposed_by_its_common_name():
    alice = with_disks(
        [disk_of("/dev/sda", "0x1", mounted="/"), disk_of("/dev/sdb", "0x5")],
        {"wwn-0x5": "/dev/sdb", "scsi-35": "/dev/sdb", "x": "/dev/sda"},
    )
    bob = with_disks(
        [disk_of("/dev/sda", "0x1"), disk_of("/dev/sdc", "0x5")],
        {"wwn-0x5": "/dev/sdc", "scsi-35": "/dev/sdc", "x": "/dev/sda"},
    )
    assert disk.shared_disks([alice, bob]) == {"/dev/disk/by-id/scsi-35": "2T"}


def test_multipath_device_is_proposed_instead_of_its_paths():
    multipath = {
        "name": "/dev/mapper/mail",
        "kname": "/dev/dm-0",
        "type": "mpath",
        "mountpoint": None,
        "size": "2T",
    }
    host = with_disks(
        [disk_of(name, "0x5", children=[multipath]) for name in ("/dev/sdb", "/dev/sdc")],
        {"wwn-0x5": "/dev/dm-0"},
    )
    assert disk.shared_disks([host, host]) == {"/dev/mapper/mail": "2T"}


@pytest.mark.parametrize("wwn", [None, "0x0000000000000000", "nvme.1b36-6d61696c-51454d55-01"])
def test_local_disks_with_one_serial_number_are_not_proposed_as_shared(wwn):
    host = with_disks(
        [{**disk_of("/dev/sdb", wwn), "serial": "drive-scsi1"}], {"scsi-1": "/dev/sdb"}
    )
    assert disk.shared_disks([host, host]) == {}
    assert disk.lookalike_disks([host, host]) == {"/dev/disk/by-id/scsi-1": "2T"}


def choose_unattended(outputs, **answers):
    hosts = [
        ScriptedNode(
            name, {**outputs, "blockdev": str(1 << 30), "readlink": "", "read": (0, 0, False)}
        )
        for name in ("alice", "bob")
    ]
    return disk_questions.DiskQuestions(
        terminal.standard(), questions.Questions(FakeMachine(), answers), hosts, [None], ""
    ).choose(hosts[0], "dovecot", ["/home"], [], reuse=False)


def test_disk_with_only_a_serial_number_is_never_the_default(monkeypatch):
    monkeypatch.setattr(disk, "lookalike_disks", lambda hosts: {"/dev/san": "2T"})
    with pytest.raises(errors.Failed, match="disk: the answer is missing"):
        choose_unattended({})


def test_encryption_is_not_dropped_without_a_yes():
    luks = {
        "describe": [("/home", "/dev/mapper/home", False, [])],
        "TYPE /dev/mapper/": "lvm\ncrypt\npart\ndisk",
    }
    with pytest.raises(errors.Failed, match="/home is on an encrypted disk.*'unencrypted: yes'"):
        choose_unattended(luks, disk="/dev/san")
    assert choose_unattended(luks, disk="/dev/san", unencrypted="yes")
    assert choose_unattended(luks, disk="/dev/mapper/mail")


def test_lost_quotas_and_mount_options_are_reported(capsys):
    machine = FakeMachine()
    machine.files.put(
        mounts.TABLE,
        b"1 1 8:1 / / rw - ext4 /dev/sda1 rw\n"
        b"2 1 8:2 / /home/a rw,nosuid - ext4 /dev/sda2 rw,usrjquota=aquota.user\n",
    )
    choose_unattended({"describe": source_mounts.describe(machine, ["/home"], [])}, disk="/dev/san")
    output = " ".join("".join(capsys.readouterr()).split())
    assert "/home/a loses the mount option nosuid" in output
    assert "quotas of /home/a do not move" in output


def test_resumed_setup_does_not_describe_the_disks_again(monkeypatch, capsys):
    monkeypatch.setattr(disk_questions.DiskQuestions, "_validate", lambda *_, limit: "")
    answers = questions.Questions(FakeMachine(), None)
    answers.remember("disk", "/dev/san")
    answers.is_resumed = True
    nodes = [ScriptedNode("alice"), ScriptedNode("bob")]
    disks = disk_questions.DiskQuestions(terminal.standard(), answers, nodes, [None], "")
    assert disks._ask_disks({}, {"alice": {}, "bob": {}}, ["/var/vmail"], False) == ["/dev/san"]
    assert capsys.readouterr().out == ""
