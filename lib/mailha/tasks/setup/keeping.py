# SPDX-License-Identifier: GPL-2.0-or-later
"""Guide the administrator while present addresses of the mail server become floating addresses.

Setup never changes the network's configuration. It says what to change, and verifies the result.
"""

from __future__ import annotations

import os
import re
from typing import Iterator

from mailha.common import errors
from mailha.console.questions import Questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.pair.calls import remote
from mailha.pair.node import TIMEOUT, Node
from mailha.products import programs
from mailha.site.addresses import senders
from mailha.site.docker import engine
from mailha.site.model.model import Pair
from mailha.steps import address_unit, corosync, docker, runner
from mailha.steps.step import Step
from mailha.sync import hosts
from mailha.tasks.setup.consent import Postponed
from mailha.tasks.setup.steps import addresses, kept

KEPT = "kept"
"""The remembered list of kept addresses, for the advice at the end of setup."""

AGAIN = "then run 'mailha setup' again"


class Keeping:
    """The floating addresses that the single server has today.

    ips: these addresses. Without any, the methods do nothing.
    """

    def __init__(self, terminal: Terminal, questions: Questions, pair: Pair) -> None:
        """Raise errors.Failed if the addresses cannot float."""
        self._terminal, self._questions, self._pair = terminal, questions, pair
        self._node = node = pair.active
        present = kept.present(node)
        self.ips = [ip for ip in pair.site.ips if ip in present]
        for ip in sorted(set(kept.held(node)) - set(self.ips)):
            raise errors.Failed(
                f"{address_unit.UNIT} on {node.name} keeps {ip}, which is not among your answers",
                remedy="answer with it again; or put it back into the network's configuration, "
                f"restart {node.name}, and run 'mailha setup --undo'",
            )
        for ip in sorted(set(self.ips).intersection((node.read(corosync.FILE) or "").split())):
            raise errors.Failed(
                f"{ip} cannot float, because {corosync.FILE} on {node.name} contains it",
                remedy=f"run 'mailha setup --undo'; {AGAIN}",
            )
        if self.ips and programs.POSTFIX in programs.rows_for_site(pair.site.contents):
            _require_portable_interfaces(node)

    def steps(self) -> list[Step]:
        """Return the steps that come before the administrator's change."""
        if not self.ips:
            return []
        keep = kept.KeepAddresses(self._pair, self.ips)
        if engine.is_mail_server(self._pair.site.contents):
            return [docker.InstallNft(self._node), keep]
        return [keep]

    def describe(self) -> None:
        """Print the first part of the plan."""
        if self.ips and not kept.held(self._node) and any(self._obstacles()):
            self._terminal.say(
                f"The mail server keeps {errors.join_names(self.ips)}. First, setup binds outgoing "
                f"mail to its present address, and installs {address_unit.UNIT}. Then it stops, "
                f"and says how to change the network's configuration of {self._node.name}. That "
                "needs a restart."
            )

    def prepare(self) -> None:
        """Apply the steps. Raises Postponed until the machine itself does without the addresses."""
        self._questions.forget(KEPT)
        if self.ips:
            self._questions.remember(KEPT, " ".join(self.ips))
            runner.run(self.steps(), self._terminal.line)
            self._require_unused()
            self._warn_of_old_host_name()

    def _warn_of_old_host_name(self) -> None:
        name = self._node.name
        for node in self._pair.nodes:
            listed = hosts.addresses_of(name, node.read(hosts.FILE) or "")
            for ip in sorted(listed.intersection(self.ips)):
                self._terminal.warn(
                    f"{hosts.FILE} on {node.name} still gives {name} the address {ip}, so SSH to "
                    "that name will reach whichever node is active; enter the machine's own "
                    "address there"
                )

    def require_boot_test(self, exempt: str) -> None:
        """Raise Postponed unless the machine has booted without the addresses.

        exempt: the address for which the mail server was installed. Earlier releases have accepted
            it without a restart, so their answers files allow none.
        """
        if not self.ips:
            return
        self._require_unused()
        name, states = self._node.name, kept.boot_states(self._node)
        untested = [ip for ip in self.ips if states.get(ip) != address_unit.ABSENT]
        doubt = f"only a boot can prove that {name} does not get {' and '.join(untested)} back"
        if not untested:
            self._terminal.say(f"{name} has booted without {errors.join_names(self.ips)}.")
        elif untested == [exempt]:
            self._terminal.warn(doubt)
        else:
            raise Postponed(doubt, remedy=f"restart {name}; {AGAIN}")

    def _require_unused(self) -> None:
        node, standby = self._pair.nodes
        for obstacle in self._obstacles():
            self._show_recipe()
            if node.address in self.ips:
                self._questions.forget("other")
            raise Postponed(obstacle, remedy="follow the steps above")
        for path, ip in standby.call(kept.boot_files, ips=self.ips).items():
            raise Postponed(f"{path} on {standby.name} assigns {ip}", remedy=f"remove it; {AGAIN}")
        for ip in sorted(set(self.ips).intersection(node.call(session_addresses))):
            if node.address:
                self._questions.forget("other")
            action = "answer 'the other machine' with" if node.address else "log in at"
            raise Postponed(
                f"setup's SSH session with {node.name} uses {ip}, and would hang when that moves",
                remedy=f"{action} the new address of {node.name} when you run 'mailha setup' again",
            )

    def _obstacles(self) -> Iterator[str]:
        """Yield the signs that a kept address still belongs to the machine."""
        node, states = self._node, kept.boot_states(self._node)
        for ip in self.ips:
            if states.get(ip) == address_unit.PRESENT:
                yield f"{ip} came back when {node.name} booted, so both nodes could have it"
        for path, ip in node.call(kept.boot_files, ips=self.ips).items():
            yield f"{path} on {node.name} still assigns {ip}"
        # The first address in a network is the source of its route. Corosync and DRBD get that one.
        for family in ("-4", "-6"):
            for ip in re.findall(r" src (\S+)", node.run(["ip", family, "route", "show"])):
                if ip in self.ips:
                    yield f"{node.name} still uses {ip} as its own address"
        for network in self._networks_without_own_address():
            yield f"{node.name} has no address of its own in {network}"

    def _networks_without_own_address(self) -> list[str]:
        needed, own = set(), set()
        for _, interface in addresses.all_addresses(self._node):
            if str(interface.ip) not in self.ips:
                own.add(str(interface.network))
            elif interface.network.num_addresses > 1:
                needed.add(str(interface.network))
        return sorted(needed - own)

    def _show_recipe(self) -> None:
        name, ips = self._node.name, " and ".join(self.ips)
        files = ", ".join(self._node.call(kept.boot_files, ips=self.ips))
        change = f"Remove {ips} from the network's configuration of {name}"
        change += f": {files}." if files else ", and from any script that runs at boot."
        if networks := self._networks_without_own_address():
            change += f" Enter an unused address in {' and one in '.join(networks)} instead."
        restart = f"Restart {name}. {address_unit.UNIT} keeps the mail arriving"
        if senders.is_bound_by_setup(self._pair.site.contents):
            restart += " and leaving as before."
        else:
            restart += f". Mail leaves from the new address, unless you bind the MTA to {ips}."
        parts = [
            f"{change} Do not apply the change to the running network.",
            f"In /etc/hosts on both machines, {name} must have its own address. Allow that "
            f"address wherever {name} connects: LDAP, databases, backup, the BMCs.",
            restart,
            f"Log in to {name} only at its own address from then on. Run 'mailha setup' again "
            "here: it continues with the plan. 'mailha setup --undo' cancels it.",
        ]
        self._terminal.say(f"{name} must boot with only an address of its own:")
        self._terminal.items([(f"  {number}", part) for number, part in enumerate(parts, 1)])


def _require_portable_interfaces(node: Node) -> None:
    """Raise errors.Failed if Postfix's commands would fail on a node without the addresses."""
    for word in node.run(["postconf", "-xh", "inet_interfaces"]).replace(",", " ").split():
        if not re.fullmatch(r"all|loopback-only|localhost|127\..*|\[?::1\]?", word):
            raise errors.Failed(
                f"Postfix on {node.name} has {word} in inet_interfaces, so sendmail would fail on "
                "the standby",
                remedy="set 'inet_interfaces = all', and restart Postfix; to limit a service to an "
                f"address, write '{word}:smtp' in master.cf",
            )


@remote
def session_addresses(machine: Machine) -> list[str]:
    """Return the local addresses of the connections of this process's ancestors, such as sshd.

    SSH_CONNECTION would not do, because sudo removes it.
    """
    ancestors, pid = set(), str(os.getppid())
    while int(pid) > 1:
        ancestors.add(pid)
        pid = machine.files.read(f"/proc/{pid}/stat").rpartition(b")")[2].split()[1].decode()
    table = machine.children.run(["ss", "-Htnp", "state", "established"], timeout=TIMEOUT).stdout
    return [
        canonical(row.split()[2].rpartition(":")[0])
        for row in os.fsdecode(table).splitlines()
        if ancestors.intersection(re.findall(r"pid=(\d+)", row))
    ]
