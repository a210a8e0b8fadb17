# SPDX-License-Identifier: GPL-2.0-or-later
"""The agents of a site refuse to put mail or state on a disk that does not fail over."""

from __future__ import annotations

import pytest
from fake_machine import FakeMachine, FakeUnit

from mailha.agent import run
from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.products.dovecot import agent as dovecot
from mailha.products.postfix import agent as postfix
from mailha.services import contents, data, release
from mailha.site.agents import mounts_agent
from mailha.sync import agent as sync


@pytest.fixture
def machine(monkeypatch, as_root):
    machine = FakeMachine()
    monkeypatch.setattr(run, "Machine", lambda: machine)
    return machine


def environment(**parameters):
    values = {f"OCF_RESKEY_{name}": str(value) for name, value in parameters.items()}
    return {"OCF_RESOURCE_INSTANCE": "mail", "HA_logfacility": "none", **values}


def perform(module, action, **parameters):
    return run.perform(module.AGENT, ["agent", action], environment(**parameters))


def programs(machine):
    return {ran.argv[0] for ran in machine.children.ran}


@pytest.fixture
def directory(machine, tmp_path):
    """The only directory of a site."""
    site = contents.Contents("mail", mounts={f"{tmp_path}/vmail": f"{tmp_path}/disk/vmail"})
    machine.files.put(contents.FILE, site.to_json().encode())
    return tmp_path / "vmail"


def test_site_is_not_mounted_from_the_system_disk(machine, directory, capfd):
    assert perform(mounts_agent, "start") == 1
    assert "is on the node's local disk" in capfd.readouterr().err
    assert "mount" not in programs(machine)


def test_site_is_not_mounted_through_a_link(machine, directory, tmp_path, capfd):
    machine.mount(f"{tmp_path}/disk")
    directory.symlink_to(tmp_path)
    assert perform(mounts_agent, "start") == 5
    assert "is a symbolic link" in capfd.readouterr().err and "mount" not in programs(machine)


def test_lost_mount_of_one_directory_fails_the_monitor(machine, capfd):
    site = contents.Contents("mail", mounts={"/a": "/disk/a", "/b": "/disk/b"})
    machine.files.put(contents.FILE, site.to_json().encode())
    machine.mount("/disk")
    table = machine.files.read("/proc/self/mountinfo")
    machine.files.put("/proc/self/mountinfo", table + b"30 20 8:21 /a /a rw - ext4 /dev/vdb rw\n")
    assert perform(mounts_agent, "monitor") == 1
    assert "/b is not mounted from the mail disk" in capfd.readouterr().err


def test_queue_on_the_system_disk_is_refused(machine, tmp_path, capfd):
    machine.systemd.add(postfix.PLAIN, FakeUnit())
    machine.children.answer(["postconf"])
    machine.children.answer(["postconf", "-h", "queue_directory"], stdout=b"/var/spool/postfix\n")
    assert perform(postfix, "start", queue_dir=tmp_path) == 1
    assert "the queue must move with the mail" in capfd.readouterr().err
    assert "mount" not in programs(machine)


@pytest.mark.parametrize(
    "users, code, reason", [("", 5, "has no users"), ("anna:\n", 1, "on a system disk")]
)
def test_dovecot_neither_bounces_mail_nor_stores_it_locally(
    machine, tmp_path, capfd, users, code, reason
):
    (tmp_path / "users").write_text(users)
    settings = (
        f"# 2.3.19.1 (9b53102964): /etc/dovecot/dovecot.conf\n"
        f"mail_location = maildir:{tmp_path}/%u\n"
        f"userdb {{\n  args = {tmp_path}/users\n  driver = passwd-file\n}}\n"
    )
    unit = machine.systemd.add("dovecot.service", FakeUnit())
    machine.children.answer(["doveconf"], stdout=settings.encode())
    machine.children.answer(["dovecot"], stdout=b"2.3.19.1 (9b53102964)\n")
    assert perform(dovecot, "start") == code
    assert reason in capfd.readouterr().err and unit.starts == 0


def test_generation_is_not_counted_on_the_system_disk(machine, tmp_path):
    values = environment(generation_dir=tmp_path, paths="/etc/postfix")
    call = Call(sync.AGENT, "start", values, machine.clock.monotonic)
    with pytest.raises(errors.Failed, match="is on the system disk"):
        sync.next_generation(call, machine, "alice")


def test_mount_of_a_removed_directory_is_refused(machine, tmp_path):
    line = f"30 20 8:21 /mail//deleted {tmp_path} rw - ext4 /dev/vdb rw\n".encode()
    machine.files.put("/proc/self/mountinfo", machine.files.read("/proc/self/mountinfo") + line)
    with pytest.raises(data.NotMounted, match="has been removed"):
        data.require(machine, str(tmp_path), timeout=60)


def test_unreadable_version_of_the_data_does_not_count_as_absent(machine, tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(errors.Failed, match="cannot read"):
        release.read(machine, f"{tmp_path}/file", 60)
