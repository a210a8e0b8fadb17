# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that changes the settings of a running pair."""

from __future__ import annotations

import ipaddress
from dataclasses import replace
from typing import Callable

from mailha.common import errors
from mailha.console.questions import Questions
from mailha.console.terminal import Terminal
from mailha.node import documents
from mailha.node.machine import Machine
from mailha.pair.keys import authorize_peer
from mailha.pair.node import Node
from mailha.site.hardware.devices import BMC_PASSWORD, PASSWORD
from mailha.site.model.model import Pair, Site
from mailha.steps import configuration, runner
from mailha.steps.watchdog_config import WatchdogConfig, read_config
from mailha.tasks import roles, task, unit
from mailha.tasks.setup import (
    change,
    routed_questions,
    sender_questions,
    timeout_question,
    watchdog,
    watchdog_questions,
)
from mailha.tasks.setup.change import PairChange
from mailha.tasks.setup.other_node import require_unchanged
from mailha.tasks.setup.steps import addresses, node_timeout

NONE = "none"
MORE = "more-addresses"
BMC_CONFIRM_ANSWER = "bmc-confirm"
"""The answer that lists the BMC addresses that the administrator has confirmed."""

CHANGE_HINT = (
    "'mailha setup --change' changes the floating address, adds further addresses, gives "
    "the BMCs a new address, user or password, switches the watchdog on or off, or changes the "
    "node timeout. 'mailha setup --undo' goes back to one machine."
)

SUBJECTS = {
    "address": "the floating address",
    "address6": "an additional IPv6 address",
    "bmc": "the address, user or password of the BMCs",
    "watchdog": "the watchdog, which allows a failover when a machine loses its power",
    timeout_question.ANSWER: "the node timeout, which is part of the failover time",
    MORE: "further floating addresses",
}

PASSWORD_SCRIPTS = {"bmc-password": BMC_PASSWORD, "fence-password": PASSWORD}
"""The script that prints each password for the fence agent, by the name of the answer."""

IPV6_LISTEN_HINT = (
    "Postfix needs 'inet_protocols = all', Dovecot 'listen = *, ::', and Exim "
    "'::0' in its local interfaces"
)


def validate_address(text: str, version: int) -> str:
    """Return the problem with a floating address, "" if there is none."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        address = None
    if address and address.version == version and "%" not in text:
        return ""
    return f"'{text}' is not an IPv{version} address; write it without a prefix length"


def split_addresses(text: str) -> list[str]:
    """Return the addresses in an answer, in canonical form. Raises ValueError."""
    words = [] if text == NONE else text.replace(",", " ").split()
    return list(dict.fromkeys(str(ipaddress.ip_address(word)) for word in words))


def validate_addresses(text: str) -> str:
    """Return the problem with a list of addresses of both families, "" if there is none."""
    for word in [] if text == NONE else text.replace(",", " ").split():
        if problem := validate_address(word, 6 if ":" in word else 4):
            return problem
    return ""


class ChangeQuestions:
    """Collects changes to a running pair from the answers file, the terminal or an earlier run."""

    def __init__(self, machine: Machine, terminal: Terminal, questions: Questions) -> None:
        self._machine = machine
        self._terminal = terminal
        self._questions = questions
        self._change = change.read(machine) or PairChange()
        self._passwords: dict[str, str] = {}
        self._asks_watchdog = False

    @property
    def is_wanted(self) -> bool:
        """True if an answer differs from the pair's current settings, or a change is unfinished."""
        return self._change != PairChange() or bool(self._passwords) or self._asks_watchdog

    def collect(self, site: Site, node: Node, *, ask: bool) -> None:
        """Compare the answers with the pair's current settings.

        ask: ask the questions at the terminal.

        Raises errors.Failed.
        """
        if ask and not self._questions.is_unattended:
            answers = self._ask_at_terminal(site, node)
        else:
            answers = self._questions.given("")
        routed_questions.require_unchanged(site, answers)
        unfinished, bmcs = self._change, change.bmcs(site)
        if self._questions.is_unattended:
            self._asks_watchdog = bool(unfinished.watchdog) or watchdog_questions.asks_for_change(
                answers, site, node
            )

        def new_value(name: str, current: str, unfinished_value: str) -> str:
            """Return the value that a setting must get, or "" to leave it alone."""
            answer = answers.get(name, "")
            if name.startswith("address") and answer not in ("", NONE):
                answer = str(ipaddress.ip_address(answer))
            if answer in ("", NONE):
                return unfinished_value
            # An unfinished change may be partly applied. So even an answer that equals the current
            # value must then be applied, to revert that change.
            return answer if answer != current or unfinished_value else ""

        bmc_addresses = {}
        for name, device in bmcs.items():
            current = device.parameters.get("ip", "")
            if address := new_value(f"bmc.{name}", current, unfinished.bmcs.get(name, "")):
                bmc_addresses[name] = address
        users = {device.parameters.get("username", "") for device in bmcs.values()}
        self._change = replace(
            unfinished,
            address=new_value("address", site.ip, unfinished.address),
            address6=new_value("address6", site.ip6, unfinished.address6),
            user=new_value("bmc-user", " ".join(users), unfinished.user) if bmcs else "",
            bmcs=bmc_addresses,
        )
        if answers.get(MORE):
            more = split_addresses(answers[MORE])
            if unfinished.more_addresses or set(more) != set(site.contents.more_addresses):
                self._change.more_addresses = more
        seconds = int(answers.get(timeout_question.ANSWER) or 0)
        if seconds and (unfinished.node_timeout or not node_timeout.is_set(node, seconds)):
            self._change.node_timeout = seconds
        self._passwords = self._new_passwords(answers, site, node)

    def _new_passwords(self, answers: dict[str, str], site: Site, node: Node) -> dict[str, str]:
        """Return the answered passwords that must be stored, by their script."""
        passwords = {}
        for name, script in PASSWORD_SCRIPTS.items():
            if not answers.get(name) or script not in change.password_scripts(site):
                continue
            is_unfinished = script in self._change.passwords
            if is_unfinished or change.stored_password(node, script) != answers[name].strip():
                passwords[script] = answers[name]
        return passwords

    def _ask_at_terminal(self, site: Site, node: Node) -> dict[str, str]:
        """Ask at the terminal. Return the answers, keyed by their names in an answers file."""
        bmcs = change.bmcs(site)
        subjects = [name for name in SUBJECTS if bmcs or name != "bmc"]
        self._terminal.items(
            [(f"  {number}", SUBJECTS[name]) for number, name in enumerate(subjects, 1)]
        )

        def validate(text: str) -> str:
            if set(text.split()) <= set(subjects):
                return ""
            return "answer with one or more of the numbers"

        question = "what do you want to change"
        chosen = self._questions.ask_once(question, "", validate, subjects).split()
        answers = {}
        self._asks_watchdog = "watchdog" in chosen
        if "address" in chosen:
            answers["address"] = self._questions.ask_once(
                "the floating address", site.ip, lambda text: validate_address(text, 4)
            )
        if "address6" in chosen:
            answers["address6"] = self._questions.ask_once(
                "the floating IPv6 address", site.ip6, lambda text: validate_address(text, 6)
            )
        if MORE in chosen:
            answers[MORE] = self._questions.ask_once(
                "all further floating addresses",
                " ".join(address.ip for address in site.more_addresses) or NONE,
                validate_addresses,
            )
        if "bmc" in chosen:
            for name, device in sorted(bmcs.items()):
                answers[f"bmc.{name}"] = self._questions.ask_once(
                    f"address of the BMC of {name}", device.parameters.get("ip", "")
                )
            answers["bmc-user"] = self._questions.ask_once(
                "user of the BMCs", device.parameters.get("username", "")
            )
            if self._questions.agree("", "has the password changed"):
                answers["bmc-password"] = self._questions.password(
                    "bmc-password", "password of that user"
                )
        if timeout_question.ANSWER in chosen:
            self._terminal.say(timeout_question.EXPLANATION)
            answers[timeout_question.ANSWER] = self._questions.ask_once(
                timeout_question.QUESTION,
                str(node_timeout.configured(node)),
                node_timeout.timeout_error,
            )
        return answers

    def apply(
        self, pair: Pair, *, dry_run: bool, when_accepted: Callable[[], None] = lambda: None
    ) -> bool:
        """Verify the answers, show the plan, and apply it. Return True if anything was changed.

        Even without new answers, this replaces an old floating address that is left in a file.

        when_accepted: called before the unit starts, which may end with a reset of this node.

        Raises errors.Failed.
        """
        earlier_passwords, is_saved = change.new_passwords(self._machine, pair), False

        def prepare() -> None:
            nonlocal is_saved
            self._check_and_save(pair, planned)
            is_saved = True
            when_accepted()

        try:
            planned = self._plan(pair)
            steps = change.steps(self._machine, pair, planned)
            if not steps:
                return False
            change.simulate(steps)
            self._warn(pair, planned)
            self._ask_about_dns(pair, planned)
            runner.show(steps, self._terminal.line)
            if dry_run or not self._questions.agree("load", "apply the pending steps"):
                if not dry_run and not self._questions.is_unattended:
                    raise errors.Failed("nothing was changed")
                self._terminal.say("Nothing was changed.")
                return False
            ports = addresses.ipv4_only_ports(pair.active) if planned.address6 else []
            started = unit.start(self._machine, ["setup"], prepare)
        finally:
            if not is_saved:
                change.restore_new_passwords(pair, earlier_passwords)
        task.follow(self._machine, self._terminal, started)
        self._show_next_steps(pair, planned, ports)
        return True

    def _check_and_save(self, pair: Pair, planned: PairChange) -> None:
        """Repeat the checks after a dialogue, and save the change for the unit."""
        if not self._questions.is_unattended:
            require_unchanged(pair)
            change.plan(pair, planned, {}, lambda node, address: None)
            if planned.watchdog:
                watchdog.require_possible(self._machine, pair, planned.watchdog.kind)
        # The local node has no SSH address, so it sorts first.
        here, other = sorted(pair.nodes, key=lambda node: bool(node.address))
        authorize_peer(here, other)
        if planned.watchdog:
            authorize_peer(other, here)
        documents.write(
            self._machine,
            change.RECORD,
            replace(planned, is_last=not self._questions.is_unattended),
        )

    def _plan(self, pair: Pair) -> PairChange:
        if self._change.address and not self._change.old:  # an interrupted change must go on
            roles.require_startable(self._machine, self._change.address)
        try:
            return change.plan(
                pair,
                replace(self._change, watchdog=self._choose_watchdog(pair)),
                self._passwords,
                self._confirm_bmc,
            )
        except errors.Failed as error:
            for name, program in PASSWORD_SCRIPTS.items():
                if program in self._passwords and (hint := self._questions.password_hint(name)):
                    self._terminal.warn(hint)
            raise errors.Failed(
                f"nothing was changed: {error.reason}", remedy=error.remedy
            ) from None

    def _choose_watchdog(self, pair: Pair) -> WatchdogConfig | None:
        """Return the new watchdog of the pair, or None for no change. Raises errors.Failed."""
        unfinished = self._change.watchdog
        if not unfinished and not self._asks_watchdog:
            return None
        last_task = unit.read_record(self._machine)
        if unfinished and last_task.error and not last_task.is_handed_over:
            self._terminal.warn(f"the last attempt failed: {last_task.error}")
        nodes = sorted(pair.nodes, key=lambda node: bool(node.address))
        dialog = watchdog_questions.WatchdogQuestions(
            self._machine, self._terminal, self._questions, nodes, pair.site, is_new=False
        )
        planned = dialog.choose(unfinished, ask=self._asks_watchdog)
        if (
            not unfinished
            and planned.kind == NONE
            and not pair.site.watchdog
            and all(read_config(node).kind == NONE for node in nodes)
        ):
            self._terminal.say("The pair has no watchdog.")
            return None
        watchdog.require_possible(self._machine, pair, planned.kind)
        dialog.reach_witness(planned)
        return planned

    def _confirm_bmc(self, node: str, address: str) -> None:
        self._terminal.warn(
            f"the BMC at {address} responds, but setup cannot verify that it belongs to {node}. If "
            "it belongs to a third machine, a failover will power off that machine, and the mail "
            "service could run on both nodes"
        )
        if not self._questions.confirm_word(
            BMC_CONFIRM_ANSWER,
            f"if you have checked that it is the BMC of {node}, type its address again",
            address,
        ):
            raise errors.Failed(
                f"cannot verify that the BMC at {address} belongs to {node}",
                remedy=f"either install ipmitool on {node}, so that setup can read the BMC's "
                f"address, or confirm it ('{BMC_CONFIRM_ANSWER}: {address}' in the answers "
                "file)",
            )

    def _ask_about_dns(self, pair: Pair, planned: PairChange) -> None:
        """Compare the records of the new addresses. An interrupted change must go on."""
        unfinished = change.read(self._machine) or PairChange()
        known = ("", unfinished.address, unfinished.address6, pair.site.ip, pair.site.ip6)
        new = [ip for ip in (planned.address, planned.address6) if ip not in known]
        sender_questions.ask_for_change(self._terminal, self._questions, pair, new)

    def _warn(self, pair: Pair, planned: PairChange) -> None:
        """Print what users will notice, and what setup cannot change."""
        if planned.address not in ("", pair.site.ip):
            self._terminal.say(
                f"The floating address changes from {pair.site.ip} to "
                f"{planned.address}. The mail services restart, and clients can "
                "then reach them only at the new address."
            )
        if planned.watchdog and planned.watchdog.kind != NONE and not pair.site.watchdog:
            self._terminal.say(
                "Each node is reset once while it is the standby. Users are "
                "disconnected for one switchover. Before this node is reset, the "
                "other node takes over this task."
            )
        ip, ip6 = planned.address or pair.site.ip, planned.address6 or pair.site.ip6
        managed: set[str] = set()
        for node in pair.nodes:
            managed.update(addresses.WriteAddresses(node, ip, ip6, planned.old).files())
        files = configuration.files_with_address(pair.nodes, pair.site.contents, planned.old)
        if unmanaged := [path for path in files if path not in managed]:
            self._terminal.warn(
                f"setup does not change {' '.join(planned.old)} in "
                f"{', '.join(unmanaged)}; change it by hand"
            )

    def _show_next_steps(self, pair: Pair, planned: PairChange, ports: list[int]) -> None:
        """Print the remaining manual work.

        ports: the ports that have no IPv6 listener.
        """
        for address in filter(None, (planned.address, planned.address6)):
            self._terminal.say(
                f"DNS: point the names of the mail server to {address}. Outgoing "
                "mail also uses this address, so its PTR record and your SPF record "
                "must match."
            )
        if ports:
            self._terminal.warn(
                f"nothing is listening for IPv6 on port {', '.join(map(str, ports))}, so do not "
                f"publish {planned.address6} yet. {IPV6_LISTEN_HINT}. Change that on "
                f"{pair.active.name}, and restart the service"
            )
