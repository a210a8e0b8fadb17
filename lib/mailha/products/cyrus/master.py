# SPDX-License-Identifier: GPL-2.0-or-later
"""Find Cyrus's master: the installed program, its version, and the running process."""

from __future__ import annotations

import difflib
import os
import posixpath
import re
from typing import Sequence

from mailha.common import errors
from mailha.node import packages, paths
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.processes import Process, config_file_in_arguments
from mailha.products.cyrus.profile import CONFIGURATION, MASTERS, PROGRAM_DIRECTORIES

PACKAGES = ("cyrus-common", "cyrus-imapd")
"""The package that contains the master: first in Debian, then in Red Hat and SUSE."""

EX_CONFIG = 78
"""EX_CONFIG from <sysexits.h>: Cyrus's exit code for an invalid configuration."""

MIN_SIMILARITY = 0.9
"""How similar an unknown option must be to a known one to count as misspelt, from 0 to 1."""

_PRINTED_VERSION = re.compile(r"(?:cyrus-imapd |v)([0-9][0-9A-Za-z.+~^_-]*)")


# The installed program

def installed(machine: Machine, directories: Sequence[str], timeout: float) -> str:
    """Return the path of the first master in the directories, with all links resolved.

    Links are resolved because the kernel shows the real path for the process, and Debian's
    cyrmaster is a link.

    timeout: the timeout for disk access, in seconds.

    Raises errors.NotInstalled or errors.Failed.
    """
    def find_first() -> bytes:
        for directory in directories:
            for name in MASTERS:
                path = f"{directory}/{name}"
                if machine.files.exists(path):
                    return os.fsencode(path)
        return b""

    try:
        master_path = os.fsdecode(machine.children.bounded(find_first, timeout=timeout))
    except ChildFailed as error:
        raise errors.Failed(
            f"cannot look for Cyrus's master in {directories[0]}: {error.reason}",
            remedy="check whether the disk that holds this directory has failed") from None
    if not master_path:
        raise errors.NotInstalled(f"cannot find Cyrus's master in {' or '.join(directories)}",
                                  remedy="install Cyrus on this node, or set binary_dir")
    return paths.resolve(machine, master_path, timeout=timeout)


def version(machine: Machine, program: str, configuration: str, timeout: float) -> Version:
    """Return the version of the Cyrus installation that a master belongs to.

    Three sources are tried in this order:

    1. The cyr_info next to the master, which can print the version since 3.2.
    2. 'master -V'. A 2.4 master does not support -V and would start normally, so it is given an
       empty configuration, which makes it exit at once.
    3. The package database, but only for the distribution's master.

    configuration: the instance's imapd.conf.
    timeout: the total time allowed, in seconds.

    Raises errors.Failed if no source reports a version.
    """
    directory = program.rpartition("/")[0]
    attempt_timeout = timeout / (len(PACKAGES) + 2)
    for command in ([f"{directory}/cyr_info", "-C", configuration, "version"],
                    [program, "-V", "-C", "/dev/null", "-M", "/dev/null"]):
        printed = _PRINTED_VERSION.search(_output_of(machine, command, attempt_timeout))
        if printed:
            return Version(printed.group(1))
    for package in PACKAGES if directory in PROGRAM_DIRECTORIES else ():
        try:
            packaged = packages.version(machine, package, attempt_timeout)
        except errors.MailhaError:
            continue
        if packaged is not None:
            return packaged
    raise errors.Failed(
        f"cannot determine the version of {program}: '{directory}/cyr_info version' does not "
        "print it", remedy="run it by hand; libraries may be missing")


def configuration_error(machine: Machine, program: str, configuration: str, timeout: float) -> str:
    """Return why Cyrus refuses an imapd.conf; "" if it accepts it or cannot be queried.

    cyr_info reads the file like any Cyrus program. On an error it prints the reason and exits 78.
    """
    command = [program.rpartition("/")[0] + "/cyr_info", "-C", configuration, "conf"]
    try:
        finished = machine.children.run(command, timeout=timeout, accept=range(256))
    except ChildFailed:
        return ""
    stderr = finished.stderr.decode("utf-8", "replace")
    return stderr.partition("fatal error: ")[2].partition("\n")[0] if finished.code == EX_CONFIG \
        else ""


def find_misspelt_options(machine: Machine, program: str, configuration: str, services: str,
                          timeout: float
                          ) -> dict[str, str]:
    """Return the misspelt options in an imapd.conf, each with the name that was probably intended.

    'cyr_info conf-lint' lists the unknown options, but also some valid ones: options for another
    server or service, and newsspool in Debian's file. A name is therefore reported only if it is
    very similar to a known name. Values are not returned, because they may be passwords.

    services: the path of the cyrus.conf.
    """
    def names(*arguments: str) -> list[str]:
        command = [program.rpartition("/")[0] + "/cyr_info", "-C", configuration, *arguments]
        return re.findall(r"^([\w-]+):", _output_of(machine, command, timeout / 2), re.MULTILINE)

    unknown = names("-M", services, "conf-lint")
    # conf-all prints the unknown ones, too.
    known = set(names("conf-all")) - set(unknown) if unknown else set()
    # These are valid: SERVICE_OPTION for one service, HOST_password and HOST_mechs for one server.
    valid_suffixes = ("_password", "_mechs", *(f"_{option}" for option in known))
    return {name: suggestion for name in unknown if not name.endswith(valid_suffixes)
            for suggestion in difflib.get_close_matches(name, known, 1, MIN_SIMILARITY)}


def _output_of(machine: Machine, command: Sequence[str], timeout: float) -> str:
    """Return the output of a command; "" if it cannot be run."""
    try:
        # The exit code does not matter.
        finished = machine.children.run(command, timeout=timeout, accept=range(256))
    except ChildFailed:
        return ""
    return finished.stdout.decode("utf-8", "replace")


# The running process

def find(machine: Machine, configuration: str, timeout: float) -> Process | None:
    """Return the master process that uses this imapd.conf; None if there is none.

    A node may be running several masters after a failover.

    timeout: the timeout for resolving the symbolic links in one path, in seconds.
    """
    for process in machine.processes.find_named(MASTERS):
        if is_program(process.executable) and _uses_configuration(machine, process, configuration,
                                                                  timeout):
            return process
    return None


def is_program(executable: str) -> bool:
    """Return True if this is the path of Cyrus's master, and not of Postfix's."""
    return executable.rpartition("/")[2] in MASTERS and "/postfix/" not in executable


def sees_other_mounts(machine: Machine, process: Process) -> bool:
    """Return True if a process is running in a different mount namespace from ours.

    A unit with PrivateTmp=, ProtectSystem= or ReadWritePaths= gives Cyrus a private namespace, in
    which a path may lead to a different disk. Mounts and unmounts made after Cyrus has started
    might not be visible there.
    """
    try:
        ours = machine.files.link("/proc/self/ns/mnt")
        theirs = machine.files.link(f"/proc/{process.pid}/ns/mnt")
    except errors.MailhaError:
        return False
    return bool(ours and theirs) and ours != theirs


def _uses_configuration(machine: Machine, process: Process, configuration: str,
                        timeout: float) -> bool:
    """Return True if a master was started with this imapd.conf, under any path name."""
    # A relative path is resolved against the master's working directory. That is still the
    # directory in which it was started, unless it runs as a daemon.
    process_configuration = posixpath.normpath(posixpath.join(
        process.directory(), config_file_in_arguments(process.arguments, CONFIGURATION, "-C")))
    if process_configuration == posixpath.normpath(configuration):
        return True
    try:
        return paths.resolve(machine, process_configuration, timeout=timeout) \
            == paths.resolve(machine, configuration, timeout=timeout)
    except errors.MailhaError:
        return False


def listens(machine: Machine, process: Process) -> bool:
    """Return True if a master has opened its sockets, which it does after the START section."""
    sockets = {listener.inode for listener in machine.sockets.listeners()}.union(
        *machine.sockets.unix_listeners().values())
    return bool(machine.sockets.owned_inodes(process.pid, sockets))


def running_start_command(machine: Machine, process: Process) -> str:
    """Return the START command that a master is waiting for; "" if START has finished."""
    if listens(machine, process):
        return ""
    return next((" ".join(child.arguments) or child.command for child in machine.processes.all()
                 if child.parent == process.pid and child.alive), "")
