# SPDX-License-Identifier: GPL-2.0-or-later
"""The demo: start a cluster, send mail, inject faults, print timelines, count lost messages."""

from __future__ import annotations

import argparse
import fcntl
import os
import signal
import subprocess
import sys
import time
from typing import List, Optional, Sequence, Set

from failover import configuration, drawing, products, timeline
from failover.cluster import Cluster, NotInTime
from failover.faults import (Fault, NotPassed, switchover, node_failure, pulled_plug,
                             resource_failure)
from failover.guardian import Guardian
from failover.mail import MailSender
from failover.product import CannotLook, Product, places
from failover.watchdogs import WatchdogCluster
from twonode import evidence, image, launcher, layer, plan
from twonode.boot import BootFailed
from twonode.lab import Lab, LabError

LAST_DELIVERIES = 60.0
"""Seconds to deliver the messages that are still queued at the end."""

KNOWN_ERRORS = (LabError, NotInTime, NotPassed, plan.BadPlan, image.ImageFailed, layer.LayerFailed,
                BootFailed, launcher.StillThere,
                configuration.ExampleChanged, subprocess.SubprocessError)

KEPT = """\
The lab is still running. Inspect it with
    sudo lab/lab --name {name} exec alice crm_mon -1
    sudo lab/lab --name {name} shell alice
and remove it with
    sudo lab/lab --name {name} down
"""


class Demonstration:
    """One run of the demo."""

    def __init__(self, product: Product, name: str, *, keep: bool, as_shipped: bool = False,
                 draws: bool = False, pulls_plug: bool = False) -> None:
        """Prepare a run in the lab of this name.

        keep: print at the end how to use the lab. as_shipped: see Cluster.
        draws: write the README's drawing. pulls_plug: test only a pulled plug, with Dovecot.
        """
        self._started = time.monotonic()
        self._keep = keep
        self._draws = draws
        self._pulls_plug = pulls_plug
        self._cluster = WatchdogCluster(name) if pulls_plug \
            else Cluster(product, name, as_shipped=as_shipped)
        self._faults: List[Fault] = []

    def say(self, text: str) -> None:
        """Print a line of progress."""
        print(f"{time.monotonic() - self._started:6.1f} s  {text}", flush=True)

    def run(self) -> bool:
        """Run the demo. Return True if every test passed and no message was lost.

        The caller removes the lab.
        """
        self._cluster.up(self.say)
        self._cluster.guard()
        senders = self._cluster.product.senders(self._cluster.connect)
        self.say("the cluster is up; sending "
                 f"{sum(sender.per_second for sender in senders):.0f} messages a second to the "
                 "floating address")
        for sender in senders:
            sender.start()
        problems = self._run_tests(senders)
        self.say("tests finished; sending the messages that are still queued")
        for sender in senders:
            waiting = sender.finish(LAST_DELIVERIES)
            if waiting:
                problems.append(f"{waiting} messages were not accepted within "
                                f"{LAST_DELIVERIES:.0f} s after the tests; last reply: "
                                f"{sender.refusals[-1][1]}")
        acknowledged = {receipt.message_id for sender in senders for receipt in sender.receipts}
        lost = len(acknowledged - self._find_messages(acknowledged))
        if problems or lost or not acknowledged:
            self._save_evidence()
        if self._faults:
            print("\nThe tests again, with the outages, and with exact times from the nodes' logs:")
        for fault in self._faults:
            print("\n" + "\n".join(timeline.render(
                fault, [sender.receipts for sender in senders])))
        print()
        if self._draws and acknowledged and not (problems or lost):
            self._draw(senders, len(acknowledged))
        if self._keep:
            print(KEPT.format(name=self._cluster.lab.name))
        for problem in problems:
            print(f"FAILED: {problem}")
        print(f"{lost} of {len(acknowledged)} acknowledged messages lost", flush=True)
        return bool(acknowledged) and not (problems or lost)

    def _draw(self, senders: Sequence[MailSender], accepted: int) -> None:
        """Write the drawing of the power cut. Call it only if no message was lost."""
        cut = next(fault for fault in self._faults if fault.what.endswith("power was cut"))
        deliveries = {sender.label: sender.receipts for sender in senders}
        drawing.PLACE.write_text(drawing.draw(cut, deliveries, accepted,
                                              f"sudo lab/demo {' '.join(sys.argv[1:])}"))

    def _save_evidence(self) -> None:
        """Save the logs of the nodes after a failure."""
        directory = evidence.PLACE / f"demonstration-{self._cluster.lab.name}"
        evidence.save(self._cluster.lab, directory)
        self.say(f"the logs of the nodes are in {directory}")

    def _run_tests(self, senders: Sequence[MailSender]) -> List[str]:
        """Run the tests until one fails. Return its error as a list, which is empty if all pass."""
        try:
            self._cluster.wait_until("the first message is accepted", lambda: all(
                sender.acknowledged_since(0) for sender in senders))
            if self._pulls_plug:
                self._add(pulled_plug(self._cluster, senders, self.say))
                return []
            for move in self._cluster.product.moves_before:
                self._add(switchover(self._cluster, senders, move, self.say))
            self._add(node_failure(self._cluster, senders, self.say))
            for move in self._cluster.product.moves_after:
                self._add(switchover(self._cluster, senders, move, self.say))
            for service in self._cluster.product.killed:
                self._add(resource_failure(self._cluster, senders, service, self.say))
        except (NotInTime, NotPassed, LabError, subprocess.SubprocessError) as error:
            return [str(error)]
        return []

    def _add(self, fault: Fault) -> None:
        self._faults.append(fault)
        self.say("  this test has passed")

    def _find_messages(self, wanted: Set[str]) -> Set[str]:
        """Return the Message-IDs that pass every check of the product."""
        state = self._cluster.state()
        try:
            return self._cluster.product.look_for(
                wanted, self._cluster.lab, places(state.active if state else {}),
                self._cluster.connect, self.say)
        except CannotLook as error:
            self.say(f"cannot read the messages: {error}")
            return set()


def parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    result = argparse.ArgumentParser(
        prog="lab/demo", description="Show a failover on two real nodes, with mail running.")
    result.add_argument("product", nargs="?", default="kopano", choices=products.names(),
                        help="the mail server (default: %(default)s)")
    result.add_argument("--keep", action="store_true",
                        help="keep the lab running at the end, and print how to inspect it")
    result.add_argument("--as-shipped", action="store_true",
                        help="use the Corosync timeouts and monitor intervals of the examples")
    result.add_argument("--draw", action="store_true",
                        help="write the drawing of the README, docs/failover.svg")
    result.add_argument("--pull-plug", action="store_true",
                        help="with dovecot: cut the power of a node and of its BMC, in a cluster "
                             "with watchdogs and a witness")
    result.add_argument("--name", default="demo",
                        help="the name of the lab, to run several at the same time")
    return result


def main(arguments: Optional[List[str]] = None) -> int:
    """Run the demo and return the exit code."""
    options = parser().parse_args(arguments)
    if options.pull_plug and (options.product != "dovecot" or options.draw):
        parser().error("--pull-plug works only with dovecot, and without --draw")
    lock = open(f"/run/lock/mailha-demo-{options.name}", "w", encoding="ascii")
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        print(f"lab/demo: another demo already uses the lab {options.name}; choose another --name",
              file=sys.stderr)
        return 1
    if Lab(options.name).is_up():
        print(f"lab/demo: the lab {options.name} is already up; remove it with "
              f"'lab/lab --name {options.name} down', or choose another --name", file=sys.stderr)
        return 1
    _exit_on_signals()
    product = products.load(options.product)
    print(product.introduction, flush=True)
    return _run(Demonstration(product, options.name, keep=options.keep,
                              as_shipped=options.as_shipped, draws=options.draw,
                              pulls_plug=options.pull_plug),
                options.name, options.keep)


def _run(demonstration: Demonstration, name: str, keep: bool) -> int:
    """Run the demo with a guardian, which removes the lab even if this process is killed."""
    guardian = Guardian(name)
    passed = finished = False
    try:
        passed = demonstration.run()
        finished = True
    except KNOWN_ERRORS as error:
        print(f"FAILED: {error}", flush=True)
    except BrokenPipeError:
        # The reader of stdout has gone. Avoid a second error when Python flushes at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 128 + signal.SIGPIPE
    finally:
        guardian.dismiss(keep=keep and finished)
    return 0 if passed else 1


def _exit_on_signals() -> None:
    """Turn SIGINT, SIGTERM and SIGHUP into SystemExit, so that the cleanup runs."""
    def end(number: int, frame: object) -> None:
        print("\ninterrupted", flush=True)
        sys.exit(128 + number)

    # Set SIGINT too, because a shell starts background jobs with SIGINT ignored.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, end)


if __name__ == "__main__":
    os.umask(0o022)
    sys.exit(main())
