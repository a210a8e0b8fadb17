# SPDX-License-Identifier: GPL-2.0-or-later
"""Settings of MariaDB that lose acknowledged mail are found, with the file and line."""

from __future__ import annotations

import pytest
from fake_machine import FakeMachine

from mailha.common import errors
from mailha.products.mariadb import durability
from mailha.products.mariadb.product import PRODUCT

CONF = "/etc/mysql/mariadb.conf.d"


def node(settings, **files):
    """Return a machine with Debian's files, and these settings in the last one."""
    machine = FakeMachine()
    machine.files.put("/usr/bin/mariadb", b"")
    machine.files.put("/etc/mysql/my.cnf", f"[client-server]\n!includedir {CONF}/\n".encode())
    machine.files.put(f"{CONF}/50-server.cnf", b"[mysqld]\ninnodb_flush_log_at_trx_commit = 1\n")
    machine.files.put(f"{CONF}/zz-tuning.cnf", f"[mysqld]\n{settings}\n".encode())
    machine.files.put(f"{CONF}/zz.cnf.old", b"innodb_flush_log_at_trx_commit = 7\n")
    printed = "".join(f"--{line}\n" for line in settings.splitlines())
    machine.children.answer(["my_print_defaults", "--mysqld"],
                            stdout=f"--innodb_flush_log_at_trx_commit=1\n{printed}".encode())
    machine.children.answer(["stat"],
                            stdout=b"root /var/log\nmysql /var/log/mysql\nmysql /ssd/redo\n")
    return machine


def dangers(machine, shared=()):
    settings = durability.read_configured_settings(machine)
    return [danger.setting for danger in durability.find_dangers(machine, settings, shared)]


@pytest.mark.parametrize("settings, expected", [
    ("innodb_flush_log_at_trx_commit=2", ["innodb_flush_log_at_trx_commit = 2"]),
    ("innodb-flush-log-at-trx-commit=0", ["innodb_flush_log_at_trx_commit = 0"]),
    ("innodb_flush_log_at_trx_commit=3", []),
    ("skip-innodb-doublewrite", ["innodb_doublewrite = OFF"]),
    ("innodb_doublewrite=fast", []),
    ("innodb_flush_method=nosync", ["innodb_flush_method = nosync"]),
    ("innodb_flush_method=O_DIRECT", []),
    ("log-bin=/var/log/mysql/mysql-bin.log\nsync_binlog=1",
     ["log_bin = /var/log/mysql/mysql-bin.log"]),
    ("log_bin=/var/lib/mysql/mysql-bin\nsync_binlog=1", []),
    ("log_bin=/srv/mail/binlog/x\nsync_binlog=1", []),
    ("sync_binlog=100\nlog_bin=mysql-bin", ["sync_binlog = 100"]),
    ("sync_binlog=0", []),
    ("innodb_log_group_home_dir=/ssd/redo", ["innodb_log_group_home_dir = /ssd/redo"]),
    ("innodb_undo_directory=./", []),
    ("innodb_data_home_dir=", [])])
def test_dangerous_setting_is_named_with_file_and_line(settings, expected):
    assert dangers(node(settings), ["/srv/mail"]) == [f"{setting} ({CONF}/zz-tuning.cnf:2)"
                                                      for setting in expected]


def test_binary_log_is_not_synced_by_default():
    machine = node("log_bin")
    assert dangers(machine) == ["sync_binlog = 0"], "the default, set in no file"
    machine.files.remove("/usr/bin/mariadb")
    assert dangers(machine) == [], "MySQL syncs it by default"


def test_zfs_needs_no_doublewrite():
    machine = node("innodb_doublewrite=0")
    machine.files.directories.add("/sys/module/zfs")
    assert dangers(machine) == []


def test_setup_moves_the_logs_that_belong_to_the_database():
    machine = node("log_bin=/var/log/mysql/mysql-bin.log\nsync_binlog=1\n"
                   "innodb_log_group_home_dir=/ssd/redo/")
    machine.files.put("/var/lib/mysql/kopano/users.ibd", b"")
    assert PRODUCT.databases(machine) == ["/var/lib/mysql", "/var/log/mysql", "/ssd/redo"]
    machine.files.put("/var/lib/mysql/kopano/mail.isl", b"/ssd/kopano/mail.ibd")
    with pytest.raises(errors.Failed, match="the table kopano.mail has a separate DATA DIRECTORY"):
        PRODUCT.databases(machine)


@pytest.mark.parametrize("settings, reason, remedy", [
    ("log_bin=/var/log/mysql-bin\nsync_binlog=1", "the binary log does not move with the data",
     "write 'log_bin = mysql-bin'"),
    ("innodb_flush_log_at_trx_commit=2", "a power cut loses acknowledged mail",
     "write 'innodb_flush_log_at_trx_commit = 1'")])
def test_setup_refuses_what_it_cannot_repair(settings, reason, remedy):
    with pytest.raises(errors.Failed, match=reason) as refused:
        PRODUCT.databases(node(settings))
    assert remedy in refused.value.remedy


def test_machine_without_a_database_has_no_such_settings():
    assert PRODUCT.dangers(FakeMachine(), None) == []
