# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:config-sync on a fake machine. It must never harm the mail server."""

from __future__ import annotations

import errno
import json
import os
import signal
from pathlib import Path
from typing import Any, Callable, Optional, Tuple

import pytest
from configurations import DATA, Pacemaker
from fake_machine import FakeMachine, FakeUnit, Program

from mailha.agent import next_start
from mailha.agent.declaration import Call
from mailha.cluster.cib import QUERY
from mailha.common import errors
from mailha.node.commands import ChildResult, ChildTimedOut
from mailha.node.machine import Machine
from mailha.sync import agent, cluster, control, generation, hooks, settings
from mailha.sync.agent import contradictions
from mailha.sync.settings import SyncPlaces

UNIT = "mailha-sync@sync.service"
CIB = (DATA / "pcs_host_map.xml").read_bytes()


class Node:
    """alice, with the unit of the sender and a cluster."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.machine = FakeMachine()
        self.unit = self.machine.systemd.add(UNIT, FakeUnit(
            program=Program("/usr/sbin/mailha"), notify_after=0.5))
        self.machine.children.answer([QUERY[0]], stdout=CIB)
        self.updater = self.machine.children.answer(["/usr/sbin/attrd_updater"])
        self.verdict: Callable[[float], Tuple[int, str]] = lambda timeout: (0, "")
        self.generation = self.reloads = 0
        monkeypatch.setattr(os, "geteuid", lambda: 0)
        monkeypatch.setattr(control, "sender_pid",
                            lambda machine, resource: self.pid() if resource == "sync" else 0)
        monkeypatch.setattr(control, "query_monitor", self._query_monitor)
        monkeypatch.setattr(agent, "next_generation", self._next)
        monkeypatch.setattr(hooks, "run_pending", lambda *_, **__: {})
        monkeypatch.setattr(control, "query", self._query)
        self.unresponsive_until = 0.0

    def _next(self, call: Call, machine: Any, name: str) -> int:
        self.generation += 1
        return self.generation

    def _query_monitor(self, machine: Any, resource: str, timeout: float) -> Tuple[int, str]:
        if not self.pid():
            raise control.NoSender("the sender does not answer: Connection refused")
        return self.verdict(timeout)

    def _query(self, machine: Any, resource: str, request: Any, timeout: float) -> Any:
        if self.machine.systemd.units([UNIT])[UNIT].active != "active" \
                or self.machine.clock.monotonic() < self.unresponsive_until:
            raise control.NoSender("no sender is running for sync on this node")
        self.reloads += request["do"] == "reload"
        return {}

    def pid(self) -> int:
        """Return the pid of the sender, or 0 if it does not run."""
        return next((pid for pid, running in self.machine.processes.table.items()
                     if running.cgroup == self.unit.cgroup), 0)

    def do(self, action: str, *, interval: int = 0, node: str = "alice", timeout: int = 60000,
           resource: str = "sync", **parameters: str) -> Optional[errors.MailhaError]:
        """Perform an action and return its failure."""
        environment = {"OCF_RESOURCE_INSTANCE": resource, "HA_logfacility": "none",
                       "OCF_RESKEY_CRM_meta_timeout": str(timeout),
                       "OCF_RESKEY_CRM_meta_interval": str(interval)}
        if node:
            environment["OCF_RESKEY_CRM_meta_on_node"] = node
        for name, value in {"profile": "cyrus", **parameters}.items():
            environment["OCF_RESKEY_" + name] = value
        call = Call(agent.AGENT, action, environment, self.machine.clock.monotonic)
        try:
            if action == "validate-all":
                list(agent.AGENT.findings(call, self.machine))
            else:
                agent.AGENT.action(action).handler(call, self.machine)
        except errors.MailhaError as error:
            return error
        return None

    def monitor(self) -> Optional[errors.MailhaError]:
        return self.do("monitor", interval=30000)

    def probe(self) -> Optional[errors.MailhaError]:
        return self.do("monitor")


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Node:
    return Node(monkeypatch)


def code(failure: Optional[errors.MailhaError]) -> int:
    return 0 if failure is None else failure.code


def test_monitor_foretells_that_a_masked_sender_would_not_start(node: Node) -> None:
    node.do("start")
    node.unit.load = "masked"
    for pause in (0, next_start.INTERVAL, next_start.CONFIRM_AFTER):
        node.machine.clock.sleep(pause)
        assert node.monitor() is None
    environment = {"OCF_RESOURCE_INSTANCE": "sync", "OCF_RESKEY_profile": "cyrus"}
    call = Call(agent.AGENT, "monitor", environment, node.machine.clock.monotonic)
    with pytest.raises(errors.Degraded, match="will be refused: the unit .* is masked"):
        next_start.require_possible(call, node.machine)
    assert node.do("stop") is None and not node.machine.files.names(next_start.VALIDATED_DIRECTORY)


def test_sender_does_not_outlive_the_stop_after_a_rename(node: Node) -> None:
    node.do("start")
    Pacemaker(node.machine).define("renamed")
    assert node.do("stop", resource="renamed") is None
    assert not node.pid()


def test_stop_leaves_the_sender_of_another_resource_alone(node: Node) -> None:
    node.do("start")
    Pacemaker(node.machine).define("sync", "second")
    assert node.do("stop", resource="second") is None
    assert node.pid()


def test_sender_does_not_outlive_the_stop_after_its_files_have_gone(
        node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.do("start")
    monkeypatch.setattr(control, "sender_pid", lambda machine, resource: 0)
    assert node.do("stop") is None
    assert not node.pid()


def test_start_monitor_and_stop(node: Node) -> None:
    assert code(node.probe()) == errors.NOT_RUNNING
    assert node.do("start") is None
    assert node.monitor() is None and node.probe() is None
    assert node.do("start") is None and node.generation == 1
    assert node.do("stop") is None
    assert not node.pid() and code(node.probe()) == errors.NOT_RUNNING
    assert node.do("stop") is None
    assert node.do("start") is None and node.generation == 2


def test_start_writes_the_parameters_to_the_settings(node: Node) -> None:
    node.do("start", include="/etc/aliases /etc/app/", exclude="*.local", apply_sysctl="yes")
    stored = settings.read(node.machine, "sync")      # type: ignore[arg-type]
    assert (stored.resource, stored.node, stored.generation, stored.profile) == ("sync", "alice", 1,
                                                                                 "cyrus")
    assert stored.include == ("/etc/aliases", "/etc/app/") and stored.exclude == ("*.local",)
    assert stored.apply_sysctl and stored.in_cluster
    assert "alice" not in stored.peers and stored.peers
    assert node.machine.files.modes["/run/mailha/sync/sync/settings"] == 0o600


def test_floating_addresses_are_read_from_the_cib(node: Node) -> None:
    from mailha.cluster import cib
    assert isinstance(cluster.addresses(cib.read(
        node.machine, 20.0)), tuple)    # type: ignore[arg-type]


def test_start_never_contacts_a_peer(node: Node) -> None:
    node.do("start")
    assert not any("ssh" in str(ran.argv) for ran in node.machine.children.ran)


def test_start_fails_with_the_error_of_an_exiting_sender(node: Node) -> None:
    node.unit.program = Program("/usr/sbin/mailha", exit_after=0.1, exit_code=1)
    node.machine.clock.after(0.05, lambda: node.machine.files.put(
        "/run/mailha/sync/sync/ended", b"the kernel gives no watches"))
    failure = node.do("start")
    assert code(failure) == 1 and "the kernel gives no watches" in str(failure)
    # systemd must not restart the sender without the cluster.
    assert not node.machine.files.exists("/run/mailha/sync/sync/settings")


def test_start_waits_until_the_sender_responds(node: Node) -> None:
    # Otherwise a monitor right after the start would find no sender.
    node.unresponsive_until = node.machine.clock.monotonic() + 5.0
    assert node.do("start") is None
    assert node.machine.clock.monotonic() >= node.unresponsive_until and node.pid()
    # The start also waits if systemd has just restarted the sender.
    node.unresponsive_until = node.machine.clock.monotonic() + 5.0
    assert node.do("start") is None
    assert node.machine.clock.monotonic() >= node.unresponsive_until and node.generation == 1


@pytest.mark.parametrize("name", ["caf\u00e9", "mail sync", "mail%i", "m" * 250])
def test_name_that_is_invalid_for_a_unit_is_refused(node: Node, name: str) -> None:
    failure = node.do("start", resource=name)
    assert code(failure) == errors.ERR_CONFIGURED and "rename the resource" \
        in str(failure)
    assert code(node.do("monitor", resource=name)) == errors.NOT_RUNNING
    assert node.do("stop", resource=name) is None


def test_valid_unit_name_is_accepted() -> None:
    assert SyncPlaces("mail_sync-1.2:0").has_unit()


@pytest.mark.parametrize("load, word", [("not-found", "install the package"),
                                        ("masked", "unmask")])
def test_missing_or_masked_unit_is_reported(node: Node, load: str, word: str) -> None:
    node.unit.load = load
    failure = node.do("start")
    assert code(failure) == errors.ERR_INSTALLED and word in str(failure)


def test_peer_problem_is_never_worse_than_degraded(node: Node) -> None:
    node.do("start")
    node.verdict = lambda timeout: (190, "bob cannot be reached")
    failure = node.monitor()
    assert code(failure) == errors.DEGRADED and "bob cannot be reached" in str(failure)


def test_unresponsive_sender_is_degraded(node: Node) -> None:
    def unresponsive(timeout: float) -> Tuple[int, str]:
        node.machine.clock.sleep(timeout)
        raise control.SenderUnresponsive("the sender did not answer")
    node.do("start")
    node.verdict = unresponsive
    assert code(node.monitor()) == errors.DEGRADED


def test_a_dead_sender_is_a_failure(node: Node) -> None:
    node.do("start")
    node.machine.processes.table[node.pid()].signal(9)
    failure = node.monitor()
    assert code(failure) == errors.ERR_GENERIC and "dead" in str(failure)


def test_sender_restarted_by_systemd_is_degraded(node: Node) -> None:
    node.do("start")
    node.unit.crash_loop = True
    node.machine.processes.table[node.pid()].signal(9)
    failure = node.monitor()
    assert code(failure) == errors.DEGRADED and "has exited" in str(failure)


def test_monitor_reports_a_stopped_resource(node: Node) -> None:
    assert code(node.monitor()) == errors.NOT_RUNNING


def test_stop_kills_a_sender_that_ignores_sigterm(node: Node) -> None:
    node.unit.program = Program("/usr/sbin/mailha", ignores_term=True)
    node.do("start")
    begin = node.machine.clock.monotonic()
    assert node.do("stop", timeout=40000) is None
    assert not node.pid() and node.machine.clock.monotonic() - begin < 10


def test_a_stop_does_not_wait_for_the_queue_of_systemd(node: Node) -> None:
    # While Pacemaker is stopping, systemd delays the jobs that are ordered after it.
    node.do("start")
    node.unit.queued = True
    begin = node.machine.clock.monotonic()
    assert node.do("stop", timeout=40000) is None
    assert not node.pid() and node.machine.clock.monotonic() - begin < 3


def test_stop_fails_only_if_the_sender_survives_sigkill(node: Node) -> None:
    node.unit.program = Program("/usr/sbin/mailha", unkillable=True)
    node.do("start")
    failure = node.do("stop", timeout=40000)
    assert code(failure) == errors.ERR_GENERIC and "has survived SIGKILL" in str(failure)


def test_stop_needs_no_cluster_and_no_valid_parameters(node: Node) -> None:
    node.do("start")
    node.machine.children.answer(["/usr/sbin/attrd_updater"], function=_time_out)
    node.machine.children.answer([QUERY[0]], function=_time_out)
    assert node.do("stop", profile="nonsense", timeout=20000) is None
    assert not node.pid()


def _time_out(ran: Any) -> ChildResult:
    raise ChildTimedOut("timed out", command=ran.argv)


def test_stop_deletes_the_node_attributes(node: Node) -> None:
    node.do("start")
    node.do("stop")
    deleted = [ran.argv[2] for ran in node.machine.children.ran if "-D" in ran.argv]
    assert deleted == [f"mailha-sync-sync-{name}" for name in
                       ("state", "lag", "differing", "conflicts")]


def test_nothing_to_replicate_is_a_contradiction() -> None:
    assert list(contradictions({"profile": "none", "include": ()}))
    assert not list(contradictions({"profile": "none", "include": ("/etc/aliases",)}))
    assert not list(contradictions({"profile": "kopano", "include": ()}))


def test_system_directory_in_include_is_a_wrong_parameter(node: Node) -> None:
    failure = node.do("start", include="/usr/")
    assert code(failure) == errors.ERR_CONFIGURED and "/usr" in str(failure)


def test_reload_applies_parameters_or_changes_nothing(
        node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    requests: list[Any] = []
    node.do("start")
    monkeypatch.setattr(control, "query", lambda *arguments: requests.append(arguments[2]))
    assert node.do("reload-agent", exclude="*.local") is None
    assert requests == [{"do": "reload"}]
    stored = json.loads(node.machine.files.content["/run/mailha/sync/sync/settings"])
    assert stored["exclude"] == ["*.local"] and stored["generation"] == 1
    assert node.do("reload-agent", include="/usr/") is None and len(requests) == 1

    def refuse(*arguments: Any) -> None:
        raise errors.Failed("the sender did not answer")
    monkeypatch.setattr(control, "query", refuse)
    assert code(node.do("reload-agent", exclude="*.other")) == errors.ERR_GENERIC
    stored = json.loads(node.machine.files.content["/run/mailha/sync/sync/settings"])
    assert stored["exclude"] == ["*.local"]


def test_node_that_joins_later_becomes_a_peer(node: Node) -> None:
    node.do("start")
    node.machine.children.answer([QUERY[0]], stdout=CIB.replace(
        b"</nodes>", b'<node id="3" uname="carol"/></nodes>'))
    assert node.monitor() is None
    stored = settings.read(node.machine, "sync")          # type: ignore[arg-type]
    assert stored.peers == ("bob", "carol") and node.reloads == 1
    assert node.monitor() is None and node.reloads == 1
    # An unresponsive cluster changes nothing, and is not a failure of config-sync.
    node.machine.children.answer([QUERY[0]], function=_time_out)
    assert node.monitor() is None and node.reloads == 1


def test_start_limits_the_time_for_pending_hooks(
        node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    # A hanging `postfix check` may take a minute, which is the whole timeout of the start.
    timeouts = []
    monkeypatch.setattr(hooks, "run_pending",
                        lambda *_, timeout, **__: timeouts.append(timeout) or {})
    assert node.do("start") is None
    assert 0 < timeouts[0] < 30


def test_start_ends_within_its_timeout(node: Node) -> None:
    node.unit.notify_after = 1000.0
    begin = node.machine.clock.monotonic()
    assert code(node.do("start", timeout=60000)) == errors.ERR_GENERIC
    assert node.machine.clock.monotonic() - begin < 60


@pytest.mark.parametrize("mounted, is_valid", [
    ("/var/spool/cyrus", True), ("/var", False), ("/srv", False)])
def test_generation_must_not_be_on_the_system_disk(tmp_path: Path, mounted: str, is_valid: bool
                                                   ) -> None:
    # On /var it would count only this node's starts, even if /var is a separate file system.
    table = tmp_path / "proc/self/mountinfo"
    table.parent.mkdir(parents=True)
    table.write_text("1 0 8:1 / / rw - ext4 /dev/sda1 rw\n"
                     f"2 1 8:2 / {mounted} rw - ext4 /dev/sdb1 rw\n")
    if is_valid:
        agent._require_mount(Machine(str(tmp_path)), "/var/spool/cyrus", 60)
        return
    with pytest.raises(errors.Failed, match="is on the system disk"):
        agent._require_mount(Machine(str(tmp_path)), "/var/spool/cyrus", 60)


def test_generation_rises_even_on_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch
                                              ) -> None:
    machine = Machine(str(tmp_path))

    def increment(node: str, least: int = 1) -> int:
        return generation.increment_in_file(machine, "/", "sync", node, least, 60.0)

    assert [increment("alice"), increment("bob", 7), increment("alice")] == [1, 7, 8]

    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(generation, "write_atomic", full)
    assert [increment("a-much-longer-name.example.com"), increment("b")] == [9, 10]
    monkeypatch.undo()
    assert increment("alice") == 11
    (tmp_path / f"{generation.NAME}-sync").write_text("format 1\ngeneration -1\nnode x\nend\n")
    with pytest.raises(errors.Failed, match="is damaged; remove the file"):
        increment("alice")


def test_stop_lets_the_sender_send_its_last_changes(node: Node) -> None:
    node.unit.program = Program("/usr/sbin/mailha", term_takes=1.0)
    node.do("start")
    assert node.do("stop") is None
    assert [number for _, number in node.machine.processes.signals] == [signal.SIGTERM]
    assert not node.machine.files.exists(SyncPlaces("sync").settings), "its unit could start"
