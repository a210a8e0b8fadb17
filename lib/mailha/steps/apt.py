# SPDX-License-Identifier: GPL-2.0-or-later
"""Run apt, dpkg and debconf on the local node, on behalf of steps/packages.py."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import shutil
from typing import Any, Iterator, Sequence

from mailha.common import errors
from mailha.node import systemd
from mailha.node.commands import ENVIRONMENT, ChildResult
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.paths import BACKUP_SUFFIX, DIRECTORY
from mailha.steps import repositories as repository_files

SCRATCH = f"{DIRECTORY}/apt"
LOG = f"{DIRECTORY}/packages.log"
UNFINISHED = f"{DIRECTORY}/packages"
"""Exists from the first change until finish(), and lists the tasks for finish()."""
POLICY = "/usr/sbin/policy-rc.d"
INSTALLING = "/run/mailha-installing"
"""Exists during an installation.

mailha's policy-rc.d blocks services only while this file exists. The file is in /run, so a
policy-rc.d that a power cut has left behind blocks nothing.
"""
TIMEOUT = 3 * 3600.0
MAX_SIZE = 64 << 20

UNATTENDED = {**ENVIRONMENT, "DEBIAN_FRONTEND": "noninteractive", "NEEDRESTART_SUSPEND": "1",
              "APT_LISTCHANGES_FRONTEND": "none", "APT_LISTBUGS_FRONTEND": "none",
              "UCF_FORCE_CONFFOLD": "1", "HOME": "/root"}
OPTIONS = ["--yes", "-o", "APT::Get::AutomaticRemove=false", "-o", "DPkg::Lock::Timeout=600",
           "-o", "Dpkg::Use-Pty=0", "-o", "Dpkg::Options::=--force-confold"]
_INSTALL = ["install", "--no-install-recommends", "--allow-downgrades", *OPTIONS]
_FORMAT = ("${binary:Package}\\t${db:Status-Status}\\t${Pre-Depends},${Depends}\\t${Recommends}\\t"
           "${Provides}\\t${db:Status-Want}\\n")


def _run(machine: Machine, *argv: str) -> ChildResult:
    """Run a program, and accept any exit code."""
    return machine.children.run(argv, timeout=TIMEOUT, environment=UNATTENDED, accept=range(256))


def _output(machine: Machine, *argv: str) -> str:
    return os.fsdecode(machine.children.run(argv, timeout=TIMEOUT).stdout)


def architecture(machine: Machine) -> str:
    """Return dpkg's name for this machine's architecture."""
    return _output(machine, "dpkg", "--print-architecture").strip()


def _parse_relations(text: str) -> list[list[str]]:
    return [re.findall(r"(?:^|\|)\s*([^\s:(|]+)", group)
            for group in text.split(",") if group.strip()]


def details(machine: Machine) -> dict[str, dict[str, Any]]:
    """Return the state and the relations of each package, as fields of InstalledPackage."""
    automatic = set(_output(machine, "apt-mark", "-o", "Dir::Cache::pkgcache=", "-o",
                            "Dir::Cache::srcpkgcache=", "showauto").split())
    packages = {}
    for line in _output(machine, "dpkg-query", "--show", "--showformat", _FORMAT).splitlines():
        name, status, depends, recommends, provides, selection = line.split("\t")
        packages[name] = {
            "automatic": name in automatic or name.partition(":")[0] in automatic,
            "configured": status == "installed" or status.startswith("triggers"),
            "held": selection == "hold",
            "depends": _parse_relations(depends), "recommends": _parse_relations(recommends),
            "strict": re.findall(r"([^\s:,|]+)(?::\w+)? \(= ", depends),
            "provides": [group[0] for group in _parse_relations(provides)]}
    return packages


@remote
def repositories(machine: Machine) -> dict[str, Any]:
    """Return this machine's repositories with their keys, credentials and pins."""
    return repository_files.read_apt(machine)


def _arguments(requests: dict[str, str]) -> list[str]:
    return [f"{name}={version}" if version else name for name, version in requests.items()]


def cause(output: str) -> str:
    """Return the lines of apt's or dpkg's output that explain a failure."""
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    for index, line in enumerate(lines):
        if line.startswith("dpkg: error processing"):
            # The package's script printed its error just before this line.
            return errors.one_line(" ".join(lines[max(index - 2, 0):index + 2]))
    reasons = [line for line in lines if re.search(r"(Depends|Conflicts|Breaks): ", line)] or \
        [line for line in lines if line.startswith(("E: ", "W: Failed", "dpkg: error"))]
    return errors.one_line("; ".join(reasons[:3] or lines[-1:]))


@remote
def simulate(machine: Machine, requests: dict[str, str], files: dict[str, Any],
             minimum: dict[str, str] | None = None) -> dict[str, Any]:
    """Simulate the installation with a scratch copy of apt's configuration and package lists.

    minimum: versions to compare with apt's candidates.

    The result has these keys:
    install: the version of each package that would be installed.
    remove: the packages that would be removed.
    outdated, unknown: the requests that no repository can satisfy.
    behind: for each package whose candidate is older than its `minimum`, the offered versions that
        are not, the oldest first.
    error: the error from "apt-get install".
    update_error: the error from "apt-get update".
    """
    scratch = machine.root + SCRATCH
    shutil.rmtree(scratch, ignore_errors=True)
    _make_directory(machine)
    try:
        for directory in ("lists/partial", "cache/archives/partial"):
            os.makedirs(f"{scratch}/{directory}")
        shutil.copytree(f"{machine.root}/etc/apt", f"{scratch}/etc/apt",
                        ignore_dangling_symlinks=True)
        repository_files.write(machine, repository_files.missing_apt(machine, files, SCRATCH),
                               SCRATCH)
        # Run as root, because the _apt user cannot enter the scratch directory. Clear the update
        # hooks, because they would change the machine.
        machine.files.write_atomic(f"{SCRATCH}/apt.conf", (
            f'Dir::Etc "{scratch}/etc/apt"; Dir::State::Lists "{scratch}/lists";\n'
            f'Dir::Cache "{scratch}/cache"; Dir::Log "{scratch}"; APT::Sandbox::User "root";\n'
            'Acquire::Languages "none";\n#clear APT::Update::Pre-Invoke;\n'
            '#clear APT::Update::Post-Invoke;\n#clear APT::Update::Post-Invoke-Success;\n'
        ).encode())
        options = ["-c", f"{scratch}/apt.conf"]
        outcome = _simulate(machine, requests, options)
        return {**outcome, "behind": _behind(machine, minimum, options) if minimum else {}}
    except OSError as error:
        raise errors.Failed(f"cannot copy apt's configuration to {SCRATCH}: {error}") from None
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


def _simulate(machine: Machine, requests: dict[str, str], options: list[str]) -> dict[str, Any]:
    update = _run(machine, "apt-get", *options, "update")
    has_failed = update.code or b"W: Failed" in update.stderr
    result = _run(machine, "apt-get", *options, "--simulate", *_INSTALL, *_arguments(requests))
    output = os.fsdecode(result.stdout + result.stderr)
    outdated: list[str] = []
    unknown: list[str] = []
    if result.code:
        offers = re.findall(r"(?m)^ *(\S+) \| *(\S+) \|.* Packages$", os.fsdecode(
            _run(machine, "apt-cache", *options, "madison", *requests).stdout))
        for name, version in requests.items():
            versions = [offer for package, offer in offers if package == name]
            if not versions:
                unknown.append(name)
            elif version and version not in versions:
                has_newer = any(_is_older(machine, version, offer) for offer in versions)
                (outdated if has_newer else unknown).append(name)
    return {"install": dict(re.findall(r"(?m)^Inst (\S+) (?:\[\S+\] )?\((\S+)", output)),
            "remove": sorted(re.findall(r"(?m)^(?:Remv|Purg) (\S+)", output)),
            "outdated": outdated, "unknown": unknown, "error": cause(output) if result.code else "",
            "update_error": cause(os.fsdecode(update.stderr)) if has_failed else ""}


def _is_older(machine: Machine, version: str, other: str) -> bool:
    return version != other and not _run(machine, "dpkg", "--compare-versions", version, "lt",
                                         other).code


def _behind(machine: Machine, minimum: dict[str, str], options: list[str]) -> dict[str, list[str]]:
    behind = {}
    policy = _output(machine, "apt-cache", *options, "policy", *minimum)
    for name, text in re.findall(r"(?m)^(\S+):\n((?: .*\n)*)", policy):
        candidate = re.search(r"Candidate: (\d\S*)", text)
        if name in minimum and candidate and _is_older(machine, candidate[1], minimum[name]):
            # apt lists the newest version first. A negative priority forbids a version.
            offers = re.findall(r"(?m)^ (?:\*\*\*|   ) (\S+) \d+", text)
            behind[name] = [offer for offer in reversed(offers)
                            if not _is_older(machine, offer, minimum[name])]
    return behind


def _read_debconf(machine: Machine, name: str) -> dict[str, dict[str, str]]:
    path = f"/var/cache/debconf/{name}.dat"
    text = os.fsdecode(machine.files.read(path, MAX_SIZE)) if machine.files.exists(path) else ""
    records = (dict(re.findall(r"(?m)^(\w+): (.*)$", stanza)) for stanza in text.split("\n\n"))
    return {record["Name"]: record for record in records if "Name" in record}


@remote
def debconf_selections(machine: Machine, new: list[str], changed: list[str]) -> str:
    """Return the input for debconf-set-selections on the other node.

    new: packages that get this machine's answers, except for passwords.
    changed: packages whose scripts must not touch a database, because it may be the live
        database on another host.
    """
    templates = _read_debconf(machine, "templates")
    lines = []
    for name, question in _read_debconf(machine, "config").items():
        owners = [owner.partition(":")[0] for owner in question.get("Owners", "").split(", ")]
        kind = templates.get(question.get("Template", ""), {}).get("Type", "")
        if re.search(r"/dbconfig-(install|reinstall|upgrade)$", name):
            lines += [f"{owner} {name} boolean false" for owner in owners if owner in changed]
        elif kind in ("string", "boolean", "select", "multiselect") and "Value" in question \
                and "/internal/" not in name and "\\" not in question["Value"] \
                and not (kind == "string" and re.search("passw|secret", name)):
            lines += [f"{owner} {name} {kind} {question['Value']}"
                      for owner in owners if owner in new]
    return "".join(f"{line}\n" for line in lines)


@remote
def running_units(machine: Machine, packages: list[str]) -> list[str]:
    """Return the active services, timers and sockets of these packages."""
    paths = _output(machine, "dpkg-query", "--listfiles", *packages) if packages else ""
    units = re.findall(r"(?m)/systemd/system/([^/@\n]+\.(?:service|timer|socket))$", paths)
    return [unit for unit in sorted(set(units))
            if systemd.is_active(machine.children, unit, timeout=TIMEOUT)]


def _make_directory(machine: Machine) -> None:
    machine.files.make_directory(os.path.dirname(DIRECTORY))
    machine.files.make_directory(DIRECTORY, 0o700)


def _restore_policy(machine: Machine) -> None:
    path = machine.root + POLICY
    if os.path.isfile(path) and INSTALLING.encode() in machine.files.read(POLICY, MAX_SIZE):
        machine.files.remove(POLICY)
    if os.path.lexists(path + BACKUP_SUFFIX) and not os.path.lexists(path):
        os.rename(path + BACKUP_SUFFIX, path)
    machine.files.remove(INSTALLING)


def policy(exceptions: Sequence[str]) -> str:
    """Return a policy-rc.d that forbids every action.

    exceptions: script lines that allow particular actions.
    """
    return "\n".join([
        "#!/bin/sh", "# Temporary: mailha is installing packages.",
        f"if [ ! -e {INSTALLING} ]; then",
        f'    [ ! -x {POLICY}{BACKUP_SUFFIX} ] || exec {POLICY}{BACKUP_SUFFIX} "$@"',
        "    exit 0", "fi", *exceptions, "exit 101\n"])


@contextlib.contextmanager
def no_service_starts(machine: Machine, may_stop: Sequence[str] = ()) -> Iterator[None]:
    """Prevent package scripts from starting or stopping services.

    may_stop: the services that are being removed, which the scripts are allowed to stop.
    """
    _restore_policy(machine)
    try:
        if machine.files.exists(POLICY):
            os.rename(machine.root + POLICY, machine.root + POLICY + BACKUP_SUFFIX)
        machine.files.write_atomic(INSTALLING, b"")
        machine.files.write_atomic(POLICY, policy([
            f'case "$*" in *{shlex.quote(name)}*" stop"*) exit 0; esac' for name in may_stop
        ]).encode(), 0o755)
        yield
    finally:
        _restore_policy(machine)


def _run_logged(machine: Machine, *argv: str, stdin: str = "") -> str:
    """Run a program and log its output. Return the cause of a failure, or "" on success."""
    with open(machine.root + LOG, "ab") as log:
        log.write(os.fsencode(f"\n$ {shlex.join(argv)}\n"))
        start = log.tell()
    code = machine.children.run(
        ["sh", "-c", 'umask 022; exec "$@" >>"$0" 2>&1', machine.root + LOG, *argv],
        timeout=TIMEOUT, environment=UNATTENDED, stdin=os.fsencode(stdin), accept=range(256)).code
    output = os.fsdecode(machine.files.read(LOG, MAX_SIZE)[start:])
    return (cause(output) or f"exit code {code}") if code else ""


def _run_or_fail(machine: Machine, action: str, *argv: str, stdin: str = "") -> None:
    reason = _run_logged(machine, *argv, stdin=stdin)
    if reason:
        raise errors.Failed(f"cannot {action}: {reason}",
                            remedy=f"see {LOG}, fix the cause and repeat the command")


@remote
def repair(machine: Machine) -> None:
    """Resume an interrupted dpkg. install() handles the packages that dpkg cannot configure."""
    with no_service_starts(machine):
        _run_logged(machine, "dpkg", "--force-confold", "--configure", "--pending")


def _read_unfinished_tasks(machine: Machine) -> dict[str, list[str]]:
    if not machine.files.exists(UNFINISHED):
        return {"automatic": [], "start": []}
    return dict(json.loads(machine.files.read(UNFINISHED)))


@remote
def install(machine: Machine, requests: dict[str, str], remove: list[str], files: dict[str, Any],
            selections: str, automatic: list[str], start: list[str]) -> None:
    """Add the repositories, then download and install the packages.

    automatic: the packages that finish() will mark as automatically installed.
    start: the units that finish() will start.
    """
    _make_directory(machine)
    earlier = _read_unfinished_tasks(machine)
    machine.files.write_atomic(UNFINISHED, json.dumps({
        "automatic": sorted({*earlier["automatic"], *automatic}),
        "start": sorted({*earlier["start"], *start})}).encode())
    repository_files.write(machine, repository_files.missing_apt(machine, files))
    # Ignore errors here: if a package is needed from a broken repository, the download fails.
    _run_logged(machine, "apt-get", "update")
    _run_or_fail(machine, "set the debconf answers", "debconf-set-selections", stdin=selections)
    repair(machine)
    command = ["apt-get", *_INSTALL, *_arguments(requests),
               *([f"{name}-" for name in remove] or ["--no-remove"])]
    _run_or_fail(machine, "download the packages", *command, "--download-only")
    # Guess each service's name from its package: exim4-base provides the exim4 service.
    with no_service_starts(machine, sorted({name.partition("-")[0] for name in remove})):
        _run_or_fail(machine, "install the packages", *command)


@remote
def hold(machine: Machine, names: list[str]) -> None:
    """Keep apt from upgrading these packages."""
    _make_directory(machine)
    _run_or_fail(machine, "hold the packages", "apt-mark", "hold", *names)


@remote
def finish(machine: Machine) -> str:
    """Mark the dependencies as automatic, and start the base system's new services.

    Returns a remark for the administrator, or "".
    """
    _restore_policy(machine)
    tasks = _read_unfinished_tasks(machine)
    if tasks["automatic"]:
        _run_logged(machine, "apt-mark", "auto", *tasks["automatic"])
    failed = [unit for unit in tasks["start"]
              if _run(machine, "systemctl", "is-enabled", unit).stdout.strip() == b"enabled"
              and _run_logged(machine, "systemctl", "start", unit)]
    _output(machine, "sync")
    machine.files.remove(UNFINISHED)
    return f"{errors.join_names(failed)} did not start: see {LOG}" if failed else ""
