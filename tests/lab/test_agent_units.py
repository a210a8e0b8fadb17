# SPDX-License-Identifier: GPL-2.0-or-later
"""The units of each release, and units that are masked, missing, guarded or have drop-ins."""

from __future__ import annotations

import pytest

from agent_node import AGENT, KOPANO_IP, MYSQL_IP, VERSION, Node
from kopano import layout, provision
from kopano.standin.release import Release
from waiting import wait_for

pytestmark = pytest.mark.each_debian

FEW = "server ical"


def state(node: Node, service: str) -> str:
    """Return the state of a service in systemd, such as "active/running"."""
    return node.sh(f"systemctl show -P ActiveState -P SubState kopano-{service}").strip().replace(
        "\n", "/")


# 8.4 knows server_bind only, 8.7 the new keys only; 9 stays in the foreground; 10 has no pid files.
@pytest.mark.parametrize("version", ["11.0.2", *(
    pytest.param(release, marks=pytest.mark.weekly) for release in ("8.4.5", "8.6.9", "9.1.0"))])
def test_each_release_starts_serves_and_stops(node: Node, version: str) -> None:
    addresses = layout.Addresses(KOPANO_IP, MYSQL_IP, provision.MYSQL_PASSWORD)
    listen_keys = Release(version).has_listen_key("dagent")
    for service, text in layout.configuration(addresses, listen_keys=listen_keys).items():
        node.write(f"/etc/kopano/{service}.cfg", text)
    node.set_version(version)
    node.database(version)
    try:
        for manager in ("systemd", "direct"):
            node.started(manager=manager, services="server dagent gateway ical")
            answer = node.monitor(20, manager=manager, services="server dagent gateway ical")
            assert answer.code == 0 and answer.stderr == "", str(answer)
            node.stopped(manager=manager, services="server dagent gateway ical")
    finally:
        node.stop()
        node.database(VERSION)


def test_ocf_tester_passes(node: Node) -> None:
    output = node.sh(f"ocf-tester -n test {AGENT} 2>&1", check=False, timeout=300)
    assert output.endswith(f"{AGENT} passed all tests\n") and "* rc=" not in output, output


def test_masked_unit_fails_start_and_degrades_monitor(node: Node) -> None:
    unmask = "systemctl unmask --runtime kopano-ical"
    with node.undone("systemctl mask --runtime kopano-ical", unmask):
        assert node.probe(services=FEW).code == 7
        answer = node.start(services=FEW)
        assert answer.code == 5 and "systemctl unmask kopano-ical.service" in answer.reason
        assert node.living() == {} and node.marks() == ""
        node.stopped(services=FEW)
        # An optional service is skipped.
        answer = node.started(services=FEW, optional_services="ical")
        assert "optional service ical is skipped" in answer.stderr
        assert node.monitor(services=FEW, optional_services="ical").code == 190
        node.stopped(services=FEW)
    node.started(services=FEW)
    with node.undone("systemctl mask --runtime kopano-ical", unmask):
        for level in (0, 10):
            answer = node.monitor(level, services=FEW)
            assert answer.code == 190 and "masked" in answer.reason
        assert node.probe(services=FEW).code == 0
        node.kill(*node.pids("ical"))
        wait_for("its exit", lambda: not node.pids("ical"))
        assert node.monitor(services=FEW).code == 1
        answer = node.start(services=FEW)
        assert answer.code == 5 and "masked" in answer.reason
        assert node.pids("server") and not node.pids("ical")
        node.stopped(services=FEW)


def test_guard_blocks_starts_outside_the_cluster(node: Node) -> None:
    """A boot, a package update or an administrator may try to start a unit."""
    node.sh("rm -rf /etc/systemd/system/kopano-*.d; systemctl daemon-reload")
    node.started(services=FEW)
    node.stopped(services=FEW)
    for verb in ("start", "restart", "reload-or-restart", "try-restart"):
        node.sh(f"systemctl {verb} kopano-server kopano-ical || :")
    with node.unit("pulling", "[Unit]\nRequires=kopano-server.service\n"
                              "After=kopano-server.service\n"
                              "[Service]\nExecStart=/bin/sleep 600\n"):
        node.sh("systemctl start pulling || :")
        assert node.living() == {}
    assert node.sh("systemctl show -P ConditionResult kopano-server") == "no\n"
    assert node.probe(services=FEW).code == 7
    node.started(services=FEW)
    node.stopped(services=FEW)


def test_guard_overrides_restart_in_drop_in(node: Node) -> None:
    with node.drop_in("server", "[Service]\nRestart=always\nRestartSec=0\nTimeoutStopSec=1"):
        node.vices("server: slow_stop=2.5")
        node.started(services="server")
        node.kill(*node.pids("server"))
        wait_for("its exit", lambda: state(node, "server") == "failed/failed")
        assert node.monitor(services="server").code == 7 and not node.pids("server")
        node.started(services="server")
        answer = node.stopped(services="server")
        assert answer.seconds > 2.5 and "SIGKILL" not in answer.stderr
        assert state(node, "server") == "inactive/dead"


def test_start_fails_if_guard_is_overridden(node: Node) -> None:
    with node.drop_in("ical", "[Unit]\nConditionPathExists=", name="zzz"):
        answer = node.start(services=FEW)
        assert answer.code == 1 and "systemd does not see its condition" in answer.reason
        assert "systemctl cat kopano-ical.service" in answer.reason
        assert node.living() == {} and node.marks() == ""
        node.stopped(services=FEW)


def test_crash_loop_from_outside_the_cluster_is_taken_over(node: Node) -> None:
    node.sh("rm -rf /etc/systemd/system/kopano-*.d; systemctl daemon-reload")
    with node.drop_in("ical", "[Service]\nRestart=always\nRestartSec=1h"):
        node.vices("ical: dead_but_exit_0")
        node.sh("systemctl start kopano-ical")
        wait_for("the loop", lambda: state(node, "ical") == "activating/auto-restart")
        node.vices()
        assert node.probe(services="ical").code == 7
        node.stopped(services="ical")
        wait_for("its exit", lambda: state(node, "ical") == "inactive/dead")
        node.vices("ical: dead_but_exit_0")
        node.sh("systemctl start kopano-ical")
        wait_for("the loop", lambda: state(node, "ical") in (
            "activating/auto-restart", "inactive/dead"))
        node.vices()
        node.started(services=FEW, timeout=20)
        node.stopped(services=FEW)


def test_active_unit_without_process_is_a_failure(node: Node) -> None:
    # Remove the guard, because its restart policy depends on the type of the unit.
    node.sh("rm -f /etc/systemd/system/kopano-ical.service.d/zz-mailha.conf")
    with node.drop_in("ical", "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=\n"
                              "ExecStart=/bin/true"):
        answer = node.start(services=FEW)
        assert answer.code == 1 and answer.seconds < 20
        assert "ical" in answer.reason and "but it has no process" in answer.reason
        assert state(node, "ical") == "active/exited"
        answer = node.monitor(services=FEW)
        assert answer.code == 1 and "but it has no process" in answer.reason
        node.started(services="server")
        node.stopped(services=FEW)
        wait_for("its exit", lambda: state(node, "ical") == "inactive/dead")


def test_leftovers_of_killmode_process_are_killed(node: Node) -> None:
    with node.drop_in("ical", "[Service]\nKillMode=process"):
        for fault, timeout in (("ignore_term_child", 6), ("slow_stop=0", 60)):
            node.vices(f"ical: {fault}")
            node.started(services=FEW)
            answer = node.stopped(services=FEW, timeout=timeout)
            assert ("SIGKILL" in answer.stderr) == (fault == "ignore_term_child")
        node.vices("ical: ignore_term_child")
        node.started(services=FEW)
        wait_for("the child", lambda: len(node.pids("ical")) == 2)
        node.sh("systemctl stop kopano-ical")
        assert len(node.pids("ical")) == 1 and state(node, "ical") == "inactive/dead"
        answer = node.monitor(services=FEW)
        assert answer.code == 1 and "but it still has processes" in answer.reason
        assert node.start(services=FEW, timeout=6).code == 1
        node.stopped(services=FEW, timeout=6)


def test_unit_in_custom_slice_or_shell_is_monitored(node: Node) -> None:
    text = "[Service]\nSlice=mail-groupware.slice\nExecStart=\nExecStart="
    for command in ("/bin/sh -c 'exec /usr/sbin/kopano-ical -F'",
                    "/bin/sh -c '/usr/sbin/kopano-ical -F; exit'"):
        with node.drop_in("ical", text + command):
            node.started(services=FEW)
            assert node.monitor(10, services=FEW).code == 0
            assert node.probe(services=FEW).code == 0
            node.stopped(services=FEW)


def test_daemon_outside_its_unit_fails_start_and_is_stopped(node: Node) -> None:
    node.sh("setsid /usr/sbin/kopano-server -F </dev/null >/dev/null 2>&1 &")
    node.await_log("server", "Startup succeeded")
    answer = node.probe(services="server")
    assert answer.code == 1 and "outside its unit" in answer.reason
    answer = node.start(services="server")
    assert answer.code == 1 and "is already running outside the cluster" in answer.reason
    node.stopped(services="server")
    assert "Server shutdown complete" in node.log("server")
    node.started(services="server")
    node.stopped(services="server")
