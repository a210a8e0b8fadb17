# SPDX-License-Identifier: GPL-2.0-or-later
"""MariaDB's data directory: its default, and whether it is on a disk of the cluster."""

import os

import pytest
from fake_agent_machine import run_agents_on
from fake_machine import FakeMachine
from mariadb_programs import set_default_directory
from test_mariadb_agent import Node, answer_settings
from situations import with_fact

from mailha.check import settings
from mailha.cluster import boot, cib
from mailha.findings import catalog
from mailha.products import dumps
from mailha.products.mariadb import data_directory, durability, release
from mailha.products.mariadb.product import PRODUCT

OLD, NEW = "/var/lib/mysql", "/var/lib/mariadb"
SERVER = '<primitive id="mysqld" class="ocf" provider="mailha" type="mariadb"/>'
DROP_IN = "/etc/systemd/system/mariadb.service.d/own.conf"


@pytest.fixture
def node(capfd, monkeypatch):
    node = Node(capfd)
    run_agents_on(monkeypatch, node.machine)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    return node


def configure(machine, disk=OLD, server=SERVER, printed=""):
    """Give a machine a new MariaDB, and a cluster with one disk. Return the configuration."""
    text = f"""<configuration><nodes><node id="1" uname="alice"/></nodes><resources>
<primitive id="disk" class="ocf" provider="heartbeat" type="Filesystem">
<instance_attributes id="a"><nvpair id="d" name="directory" value="{disk}"/>
</instance_attributes></primitive>{server}</resources></configuration>""".encode()
    machine.children.answer(["/usr/sbin/cibadmin"], stdout=text)
    machine.children.answer(["my_print_defaults"], stdout=printed.encode())
    set_default_directory(machine, NEW)
    return cib.parse(text)


def findings(machine, running):
    dangers = settings.collect(machine, running, [PRODUCT], unknown := [])
    assert not unknown
    return list(settings.find_problems(with_fact("dangers", {"alice": dangers})))


@pytest.mark.parametrize("program", durability.SERVER_PROGRAMS)
def test_default_is_that_of_the_installed_server(program):
    machine = FakeMachine()
    machine.children.answer(["my_print_defaults"])
    set_default_directory(machine, NEW, program)
    assert release.data_directory(machine) == NEW and PRODUCT.databases(machine) == [NEW]
    assert f"default={NEW}" in dumps.load_variables(machine, dumps.DUMPS[0], "mariadb", "/x.sql")


def test_unknown_default_is_not_guessed(node):
    running = configure(node.machine)
    set_default_directory(node.machine, "unknown")
    node.machine.files.put("/usr/sbin/mariadbd", b"")
    [finding] = findings(node.machine, running)
    assert "shows no default" in finding.found and node.call("start") == (0, "")


def test_database_does_not_start_next_to_its_disk(node):
    running = configure(node.machine)
    node.machine.mount(OLD, source="/dev/sdb")
    code, reason = node.call("start")
    assert code == 5 and f"data directory {NEW}, which is not on a disk" in reason
    assert not node.alive() and node.call("stop")[0] == 0
    [finding] = findings(node.machine, running)
    assert finding.kind is catalog.SETTING_PREVENTS_START and f"'datadir = {OLD}'" in finding.remedy
    configure(node.machine, printed=f"--datadir={OLD}\n")
    assert node.call("start") == (0, "") and not findings(node.machine, running)


def test_disk_with_a_database_is_recognised_at_any_path(node):
    configure(node.machine, disk="/srv/mail")
    node.machine.files.put("/srv/mail/mysql/mysql/user.frm", b"")
    code, reason = node.call("start")
    assert code == 5 and "'datadir = /srv/mail/mysql'" in reason


def test_database_does_not_start_in_the_empty_mount_point(node):
    configure(node.machine, disk=NEW)
    code, reason = node.call("start")
    assert code == 1 and f"nothing is mounted at {NEW}" in reason and not node.alive()


def test_unreadable_cib_does_not_let_the_database_start_without_its_disk(node):
    configure(node.machine, disk=NEW)
    stored = node.machine.children.run(cib.QUERY, timeout=1).stdout
    node.machine.children.answer(["/usr/sbin/cibadmin"], code=102)
    code, reason = node.call("start")
    assert code == 1 and "cannot read the local CIB" in reason and not node.alive()
    node.machine.files.put(boot.STORED_CIB, b"<cib>" + stored + b"</cib>")
    assert f"nothing is mounted at {NEW}" in node.call("start")[1] and not node.alive()
    node.machine.mount(NEW, source="/dev/sdb")
    assert node.call("start") == (0, "")


def test_running_local_database_is_degraded_and_not_restarted(node):
    assert node.call("start") == (0, "")
    configure(node.machine)
    answer_settings(node, datadir=f"{NEW}/")
    code, reason = node.monitor()
    assert code == 190 and "not on a disk of the cluster" in reason


def test_local_database_without_a_disk_of_its_own_starts_and_is_reported(node):
    running = configure(node.machine, disk="/var/vmail")
    answer_settings(node, datadir=f"{NEW}/")
    assert node.call("start") == node.monitor() == (0, "")
    [finding] = findings(node.machine, running)
    assert finding.kind is catalog.SETTING
    node.machine.files.put(finding.remedy.rpartition("touch ")[2], b"")
    assert not findings(node.machine, running)


@pytest.mark.parametrize(
    "cluster, file, text",
    [
        ({"server": f'<clone id="all">{SERVER}</clone>'}, "/unused", ""),
        (
            {"server": f'{SERVER}<primitive id="b" class="systemd" type="mariadb@b"/>'},
            "/unused",
            "",
        ),
        ({"server": f'{SERVER}<primitive id="b" class="systemd" type="a.mount"/>'}, "/unused", ""),
        ({"printed": "--wsrep_on=ON\n"}, "/unused", ""),
        ({}, f"{NEW}/master.info", "33\n"),
        ({}, f"{NEW}/.mailha-data", ""),
        ({}, DROP_IN, f"ExecStart=/usr/sbin/mariadbd --datadir={OLD}\n"),
        ({}, DROP_IN, "ExecStart=/usr/sbin/mariadbd --defaults-file=/etc/own.cnf\n"),
    ],
)
def test_database_that_works_is_neither_refused_nor_reported(node, cluster, file, text):
    running = configure(node.machine, **cluster)
    node.machine.mount(OLD, source="/dev/sdb")
    node.machine.files.put(file, text.encode())
    assert node.call("start") == (0, "") and not findings(node.machine, running)


def test_database_on_a_file_server_is_not_local(node):
    running = configure(node.machine)
    node.machine.mount(NEW, source="files:/db", kind="nfs4")
    assert node.call("start") == (0, "") and not findings(node.machine, running)


def test_database_of_systemds_agent_is_reported():
    machine = FakeMachine()
    running = configure(machine, server='<primitive id="db" class="systemd" type="mariadb"/>')
    assert [finding.check for finding in findings(machine, running)] == ["setting"]


@pytest.mark.parametrize(
    "directories, printed, is_written",
    [([OLD], "", True), ([OLD], "--datadir=/srv/db\n", False), (["/var/vmail"], "", False)],
)
def test_directory_is_pinned_unless_a_file_names_one(directories, printed, is_written):
    machine = FakeMachine()
    machine.files.put("/etc/mysql/conf.d/mysql.cnf", b"")
    configure(machine, printed=printed)
    data_directory.pin(machine, directories)
    text = machine.files.text(data_directory.SETTING_FILE)
    assert text.endswith(f"[mysqld]\ndatadir = {OLD}\n") == is_written == bool(text)
