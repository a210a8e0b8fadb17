# SPDX-License-Identifier: GPL-2.0-or-later
"""Give a machine the sudo rules of the site's accounts; see mailha.check.needs.sudo.

Only those statements are copied, so the administrators' rules stay as they are on each machine.
"""

from __future__ import annotations

import os
from itertools import chain
from typing import Mapping, Sequence

from mailha.check.needs import sudo
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import Node, local
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.services import contents
from mailha.site.model import Pair
from mailha.steps.step import Step

HEADER = "# The rules for the accounts of the mail site. mailha has copied them."

Rules = Mapping[str, Sequence[str]]
"""The statements, by the file that has them on the source."""


@remote("sudo_rules.read")
def _read(machine: Machine, listed: str) -> dict[str, list[str]]:
    is_used = machine.files.exists(sudo.PROGRAM)
    return sudo.site_rules(machine, contents.parse(listed)) if is_used else {}


@remote("sudo_rules.missing")
def _missing(machine: Machine, rules: Rules) -> Rules:
    lines = sudo.statements(machine).values() if machine.files.exists(sudo.PROGRAM) else ()
    present = set(map(sudo.digest, chain.from_iterable(lines)))
    return {path: rules[path] for path in rules if set(map(sudo.digest, rules[path])) - present}


def lacking(pair: Pair) -> Rules:
    """Return the site's rules in each file of which the standby lacks a statement."""
    rules = pair.active.call(_read, listed=pair.site.contents.to_json())
    return pair.standby.call(_missing, rules=rules) if rules else {}


def describe(node: Node, rules: Rules) -> list[str]:
    """Return each statement that a node gets, for the administrator to confirm."""
    texts = []
    for path, lines in rules.items():
        texts += [errors.printable(f"{line} (from {path})") for line in lines]
        if path != sudo.FILE and node.exists(path):
            texts.append(f"{path} on {node.name} is replaced, unless it has other accounts' rules")
    return texts


@remote("sudo_rules.install")
def install(machine: Machine, rules: Rules) -> list[str]:
    """Write the rules that this machine lacks. Return remarks."""
    remarks = []
    for source, lines in _missing(machine, rules).items():
        try:
            remarks += _install_file(machine, source, lines)
        except errors.Failed as error:
            remarks.append(f"warning: add the rules from {source} with visudo: {error.reason}")
    return remarks


def _install_file(machine: Machine, source: str, lines: Sequence[str]) -> list[str]:
    """Write one file. It replaces only a file that has nothing but rules for the same accounts."""
    node, files = local(machine), sudo.statements(machine)
    users = set().union(*map(sudo.users_of, lines))
    first = f"{sudo.DIRECTORY}/{os.path.basename(source)}"
    for path in (first, f"{first}-site"):
        is_plain = not machine.files.link(path) and "include" not in machine.files.text(path)
        old = files.get(path, [])
        is_earlier_version = set(old) <= {*lines, *sudo.for_accounts(old, users)}
        if is_plain and is_earlier_version and all(sudo.users_of(line) <= users for line in old):
            break
    else:
        raise errors.Failed(f"{path} on {node.name} has other rules")
    others = list(chain.from_iterable(files[name] for name in files if name != path))
    present = set(map(sudo.digest, others))
    new = [line for line in lines if sudo.digest(line) not in present]
    # An alias that is defined twice shows only in the whole configuration.
    node.run(["visudo", "-c", "-f", "-"], stdin="\n".join([*others, *new, ""]))
    remarks = []
    if machine.files.exists(path):
        saved = path + BACKUP_SUFFIX  # sudo ignores a name with a dot
        node.run(["cp", "-a", "--backup=numbered", "--", path, saved])
        remarks.append(f"{path} is replaced; its previous version is {saved}")
    node.make_directory(sudo.DIRECTORY, 0o750)
    node.write(path, "\n".join([HEADER, *new, ""]), 0o440)
    return remarks


class CopySudoRules(Step):
    """Give the standby the rules that the plan has shown."""

    def __init__(self, node: Node, rules: Rules) -> None:
        super().__init__(node)
        self._rules = rules
        self.title = f"copy the sudo rules of the site's accounts from {' '.join(rules)}"

    def done(self) -> bool:
        """Return True if the node has all statements."""
        return not self.node.call(_missing, rules=self._rules)

    def apply(self) -> str:
        """Write the files. A file that visudo refuses is only a warning."""
        return "\n".join(self.node.call(install, rules=self._rules))
