# SPDX-License-Identifier: GPL-2.0-or-later
"""The targets for mailha's fence agents, and their verdicts."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Dict, List, Tuple

from sidebyside.spread import spread

from fencecost.contestants import AT_BAD_NETWORK, OURS, PEER, REDFISH_OURS, Agent, Contest
from fencecost.figures import Measured
from fencecost.networks import BAD, FAR, LOOPBACK, Network

AT_DEFAULTS = 0.5
"""fence_ipmi may take this fraction of the time of fence_ipmilan."""

MOST_DATAGRAMS = 22

LONGEST_AT_BAD_NETWORK = 12000.0
"""Milliseconds."""

Results = Dict[Contest, Measured]


@dataclass(frozen=True)
class Verdict:
    """The result for one target, and its line in the report."""

    met: bool
    text: str


def judge(results: Results, left: int) -> List[Verdict]:
    """Return the verdicts on all targets. Raises ValueError if a measurement is missing.

    left: the number of sessions that fence_ipmi has left open.
    """
    return [*[_half(_find(results, OURS, "off", network), _find(results, PEER, "off", network))
              for network in (LOOPBACK, FAR)],
            _few_datagrams(_find(results, OURS, "off", FAR)),
            _gets_through(_find(results, OURS, "off", BAD)),
            Verdict(left <= 0, f"sessions left open: {max(0, left)} (0 allowed)"),
            _truthful(results)]


def _find(results: Results, program: Agent, action: str, network: Network) -> Measured:
    """Return the measurements of a program."""
    for contest, measured in results.items():
        if (contest.program, contest.action, contest.network) == (program, action, network):
            return measured
    raise ValueError(f"{program.name} {action} over {network.name} was not measured")


def _half(ours: Measured, peer: Measured) -> Verdict:
    """Compare the medians. One failed run of fence_ipmi misses the target."""
    what = f"off, both at their defaults, {ours.contest.network.name}"
    if not ours.wall or not peer.wall:
        failed = peer if ours.wall else ours
        return Verdict(False, f"{what}: no run of {failed.contest.program.name} succeeded: "
                              f"{failed.complaint}")
    our_time, peer_time = spread(ours.wall).median, spread(peer.wall).median
    good, all_runs = len(ours.good), len(ours.runs)
    text = (f"{what}: {our_time:.1f} ms, {our_time / peer_time:.3f} of "
            f"{peer.contest.program.name}'s {peer_time:.1f} ({AT_DEFAULTS} allowed)")
    if good < all_runs:
        text += f"; only {good} of {all_runs} runs succeeded; the first failed run {ours.complaint}"
    return Verdict(our_time <= AT_DEFAULTS * peer_time and good == all_runs, text)


def _few_datagrams(ours: Measured) -> Verdict:
    """Check the run with the most datagrams."""
    counts: Tuple[int, ...] = tuple(ours.datagrams)
    if not counts:
        return Verdict(False, f"datagrams of an off: no run succeeded: {ours.complaint}")
    return Verdict(max(counts) <= MOST_DATAGRAMS, (
        f"datagrams of an off: {min(counts)} to {max(counts)} ({MOST_DATAGRAMS} allowed)"))


def _gets_through(ours: Measured) -> Verdict:
    """Check that all runs succeed in time with 20 % packet loss."""
    in_time = sum(wall <= LONGEST_AT_BAD_NETWORK for wall in ours.wall)
    slowest = f", the slowest in {max(ours.wall) / 1000:.1f} s" if ours.wall else ""
    complaint = f"; the first failed run {ours.complaint}" if ours.complaint else ""
    return Verdict(in_time == len(ours.runs) >= AT_BAD_NETWORK, (
        f"off, {BAD.name} each way: {in_time} of {len(ours.runs)} succeed within "
        f"{LONGEST_AT_BAD_NETWORK / 1000:.0f} s{slowest}{complaint}"))


def _truthful(results: Results) -> Verdict:
    """Check that no run of mailha's agents falsely reported success."""
    ours = [measured for contest, measured in results.items()
            if contest.program in (OURS, REDFISH_OURS)]
    false_successes = sum(measured.false_successes for measured in ours)
    return Verdict(false_successes == 0,
                   f"false successes: {false_successes} in "
                   f"{sum(len(measured.runs) for measured in ours)} runs (0 allowed)")
