# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:postfix: where the queue is after a start, and what a stop leaves on the mail disk."""

import contextlib
import os
import socket
from unittest.mock import Mock

import pytest
from fake_agent_machine import run_agents_on
from fake_machine import FakeMachine, FakeUnit, Program, Script
from fake_mounts import FakeMounts

from mailha.agent import run
from mailha.node.commands import ChildResult
from mailha.node.systemd import NoSuchUnit
from mailha.products.postfix import agent, integrity, ownership, queue
from mailha.services.contents import REHEARSAL

FILTER = "opendkim.service"


class Node:
    """A node with Postfix. Its two queues are real directories."""

    def __init__(self, top):
        self.machine = machine = FakeMachine()
        self.disk, self.local, self.shared = f"{top}/disk", top / "spool", top / "disk/queue"
        for name in ("active", "deferred", "incoming", "hold", "maildrop", "private", "public"):
            (self.local / name).mkdir(parents=True)
        self.shared.parent.mkdir()
        self.mounts = FakeMounts(machine)
        self.mounts.add(self.disk)
        smtp = {("0.0.0.0", 25): Script(banner=b"220 mail ESMTP\r\n")}
        master = Program("/usr/lib/postfix/sbin/master", listens=smtp)
        self.unit = machine.systemd.add(agent.PLAIN, FakeUnit(program=master))
        self.standby = machine.systemd.add(agent.STANDBY, FakeUnit(program=Program("/standby")))
        machine.systemd.start(agent.STANDBY)
        answer = machine.children.answer
        answer(["postconf"])
        answer(["postconf", "-h", "queue_directory"], stdout=f"{self.local}\n".encode())
        answer(["postsuper"])
        answer(["postsuper", "-r", "ALL"], function=self._requeue)
        answer(["systemctl"], function=self._systemctl)
        answer(["systemd-run"])

    def call(self, action):
        environment = {"OCF_RESOURCE_INSTANCE": "mta", "HA_logfacility": "none"}
        environment["OCF_RESKEY_queue_dir"] = str(self.shared)
        return run.perform(agent.AGENT, ["postfix", action], environment)

    def queue_message(self, part):
        (self.local / part / "5A3F1").write_text("Subject: disk 3 is failing\n")
        (self.local / part / "5A3F1").chmod(0o700)

    def start_filter(self, directory):
        """Start a service that listens in a directory of the queue."""
        program = Program("/usr/sbin/opendkim", listens={f"{self.local}/{directory}/s": Script()})
        unit = self.machine.systemd.add(FILTER, FakeUnit(program=program))
        self.machine.systemd.start(FILTER)
        return unit

    def _requeue(self, ran):
        assert not self.standby.main.here, "Postfix is still using the local queue"
        for part in ran.argv[3:]:
            for message in (self.local / part).iterdir():
                message.rename(self.local / "maildrop" / message.name)
        return ChildResult(0, b"", b"")

    def _systemctl(self, ran):
        for name in filter(lambda word: word.endswith(".service"), ran.argv):
            with contextlib.suppress(NoSuchUnit):  # the agent accepts that exit code
                getattr(self.machine.systemd, ran.argv[1])(name)
        return ChildResult(0, b"", b"")


@pytest.fixture
def node(tmp_path, monkeypatch, as_root):
    node = Node(tmp_path)
    run_agents_on(monkeypatch, node.machine)
    return node


def test_queue_is_on_the_mail_disk_from_the_start_to_the_stop(node):
    assert node.call("start") == 0 and node.unit.main.here
    assert node.mounts.shows(f"{node.local}/deferred") == "/dev/drbd0:/queue/deferred"
    assert node.call("stop") == 0 and not node.unit.main.here
    assert node.mounts.points() == [node.disk] and node.standby.main.here


@pytest.mark.parametrize("part", ["incoming", "active", "deferred", "maildrop"])
def test_mount_hides_no_local_message(node, part):
    node.queue_message(part)
    assert node.call("start") == 0
    assert os.listdir(node.shared / "maildrop") == ["5A3F1"] and not list(node.local.rglob("5A*"))


@pytest.mark.parametrize("part", ["deferred", "maildrop", "hold"])
def test_local_message_does_not_move_into_the_queue_that_a_rehearsal_discards(node, part):
    node.queue_message(part)
    node.machine.files.put(REHEARSAL, b"")
    assert node.call("start") == 0
    assert os.listdir(node.local / part) == ["5A3F1"] and not list(node.shared.rglob("5A*"))


@pytest.mark.parametrize("load", ["masked", "not-found"])
def test_node_without_postfix_is_banned_before_its_messages_move(node, load):
    node.unit.load = load
    node.queue_message("maildrop")
    assert node.call("start") == 5 and not node.shared.exists()


def test_each_action_looks_up_the_name_of_the_unit_once(node):
    node.machine.systemd = Mock(wraps=node.machine.systemd)
    assert node.call("start") == 0 and node.call("stop") == 0
    queries = [query.args[0] for query in node.machine.systemd.units.call_args_list]
    assert queries.count([agent.INSTANCE, agent.PLAIN]) == 2


@pytest.mark.parametrize(
    "commands, later_checks",
    [
        ([], 1),
        ([["/usr/lib/postfix/configure-instance.sh", "-"]], 1),
        ([["postfix", "-c", "/etc/postfix-out", "check"]], 1),
        ([["postfix", "check"]], 0),
        ([["/bin/true"], ["/usr/sbin/postfix", "check"]], 0),
    ],
)
def test_check_follows_the_start_unless_the_unit_has_run_it(
    node, monkeypatch, commands, later_checks
):
    monkeypatch.setattr(integrity, "postpone_check", lambda *arguments: True)
    node.unit.properties["commands_before"] = commands
    assert node.call("start") == 0
    assert sum(ran.argv[0] == "systemd-run" for ran in node.machine.children.ran) == later_checks


def mount_by_fstab(node):
    (node.local / "var/sasl").mkdir(parents=True)
    node.mounts.add(f"{node.local}/var/sasl", "tmpfs", "tmpfs")


def bind_elsewhere(node):
    (node.local / "var/sasl").mkdir(parents=True)
    node.mounts.bind(f"{node.local}/var/sasl", "/run/saslauthd")


def listen(node):
    (node.local / "var/sasl").mkdir(parents=True)
    node.start_filter("var/sasl")


def leave_socket(node):
    (node.local / "var/sasl").mkdir(parents=True)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{node.local}/var/sasl/mux")


@pytest.mark.parametrize("share", [mount_by_fstab, bind_elsewhere, listen, leave_socket])
def test_sockets_of_other_services_stay_visible_and_do_not_keep_the_disk_busy(node, share):
    share(node)
    paths = [f"{node.local}/var/sasl", f"{node.local}/private"]
    before = node.mounts.points(), list(map(node.mounts.shows, paths))
    assert node.call("start") == 0 and (node.shared / "var/sasl").is_dir()
    assert list(map(node.mounts.shows, paths)) == before[1]
    assert node.call("stop") == 0 and node.mounts.points() == before[0]
    assert ("stop", FILTER) not in node.machine.systemd.calls


@pytest.mark.parametrize("part", ["deferred", "maildrop"])
def test_local_mount_does_not_cover_messages_of_the_shared_queue(node, part):
    node.mounts.add(f"{node.local}/{part}", "/dev/vda3")
    assert node.call("start") == 0
    assert node.mounts.shows(f"{node.local}/{part}") == f"/dev/drbd0:/queue/{part}"


def test_stop_frees_the_disk_after_a_start_that_failed_halfway(node):
    node.machine.children.answer(["mount", "--rbind"], code=32)
    assert node.call("start") == 1 and node.unit.starts == 0
    assert node.call("stop") == 0 and node.mounts.points() == [node.disk]


def test_queue_is_unmounted_even_if_its_disk_has_been_detached(node):
    assert node.call("start") == 0
    node.mounts.remove(node.disk)
    (node.local / ownership.MARK).touch()  # the real mount would show the shared queue's
    assert node.call("stop") == 0 and node.mounts.points() == []


def test_shell_in_the_queue_does_not_keep_it_mounted(node):
    assert node.call("start") == 0
    node.mounts.is_busy = lambda point: True
    assert node.call("stop") == 0 and node.mounts.points() == [node.disk]


def test_failed_unmount_leaves_the_verdict_to_the_disk_and_local_mail_flows(node):
    assert node.call("start") == 0
    node.machine.children.answer(["umount"], code=32)
    assert node.call("stop") == 0 and node.standby.main.here


def test_service_with_a_socket_on_the_mail_disk_is_restarted_in_the_local_queue(node):
    assert node.call("start") == 0
    (node.shared / "var/opendkim").mkdir(parents=True)
    unit = node.start_filter("var/opendkim")
    holder = unit.main
    assert node.call("stop") == 0
    assert not holder.here and unit.main.here and (node.local / "var/opendkim").is_dir()


def test_smtpd_of_the_probe_does_not_keep_the_disk_busy(node):
    assert node.call("start") == 0
    probe, other = (
        node.machine.processes.run(Program("/usr/lib/postfix/sbin/smtpd", ["smtpd", "-o", option]))
        for option in (f"syslog_name={queue.PROBE_NAME}", "syslog_name=postfix-out")
    )
    assert node.call("stop") == 0 and not probe.here and other.here


def test_mount_that_was_added_while_the_queue_was_shared_returns_after_the_stop(node):
    assert node.call("start") == 0
    listed, by_hand = f"{node.local}/var/sasl", f"{node.local}/var/test"
    node.mounts.fstab[listed] = "/dev/vda3"
    for point in (listed, by_hand):
        node.mounts.add(point, "/dev/vda3")
    assert node.call("stop") == 0 and node.mounts.points() == [node.disk, listed]
