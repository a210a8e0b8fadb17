# SPDX-License-Identifier: GPL-2.0-or-later
"""The command line of `tests/run chaos`."""

from __future__ import annotations

import argparse
import itertools
import random
import signal
import sys
import time
from pathlib import Path
from typing import Iterable, Iterator, List, Optional, Sequence

from chaos import faults, strikes
from chaos.act_rounds import ActRound
from chaos.example_pair import ExamplePair
from chaos.examples import EXAMPLES
from chaos.laboratory import TROUBLE, Laboratory
from chaos.promise import rounds as damage_rounds
from chaos.rounds import Round
from chaos.setup_pair import SetupPair
from chaos.sites import SITES
from chaos.strikes import Strike
from twonode import evidence


def parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    top = argparse.ArgumentParser(
        prog="tests/run chaos", description="Inject random faults while mail is delivered.")
    top.add_argument("product", nargs="?", choices=[*sorted(SITES), *EXAMPLES],
                     help="a mail server for mailha setup, or an example with an administrator's "
                          "acts (default: the mail servers, one after the other)")
    top.add_argument("--minutes", type=float, default=60.0, metavar="N",
                     help="start no round after this time, in total (default: %(default)g)")
    top.add_argument("--seed", type=int, metavar="S",
                     help="repeat the faults of the run that printed this seed")
    top.add_argument("--only", metavar="FAULT[:NODE][+FAULT[:NODE]@SECONDS]", action="append",
                     default=[], help="run one round with these faults; may be repeated")
    top.add_argument("--list", action="store_true", help="list the faults and acts")
    top.add_argument("--keep-logs", action="store_true", help="also for a round that passes")
    top.add_argument("--damage", type=round_numbers, metavar="FIRST[-LAST],...",
                     help="in these rounds, damage something that the site uses, move the mail, "
                          "and compare the result with mailha status; round 0 does no damage")
    top.add_argument("--results", type=Path, default=evidence.PLACE / "damage.jsonl",
                     metavar="FILE",
                     help="with --damage: append each round to this file (default: %(default)s)")
    return top


def round_numbers(text: str) -> List[int]:
    """Parse a list such as 0-40,57. Raises ValueError."""
    numbers: List[int] = []
    for part in text.split(","):
        first, _, last = part.partition("-")
        numbers += range(int(first), int(last or first) + 1)
    if not numbers:
        raise ValueError(text)
    return numbers


def main(arguments: Optional[Sequence[str]] = None) -> int:
    """Run the rounds, and return the exit code."""
    options = parser().parse_args(arguments)
    products = [options.product] if options.product else sorted(SITES)
    if options.list:
        for product in products:
            print("\n".join(describe(product)))
        return 0
    if options.damage and (options.only or not options.product):
        parser().error("--damage needs a mail server or an example, and takes no --only")
    try:
        only = {product: [strikes.parse(text, product) for text in options.only]
                for product in products}
    except ValueError as error:
        parser().error(str(error))
    seed = random.randrange(10000) if options.seed is None else options.seed
    if not options.only:
        print(f"seed {seed}", flush=True)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    if options.damage:
        options.results.parent.mkdir(parents=True, exist_ok=True)
        has_passed = damage_rounds.run(options.product, seed, options.damage, options.minutes,
                                       options.results)
        return 0 if has_passed else 1
    results: List[bool] = []
    try:
        for product in products:
            ends = time.monotonic() + 60 * options.minutes / len(products)
            wanted = only[product] or drawn(product, seed)
            for passed in run_rounds(product, wanted, ends, options.keep_logs):
                results.append(passed)
    except KeyboardInterrupt:
        print("interrupted", flush=True)
    print(f"{len(results)} rounds, {results.count(False)} failed", flush=True)
    return 0 if results and all(results) else 1


def drawn(product: str, seed: int) -> Iterator[Sequence[Strike]]:
    """Yield the faults of one round after the other, without end."""
    return (strikes.draw(product, seed, number) for number in itertools.count())


def run_rounds(product: str, wanted: Iterable[Sequence[Strike]], ends: float,
               keep_logs: bool) -> Iterator[bool]:
    """Run rounds with these faults, and yield True for each round that passed.

    ends: no round starts after this time.monotonic().
    """
    laboratory: Optional[Laboratory] = None
    try:
        for number, round_strikes in enumerate(wanted):
            if number and time.monotonic() > ends:
                break
            is_new = laboratory is None
            laboratory = laboratory or new_pair(product)
            current = (ActRound(laboratory, round_strikes) if isinstance(laboratory, ExamplePair)
                       else Round(laboratory, product, round_strikes))
            logs = evidence.PLACE / f"chaos-{product}-{time.strftime('%m%d-%H%M%S')}"
            try:
                if is_new:
                    print(f"{product}: making the lab {laboratory.lab.name}", flush=True)
                    laboratory.set_up()
                    laboratory.send_home()
                current.run(logs)
                if current.findings or keep_logs:
                    current.keep(logs)
                if not current.beyond_repair:
                    laboratory.send_home()
            except TROUBLE as error:
                current.findings.append(f"{type(error).__name__}: {error}")
                current.beyond_repair = True
                current.keep(logs)
            print("\n".join(report(product, current, logs)), flush=True)
            yield not current.findings
            if current.beyond_repair:
                laboratory.down()
                laboratory = None
    finally:
        if laboratory:
            laboratory.down()


def new_pair(product: str) -> Laboratory:
    """Return the pair of an example, or of a product's site."""
    return ExamplePair(EXAMPLES[product]) if product in EXAMPLES else SetupPair(SITES[product])


def report(product: str, current: Round, logs: Path) -> List[str]:
    """Return the result of a round as lines of text."""
    faults = "+".join(map(str, current.strikes))
    lines = [f"{time.strftime('%H:%M:%S')}  {'FAILED' if current.findings else 'passed'}  "
             f"{faults}: {current.silence:.0f} s without mail, "
             f"recovered after {current.took:.0f} s"]
    lines[0] += "".join(f"; {remark}" for remark in current.remarks)
    if current.asked:
        lines[0] += f"; the status was asked {current.asked} times during the outage"
    if current.findings:
        lines += [f"    {finding}" for finding in current.findings]
        lines += [f"    logs of the nodes: {logs}",
                  f"    to repeat it: sudo tests/run chaos --only {faults} {product}"]
    return lines


def describe(product: str) -> List[str]:
    """Return the faults of a product as lines of text."""
    lines = [f"{product}:", "  FAULT                        seconds without mail; may be fenced; "
             "what happens: the node ..."]
    for name, fault in sorted(strikes.faults_of(product).items()):
        away = "until healed" if fault.away == faults.UNTIL_HEALED else f"{fault.away:.0f}"
        fenced = "fenced" if fault.fenced else ""
        lines.append(f"  {name:<28} {away:>12}  {fenced:<6}  {fault.text}")
    if product in EXAMPLES:
        lines += [f"  {strikes.FAILOVER:<50} loses power if mailha check is green",
                  "  ACT                          its nodes; harmless or may be fenced; "
                  "the administrator on the node ..."]
        for name, act in EXAMPLES[product].acts.items():
            effect = "harmless" if act.harmless else "fenced" if act.fenced else ""
            lines.append(f"  {name:<24} {' '.join(act.roles):>14}  {effect:<8}  {act.text}")
    return lines


if __name__ == "__main__":
    sys.exit(main())
