# SPDX-License-Identifier: GPL-2.0-or-later
"""Load an agent whole before it does anything, and begin again if an upgrade met it.

A package manager replaces the files of the library one by one, so that an agent that starts
meanwhile gets modules of two releases: of 9,668 monitors during a hundred upgrades 35 failed so,
each of which Pacemaker would have answered with a restart of mail. Nothing has been read from stdin
and nothing has been done when all modules are loaded: the same call can be made once more.

Loading is most of what a monitor costs, and bench/monitor judges that. So resource agents do
without site-packages (python3 -S), and their records are NamedTuples: dataclasses loads inspect.
"""

from __future__ import annotations

import errno
import gc
import importlib
import os
import sys
import time

TYPE_CHECKING = False       # to import typing would double the cost of meta-data
if TYPE_CHECKING:
    from typing import Any

ELSEWHERE = {"config-sync": "mailha.sync.agent",
             "cyrus-storage": "mailha.products.cyrus.storage_agent",
             "fencing-guard": "mailha.cluster.guard", "site-mounts": "mailha.site.mounts_agent",
             "site-services": "mailha.site.services_agent"}
"""The modules that declare the agents of no product. The agent of a product is declared in its
package, in the module `agent`, and a fence agent in mailha.fencing: always as AGENT."""

FENCE_AGENTS = ("fence_bmc_redfish", "fence_ipmi", "fence_libvirt", "fence_racadm")

RUNNERS = ("mailha.agent.run", "mailha.fencing.run")
"""The module whose main() runs a resource agent, and that for a fence agent."""

BEGUN = "MAILHA_BEGUN"
"""The variable that says when the first call began, in seconds of the monotonic clock, which all
processes share: Pacemaker's timeout counts from there."""

QUIET = 0.5
"""Seconds without a change after which the library is whole. dpkg renames one file after the other
and syncs each before, which takes a slow disk a tenth of a second."""

LONGEST_WAIT = 3.0
"""Seconds that are waited for that; then what is there has to do."""

RECENT = 10.0
"""Seconds since the last change in which modules that do not fit together are still an upgrade: a
busy machine pauses in the middle of one."""

LONGEST_UPGRADE, SHARE, LONGEST_OF_ALL = 8.0, 0.6, 30.0
"""Seconds that are waited for modules that fit together; or that part of Pacemaker's timeout, if it
is more, up to the last. An upgrade takes longer than 8 s on a machine that is busy."""

LIBRARY = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

METADATA = f"{LIBRARY}/metadata"
"""'make metadata' writes NAME.xml here for each agent. Pacemaker asks for the metadata before each
start, and to load the agent for that would cost as much as most starts."""

_BEGIN = time.monotonic()


def declaration(name: str) -> Any:
    """Return what an agent declares: a mailha.agent.Agent, or a FenceAgent of mailha.fencing."""
    module = f"mailha.fencing.{name}" if name in FENCE_AGENTS \
        else ELSEWHERE.get(name, f"mailha.products.{name}.agent")
    return importlib.import_module(module).AGENT


def run(name: str) -> None:
    """Run an agent and end the process. Raises ImportError if the library is not whole.

    A node without memory or open files ends with 1 like any failure: "not installed" would keep the
    resource away from it.
    """
    if sys.argv[1:] == ["meta-data"] and name not in FENCE_AGENTS and _print_metadata(name):
        return
    # To look for garbage while modules are loaded costs 5 % of a monitor, and finds none.
    gc.set_threshold(100_000)
    failure = None
    try:
        runner = importlib.import_module(RUNNERS[name in FENCE_AGENTS])
        agent = declaration(name)
    except Exception as error:      # modules of two releases fail in every way
        failure = error
    try:
        quiet, limit = (QUIET, LONGEST_WAIT) if failure is None else (RECENT, _longest_upgrade())
        if _has_changed(quiet) and not _is_shortage(failure) \
                and time.monotonic() < begun() + limit:
            _begin_again(begun() + limit)
    except (MemoryError, OSError) as error:
        failure = error
    if _is_shortage(failure):
        sys.exit(f"ocf-exit-reason:cannot load mailha: {str(failure) or 'no memory is left'}")
    if failure is not None:
        raise ImportError(f"{type(failure).__name__}: {failure}") from failure
    runner.main(agent)


def _print_metadata(name: str) -> bool:
    """Print the recorded metadata of an agent. Return False while there are none."""
    try:
        with open(f"{METADATA}/{name}.xml", "rb") as file:
            document = file.read()
        return 0 < len(document) == os.write(1, document)
    except OSError:
        return False


def _is_shortage(failure: Exception | None) -> bool:
    """Tell whether memory or open files have run out, which Python says in each of these ways."""
    if isinstance(failure, OSError):
        return failure.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
    return isinstance(failure, (MemoryError, SystemError)) or (
        isinstance(failure, ImportError) and str(failure.path).endswith(".so"))


def begun() -> float:
    """Return when this call began, the first one if it is made once more."""
    try:
        said = float(os.environ.get(BEGUN, ""))
    except ValueError:
        return _BEGIN
    return said if _BEGIN - 2 * LONGEST_OF_ALL < said < _BEGIN else _BEGIN


def _longest_upgrade() -> float:
    """Return for how many seconds modules that do not fit together are waited for."""
    try:
        timeout = int(os.environ.get("OCF_RESKEY_CRM_meta_timeout", "")) / 1000
    except ValueError:
        return LONGEST_UPGRADE          # a fence agent's timeout is not known yet
    return min(LONGEST_OF_ALL, max(LONGEST_UPGRADE, SHARE * timeout))


def _begin_again(end: float) -> None:
    """Wait until nothing changes, at most until then, and replace this process by the same call."""
    time.sleep(0.05)
    while _has_changed(QUIET) and time.monotonic() < end:
        time.sleep(0.05)
    options = "-IS" if sys.flags.no_site else "-I"
    os.execve(sys.executable, [sys.executable, options, *sys.argv],
              {**os.environ, BEGUN: str(begun())})


def _has_changed(seconds: float) -> bool:
    """Tell whether the library has changed lately; a change in the future is a wrong clock's."""
    last = _last_change(LIBRARY)        # before the clock is read: it may change at this moment
    return 0 <= time.time() - last < seconds


def _last_change(library: str) -> float:
    """Return when a file was last put into a directory of the library or taken out of it."""
    last = 0.0
    for directory, below, _ in os.walk(library):
        # Python itself writes there, at any time.
        below[:] = [name for name in below if name != "__pycache__"]
        last = max(last, os.stat(directory).st_ctime)
    return last
