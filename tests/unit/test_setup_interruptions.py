# SPDX-License-Identifier: GPL-2.0-or-later
"""Ctrl-C or a closed terminal at any moment of `mailha setup` leaves nothing off without a word."""

from __future__ import annotations

import itertools
import signal

import pytest
from test_setup_postfix import Host, newcomer

from mailha import errors
from mailha.node import commands
from mailha.node.machine import Machine
from mailha.setup import move
from mailha.setup.host import SetupHost
from mailha.setup.neighbours import Pair

PLAN = move.Plan("bob", "bob", "cyrus", ["Cyrus"], [], "192.0.2.50", False, "crm", "AAAA")


@pytest.fixture(params=[signal.SIGINT, signal.SIGHUP], ids=["Ctrl-C", "closed terminal"])
def interrupted(request):
    """Return what runs a step once for each of its commands, with signals from that one on."""
    def at_each_command(make):
        for moment in itertools.count():
            step, hosts = make()
            count = itertools.count()
            for host in hosts:
                def run(script, run=host.run, **more):
                    if next(count) >= moment:
                        signal.raise_signal(request.param)
                    return run(script, **more)

                host.run = host.ask = run
            try:
                step()
            except KeyboardInterrupt as error:
                yield " ".join(error.args), *("\n".join(host.ran) for host in hosts)
            else:
                assert 0 < next(count) == moment, "an interruption was lost"
                return

    before = signal.signal(request.param, signal.default_int_handler)
    yield at_each_command
    assert signal.signal(request.param, before) is signal.default_int_handler


def test_an_interruption_does_not_leave_postfix_stopped_or_half_in_the_cluster(interrupted):
    def make():
        made = newcomer()
        made.home.says["--locate"] = "bob"
        return made.join, (made.home, made._other)

    for said, home, other in interrupted(make):
        assert "configure load" in home and "guards on" in other
        assert said == "Postfix is in the cluster."


def test_a_postfix_that_does_not_start_again_is_said_to_be_off():
    made = newcomer()
    made.home.says["postfix start"] = errors.Failed("no room")
    with pytest.raises(errors.Failed, match="no room.*Postfix is off on bob.*systemctl start"):
        made.join()


def redis(**says):
    """Return the step that lets a service move with its data, and the nodes."""
    hosts = (Host("alice", **says, **{
        "cibadmin --query --xpath": '<p><nvpair name="generation_dir" value="/srv/mail"/></p>'}),
        Host("bob"))
    return lambda: Pair(*hosts, "cyrus")._manage("redis.service", "/var/lib/redis"), hosts


def test_an_interruption_does_not_leave_a_service_stopped_whose_data_move(interrupted):
    seen = set()
    for said, home, _ in interrupted(lambda: redis(**{"is-active": "active"})):
        seen.add(said)
        if "configure load" in home:
            assert said == "redis.service is in the cluster."
        elif "systemctl stop" in home:
            assert "systemctl start redis" in home.rpartition("systemctl stop")[2]
            assert "needs-mount" not in home and said == "redis.service runs as before."
    assert len(seen) == 3


@pytest.mark.parametrize("step", ["rsync", "configure load"])
def test_a_service_that_a_failure_leaves_stopped_is_said_to_be_off(step):
    with pytest.raises(errors.Failed, match="no room.*redis.service is off on alice"):
        redis(**{step: errors.Failed("no room")})[0]()


def test_an_interruption_does_not_leave_a_move_that_nobody_has_started(interrupted):
    def make():
        home = Host("alice")
        return lambda: move.begin(home, PLAN), [home]

    for _, home in interrupted(make):
        assert f"systemctl start {move.UNIT}" in home


def test_a_lost_connection_leaves_no_plan_without_its_unit():
    """Each later call would have tried to start a unit that is not there."""
    home = Host("alice", **{"systemctl enable": errors.Failed("connection lost")})
    with pytest.raises(errors.Failed):
        move.begin(home, PLAN)
    assert not any("192.0.2.50" in each for each in home.ran)


@pytest.mark.parametrize("files, state, words", [
    ("PLAN", "inactive", "Cyrus runs as before, and the move has not begun; 'mailha setup' goes"),
    ("PLAN COMMITTED", "inactive", "Cyrus is off, and the move has stopped; 'mailha setup' goes"),
    ("PLAN", "active", "Cyrus runs while most of its data are copied; the move goes on by itself"),
    ("PLAN COMMITTED", "activating", "Cyrus is off until the cluster starts it; the move goes on")])
def test_a_move_goes_on_by_itself_only_while_its_unit_runs(tmp_path, monkeypatch, files, state,
                                                           words):
    for name in ("PLAN", "COMMITTED", "OFF", "ENABLED"):
        monkeypatch.setattr(move, name, tmp_path / name)
    for name in files.split():
        (tmp_path / name).touch()
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\necho {state}\n")
    (tmp_path / "systemctl").chmod(0o700)
    monkeypatch.setattr(commands, "ENVIRONMENT", {"PATH": f"{tmp_path}:/usr/bin:/bin"})
    assert move.situation(SetupHost(Machine(), "alice"), "Cyrus").startswith(words)
