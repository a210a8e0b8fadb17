# SPDX-License-Identifier: GPL-2.0-or-later
"""The guard on a node whose Pacemaker is slow, or whose files are missing or damaged."""

from __future__ import annotations

import errno
import re

import pytest
from configurations import device, properties
from fake_machine import Program
from guard_node import GROUP, GuardNode
from test_cluster_watchdog import AWAY, COROSYNC, PRESENT, SBD
from test_fencing_guard_copies import AT_SITE_B, ON_BOB, is_in_container, load, with_rule
from test_fencing_guard_watchdog import OPTIONS, STALL, Bob

from mailha.cluster import devices, watchdog
from mailha.cluster.guard import AGENT
from mailha.node.commands import ChildResult, ChildTimedOut

STATE_FILE = "/run/mailha/fencing-guard/guard"
COROSYNC_FILE = "/etc/corosync/corosync.conf"
NO_STONITH = properties(stonith_enabled="false")
FENCE_AGENT = "/usr/sbin/fence_ipmilan"


@pytest.fixture
def guard(monkeypatch, capfd):
    return GuardNode(monkeypatch, capfd)


@pytest.fixture
def witnessed(guard):
    """Return the guard in a pair with a watchdog and a witness."""
    guard.configure(options=properties(**OPTIONS))
    guard.machine.files.put(COROSYNC_FILE, COROSYNC.encode())
    guard.machine.files.put("/etc/default/sbd", SBD.to_text().encode())
    guard.machine.children.answer(watchdog.VOTES_COMMAND, stdout=PRESENT.encode())
    guard.bob = Bob(guard.machine)
    return guard


def slow_down(guard, seconds, word=""):
    """Delay each command that contains the word. It fails if its timeout is shorter."""
    run = guard.machine.children.run

    def run_slowly(argv, *, timeout, **more):
        if word in " ".join(argv):
            guard.machine.clock.sleep(min(seconds, timeout))
            if seconds > timeout:
                raise ChildTimedOut(f"{argv[0]} timed out", command=argv)
        return run(argv, timeout=timeout, **more)

    guard.machine.children.run = run_slowly


def commands_of(guard, action):
    before = len(guard.machine.children.ran)
    action()
    return [ran.argv[0] for ran in guard.machine.children.ran[before:]]


# The state file


def test_state_file_keeps_its_place_and_format_across_an_upgrade(guard):
    guard.start()
    assert guard.machine.files.content[STATE_FILE] == b"format 1\n/dev/vdb\n"


def test_second_start_needs_no_writable_run_directory(guard):
    guard.start()
    guard.machine.files.failing["/run/mailha/fencing-guard"] = errno.EROFS
    assert guard.start().code == 0


def test_monitor_does_not_rewrite_an_unchanged_state_file(guard):
    guard.start()
    written = guard.machine.files.times[STATE_FILE]
    guard.machine.clock.sleep(30)
    guard.monitor()
    assert guard.machine.files.times[STATE_FILE] == written


def test_state_file_that_cannot_be_updated_hides_no_warning(guard):
    guard.start()
    guard.machine.files.put(STATE_FILE, b"format 1\n")
    guard.machine.files.failing["/run"] = errno.EROFS
    guard.configure(options=NO_STONITH)
    assert guard.monitor().code == 190


def test_device_of_a_rule_is_remembered_for_a_stop_without_the_cib(guard):
    load(guard, with_rule(AT_SITE_B, "/dev/mail-lun"))
    guard.start()
    guard.contain(77, "/rootfs/srv/mail")
    guard.pacemaker.silent = {"cibadmin"}
    assert guard.stop().code == 0
    assert not is_in_container(guard)


@pytest.mark.parametrize("is_readable", [True, False])
def test_damaged_state_file_and_no_cib_get_no_node_fenced(guard, is_readable):
    guard.start()
    guard.machine.files.put(STATE_FILE, b"\xff")
    if not is_readable:
        guard.machine.files.read = fail_for(STATE_FILE, guard.machine.files.read)
    guard.pacemaker.silent = {"cibadmin"}
    answer = guard.stop()
    assert answer.code == 0 and "WARNING: cannot check" in answer.log


def fail_for(failing_path, read):
    def read_others(path, *more, **options):
        if path == failing_path:
            raise OSError(errno.EIO, "Input/output error")
        return read(path, *more, **options)

    return read_others


# Which disks a start and a stop unmount


def test_start_unmounts_a_disk_even_if_only_the_first_query_of_the_cib_fails(guard):
    guard.start()
    guard.stop()
    guard.contain(77, "/rootfs/srv/mail")
    guard.pacemaker.silent = {"stonith_admin"}
    assert guard.start().code == 0
    assert not is_in_container(guard)


def test_start_unmounts_the_disk_that_a_rule_chooses_for_this_node(guard):
    load(guard, with_rule(ON_BOB, "/dev/mail-lun"))
    guard.machine.mount("/mnt/old", "ext4", "/dev/vdb")
    assert guard.start().code == 0
    assert b"/mnt/old" not in guard.machine.files.content["/proc/self/mountinfo"]


@pytest.mark.parametrize("failed_monitors", [{}, {"guard": "bob"}, {"disk": "alice"}])
def test_stop_unmounts_nothing_where_the_guard_has_not_run(guard, failed_monitors):
    guard.contain(77, "/rootfs/srv/mail")
    guard.pacemaker.failed_monitors = failed_monitors
    assert guard.stop().code == 0
    assert is_in_container(guard)


def test_stop_finds_the_missed_state_file_among_other_failures(guard):
    guard.contain(77, "/rootfs/srv/mail")
    guard.pacemaker.failed_monitors = {"disk": "bob", "guard": "alice"}
    slow_down(guard, 3, "crm_mon")
    assert guard.stop().code == 0
    assert not is_in_container(guard)


@pytest.mark.parametrize("timeout, seconds", [(4, 1), (20, 5), (600, 5)])
def test_stop_unmounts_nothing_if_it_is_unknown_whether_the_guard_has_run(guard, timeout, seconds):
    guard.contain(77, "/rootfs/srv/mail")
    guard.pacemaker.silent = {"crm_mon"}
    answer = guard.stop(timeout=timeout)
    assert answer.code == 0 and answer.seconds <= seconds
    assert is_in_container(guard)


@pytest.mark.parametrize("timeout, seconds", [(4, 1), (20, 5), (600, 5)])
def test_hung_cib_leaves_the_stop_time_for_the_disks(guard, timeout, seconds):
    guard.start()
    guard.pacemaker.silent = {"cibadmin"}
    answer = guard.stop(timeout=timeout)
    assert answer.code == 0 and answer.seconds <= seconds


def test_unreadable_mount_table_is_a_warning_and_gets_no_node_fenced(guard):
    guard.start()
    guard.machine.files.put("/proc/self/mountinfo", b"")
    answer = guard.stop()
    assert answer.code == 0 and "WARNING: cannot check" in answer.log


@pytest.mark.parametrize("timeout, seconds", [(10, 4), (60, 8), (600, 8)])
def test_busy_disk_gets_eight_seconds_or_half_of_the_timeout(guard, timeout, seconds):
    guard.machine.mount("/mnt/old", "ext4", "/dev/vdb")
    guard.busy = ["/mnt/old"]
    answer = guard.start(timeout=timeout)
    assert answer.code == 5 and "clean up" in answer.reason
    assert seconds - 0.75 <= answer.seconds <= seconds


@pytest.mark.parametrize("node", ["alice", ""])
def test_failed_stop_announces_the_fencing_only_if_pacemaker_has_called_it(guard, node):
    guard.start()
    guard.contain(77, "/rootfs/srv/mail")
    guard.busy, guard.node = ["/rootfs/srv/mail"], node
    reason = guard.stop().reason
    assert "stop the process" in reason
    assert ("will fence" in reason) == bool(node)


def test_stop_outside_a_cluster_asks_only_whether_there_is_one(guard):
    guard.pacemaker.configuration, guard.node = b"", ""
    guard.start()
    assert len(commands_of(guard, guard.stop)) == 1
    assert len(commands_of(guard, guard.start)) == 1
    assert len(commands_of(guard, guard.monitor)) == 1


def test_ordinary_stop_logs_no_warning(guard):
    guard.start()
    assert "WARNING" not in guard.stop().log


# A slow Pacemaker


@pytest.mark.parametrize("timeout, seconds", [(20, 8), (60, 24), (600, 40)])
def test_start_waits_for_the_cib_as_long_as_its_timeout_allows(guard, timeout, seconds):
    guard.pacemaker.silent = {"cibadmin"}
    assert 0.85 * seconds <= guard.start(timeout=timeout).seconds <= seconds + 0.5


def test_probe_does_not_ask_pacemaker(guard):
    guard.start()
    assert commands_of(guard, guard.probe) == []


def test_busy_pacemaker_hides_no_warning(guard):
    guard.start()
    guard.pacemaker.fencer = {}
    slow_down(guard, 1.5)
    answer = guard.monitor()
    assert answer.code == 190 and "give every node a fencing device" in answer.reason


@pytest.mark.parametrize("tool", ["cibadmin", "crm_mon", "stonith_admin"])
def test_hung_query_takes_a_quarter_of_the_monitor(guard, tool):
    guard.start()
    guard.pacemaker.silent = {tool}
    answer = guard.monitor()
    assert answer.code == 0 and 4.25 <= answer.seconds <= 5.25


def test_skipped_check_is_in_the_debug_log(guard, monkeypatch):
    lines = []
    monkeypatch.setattr("mailha.agent.output.Output.debug", lambda log, text: lines.append(text))
    guard.start()
    guard.pacemaker.silent = {"cibadmin"}
    guard.monitor()
    guard.call("validate-all")
    assert sum("was not checked" in line for line in lines) == 2


@pytest.mark.parametrize("timeout, seconds", [(20, 1.5), (1, 0.7)])
def test_validate_all_waits_briefly_for_the_cib(guard, timeout, seconds):
    guard.pacemaker.silent = {"cibadmin"}
    assert seconds / 2 < guard.call("validate-all", timeout=timeout).seconds <= seconds


@pytest.mark.parametrize("node, is_refused", [("alice", False), ("bob", True), ("", False)])
def test_validate_all_judges_the_node_that_it_runs_on(guard, node, is_refused):
    guard.node, guard.pacemaker.fencer = node, {"bob": "st-bob"}
    guard.pacemaker.define("other")
    assert ("cannot be fenced" in guard.call("validate-all").log) == is_refused


def test_validate_all_reports_that_another_node_is_the_manual_one(guard):
    guard.configure(options=NO_STONITH)
    guard.parameters["manual_node"] = "bob"
    assert "only 'bob'" in guard.call("validate-all").log


def test_change_of_manual_node_does_not_restart_the_mail():
    (parameter,) = AGENT.parameters
    assert (AGENT.name, parameter.reloadable) == ("fencing-guard", True)


def test_reload_logs_that_no_manual_node_is_set(guard):
    assert "manual_node=(not set)" in guard.call("reload-agent").log


# Failed fencing devices


def fence_agents_called(guard):
    return commands_of(guard, guard.monitor).count(FENCE_AGENT)


@pytest.mark.parametrize("failed, calls", [([], 0), (["st-alice"], 0), (["st-bob"], 1)])
@pytest.mark.parametrize("node", ["alice", "Alice"])
def test_monitor_tries_only_a_failed_device_for_another_node(guard, node, failed, calls):
    guard.node = node
    guard.start()
    guard.machine.children.answer([FENCE_AGENT])
    guard.pacemaker.failed = dict.fromkeys(failed, "no answer")
    assert fence_agents_called(guard) == calls


def test_monitor_does_not_call_an_agent_of_cluster_glue(guard):
    glue = device("st-bob", targets="bob", agent="external/ipmi")
    guard.configure(resources=device("st-alice", targets="alice") + glue)
    guard.start()
    guard.pacemaker.failed = {"st-bob": "no answer"}
    assert not any("external" in program for program in commands_of(guard, guard.monitor))


def test_slow_device_that_answers_is_not_reported(guard):
    guard.start()
    guard.pacemaker.failed = {"st-bob": "no answer"}
    guard.machine.children.answer([FENCE_AGENT], takes=8)
    assert guard.monitor().code == 0


def test_start_and_monitor_report_a_weakness_of_the_fencing(guard):
    guard.configure(options=properties(startup_fencing="false"))
    answer = guard.start()
    assert answer.code == 0 and "startup-fencing" in answer.log
    assert "startup-fencing" in guard.monitor().reason


# The watchdog


@pytest.mark.parametrize("has_sbd", [True, False])
def test_start_without_the_cib_is_refused_only_where_sbd_runs(guard, has_sbd):
    guard.start()
    guard.stop()
    if has_sbd:
        guard.machine.processes.run(Program(watchdog.PROGRAM))
    guard.pacemaker.silent = {"cibadmin"}
    answer = guard.start()
    assert answer.code == int(has_sbd)
    assert ("pacemaker-based" in answer.reason) == has_sbd


def test_wait_for_a_watchdog_is_logged_once_and_leaves_time_for_the_disks(witnessed):
    witnessed.bob.simulate(STALL)
    answer = witnessed.start(timeout=14)
    assert answer.code == 1 and 3 <= answer.seconds <= 4
    assert len(re.findall("WARNING: waiting: node 'bob'", answer.log)) == 1


def test_slow_fencer_does_not_delay_a_start_after_watchdog_fencing(witnessed):
    witnessed.bob.simulate("-20 leaves, 0 fenced")
    slow_down(witnessed, 3, "--history")
    assert witnessed.start(timeout=20).code == 0


@pytest.mark.parametrize("timeout", [20, 600])
def test_hung_query_of_the_fencing_history_is_soon_repeated(witnessed, timeout):
    hangs = [True]

    def history(ran):
        if hangs:
            witnessed.machine.clock.sleep(ran.timeout)
            hangs.clear()
            raise ChildTimedOut("stonith_admin timed out", command=ran.argv)
        return ChildResult(0, b"<x/>")

    command = [devices.FENCER, "--output-as=xml", "--history", "bob", "--verbose"]
    witnessed.machine.children.answer(command, function=history)
    answer = witnessed.start(timeout=timeout)
    assert answer.code == 0 and answer.seconds <= min(timeout / 5, devices.QUERY_TIMEOUT) + 0.5


def test_unreadable_corosync_conf_does_not_restart_the_mail(witnessed):
    witnessed.start()
    witnessed.machine.files.remove(COROSYNC_FILE)
    assert witnessed.monitor().code == 0


def test_settings_are_checked_even_without_those_of_sbd(witnessed):
    witnessed.start()
    witnessed.machine.files.remove("/etc/default/sbd")
    witnessed.configure(options=properties(**{**OPTIONS, "fence-reaction": "stop"}))
    assert "fence-reaction" in witnessed.monitor().reason


def test_short_watchdog_timeout_is_reported_before_the_fence_reaction(witnessed):
    changes = {"stonith-watchdog-timeout": "10s", "fence-reaction": "stop"}
    witnessed.configure(options=properties(**{**OPTIONS, **changes}))
    witnessed.start()
    assert witnessed.monitor().reason.startswith("stonith-watchdog-timeout")


def test_cluster_without_a_witness_misses_no_vote(witnessed):
    witnessed.machine.files.put(COROSYNC_FILE, b"quorum {\n    two_node: 1\n}\n")
    witnessed.machine.children.answer(watchdog.VOTES_COMMAND, stdout=AWAY.encode())
    witnessed.start()
    assert witnessed.monitor().code == 0


@pytest.mark.parametrize("seconds, reason", [(3, "gives no vote"), (99, "the device of 'disk'")])
def test_slow_query_of_the_votes_hides_no_warning(witnessed, seconds, reason):
    configuration = witnessed.pacemaker.configuration
    uncertain = GROUP.replace("/dev/vdb", "lrm://")
    witnessed.pacemaker.configuration = configuration.replace(GROUP.encode(), uncertain.encode())
    witnessed.machine.children.answer(watchdog.VOTES_COMMAND, stdout=AWAY.encode(), takes=seconds)
    witnessed.start()
    assert reason in witnessed.monitor().reason
