# SPDX-License-Identifier: GPL-2.0-or-later
"""What bench/failover reports: ranges, deferred messages, and the comparison with a commit."""

import contextlib
import math
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "bench"), str(ROOT / "lab")]

from failover import record  # noqa: E402
from failovertime import cli, clients, pairs, ranges, report, rounds, sender, sites  # noqa: E402
from mailserver import pairs as machines  # noqa: E402
from sidebyside import ending, machine  # noqa: E402
from twonode import package, preflight  # noqa: E402
from twonode.lab import Lab  # noqa: E402

SITE = sites.SITES["dovecot"]
COMMIT = "b3faffb3"
EARLIER = f"setup of {COMMIT}"

ARRIVED = "smtpd[7]: 4A1F: client=unknown[198.51.100.1]"
ACTIVE = "qmgr[5]: 4A1F: from=<switchover-0@sender.example>, size=201, nrcpt=1 (queue active)"
SENT = "smtp[9]: 4A1F: to=<anna@shop.example>, dsn=2.0.0, status=sent (250 2.0.0 Ok)"
DEFERRED = "smtp[9]: 4A1F: to=<anna@shop.example>, dsn=4.4.1, status=deferred (Connection refused)"
SUSPENDED = "error[8]: 4A1F: to=<anna@shop.example>, status=deferred (delivery suspended)"


def log_of(events):
    lines = []
    for stamp, text in {100: ARRIVED, 100.1: ACTIVE, **events}.items():
        lines.append(f"{stamp:.6f} carol postfix/{text}\n")
    return "".join(lines)


def runs_of(seconds):
    return [rounds.Run(dict.fromkeys(clients.FIGURES, value), {}, 0, []) for value in seconds]


def cells(table, row):
    return [cell.strip() for cell in table.splitlines()[2 + row].split("|")[1:-1]]


@pytest.mark.parametrize(
    "events, delays, is_met",
    [
        ({110: SENT}, [10], True),
        ({110.5: SENT}, [10.5], False),
        ({101: DEFERRED, 102: ACTIVE, 103: SENT}, [None], False),
        ({101: SUSPENDED}, [None], False),
        ({}, [None], False),
        ({101: SENT, 200: ARRIVED, 201: ACTIVE, 202: SENT}, [1, 2], True),
    ],
    ids=["in time", "late", "retry", "suspended", "session hangs", "reused queue id"],
)
def test_first_attempt_decides_about_a_message(events, delays, is_met):
    messages = sender.parse(log_of(events))
    assert [message.delay for message in messages] == delays
    assert all(sender.verdicts({("switchover", "mailha setup"): [messages]}).values()) is is_met


def test_share_of_deferred_messages_counts_all_runs():
    sent, deferred = sender.Message(0, delay=2.0), sender.Message(0)
    messages = {
        ("power cut", "mailha setup"): [[sent] * 4, [sent] * 3 + [deferred], [sent] * 2],
        ("power cut", "by hand"): [[deferred]],
    }
    table = sender.table(messages)
    assert cells(table, 0)[2:] == ["1 of 10", "10.0", "0.0 (0.0 to 25.0)", "1 of 3", "2.0"]
    assert cells(table, 1)[2:] == ["1 of 1", "100.0", "100.0", "1 of 1", ""]


@pytest.mark.parametrize(
    "events, end", [({101: DEFERRED}, 102), ({}, 135)], ids=["deferred", "session hangs"]
)
def test_run_does_not_wait_for_a_retry(monkeypatch, events, end):
    now = [102]
    clock = SimpleNamespace(time=lambda: now[-1], sleep=lambda pause: now.append(now[-1] + pause))
    monkeypatch.setattr(sender, "time", clock)
    monkeypatch.setattr(sender, "sh", lambda lab, node, script: log_of(events))
    pair = pairs.BySetup("test", SITE, 3)
    [message] = sender.finish(pair, "switchover", 0)
    assert message.is_deferred
    assert now[-1] == end
    with pytest.raises(pairs.NotMeasured, match="shows no message"):
        sender.finish(pair, "switchover", 1)


@pytest.mark.parametrize(
    "seconds, text",
    [([3.0, 2.2, 2.4], "2.4 (2.2 to 3.0)"), ([7], "7.0"), ([7, 8, math.inf], "8.0 (7.0 to never)")],
)
def test_table_has_the_range_of_each_figure(seconds, text):
    table = report.table({("switchover", "by hand"): runs_of(seconds)})
    assert cells(table, 0)[2:5] == [text] * 3


@pytest.mark.parametrize("runs, critical", [(3, 0), (5, 4), (7, 11), (10, 27)])
def test_allowance_is_that_of_mann_and_whitneys_table(runs, critical):
    assert ranges.compare([1.0] * runs, [1.0] * runs, 0.1).allowed == runs * runs - critical - 1


@pytest.mark.parametrize(
    "ours, is_met",
    [
        ([2.4, 2.5, 2.4, 2.6, 2.5, 3.4, 3.5], True),
        ([2.4, 2.5, 2.4, 3.4, 3.5, 3.4, 3.5], True),
        ([1.0] * 7, True),
        ([3.0, 3.1, 3.0, 3.2, 3.1, 4.0, 4.1], False),
        ([2.4, math.inf], False),
    ],
    ids=["the same", "a pause is in the median", "faster", "always slower", "no failover"],
)
def test_only_a_difference_beyond_the_spread_is_slower(ours, is_met):
    theirs = runs_of([2.4, 2.5, 2.4, 2.6, 2.5, 3.4, 3.5])
    results = {
        ("switchover", "mailha setup"): runs_of(ours),
        ("switchover", EARLIER): theirs,
        ("power cut", "mailha setup"): theirs,
        ("power cut", EARLIER): theirs,
    }
    verdicts = report.verdicts_against(SITE, results, COMMIT)
    assert list(verdicts.values()) == [is_met] * 3 + [True] * 3


def test_difference_below_the_clients_pause_does_not_count():
    assert ranges.compare([2.45] * 7, [2.4] * 7, clients.PAUSE).lost == 0


@pytest.fixture
def benchmark(monkeypatch):
    """Return a function that runs the command on a machine that is fit for it."""
    monkeypatch.setattr(preflight, "check", list)
    monkeypatch.setattr(machine, "describe_lab", str)
    monkeypatch.setattr(ending, "run_until_signal", lambda name, function: function())
    monkeypatch.setattr(package, "ensure", lambda suite, commit: Path(commit))
    monkeypatch.setattr(Lab, "up", lambda lab, wait: None)
    monkeypatch.setattr(Lab, "down", lambda lab: None)

    def run(arguments):
        monkeypatch.setattr(sys, "argv", ["failover", *arguments.split()])
        try:
            return cli.main()
        except SystemExit as end:
            return end.code

    return run


@pytest.mark.parametrize(
    "arguments, reason",
    [
        (f"--against {COMMIT}", "cannot compare pairs with DRBD"),
        (f"--against {COMMIT} --site dovecot --site drbd", "cannot compare pairs with DRBD"),
        (f"--against {COMMIT} --site dovecot --runs 2", "needs at least 3 runs"),
        ("--against HEAD --site dovecot", "must be the hash of a commit"),
    ],
)
def test_impossible_comparison_is_refused(benchmark, monkeypatch, capsys, arguments, reason):
    monkeypatch.delattr(cli, "measure")
    assert benchmark(arguments) == 2
    assert reason in capsys.readouterr().err


@pytest.mark.parametrize(
    "site, expected", [("dovecot", ["alice", "bob"]), ("watchdog", ["alice", "bob", "carol"])]
)
def test_commit_is_installed_before_setup(benchmark, monkeypatch, site, expected):
    events = []
    monkeypatch.setattr(pairs, "sh", lambda lab, node, script: "")
    monkeypatch.setattr(Lab, "install", lambda lab, node, deb: events.append((node, deb.name)))
    monkeypatch.setattr(machines, "build", lambda *arguments: events.append("setup"))
    pairs.ByEarlierSetup("test", sites.SITES[site], 3, COMMIT)._install([])
    assert events == [*((node, COMMIT) for node in expected), "setup"]


class Postfix:
    """The senders of all labs. Each delivers the one message of a run, if it has a route for it."""

    def __init__(self):
        self.scripts = {}
        self.logs = {}

    def sh(self, lab, node, script):
        self.scripts.setdefault(lab.name, script)
        return self.logs.get(lab.name, "")

    def submit(self, pair, address, end):
        assert f"echo '{address} " in self.scripts[pair.lab.name]
        earlier = self.logs.get(pair.lab.name, "")
        assert address not in earlier
        log = log_of({101: SENT}).replace("switchover-0@sender.example", address)
        self.logs[pair.lab.name] = earlier + log


@pytest.mark.parametrize("earlier_seconds, code", [(2.0, 0), (1.0, 1)])
def test_three_pairs_are_measured_in_turn(benchmark, monkeypatch, capsys, earlier_seconds, code):
    outages = {"fs": 2.0, "fh": 10.0, "fe": earlier_seconds}
    turns = []

    def running(self):
        turns.append(self._lab.name[:2])
        begin = time.time() + 60
        moments = [begin] * 6 + [begin + outages[turns[-1]]]
        self.accepted = self.seen = dict(enumerate(moments))
        self.logins = moments
        return contextlib.nullcontext()

    postfix = Postfix()
    monkeypatch.setattr(sender, "sh", postfix.sh)
    monkeypatch.setattr(sender, "_submit", postfix.submit)
    monkeypatch.setattr(clients.Clients, "running", running)
    monkeypatch.setattr(clients.Clients, "inbox", lambda self: set(self.accepted))
    monkeypatch.setattr(Lab, "poweroff", lambda lab, node: None)
    monkeypatch.setattr(record, "since", lambda *arguments: [])
    monkeypatch.setattr(rounds, "phases", lambda *arguments: {"start": 1.0})
    for kind in pairs.BySetup, pairs.ByHand:
        monkeypatch.setattr(kind, "build", lambda pair: setattr(pair, "disk", "disk"))
        for name in "wait_until_idle", "coordinator", "switch_over":
            monkeypatch.setattr(kind, name, lambda *arguments: "alice")

    assert benchmark(f"--site dovecot --runs 7 --against {COMMIT} --timeline") == code
    output = capsys.readouterr().out
    assert turns[:6] == ["fs", "fh", "fe", "fe", "fh", "fs"]
    assert len(turns) == 2 * 7 * 3
    assert output.count(f"| {EARLIER} |") == 4
    assert "switchover: 0 of 7 messages deferred, target 0" in output
    assert f"power cut, SMTP: 2.0 s, with {COMMIT} {earlier_seconds} s; slower in" in output
