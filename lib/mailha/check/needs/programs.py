# SPDX-License-Identifier: GPL-2.0-or-later
"""The units of the site, and the programs that units and Postfix start.

A service whose program is missing does not start after a failover. The rules are silent about a
command that may fail ("ExecStartPre=-"), and about files on the mail disk or in /run.
"""

from __future__ import annotations

import os
import re
import shlex
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Iterator, Sequence

from mailha.check.needs.sources import COMMANDS, ServiceSources
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node.commands import ENVIRONMENT
from mailha.node.machine import Machine
from mailha.node.mounts import is_at_or_below

_COMMAND = re.compile(r"\{ path=(.*?) ; argv\[\]=(.*?) ; ignore_errors=(yes|no)")
_INTERPRETER = re.compile(r"((ba|da)?sh|env|java|node|perl|php|python|ruby)[\d.]*")

_UNMASK = {"masked": "systemctl unmask", "masked-runtime": "systemctl unmask --runtime"}

TEMPORARY = ("/run", "/tmp", "/var/tmp")
MAX_LINKS = 40


@dataclass
class ProgramFacts:
    """The programs on one node.

    present: those on the node's own disks.
    missing: those that do not exist or are not executable, each with a unit or file that starts it.
    units: systemd's load state of each unit of the site.
    of_jobs: the missing programs that only jobs start.
    """

    present: list[str] = field(default_factory=list)
    missing: dict[str, str] = field(default_factory=dict)
    units: dict[str, str] = field(default_factory=dict)
    of_jobs: list[str] = field(default_factory=list)


def collect(machine: Machine, service: ServiceSources) -> ProgramFacts:
    """Return the facts of this node. The mail disk is not accessed."""
    facts, skipped = ProgramFacts(), [*service.moving, *TEMPORARY]
    for unit in service.units:
        if unit["Id"] not in service.site_units:
            continue
        file, state = unit.get("FragmentPath", ""), unit["LoadState"]
        if state == "masked" and file.startswith("/run/"):
            facts.units[unit["Id"]] = "masked-runtime"
        elif _resolve(machine, file, skipped):
            facts.units[unit["Id"]] = state
    programs = list(_started_programs(service))
    for program, mode, starter in programs:         # the list grows by the interpreters
        path = _resolve(machine, _search_path(machine, program), skipped)
        if not path or program in facts.present:
            continue
        if os.path.isfile(machine.root + path) and os.access(machine.root + path, mode):
            facts.present.append(program)
            if mode == os.X_OK:
                programs += [(name, mode, starter) for name in _interpreters(machine, path)]
        elif program not in facts.missing or service.is_job(facts.missing[program]):
            facts.missing[program] = starter
    facts.of_jobs = [name for name, starter in facts.missing.items() if service.is_job(starter)]
    return facts


def _started_programs(service: ServiceSources) -> Iterator[tuple[str, int, str]]:
    """Yield each program or script, with the access that it needs and what starts it."""
    for resource, command in service.address_commands.items():
        yield command, os.X_OK, f"'{resource}'"
    commands = []
    for unit in service.units:
        if unit.get("RootDirectory") or unit.get("RootImage"):
            continue
        text = " ".join(unit.get(name, "") for name in COMMANDS)
        for program, arguments, may_fail in _COMMAND.findall(text):
            if may_fail == "no":
                commands.append((program, arguments.split()[1:], unit["Id"]))
    for file in service.files:
        if os.path.basename(file.path) == "master.cf":
            for program, arguments in re.findall(r"\bargv=(/\S+)(.*)", "\n".join(file.lines)):
                commands.append((program, arguments.split(), file.path))
    for program, arguments, starter in commands:
        yield program, os.X_OK, starter
        script = next((word for word in arguments if word[0] != "-" and word != "exec"), "")
        if _INTERPRETER.fullmatch(os.path.basename(program)) and script.startswith("/"):
            yield script, os.R_OK, starter


def _search_path(machine: Machine, program: str) -> str:
    """Return the path of a program that may be given by its name alone."""
    if program.startswith("/"):
        return program
    paths = [f"{directory}/{program}" for directory in ENVIRONMENT["PATH"].split(":")]
    return next((path for path in paths if os.path.lexists(machine.root + path)), paths[0])


def _resolve(machine: Machine, path: str, skipped: Sequence[str]) -> str:
    """Follow the symbolic links in a path. Return "" before entering a skipped directory."""
    resolved, names, links = "/", path.split("/"), 0
    while names and links < MAX_LINKS:
        candidate = os.path.normpath(os.path.join(resolved, names.pop(0)))
        if any(is_at_or_below(candidate, directory) for directory in skipped):
            return ""
        try:
            target = os.readlink(machine.root + candidate)
        except OSError:
            resolved = candidate
        else:
            resolved = "/" if target.startswith("/") else resolved
            names, links = [*target.split("/"), *names], links + 1
    return resolved


def _interpreters(machine: Machine, path: str) -> list[str]:
    """Return the programs in the "#!" line of a script."""
    with suppress(OSError), open(os.open(machine.root + path, os.O_RDONLY | os.O_NONBLOCK),
                                 "rb") as file:
        match = re.match(rb"#![ \t]*(?:/usr/bin/env[ \t]+)?([\w/]\S*)", file.readline(256))
        if match:
            return [match[1].decode("utf-8", "replace")]
    return []


def find_problems(used: ProgramFacts, present: ProgramFacts, active: str, standby: str
                  ) -> Iterator[Finding]:
    """Yield the units and programs that only the active node can start."""
    why = "After a failover, this service does not start."
    install = f"install or reinstall its package, or copy the file with its mode from {active}"
    for unit, state in present.units.items():
        if used.units.get(unit) != "loaded":
            continue
        if state in _UNMASK:
            yield Finding(catalog.PROGRAM_MISSING, WARNING, f"{unit} is masked on {standby}", why,
                          f"{_UNMASK[state]} {shlex.quote(unit)}", standby)
        elif state != "loaded":
            yield Finding(catalog.PROGRAM_MISSING, WARNING,
                          f"systemd cannot load {unit} on {standby} ({state})", why,
                          f"{install}; then: systemctl daemon-reload", standby)
    for program, starter in present.missing.items():
        if program in used.present:
            kind, level = catalog.PROGRAM_MISSING, WARNING
            if program in present.of_jobs:
                kind, level = catalog.JOB_PROGRAM_MISSING, NOTE
            yield Finding(kind, level,
                          f"{program}, which {starter} starts, is missing or not executable on "
                          f"{standby}", why, install, standby)
