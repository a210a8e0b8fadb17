# SPDX-License-Identifier: GPL-2.0-or-later
"""From the command line of ``mailha`` to its exit code.

0: done. 1: it could not be done; one line on stderr says why, and what to do. 2: the command line
is wrong. 130: interrupted. For a subcommand that answers a question, 0 is "yes", 1 is "no", and 3
says that there is no answer.
"""

from __future__ import annotations

import argparse
import importlib
import os
import re
import sys
from typing import Any, Mapping, NoReturn, Sequence

import mailha
from mailha.agent import defect
from mailha.agent.values import Invalid
from mailha.common import errors
from mailha.console import terminal
from mailha.console.terminal import Negative, Terminal
from mailha.node.machine import Machine

GROUPS = {
    "every day": {
        "status": "show if mail flows, and if the other node can take over",
        "check": "say if this cluster is safe now, and how to repair it",
        "backup": "dump the databases, and run your backup program on the mail",
        "here": "end with 0 on the node with the mail, for cron jobs"},
    "planned work": {
        "switchover": "move the mail to the other node",
        "maintenance": "take a node out of service, and back",
        "update": "update the packages of both nodes, and reboot them if needed",
        "grow": "enlarge the mail's disk while mail runs",
        "drill": "test a failover: cut the power of the node with the mail",
        "accept-version": "allow a new release to upgrade the data"},
    "when something has failed": {
        "takeover": "start the mail on a node that is alone",
        "replace": "take a new machine into the pair in the place of a node",
        "mailboxes": "open the mailboxes of Cyrus that a power cut has closed",
        "sync": "compare, copy and restore the configuration of the nodes"},
    "setting up": {
        "setup": "make a pair of two machines; change its addresses; undo it",
        "witness": "prepare a third machine as the witness of a pair",
        "alert": "send a test alert from both nodes",
        "storage": "show if each path of Cyrus is on suitable storage",
        "guards": "let only the cluster start the units of a resource"},
    "for every Pacemaker cluster": {
        "why": "say what happened in this cluster, and what caused it",
        "prove": "simulate every failure of a Pacemaker cluster"},
    "for systemd and packages": {
        "watch": "probe the mail's path and send alerts",
        "boot-delay": "keep Corosync from starting too soon after a boot",
        "removal": "prepare this node for the removal of the package",
        "complete": "list the words that may follow, for the Tab key of bash"}}
"""The purpose of each subcommand, which is the module of its name in this package."""

COMMANDS = sorted(name for group in GROUPS.values() for name in group)

DEFAULT = "status"

SUCCESS, FAILED, WRONG_USAGE, INTERRUPTED = 0, 1, 2, 130

DESCRIPTION = """\
The administrator's tool of mailha, the Pacemaker agents for mail servers.
Without a command it shows the status."""

EPILOG = "'mailha help COMMAND' shows how a command is used."


# What argparse says of the two commonest slips, in English; of others its words are good enough.
_CHOICE = re.compile(r"argument .+?: invalid choice: (.+) \(choose from (.+)\)")
_MISSING = re.compile(r"the following arguments are required: (.+)")


class _Parser(argparse.ArgumentParser):
    """A parser that complains in one line, and does not guess what an abbreviation may mean.

    below: the parsers of what may follow, by name: commands, or the verbs of one.
    """

    def __init__(self, **options: object) -> None:
        options.setdefault("allow_abbrev", False)
        super().__init__(**options)  # type: ignore[arg-type]
        self._verbs: Any = None
        self._given: Sequence[str] = ()

    @property
    def below(self) -> Mapping[str, _Parser]:
        """Return what may follow: a command, or a verb of one."""
        found: Mapping[str, _Parser] = self._verbs.choices if self._verbs else {}
        return found

    @property
    def arguments(self) -> Sequence[argparse.Action]:
        """Return the options and the positional arguments."""
        return self._actions

    def add_subparsers(self, **options: Any) -> Any:
        """Have commands, or verbs."""
        self._verbs = super().add_subparsers(**options)
        return self._verbs

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Refuse what is not known here, and not one level above.

        argparse leaves that to the uppermost parser, whose help is of no help.
        """
        self._given = args
        found, unknown = super().parse_known_args(args, namespace)
        if unknown:
            self.error(f"'{' '.join(unknown)}' means nothing here")
        return found, unknown

    def error(self, message: str) -> NoReturn:
        """End with the code for a wrong command line."""
        said = " ".join(message.split())
        choice, missing = _CHOICE.fullmatch(said), _MISSING.fullmatch(said)
        if choice:
            said = f"{choice[1]} is not one of " + choice[2].replace("'", "")
        elif missing:
            # What is wrong comes before what is missing: it may have been meant for that.
            wrong = [word for word in self._given if word.startswith("-") and word.strip("-")
                     and word.partition("=")[0] not in self._option_string_actions]
            said = f"'{wrong[0]}' means nothing here" if wrong else f"{missing[1]} is missing"
        raise _WrongUsage(f"{said}; '{self.prog} --help' shows how it is used")

    def named(self, words: Sequence[str]) -> _Parser:
        """Return the parser of a command, or of a verb of one. Raises _WrongUsage."""
        found = self
        for word in words:
            if word not in found.below:
                known = ", ".join(found.below)
                found.error(f"'{word}' is not one of {known}" if known
                            else f"'{word}' means nothing here")
            found = found.below[word]
        return found


class _WrongUsage(Exception):
    """The command line means nothing; the text says why."""


def parser(argv: Sequence[str], program: str = "") -> tuple[_Parser, dict[str, _Parser]]:
    """Return the parser of the command line, and that of each subcommand by name.

    argv: the command line. Only what stands in it is loaded: all subcommands together take longer
    than what most of them do. program: the name of a program that has the first one alone.
    """
    top = _Parser(prog="mailha", usage="mailha [-h] [--version] [COMMAND ...]",
                  description=f"{DESCRIPTION}\n\n{_overview()}", epilog=EPILOG,
                  formatter_class=argparse.RawDescriptionHelpFormatter)
    top.add_argument("--version", action="version", version=f"mailha {mailha.__version__}")
    commands = top.add_subparsers(prog="mailha", metavar="COMMAND", dest="command", required=True,
                                  help=argparse.SUPPRESS)
    parsers: dict[str, _Parser] = {}
    for name in COMMANDS:
        made = parsers[name] = commands.add_parser(name, prog=program or None)
        if name in (argv[:1] if program else argv):
            module = importlib.import_module(f"mailha.cli.{name.replace('-', '_')}")
            made.description = module.DESCRIPTION
            if hasattr(module, "EPILOG"):       # its lines stay as they are
                made.epilog = module.EPILOG.replace(f"mailha {name}", program or f"mailha {name}")
                made.formatter_class = argparse.RawDescriptionHelpFormatter
            module.declare(made)
            if made.below:
                made.epilog = f"'mailha help {name} VERB' shows how one of them is used."
            made.set_defaults(run=module.run, needs_root=module.needs_root,
                              trouble=getattr(module, "TROUBLE", FAILED))
    help_parser = commands.add_parser("help", usage="mailha help [-h] [COMMAND [VERB]]")
    help_parser.add_argument("topic", nargs="*", metavar="COMMAND [VERB]",
                             help=f"one of {', '.join(COMMANDS)}, and a verb if it has verbs")
    help_parser.set_defaults(run=None)
    return top, parsers


def remainder(words: Sequence[str]) -> list[str]:
    """Return the value of an argument with nargs=REMAINDER, without the "--" before it."""
    return list(words[1:] if words and words[0] == "--" else words)


def _overview() -> str:
    """Return the list of commands for --help."""
    width = max(map(len, COMMANDS))
    return "\n\n".join(
        "\n".join([f"{title}:", *(f"  {name:{width}}  {text}" for name, text in group.items())])
        for title, group in GROUPS.items())


def main(argv: Sequence[str] | None = None, program: str = "") -> NoReturn:
    """Do what the command line asks for, and end the process. argv: without the program."""
    terminal.open_standard_files()
    code = perform(sys.argv[1:] if argv is None else argv, Machine(), terminal.standard(), program)
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except (OSError, ValueError, AttributeError):
            pass        # closed, or nobody reads it: the answer is in the exit code
    # The interpreter's own end would complain, in many lines, about a stdout that is gone.
    os._exit(code)


def perform(argv: Sequence[str], machine: Machine, screen: Terminal, program: str = "") -> int:
    """Do what the command line asks for and return the exit code. Never raises."""
    trouble, code = FAILED, None
    screen.program = program or screen.program
    try:
        argv = argv or [DEFAULT]
        top, _ = parser(argv, program)
        options = top.parse_args(argv)
        if options.run is None:
            screen.line(top.named(options.topic).format_help().rstrip())
        else:
            trouble = options.trouble
            if options.needs_root(options) and os.geteuid() != 0:
                raise errors.NotRoot(f"only root may do this, and you have the id {os.geteuid()}",
                                     remedy="use sudo")
            code = options.run(machine, screen, options)
    except _WrongUsage as error:
        screen.error(str(error))
        return WRONG_USAGE
    except SystemExit as end:       # --help and --version
        return end.code if isinstance(end.code, int) else SUCCESS
    except Invalid as error:
        screen.error(str(error))
        return WRONG_USAGE
    except errors.MailhaError as error:
        screen.error(str(error))
        return FAILED if isinstance(error, Negative) else trouble
    except KeyboardInterrupt as error:
        screen.error("interrupted")
        for words in error.args:
            screen.say(str(words))
        return INTERRUPTED
    # The one place that may catch everything: an administrator can do nothing with a traceback.
    except Exception as error:
        screen.error(f"defect of mailha: {type(error).__name__} at {defect.place_of(error)}: "
                     f"{error}; report it to the authors of mailha")
        return trouble
    if screen.failure:
        screen.error(f"it is done, but stdout could not be written: {screen.failure}")
        return trouble
    return code or SUCCESS
