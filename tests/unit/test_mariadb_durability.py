# SPDX-License-Identifier: GPL-2.0-or-later
"""Settings of MariaDB that lose acknowledged mail are found, with the file and line."""

from __future__ import annotations

import pytest
from fake_machine import FakeMachine
from mariadb_programs import set_default_directory

from mailha.common import errors
from mailha.products.mariadb import durability
from mailha.products.mariadb.product import PRODUCT

CONF = "/etc/mysql/mariadb.conf.d"


def node(settings, **files):
    """Return a machine with Debian's files, and these settings in the last one."""
    machine = FakeMachine()
    set_default_directory(machine)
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


def mysql_node(settings):
    """Return a machine whose programs answer as those of MySQL 8.0.33 do."""
    machine = FakeMachine()
    set_default_directory(machine, program="mysqld")
    machine.children.answer(["my_print_defaults", "--mysqld"], code=2,
                            stderr=b"my_print_defaults: [ERROR] unknown option '--mysqld'.\n")
    machine.children.answer(["my_print_defaults", "--version"], stdout=b"Ver 8.0.33 for Linux")
    machine.children.answer(["my_print_defaults", "mysqld", "server", "mysqld-8.0"],
                            stdout="".join(f"--{line}\n" for line in settings.split()).encode())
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
    assert dangers(mysql_node("log_bin")) == [], "MySQL syncs it by default"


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


@pytest.mark.parametrize("settings, expected", [
    ("sync_binlog=0", ["sync_binlog = 0"]),
    ("sync_binlog=0 disable-log-bin log_bin_index=/var/log/index", []),
    ("innodb_doublewrite=DETECT_ONLY", ["innodb_doublewrite = DETECT_ONLY"]),
    ("innodb_directories=/var/lib/mysql/a;/ssd", ["innodb_directories = /ssd"])])
def test_settings_of_mysql_are_judged(settings, expected):
    assert dangers(mysql_node(settings)) == expected


def test_set_persist_overrides_the_files():
    machine = mysql_node("sync_binlog=1 innodb_flush_log_at_trx_commit=2")
    machine.files.put("/var/lib/mysql/mysqld-auto.cnf", b"""{"mysql_dynamic_variables": {
        "sync_binlog": {"Value": "0"}, "innodb_flush_log_at_trx_commit": {"Value": "1"}}}""")
    assert dangers(machine) == ["sync_binlog = 0 (mysqld-auto.cnf)"]


def test_unreadable_settings_are_not_an_empty_answer():
    machine = FakeMachine()
    machine.children.answer(["my_print_defaults"], code=2, stderr=b"Fatal error in defaults")
    with pytest.raises(errors.Failed, match="cannot read the database's settings: .*Fatal"):
        PRODUCT.databases(machine)
    assert "cannot be read" in PRODUCT.dangers(machine, None)[0].setting


def test_target_of_a_linked_data_directory_moves(tmp_path):
    machine = node("datadir=/db/\nlog_bin=/data/mysql/bin\nsync_binlog=1")
    machine.root = str(tmp_path)
    (tmp_path / "db").symlink_to("/data/mysql")
    assert PRODUCT.databases(machine) == ["/data/mysql"]
