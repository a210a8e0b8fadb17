# SPDX-License-Identifier: GPL-2.0-or-later
"""A round on an example: acts one after the other, a fault or a failover, and the way back."""

from __future__ import annotations

import concurrent.futures
import re
import time
from pathlib import Path
from typing import Callable, NamedTuple, Sequence

from chaos import faults
from chaos.acts import ACTIVE, RENAMED, Act
from chaos.example_pair import CONSENSUS, FUNCTIONS, SAVED, TOKEN, ExamplePair
from chaos.harm import NODES, other
from chaos.judge import Seen, Stop
from chaos.laboratory import DELIVERY
from chaos.rounds import Round
from chaos.strikes import FAILOVER, Strike
from failover import record
from mirrored import query

FAILOVER_TAKES = 240.0
"""Seconds from a power cut until the user must get mail again."""

GIVEN_UP = 45.0
"""Seconds without mail in which the cluster does nothing, after which a failover has failed."""

RETURN_TAKES = 180.0
"""Seconds from a power-on until a node must be a member."""

STOPPED_BY_HAND = re.compile(r"Operation force-stop for (\S+) .* returned:? (?:0|'ok')")


class Done(NamedTuple):
    """An act that has succeeded, with the variables that its way back needs."""

    act: Act
    node: str
    variables: dict[str, str]


class ActRound(Round):
    """A round whose strikes name the nodes by their roles."""

    def __init__(self, pair: ExamplePair, wanted: Sequence[Strike]) -> None:
        """Prepare the round."""
        super().__init__(pair, pair.example.server, wanted)
        self._pair = pair
        self._acts = pair.example.acts
        self._done: list[Done] = []
        self._seen = Seen(self._began)
        self._harmless_until = 0.0

    def run(self, logs: Path) -> None:
        """Run the round. A failed one may leave records and processes, so its pair is given up."""
        super().run(logs)
        self.beyond_repair = bool(self.findings)
        self.asked = 0  # the nodes have no `mailha status`

    def _play(self) -> Seen:
        self._seen = Seen(self._began, away=faults.UNTIL_HEALED)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            for strike, following in zip(self.strikes, [*self.strikes[1:], None]):
                if strike.after:
                    continue
                meanwhile = None
                if following and following.after:
                    meanwhile = pool.submit(self._apply, following)
                self._apply(strike, is_disturbed=meanwhile is not None)
                if meanwhile:
                    meanwhile.result()
        self._go_back()
        return self._seen

    def _apply(self, strike: Strike, is_disturbed: bool = False) -> None:
        time.sleep(strike.after)
        node = self._pair.node_of(strike.node)
        self._note(f"-- {strike}")
        if strike.name == FAILOVER:
            self._fail_over()
        elif strike.name in self._acts:
            is_alone = strike is self.strikes[0] and not is_disturbed
            self._act(strike.name, node, is_alone)
        else:
            fault = faults.of(self._product)[strike.name]
            node = self._strike(fault, Strike(strike.name, node))
            if fault.fenced:
                self._seen.may_fence.add(node)
                time.sleep(TOKEN + CONSENSUS)  # until then, the cluster seems to be idle
            self._pair.settle()

    # -- acts ---------------------------------------------------------------------------------

    def _act(self, name: str, node: str, is_alone: bool) -> None:
        """Do an act. is_alone: it meets the healthy example, so it must work."""
        act = self._acts[name]
        self._seen.may_fence.update(self._pair.node_of(role) for role in act.fenced)
        variables = self._pair.environment(node)
        code, output = self._administer(node, act.do, variables)
        if code == 0:
            self._done.append(Done(act, node, variables))
        elif is_alone:
            self.findings.append(f"{name} had no effect: its script exited with {code}")
        else:
            self.remarks.append(f"{name} exited with {code}")
        last_line = output.strip().rpartition("\n")[2]
        if match := STOPPED_BY_HAND.search(last_line):
            self._add_stop(time.time(), node, match[1])
        self._pair.settle()
        if act.harmless and is_alone:
            self._harmless_until = time.time()

    def _administer(self, node: str, script: str, variables: dict[str, str]) -> tuple[int, str]:
        return self._script(
            node,
            f"{FUNCTIONS}\nset -e\n",
            script,
            {**variables, "NODE": node, "OTHER": other(node)},
        )

    def _go_back(self) -> None:
        """Undo the acts, the last one first; push the saved configuration, and clean up."""
        self._note("-- the way back")
        for node in NODES:
            self._pair.lab.poweron(node)
        for act, node, variables in reversed(self._done):
            if act.undo:
                self._administer_as_member(node, f"{act.undo}; settle", variables)
        # A cleanup during a resource's first monitor would make the transition wait for minutes.
        self._administer_as_member(
            self._pair.node_of(ACTIVE),
            f"pcs cluster cib-push {SAVED} --config; settle; pcs resource cleanup",
            {},
        )

    def _administer_as_member(self, node: str, script: str, variables: dict[str, str]) -> None:
        """Run a script, and repeat it if it has failed because its node has not yet returned."""

        def is_over() -> bool:
            was_member = node in self._pair.lab.online(node)
            return self._administer(node, script, variables)[0] == 0 or was_member

        _wait(is_over, RETURN_TAKES, 3.0)

    # -- the promise of a green check ---------------------------------------------------------

    def _fail_over(self) -> None:
        """Cut the power of the active node if `mailha check` is green, and expect a failover."""
        pair, lab = self._pair, self._pair.lab
        active = pair.node_of(ACTIVE)
        survivor = other(active)
        now = time.time()
        if not _wait(lambda: pair.has_delivered_since(now), DELIVERY):
            self.remarks.append("no failover, because mail was down")
            return
        result = pair.check(active)
        self._note(f"{active}: mailha check: {result.returncode} {result.stdout}{result.stderr}")
        if result.returncode != 0:
            names = re.findall(r"(?ms)^(?:WARNING|CRITICAL) .*?\[([a-z-]+)\]$", result.stdout)
            self.remarks.append(f"check exited with {result.returncode} {sorted(set(names))}")
            return
        self._seen.may_fence.add(active)
        lab.poweroff(active)
        cut = time.time()
        if self._await_failover(active, cut):
            self.remarks.append(f"failover in {time.time() - cut:.0f} s")
        else:
            waited = time.time() - cut
            self._seen.failed_failover = f"{survivor} delivered no mail in {waited:.0f} s"
            self._note(query(lab, survivor, "crm_mon -1 --inactive --failcounts"))
        lab.poweron(active)
        _wait(lambda: lab.online(survivor) == set(NODES), RETURN_TAKES, 2.0)
        pair.settle()

    def _await_failover(self, lost: str, cut: float) -> bool:
        """Return True when the user gets mail again, and False when the cluster has given up."""
        lab, survivor = self._pair.lab, other(lost)
        busy = cut
        while not self._pair.has_delivered_since(cut + TOKEN):
            # The fencing powers the node on. It must not take the mail back, and hide a failure.
            if lab.status()["nodes"][lost]["power"] == "on":
                lab.poweroff(lost)
            if "S_IDLE" not in query(lab, survivor, f"crmadmin --status {survivor} --quiet 2>&1"):
                busy = time.time()
            if time.time() > min(cut + FAILOVER_TAKES, busy + GIVEN_UP):
                return False
            time.sleep(2)
        return True

    # -- observations -------------------------------------------------------------------------

    def _observe(self, seen: Seen) -> None:
        super()._observe(seen)
        seen.services = self._pair.services()
        server = self._pair.example.names.server
        for event in record.since(self._pair.lab, NODES, self._began, NODES[0]):
            if event.kind != "stopped":
                continue
            self._add_stop(event.when, event.node, event.subject)
            if event.subject.removesuffix(RENAMED) == server and event.when < self._harmless_until:
                seen.needless_stop = f"{self.strikes[0].name} has stopped {event.subject}"

    def _add_stop(self, when: float, node: str, resource: str) -> None:
        if services := self._pair.example.services.get(resource.removesuffix(RENAMED)):
            self._seen.stops.append(Stop(when, node, resource, services))


def _wait(condition: Callable[[], bool], seconds: float, interval: float = 0.5) -> bool:
    """Return True as soon as a condition holds, and False if it does not in time."""
    limit = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > limit:
            return False
        time.sleep(interval)
    return True
