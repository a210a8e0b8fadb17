# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that asks for the watchdog, in a new pair and in a running one.

When the nodes lose contact, a tie-breaker decides which one resets itself. The "kind" of watchdog
names that tie-breaker: a witness (a third machine that runs corosync-qnetd), or an sbd disk.
"""

from __future__ import annotations

from typing import Sequence

from mailha.common import errors
from mailha.console.questions import Check, FatalError, Questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.pair import access
from mailha.pair.keys import public_key
from mailha.pair.node import Node
from mailha.pair.resolver import resolve
from mailha.peering import peers
from mailha.site.model.model import DISK, SBD, WITNESS, Site
from mailha.steps import cluster, corosync, disk, witness
from mailha.steps.watchdog import MODULES, needs_softdog, require_usable
from mailha.steps.watchdog_config import (
    KINDS,
    NONE,
    WatchdogConfig,
    read_config,
    require_not_pausable,
)
from mailha.tasks.setup import watchdog
from mailha.tasks.setup.disk_questions import confirm_erasing
from mailha.tasks.setup.steps import vote

ANSWER, SBD_DISK, SOFTDOG = "watchdog", "sbd-disk", "softdog"
"""The names of three answers."""

TIE_BREAKERS = {WITNESS: "the witness", DISK: "the sbd disk"}

PAUSE_WARNING = (
    "{} is a virtual machine, and its watchdog stops while it is paused. If the "
    "hypervisor is unreachable at that time, the other node takes over, and the paused node {} "
    "when it resumes. Never resume a paused node: power it off"
)


def validate_kind(text: str) -> str:
    """Return the problem with a kind of watchdog, "" if there is none."""
    return "" if text in KINDS else f"'{text}' is not one of {', '.join(KINDS)}"


def asks_for_change(answers: dict[str, str], site: Site, node: Node) -> bool:
    """Return True if the answers file asks for a different watchdog from the one the pair has.

    A witness that is not voting also counts as a difference: it may have been reinstalled, and must
    then be set up again.
    """
    kind = answers.get(ANSWER, "")
    if not kind and not answers.get(WITNESS) and not answers.get(SBD_DISK):
        return False
    current = read_config(node)
    kind = kind or current.kind
    if kind != current.kind or kind != (site.watchdog or NONE):
        return True
    if kind == WITNESS:
        return answers.get(WITNESS, "") not in ("", current.witness) or not witness.has_vote(node)
    return kind == DISK and answers.get(SBD_DISK, "") not in ("", current.disk)


class WatchdogQuestions:
    """Asks for the watchdog of a pair. It changes nothing.

    nodes: both machines, with this one first.
    is_new: True if the pair is being set up. Remembered answers are used only in that case.
    """

    def __init__(
        self,
        machine: Machine,
        terminal: Terminal,
        questions: Questions,
        nodes: Sequence[Node],
        site: Site,
        *,
        is_new: bool,
    ) -> None:
        self._machine = machine
        self._terminal = terminal
        self._questions = questions
        self._nodes = nodes
        self._site = site
        self._is_new = is_new

    def _ask(self, name: str, text: str, default: str, check: Check) -> str:
        if not self._is_new:
            self._questions.forget(name)  # the default comes from the running pair
        return self._questions.ask(name, text, default, check)

    def choose(
        self, unfinished: WatchdogConfig | None = None, *, ask: bool = True
    ) -> WatchdogConfig:
        """Return the chosen watchdog. reach_witness() later adds the witness's CA certificate.

        unfinished: the watchdog that an unfinished change has chosen.
        ask: ask even if `unfinished` is given.

        Raises errors.Failed.
        """
        current = read_config(self._nodes[0])
        if unfinished and not ask:
            return unfinished
        previous = unfinished or current
        usable_disks = self._usable_disks()
        default = previous.kind
        if self._is_new and default == NONE:
            default = DISK if usable_disks else WITNESS
        kind = self._ask_kind(default)
        watchdog.require_compatible_sbd(self._nodes, kind)
        if kind == NONE:
            return WatchdogConfig()
        self._explain(kind)
        planned = WatchdogConfig(kind, softdog=self._ask_softdog(previous))
        if kind == DISK:
            planned.disk = self._ask_disk(current.disk, previous.disk, usable_disks)
        else:
            planned.witness = self._ask(
                WITNESS, "address of the witness", previous.witness, self._validate_witness
            )
            planned.authority = previous.authority if previous.witness == planned.witness else ""
        return planned

    def _usable_disks(self) -> list[str]:
        """Return the shared disks that sbd could use."""
        if self._site.mirror:
            return []
        names = disk.shared_disks(self._nodes)
        return [name for name in names if not watchdog.validate_disk(self._site, self._nodes, name)]

    def _ask_kind(self, default: str) -> str:
        if not self._questions.is_unattended:
            choices = []
            if not self._site.mirror:
                choices.append((f"  {DISK}", "sbd on a second, small shared disk"))
            choices.append((f"  {WITNESS}", "the vote of a third machine, which may be small"))
            choices.append((f"  {NONE}", "no watchdog"))
            self._terminal.items(choices)
        question = "tie-breaker that decides which node resets itself"
        return self._ask(ANSWER, question, default, self._validate_kind)

    def _validate_kind(self, text: str) -> str:
        """Return why this pair cannot have a kind of watchdog, "" if it can."""
        if text == DISK and self._site.mirror:
            return "this pair has no shared disk"
        if text == NONE and self._is_new and not self._site.fencing:
            return "nothing else fences these machines"
        return validate_kind(text)

    def _explain(self, kind: str) -> None:
        """Explain the drawbacks, and refuse machines that cannot have a watchdog."""
        require_not_pausable(self._site, self._nodes)
        for node in self._nodes:
            require_usable(node)
        self._terminal.say(
            f"Note: a node that loses both the other node and {TIE_BREAKERS[kind]} "
            "resets itself, even if its mail services are healthy. A failover takes "
            "about 30 s longer with the watchdog than with a BMC."
        )
        if virtual := next(filter(corosync.is_virtual, self._nodes), None):
            self._terminal.warn(
                PAUSE_WARNING.format(
                    virtual.name,
                    "causes a DRBD split brain" if self._site.mirror else "destroys mail",
                )
            )

    def _ask_softdog(self, previous: WatchdogConfig) -> list[str]:
        """Return the nodes that get softdog. Raises errors.Failed unless that is accepted."""
        softdog_nodes = [node for node in self._nodes if needs_softdog(node)]
        unconfirmed = [
            node.name
            for node in softdog_nodes
            if node.name not in previous.softdog and not node.exists(MODULES)
        ]
        if unconfirmed and not self._questions.accept(
            SOFTDOG,
            f"{' and '.join(unconfirmed)}: there is no hardware watchdog. softdog is a kernel "
            "timer, and cannot reset a machine whose kernel hangs. Use softdog",
        ):
            raise FatalError(
                f"there is no hardware watchdog on {' and '.join(unconfirmed)}",
                remedy="enable it in the firmware, or add one to the virtual machine; "
                f"'{SOFTDOG}: yes' accepts softdog, which fails if the kernel "
                "hangs",
            )
        return [node.name for node in softdog_nodes]

    def _ask_disk(self, disk_in_use: str, previous_choice: str, free: Sequence[str]) -> str:
        """Ask for the sbd disk. If it holds data, the administrator must type its name again."""
        cluster.require_agents(self._nodes, [f"stonith:{SBD}"])
        # An unattended run erases only a disk that the answers file names.
        default = previous_choice or ("" if self._questions.is_unattended else next(iter(free), ""))

        def validate(text: str) -> str:
            if disk_in_use not in ("", text):
                return f"sbd already uses {disk_in_use}; turn the watchdog off first"
            return watchdog.validate_disk(self._site, self._nodes, text)

        device = self._ask(SBD_DISK, "disk for sbd; it is erased", default, validate)
        if device == disk_in_use:
            return device
        for node in self._nodes:
            if content := disk.describe_contents(node, device, "", disk.SCAN_SECONDS):
                confirm_erasing(self._terminal, self._questions, node, device, content, self._nodes)
        return device

    def _validate_witness(self, text: str) -> str:
        """Return the problem with the address of the witness, "" if there is none."""
        own = {*self._site.ips, "::1"}
        for node in self._nodes:
            own.update(str(card.interface.ip) for card in corosync.cards(node))
        for node in self._nodes:
            addresses = resolve(node, text)
            if not addresses:
                return f"{node.name} cannot resolve '{text}'"
            if any(address in own or address.startswith("127.") for address in addresses):
                return "that address belongs to the pair; the witness must be a third machine"
        return ""

    def reach_witness(self, planned: WatchdogConfig) -> None:
        """Wait until the administrator has prepared the witness, and fetch its CA certificate.

        corosync.conf must already exist. Raises errors.Failed.
        """
        machine, host = self._machine, planned.witness
        if (
            planned.kind != WITNESS
            or vote.GetCertificate(machine, self._nodes, host, planned.authority).done()
        ):
            return
        keys = access.scan(machine, host)
        if not keys:
            raise errors.Failed(
                f"cannot connect to the SSH server of the witness {host}",
                remedy="start the witness and its sshd",
            )
        public_key(machine)
        access.trust(machine, host, keys)
        planned.authority = self._fetch_ca(host, peers.fingerprint(keys[0]))
        for node in self._nodes:
            if problem := node.call(vote.port_error, host=host):
                raise errors.Failed(
                    f"{node.name} cannot connect to the witness {host}: {problem}",
                    remedy=f"start corosync-qnetd on the witness, and open TCP port {witness.PORT}",
                )

    def _fetch_ca(self, host: str, fingerprint: str) -> str:
        while True:
            try:
                return vote.request(self._machine, host, witness.AUTHORITY)
            except errors.Failed as error:
                if access.REFUSED not in error.reason:
                    raise
            self._terminal.say(
                f"Install mailha on the witness {host}, and run this command there "
                f"as root. It must print the fingerprint {fingerprint}:"
            )
            self._terminal.line(f"    {vote.command(self._machine, self._nodes[0])}")
            if not self._questions.agree("", "is it done", "no"):
                raise errors.Failed(
                    f"the witness {host} is not prepared",
                    remedy="prepare it, and run 'mailha setup' again",
                )
