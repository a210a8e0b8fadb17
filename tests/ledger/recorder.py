# SPDX-License-Identifier: GPL-2.0-or-later
"""Record what mailha has done successfully on a node, and how long it took.

book.install() copies this file to a node, where a .pth file makes Python call start(). Resource
agents run without site-packages, so they never load it; Pacemaker records their actions.
"""

from __future__ import annotations

import os
import sys
import time

ENTRIES = "/var/log/lab-ledger"

TIMES = ".times"
"""The suffix of a second file, with the beginning, the end and the name of each timed call."""

SHORTEST = 0.5
"""Seconds. The time of a quicker call is not recorded."""

INSTALLED_SUMS = "/var/lib/dpkg/info/mailha.md5sums"
CHECKOUT_SUMS = "/usr/lib/python3/dist-packages/lab_ledger.md5sums"
"""The checksums of the package that was built from the checkout."""

NOT_A_RUN = {"-h", "--help", "--dry-run", "--in-unit", "--succeed"}
"""With these options, exit code 0 does not mean that the command has done its work."""


def start() -> None:
    """Wrap the functions in WRAPPERS when their modules are imported."""
    sys.meta_path.insert(0, Finder())


class Finder:
    """An import hook that calls a function of WRAPPERS on a module that was just loaded."""

    def find_spec(self, name, path, target=None):
        if name not in WRAPPERS or is_other_release():
            return None
        from importlib.machinery import PathFinder      # most programs never get here
        spec = PathFinder.find_spec(name, path)
        if spec is None:
            return None
        load = spec.loader.exec_module

        def load_and_wrap(module):
            load(module)
            WRAPPERS[name](module)

        spec.loader.exec_module = load_and_wrap
        return spec


def is_other_release() -> bool:
    """Return True if dpkg has installed a mailha that is not the checkout's."""
    try:
        with open(INSTALLED_SUMS, "rb") as installed, open(CHECKOUT_SUMS, "rb") as checkout:
            return installed.read() != checkout.read()
    except FileNotFoundError:
        return False


def record(entry: str, suffix: str = "") -> None:
    """Append an entry. A full or read-only disk must not change what mailha does."""
    try:
        with open(ENTRIES + suffix, "a", encoding="utf-8", errors="replace") as entries:
            entries.write(f"{entry}\n")
    except OSError:
        pass


def timed(name: str, function, *arguments):
    """Return function(*arguments), and record its time."""
    begin = time.time()
    try:
        return function(*arguments)
    finally:
        if time.time() - begin >= SHORTEST:
            record(f"{begin:.2f} {time.time():.2f} {name}", TIMES)


def option_entries(argv, code: int) -> list:
    """Return the entries for the options of a run, both with and without the command's verb."""
    entries, words = [], list(argv)
    if "--" in words:       # the rest belongs to another program
        words = words[:words.index("--")]
    if code == 0 and not NOT_A_RUN.intersection(words):
        for option in (word.partition("=")[0] for word in words if word.startswith("--")):
            entries += [" ".join(["option mailha", *words[:count], option]) for count in (1, 2)]
    return entries


def wrap_commands(module) -> None:
    """Record a subcommand that exits with 0, with and without its next word, and its options."""
    perform = module.perform

    def recording(argv, *arguments):
        code = timed(" ".join(["mailha", *argv[:2]]), perform, argv, *arguments)
        if code == 0 and not NOT_A_RUN.intersection(argv):
            record(" ".join(["command mailha", *argv[:1]]))
            record(" ".join(["command mailha", *argv[:2]]))
        for entry in option_entries(argv, code):
            record(entry)
        return code

    module.perform = recording


def wrap_program(module) -> None:
    """Record a program that Pacemaker or DRBD calls, if it exits with 0."""
    main = module.main

    def recording():
        code = main()
        if code == 0:
            record(f"command {os.path.basename(sys.argv[0])}")
        return code

    module.main = recording


def wrap_fencing(module) -> None:
    """Record a fence agent that has powered a node off."""
    perform = module.FenceCall.perform

    def recording(call):
        code = perform(call)
        if code == 0 and call._action in ("off", "reboot"):
            record(f"fence agent {call._agent.name}")
        return code

    module.FenceCall.perform = recording


def wrap_steps(module) -> None:
    """Record each step whose apply() returns, or hands the task over to the other node."""
    def wrap_apply(kind):
        apply = vars(kind).get("apply")
        if apply is None:
            return

        def recording(step):
            try:
                remark = timed(kind.__name__, apply, step)
            except Exception as error:
                if type(error).__name__ == "HandedOver":
                    record_step(kind, step)
                raise
            record_step(kind, step)
            return remark

        kind.apply = recording

    module.Step.__init_subclass__ = classmethod(wrap_apply)


def record_step(kind, step) -> None:
    """Record the class that defines apply(), and the step's own class if it inherits that apply."""
    record(f"step {kind.__name__}")
    if type(step) is not kind and type(step).apply is kind.apply:
        record(f"step {type(step).__name__}")


WRAPPERS = {"mailha.cli.main": wrap_commands, "mailha.alerts.events": wrap_program,
            "mailha.cluster.drbd_handler": wrap_program, "mailha.fencing.run": wrap_fencing,
            "mailha.steps.step": wrap_steps}
