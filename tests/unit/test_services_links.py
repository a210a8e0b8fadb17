# SPDX-License-Identifier: GPL-2.0-or-later
"""Data behind a symbolic link are judged by where they are."""

from types import SimpleNamespace

import pytest
from fake_machine import FakeMachine

from mailha.products.cyrus.product import PRODUCT as CYRUS
from mailha.products.product import Volume
from mailha.services import synchronous, validation
from mailha.services.service import Service

DATA = "/var/lib/mail"


class MailValidation(validation.Validation):
    path = ""

    def service(self, name):
        return Service(name, "", touches_data=True)

    def data_paths(self):
        yield self.path, "mail.conf"


def machine_with_link(root, link, target):
    machine = FakeMachine()
    machine.root = str(root)
    for directory in ("/var", DATA, "/data"):
        machine.mount(directory)
    machine.mount("/nas", "nfs4", "nas:/mail")
    for path, text in ((link, target), ("/nas/store", "/never/followed")):
        (root / path[1:]).parent.mkdir(parents=True)
        (root / path[1:]).symlink_to(text)
    return machine


@pytest.mark.parametrize(
    "link, target, error, warning",
    [
        ("/opt/store", "/data/store", "", ""),
        ("/opt/store", f"..{DATA}/store", "", ""),
        (f"{DATA}/store", "/opt/store", "(resolves to /opt/store/a), which is not below", ""),
        ("/data/store", "/opt/store", "on the node's root file system", ""),
        ("/data/store", "/var/store", "on the node's /var file system", ""),
        (f"{DATA}/store", "/nas/store", "", "on nas:/mail (nfs4)"),
    ],
)
def test_data_path_is_judged_by_its_target(tmp_path, monkeypatch, link, target, error, warning):
    monkeypatch.setattr(validation, "disk_timeout", lambda call: 10)
    warnings = []
    call = SimpleNamespace(
        parameters={"data_dir": DATA, "require_mount": True},
        log=SimpleNamespace(warning=warnings.append),
    )
    check = MailValidation(call, machine_with_link(tmp_path, link, target), ["mail"])
    check.path = f"{link}/a"
    for expected, found in ((error, list(check.data())), (warning, warnings)):
        assert expected in str(found[0]) if expected else not found


def test_attachments_behind_a_link_to_nfs_need_no_chattr(tmp_path):
    machine = machine_with_link(tmp_path, f"{DATA}/store", "/nas/store")
    assert synchronous.enable(machine, f"{DATA}/store", 2, 10) and not machine.children.ran


def test_cyrus_on_two_disks_gets_only_its_own_paths(tmp_path):
    machine = machine_with_link(tmp_path, "/opt/store", "/data/store")
    imapd = f"configdirectory: {DATA}\npartition-default: /opt/store\n"
    machine.files.put("/etc/imapd.conf", imapd.encode())
    volumes = [Volume("/dev/a", "/a", [DATA]), Volume("/dev/b", "/b", ["/data", "/srv"])]
    storage, _ = CYRUS.resources(machine, volumes, [])
    assert storage.parameters["device"] == f"{DATA}=/dev/a /opt/store=/dev/b"
