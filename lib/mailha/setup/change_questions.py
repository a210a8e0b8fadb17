# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that changes the settings of a running pair."""

from __future__ import annotations

import ipaddress
from dataclasses import replace

from mailha.cli import task
from mailha.common import errors
from mailha.console.questions import Questions
from mailha.console.terminal import Terminal
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.operations import change, unit, watchdog
from mailha.operations.change import Change
from mailha.operations.watchdog import Watchdog
from mailha.setup import timeout_question, watchdog_questions
from mailha.site.devices import BMC_PASSWORD, PASSWORD
from mailha.site.model import Pair, Site
from mailha.site.node import SiteNode, introduce
from mailha.steps import addresses, node_timeout, runner

NONE = "none"
CONFIRM = "bmc-confirm"
"""The answer with the addresses of the BMCs for which the administrator vouches."""

HINT = "'mailha setup --change' changes the floating address, adds an IPv6 address, gives the " \
    "BMCs a new address, user or password, switches the watchdog on or off, or changes the node " \
    "timeout. 'mailha setup --undo' goes back to one machine."

SUBJECTS = {"address": "the floating address", "address6": "an IPv6 address in addition",
            "bmc": "the address, user or password of the BMCs",
            "watchdog": "the watchdog, for a failover when a machine loses its power supply",
            timeout_question.ANSWER: "the node timeout, for which each failover waits"}

PASSWORDS = {"bmc-password": BMC_PASSWORD, "fence-password": PASSWORD}

LISTEN = "Postfix needs 'inet_protocols = all', Dovecot 'listen = *, ::', and Exim '::0' in its " \
    "local interfaces"


def trouble(text: str, version: int) -> str:
    """Return why a text is no floating address, "" if it may be one."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        address = None
    return "" if address and address.version == version and "%" not in text \
        else f"'{text}' is no IPv{version} address; write it without a prefix length"


class ChangeQuestions:
    """What a running pair is to change: from a file, from the terminal, or from an earlier call."""

    def __init__(self, machine: Machine, terminal: Terminal, questions: Questions) -> None:
        self._machine = machine
        self._terminal = terminal
        self._ask = questions
        self._change = change.read(machine) or Change()
        self._passwords: dict[str, str] = {}
        self._asks_watchdog = False

    @property
    def is_wanted(self) -> bool:
        """Whether an answer differs from the pair, or a change is not finished."""
        return self._change != Change() or bool(self._passwords) or self._asks_watchdog

    def take(self, site: Site, node: SiteNode, *, ask: bool) -> None:
        """Compare the answers with the pair. ask: at the terminal. Raises errors.Failed."""
        answers = self._converse(site, node) if ask and not self._ask.is_unattended \
            else self._ask.given("")
        begun, bmcs = self._change, change.bmcs(site)
        if self._ask.is_unattended:
            self._asks_watchdog = bool(begun.watchdog) \
                or watchdog_questions.differs(answers, site, node)

        def new(name: str, present: str, earlier: str) -> str:
            answer = answers.get(name, "")
            if name.startswith("address") and answer not in ("", NONE):
                answer = str(ipaddress.ip_address(answer))
            if answer in ("", NONE):
                return earlier
            # The present value takes back what an unfinished change has begun.
            return answer if answer != present or earlier else ""

        users = {device.parameters.get("username", "") for device in bmcs.values()}
        self._change = replace(
            begun, address=new("address", site.ip, begun.address),
            address6=new("address6", site.ip6, begun.address6),
            user=new("bmc-user", " ".join(users), begun.user) if bmcs else "",
            bmcs={name: address for name, device in bmcs.items() for address in [new(
                f"bmc.{name}", device.parameters.get("ip", ""), begun.bmcs.get(name, ""))]
                if address})
        seconds = int(answers.get(timeout_question.ANSWER) or 0)
        if seconds and (begun.node_timeout or not node_timeout.is_set(node, seconds)):
            self._change.node_timeout = seconds
        used = {device.parameters.get("password_script") for several in site.fencing.values()
                for device in several}
        self._passwords = {
            program: answers[name] for name, program in PASSWORDS.items()
            if answers.get(name) and program in used
            and (program in begun.passwords or node.ask(program) != answers[name].strip())}

    def _converse(self, site: Site, node: SiteNode) -> dict[str, str]:
        """Return answers from the terminal, by the names that they have in a file."""
        bmcs = change.bmcs(site)
        subjects = [name for name in SUBJECTS if bmcs or name != "bmc"]
        self._terminal.items([(f"  {number}", SUBJECTS[name])
                              for number, name in enumerate(subjects, 1)])
        chosen = self._ask.ask_once(
            "what is to change", "", lambda text: "" if set(text.split()) <= set(subjects)
            else "answer with one or more of the numbers", subjects).split()
        answers = {}
        self._asks_watchdog = "watchdog" in chosen
        if "address" in chosen:
            answers["address"] = self._ask.ask_once("the floating address", site.ip,
                                                    lambda text: trouble(text, 4))
        if "address6" in chosen:
            answers["address6"] = self._ask.ask_once("the floating IPv6 address", site.ip6,
                                                     lambda text: trouble(text, 6))
        if "bmc" in chosen:
            for name, device in sorted(bmcs.items()):
                answers[f"bmc.{name}"] = self._ask.ask_once(f"address of the BMC of {name}",
                                                            device.parameters.get("ip", ""))
            answers["bmc-user"] = self._ask.ask_once("user of the BMCs",
                                                     device.parameters.get("username", ""))
            if self._ask.agree("", "is the password new"):
                answers["bmc-password"] = self._ask.password("bmc-password",
                                                             "password of that user")
        if timeout_question.ANSWER in chosen:
            self._terminal.say(timeout_question.PRICE)
            answers[timeout_question.ANSWER] = self._ask.ask_once(
                timeout_question.QUESTION, str(node_timeout.present(node)), node_timeout.trouble)
        return answers

    def apply(self, pair: Pair, *, dry_run: bool) -> bool:
        """Verify the answers, show the plan, and apply it; return whether anything was changed.

        It also replaces an old address that is left in a file. Raises errors.Failed.
        """
        try:
            planned = self._plan(pair)
            steps = change.steps(self._machine, pair, planned)
            if not steps:
                return False
            change.simulate(steps)
            self._warn(pair, planned)
            runner.show(steps, self._terminal.line)
            if dry_run or not self._ask.agree("load", "apply the open steps"):
                self._terminal.say("Nothing was changed.")
                return False
            here, other = sorted(pair.nodes, key=lambda node: bool(node.address))
            ports = addresses.deaf_ports(pair.active) if planned.address6 else []
            introduce(here, other)
            if planned.watchdog:
                introduce(other, here)
            documents.write(self._machine, change.RECORD,
                            replace(planned, is_last=not self._ask.is_unattended))
        finally:
            change.discard(self._machine, pair)
        unit.start(self._machine, ["setup"])
        task.follow(self._machine, self._terminal, ["setup"])
        self._advise(pair, planned, ports)
        return True

    def _plan(self, pair: Pair) -> Change:
        try:
            return change.plan(pair, replace(self._change, watchdog=self._watchdog(pair)),
                               self._passwords, self._confirm)
        except errors.Failed as error:
            for name, program in PASSWORDS.items():
                if program in self._passwords and (hint := self._ask.password_hint(name)):
                    self._terminal.warn(hint)
            raise errors.Failed(f"nothing was changed: {error.reason}",
                                remedy=error.remedy) from None

    def _watchdog(self, pair: Pair) -> Watchdog | None:
        """Return the watchdog that the pair gets; None if that stays. Raises errors.Failed."""
        begun = self._change.watchdog
        if not begun and not self._asks_watchdog:
            return None
        last = documents.read(self._machine, unit.RECORD, unit.TaskRecord)
        if begun and last and last.error and not last.is_handed_over:
            self._terminal.warn(f"the last attempt has failed: {last.error}")
        nodes = sorted(pair.nodes, key=lambda node: bool(node.address))
        asked = watchdog_questions.WatchdogQuestions(self._machine, self._terminal, self._ask,
                                                     nodes,
                                                     pair.site, is_new=False)
        planned = asked.choose(begun, ask=self._asks_watchdog)
        if not begun and planned.kind == NONE and not pair.site.watchdog \
                and all(watchdog.present(node).kind == NONE for node in nodes):
            self._terminal.say("The pair has no watchdog.")
            return None
        watchdog.require_possible(self._machine, pair, planned.kind)
        asked.reach_witness(planned)
        return planned

    def _confirm(self, node: str, address: str) -> None:
        self._terminal.warn(
            f"the BMC at {address} answers, but nothing shows that it belongs to {node}. If it "
            "belongs to a third machine, a failover switches that one off, and the mail can run on "
            "both nodes")
        if not self._ask.repeat(CONFIRM, f"if you have seen that it is the BMC of {node}, type its "
                                "address again", address):
            raise errors.Failed(
                f"the BMC at {address} is not known to be that of {node}",
                remedy=f"install ipmitool on {node}, so that setup can read the address there; or "
                       f"confirm it ('{CONFIRM}: {address}' in a file of --answers)")

    def _warn(self, pair: Pair, planned: Change) -> None:
        """Say what users will notice, and what setup cannot change."""
        if planned.address not in ("", pair.site.ip):
            self._terminal.say(f"The floating address changes from {pair.site.ip} to "
                               f"{planned.address}. The mail restarts, and clients reach it only "
                               "at the new address from then on.")
        if planned.watchdog and planned.watchdog.kind != NONE and not pair.site.watchdog:
            self._terminal.say("Each node is reset once while the mail is on the other one. Users "
                               "are disconnected for one switchover. Before this node is reset, "
                               "the other one takes the task over.")
        ip, ip6 = planned.address or pair.site.ip, planned.address6 or pair.site.ip6
        ours = {path for node in pair.nodes
                for path in addresses.WriteAddresses(node, ip, ip6, planned.old).files()}
        if others := [path for path in addresses.other_files(pair, planned.old)
                      if path not in ours]:
            self._terminal.warn(f"setup does not change {' '.join(planned.old)} in "
                                f"{', '.join(others)}; edit that yourself")

    def _advise(self, pair: Pair, planned: Change, ports: list[int]) -> None:
        """Say what is left for the administrator. ports: those without a listener for IPv6."""
        for address in filter(None, (planned.address, planned.address6)):
            self._terminal.say(f"DNS: point the names of the mail server to {address}. Mail leaves "
                               "from there, too: its reverse name and your SPF record must fit.")
        if ports:
            self._terminal.warn(
                f"nothing listens for IPv6 on port {', '.join(map(str, ports))}, so do not publish "
                f"{planned.address6} yet. {LISTEN}. Change that on {pair.active.name}, and restart "
                "the service")
