# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that asks what switches the machines off."""

from __future__ import annotations

import shlex
from typing import Sequence

from mailha.cluster.fence_agents import (BMC, KEY, MANAGER, POWER, SETUP_OFFERS, SetupOffer,
                                         method_of, setup_offer)
from mailha.common import errors
from mailha.console.questions import Hopeless, Questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.site import devices
from mailha.site.devices import BMC_PASSWORD, PASSWORD, AgentNeeds, FencingDevice
from mailha.site.node import SiteNode, Unreachable
from mailha.steps import bmc, fencing

NONE = "none"
"""The answer where nothing switches a machine off, and for a parameter that is left out."""

WATCHDOG = "watchdog"
"""The word that asks for a watchdog in the answer about fencing: alone, or behind a device."""

NOTHING = """\
without a device that switches a machine off there is no cluster: two machines that lose sight of \
each other would both write to the mail. Nothing was changed"""

GET_ONE = """\
servers: enable the BMC (iDRAC, iLO, XClarity...), which most have, and connect its network port; \
or buy a switched power strip (APC, Raritan). Virtual machines: ask for a user at Proxmox or \
vCenter who may switch these two. Then call 'mailha setup' again. Without any of that, answer \
'watchdog'"""

LOCKED = """\
Proxmox refuses to stop a virtual machine that is locked, as it is during a backup or a snapshot. \
If the active node fails then, the mail waits until the lock is gone."""

_USUAL = {"vmware": "vmware", "kvm": "proxmox", "qemu": "proxmox"}
"""By what `systemd-detect-virt` says of a virtual machine, what mostly runs it."""

_EACH = ("bmc", "bmc-system", "fence-ip", "fence-plug")
"""What is asked for each machine: the names of the answers, without ".NODE"."""

Fences = dict[str, list[FencingDevice]]
"""By node, the devices that all have to be off so that it is."""


class FencingQuestions:
    """What switches each machine off. hosts: this machine first.

    After choose(): wants_watchdog says whether the administrator has asked for one.
    """

    def __init__(self, machine: Machine, terminal: Terminal, questions: Questions,
                 hosts: Sequence[SiteNode]) -> None:
        self._machine = machine
        self._terminal = terminal
        self._ask = questions
        self._hosts = hosts
        self._by_name = {host.name: host for host in hosts}
        self.wants_watchdog = False

    def choose(self) -> Fences:
        """Return the devices, as far as one can see without trying them: each says "on".

        On the machines nothing is changed but the file with the password. Raises errors.Failed.
        """
        found = self._ask.until_right(self._devices)
        if found:
            self._terminal.say("Each machine reaches what switches the other one off, and reads "
                               "there that it is on.")
        return found

    def _devices(self) -> Fences:
        """Ask for the kind of device, and for all that it needs."""
        kind = self._kind()
        if kind == NONE:
            return {}
        program = BMC_PASSWORD if kind == BMC else PASSWORD
        try:
            fencing.finish(self._machine, self._by_name)
            tried = all(fencing.is_tried(self._machine, name) for name in self._by_name)
            offer = setup_offer(kind)
            if kind == BMC or offer is None:
                return self._controllers(tried)
            return self._others(offer, tried)
        except fencing.Swapped:
            for each in _EACH:
                self._ask.exchange(*(f"{each}.{name}" for name in self._by_name))
            raise
        except Unreachable:
            raise
        except errors.Failed:
            hint = self._ask.password_hint("bmc-password" if kind == BMC else "fence-password")
            if hint:
                self._terminal.warn(hint)
            # So that the password is asked for again.
            for host in self._hosts:
                host.run(f"rm -f {program}")
            raise

    def _kind(self) -> str:
        """Return what kind of device there is. Raises Hopeless if nothing would fence."""
        is_new = not self._ask.is_given("fencing")
        usual = _USUAL.get(self._hosts[0].ask("systemd-detect-virt --vm"), BMC)
        if self._ask.is_given("bmc-user"):
            usual = BMC         # nobody was asked for the kind before there was a choice
        elif is_new:
            self._terminal.say("Before one machine takes over, it switches the other one off, so "
                               "that two never write to the mail. That can be done by")
            self._terminal.items([*((f"  {name}", offer.title)
                                    for name, offer in SETUP_OFFERS.items()),
                                  ("  fence_...", "another fence agent, by its name"),
                                  (f"  {WATCHDOG}", "a lost node resets itself; this needs a third "
                                   f"machine or a second shared disk. '{BMC} {WATCHDOG}' has it as "
                                   "the last resort, for a machine that loses its power supply")])
        answer = self._ask.ask(
            "fencing", f"what switches these machines off; or '{NONE}'", usual,
            lambda text: "" if _device_in(text) == NONE or setup_offer(_device_in(text))
            else "that is none of them, or switches no machine off", settled=True)
        kind = _device_in(answer)
        self.wants_watchdog = WATCHDOG in answer.split() \
            or self._ask.given("").get(WATCHDOG, "") not in ("", NONE)
        if kind == NONE and not self.wants_watchdog:
            self._ask.forget("fencing")
            raise Hopeless(NOTHING, remedy=GET_ONE)
        offer = setup_offer(kind)
        if is_new and offer and offer.needs:
            self._terminal.say(f"It takes {offer.needs}.")
        return kind

    def _password(self, name: str, program: str) -> None:
        """Ask for a password unless both machines have it."""
        if not all(host.test(f"[ -x {program} ]") for host in self._hosts):
            password = self._ask.password(name, "password of that user")
            for host in self._hosts:
                devices.write_password(host, program, password)

    # BMCs

    def _controllers(self, tried: bool) -> Fences:
        """Ask for the BMCs."""
        user = self._ask.ask("bmc-user", "user of the BMCs, who may switch the power",
                             settled=tried)
        self._password("bmc-password", BMC_PASSWORD)
        found: dict[str, FencingDevice] = {}
        for host, by in (self._hosts, self._hosts[::-1]):
            address = self._ask.ask(f"bmc.{host.name}", f"address of the BMC of {host.name}",
                                    self._controller(host), settled=tried,
                                    check=lambda text: _trouble_with(by, text, most=1))
            device = self._reach(by, host.name, address, user, tried)
            if device.place in [each.place for each in found.values()]:
                raise errors.Failed(f"both nodes have the BMC at {device.place}",
                                    remedy="give each its own; 'ipmitool lan print' shows it")
            found[host.name] = device
        fencing.compare(self._by_name, found)
        return {node: [device] for node, device in found.items()}

    def _reach(self, by: SiteNode, node: str, address: str, user: str, tried: bool
               ) -> FencingDevice:
        """Return the device for a node's controller; ask which machine it is if that has several.
        """
        try:
            return bmc.reach(by, node, address, user)
        except bmc.SeveralSystems as error:
            systems = error.systems
        self._terminal.say(f"The BMC at {address} is that of several machines:")
        self._terminal.items([(f"  {number}", name) for number, name in enumerate(systems, 1)])
        system = self._ask.ask(f"bmc-system.{node}", f"which of them is {node}", settled=tried,
                               check=lambda text: "" if text.startswith("/") else
                               "answer with a number or a name", listed=systems)
        return bmc.reach(by, node, address, user, system)

    def _controller(self, host: SiteNode) -> str:
        """Return the address of a machine's BMC as far as it can be found out."""
        return bmc.own_address(host) \
            or self._hosts[0].ask(f"getent hosts {host.name}-bmc | cut -d ' ' -f 1")

    # Everything else

    def _others(self, offer: SetupOffer, tried: bool) -> Fences:
        """Ask what a fence agent needs, by its own meta-data."""
        needs = devices.needs(self._hosts, offer)
        method = method_of(offer.agent)
        if method.kind == MANAGER and not tried:
            self._unprotected()
        if offer.agent == "fence_pve" and not tried:
            self._terminal.say(LOCKED)
        most = 2 if method.kind == POWER else 1
        shared = ""
        if "ip" in needs.asked and not offer.apart:
            two = ", or two for servers with two power supplies" if most > 1 else ""
            shared = self._ask.ask("fence-ip", f"{needs.asked['ip'].text}{two}", settled=tried,
                                   check=lambda text: _trouble_with(self._hosts[0], text, most))
        common = self._parameters(offer.agent, needs, tried)
        if "password_script" in needs.given:
            self._password("fence-password", PASSWORD)
        if needs.given.get("identity_file") == KEY and not tried:
            self._terminal.say("Let this key log in as root where the virtual machines run, by a "
                               "line in /root/.ssh/authorized_keys:")
            self._terminal.line(devices.share_key(self._hosts))
        found: Fences = {}
        for host, by in (self._hosts, self._hosts[::-1]):
            what = f"the host on which {host.name} runs" if method.kind == MANAGER else \
                f"what switches {host.name} off"
            own = self._ask.ask(
                f"fence-ip.{host.name}", f"address of {what}", self._ask.proposed("fence-ip"),
                settled=tried, check=lambda text: _trouble_with(by, text, 1)) if offer.apart else ""
            # A cloud has no address of its own.
            addresses = (own or shared).split() or [""]
            plugs = self._ask.ask(
                f"fence-plug.{host.name}", offer.plug.format(host.name), settled=tried,
                check=lambda text: "" if len(text.split()) in (1, len(addresses)) else
                "name one for each address, without blanks in it").split() if offer.plug else [""]
            known = {**common, **needs.given, **({"node": host.name} if method.one_node else {})}
            found[host.name] = [
                FencingDevice(offer.agent, host.name,
                              {**({"ip": address} if address else {}), **known}, plug)
                for address, plug in zip(addresses, plugs * len(addresses))]
            for device in found[host.name]:
                devices.require_on(by, device)
        if len({fencing.place(several) for several in found.values()}) < len(found):
            raise errors.Failed("both machines have the same answers: one would switch off itself",
                                remedy="correct them")
        if method.kind == POWER and " " not in shared:
            self._terminal.warn("both machines hang on one power strip: when it fails, both are "
                                "without power")
        places = {several[0].parameters.get("ip") for several in found.values()}
        runs_on = {self._ask.known(f"host.{name}") for name in found}
        if offer.apart and method.kind == MANAGER and len(places) < len(runs_on):
            self._terminal.warn("both machines are switched off through one host, so neither can "
                                "be while that host is down; answer fence-ip.NODE with the host "
                                "of each")
        return found

    def _parameters(self, agent: str, needs: AgentNeeds, tried: bool) -> dict[str, str]:
        """Return the parameters that are the same for both machines, but for the address."""
        parameters = {}
        for name, asked in needs.asked.items():
            if name == "ip":
                continue
            if asked.is_required:
                parameters[name] = self._ask.ask(f"fence-{name}", asked.text, asked.default,
                                                 settled=tried)
                continue
            answer = self._ask.ask(f"fence-{name}", f"{asked.text}; or '{NONE}'",
                                   asked.default or NONE, settled=tried)
            if answer not in (NONE, asked.default):
                parameters[name] = answer
        further = {name.lower(): name for name in needs.further}
        used = {"ip", "plug", "password", *map(str.lower, needs.asked)}
        for name, answer in self._ask.given("fence-").items():
            if name in further:
                parameters.update({further[name]: answer} if answer else {})
            elif name.partition(".")[0] not in used and needs.given.get(name) != answer:
                why = "a secret must not be in the cluster's configuration" \
                    if name in map(str.lower, needs.secrets) else "setup sets it itself" \
                    if name in needs.given else f"{agent} has no such parameter"
                self._terminal.warn(f"the answer fence-{name} is ignored: {why}")
        return parameters

    def _unprotected(self) -> None:
        """Say what two virtual machines are not protected from, by the hosts that they run on."""
        runs_on = {self._ask.ask(f"host.{name}", f"host on which the virtual machine {name} runs")
                   for name in self._by_name}
        if len(runs_on) == 1:
            self._terminal.warn("both run on one host: when that dies, nothing takes over. Move "
                                "one of them, and let them never be on one host again")
        else:
            self._terminal.say("What this pair is not protected from: when a host dies together "
                               "with its virtual machine, no device can report that the machine is "
                               "off. The mail then waits until you have checked that, and call "
                               "'mailha takeover'.")


def _device_in(answer: str) -> str:
    """Return the kind of device in an answer about fencing."""
    return " ".join(word for word in answer.split() if word != WATCHDOG) or NONE


def _trouble_with(by: SiteNode, text: str, most: int) -> str:
    """Return why a machine cannot ask an address, "" if it can. most: how many there may be."""
    if len(text.split()) > most:
        return "that is more than one address" if most == 1 else f"name {most} at most"
    return "" if all(by.ask(f"getent ahosts {shlex.quote(each)}") for each in text.split()) \
        else "that is no address"
