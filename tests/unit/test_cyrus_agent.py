# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:cyrus with two instances on one node."""

from __future__ import annotations

import errno
import os
from dataclasses import replace
from pathlib import Path
from typing import Callable, Iterator, List

import pytest
from cyrus_instance import BIN, MASTER, VERSION, Node, prepare
from fake_machine import Program, Script
from fake_programs import KILL
from hangs import monitor_until_hung

from mailha.node.cgroups import default_path
from mailha.node.packages import Version
from mailha.products.cyrus import cyrusconf, monitor, profile
from mailha.services import records, release


@pytest.fixture
def node(tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
         ) -> Iterator[Node]:
    """A node with two instances, neither of which runs."""
    node = Node(tmp_path, capfd)
    prepare(monkeypatch, node)
    yield node


def test_two_instances_run_with_separate_children(node: Node) -> None:
    node.started()
    for instance in (node.one, node.two):
        assert node.alive(instance) == ["idled", "imapd", "master"]
        assert node.monitor(instance).code == 0 and node.probe(instance).code == 0
        variables = node.machine.files.content[f"/run/mailha/cyrus/{instance.resource}"].decode()
        assert (f'MASTER="{MASTER}"\nIMAPD_CONF="{instance.imapd}"\n'
                f'CYRUS_CONF="{instance.conf}"') in variables


def test_start_record_lists_every_program(node: Node) -> None:
    node.started()
    record = records.read(node.machine, "server1")     # type: ignore[arg-type]
    assert record is not None
    service, = record.services
    assert (service.program, service.option, service.configuration) == (MASTER, "-C",
                                                                        node.one.imapd)
    assert {f"{BIN}/imapd", f"{BIN}/timsieved", "/usr/cyrus/bin/imapd"} <= set(service.helpers)
    assert f"{BIN}/reconstruct" in service.tools and MASTER not in service.helpers


def test_monitor_and_stop_work_while_systemd_reexecutes(node: Node) -> None:
    """An update of the C library causes this. The agent then reads the unit's control group."""
    node.started()
    node.machine.systemd.unavailable = True
    assert node.monitor().code == 0
    assert node.stop().code == 0 and node.alive(node.one) == []


def test_unit_sets_no_slice_so_its_cgroup_is_predictable() -> None:
    unit = Path(__file__).parents[2] / "units" / "mailha-cyrus@.service"
    assert "Slice=" not in unit.read_text()


def test_version_is_recorded_with_the_data(node: Node) -> None:
    node.started()
    record = Path(node.one.root, release.RECORD_FILE_NAME).read_text()
    assert f"software cyrus\nversion {VERSION}\nnode alice\n" in record


def test_depth_0_opens_no_connection_and_runs_no_command(node: Node) -> None:
    node.started()
    before = len(node.machine.children.ran), len(node.machine.sockets.connected)
    assert node.monitor().code == 0
    assert (len(node.machine.children.ran), len(node.machine.sockets.connected)) == before


def test_monitor_reads_only_the_master_process(node: Node) -> None:
    node.started()
    for _ in range(50):
        node.machine.processes.run(node.one.child("imapd"), default_path(node.one.unit))
    read: list[int] = []
    original = node.machine.processes.read

    def counted(pid: int) -> object:
        read.append(pid)
        return original(pid)

    node.machine.processes.read = counted      # type: ignore[assignment,method-assign]
    assert node.monitor().code == 0
    assert len(read) == 1


def test_depth_10_reads_four_banners_at_the_instance_address(node: Node) -> None:
    node.started()
    node.machine.sockets.connected.clear()
    assert node.monitor(level=10).code == 0
    assert sorted(node.machine.sockets.connected) == sorted(
        (node.one.address, port) for port in (143, 110, 24, 4190))


@pytest.mark.parametrize("protocol", ["imap", "pop3", "lmtp", "sieve"])
def test_wrong_banner_fails(node: Node, protocol: str) -> None:
    node.started()
    node.one.scripts[protocol].banner = b"* BYE Fatal error: cannot open mailboxes.db\r\n"
    answer = monitor_until_hung(node)
    assert answer.code == 1 and node.one.address in answer.reason and "* BYE" in answer.reason
    assert node.monitor(node.two, level=10).code == 0


def test_stop_ends_only_this_instance(node: Node) -> None:
    node.started()
    assert node.stop().code == 0
    assert node.alive(node.one) == [] and node.alive(node.two) == ["idled", "imapd", "master"]
    assert node.monitor(node.two, level=10).code == 0
    assert node.probe().code == 7 and node.stop().code == 0
    assert not node.machine.files.exists("/run/mailha/cyrus/server1")


def test_killed_master_is_noticed_and_other_instance_untouched(node: Node) -> None:
    node.started()
    node.main(node.one).die(-KILL)
    assert node.monitor().code in (1, 7)
    assert node.monitor(node.two, level=10).code == 0
    assert node.stop().code == 0 and node.start().code == 0
    assert node.alive(node.two) == ["idled", "imapd", "master"]


@pytest.mark.parametrize("manager", ["systemd", "direct"])
def test_orphans_of_a_crash_are_not_a_clean_stop(node: Node, manager: str) -> None:
    node.parameters["manager"] = manager
    node.machine.processes.run(node.one.child("imapd"))
    node.machine.processes.run(node.two.child("imapd"))
    assert node.probe().code == 1
    assert node.start().code == 1
    assert node.stop().code == 0
    assert node.alive(node.one) == [] and node.alive(node.two) == ["imapd"]
    node.machine.children.programs[MASTER] = node.one.master()
    assert node.start().code == 0


def test_running_tool_passes_monitor_and_is_ended_by_stop(node: Node) -> None:
    node.started()
    for instance in (node.one, node.two):
        node.machine.processes.run(instance.child("reconstruct"))
    assert node.monitor().code == 0 and node.probe().code == 0
    assert node.stop().code == 0
    assert node.alive(node.one) == [] and "reconstruct" in node.alive(node.two)


def test_children_from_the_compiled_in_path_belong_to_the_instance(node: Node) -> None:
    """A master in the instance's tree may run the distribution's imapd."""
    own = f"{node.one.root}/bin/master"
    node.machine.files.put(own, b"\x7fELF")
    node.machine.children.answer([f"{node.one.root}/bin/cyr_info"],
                                 stdout=f"cyrus-imapd {VERSION}\n".encode())
    node.parameters["manager"] = "direct"
    program = node.one.master()
    program.executable = own
    node.machine.children.programs[own] = program
    assert node.start().code == 0
    next(process for process in node.machine.processes.table.values()
         if process.program.executable == own).die(-KILL)
    assert node.alive(node.one) == ["idled", "imapd"] and node.monitor().code == 1
    assert node.stop().code == 0 and node.alive(node.one) == []


@pytest.mark.parametrize("words", [["-C", "etc/imapd.conf"], ["-d", "-C", "./etc/imapd.conf"],
                                   ["-dC", "etc/imapd.conf"]])
def test_master_with_relative_paths_is_found_by_working_directory(
        node: Node, words: List[str]) -> None:
    """The traditional setup calls bin/master from the directory of the instance."""
    for instance in (node.one, node.two):
        node.machine.processes.run(Program(MASTER, arguments=["bin/master", *words],
                                           directory=instance.root))
    assert node.probe().code == 1 and node.start().code == 1
    assert node.stop().code == 0
    left = [process.program.directory for process in node.machine.processes.table.values()]
    assert left == [node.two.root], "the other instance's master keeps running"


def test_daemon_with_executable_in_the_tree_is_found(node: Node) -> None:
    for instance in (node.one, node.two):
        node.machine.processes.run(Program(instance.root + "/bin/master", arguments=[
            "bin/master", "-d", "-C", "etc/imapd.conf"]))
    assert node.probe().code == 1 and node.stop().code == 0
    left = [process.program.executable for process in node.machine.processes.table.values()]
    assert left == [node.two.root + "/bin/master"]


@pytest.mark.parametrize("words", [["-C{}"], ["-dC", "{}"], ["-d", "-C", "{}"], ["-DdC{}"]])
def test_every_spelling_of_option_c_is_recognised(node: Node, words: List[str]) -> None:
    arguments = ["master", *(word.format(node.one.imapd) for word in words)]
    node.machine.processes.run(Program(MASTER, arguments=arguments))
    assert node.probe().code == 1 and node.probe(node.two).code == 7
    assert node.stop().code == 0 and node.alive(node.one) == []


def test_tool_with_relative_configuration_path_is_left_alone(node: Node) -> None:
    other = node.machine.processes.run(
        Program(f"{BIN}/reconstruct", arguments=["reconstruct", "-C", "etc/imapd.conf"]))
    assert node.stop().code == 0 and other.here


def test_stop_with_unknown_instance_ends_nothing(node: Node) -> None:
    """An invalid parameter must not make the stop claim every Cyrus process of the node."""
    node.machine.processes.run(node.two.child("imapd"))
    answer = node.stop(instance_root="-x")
    assert answer.code == 0 and node.alive(node.two) == ["imapd"]


def test_master_with_other_configuration_in_the_unit_fails(node: Node) -> None:
    node.started()
    node.main(node.one).program.arguments[2] = node.two.imapd
    answer = node.monitor()
    assert answer.code == 1 and "is not running" in answer.reason


@pytest.mark.parametrize("address", ["0.0.0.0", "::", "127.0.0.1", "::1", "::ffff:0.0.0.0"])
def test_wildcard_or_loopback_ip_is_a_configuration_error(node: Node, address: str) -> None:
    """cyrus.conf would match the parameter, and the instance would get the other one's mail."""
    shown = f"[{address}]" if ":" in address else address
    node.one.conf_text = node.one.conf_text.replace(node.one.address, shown)
    node.write(node.one)
    answer = node.start(ip=address)
    assert answer.code == 6 and "is not a floating address" in answer.reason
    assert node.stop(ip=address).code == 0 and node.probe(ip=address).code == 7


def test_second_start_changes_nothing(node: Node) -> None:
    node.started()
    before = node.main(node.one)
    assert node.start().code == 0 and node.main(node.one) is before


def test_direct_start_uses_the_same_arguments(node: Node) -> None:
    node.parameters["manager"] = "direct"
    node.machine.children.programs[MASTER] = node.one.master()
    assert node.start().code == 0
    argv, environment, *_ = node.machine.children.spawned[0]
    assert argv == [MASTER, "-C", node.one.imapd, "-M", node.one.conf, "-p",
                    "/run/mailha/cyrus-pid/server1"]
    assert environment["LC_ALL"] == "C"
    assert node.monitor(level=10).code == 0
    assert node.stop().code == 0 and node.alive(node.one) == []


@pytest.mark.parametrize("place, number", [("/run", errno.EROFS), ("/run", errno.ENOSPC)])
def test_unwritable_run_fails_the_start_but_not_the_stop(
        node: Node, place: str, number: int) -> None:
    node.started()
    node.machine.files.failing[place] = number
    assert node.monitor(level=10).code == 0
    assert node.stop().code == 0 and node.alive(node.one) == []
    assert node.start().code == 1 and node.alive(node.one) == []


def test_unresponsive_disk_does_not_hang_the_agent(node: Node) -> None:
    node.machine.children.hanging.add("*")
    assert node.start(timeout=120).code == 1
    assert node.probe().code == 7 and node.stop().code == 0


def test_full_disk_is_reported_before_the_master_starts(
        node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*arguments: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr("mailha.products.cyrus.mailserver._make", full)
    node.refuses(1, "cannot create the directories", "No space left")


def test_old_cyrus_reports_its_version_through_master(node: Node) -> None:
    """cyr_info prints the version only since 3.2."""
    node.machine.children.answer([f"{BIN}/cyr_info"], code=64)
    node.machine.children.answer([MASTER, "-V"], stdout=b"cyrus-imapd 3.0.18\n")
    assert node.start().code == 0
    assert "version 3.0.18\n" in Path(node.one.root, release.RECORD_FILE_NAME).read_text()


def test_instance_may_have_an_address_of_each_ip_version(node: Node) -> None:

    edit(node, "SERVICES {", f'SERVICES {{\n  imap6 cmd="imapd -C {node.one.imapd}" '
         'listen="[2001:db8::111]:143"')
    node.refuses(1, "2001:db8::111 port 143", "not an address of this node")
    node.machine.sockets.addresses.add("2001:db8::111")
    program = node.one.master()
    program.listens["2001:db8::111", 143] = node.one.scripts["imap"]
    node.units["server1"].program = program
    assert node.start().code == 0


def test_script_in_start_section_may_recover_the_databases(node: Node) -> None:
    edit(node, f"ctl_cyrusdb -C {node.one.imapd} -r", "/usr/local/sbin/before-cyrus")
    node.machine.files.put("/usr/local/sbin/before-cyrus", b"#!/bin/sh\n")
    assert node.start().code == 0


def test_late_banner_on_a_busy_node_is_not_a_failure(node: Node) -> None:
    """Cyrus opens the mailbox list before it sends a banner, so it waits for the disk."""
    node.started()
    node.one.scripts["imap"].delay = 20.0
    assert node.monitor(level=10).code == 190


def test_port_names_are_read_from_usr_etc_on_opensuse(node: Node) -> None:
    node.machine.files.put("/usr/etc/services", b"lmtp 24/tcp\n")
    edit(node, ':24"', ':lmtp"')
    assert node.start().code == 0


# Refused starts

REFUSALS: "dict[str, tuple[Callable[[Node], None], int, tuple[str, ...]]]" = {}


def refusal(code: int, *words: str) -> Callable[[Callable[[Node], None]], Callable[[Node], None]]:
    """Register a function that breaks a node, with the expected result of a start."""
    def register(spoil: Callable[[Node], None]) -> Callable[[Node], None]:
        REFUSALS[spoil.__name__.replace("_", " ")] = (spoil, code, words)
        return spoil
    return register


def edit(node: Node, old: str, new: str) -> None:
    """Change the cyrus.conf of the first instance."""
    assert old in node.one.conf_text
    node.one.conf_text = node.one.conf_text.replace(old, new)
    node.write(node.one)


@refusal(5, "line 7: lmtp", "every address", 'write listen="192.0.2.11:24"')
def listener_on_every_address(node: Node) -> None:
    edit(node, '"192.0.2.11:24"', '"*:24"')


@refusal(5, "line 8: sieve", "all instances share")
def listener_on_localhost(node: Node) -> None:
    edit(node, '"192.0.2.11:4190"', '"localhost:sieve"')


@refusal(5, "line 5: imap", "not the address of the instance")
def listener_on_the_address_of_the_buddy(node: Node) -> None:
    edit(node, '"192.0.2.11:143"', '"192.0.2.12:143"')


@refusal(5, "line 6: pop3", "would use the data configured in /etc/imapd.conf")
def command_without_its_configuration(node: Node) -> None:
    edit(node, f"pop3d -C {node.one.imapd}", "pop3d")


@refusal(5, "exp: '/usr/lib/cyrus/bin/cyr_expire' has no '-C ")
def command_behind_another_program_without_its_configuration(node: Node) -> None:
    """cyr_expire would expire mail of the distribution's Cyrus on this node."""
    edit(node, "DAEMON {", 'EVENTS {\n  exp cmd="/usr/bin/ionice -c3 /usr/lib/cyrus/bin/cyr_expire '
         '-E 3 -X 28" at=0401\n}\nDAEMON {')


@refusal(5, "START", "recover cmd=\"ctl_cyrusdb -C ")
def databases_not_recovered(node: Node) -> None:
    edit(node, "ctl_cyrusdb", "cyr_expire")


@refusal(5, "line 7: lmtp", "port 'lmtp' is not in this node's /etc/services")
def unknown_port_name(node: Node) -> None:
    edit(node, ":24\"", ":lmtp\"")


@refusal(5, "line 11: the DAEMON section is not closed")
def cyrus_conf_cut_off(node: Node) -> None:
    node.one.conf_text = node.one.conf_text.rstrip("}\n")
    node.write(node.one)


@refusal(5, "etc/cyrus.conf does not exist")
def cyrus_conf_missing(node: Node) -> None:
    del node.machine.files.content[node.one.conf]


@refusal(5, "imapd.conf line 1")
def imapd_conf_broken(node: Node) -> None:
    node.one.imapd_text = "configdirectory\n"
    node.write(node.one)


@refusal(1, "not a mount point")
def tree_not_mounted(node: Node) -> None:
    node.machine.unmount(node.one.root)


@refusal(1, "mounted read-only")
def tree_read_only(node: Node) -> None:
    node.machine.mount(node.one.root, "ext4", "/dev/server1", "ro")


@refusal(1, "192.0.2.11 port 143", "not an address of this node")
def address_elsewhere(node: Node) -> None:
    node.machine.sockets.addresses.remove(node.one.address)


@refusal(1, "192.0.2.11:24 is in use by /usr/lib/postfix/sbin/master", "process ")
def port_taken_by_another_program(node: Node) -> None:
    node.machine.processes.run(Program("/usr/lib/postfix/sbin/master",
                                       listens={("*", 24): Script()}))


@refusal(1, f"192.0.2.11:143 is in use by {MASTER}", "cyrus-imapd.service must be disabled")
def ports_taken_by_the_cyrus_of_the_distribution(node: Node) -> None:
    node.machine.processes.run(Program(MASTER, arguments=[MASTER], listens={("*", 143): Script()}),
                               "/system.slice/cyrus-imapd.service")


@refusal(5, "cannot find Cyrus's master")
def software_missing(node: Node) -> None:
    del node.machine.files.content[MASTER]


@refusal(5, "mailha-cyrus@server1.service of service cyrus does not exist")
def unit_missing(node: Node) -> None:
    node.units["server1"].load = "not-found"


@refusal(5, "data/conf/mailboxes.db is missing, but mail exists", "ctl_mboxlist -C ")
def list_of_mailboxes_gone(node: Node) -> None:
    for name in ("conf/db/skipstamp", "partition1/user/anna/cyrus.header"):
        file = Path(node.one.root, "data", name)
        file.parent.mkdir(parents=True)
        file.write_text("x")


@refusal(5, "mailha-cyrus@server1.service", "masked")
def unit_masked(node: Node) -> None:
    node.units["server1"].load = "masked"


@refusal(5, "older than 3.8.1", "bob")
def data_newer_than_the_software(node: Node) -> None:
    record(node, "3.8.1")


@refusal(5, "newer release than 3.4.2", "mailha accept-version server1")
def newer_release_without_approval(node: Node) -> None:
    record(node, "3.4.2")


@refusal(5, "the user 'no-such-user' does not exist")
def user_missing(node: Node) -> None:
    node.parameters["user"] = "no-such-user"


@refusal(1, "cannot determine the version")
def version_unknown(node: Node) -> None:
    node.machine.children.answer([f"{BIN}/cyr_info"], code=64)


@refusal(6, "parameter ip: ")
def invalid_address(node: Node) -> None:
    node.parameters["ip"] = "192.0.2.300"


@refusal(6, "neither instance_root nor imapd_conf")
def instance_not_named(node: Node) -> None:
    node.parameters["instance_root"] = ""


def record(node: Node, version: str) -> None:
    """Record that another version last ran on the data."""
    release.write(node.machine, node.one.root,     # type: ignore[arg-type]
                  release.Record("cyrus", Version(version), "bob", 1e9), 5.0)


@pytest.mark.parametrize("name", REFUSALS)
def test_start_is_refused_with_cause_and_remedy(node: Node, name: str) -> None:
    spoil, code, words = REFUSALS[name]
    spoil(node)
    node.refuses(code, *words)
    assert node.probe().code in (5, 7)
    assert node.stop().code == 0


def test_uid_that_differs_from_the_data_owner_is_refused(
        node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    real = os.stat
    monkeypatch.setattr(os, "stat", lambda path, *more, **named: _Owned(real(path, *more, **named))
                        if str(path).endswith("data/conf") else real(path, *more, **named))
    node.refuses(5, "belongs to uid 4711", "usermod -u")


class _Owned:
    """A result of stat with another owner."""

    def __init__(self, status: os.stat_result) -> None:
        self._status = status
        self.st_uid = 4711

    def __getattr__(self, name: str) -> object:
        return getattr(self._status, name)


def test_newer_release_starts_after_approval(node: Node) -> None:
    record(node, "3.4.2")
    release.accept(node.machine, "server1", Version(VERSION))     # type: ignore[arg-type]
    assert node.start().code == 0
    assert not node.machine.files.exists(release.path_of("server1"))


def test_without_stonith_only_the_manual_node_starts(node: Node) -> None:
    node.answer_cib("crm_stonith_off.xml")
    node.refuses(5, "STONITH")
    assert node.start(manual_node="alice").code == 0


def test_clone_is_a_configuration_error(node: Node) -> None:
    node.refuses(6, "clone", meta={"clone_max": "2"})


@pytest.mark.parametrize("line, words", [
    ("proc_path: /run/cyrus/proc\n", "proc_path"), ("lmtpsocket: /run/cyrus/lmtp\n", "lmtpsocket")])
def test_path_shared_with_the_other_instance_is_refused(
        node: Node, line: str, words: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mailha.products.cyrus.mailserver._make", lambda *arguments: None)
    for instance in (node.one, node.two):
        instance.imapd_text += line
        node.write(instance)
    assert node.start(node.two).code == 0
    node.refuses(5, f"imapd.conf line 4: {words}", "'server2'")
    assert node.stop(node.two).code == 0
    assert node.start().code == 0


@pytest.mark.parametrize("path, warned", [
    ("/run/cyrus/proc", True), ("/run/cyrus-server1/proc", False), ("/dev/shm/server1", False)])
def test_path_without_the_instance_name_is_a_warning(
        node: Node, path: str, warned: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """The warning must come before the buddy has to take over."""
    monkeypatch.setattr("mailha.products.cyrus.mailserver._make", lambda *arguments: None)
    node.one.imapd_text += f"proc_path: {path}\n"
    node.write(node.one)
    answer = node.start()
    assert answer.code == 0
    assert ("imapd.conf line 4: proc_path" in answer.log) is warned


def test_socket_shared_with_the_other_instance_is_refused(node: Node) -> None:
    edit(node, node.one.socket, node.two.socket)
    assert node.start(node.two).code == 0
    node.refuses(5, "cyrus.conf line 9: unix", "'server2'")


COMMON = "/run/mailha/lock-of-all/cyrus"


def test_starting_instance_counts_as_running(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Two instances that share a path by mistake may be started in the same second."""
    monkeypatch.setattr("mailha.products.cyrus.mailserver._make", lambda *arguments: None)
    for instance in (node.one, node.two):
        instance.imapd_text += "proc_path: /run/cyrus/proc\n"
        node.write(instance)
    assert node.start(node.two).code == 0
    for running in list(node.machine.processes.table.values()):
        running.die()
    node.machine.files.locked_by_others.add("/run/mailha/lock/server2")
    node.refuses(5, "imapd.conf line 4: proc_path", "'server2'")
    assert COMMON not in node.machine.files.locked
    node.machine.files.locked_by_others.clear()
    assert node.start().code == 0, "a record without processes is not a conflict"
    assert COMMON not in node.machine.files.locked


def test_start_waits_for_the_conflict_check_of_another_start(node: Node) -> None:
    node.machine.files.locked_by_others.add(COMMON)
    answer = node.start()
    assert answer.code == 1 and "another start of cyrus has been running" in answer.reason
    assert "lslocks" in answer.reason and node.alive(node.one) == []


def test_service_at_maxchild_is_degraded(node: Node) -> None:
    node.started()
    node.one.scripts["imap"].mode = "unresponsive"
    for _ in range(2):
        node.machine.processes.run(node.one.child("imapd"), default_path(node.one.unit))
    answer = node.monitor(level=10)
    assert answer.code == 190 and "all 3 processes of imap are in use" in answer.reason
    assert "line 5: maxchild" in answer.reason


def test_unresponsive_service_below_maxchild_fails(node: Node) -> None:
    node.started()
    node.one.scripts["imap"].mode = "unresponsive"
    assert monitor_until_hung(node).code == 1


def test_processes_of_the_buddy_do_not_count_for_maxchild(node: Node) -> None:
    node.started()
    node.one.scripts["imap"].mode = "unresponsive"
    for _ in range(9):
        node.machine.processes.run(node.two.child("imapd"), default_path(node.two.unit))
    assert monitor_until_hung(node).code == 1


def test_service_without_maxchild_is_never_full() -> None:
    text = b'SERVICES {\n  imap cmd="imapd" listen="192.0.2.11:143"\n}\n'
    places = cyrusconf.parse_listeners(cyrusconf.parse(text, "x")[0], {})
    assert monitor.full_services(places, ["imapd"] * 5000) == []


def test_listener_closed_by_the_master_fails(node: Node) -> None:
    """After five failures of a service, the master closes its socket and keeps the others."""
    node.started()
    del node.main(node.one).open[(node.one.address, 24)]
    answer = node.monitor()
    assert answer.code == 1 and "is not listening on 192.0.2.11:24" in answer.reason


def test_service_that_a_reload_has_removed_is_no_failure(node: Node) -> None:
    node.started()
    lines = node.machine.files.read(node.one.conf).splitlines(keepends=True)
    node.machine.files.put(node.one.conf, b"".join(line for line in lines if b"pop3d" not in line))
    del node.main(node.one).open[(node.one.address, 110)]
    assert node.monitor(level=10).code == 0
    node.machine.files.put(node.one.conf, b"nonsense")
    assert node.monitor().code == 0 and node.probe().code == 0 and node.stop().code == 0


def test_listener_held_by_an_orphan_fails(node: Node) -> None:
    node.started()
    del node.main(node.one).open[(node.one.address, 143)]
    orphan = node.one.child("imapd")
    orphan.listens = {(node.one.address, 143): Script()}
    node.machine.processes.run(orphan)
    answer = node.monitor()
    assert answer.code == 1 and "another process is listening on" in answer.reason


def test_lost_address_or_disk_fails(node: Node) -> None:
    node.started()
    node.machine.sockets.addresses.remove(node.one.address)
    answer = node.monitor()
    assert answer.code == 1 and "is no longer on this node" in answer.reason
    node.machine.sockets.addresses.add(node.one.address)
    node.machine.unmount(node.one.root)
    answer = node.monitor()
    assert answer.code == 1 and "no longer mounted" in answer.reason


def test_configuration_broken_after_start_does_not_fail(node: Node) -> None:
    node.started()
    node.machine.files.put(node.one.conf, b"nonsense")
    node.machine.files.put(node.one.imapd, b"nonsense")
    assert node.monitor(level=10).code == 0 and node.probe().code == 0
    assert node.stop().code == 0


def test_lost_record_does_not_fail_the_monitor(node: Node) -> None:
    node.started()
    node.machine.files.remove(records.path_of("server1"))
    answer = node.monitor(level=10)
    assert answer.code == 0 and "is missing" in answer.log


def test_nothing_runs_after_a_power_loss(node: Node) -> None:
    node.started()
    node.machine.reboot()
    assert node.probe().code == 7 and node.stop().code == 0


def test_data_directory_on_separate_disk_is_found(node: Node) -> None:
    node.machine.unmount(node.one.root)
    node.machine.mount(node.one.root + "/data", "ext4", "/dev/server1")
    assert node.start().code == 0
    assert Path(node.one.root, "data", release.RECORD_FILE_NAME).exists()


def test_instance_may_be_named_by_its_two_files(node: Node) -> None:
    node.machine.unmount(node.one.root)
    node.machine.mount(node.one.root + "/data/conf", "ext4", "/dev/server1")
    node.machine.mount(node.one.root + "/data/partition1", "ext4", "/dev/server1")
    node.machine.mount(node.one.root + "/data/sieve", "ext4", "/dev/server1")
    answer = node.start(instance_root="", imapd_conf=node.one.imapd, cyrus_conf=node.one.conf)
    assert answer.code == 0, answer
    assert Path(node.one.root, "data/conf", release.RECORD_FILE_NAME).exists()


def test_partition_on_the_root_file_system_is_refused(node: Node, tmp_path: Path) -> None:
    node.one.imapd_text += f"partition-old: {tmp_path}/old\n"
    node.write(node.one)
    node.refuses(1, "node's root file system", f"{tmp_path}/old")


def test_sieve_scripts_that_a_failover_would_leave_behind_are_refused(node: Node) -> None:
    """Without sievedir, timsieved stores them in /usr/sieve."""
    node.machine.files.directories.add("/usr/sieve")
    with_sievedir = node.one.imapd_text
    node.one.imapd_text = with_sievedir.replace("sievedir:", "# sievedir:")
    node.write(node.one)
    node.refuses(1, "without sievedir", "/usr/sieve")
    node.one.imapd_text = with_sievedir
    node.write(node.one)
    assert node.start().code == 0


def test_server_without_timsieved_needs_no_sievedir(node: Node) -> None:
    node.machine.files.directories.add("/usr/sieve")
    node.one.imapd_text = node.one.imapd_text.replace("sievedir:", "# sievedir:")
    node.write(node.one)
    edit(node, 'cmd="timsieved', 'cmd="imapd')
    assert node.call("validate-all", level=10).code == 0


def test_validate_all_reports_why_a_start_would_be_refused(node: Node) -> None:
    assert node.call("validate-all", level=10).code == 0
    edit(node, '"192.0.2.11:24"', '"*:24"')
    answer = node.call("validate-all", level=10)
    assert answer.code == 5 and "line 7: lmtp" in answer.log


def test_failed_start_quotes_the_important_log_lines(node: Node) -> None:
    node.units["server1"].program = node.one.master(exit_after=0.01, exit_code=1)
    node.machine.children.answer(["journalctl"], stdout=b"can't run startup\ncannot exec x\n")
    answer = node.start()
    assert answer.code == 1 and "cannot exec x; can't run startup" in answer.reason


def test_long_start_section_is_not_interrupted(node: Node) -> None:
    """Recovery used to be killed at the timeout and begin again on the other node, for ever."""
    unit = node.units[node.one.resource]
    assert unit.program is not None
    recovery = Program(f"{BIN}/ctl_cyrusdb", arguments=["ctl_cyrusdb", "-r"], exit_after=700)
    unit.program = replace(unit.program, listen_after=700, children=[recovery])
    assert node.start(timeout=600).code == 0
    assert node.probe().code == 0
    for level in (0, 10):
        answer = node.monitor(level=level)
        assert answer.code == 190 and "is still starting" in answer.reason
        assert "ctl_cyrusdb -r" in answer.reason
    node.machine.clock.sleep(200)
    assert node.monitor(level=10).code == 0


def test_cyrus_that_never_listens_fails_the_start(node: Node) -> None:
    unit = node.units[node.one.resource]
    assert unit.program is not None
    unit.program = replace(unit.program, listen_after=700, children=[])
    assert node.start(timeout=600).code == 1


def test_run_cyrus_is_created_with_debians_modes(
        node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With 0750, a Postfix that has group access to socket/ could not reach that directory."""
    run = tmp_path / "run"
    run.mkdir()
    monkeypatch.setattr(profile, "MEMORY", (f"{run}/",))
    node.one.imapd_text += f"proc_path: {run}/cyrus/proc\n"
    node.one.conf_text = node.one.conf_text.replace(node.one.socket, f"{run}/cyrus/socket/lmtp")
    node.one.socket = f"{run}/cyrus/socket/lmtp"
    node.add(node.one, ["/usr/bin/env", "${MASTER}"])
    assert node.start().code == 0
    assert [place.stat().st_mode & 0o777 for place in (
        run / "cyrus", run / "cyrus/socket", Path(node.one.root, "data/conf/db"))] == [
            0o755, 0o750, 0o750]


def test_validate_all_reports_only_misspelt_options(node: Node) -> None:
    """cyr_info also prints valid options, including one from Debian's default file."""
    ordinary = (b"newsspool: /var/spool/news\nlmtp_admins: a\nmupdate1_password: secret\n"
                b"a_tls_client_ca_file: /x\ntls_cert_file: /x\n")
    known = (b"admins: \nallowplaintext: no\nldap_password: \nmupdate_password: \n"
             b"tls_client_ca_file: \ntls_server_cert: \nnewsprefix: \n")

    def set_unknown(unknown: bytes) -> None:
        command = [f"{BIN}/cyr_info", "-C", node.one.imapd]
        node.machine.children.answer([*command, "conf-all"], stdout=known + unknown)
        node.machine.children.answer([*command, "-M", node.one.conf, "conf-lint"], stdout=unknown)

    set_unknown(ordinary)
    assert "unknown option" not in node.call("validate-all", level=10).log
    set_unknown(ordinary + b"allowplaintxt: yes\nldap_pasword: secret\n")
    answer = node.call("validate-all", level=10)
    assert answer.code == 0 and "ldap_pasword" in answer.log and "secret" not in answer.log
    assert "ignores the unknown option allowplaintxt; did you mean allowplaintext" in answer.log


def test_second_resource_for_a_running_instance_is_refused(node: Node) -> None:
    assert node.start().code == 0
    answer = node.start(node.two, **node.one.parameters)
    assert answer.code == 5 and "is running on this node with the same" in answer.reason
