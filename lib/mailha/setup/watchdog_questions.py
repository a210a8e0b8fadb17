# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that asks for the watchdog, in a new pair and in a running one."""

from __future__ import annotations

import shlex
from typing import Sequence

from mailha.common import errors
from mailha.console.questions import Check, Hopeless, Questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.operations import watchdog
from mailha.operations.watchdog import KINDS, NONE, Watchdog
from mailha.site import access
from mailha.site.model import DISK, SBD, WITNESS, Site
from mailha.site.node import SiteNode, public_key
from mailha.steps import cluster, corosync, disk, witness
from mailha.steps.watchdog import MODULES, needs_softdog, require_usable
from mailha.sync import peers

ANSWER, SBD_DISK, SOFTDOG = "watchdog", "sbd-disk", "softdog"

PRICE = {WITNESS: "the witness", DISK: "the disk of sbd"}

PAUSE = "{} is a virtual machine, and its watchdog stands still while it is paused. If the " \
    "hypervisor cannot be reached then, the other node takes over, and this one {} when it " \
    "resumes. Never resume a paused node: switch it off"


def kind_trouble(text: str) -> str:
    """Return why a text is no kind of watchdog, "" if it is one."""
    return "" if text in KINDS else f"'{text}' is not one of {', '.join(KINDS)}"


def differs(given: dict[str, str], site: Site, node: SiteNode) -> bool:
    """Return whether a file of answers asks for another watchdog than the pair has.

    A witness that gives no vote counts, too: it may have been installed again.
    """
    kind = given.get(ANSWER, "")
    if not kind and not given.get(WITNESS) and not given.get(SBD_DISK):
        return False
    present = watchdog.present(node)
    kind = kind or present.kind
    if kind != present.kind or kind != (site.watchdog or NONE):
        return True
    if kind == WITNESS:
        return given.get(WITNESS, "") not in ("", present.witness) or not witness.has_vote(node)
    return kind == DISK and given.get(SBD_DISK, "") not in ("", present.disk)


class WatchdogQuestions:
    """Which watchdog a pair gets. It changes nothing. nodes: this machine first.

    is_new: whether the pair is being made. Only then are answers remembered.
    """

    def __init__(self, machine: Machine, terminal: Terminal, questions: Questions,
                 nodes: Sequence[SiteNode], site: Site, *, is_new: bool) -> None:
        self._machine = machine
        self._terminal = terminal
        self._ask = questions
        self._nodes = nodes
        self._site = site
        self._is_new = is_new

    def _answer(self, name: str, text: str, default: str, check: Check) -> str:
        if not self._is_new:
            self._ask.forget(name)      # the pair knows better
        return self._ask.ask(name, text, default, check)

    def choose(self, begun: Watchdog | None = None, *, ask: bool = True) -> Watchdog:
        """Return the answers, still without the CA of a witness. Raises errors.Failed.

        begun: the record of a change that is not finished. ask: whether to ask again for that.
        """
        present = watchdog.present(self._nodes[0])
        if begun and not ask:
            return begun
        known = begun or present
        disks = [] if self._site.mirror else [
            name for name in disk.shared(self._nodes)
            if not watchdog.disk_trouble(self._site, self._nodes, name)]
        usual = DISK if disks else WITNESS
        if not self._ask.is_unattended:
            self._terminal.items([
                *[(f"  {DISK}", "sbd on a second, small disk that both machines see")]
                * (not self._site.mirror),
                (f"  {WITNESS}", "a vote of any small third machine"),
                (f"  {NONE}", "no watchdog")])
        kind = self._answer(
            ANSWER, "what decides which node resets itself",
            usual if self._is_new and known.kind == NONE else known.kind,
            lambda text: kind_trouble(text) or (
                "this pair has no shared disk" if text == DISK and self._site.mirror else
                "nothing else fences these machines" if text == NONE and self._is_new
                and not self._site.fencing else ""))
        watchdog.require_own(self._nodes, kind)
        if kind == NONE:
            return Watchdog()
        self._explain(kind)
        planned = Watchdog(kind, softdog=self._softdog(known))
        if kind == DISK:
            planned.disk = self._disk(present.disk, known.disk, disks)
        else:
            planned.witness = self._answer(WITNESS, "address of the witness", known.witness,
                                           self._witness_trouble)
            planned.authority = known.authority if known.witness == planned.witness else ""
        return planned

    def _explain(self, kind: str) -> None:
        """Say the price, and refuse machines that cannot have a watchdog."""
        watchdog.require_not_paused(self._site, self._nodes)
        for node in self._nodes:
            require_usable(node)
        self._terminal.say(f"The price: a node that loses the other node and {PRICE[kind]} resets "
                           "itself, also with healthy mail. A failover by the watchdog takes about "
                           "30 s longer than one by a BMC.")
        if virtual := next(filter(corosync.is_virtual, self._nodes), None):
            self._terminal.warn(PAUSE.format(virtual.name, "causes a split brain of DRBD"
                                             if self._site.mirror else "destroys mail"))

    def _softdog(self, known: Watchdog) -> list[str]:
        """Return the nodes that get softdog. Raises errors.Failed without a yes."""
        lacking = [node for node in self._nodes if needs_softdog(node)]
        new = [node.name for node in lacking
               if node.name not in known.softdog and not node.exists(MODULES)]
        if new and not self._ask.agree(
                SOFTDOG, f"{' and '.join(new)}: there is no hardware watchdog. softdog is a timer "
                "of the kernel, and does not reset a machine whose kernel hangs. Use softdog",
                given="no"):
            raise Hopeless(f"there is no hardware watchdog on {' and '.join(new)}",
                           remedy="enable it in the firmware, or give the virtual machine one; "
                                  f"'{SOFTDOG}: yes' accepts the kernel's timer, which a hung "
                                  "kernel stops")
        return [node.name for node in lacking]

    def _disk(self, present: str, begun: str, free: Sequence[str]) -> str:
        """Return the disk for sbd. One that holds anything needs its name typed."""
        cluster.require_agents(self._nodes, [f"stonith:{SBD}"])
        # A file of answers has to name a disk that is erased.
        default = begun or ("" if self._ask.is_unattended else next(iter(free), ""))
        device = self._answer(
            SBD_DISK, "disk for sbd; it is erased", default,
            lambda text: f"sbd has {present}; switch the watchdog off first"
            if present not in ("", text) else watchdog.disk_trouble(self._site, self._nodes, text))
        for node in self._nodes if device != present else ():
            if content := disk.content(node, device, "", disk.LOOK):
                content = "a mail disk of mailha" if content == disk.LABEL else content
                self._terminal.warn(f"{device} on {node.name} holds {content}; all of it would be "
                                    "lost")
                if not self._ask.repeat("erase", f"to erase {device}, type its name again", device):
                    raise errors.Failed(f"{device} holds {content}", remedy="name an empty disk")
                break
        return device

    def _witness_trouble(self, text: str) -> str:
        """Return why an address cannot be that of the witness, "" if it can."""
        own = {str(card.interface.ip) for node in self._nodes for card in corosync.cards(node)}
        for node in self._nodes:
            addresses = node.ask(f"getent ahosts -- {shlex.quote(text)} | cut -d ' ' -f 1").split()
            if not addresses:
                return f"{node.name} knows no machine '{text}'"
            if any(address in (*own, self._site.ip, "::1") or address.startswith("127.")
                   for address in addresses):
                return "that is the pair itself, and the witness must be a third machine"
        return ""

    def reach_witness(self, planned: Watchdog) -> None:
        """Fetch the CA of the witness, as soon as the administrator has prepared that machine.

        It needs corosync.conf. Raises errors.Failed.
        """
        machine, host = self._machine, planned.witness
        if planned.kind != WITNESS or witness.GetCertificate(machine, self._nodes, host,
                                                             planned.authority).done():
            return
        keys = access.scan(machine, host)
        if not keys:
            raise errors.Failed(f"no SSH server answers at the witness {host}",
                                remedy="start the machine, and sshd there")
        public_key(machine)
        access.trust(machine, host, keys)
        planned.authority = self._authority(host, peers.fingerprint(keys[0]))
        for node in self._nodes:
            if trouble := node.call(witness.port_trouble, host=host):
                raise errors.Failed(
                    f"{node.name} cannot connect to the witness {host}: {trouble}",
                    remedy=f"start corosync-qnetd there, and let TCP port {witness.PORT} through")

    def _authority(self, host: str, fingerprint: str) -> str:
        while True:
            try:
                return witness.request(self._machine, host, witness.AUTHORITY)
            except errors.Failed as error:
                if access.REFUSED not in error.reason:
                    raise
            self._terminal.say(f"Install mailha on the witness {host}, and call this there as "
                               f"root; it has to print the fingerprint {fingerprint}:")
            self._terminal.line(f"    {witness.command(self._machine, self._nodes[0])}")
            if not self._ask.agree("", "is it done", "no"):
                raise errors.Failed(f"the witness {host} is not prepared",
                                    remedy="call 'mailha setup' again when it is")
