# SPDX-License-Identifier: GPL-2.0-or-later
"""The commands with which services test their own configuration while they run.

A command must not start a daemon, or touch the mail as 'postfix check' does. It must not be
stricter than the service, as unbound-checkconf is.
"""

from __future__ import annotations

import os
import re
import shlex
from typing import NamedTuple

from mailha.common import errors
from mailha.node.commands import describe_exit
from mailha.node.machine import Machine
from mailha.node.processes import config_file_in_arguments
from mailha.node.systemd import Unit
from mailha.services import guards


class ConfigTest(NamedTuple):
    """The test of one service.

    option: names the configuration file, for both the service and the test.
    error: matches the line that reports a fatal error. A test can also fail for other reasons.
    verb: a word that must follow the option.
    """

    title: str
    command: str
    option: str
    error: str
    verb: str = ""


_POSTFIX = ConfigTest("Postfix", "postconf -n", "-c", "fatal: ")

TESTS = {
    "dovecot.service": ConfigTest("Dovecot", "doveconf -xn", "-c", "Fatal: "),
    "postfix.service": _POSTFIX,
    "postfix@-.service": _POSTFIX,
    "exim4.service": ConfigTest("Exim", "exim4 -bV", "-C", "configuration error"),
    "exim.service": ConfigTest("Exim", "exim -bV", "-C", "configuration error"),
    "mariadb.service": ConfigTest("MariaDB", "mariadbd --print-defaults", "", "^error: "),
    "opendkim.service": ConfigTest("OpenDKIM", "opendkim -n", "-x", "^opendkim: /"),
    "opendmarc.service": ConfigTest("OpenDMARC", "opendmarc -n", "-c", "^opendmarc: /"),
    "nginx.service": ConfigTest("nginx", "nginx -t -q", "-c", r"\[emerg\]"),
    "apache2.service": ConfigTest("Apache", "apachectl -t", "-f", "Syntax error"),
    "rspamd.service": ConfigTest("Rspamd", "rspamadm configtest", "-c", "failed to load config"),
    "amavis.service": ConfigTest("Amavis", "amavisd", "-c", "^Error in config file", "test-config"),
}
"""By unit. The slowest tests are last, because all share one time limit."""

_PLACE = re.compile(r"(?<![^\s\"'<(])(?:/[\w.@+-]+){2,}(?::\d+)?|\bline \d+")
_OWN_SURROUNDINGS = re.compile(rb"(?m)^\s*(Environment|Root|Bind|Supplementary|\w+Credential)\w*=")


def run(machine: Machine, unit: Unit, timeout: float) -> None:
    """Raise errors.NotAllowedHere if the service would not start; errors.Failed if unknown."""
    test = TESTS[unit.name]
    command = _command(test, unit)
    # A configuration can be code, so it must not get more rights than the service has.
    ids = [f"--reuid={unit.user}", f"--regid={unit.group or unit.user}", "--init-groups"]
    argv = ["setpriv", *ids, *command] if unit.user else command
    result = machine.children.run(argv, timeout=timeout, accept=range(-64, 256))
    if result.code == 0:
        return
    lines = [line for line in os.fsdecode(result.stderr).split("\n") if re.search(test.error, line)]
    if not lines or _runs_differently(machine, unit, test.option, f"{command} {lines}"):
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
    if os.path.basename(start[0]).removesuffix("-new") == command[0]:  # amavisd had that suffix
        command[0] = start[0]
    path = test.option and config_file_in_arguments(start, "", test.option)
    if path.startswith("/") and not start[0].endswith("sh"):  # a shell's -c names no file
        command += [test.option, path]
    return command + test.verb.split()


def _runs_differently(machine: Machine, unit: Unit, option: str, tested: str) -> bool:
    """Return True if the service has variables or files that its test did not have.

    A process can forge its arguments, so they are only compared, and never passed to the test.
    """
    for pid in machine.cgroups.processes(unit.control_group) if option else ():
        path = config_file_in_arguments(machine.processes.arguments_of(pid), "", option)
        if path.startswith("/") and path not in tested:
            return True
    files = set(unit.files) - {guards.path_of(unit.name)}
    local_files = [path for path in files if path.startswith("/etc/")]
    return any(_OWN_SURROUNDINGS.search(machine.files.read(path)) for path in local_files)
