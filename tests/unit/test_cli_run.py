# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha run` on the fake pair, with a function in place of the script."""

from __future__ import annotations

import pytest
from fake_docker import FakeDocker
from fake_pair import serving_pair
from fake_pair.machine import Killed

from mailha.alerts import delivery
from mailha.cluster import pacemaker
from mailha.node.commands import ChildResult
from mailha.node.foreground import ForegroundProgram
from mailha.services import contents, records
from mailha.services.contents import MAILSERVER, SERVICES, SiteUnit
from mailha.services.updating import ANNOUNCEMENT
from mailha.site.records import history, schedule

UNIT = "redis.service"


class Site:
    """A pair with one service and one container. alerts: those that the timer has sent."""

    def __init__(self, monkeypatch):
        self._monkeypatch, self.pair, self.alerts = monkeypatch, serving_pair(), []
        self.alice = alice = self.pair.alice
        listed = self.pair.site.contents._replace(
            units=[SiteUnit(UNIT, SERVICES), SiteUnit("docker.service", MAILSERVER)]
        )
        alice.write(contents.FILE, listed.to_json())
        alice.write(records.path_of(listed.resource(SERVICES)), "")
        for unit in listed.units:
            alice.add_unit(unit.name, active=True)
        self.docker = FakeDocker(monkeypatch)
        self.container = self.docker.add("imap", 143)
        alice.children.answer(["docker", "start"], function=self._start_container)
        monkeypatch.setattr(delivery, "send", lambda *call: self.alerts.append(call[2]) or [])

    def _start_container(self, ran):
        self.container["State"] = "running"
        return ChildResult(0)

    def run(self, work=lambda: None, code=0, minutes=0, on="alice"):
        def script(program, tick):
            for _ in range(minutes):
                self.pair.clock.sleep(60)
                tick()
            assert self.is_paused
            work()
            return code

        self._monkeypatch.setattr(ForegroundProgram, "run", script)
        return self.pair.run("run -- ./restore.sh --password secret", on=on)

    def stop_unit(self):
        self.alice.systemd.stop(UNIT)

    def stop_container(self):
        self.container["State"] = "exited"

    @property
    def is_paused(self):
        return (self.alice.files.modified(ANNOUNCEMENT) or 0) > self.pair.clock.wall()


@pytest.fixture
def site(monkeypatch):
    return Site(monkeypatch)


@pytest.mark.parametrize("code", [0, 3, 130])
def test_script_that_stops_nothing_leaves_no_pause(site, code):
    site.stop_unit()  # this is not the script's work
    assert site.run(code=code, minutes=90) == (code, "", "")
    assert not site.is_paused and site.pair.run("switchover --dry-run", on="bob").code == 0


def test_unit_that_a_successful_script_has_left_stopped_is_started(site):
    assert site.run(site.stop_unit).code == 0
    assert site.alice.is_active(UNIT) and not site.is_paused


@pytest.mark.parametrize("work, name", [("stop_unit", UNIT), ("stop_container", "container imap")])
def test_nothing_starts_on_half_of_a_restore_until_the_remedy_is_followed(site, work, name):
    code, _, err = site.run(getattr(site, work), code=7)
    assert code == 7 and f"{name} stopped" in err
    for _ in range(3):
        site.pair.run("watch")
        site.pair.clock.sleep(60)
    [alert] = site.alerts
    assert "the monitors stay paused" in alert.subject
    for text in (err, str(alert), site.pair.run("status").out):
        assert "mailha run --resume" in text and "secret" not in text
    site.pair.clock.sleep(86400)
    assert site.is_paused
    assert site.run().code == 0 and site.is_paused, "a nightly --check must not end the pause"
    assert "on alice; run this command there" in site.pair.run("run --resume", on="bob").err
    assert site.pair.run("run --resume") == (0, "The monitors are resumed.\n", "")
    assert not site.is_paused and site.pair.run("status --probe").code == 0


def test_repeated_script_ends_the_pause(site):
    site.run(site.docker.containers.clear, code=1)
    assert site.is_paused
    assert site.run(lambda: site.docker.add("imap", 143)) == (0, "", "") and not site.is_paused


def test_timer_holds_the_pause_of_a_killed_command_until_the_service_runs(site):
    def die():
        site.stop_unit()
        site.pair.end_processes(site.alice)
        raise Killed

    site.run(die)
    site.pair.run("watch")
    site.pair.clock.sleep(86400)
    assert site.is_paused
    site.alice.systemd.start(UNIT)
    site.pair.run("watch")
    assert not site.is_paused and site.pair.run("switchover --dry-run", on="bob").code == 0


def test_no_script_runs_on_the_standby_or_during_a_task(site):
    code, _, err = site.run(pytest.fail, on="bob")
    assert code == 125 and "run the command on alice" in err
    pacemaker.set_attribute(site.pair.bob, pacemaker.TASK, "grow", 1)
    code, _, err = site.run(pytest.fail)
    assert code == 125 and "'mailha grow' is running on bob" in err and not site.is_paused


@pytest.mark.parametrize(
    "line",
    ["switchover", "maintenance on", "update", "grow", "setup --undo", "drill --switchover"],
)
def test_task_is_refused_during_a_script_and_after_its_failure(site, line):
    def try_task():
        site.stop_unit()
        for node in ("alice", "bob"):
            code, _, err = site.pair.run(f"{line} --yes", on=node)
            assert code and "'mailha run' has paused the monitors on alice" in err

    assert site.run(try_task, code=7).code == 7
    try_task()


def test_regular_switchover_waits_for_the_script(site, monkeypatch):
    pair = site.pair
    pair.run("schedule daily 03:00")
    now = pair.clock.wall()
    pair.clock.sleep(schedule.read(pair.cluster.configuration()).next_run(now) - now + 1)

    def run_timer():
        # All fake processes are one real process, which does not see its own lock.
        monkeypatch.setattr(site.alice.files, "is_locked", lambda path: "script" in path)
        pair.run("watch")

    site.run(run_timer)
    assert history.last_skipped_run(site.alice).reason == "'mailha run' was running"


@pytest.mark.parametrize("line", ["run", "run --", "run --resume -- true"])
def test_wrong_usage(site, line):
    assert site.pair.run(line).code == 2


def test_journal_names_the_script_and_its_exit_code_but_no_argument(site):
    site.run(code=3)
    assert "./restore.sh has exited with 3" in site.alice.journal
    assert "secret" not in " ".join(site.alice.journal)
