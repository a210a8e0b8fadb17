# SPDX-License-Identifier: GPL-2.0-or-later
"""Hold the present addresses of the single server until the cluster takes them over.

The administrator takes these "kept" addresses out of the network's configuration. A unit adds them
instead: until the commit, and for good after a rollback. It does not need mailha.
"""

from __future__ import annotations

import contextlib
import re
from typing import Callable, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.calls import remote
from mailha.pair.node import Node
from mailha.pair.waiting import wait_until
from mailha.products import programs
from mailha.site.addresses import boot_addresses, senders
from mailha.site.docker import engine
from mailha.site.model.model import Pair
from mailha.steps import docker, units
from mailha.steps.address_unit import (
    ABSENT,
    BOOT_RECORD,
    SCRIPT,
    SCRIPT_TEXT,
    TIMEOUT,
    UNIT,
    UNIT_FILE,
    UNIT_TEXT,
    UNTESTED,
    command_line,
    keep_line,
)
from mailha.steps.state import COMMITTED, Uncommitted
from mailha.steps.step import Step
from mailha.tasks.setup.steps import addresses, edited_files, program_settings


def _script_lines(node: Node) -> dict[str, str]:
    """Return the line of each address in a node's SCRIPT."""
    lines = re.finditer(r"(?m)^keep (\S+)/.*\n", node.read(SCRIPT) or "")
    return {line[1]: line[0] for line in lines}


def held(node: Node) -> list[str]:
    """Return the addresses that the unit adds on a node."""
    return list(_script_lines(node))


def present(node: Node) -> list[str]:
    """Return the addresses that a node has, or that the unit is to add."""
    own = [str(interface.ip) for _, interface in addresses.all_addresses(node)]
    return list(dict.fromkeys([*own, *held(node)]))


def boot_states(node: Node) -> dict[str, str]:
    """Return the contents of BOOT_RECORD, by address."""
    return dict(re.findall(r"(\S+) (\S+)", node.read(BOOT_RECORD) or ""))


@remote
def boot_files(machine: Machine, ips: Sequence[str]) -> dict[str, str]:
    """Return the files that assign one of these addresses at boot, each with that address."""
    return boot_addresses.find(machine, ips)


class KeepAddresses(Step):
    """Prepare the single server for a new address of its own. Mail is not interrupted."""

    def __init__(self, pair: Pair, ips: Sequence[str]) -> None:
        super().__init__(pair.active)
        self._listed, self._ips = pair.site.contents, list(ips)
        self.title = f"keep {errors.join_names(self._ips)} for outgoing mail, and at each boot"

    def done(self) -> bool:
        """Return True if the unit is enabled, and has the addresses."""
        return set(held(self.node)) == set(self._ips) and bool(units.enabled(self.node, [UNIT]))

    def apply(self) -> str:
        """Bind the MTA, and install the unit. For containers, the unit sets the source address."""
        remark = "" if engine.is_mail_server(self._listed) else self._bind_mta()
        states = {**dict.fromkeys(self._ips, UNTESTED), **boot_states(self.node)}
        self.node.write(BOOT_RECORD, "".join(f"{ip} {state}\n" for ip, state in states.items()))
        services = [unit.name for unit in self._listed.units if unit.daemon]
        self.node.write(UNIT_FILE, UNIT_TEXT.format(services=" ".join(services)))
        self.node.write(SCRIPT, self._script(), 0o755)
        self.node.run(["systemctl", "enable", "--quiet", "--now", UNIT], timeout=TIMEOUT)
        self.node.run(["sync"], timeout=TIMEOUT)
        return remark

    def _script(self) -> str:
        lines = _script_lines(self.node)
        for card, interface in addresses.all_addresses(self.node):
            lines[str(interface.ip)] = keep_line(str(interface), card)
        text = SCRIPT_TEXT + "".join(lines[ip] for ip in self._ips)
        if engine.is_mail_server(self._listed):
            commands = self.node.call(docker.source_commands, listed=self._listed.to_json())
            for action, command in zip(("start", "stop"), commands):
                text += command_line(action, command)
        return f"{text}exit $status\n"

    def _bind_mta(self) -> str:
        """Keep today's source addresses, which the kernel will no longer choose."""
        today = self.node.call(senders.own_sources, floating=[])
        sources = (self._listed.address, self._listed.address6, *today)  # the last one wins
        by_family = {":" in ip: ip for ip in sources if ip in self._ips}
        if not by_family:
            return ""
        rows = [row for row in programs.rows_for_site(self._listed) if row.bind]
        if not rows:
            return (
                "warning: setup cannot set the source address of this MTA; configure it to send "
                f"from {' and '.join(by_family.values())} before you restart {self.node.name}"
            )
        program_settings.back_up(self.node, rows)
        arguments, remarks = (by_family.get(False, ""), by_family.get(True, "")), []
        with edited_files.preserved(self.node, program_settings.files_of(rows)):
            for row in rows:
                script = programs.BIND_VARIABLES + row.bind
                remarks.append(self.node.run_editor(script, *arguments, timeout=TIMEOUT))
        return "\n".join(filter(None, remarks))


class ReleaseAddresses(Uncommitted):
    """Remove the kept addresses from the stopped single server, so that each node can rehearse."""

    title = "release the addresses that the mail server keeps"

    def apply(self) -> None:
        """Remove the addresses. The unit stays enabled, for a power cut."""
        self.node.run(["systemctl", "stop", UNIT])
        self.node.run([SCRIPT, "stop"])


class RemoveKeepUnit(Step):
    """Leave the addresses to the cluster. Since the commit, the unit's condition is false."""

    title = f"remove {UNIT}"

    def done(self) -> bool:
        """Return True if the script is gone after the commit."""
        return self.node.exists(COMMITTED) and not self.node.exists(SCRIPT)

    def apply(self) -> None:
        """Remove the unit durably, and its script last. The addresses are not touched."""
        if self.node.exists(UNIT_FILE):
            self.node.run(["systemctl", "disable", "--quiet", "--now", "--no-reload", UNIT])
        self.node.remove(UNIT_FILE, BOOT_RECORD, SCRIPT)
        self.node.run(["sync", "/etc/systemd/system"])
        units.reload(self.node)


def restore(node: Node, release_on_peer: Callable[[], object], say: Callable[[str], None]) -> None:
    """Give the single server its addresses back, as soon as the other node does not have them."""

    def is_added() -> bool:
        with contextlib.suppress(errors.Failed):  # the unit's own test decides
            release_on_peer()
        return node.succeeds(["systemctl", "restart", UNIT], timeout=TIMEOUT)

    if node.exists(SCRIPT) and not wait_until(TIMEOUT, is_added):
        say(
            f"  warning: {node.name} lacks an address of the mail server, and keeps trying to add "
            f"it; see 'journalctl -u {UNIT}'. If the other node has it, restart that node"
        )


def undo(node: Node) -> str:
    """Remove the unit if the network's configuration has each address. Else return a remark."""
    ips, states = held(node), boot_states(node)
    if not ips:
        return ""
    files = {ip: node.call(boot_files, ips=[ip]) for ip in ips}
    if all(states.get(ip) != ABSENT and files[ip] for ip in ips):
        RemoveKeepUnit(node).apply()
        return ""
    return (
        f"{node.name} keeps {errors.join_names(ips)} through {UNIT}, which does not need mailha. "
        "The MTA keeps its source addresses."
    )
