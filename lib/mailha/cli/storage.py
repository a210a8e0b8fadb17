# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha storage``: show the mount and disks of every Cyrus path, and whether they are suitable.

It runs the checks of ocf:mailha:cyrus-storage without a cluster: on a new node, on a node where a
start was refused, or in a script. It writes nothing, and does not hang on a dead NFS server.
"""

from __future__ import annotations

import argparse
import json
import os
from typing import Any

from mailha.agent.values import Invalid, Path
from mailha.cluster import cib
from mailha.cluster.cib import Resource
from mailha.common import errors
from mailha.console.terminal import NegativeAnswer, Terminal
from mailha.node.machine import Machine
from mailha.products import target
from mailha.products.cyrus import profile, storage_report
from mailha.products.cyrus.imapd import Imapd
from mailha.products.cyrus.storage_agent import AGENT
from mailha.products.cyrus.storage_check import Verdict
from mailha.products.cyrus.storage_rules import (ANY_LASTING, BLOCK, EPHEMERAL, LASTING, PRODUCTS,
                                                 SPLIT, STRICT, WITH_STATE, Requirements)

DESCRIPTION = """\
List the paths in Cyrus's configuration with their mounts and disks, and show
whether Cyrus can use them. The checks are those of ocf:mailha:cyrus-storage,
and the options are named after its parameters. A cluster is needed only if you
specify RESOURCE. On the standby no disk is mounted, so unfit paths are normal
there. The command never waits for a dead server or disk."""

RULE_DESCRIPTIONS = {
    BLOCK.name: "must be on a separately mounted block device",
    ANY_LASTING.name: "must be on a separately mounted block device or on NFS",
    EPHEMERAL.name: "may be in memory or on the system disk, but not on a file server",
    WITH_STATE.name: "as ephemeral, or on NFS if configdirectory may be there",
}
"""The description of each rule, for the legend."""

EPILOG = "\n".join([
    "rules (the RULE column; --policy and --profile select the rule for each path):",
    *(f"  {name:<11} {words}" for name, words in RULE_DESCRIPTIONS.items()),
    "With --no-require-mount, the system disk is accepted like any other disk.",
    "",
    "verdicts:",
    "  fit         Cyrus may start on it ('fit, missing': it does not exist yet)",
    "  UNFIT       Cyrus must not start on it; the next line gives the reason",
    "  UNKNOWN     the path could not be checked; the next line gives the reason",
    "",
    "exit code:",
    "  0  all paths are fit",
    "  1  at least one path is unfit",
    "  2  the command line is wrong",
    "  3  the check failed: no configuration, or a disk is not responding",
])

RESOURCE_TYPE = f"ocf:mailha:{AGENT.name}"

HEADING = ("PATH", "FOR", "RULE", "MOUNT", "TYPE", "ON", "VERDICT")

FORMAT = 1
"""The version of the JSON document. Keys may be added, but existing keys keep their meaning."""

TROUBLE = 3
"""The exit code if the check cannot be run."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the arguments to the parser."""
    parser.add_argument("resource", metavar="RESOURCE", nargs="?",
                        help="an ocf:mailha:cyrus-storage resource, whose parameters replace the "
                             "defaults")
    parser.add_argument("--json", action="store_true", help="print a JSON document, for programs")
    parser.add_argument("--policy", choices=(STRICT, SPLIT),
                        help=f"what may be on NFS: nothing ({STRICT}, the default), or messages, "
                             f"archive and configdirectory ({SPLIT})")
    parser.add_argument("--profile", choices=tuple(PRODUCTS),
                        help="the product that Cyrus is part of (default: cyrus)")
    parser.add_argument("--imapd-conf", metavar="FILE",
                        help=f"Cyrus's configuration (default: {profile.CONFIGURATION})")
    parser.add_argument("--partitions-file", metavar="FILE",
                        help="BlueMind's file of additional partitions (default: "
                             f"{profile.PARTITIONS})")
    parser.add_argument("--paths", metavar="PATH[,PATH...]", action="append",
                        help="additional paths that must be on block devices; may be repeated")
    parser.add_argument("--device", metavar="[PATH=]DEVICE[,...]", action="append",
                        help="the device that must be mounted, as /dev/..., UUID=..., LABEL=... or "
                             "SERVER:/EXPORT; applies to PATH and everything below it, or else to "
                             "all paths that must be on a block device; may be repeated")
    parser.add_argument("--no-require-mount", dest="require_mount", action="store_const",
                        const="false", help="also accept existing directories on the system disk")


def needs_root(options: argparse.Namespace) -> bool:
    """Root is not required. If a user cannot read a file, the error message names that file."""
    return False


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Print the table or the JSON document.

    Raises NegativeAnswer if a path is unfit, Invalid for an invalid option value, or errors.Failed
    if a check cannot be run.
    """
    requirements = _requirements(machine, options)
    try:
        imapd, verdicts = storage_report.check_storage(machine, requirements)
    except errors.MailhaError as error:
        if options.json:
            _print_json(terminal, {**_common_keys(requirements), "fit": False, "error": str(error)})
        raise
    if options.json:
        _print_json(terminal, _document(requirements, imapd, verdicts))
    else:
        _print_table(terminal, requirements.warnings(imapd), verdicts)
    unfit = [verdict.path for verdict in verdicts if verdict.error is None and not verdict.fit]
    unknown = [verdict.path for verdict in verdicts if verdict.error is not None]
    if unfit:
        raise NegativeAnswer(f"{len(unfit)} of {len(verdicts)} paths are unfit for Cyrus on this "
                             "node: " + ", ".join(unfit))
    if unknown:
        raise errors.Failed(f"{len(unknown)} of {len(verdicts)} paths could not be checked: "
                            + ", ".join(unknown))


def _requirements(machine: Machine, options: argparse.Namespace) -> Requirements:
    """Return the requirements. Options override the resource, which overrides the defaults.

    Raises Invalid for an invalid option value, or errors.Failed for an invalid resource parameter.
    """
    resource = _resource(machine, options.resource) if options.resource else None
    values: dict[str, Any] = {}
    for parameter in AGENT.parameters:
        option_value = getattr(options, parameter.name)
        text = " ".join(option_value) if isinstance(option_value, list) else option_value
        try:
            if text is not None:
                values[parameter.name] = parameter.type.parse(
                    _absolute(text) if isinstance(parameter.type, Path) else text)
                continue
        except Invalid as error:
            raise Invalid(f"--{parameter.name.replace('_', '-')}: {error}") from None
        text = _value(resource, parameter.name) if resource is not None else None
        try:
            values[parameter.name] = parameter.type.parse(text) if text \
                else parameter.default_value()
        except Invalid as error:
            raise errors.Failed(f"parameter {parameter.name} of '{options.resource}': {error}",
                                remedy="correct it in the cluster") from None
    return Requirements(values)


def _resource(machine: Machine, name: str) -> Resource:
    """Return the ocf:mailha:cyrus-storage resource with this name."""
    target.validate_name(name)
    configuration = cib.read(machine, target.CIB_TIMEOUT)
    resource = cib.find(configuration, name)
    if resource is None:
        raise target.unknown_resource_error(configuration, name, [RESOURCE_TYPE])
    if resource.agent != RESOURCE_TYPE:
        raise errors.Failed(f"'{name}' is run by {resource.agent} and not by {RESOURCE_TYPE}",
                            remedy="specify the resource that checks the storage, or none")
    return resource


def _value(resource: Resource, parameter: str) -> str | None:
    """Return the unparsed value of a resource parameter, or None if it is not set."""
    values = resource.values(parameter)
    if len(values) > 1:
        raise errors.Failed(f"parameter {parameter} of '{resource.identifier}' depends on a rule",
                            remedy=f"specify the value with --{parameter.replace('_', '-')}")
    return next(iter(values), None)


def _absolute(path: str) -> str:
    """Return the absolute form of a path from the command line.

    getcwd() returns a path without symbolic links, so a leading ".." can be resolved textually.
    """
    if path.startswith("/") or not path.strip():
        return path
    directory = os.getcwd()
    while path.startswith(("./", "../")):
        first, _, path = path.partition("/")
        directory = directory.rpartition("/")[0] if first == ".." else directory
    return f"{directory.rstrip('/')}/{path}"


def _print_table(terminal: Terminal, warnings: list[str], verdicts: list[Verdict]) -> None:
    """Print the table, and each warning to stderr."""
    rows: list[tuple[str, ...]] = [HEADING]
    notes = [""]
    for verdict in verdicts:
        row = (verdict.path, ", ".join(verdict.target.names), verdict.target.rule.name,
               verdict.mount_point,
               verdict.type, " > ".join(verdict.chain) or verdict.source, _format_verdict(verdict))
        rows.append(tuple(errors.printable(cell) or "-" for cell in row))
        notes.append("" if verdict.fit else errors.printable(_reason(verdict)))
    terminal.table(rows, notes)
    terminal.line("")
    terminal.items([(name, words) for name, words in RULE_DESCRIPTIONS.items()
                    if any(verdict.target.rule.name == name for verdict in verdicts)])
    path_warnings = [warning for verdict in verdicts for warning in verdict.warnings]
    for warning in dict.fromkeys([*warnings, *path_warnings]):
        terminal.warn(warning)


def _format_verdict(verdict: Verdict) -> str:
    """Return the verdict for the table."""
    if verdict.error is not None:
        return "UNKNOWN"
    if not verdict.fit:
        return "UNFIT"
    # Report "missing" only for persistent data. Cyrus creates its temporary directories when it
    # starts, so it is normal that they do not exist yet.
    return "fit, missing" if verdict.exists is False and verdict.target.rule.name in LASTING \
        else "fit"


def _reason(verdict: Verdict) -> str:
    """Return why a path is not fit, with the remedy, in one sentence."""
    if verdict.error is not None:
        return str(verdict.error)
    return f"{verdict.reason}; {verdict.remedy}" if verdict.remedy else verdict.reason


def _print_json(terminal: Terminal, document: dict[str, Any]) -> None:
    """Print a JSON document in plain ASCII, because a path might not be valid UTF-8."""
    terminal.line(json.dumps(document, indent=2))


def _document(requirements: Requirements, imapd: Imapd, verdicts: list[Verdict]) -> dict[str, Any]:
    """Return the JSON document."""
    return {
        **_common_keys(requirements),
        "files": imapd.files,
        "fit": all(verdict.fit for verdict in verdicts),
        "warnings": requirements.warnings(imapd),
        "rules": RULE_DESCRIPTIONS,
        "paths": [_entry(verdict) for verdict in verdicts]}


def _entry(verdict: Verdict) -> dict[str, Any]:
    """Return the JSON entry of one path."""
    head = {"path": verdict.path, "for": list(verdict.target.names),
            "rule": verdict.target.rule.name}
    if verdict.error is not None:
        return {**head, "fit": None, "error": str(verdict.error)}
    return {**head, "resolved": verdict.real, "mount": verdict.mount_point, "type": verdict.type,
            "source": verdict.source, "chain": list(verdict.chain), "exists": verdict.exists,
            "fit": verdict.fit, "reason": verdict.reason, "remedy": verdict.remedy,
            "warnings": list(verdict.warnings)}


def _common_keys(requirements: Requirements) -> dict[str, Any]:
    """Return the keys that every document begins with."""
    return {"format": FORMAT, "policy": requirements.policy,
            "imapd_conf": requirements.configuration}
