# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:postfix: which messages move from a node's local queue to the shared queue."""

from __future__ import annotations

import os
import shutil

import pytest
from fake_machine import FakeMachine
from synced_disk import SyncedDisk

from mailha.common import errors
from mailha.node.sockets import ANY_ADDRESS
from mailha.node.systemd import Unit
from mailha.products.postfix import listeners, ownership, queue
from mailha.products.postfix.agent import INSTANCE, PLAIN, unit_name
from mailha.services.service import Listening

MESSAGE = b"Subject: disk 3 is failing\n"


@pytest.fixture
def message(tmp_path):
    """A message from a local program, and its path in the queue on the shared disk."""
    for name in ("own", "shared"):
        (tmp_path / name).mkdir()
    old = tmp_path / "own/5A3F1"
    old.write_bytes(MESSAGE)
    old.chmod(0o700)
    return old, tmp_path / "shared/5A3F1"


def test_local_message_moves_to_the_shared_queue(message):
    old, new = message
    queue._move_message(str(old), str(new))
    assert new.read_bytes() == MESSAGE and new.stat().st_mode & 0o777 == 0o700
    assert not old.exists()


def test_power_cut_after_the_move_does_not_lose_the_message(message, tmp_path, monkeypatch):
    """The queues are on two disks, so the deletion may reach its disk first."""
    old, new = message
    disk, deleted = SyncedDisk(monkeypatch, tmp_path), []
    monkeypatch.setattr(os, "unlink", lambda path: deleted.append((path, disk.is_durable(new))))
    queue._move_message(str(old), str(new))
    assert deleted == [(str(old), True)]


def test_message_is_on_the_disk_before_it_is_marked_as_complete(message, monkeypatch):
    old, new = message
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor)))
    queue._move_message(str(old), str(new))
    assert (synced[0].st_size, synced[0].st_mode & 0o777) == (len(MESSAGE), 0o600)


def test_moved_message_keeps_its_owner_and_label(message, monkeypatch):
    old, new = message
    status, calls = old.stat(), []
    monkeypatch.setattr(os, "fchown", lambda descriptor, *owner: calls.append(owner))
    monkeypatch.setattr(queue.labels, "copy", lambda source, target: calls.append("label"))
    queue._move_message(str(old), str(new))
    assert calls == [(status.st_uid, status.st_gid), "label"]


def test_link_in_the_queue_is_not_moved(message):
    old, new = message
    old.with_name("link").symlink_to(old)
    queue._move_message(str(old.with_name("link")), str(new))
    assert old.with_name("link").exists() and not new.exists()


def test_message_that_is_being_written_stays(message):
    old, new = message
    old.chmod(0o600)
    queue._move_message(str(old), str(new))
    assert old.exists() and not new.exists()


def test_two_messages_with_one_queue_id_are_both_kept(message):
    old, new = message
    new.write_bytes(b"another one")
    queue._move_message(str(old), str(new))
    assert old.read_bytes() == MESSAGE and new.read_bytes() == b"another one"


def test_message_stays_intact_if_the_shared_disk_is_full(message, monkeypatch):
    def full(source, target):
        target.write(source.read(5))
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(shutil, "copyfileobj", full)
    old, new = message
    queue._move_message(str(old), str(new))
    assert old.read_bytes() == MESSAGE and not new.exists()


def test_filter_directory_is_copied_to_the_shared_queue(tmp_path):
    local, shared = tmp_path / "own", tmp_path / "shared"
    (local / "var/opendkim").mkdir(parents=True)
    (local / "var/opendkim").chmod(0o2750)
    shared.mkdir()
    for _ in range(2):
        queue._copy_directory(str(local), str(shared), "var/opendkim")
        assert (shared / "var/opendkim").stat().st_mode & 0o7777 == 0o2750
        # Its user may have another uid on the other node.
        (shared / "var/opendkim").chmod(0o700)
    assert os.listdir(shared) == ["var"]


@pytest.fixture
def queues(tmp_path):
    """The local queue with a message on hold, and the queue directory on the shared disk."""
    (tmp_path / "own/hold").mkdir(parents=True)
    (tmp_path / "own/maildrop").mkdir()
    (tmp_path / "own/active").mkdir()
    (tmp_path / "own/hold/5A3F1").write_bytes(MESSAGE)
    (tmp_path / "own/hold/5A3F1").chmod(0o700)
    machine = FakeMachine()
    for command in ("postsuper", "postconf", "mount"):
        machine.children.answer([command])
    return machine, tmp_path / "own", tmp_path / "shared"


def test_held_message_is_still_held_after_a_failover(queues):
    """The mount would hide it for good."""
    machine, local, shared = queues
    queue.mount(machine, str(shared), str(local), 10)
    assert (shared / "hold/5A3F1").read_bytes() == MESSAGE and not os.listdir(local / "hold")


def test_postfix_starts_without_an_existing_log_file(queues):
    """With maillog_file, postsuper renumbers the messages and then fails on the missing file."""
    machine, local, shared = queues
    machine.children.answer(["postsuper"], code=1, stderr=b"postsuper: fatal: open logfile "
                            b"'/var/log/mail.log': cannot create file exclusively")
    queue.mount(machine, str(shared), str(local), 10)
    assert (shared / "hold/5A3F1").exists()


def test_only_empty_temporary_files_are_removed(queues):
    machine, local, shared = queues
    (shared / "incoming").mkdir(parents=True)
    for name, content in ("512345.123", b""), ("512346.123", MESSAGE), ("5A3F2", b""):
        (shared / "incoming" / name).write_bytes(content)
    queue.mount(machine, str(shared), str(local), 10)
    assert sorted(os.listdir(shared / "incoming")) == ["512346.123", "5A3F2"]


def test_queue_on_a_separate_local_disk_is_refused(queues):
    machine, local, shared = queues
    machine.mount(str(local))
    with pytest.raises(errors.Failed, match="is a separate disk"):
        queue.mount(machine, str(shared), str(local), 10)


def test_stop_leaves_a_separate_local_disk_mounted(queues):
    machine, local, shared = queues
    machine.mount(str(local))
    queue.unmount(machine, str(shared), str(local), 10)
    assert not machine.children.ran


@pytest.mark.parametrize("command, runs", [(("/bin/true",), INSTANCE),
                                           (("/usr/sbin/postfix", "start"), PLAIN)])
def test_unit_is_the_one_that_runs_postfix_itself(command, runs):
    seen = {INSTANCE: Unit(INSTANCE, "loaded", "active", "running"),
            PLAIN: Unit(PLAIN, "loaded", "active", "exited", commands=(command,))}
    assert unit_name(seen) == runs


@pytest.fixture
def walks(tmp_path, monkeypatch):
    """The directories that are searched after a first adoption."""
    (tmp_path / "active").mkdir()
    ownership.adopt(str(tmp_path), os.getuid())
    searched = []
    monkeypatch.setattr(os, "fwalk", lambda top: searched.append(top) or ())
    return searched


def test_ordinary_start_does_not_search_the_queue(tmp_path, walks):
    ownership.adopt(str(tmp_path), os.getuid())
    assert not walks


def test_queue_of_an_earlier_release_is_searched_once(tmp_path, walks):
    """Its top directories may have the new uid, and those below them the old one."""
    (tmp_path / ownership.MARK).unlink()
    for _ in range(2):
        ownership.adopt(str(tmp_path), os.getuid())
    assert walks == [f"{tmp_path}/active"]


def test_queue_chowned_by_an_earlier_release_is_searched(tmp_path, walks):
    (tmp_path / ownership.MARK).write_text(f"{os.getuid() + 1}\n")
    ownership.adopt(str(tmp_path), os.getuid() + 1)
    assert walks


def test_power_cut_during_the_change_of_owner_leaves_no_mark(tmp_path, walks, monkeypatch):
    disk, mark, seen = SyncedDisk(monkeypatch, tmp_path), tmp_path / ownership.MARK, []
    monkeypatch.setattr(os, "fwalk",
                        lambda top: seen.append((mark.exists(), disk.is_durable(mark))) or ())
    ownership.adopt(str(tmp_path), os.getuid() + 1)
    assert seen == [(False, True)]


SMTPD = "{} inet n - y - - smtpd\n"


@pytest.mark.parametrize("master, settings, protocol, port", [
    (SMTPD.format(587) + SMTPD.format(25), "", "smtp", 25),
    (SMTPD.format(25), "smtpd_upstream_proxy_protocol = haproxy", "tcp", 25),
    (SMTPD.format(25), "smtpd_upstream_proxy_protocol = haproxy\n"
     "25/inet/smtpd_upstream_proxy_protocol =", "smtp", 25),
    ("25 inet n - y - 1 postscreen", "postscreen_greet_banner = mail ESMTP\n"
     "postscreen_upstream_proxy_protocol = haproxy", "tcp", 25),
    (SMTPD.format("127.0.0.1:10025") + SMTPD.format("[2001:db8::1]:2525"), "", "smtp", 2525),
    (SMTPD.format(465) + SMTPD.format(587), "465/inet/smtpd_tls_wrappermode = yes", "smtp", 587),
    (SMTPD.format("smtps"), "known_tcp_ports = smtp=25, smtps=submissions=465\n"
     "smtps/inet/smtpd_tls_wrappermode = yes", "tcp", 465),
    (SMTPD.format(25) + SMTPD.format(2525), "master_service_disable = 25.inet", "smtp", 2525)])
def test_expected_listeners_follow_the_configuration(master, settings, protocol, port):
    assert listeners.choose(master, settings) == [Listening(protocol, ANY_ADDRESS, port)]


@pytest.mark.parametrize("path, sockets, protocol", [
    ("private/auth", ["22"], "tcp"), ("private/auth", ["/var/spool/postfix/private/auth"], "smtp"),
    ("inet:127.0.0.1:12345", ["22"], "tcp"), ("inet:127.0.0.1:12345", ["12345"], "smtp")])
def test_start_does_not_wait_for_a_banner_that_needs_a_stopped_dovecot(path, sockets, protocol):
    settings = f"smtpd_sasl_auth_enable = yes\nsmtpd_sasl_type = dovecot\nsmtpd_sasl_path = {path}"
    assert listeners.choose(SMTPD.format(25), settings, sockets)[0].protocol == protocol
    assert listeners.choose(SMTPD.format(25), settings)[0].protocol == "smtp"
