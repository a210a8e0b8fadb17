# SPDX-License-Identifier: GPL-2.0-or-later
"""The subcommands of ``mailha``: the modules that are listed here, and the folders of tasks/."""

from __future__ import annotations

import importlib.util
import itertools
import os
import textwrap

from mailha import tasks

OTHER_COMMANDS: dict[str, list[tuple[str, str]]] = {
    "every day": [
        ("status", "show whether mail flows and the standby can take over"),
        ("check", "check that the cluster is safe, and show how to fix it"),
        ("here", "exit with 0 on the active node, for cron jobs"),
    ],
    "planned work": [("run", "run an update or restore script while the monitors pause")],
    "after a failure": [
        ("mailboxes", "repair Cyrus mailboxes that a power cut has damaged"),
        ("sync", "compare, copy and restore the configuration of the nodes"),
        ("spare", "serve from the spare when both nodes are lost"),
    ],
    "setting up": [
        ("install", "copy an installation by pip to where Pacemaker finds it"),
        ("alert", "send a test alert from both nodes"),
        ("storage", "check that each Cyrus directory is on suitable storage"),
        ("guards", "allow only the cluster to start the units of a resource"),
    ],
    "for any Pacemaker cluster": [
        ("why", "explain what happened in the cluster, and why"),
        ("prove", "simulate every failure of a cluster configuration"),
    ],
    "for systemd and packages": [
        ("watch", "check mail flow, and send alerts"),
        ("boot-delay", "keep Corosync from starting too soon after a boot"),
        ("load-watchdog", "load the driver of the watchdog before sbd starts"),
        ("move-address", "run the command that moves a provider's address"),
        ("flush-queue", "flush Postfix's queue when its filters listen"),
        ("removal", "prepare this node for the removal of the package"),
        ("complete", "list tab completions for bash"),
    ],
}
"""The commands that are not tasks, with their purposes, under the headings of --help.

The task spare has a second line here, because an administrator also looks for it after a failure.
"""


def _find_tasks() -> dict[str, tasks.HelpLine]:
    lines = {}
    directory = os.path.dirname(tasks.__file__)
    for folder in sorted(os.listdir(directory)):
        if os.path.exists(os.path.join(directory, folder, "__init__.py")):
            lines[folder.replace("_", "-")] = importlib.import_module(f"mailha.tasks.{folder}").HELP
    return lines


def _group() -> dict[str, dict[str, str]]:
    groups = {heading: list(lines) for heading, lines in OTHER_COMMANDS.items()}
    for name, line in sorted(TASKS.items(), key=lambda task: task[1].position):
        groups[line.heading].insert(line.position, (name, line.purpose))
    return {heading: dict(lines) for heading, lines in groups.items()}


TASKS = _find_tasks()

GROUPS = _group()
"""All subcommands and their purposes, by heading."""

COMMANDS = sorted(set(itertools.chain(*GROUPS.values())))


def module_name(command: str) -> str:
    """Return the name of the module that implements a subcommand."""
    if command == "removal" and is_installed("setup"):
        return "mailha.cli.site_removal"
    name = command.replace("-", "_")
    return f"mailha.tasks.{name}.command" if command in TASKS else f"mailha.cli.{name}"


def purpose_of(command: str) -> str:
    """Return what a subcommand does, in the words of --help."""
    purposes = [group[command] for group in GROUPS.values() if command in group]
    return purposes[-1]  # the first line of spare describes only one of its options


def is_installed(command: str) -> bool:
    """Return False for a command of the package mailha, on a node that has only the agents."""
    return importlib.util.find_spec(module_name(command)) is not None


def overview() -> str:
    """Return the list of commands, for --help and the manual page."""
    width = max(map(len, COMMANDS))
    absent = [name for name in COMMANDS if not is_installed(name)]
    lines = []
    for heading, group in GROUPS.items():
        names = [name for name in group if name not in absent]
        if names:
            lines.append(f"\n{heading}:")
        for name in names:
            lines.append(f"  {name:{width}}  {group[name]}")
    if absent:
        lines += ["", *textwrap.wrap(f"The package mailha adds: {', '.join(absent)}.", 79)]
    return "\n".join(lines).strip()
