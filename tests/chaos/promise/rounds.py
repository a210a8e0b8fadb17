# SPDX-License-Identifier: GPL-2.0-or-later
"""Damage the pair, ask its status, move the mail, compare, and repair."""

from __future__ import annotations

import json
import time
from dataclasses import asdict
from pathlib import Path
from typing import Any, Iterable

from chaos.harm import NODES, other
from chaos.laboratory import TROUBLE
from chaos.promise import draw, sites, survey, verdict
from chaos.promise.alone import SingleServer
from chaos.promise.draw import Plan
from chaos.promise.pair import Pair
from chaos.promise.serving import Client, Layout, Served
from chaos.promise.verdict import Seen
from failover.mail import Smtp
from mirrored import query
from twonode import evidence
from twonode.chassislog import POWER
from twonode.lab import Lab
from waiting import wait_for

NOTICE = 7.0
"""Seconds from the damage to the status: one monitor interval of the lab."""

GREEN_WITHIN = 90.0

STATUS_KEYS = ("state", "summary", "error", "is_mail_down", "takeover", "findings", "unknown")


class Trial:
    """Rounds on one pair."""

    def __init__(self, lab: Lab, site: sites.Site) -> None:
        """Take the snapshot, and find out what the site uses. Raises one of TROUBLE."""
        pair = self._pair = Pair(lab)
        self._usual_state = "ok" if site.intake[1] is Smtp else "unknown"
        active = wait_for("a running site", lambda: pair.is_idle() and pair.active())
        self._layout = Layout.between(pair.look(active), pair.look(other(active)))
        self._client = Client(pair, site, self._layout)
        missing = self._missing(self._client.finally_served(pair.is_idle))
        assert not missing, f"the new pair does not serve {', '.join(missing)}"
        pair.take_snapshot()
        traced = survey.trace(pair, self._layout, self._client, NODES[0])
        self._start_anew(NODES[0])
        self.things = survey.things(pair, self._layout, traced, NODES[0])
        self._healthy_on: str | None = NODES[0]

    def play(self, plan: Plan, salt: str, logs: Path) -> tuple[Seen, list[str]]:
        """Return what a round has seen, and what it has done. Raises one of TROUBLE.

        salt: chooses a line. logs: gets the nodes' logs if the round fails.
        """
        pair = self._pair
        is_ready = self._healthy_on == plan.active
        self._healthy_on = None
        if not is_ready:
            self._start_anew(plan.active)
        began = time.time()
        done = self._damage(plan, salt)
        time.sleep(NOTICE)
        before = self._client.finally_served(pair.is_idle)
        source = pair.active() or plan.active
        report = pair.status(source)
        status = {key: report[key] for key in STATUS_KEYS if key in report}
        seen = Seen(status, bool(done), self._usual_state, self._missing(before))
        target = other(source)
        if plan.move == draw.SWITCHOVER:
            pair.prefer(target)
        else:
            pair.leave_only(target)
        after = self._client.finally_served(pair.is_idle, target)
        seen.after = self._missing(after)
        seen.on_target = self._missing({name: target for name in after if after[name] == target})
        power = [entry for entry in pair.lab.chassis_log(since=began) if entry.who == POWER]
        done += [f"{entry.node} was powered {entry.what}" for entry in power]
        if seen.after or verdict.judge(seen):
            evidence.save(pair.lab, logs)
        if seen.after:
            seen.alone = self._missing(self._served_alone(plan, salt, target))
        elif not seen.before and not seen.on_target and self._repair(plan, target):
            self._healthy_on = target
        return seen, done

    def _missing(self, served: Served) -> list[str]:
        return sorted(self._client.everything - set(served))

    def _start_anew(self, active: str) -> None:
        """Return to the snapshot. The undamaged site must serve everything, and be green."""
        self._pair.start_anew(active)
        missing = self._missing(self._client.finally_served(self._pair.is_idle, active))
        assert not missing, f"the undamaged pair does not serve {', '.join(missing)}"
        deadline = time.monotonic() + GREEN_WITHIN
        while not verdict.shows_no_problem(status := self._pair.status(active), self._usual_state):
            assert time.monotonic() < deadline, f"the undamaged pair is not green: {status}"
            time.sleep(3)

    def _damage(self, plan: Plan, salt: str) -> list[str]:
        """Do the damage, and return what was done on each node."""
        if not plan.way:
            return []
        standby = other(plan.active)
        nodes = {draw.STANDBY: [standby], draw.BOTH: [standby, plan.active]}.get(
            plan.where, [plan.active]
        )
        if _is_reversible(plan):
            for node in set(NODES) - set(nodes):
                self._pair.call(node, "keep", plan.kind, plan.target)
        done = []
        for node in nodes:
            if text := self._pair.call(node, "damage", plan.kind, plan.way, plan.target, salt):
                done.append(f"{node}: {text}")
        return done

    def _served_alone(self, plan: Plan, salt: str, node: str) -> Served:
        """Return what a single server with the damage serves after its next start."""
        server = SingleServer(self._pair, self._layout, node)
        if plan.way:
            # As in the pair, a damage of the data hits the running site.
            if plan.where == draw.DISK:
                server.start(self._client)
            self._pair.call(node, "damage", plan.kind, plan.way, plan.target, salt)
            if plan.where == draw.DISK:
                server.stop()
        return server.start(self._client)

    def _repair(self, plan: Plan, active: str) -> bool:
        """Undo a damage that has done no harm. Return True if the pair is healthy again."""
        if plan.way and not _is_reversible(plan):
            return False
        try:
            if plan.way:
                for node in (other(active), active):
                    self._pair.call(node, "undo", plan.kind, plan.target)
            self._pair.release(active)
            query(self._pair.lab, other(active), "mailha sync kept --all-seen")
            served = self._client.finally_served(self._pair.is_idle, active)
            status = self._pair.status(active)
            return not self._missing(served) and verdict.shows_no_problem(status, self._usual_state)
        except TROUBLE:
            return False


def _is_reversible(plan: Plan) -> bool:
    """Return True if a copy from before the damage is still right after the move."""
    is_static = plan.target.startswith(("/etc/", "/usr/", "/opt/"))
    return plan.way != "fill" and (is_static or plan.kind in ("port", "account"))


def run(name: str, seed: int, numbers: Iterable[int], minutes: float, results: Path) -> bool:
    """Run rounds on a site, and append each to a file. Return True if all have passed."""
    ends = time.monotonic() + 60 * minutes
    site = sites.site(name)
    failures = []
    try:
        with site.make() as lab:
            trial = Trial(lab, site)
            for number in numbers:
                record = play_round(trial, name, seed, number)
                with results.open("a") as file:
                    print(json.dumps(record), file=file)
                failures.append(record["failures"])
                if time.monotonic() > ends:
                    break
    except KeyboardInterrupt:
        print("interrupted", flush=True)
    print(f"{name}, seed {seed}: {verdict.score(failures)}; see {results}", flush=True)
    return bool(failures) and not any(failures)


def play_round(trial: Trial, name: str, seed: int, number: int) -> dict[str, Any]:
    """Play one round, print its verdict, and return its record."""
    began = time.monotonic()
    plan = draw.draw(trial.things, seed, number)
    logs = evidence.PLACE / f"chaos-{name}-{seed}-{number}"
    record: dict[str, Any] = {"site": name, "seed": seed, "round": number, **plan._asdict()}
    try:
        seen, done = trial.play(plan, f"{seed} {number}", logs)
        record.update(failures=verdict.judge(seen), done=done, **asdict(seen))
    except TROUBLE as error:
        record.update(failures={verdict.NOT_JUDGED: f"{type(error).__name__}: {error}"})
    record["seconds"] = round(time.monotonic() - began)
    result = "FAILED" if record["failures"] else "passed"
    lines = [f"{time.strftime('%H:%M:%S')}  {result}  {number}: {plan} ({record['seconds']} s)"]
    if record["failures"]:
        lines += [f"    {failure}: {reason}" for failure, reason in record["failures"].items()]
        lines.append(f"    logs of the nodes: {logs}")
        lines.append(f"    to repeat it: tests/run chaos {name} --seed {seed} --damage {number}")
    print("\n".join(lines), flush=True)
    return record
