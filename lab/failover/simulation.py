# SPDX-License-Identifier: GPL-2.0-or-later
"""The demo for machines that cannot run nodes: Pacemaker's scheduler simulates the failover."""

from __future__ import annotations

import subprocess
import sys

from failover import demonstration, products
from failover.product import EXAMPLES

MAILHA = EXAMPLES.parent / "bin/mailha"
LIMIT = 600.0


def main() -> None:
    """Simulate the failover of a product's example."""
    options = demonstration.parser().parse_args()
    example = EXAMPLES / products.load(options.product).example / "cluster.pcs.sh"
    print(f"SIMULATED: the scheduler of Pacemaker decides what happens with {example}.\n")
    traces = [subprocess.run([sys.executable, str(MAILHA), "prove", str(example), "--trace", fault],
                             timeout=LIMIT, check=True, stdout=subprocess.PIPE,
                             encoding="utf-8").stdout for fault in ("power:alice", "power:bob")]
    # The scheduler chooses the active node. The failure of that node has the longer trace.
    print(max(traces, key=len))


if __name__ == "__main__":
    main()
