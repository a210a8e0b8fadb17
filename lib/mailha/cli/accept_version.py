# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha accept-version``: the administrator's approval that a newer release may open the data.

A start refuses a release that is newer than what last ran on the data, because it would upgrade the
database and there is no way back. This command gives the approval that such a start waits for: for
the version that is installed on this node now, on this node, for one start.

It says what it can find out. What last ran is known only where the data is mounted, and where it
shows that no approval is needed, or that none would help, none is given.
"""

from __future__ import annotations

import argparse
import time

from mailha.cli import target
from mailha.cluster.cib import every, without_instance
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.products.catalog import MAIL_SERVERS
from mailha.products.product import ManagedResource
from mailha.services import data, release
from mailha.services.release import Record

DESCRIPTION = """\
Allow the release of the mail server on this node to upgrade the data of RESOURCE at its next start
here. There is no way back: make a backup first. The approval is valid for one start of this version
on this node."""

PACKAGES_TIMEOUT = 30.0
DISK_TIMEOUT = 5.0
"""Seconds for the database of packages, and for each look at the data's disk."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Give the parser its arguments."""
    parser.add_argument("resource", metavar="RESOURCE", help="name of the resource in the cluster")
    target.declare_product(parser, MAIL_SERVERS)
    way = parser.add_mutually_exclusive_group()
    way.add_argument("--show", action="store_true", help="only show which version is accepted")
    way.add_argument("--restored", action="store_true",
                     help="the data are from a backup of the installed version, although a newer "
                          "one ran last")
    way.add_argument("--withdraw", action="store_true", help="withdraw the approval")


def needs_root(options: argparse.Namespace) -> bool:
    """Tell whether only root may do it."""
    return not options.show


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Give, show or withdraw the approval. Raises errors.MailhaError."""
    if options.show:
        _show(machine, terminal, options.resource)
    elif options.withdraw:
        _withdraw(machine, terminal, options.resource)
    else:
        found = target.find(machine, terminal, options.resource, options.product,
                            MAIL_SERVERS)
        _accept(machine, terminal, found, restored=options.restored)


def _accept(machine: Machine, terminal: Terminal, resource: ManagedResource, *, restored: bool
            ) -> None:
    """Give the approval, where it is of use, and say what follows from it."""
    _require_upgrading_service(resource)
    product = resource.product
    installed = product.version_of(machine, resource, PACKAGES_TIMEOUT)
    before, known = _last_run(machine, resource)
    if before is not None:
        if installed.older(before.version) and restored:
            release.accept(machine, resource.name, installed, restored=True)
            _tell_restored(terminal, resource, installed, before)
            return
        if installed.older(before.version):
            raise errors.Failed(
                f"{product.name} {installed} on this node is older than {before.version}, which "
                f"ran on this data on node '{before.node}': no approval can help",
                remedy=release.update_remedy(installed, before.version, resource.name))
        if not installed.newer_release(before.version):
            terminal.say(f"{product.name} {installed} on this node needs no approval: {known}, "
                         "which is the same release.")
            return
    release.accept(machine, resource.name, installed, restored=restored)
    terminal.say(f"Accepted: {product.name} {installed}, which is installed on this node, may open "
                 f"the data of '{resource.name}'.")
    terminal.say()
    terminal.say(f"{known[:1].upper()}{known[1:]}.")
    terminal.say()
    _explain(terminal, resource, installed, certain=before is not None)
    caution = product.caution(before.version if before else None, installed)
    if caution:
        terminal.warn(caution)


def _tell_restored(terminal: Terminal, resource: ManagedResource, installed: Version, before: Record
                   ) -> None:
    """Say what the approval for restored data means."""
    terminal.say(f"Accepted: {resource.product.name} {installed} may start over the data of "
                 f"'{resource.name}', whose record still names {before.version} (node "
                 f"'{before.node}'), because a backup of {installed} has been restored. If that is "
                 "not so, the start destroys them.")
    terminal.say()
    terminal.say("Restore the database and the directories from one and the same backup. Then let "
                 "the cluster try again:")
    terminal.line(f"     crm_resource --cleanup -r {without_instance(resource.name)}")
    terminal.say()
    terminal.say("Until that start you can take that back:")
    terminal.line(f"     mailha accept-version --withdraw {resource.name}")


def _explain(terminal: Terminal, resource: ManagedResource, installed: Version, *, certain: bool
             ) -> None:
    """Say what happens next and what there is to do. certain: that it is an upgrade."""
    terminal.say(("The" if certain else "If it was an older release, the")
                 + f" next start of '{resource.name}' on this node upgrades the database. There is "
                   "no way back to the older release, on any node.")
    terminal.items([
        (" 1.", "Make a backup of the database and of the data directory now, with 'mailha backup' "
                "on the active node."),
        (" 2.", f"Install {installed} on the other nodes as well: what they have now could not "
                "take over any more."),
        (" 3.", "If a start was refused here, let the cluster try again:")])
    terminal.line(f"     crm_resource --cleanup -r {without_instance(resource.name)}")
    terminal.items([(" 4.", "If the mail runs on the other node of a pair, move it here:")])
    terminal.line("     mailha switchover --ignore version-differs --ignore config-sync")
    terminal.say()
    terminal.say("Until that start you can take that back:")
    terminal.line(f"     mailha accept-version --withdraw {resource.name}")


def _require_upgrading_service(resource: ManagedResource) -> None:
    """Refuse a resource that never asks for approval, because it runs no service with the data."""
    product = resource.product
    if resource.cib is None or any(map(product.upgrades_data, resource.possible("services"))):
        return
    keepers = []
    for each in every(resource.cib):
        if each.agent == product.type:
            other = ManagedResource(each.identifier, product, resource.cib, each)
            if any(map(product.upgrades_data, other.possible("services"))):
                keepers.append(f"'{each.identifier}'")
    raise errors.Failed(
        f"'{resource.name}' does not run {product.name}'s {product.keeper}, which alone upgrades "
        "the data, so it never asks for a version to be accepted",
        remedy=f"name {' or '.join(keepers)}" if keepers else "")


def _last_run(machine: Machine, resource: ManagedResource) -> tuple[Record | None, str]:
    """Return the record of what last ran on the data, and a sentence about it.

    Nothing is written, and a disk that does not answer keeps nobody waiting for long.
    """
    directories = resource.product.data_directories(machine, resource)
    if len(directories) > 1:
        return None, "what last ran is not known: data_dir depends on a rule"
    if not directories:
        return None, "what last ran is not known: data_dir is not set"
    directory = directories[0]
    try:
        if resource.possible("require_mount") != [False]:
            data.require(machine, directory, timeout=DISK_TIMEOUT)
        record = release.read(machine, directory, DISK_TIMEOUT)
    except errors.MailhaError as error:
        return None, f"what last ran on the data is not known here: {error.reason}"
    if record is None:
        return None, f"there is no record of what last ran on the data in {directory}"
    when = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(record.when))
    return record, (f"{resource.product.name} {record.version} last ran on the data, on node "
                    f"'{record.node}', started {when}")


def _show(machine: Machine, terminal: Terminal, name: str) -> None:
    """Show the version that is accepted for a resource, and which one is installed."""
    approvals = _approvals(machine, name)
    for each in approvals:
        version = release.accepted_version(machine, each)
        if version is None:
            continue    # a start has just used it up
        terminal.say(f"Version {version} is accepted for the next start of '{each}' on this node.")
        _compare(machine, terminal, version)
    if not approvals:
        terminal.say(f"No version is accepted for '{name}' on this node.")


def _compare(machine: Machine, terminal: Terminal, version: Version) -> None:
    """Say whether the accepted version is one that is installed here."""
    silent = []
    for product in MAIL_SERVERS:
        try:
            installed = product.installed_version(machine, PACKAGES_TIMEOUT)
        except errors.MailhaError as error:
            silent.append(error.reason)
            continue
        if installed.text == version.text:
            terminal.say(f"It is the {product.name} that is installed on this node.")
        else:
            terminal.say(f"But {product.name} {installed} is installed on this node: call 'mailha "
                         "accept-version' again if you mean that one.")
    if len(silent) == len(MAIL_SERVERS):
        for reason in silent:
            terminal.say(f"{reason}.")


def _withdraw(machine: Machine, terminal: Terminal, name: str) -> None:
    """Withdraw the approvals of a resource, whether the cluster has it or not."""
    approvals = _approvals(machine, name)
    for each in approvals:
        if release.consume(machine, each):
            terminal.say(f"Withdrawn: no version is accepted for '{each}' on this node any more.")
    if not approvals:
        terminal.say(f"No version was accepted for '{name}' on this node.")


def _approvals(machine: Machine, name: str) -> list[str]:
    """Return the names under which there are approvals for a resource, instances included.

    The CIB is not asked: an approval may be left of a resource that has been deleted.
    """
    target.check_name(name)
    plain = without_instance(name)
    return [each for each in machine.files.names(release.DIRECTORY)
            if not each.startswith(".") and without_instance(each) == plain]
