# SPDX-License-Identifier: GPL-2.0-or-later
"""Give the site's accounts the sudo rights of the original; see mailha.check.needs.sudo.

Each account gets a file that names only this account. sudo first reads that file in a private mount
namespace, so a rule that would grant something else is never in force.
"""

from __future__ import annotations

from dataclasses import asdict
from typing import Any, Mapping

from mailha.check.needs import sudo
from mailha.check.needs.sudo import SudoAccount, SudoRights
from mailha.common import errors
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import Node, local, shell
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.services import contents
from mailha.site.model.model import Pair
from mailha.steps.step import Step

Rules = Mapping[str, Any]
"""The members of each SudoAccount on the original, by name."""

WITH_FILE = """cd "${1%/*}"; mount -n -t tmpfs -o mode=750 trial "$PWD"; cp -a . "$PWD"
rm -f "$1"; umask 337; cat >"$1"; visudo -c -f "$1" >/dev/null; shift; exec "$@"
"""
"""Covers a directory with a copy, writes stdin to a file in the copy, and runs a command."""


@remote
def read(machine: Machine, listed: str) -> dict[str, Any]:
    """Return the Rules of this machine."""
    rules = {}
    for name, account in sudo.read(machine, contents.parse(listed)).items():
        if account.is_of_site and (account.rights.rules or account.error):
            if account.unverified:
                account.error = f"{account.unverified[0]} is itself a copy that was never verified"
            rules[name] = asdict(account)
    return rules


def from_backup(recorded: Rules) -> dict[str, Any]:
    """Return the Rules of a backup. Those without any default were recorded from sudo-rs."""
    rules = {}
    for name, members in recorded.items():
        account = documents.load(SudoAccount, members)
        if not account.error and not account.rights.defaults:
            account.rights = SudoRights()
            account.error = "the backup does not record sudo's defaults"
        rules[name] = asdict(account)
    return rules


@remote
def _missing(machine: Machine, rules: Rules) -> Rules:
    def is_equal(name: str) -> bool:
        original = documents.load(SudoAccount, rules[name]).rights
        try:
            return bool(original.rules) and sudo.ask(machine, name) == original
        except errors.Failed:  # sudo or the account is not installed yet
            return False

    return {name: rules[name] for name in rules if not is_equal(name)}


def lacking(pair: Pair) -> Rules:
    """Return the site's accounts that have other rights on the standby."""
    rules = pair.active.call(read, listed=pair.site.contents.to_json())
    return pair.standby.call(_missing, rules=rules) if rules else {}


def describe(rules: Rules) -> list[str]:
    """Return the rights that a node gets, for the administrator to confirm."""
    texts = []
    for name, members in rules.items():
        account = documents.load(SudoAccount, members)
        texts.append(
            _by_hand(name, account, account.error) if account.error else _quote(name, account)
        )
    return texts


def _quote(name: str, account: SudoAccount) -> str:
    rules = "; ".join(f"{name} ALL={rule}" for rule in account.rights.rules)
    rules = rules or f"the rules for {name}"
    return errors.printable(f"{rules} (from {' '.join(account.files)})")


def _by_hand(name: str, account: SudoAccount, reason: str) -> str:
    return f"{reason}; check this, and add it with visudo: {_quote(name, account)}"


@remote
def install(machine: Machine, rules: Rules) -> list[str]:
    """Write the rules with which an account gets exactly its original rights. Return remarks."""
    remarks = []
    for name, members in _missing(machine, rules).items():
        account = documents.load(SudoAccount, members)
        try:
            _install_file(machine, name, account)
        except errors.Failed as error:
            remarks.append(f"warning: {_by_hand(name, account, error.reason)}")
    return remarks


def _install_file(machine: Machine, name: str, account: SudoAccount) -> None:
    # sudo ignores a file whose name has a dot.
    node, path = local(machine), f"{sudo.DIRECTORY}/mailha-{name.replace('.', '+')}"
    if account.error:
        raise errors.Failed(account.error)
    text = _verified_text(machine, name, account.rights, path)
    if machine.files.exists(path):
        old = machine.files.text(path).splitlines()
        is_own = all(line.startswith((f'"{name}" ', f'Defaults:"{name}" ')) for line in old[1:])
        if old[:1] != [sudo.HEADER] or not is_own:
            raise errors.Failed(f"{path} on {node.name} has been edited")
        node.run(["cp", "-a", "--backup=numbered", "--", path, path + BACKUP_SUFFIX])
    node.write(path, text, 0o440)


def _verified_text(machine: Machine, name: str, original: SudoRights, path: str) -> str:
    """Return the text of a file with which sudo lists the original rights. Raises errors.Failed."""

    def rights_with(text: str) -> SudoRights:
        wrapper = ["unshare", "--mount", "--propagation=private", *shell(WITH_FILE, path)]
        return sudo.ask(machine, name, wrapper=wrapper, stdin=text)

    text = f"{sudo.HEADER}\n"
    own = rights_with(text).rules
    text += "".join(f'"{name}" ALL={rule}\n' for rule in original.rules if rule not in own)
    defaults = original.defaults.removeprefix(rights_with(text).defaults).removeprefix(", ")
    # The listing does not show whether a default for a target user overrides these.
    if defaults and "Defaults>" not in original.bound_defaults:
        text += f'Defaults:"{name}" {defaults}\n'
    if rights_with(text) != original:
        raise errors.Failed(
            f"with a copy, 'sudo -l -U {name}' would not show the original's rules and defaults"
        )
    return text


class CopySudoRules(Step):
    """Give the standby the rules that the plan has shown."""

    def __init__(self, node: Node, rules: Rules) -> None:
        super().__init__(node)
        self._rules = rules
        self.title = f"copy the sudo rules of {' '.join(rules)}, if they grant the same here"

    def done(self) -> bool:
        """Return True if each account has its original rights."""
        return not self.node.call(_missing, rules=self._rules)

    def apply(self) -> str:
        """Write the files. A rule that cannot be copied is only a warning."""
        return "\n".join(self.node.call(install, rules=self._rules))
