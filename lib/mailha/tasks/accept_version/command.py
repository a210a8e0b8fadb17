# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha accept-version``: allow a newer release of the mail server to upgrade the data."""

from __future__ import annotations

import argparse

from mailha.cluster.cib import without_instance
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.products import target
from mailha.products.catalog import MAIL_SERVERS
from mailha.products.product import ManagedResource
from mailha.services import release
from mailha.services.release import Record
from mailha.tasks.accept_version import approval

DESCRIPTION = """\
Allow the release of the mail server that is installed on this node to upgrade the data of RESOURCE
at its next start. The upgrade cannot be undone, so make a backup first. The approval is valid for
one start of this version on this node."""


def declare(parser: argparse.ArgumentParser) -> None:
    """Add the arguments to the parser."""
    parser.add_argument("resource", metavar="RESOURCE", help="name of the resource in the cluster")
    target.add_product_option(parser, MAIL_SERVERS)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--show", action="store_true", help="only show which version is accepted")
    mode.add_argument("--restored", action="store_true",
                      help="the data were restored from a backup of the installed version, "
                           "although a newer version ran last")
    mode.add_argument("--withdraw", action="store_true", help="withdraw the approval")


def needs_root(options: argparse.Namespace) -> bool:
    """Root is required, except to show the approval."""
    return not options.show


def run(machine: Machine, terminal: Terminal, options: argparse.Namespace) -> None:
    """Grant, show or withdraw the approval. Raises errors.MailhaError."""
    target.validate_name(options.resource)
    if options.show:
        _show(machine, terminal, options.resource)
    elif options.withdraw:
        _withdraw(machine, terminal, options.resource)
    else:
        resource = target.find(machine, options.resource, options.product, MAIL_SERVERS,
                               terminal.warn)
        _accept(machine, terminal, resource, restored=options.restored)


def _accept(machine: Machine, terminal: Terminal, resource: ManagedResource, *, restored: bool
            ) -> None:
    """Grant the approval if it is needed, and explain the consequences."""
    product = resource.product
    installed, last_run, history, is_needed = approval.approve(machine, resource, restored=restored)
    if not is_needed:
        terminal.say(f"{product.name} {installed} on this node needs no approval: {history}, "
                     "which is the same release.")
    elif last_run is not None and installed.older(last_run.version):
        _explain_restore(terminal, resource, installed, last_run)
    else:
        terminal.say(f"Accepted: {product.name} {installed}, which is installed on this node, may "
                     f"open the data of '{resource.name}'.")
        terminal.say()
        terminal.say(f"{history[:1].upper()}{history[1:]}.")
        terminal.say()
        _explain_upgrade(terminal, resource, installed, is_known_upgrade=last_run is not None)
        if caution := product.caution(last_run.version if last_run else None, installed):
            terminal.warn(caution)


def _explain_restore(terminal: Terminal, resource: ManagedResource, installed: Version,
                     last_run: Record) -> None:
    """Print the consequences of an approval for restored data."""
    terminal.say(f"Accepted: {resource.product.name} {installed} may open the data of "
                 f"'{resource.name}', because a backup of {installed} has been restored. The "
                 f"record still names {last_run.version} (node '{last_run.node}'). If the backup "
                 "has not been restored, the next start will destroy the data.")
    terminal.say()
    terminal.say("Restore the database and the directories from the same backup. Then let the "
                 "cluster try again:")
    terminal.line(f"     crm_resource --cleanup -r {without_instance(resource.name)}")
    _explain_withdrawal(terminal, resource)


def _explain_upgrade(terminal: Terminal, resource: ManagedResource, installed: Version, *,
                     is_known_upgrade: bool) -> None:
    """Print the next steps.

    is_known_upgrade: False if it is unknown which version last ran on the data.
    """
    terminal.say(("The" if is_known_upgrade else "If it was an older release, the")
                 + f" next start of '{resource.name}' on this node upgrades the database. After "
                   "that, no node can go back to the older release.")
    terminal.items([
        (" 1.", "Make a backup of the database and of the data directory now, with 'mailha backup "
                "-- PROGRAM' on the active node."),
        (" 2.", f"Install {installed} on the other nodes as well. With their current version they "
                "can no longer take over."),
        (" 3.", "If a start was refused here, let the cluster try again:")])
    terminal.line(f"     crm_resource --cleanup -r {without_instance(resource.name)}")
    terminal.items([(" 4.", "If the other node of a pair is active, switch over to this node:")])
    terminal.line("     mailha switchover --ignore version-differs --ignore config-sync \\")
    terminal.line("         --ignore file-differs")
    _explain_withdrawal(terminal, resource)


def _explain_withdrawal(terminal: Terminal, resource: ManagedResource) -> None:
    terminal.say()
    terminal.say("Until that start you can withdraw the approval:")
    terminal.line(f"     mailha accept-version --withdraw {resource.name}")


def _show(machine: Machine, terminal: Terminal, resource: str) -> None:
    """Show the version that is accepted for a resource, and the installed version."""
    names = approval.approved_names(machine, resource)
    for name in names:
        version = release.accepted_version(machine, name)
        if version is None:
            continue    # the resource has just started, which used up the approval
        terminal.say(f"Version {version} is accepted for the next start of '{name}' on this node.")
        _show_installed_version(machine, terminal, version)
    if not names:
        terminal.say(f"No version is accepted for '{resource}' on this node.")


def _show_installed_version(machine: Machine, terminal: Terminal, accepted: Version) -> None:
    """Print whether the accepted version is installed on this node."""
    versions, failures = approval.installed_versions(machine)
    for product, installed in versions.items():
        if installed.text == accepted.text:
            terminal.say(f"This version of {product} is installed on this node.")
        else:
            terminal.say(f"But {product} {installed} is installed on this node: run 'mailha "
                         "accept-version' again to accept that version.")
    if not versions:
        for reason in failures:
            terminal.say(f"{reason}.")


def _withdraw(machine: Machine, terminal: Terminal, resource: str) -> None:
    """Withdraw the approvals for a resource, even if it no longer exists in the cluster."""
    names = approval.approved_names(machine, resource)
    for name in names:
        if release.remove_approval(machine, name):
            terminal.say(f"Withdrawn: no version is accepted for '{name}' on this node any more.")
    if not names:
        terminal.say(f"No version was accepted for '{resource}' on this node.")
