# SPDX-License-Identifier: GPL-2.0-or-later
"""The validation library, for resource agents outside mailha: see docs/validation-library.md.

The names in __all__ stay compatible in all later releases. No other module has that promise.
"""

from __future__ import annotations

import sys
from typing import Any, Callable, Iterable, Mapping, NamedTuple, Sequence

# Import nothing else of mailha here. During an upgrade, an import can meet the modules of two
# releases, and only the loader recovers from that.
from mailha.agent import loading

__all__ = ["Parameter", "run"]

_NOT_INSTALLED = 5


class Parameter(NamedTuple):
    """A parameter of the agent. kind: "path", "user" or "text"."""

    name: str
    kind: str
    default: str
    description: str


def run(
    name: str,
    *,
    description: str,
    package: str,
    unit: str,
    program: str,
    port: int,
    data_dir: str,
    parameters: Sequence[Parameter] = (),
    arguments: Callable[[Mapping[str, Any]], Iterable[str]] = lambda values: (),
    check: Callable[[Mapping[str, Any]], Iterable[str] | None] = lambda values: (),
    require_block_device: bool = False,
) -> None:
    """Run the action on the command line for one daemon, and exit with its OCF exit code."""

    def declare() -> object:
        from mailha.products import single_daemon

        daemon = single_daemon.Daemon(
            name, package, unit, program, port, data_dir, arguments, check, require_block_device
        )
        return single_daemon.declare(daemon, description, parameters)

    try:
        loading.load_and_run(declare)
    except ImportError as error:
        print(
            f"ocf-exit-reason:cannot load the agent {name}: {error}; correct {sys.argv[0]}, or "
            "reinstall resource-agents-mailha",
            file=sys.stderr,
        )
        sys.exit(_NOT_INSTALLED)
