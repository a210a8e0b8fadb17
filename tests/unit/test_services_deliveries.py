# SPDX-License-Identifier: GPL-2.0-or-later
"""A stop while an MTA or cron keeps starting the programs of the mail server."""

import cyrus_instance
import pytest
from fake_machine import Program

from mailha.node import deliveries
from mailha.node.commands import ChildResult

TERM, KILL = 15, 9
EXIM, SHELL = "/usr/sbin/exim4", Program("/usr/bin/dash")
DAEMON = Program(EXIM, arguments=[EXIM, "-bd", "-q30m"])
DELIVERING = Program(EXIM, arguments=[EXIM, "-Mc", "1xko35-000010-00"])
POSTFIX = [Program(f"/usr/lib/postfix/sbin/{name}") for name in ("master", "pipe")]


@pytest.fixture(params=["systemd", "direct"])
def cyrus(request, tmp_path, capfd, monkeypatch):
    """A node on which one instance is running."""
    node = cyrus_instance.Node(tmp_path, capfd)
    cyrus_instance.prepare(monkeypatch, node)
    node.parameters["manager"] = request.param
    node.machine.children.programs[cyrus_instance.MASTER] = node.one.master()
    assert node.start().code == 0
    return node


def tool(cyrus, name, **behaviour):
    program = cyrus.one.child(name)
    return Program(program.executable, arguments=program.arguments, **behaviour)


def run_chain(cyrus, *programs):
    """Run each program as a child of the one before it, and return the processes."""
    chain = []
    for program in programs:
        chain.append(cyrus.machine.processes.run(program, parent=chain[-1].pid if chain else 1))
    return chain


def timed_stop(cyrus):
    begin = cyrus.machine.clock.monotonic()
    answer = cyrus.stop()
    assert answer.code == 0, answer
    return cyrus.machine.clock.monotonic() - begin


def signals(cyrus, processes):
    """Return the position of each signalled process and its signal, in the order of sending."""
    pids = [process.pid for process in processes]
    sent = cyrus.machine.processes.signals
    return [(pids.index(pid), number) for pid, number in sent if pid in pids]


@pytest.mark.parametrize("name", ["deliver", "quota"])
def test_stop_does_not_wait_for_tools_that_keep_starting(cyrus, name):
    def start_next():
        run_chain(cyrus, tool(cyrus, name, exit_after=1.0, ignores_term=True))
        cyrus.machine.clock.after(0.2, start_next)

    start_next()
    assert timed_stop(cyrus) < 3


@pytest.mark.parametrize(
    "starters, name",
    [
        ([], "deliver"),
        ([DELIVERING, DELIVERING], "deliver"),
        ([DELIVERING, DELIVERING], "lmtpd"),
        ([*POSTFIX, SHELL], "quota"),
    ],
)
def test_delivery_finishes_without_a_signal_before_the_stop_returns(cyrus, starters, name):
    chain = run_chain(cyrus, *starters, tool(cyrus, name, exit_after=4.0))
    assert timed_stop(cyrus) < 5
    assert not chain[-1].here and not signals(cyrus, chain)


@pytest.mark.parametrize(
    "starters, killed",
    [
        ([DAEMON, DAEMON, DELIVERING, DELIVERING], [2, 3, 4]),
        ([DELIVERING, DELIVERING, SHELL], [0, 1, 2, 3]),
        ([DAEMON, DAEMON], [1, 2]),
        (POSTFIX, [2]),
        ([*POSTFIX, Program("/usr/bin/procmail"), SHELL], [2, 3, 4]),
        ([Program("/usr/sbin/cron"), SHELL], [2]),
    ],
)
def test_hung_delivery_is_killed_after_those_who_would_bounce_it(cyrus, starters, killed):
    chain = run_chain(cyrus, *starters, tool(cyrus, "deliver"))
    assert deliveries.TIMEOUT <= timed_stop(cyrus) < deliveries.TIMEOUT + 3
    assert signals(cyrus, chain) == [(position, KILL) for position in killed]


def test_server_outlives_a_delivery_and_takes_no_new_one(cyrus):
    [master] = cyrus.machine.processes.find(cyrus_instance.MASTER)
    [delivery] = run_chain(cyrus, tool(cyrus, "deliver", exit_after=4.0))
    events = []

    def remove_socket(ran):
        events.append("socket")
        return ChildResult(0, b"", b"")

    cyrus.machine.children.answer(["find", cyrus.one.socket], function=remove_socket)
    delivery.owner = lambda *_: events.append(cyrus.machine.processes.is_same(master))
    timed_stop(cyrus)
    assert events == ["socket", True]


def test_socket_of_another_instance_stays(cyrus):
    assert cyrus.start(cyrus.two, manager="systemd").code == 0
    timed_stop(cyrus)
    [removal] = [ran.argv for ran in cyrus.machine.children.ran if "-delete" in ran.argv]
    assert cyrus.one.socket in removal and cyrus.two.socket not in removal


def test_socket_that_cannot_be_removed_does_not_fail_the_stop(cyrus):
    cyrus.machine.children.answer(["find", cyrus.one.socket], code=1)
    [delivery] = run_chain(cyrus, tool(cyrus, "deliver"))
    assert deliveries.TIMEOUT <= timed_stop(cyrus) and not delivery.here


def test_stop_fails_if_a_delivery_survives_sigkill(cyrus):
    run_chain(cyrus, tool(cyrus, "deliver", unkillable=True))
    answer = cyrus.stop()
    assert answer.code == 1 and "bin/deliver" in answer.reason


def test_tool_is_terminated_before_the_server_that_may_wait_for_its_lock(cyrus):
    [reconstruct] = run_chain(cyrus, tool(cyrus, "reconstruct"))
    reconstruct.state = "T"
    [master] = cyrus.machine.processes.find(cyrus_instance.MASTER)
    saw_master = []
    reconstruct.owner = lambda *_: saw_master.append(cyrus.machine.processes.is_same(master))
    timed_stop(cyrus)
    assert saw_master == [True] and reconstruct.terms == 1


def test_child_of_a_remaining_tool_is_ended_too(cyrus):
    [parent] = run_chain(cyrus, tool(cyrus, "squatter", term_takes=5.0))
    children = []

    def fork():
        children.append(cyrus.machine.processes.run(tool(cyrus, "squatter"), parent=parent.pid))

    cyrus.machine.clock.after(3.0, fork)
    timed_stop(cyrus)
    assert not parent.here and not children[0].here


def test_program_of_a_server_without_tools_gets_no_signal_under_an_mta(node):
    node.started()
    dagent = "/usr/sbin/kopano-dagent"
    delivery = Program(dagent, arguments=[dagent, "-Fdrafts", "anna"], exit_after=3.0)
    chain = run_chain(node, DELIVERING, DELIVERING, delivery)
    timed_stop(node)
    assert not chain[-1].here and not signals(node, chain)


def test_only_sessions_and_queue_runners_of_exim_are_ended(cyrus):
    runner = Program(EXIM, arguments=[EXIM, "-q"])
    left = [
        *run_chain(cyrus, DAEMON, DELIVERING, DELIVERING, SHELL),
        *run_chain(cyrus, runner, runner, runner, SHELL),
        *run_chain(cyrus, DELIVERING, DELIVERING),
        *run_chain(cyrus, SHELL),
    ]
    deliveries.end_exim_sessions(cyrus.machine, [process.pid for process in left])
    assert signals(cyrus, left) == [(0, TERM), (4, TERM)]
