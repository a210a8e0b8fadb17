# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha storage``: what every path of a Cyrus stands on, and whether that is fit for mail.

The verdicts of ocf:mailha:cyrus-storage for people, before there is any cluster: on a new node, on
one whose start was refused, in a script that checks many. Nothing is written, and a dead server is
never waited for.
"""

from __future__ import annotations

import argparse
import json
import os
from typing import Any

from mailha.agent.values import Invalid, Path
from mailha.cli import target
from mailha.cluster import cib
from mailha.cluster.cib import Resource
from mailha.common import errors
from mailha.console.terminal import Negative, Terminal
from mailha.node.machine import Machine
from mailha.products.cyrus import profile, storage_report
from mailha.products.cyrus.imapd import Imapd
from mailha.products.cyrus.storage_agent import AGENT
from mailha.products.cyrus.storage_check import Verdict
from mailha.products.cyrus.storage_rules import (ANY_LASTING, BLOCK, EPHEMERAL, LASTING, PRODUCTS,
                                                 SPLIT, STRICT, WITH_STATE, Requirements)

DESCRIPTION = """\
List the paths in Cyrus's configuration with their mount and disks, and say if
Cyrus can use them. These are the verdicts of ocf:mailha:cyrus-storage, whose
parameters have the same names. It works with or without a cluster; only
RESOURCE needs one. On the standby node, where nothing is mounted, the paths
are unfit, as they should be. It never waits for a dead server or disk."""

MEANINGS = {
    BLOCK.name: "must be on a block device that is mounted for it",
    ANY_LASTING.name: "must be on a block device or on NFS, mounted for it",
    EPHEMERAL.name: "may be in memory or on the system's disk, but on no server",
    WITH_STATE.name: "as ephemeral, or on NFS if configdirectory may be there",
}
"""The rules in the words of the legend."""

EPILOG = "\n".join([
    "rules (the column RULE; --policy and --profile say which path has which):",
    *(f"  {name:<11} {words}" for name, words in MEANINGS.items()),
    "With --no-require-mount, the disk of the system is as good as another one.",
    "",
    "verdicts:",
    "  fit         Cyrus may start on it ('fit, missing': it does not exist yet)",
    "  UNFIT       it may not; the line below says why",
    "  UNKNOWN     it could not be found out; the line below says why",
    "",
    "exit code:",
    "  0  all paths are fit",
    "  1  at least one is unfit",
    "  2  the command line is wrong",
    "  3  it could not be found out: no configuration, no answer from a disk",
])

TYPE = f"ocf:mailha:{AGENT.name}"

HEADING = ("PATH", "FOR", "RULE", "MOUNT", "TYPE", "ON", "VERDICT")

FORMAT = 1
"""Of the JSON document. Members are only added to it; what is there keeps its meaning."""

TROUBLE = 3
"""The exit code where there is no answer."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument("resource", metavar="RESOURCE", nargs="?",
                        help="a resource of ocf:mailha:cyrus-storage, whose parameters count in "
                             "place of the defaults")
    parser.add_argument("--json", action="store_true", help="print a JSON document, for programs")
    parser.add_argument("--policy", choices=(STRICT, SPLIT),
                        help=f"what may be on NFS: nothing ({STRICT}, the default), or messages, "
                             f"archive and configdirectory ({SPLIT})")
    parser.add_argument("--profile", choices=tuple(PRODUCTS),
                        help="the product that Cyrus is part of (default: cyrus)")
    parser.add_argument("--imapd-conf", metavar="FILE",
                        help=f"Cyrus's configuration (default: {profile.CONFIGURATION})")
    parser.add_argument("--partitions-file", metavar="FILE",
                        help="BlueMind's file with more partitions (default: "
                             f"{profile.PARTITIONS})")
    parser.add_argument("--paths", metavar="PATH[,PATH...]", action="append",
                        help="further paths that must be on block devices; may be repeated")
    parser.add_argument("--device", metavar="[PATH=]DEVICE[,...]", action="append",
                        help="what must be mounted: for everything that must be on a block device, "
                             "or at and below PATH; /dev/..., UUID=..., LABEL=... or "
                             "SERVER:/EXPORT; may be repeated")
    parser.add_argument("--no-require-mount", dest="require_mount", action="store_const",
                        const="false", help="take directories on the disk of the operating "
                        "system, too, if they exist")


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it. For others an error names what they may not read."""
    return False


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Print the table or the document.

    Raises Negative if a path is unfit, Invalid for a value that its option does not take, and
    errors.Failed if anything cannot be found out.
    """
    requirements = _requirements(machine, options)
    try:
        imapd, verdicts = storage_report.check_storage(machine, requirements)
    except errors.MailhaError as error:
        if options.json:
            _print_json(terminal, {**_head(requirements), "fit": False, "error": str(error)})
        raise
    if options.json:
        _print_json(terminal, _document(requirements, imapd, verdicts))
    else:
        _print_table(terminal, requirements.warnings(imapd), verdicts)
    unfit = [each.path for each in verdicts if each.error is None and not each.fit]
    unclear = [each.path for each in verdicts if each.error is not None]
    if unfit:
        raise Negative(f"{len(unfit)} of {len(verdicts)} paths are unfit for Cyrus on this node: "
                       + ", ".join(unfit))
    if unclear:
        raise errors.Failed(f"of {len(unclear)} of {len(verdicts)} paths it could not be found out "
                            f"whether they are fit: {', '.join(unclear)}")


def _requirements(machine: Machine, options: argparse.Namespace) -> Requirements:
    """Return what the command line requires, and for the rest the resource or the defaults.

    Raises Invalid for a value that its option does not take, errors.Failed for such a one of the
    resource.
    """
    resource = _resource(machine, options.resource) if options.resource else None
    values: dict[str, Any] = {}
    for parameter in AGENT.parameters:
        given = getattr(options, parameter.name)
        text = " ".join(given) if isinstance(given, list) else given
        try:
            if text is not None:
                values[parameter.name] = parameter.type.parse(
                    _from_here(text) if isinstance(parameter.type, Path) else text)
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
    """Return a resource of the cluster that is run by the agent of the same verdicts."""
    target.check_name(name)
    configuration = cib.read(machine, target.CIB_TIMEOUT)
    found = cib.find(configuration, name)
    if found is None:
        raise target.unknown(configuration, name, [TYPE])
    if found.agent != TYPE:
        raise errors.Failed(f"'{name}' is run by {found.agent} and not by {TYPE}",
                            remedy="name the resource that examines the storage, or none")
    return found


def _value(resource: Resource, parameter: str) -> str | None:
    """Return a parameter of a resource as it is written, None if it is not set."""
    values = resource.values(parameter)
    if len(values) > 1:
        raise errors.Failed(f"parameter {parameter} of '{resource.identifier}' depends on a rule",
                            remedy=f"give the value with --{parameter.replace('_', '-')}")
    return next(iter(values), None)


def _from_here(path: str) -> str:
    """Return a path of the command line from / on.

    The kernel gives the directory in which we are without symbolic links, so that ".." at the
    beginning means what it says.
    """
    if path.startswith("/") or not path.strip():
        return path
    here = os.getcwd()
    while path.startswith(("./", "../")):
        first, _, path = path.partition("/")
        here = here.rpartition("/")[0] if first == ".." else here
    return f"{here.rstrip('/')}/{path}"


def _print_table(terminal: Terminal, warnings: list[str], verdicts: list[Verdict]) -> None:
    """Print what people read, and each warning to stderr."""
    rows: list[tuple[str, ...]] = [HEADING]
    notes = [""]
    for each in verdicts:
        row = (each.path, ", ".join(each.target.names), each.target.rule.name, each.mount_point,
               each.type, " > ".join(each.chain) or each.source, _result(each))
        rows.append(tuple(errors.printable(cell) or "-" for cell in row))
        notes.append("" if each.fit else errors.printable(_reason(each)))
    terminal.table(rows, notes)
    terminal.line("")
    terminal.items([(name, words) for name, words in MEANINGS.items()
                    if any(each.target.rule.name == name for each in verdicts)])
    for warning in dict.fromkeys([*warnings, *(one for each in verdicts for one in each.warnings)]):
        terminal.warn(warning)


def _result(found: Verdict) -> str:
    """Return the verdict for the table."""
    if found.error is not None:
        return "UNKNOWN"
    if not found.fit:
        return "UNFIT"
    # What means nothing after a restart is missing before every first start.
    return "fit, missing" if found.exists is False and found.target.rule.name in LASTING \
        else "fit"


def _reason(found: Verdict) -> str:
    """Return why a path is not fit, with the remedy, in one sentence."""
    if found.error is not None:
        return str(found.error)
    return f"{found.reason}; {found.remedy}" if found.remedy else found.reason


def _print_json(terminal: Terminal, document: dict[str, Any]) -> None:
    """Print a document. It is plain ASCII: a path need not be UTF-8."""
    terminal.line(json.dumps(document, indent=2))


def _document(requirements: Requirements, imapd: Imapd, verdicts: list[Verdict]) -> dict[str, Any]:
    """Return the JSON document."""
    return {
        **_head(requirements),
        "files": imapd.files,
        "fit": all(each.fit for each in verdicts),
        "warnings": requirements.warnings(imapd),
        "rules": MEANINGS,
        "paths": [_entry(each) for each in verdicts]}


def _entry(found: Verdict) -> dict[str, Any]:
    """Return what the document says of one path."""
    head = {"path": found.path, "for": list(found.target.names), "rule": found.target.rule.name}
    if found.error is not None:
        return {**head, "fit": None, "error": str(found.error)}
    return {**head, "resolved": found.real, "mount": found.mount_point, "type": found.type,
            "source": found.source, "chain": list(found.chain), "exists": found.exists,
            "fit": found.fit, "reason": found.reason, "remedy": found.remedy,
            "warnings": list(found.warnings)}


def _head(requirements: Requirements) -> dict[str, Any]:
    """Return what every document begins with."""
    return {"format": FORMAT, "policy": requirements.policy,
            "imapd_conf": requirements.configuration}
