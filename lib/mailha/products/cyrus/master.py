# SPDX-License-Identifier: GPL-2.0-or-later
"""Cyrus's master: where it lies, which version it is, and the one that runs."""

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
from mailha.node.processes import Process, configuration_of
from mailha.products.cyrus.profile import CONFIGURATION, MASTERS, PROGRAM_DIRECTORIES

PACKAGES = ("cyrus-common", "cyrus-imapd")
"""Of Debian, and of Red Hat and SUSE: the one that has the master."""

REFUSED = 78
"""EX_CONFIG of <sysexits.h>, with which Cyrus ends for a configuration that it refuses."""

SIMILAR = 0.9
"""How much an unknown option must be like a known one to count as misspelt, from 0 to 1."""

_PRINTED = re.compile(r"(?:cyrus-imapd |v)([0-9][0-9A-Za-z.+~^_-]*)")


# The installed one

def installed(machine: Machine, directories: Sequence[str], timeout: float) -> str:
    """Return the path of the first master in the directories, with all links followed.

    That is how the kernel names it to whoever looks at the process; Debian's cyrmaster is a link.
    timeout: seconds for the disk. Raises errors.NotInstalled, and errors.Failed.
    """
    def first() -> bytes:
        for directory in directories:
            for name in MASTERS:
                path = f"{directory}/{name}"
                if machine.files.exists(path):
                    return os.fsencode(path)
        return b""

    try:
        found = os.fsdecode(machine.children.bounded(first, timeout=timeout))
    except ChildFailed as error:
        raise errors.Failed(f"cannot look for Cyrus's master in {directories[0]}: {error.reason}",
                            remedy="look for a dead disk below it") from None
    if not found:
        raise errors.NotInstalled(f"there is no master of Cyrus in {' or '.join(directories)}",
                                  remedy="install Cyrus on this node, or set binary_dir")
    return paths.resolve(machine, found, timeout=timeout)


def version(machine: Machine, program: str, configuration: str, timeout: float) -> Version:
    """Return the version of the Cyrus to which a master belongs.

    cyr_info is asked, which lies beside the master and knows it since 3.2, and then the master
    itself. One of 2.4 does not know -V and starts, so it is given a configuration with which it
    ends at once. Last comes the package database, if the master is the distribution's.
    configuration: the instance's imapd.conf. timeout: seconds for all of it.

    Raises errors.Failed if none of them tells it.
    """
    home = program.rpartition("/")[0]
    share = timeout / (len(PACKAGES) + 2)
    for command in ([f"{home}/cyr_info", "-C", configuration, "version"],
                    [program, "-V", "-C", "/dev/null", "-M", "/dev/null"]):
        printed = _PRINTED.search(_ask(machine, command, share))
        if printed:
            return Version(printed.group(1))
    for package in PACKAGES if home in PROGRAM_DIRECTORIES else ():
        try:
            found = packages.version(machine, package, share)
        except errors.MailhaError:
            continue
        if found is not None:
            return found
    raise errors.Failed(f"nobody tells the version of {program}: '{home}/cyr_info version' does "
                        "not", remedy="run it by hand; libraries may be missing")


def complaint(machine: Machine, program: str, configuration: str, timeout: float) -> str:
    """Return why the programs of Cyrus refuse an imapd.conf, "" if they do not or cannot be asked.

    cyr_info reads it as all of them do, and ends with 78 and the reason.
    """
    command = [program.rpartition("/")[0] + "/cyr_info", "-C", configuration, "conf"]
    try:
        finished = machine.children.run(command, timeout=timeout, accept=range(256))
    except ChildFailed:
        return ""
    said = finished.stderr.decode("utf-8", "replace")
    return said.partition("fatal error: ")[2].partition("\n")[0] if finished.code == REFUSED else ""


def misspelt(machine: Machine, program: str, configuration: str, services: str, timeout: float
             ) -> dict[str, str]:
    """Return the options of an imapd.conf that Cyrus ignores, each with the one that is meant.

    'cyr_info conf-lint' also prints options that are right: those for another server or service,
    and newsspool of Debian's own file. So only a name counts that is nearly a known one. No value
    is returned: it may be a password. services: the cyrus.conf.
    """
    def names(*arguments: str) -> list[str]:
        command = [program.rpartition("/")[0] + "/cyr_info", "-C", configuration, *arguments]
        return re.findall(r"^([\w-]+):", _ask(machine, command, timeout / 2), re.MULTILINE)

    unknown = names("-M", services, "conf-lint")
    # conf-all prints the unknown ones, too.
    known = set(names("conf-all")) - set(unknown) if unknown else set()
    # PREFIX_OPTION is for one service, and HOST_password or HOST_mechs for one server.
    endings = ("_password", "_mechs", *(f"_{each}" for each in known))
    return {name: meant for name in unknown if not name.endswith(endings)
            for meant in difflib.get_close_matches(name, known, 1, SIMILAR)}


def _ask(machine: Machine, command: Sequence[str], timeout: float) -> str:
    """Return what a command prints, "" where it cannot be run."""
    try:
        # What counts is what it prints.
        finished = machine.children.run(command, timeout=timeout, accept=range(256))
    except ChildFailed:
        return ""
    return finished.stdout.decode("utf-8", "replace")


# The running one

def find(machine: Machine, configuration: str, timeout: float) -> Process | None:
    """Return the master that runs with this imapd.conf, None if none does.

    Several run on a node that has taken over. timeout: seconds for following links to a file.
    """
    for process in machine.processes.find_named(MASTERS):
        if is_program(process.executable) and _reads(machine, process, configuration, timeout):
            return process
    return None


def is_program(executable: str) -> bool:
    """Tell whether this is the path of Cyrus's master. Postfix has a master, too."""
    return executable.rpartition("/")[2] in MASTERS and "/postfix/" not in executable


def sees_other_mounts(machine: Machine, process: Process) -> bool:
    """Tell whether a process lives in a mount namespace that is not ours.

    A unit with PrivateTmp=, ProtectSystem= or ReadWritePaths= gives Cyrus one of its own, in which
    a path may lead to another disk. Whatever has been mounted or unmounted since it started may not
    have reached it.
    """
    try:
        ours = machine.files.link("/proc/self/ns/mnt")
        its = machine.files.link(f"/proc/{process.pid}/ns/mnt")
    except errors.MailhaError:
        return False
    return bool(ours and its) and ours != its


def _reads(machine: Machine, process: Process, configuration: str, timeout: float) -> bool:
    """Tell whether a master was started with this imapd.conf, by whatever name."""
    # It has kept the directory in which it was started, unless it runs as a daemon.
    named = posixpath.normpath(posixpath.join(
        process.directory(), configuration_of(process.arguments, CONFIGURATION, "-C")))
    if named == posixpath.normpath(configuration):
        return True
    try:
        return paths.resolve(machine, named, timeout=timeout) \
            == paths.resolve(machine, configuration, timeout=timeout)
    except errors.MailhaError:
        return False


def listens(machine: Machine, process: Process) -> bool:
    """Tell whether a master has opened its sockets, as it does after all of START in cyrus.conf."""
    sockets = {each.inode for each in machine.sockets.listeners()}.union(
        *machine.sockets.unix_listeners().values())
    return bool(machine.sockets.owned_inodes(process.pid, sockets))


def preparing(machine: Machine, process: Process) -> str:
    """Return the command of START that a master waits for, "" if it has come further."""
    if listens(machine, process):
        return ""
    return next((" ".join(each.arguments) or each.command for each in machine.processes.all()
                 if each.parent == process.pid and each.alive), "")
