# SPDX-License-Identifier: GPL-2.0-or-later
"""The commands with which services test their own configuration while they run.

A command must not start a daemon, or touch the mail as 'postfix check' does. It must not be
stricter than the service, as unbound-checkconf is.

A test belongs to a program, whatever its unit is called: BlueMind runs nginx as bm-nginx.service.
"""

from __future__ import annotations

import os
import re
import shlex
from fnmatch import fnmatch
from typing import NamedTuple

from mailha.common import errors
from mailha.node.commands import ENVIRONMENT, describe_exit
from mailha.node.machine import Machine
from mailha.node.processes import Process, config_file_in_arguments
from mailha.node.systemd import Unit
from mailha.services import guards


class ConfigTest(NamedTuple):
    """The test of one service.

    programs: patterns for the end of the path of the daemon, or of the program that starts it.
    option: names the configuration file, for both the service and the test.
    error: matches the line that reports a fatal error. A test can also fail for other reasons.
    verb: a word that must follow the option.
    """

    title: str
    programs: str
    command: str
    option: str
    error: str
    verb: str = ""

    @property
    def program(self) -> str:
        """The usual name of the program."""
        return self.programs.split()[0]


_POSTFIX = ConfigTest(
    "Postfix", "postfix postmulti postfix/*master", "postconf -M", "-c", "fatal: "
)

_POSTGRESQL = ConfigTest(
    "PostgreSQL",
    "postgres",
    "postgres -C port",
    "",
    r' in file "|FATAL: +configuration file|server configuration file .* No such file',
)

TESTS = (
    ConfigTest("Dovecot", "dovecot", "doveconf -xn", "-c", "Fatal: "),
    _POSTFIX,
    ConfigTest("Exim", "exim4", "exim4 -bV", "-C", "configuration error"),
    ConfigTest("Exim", "exim", "exim -bV", "-C", "configuration error"),
    ConfigTest("MariaDB", "mariadbd", "mariadbd --print-defaults", "", "^error: "),
    _POSTGRESQL,
    ConfigTest("OpenDKIM", "opendkim", "opendkim -n", "-x", "^opendkim: /"),
    ConfigTest("OpenDMARC", "opendmarc", "opendmarc -n", "-c", "^opendmarc: /"),
    ConfigTest("nginx", "nginx", "nginx -t -q", "-c", r"\[emerg\]"),
    ConfigTest("Apache", "apachectl *apache2", "apachectl -t", "-f", "Syntax error"),
    ConfigTest("Rspamd", "rspamd", "rspamadm configtest", "-c", "failed to load config"),
    ConfigTest(
        "Amavis", "amavisd amavisd-new", "amavisd", "-c", "^Error in config file", "test-config"
    ),
)
"""The slowest tests are last, because all share one time limit."""

_PLACE = re.compile(r"(?<![^\s\"'<(])(?:/[\w.@+-]+){2,}(?::\d+)?|\bline \d+")
_OWN_SURROUNDINGS = re.compile(rb"(?m)^\s*(Environment|Root|Bind|Supplementary|\w+Credential)\w*=")


def find(machine: Machine, unit: Unit) -> ConfigTest | None:
    """Return the test for the program that a unit runs, or None. Raises errors.Failed."""
    daemon = _daemon(machine, unit)
    paths = [daemon.executable] if daemon else []
    for command in unit.commands:
        paths += [command[0], *re.findall(r"\bexec (/\S+)", " ".join(command))]
    for test in TESTS:
        is_possible = daemon or test is not _POSTGRESQL
        if is_possible and any(_is_program_of(test, path) for path in paths):
            return test
    return None


def _is_program_of(test: ConfigTest, path: str) -> bool:
    return any(fnmatch(f"/{path}", f"*/{pattern}") for pattern in test.programs.split())


def _daemon(machine: Machine, unit: Unit) -> Process | None:
    """Return the oldest process of a unit. A later one may be a job, or a delivery."""
    processes = map(machine.processes.read, machine.cgroups.processes(unit.control_group))
    living = [process for process in processes if process and process.alive]
    return min(living, key=lambda process: process.start_time) if living else None


def run(machine: Machine, test: ConfigTest, unit: Unit, timeout: float) -> None:
    """Raise errors.NotAllowedHere if the service would not start; errors.Failed if unknown."""
    # A configuration can be code, so it must not get more rights than the service has.
    if test is _POSTGRESQL:
        command, user, group = _postgresql_command(machine, unit)
    else:
        command, user, group = _command(test, unit), unit.user, unit.group or unit.user
    if test is _POSTFIX and test.option not in command:
        command += _postfix_directory(machine, unit)
    ids = [f"--reuid={user}", f"--regid={group}", "--init-groups"]
    argv = ["setpriv", *ids, *command] if user else command
    result = machine.children.run(argv, timeout=timeout, accept=range(-64, 256))
    if result.code == 0:
        return
    lines = [line for line in os.fsdecode(result.stderr).split("\n") if re.search(test.error, line)]
    if not lines or _runs_differently(machine, unit, test.option, command, lines):
        raise errors.Failed(f"'{shlex.join(command)}' {describe_exit(result.code)}")
    # The rest of the line may quote a password.
    places = ", ".join(dict.fromkeys(_PLACE.findall(lines[0])))
    raise errors.NotAllowedHere(
        f"its configuration has an error{places and f' ({places})'}",
        remedy=f"correct the error that '{shlex.join(argv)}' shows",
    )


def _command(test: ConfigTest, unit: Unit) -> list[str]:
    """Return the test for the program and the file that the unit names."""
    command, start = test.command.split(), unit.commands[0] if unit.commands else [""]
    name = os.path.basename(start[0]).removesuffix("-new")  # amavisd had that suffix
    if name == command[0] and "/init.d/" not in start[0]:
        command[0] = start[0]
    path = test.option and config_file_in_arguments(start, "", test.option)
    if path.startswith("/") and not start[0].endswith("sh"):  # a shell's -c names no file
        command += [test.option, path]
    return command + test.verb.split()


def _postfix_directory(machine: Machine, unit: Unit) -> list[str]:
    """Return the option that selects a running instance of Postfix. postconf only reads there."""
    daemon = _daemon(machine, unit)
    if daemon is None or not _is_program_of(_POSTFIX, daemon.executable):
        return []
    variables = machine.files.text(f"/proc/{daemon.pid}/environ").split("\0")
    for variable in variables:
        if variable.startswith("MAIL_CONFIG=/"):
            return ["-c", variable.partition("=")[2]]
    return []


def _postgresql_command(machine: Machine, unit: Unit) -> tuple[list[str], str, str]:
    """Return the test for a running PostgreSQL, with its uid and gid. Raises errors.Failed.

    Debian's unit names only a script, so the process must tell its program and its files. It can
    forge them, but the test runs with the ids of that process, and never as root.
    """
    daemon = _daemon(machine, unit)
    unknown = errors.Failed(f"the first process of {unit.name} is not PostgreSQL's server")
    if daemon is None or not _is_program_of(_POSTGRESQL, daemon.executable):
        raise unknown
    command = [daemon.executable, *_POSTGRESQL.command.split()[1:]]
    directory = config_file_in_arguments(daemon.arguments, "", "-D")
    command += ["-D", directory if directory.startswith("/") else daemon.directory()]
    for argument in daemon.arguments:
        if match := re.fullmatch(r"(?:--|-c)?config[_-]file=(/.*)", argument):
            command += ["-c", f"config_file={match[1]}"]
    try:
        status = os.fsdecode(machine.files.read(f"/proc/{daemon.pid}/status"))
    except OSError:
        raise unknown from None
    ids = re.search(r"(?m)^Uid:\s+([1-9]\d*).*\nGid:\s+(\d+)", status)
    if ids is None or not machine.processes.is_same(daemon):
        raise unknown
    return command, ids[1], ids[2]


def _runs_differently(
    machine: Machine, unit: Unit, option: str, command: list[str], lines: list[str]
) -> bool:
    """Return True if the service has another program, variables or files than its test had.

    A process can forge its arguments, so they are only compared, and never passed to the test.
    """
    daemon = _daemon(machine, unit)
    if daemon and os.path.basename(daemon.executable) == command[0]:  # the test came from PATH
        if os.path.dirname(daemon.executable) not in ENVIRONMENT["PATH"].split(":"):
            return True
    for pid in machine.cgroups.processes(unit.control_group) if option else ():
        # nginx joins its arguments into one.
        arguments = " ".join(machine.processes.arguments_of(pid)).split()
        path = config_file_in_arguments(arguments, "", option)
        if path.startswith("/") and path not in f"{command} {lines}":
            return True
    files = set(unit.files) - {guards.path_of(unit.name)}
    local_files = [path for path in files if path.startswith("/etc/")]
    return any(_OWN_SURROUNDINGS.search(machine.files.read(path)) for path in local_files)
