# SPDX-License-Identifier: GPL-2.0-or-later
"""The decorators that register stand-ins."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass

from mailha.pair.node import ProgramResult

PROGRAMS = defaultdict(list)
SCRIPTS = defaultdict(list)
FUNCTIONS = defaultdict(list)
REPLACEMENTS = defaultdict(list)
LISTENERS = defaultdict(list)


@dataclass
class Command:
    """One call. arguments: all words after the program's name, or "$@" of a script."""

    arguments: list[str]
    stdin: str
    environment: dict[str, str]

    def has(self, *words):
        """Return True if one of the words is an argument."""
        return any(word in self.arguments for word in words)

    def values(self, *options):
        """Return each value that is given as "--option VALUE" or "--option=VALUE"."""
        found = []
        for index, word in enumerate(self.arguments):
            name, equals, value = word.partition("=")
            if name in options:
                found.append(value if equals else self.arguments[index + 1])
        return found

    def value(self, *options):
        """Return the first value of an option, or ""."""
        return next(iter(self.values(*options)), "")

    @property
    def operands(self):
        """The arguments that do not begin with a dash."""
        return [word for word in self.arguments if not word.startswith("-")]


def failure(code, message=""):
    """Return the result of a program that fails."""
    return ProgramResult(code, "", message)


def program(*words):
    """Register function(machine, command) for commands that begin with these words.

    It returns the output, an exit code, True or False, a ProgramResult, or None for silent success.
    The longest match is asked first. NotImplemented passes the command on to the next stand-in.
    """
    return _adding_to(PROGRAMS[words])


def script(text):
    """Register a stand-in for a constant of Node.script() or Node.run_editor(); see program()."""
    return _adding_to(SCRIPTS[text])


def short_name(name):
    """Return "units.enable" for the remote function "mailha.steps.units.enable"."""
    return ".".join(name.split(".")[-2:])


def remote(name):
    """Register function(machine, **arguments) in place of the remote function of a short_name()."""
    return _adding_to(FUNCTIONS[name])


def run_unchanged(*names):
    """Let Node.call() run these remote functions themselves, on the fake machine."""
    for name in names:
        FUNCTIONS[name].append(None)


def replaces(target):
    """Register a stand-in for a function that the product calls directly, as "mailha.a.b.name"."""
    return _adding_to(REPLACEMENTS[target])


def on(*event):
    """Register a listener for one of these events.

    on("new"), on("boot"), on("power off"), on("full upgrade"): function(machine)
    on("serving pair"): function(machine, site), before the cluster of serving_pair() starts
    on("start", UNIT), on("stop", UNIT): function(machine)
    on("start", AGENT), on("stop", AGENT): function(machine, resource)
    """
    return _adding_to(LISTENERS[event])


def notify(event, *arguments):
    """Call the listeners of an event."""
    for listener in LISTENERS[event]:
        listener(*arguments)


def _adding_to(functions):
    def add(function):
        functions.append(function)
        return function

    return add
