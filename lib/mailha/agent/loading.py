# SPDX-License-Identifier: GPL-2.0-or-later
"""Load all of an agent's modules up front, and re-execute the agent if an upgrade was in progress.

A package manager replaces the library files one by one, so an agent that starts during an upgrade
can load modules from two releases. In 100 upgrades, 35 of 9,668 monitors failed for this reason,
and Pacemaker would have restarted the mail services each time. Repeating the call is safe, because
the agent does not read stdin or act until all modules are loaded.

Imports are most of the cost of a monitor, which bench/monitor measures. So resource agents run
without site-packages (python3 -S). They also use NamedTuples instead of dataclasses, because the
dataclasses module imports the large inspect module.
"""

from __future__ import annotations

import errno
import gc
import importlib
import os
import sys
import time

TYPE_CHECKING = False       # importing typing would double the cost of meta-data
if TYPE_CHECKING:
    from typing import Any, Callable

AGENT_MODULES = {"address-command": "mailha.site.agents.address_agent",
                 "clients": "mailha.services.clients.agent",
                 "config-sync": "mailha.sync.agent",
                 "cyrus-storage": "mailha.products.cyrus.storage_agent",
                 "fencing-guard": "mailha.cluster.guard",
                 "site-mounts": "mailha.site.agents.mounts_agent",
                 "site-services": "mailha.site.agents.services_agent"}
"""The modules of the agents that do not belong to a product. A product's agent is in the `agent`
module of its package, and a fence agent is in mailha.fencing. Each module defines AGENT."""

FENCE_AGENTS = ("fence_bmc_redfish", "fence_ipmi", "fence_libvirt", "fence_racadm")

RUNNERS = ("mailha.agent.run", "mailha.fencing.run")
"""The modules whose main() runs a resource agent and a fence agent, respectively."""

START_VARIABLE = "MAILHA_BEGUN"
"""The environment variable that holds the start time of the first call, from which Pacemaker counts
its timeout. The value is in seconds on the monotonic clock, which all processes share."""

QUIET_PERIOD = 0.5
"""Seconds without a change after which the library counts as complete. dpkg syncs and renames the
files one by one, which takes 0.1 s per file on a slow disk."""

MAX_WAIT = 3.0
"""The longest wait for the quiet period, in seconds. After that, the agent runs with the files as
they are."""

RECENT_CHANGE_PERIOD = 10.0
"""An import error within this many seconds of the library's last change is attributed to an
upgrade. This is longer than QUIET_PERIOD, because an upgrade can stall on a busy machine."""

MIN_UPGRADE_WAIT, TIMEOUT_SHARE, MAX_UPGRADE_WAIT = 8.0, 0.6, 30.0
"""After an import error, the agent waits for the upgrade for 60 % of Pacemaker's timeout, but for
at least 8 s and at most 30 s. A fixed 8 s would be too short on a busy machine."""

LIBRARY = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

METADATA = f"{LIBRARY}/metadata"
"""'make metadata' writes NAME.xml to this directory for each agent. Pacemaker requests the
meta-data before every start, and loading the agent just for that would take as long as most start
actions do."""

_BEGIN = time.monotonic()


def declaration(name: str) -> Any:
    """Return the declaration of an agent: an Agent or a FenceAgent."""
    module = f"mailha.fencing.{name}" if name in FENCE_AGENTS \
        else AGENT_MODULES.get(name, f"mailha.products.{name}.agent")
    return importlib.import_module(module).AGENT


def run(name: str) -> None:
    """Run an agent and exit. Raises ImportError if the library is incomplete."""
    if sys.argv[1:] == ["meta-data"] and name not in FENCE_AGENTS and _print_metadata(name):
        return
    load_and_run(lambda: declaration(name), is_fence_agent=name in FENCE_AGENTS)


def load_and_run(declare: Callable[[], object], *, is_fence_agent: bool = False) -> None:
    """Run the agent that declare() imports and returns. Raises ImportError if it cannot be loaded.

    If the node is out of memory or file descriptors, the agent exits with 1 instead. An ImportError
    is reported as "not installed", which would ban the resource from the node.

    During an upgrade, mailha.validation of another release calls this, so keep the signature.
    """
    # Postpone garbage collection: during imports it costs 5 % of a monitor and frees nothing.
    gc.set_threshold(100_000)
    failure = None
    try:
        runner = importlib.import_module(RUNNERS[is_fence_agent])
        agent = declare()
    except Exception as error:      # a mix of two releases can raise any exception
        failure = error
    try:
        period, max_wait = (QUIET_PERIOD, MAX_WAIT) if failure is None \
            else (RECENT_CHANGE_PERIOD, _max_upgrade_wait())
        if _has_changed(period) and not _is_shortage(failure) \
                and time.monotonic() < start_time() + max_wait:
            _reexecute(start_time() + max_wait)
    except (MemoryError, OSError) as error:
        failure = error
    if _is_shortage(failure):
        sys.exit(f"ocf-exit-reason:cannot load mailha: {str(failure) or 'out of memory'}")
    if failure is not None:
        raise ImportError(f"{type(failure).__name__}: {failure}") from failure
    runner.main(agent)


def run_fence_agent() -> None:
    """Run the fence agent that has the name of this program. pip's entry points call this."""
    run(os.path.basename(os.path.realpath(sys.argv[0])))


def _print_metadata(name: str) -> bool:
    """Print the pre-generated meta-data of an agent. Return False if it is not available."""
    try:
        with open(f"{METADATA}/{name}.xml", "rb") as file:
            document = file.read()
        return 0 < len(document) == os.write(1, document)
    except OSError:
        return False


def _is_shortage(failure: Exception | None) -> bool:
    """Return True if the exception means that memory or file descriptors ran out."""
    if isinstance(failure, OSError):
        return failure.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
    return isinstance(failure, (MemoryError, SystemError)) or (
        isinstance(failure, ImportError) and str(failure.path).endswith(".so"))


def start_time() -> float:
    """Return the start time of this call, or of the first call after a re-execution."""
    try:
        inherited = float(os.environ.get(START_VARIABLE, ""))
    except ValueError:
        return _BEGIN
    return inherited if _BEGIN - 2 * MAX_UPGRADE_WAIT < inherited < _BEGIN else _BEGIN


def _max_upgrade_wait() -> float:
    """Return how many seconds to wait for an upgrade after an import error."""
    try:
        timeout = int(os.environ.get("OCF_RESKEY_CRM_meta_timeout", "")) / 1000
    except ValueError:
        return MIN_UPGRADE_WAIT          # a fence agent's timeout is not known yet
    return min(MAX_UPGRADE_WAIT, max(MIN_UPGRADE_WAIT, TIMEOUT_SHARE * timeout))


def _reexecute(deadline: float) -> None:
    """Wait until the library stops changing or the deadline passes, then repeat this call."""
    time.sleep(0.05)
    while _has_changed(QUIET_PERIOD) and time.monotonic() < deadline:
        time.sleep(0.05)
    options = "-IS" if sys.flags.no_site else "-I"
    os.execve(sys.executable, [sys.executable, options, *sys.argv],
              {**os.environ, START_VARIABLE: str(start_time())})


def _has_changed(seconds: float) -> bool:
    """Return True if the library changed within the last `seconds`.

    A timestamp in the future comes from a wrong clock and is ignored.
    """
    # Scan before reading the clock, or a change during the scan would seem to be in the future.
    last = _last_change(LIBRARY)
    return 0 <= time.time() - last < seconds


def _last_change(library: str) -> float:
    """Return the last time that a file was added to or removed from the library."""
    last = 0.0
    for directory, subdirectories, _ in os.walk(library):
        # Skip __pycache__, because Python writes to it even without an upgrade.
        subdirectories[:] = [name for name in subdirectories if name != "__pycache__"]
        last = max(last, os.stat(directory).st_ctime)
    return last
