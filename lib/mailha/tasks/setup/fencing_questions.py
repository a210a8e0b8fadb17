# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that asks for the fencing devices."""

from __future__ import annotations

import functools
import itertools
from typing import Sequence

from mailha.cluster.fence_agents import (
    BMC,
    KEY,
    MANAGER,
    POWER,
    SETUP_OFFERS,
    SetupOffer,
    method_of,
    setup_offer,
)
from mailha.common import errors
from mailha.console.questions import FatalError, Question, Questions
from mailha.console.terminal import Terminal
from mailha.node.machine import Machine
from mailha.pair.node import NO_SUCH_PROGRAM, Node, NodeUnreachable
from mailha.pair.resolver import resolve
from mailha.site.hardware import devices
from mailha.site.hardware.devices import BMC_PASSWORD, PASSWORD, AgentParameters, FencingDevice
from mailha.steps import bmc, fencing

NONE = "none"
"""The answer for "no fencing device", and for a parameter that is omitted."""

WATCHDOG = "watchdog"
"""The word in the 'fencing' answer that requests a watchdog, either alone or after a device."""

NO_FENCING_REASON = """\
a cluster needs a fencing device: without one, both machines would write to the mail disk when \
they lose contact. Nothing was changed"""

NO_FENCING_REMEDY = """\
on physical servers, enable the BMC (iDRAC, iLO, XClarity...) and connect its network port, or buy \
a switched PDU (APC, Raritan). For virtual machines, get a Proxmox or vCenter user that may power \
them off and on. Then run 'mailha setup' again. If none of this is possible, answer 'watchdog'"""

PROXMOX_LOCK_NOTE = """\
Proxmox refuses to stop a virtual machine that is locked, for example during a backup or a \
snapshot. If the active node fails at that time, the failover waits until the lock is released."""

STAYS_OFF_NOTE = """\
After a failover, the fenced machine stays off until you power it on. Fencing does not start it, \
because that would resume a suspended machine, which still has the mail disk mounted."""

_DEFAULT_KINDS = {"vmware": "vmware", "kvm": "proxmox", "qemu": "proxmox"}
"""The default kind of fencing device for each output of `systemd-detect-virt`."""

_PER_NODE_ANSWERS = ("bmc", "bmc-system", "fence-ip", "fence-plug")
"""The names of the per-node answers, without the ".NODE" suffix."""

Fences = dict[str, list[FencingDevice]]
"""The fencing devices of each node. A node is off only when all of its devices are off."""


class FencingQuestions:
    """Asks for the fencing devices of both machines.

    hosts: both machines, with this one first.

    choose() sets wants_watchdog to True if the administrator has asked for a watchdog.
    """

    def __init__(
        self, machine: Machine, terminal: Terminal, questions: Questions, hosts: Sequence[Node]
    ) -> None:
        self._machine = machine
        self._terminal = terminal
        self._questions = questions
        self._hosts = hosts
        self._by_name = {host.name: host for host in hosts}
        self.wants_watchdog = False

    def choose(self) -> Fences:
        """Ask for the devices, and check that each one reports "on". Raises errors.Failed.

        This powers nothing off. It only writes the password file on both machines.
        """
        fences = self._questions.retry(self._ask_devices)
        if fences:
            self._terminal.say(
                "Each machine can reach the fencing device of the other machine, "
                "and the device reports the power as on."
            )
        return fences

    def _ask_devices(self) -> Fences:
        """Ask for the kind of device, and then for its parameters."""
        kind = self._ask_kind()
        if kind == NONE:
            return {}
        password_script = BMC_PASSWORD if kind == BMC else PASSWORD
        try:
            fencing.finish(self._machine, self._by_name)
            are_tested = self._are_tested()
            offer = setup_offer(kind)
            if kind == BMC or offer is None:
                return self._ask_bmcs(are_tested)
            return self._ask_agent_devices(offer, are_tested)
        except fencing.SwappedDevices:
            # The test has restarted the wrong machine, so offer the answers swapped next time.
            for prefix in _PER_NODE_ANSWERS:
                self._questions.exchange(*(f"{prefix}.{name}" for name in self._by_name))
            raise
        except NodeUnreachable:
            raise
        except errors.Failed:
            hint = self._questions.password_hint(
                "bmc-password" if kind == BMC else "fence-password"
            )
            if hint:
                self._terminal.warn(hint)
            # Remove the password, so that the next attempt asks for it again.
            for host in self._hosts:
                devices.back_up_foreign(host, password_script)
                host.remove(password_script)
            raise

    def _are_tested(self) -> bool:
        return all(fencing.is_tested(self._machine, name) for name in self._by_name)

    def _ask_kind(self) -> str:
        """Ask for the kind of device. Raises FatalError if the pair would have no fencing."""
        reuse = self._are_tested()
        is_new = not self._questions.is_given("fencing")
        is_asked = self._questions.will_ask("fencing", _validate_method, reuse)
        # On a physical machine the program prints "none", and exits with 1.
        hypervisor = self._hosts[0].run(
            ["systemd-detect-virt", "--vm"], accept=(0, 1, NO_SUCH_PROGRAM)
        )
        default = _DEFAULT_KINDS.get(hypervisor, BMC)
        if self._questions.is_given("bmc-user"):
            default = BMC  # answers from a release that supported only BMCs
            is_new = False
        if is_new or is_asked:
            self._terminal.say(
                "Before one machine takes over, it powers off (fences) the other "
                "one, so that only one machine writes to the mail disk. These "
                "fencing methods are available:"
            )
            self._terminal.items(
                [
                    *((f"  {name}", offer.title) for name, offer in SETUP_OFFERS.items()),
                    ("  fence_...", "another fence agent, by its name"),
                    (
                        f"  {WATCHDOG}",
                        "a lost node resets itself; this needs a third "
                        f"machine or a second shared disk. '{BMC} {WATCHDOG}' uses it "
                        "as the last resort, for a machine that loses its power",
                    ),
                ]
            )
            if is_new and default != BMC:
                self._terminal.say(
                    f"The default is '{default}' only because {self._hosts[0].name} "
                    f"is a virtual machine ({hypervisor}). Setup cannot see what "
                    "manages it."
                )
        answer = self._questions.ask(
            "fencing",
            f"fencing method for these machines; or '{NONE}'",
            default,
            _validate_method,
            reuse=reuse,
        )
        kind = _device_in(answer)
        tie_breaker = self._questions.given("").get(WATCHDOG, "")
        self.wants_watchdog = WATCHDOG in answer.split() or tie_breaker not in ("", NONE)
        if kind == NONE and not self.wants_watchdog:
            self._questions.forget("fencing")
            raise FatalError(NO_FENCING_REASON, remedy=NO_FENCING_REMEDY)
        offer = setup_offer(kind)
        if (is_new or is_asked) and offer and offer.needs:
            self._terminal.say(f"You need {offer.needs}.")
        return kind

    def _ask_password(self, name: str, password_script: str) -> None:
        """Ask for a password, unless it is already stored on both machines."""
        if not all(host.succeeds(["test", "-x", password_script]) for host in self._hosts):
            password = self._questions.password(name, "password of that user")
            for host in self._hosts:
                devices.write_password(host, password_script, password)

    # BMCs

    def _ask_bmcs(self, are_tested: bool) -> Fences:
        """Ask for the BMCs.

        are_tested: True if both devices have passed the fencing test. The remembered answers are
            then used without asking.
        """
        user = self._questions.ask(
            "bmc-user", "user of the BMCs, with permission to control the power", reuse=are_tested
        )
        self._ask_password("bmc-password", BMC_PASSWORD)
        bmcs: dict[str, FencingDevice] = {}
        peers = self._hosts[::-1]
        addresses = self._questions.ask_together(
            f"addresses of the BMCs of {' and '.join(self._by_name)}, in this order",
            [
                Question(
                    f"bmc.{host.name}",
                    f"address of the BMC of {host.name}",
                    self._guess_bmc_address(host),
                    functools.partial(_validate_addresses, peer, limit=1),
                )
                for host, peer in zip(self._hosts, peers)
            ],
            reuse=are_tested,
        )
        for host, peer, address in zip(self._hosts, peers, addresses):
            device = self._connect_bmc(peer, host.name, address, user, are_tested)
            if device.place in [earlier.place for earlier in bmcs.values()]:
                raise errors.Failed(
                    f"both nodes have the same BMC, at {device.place}",
                    remedy="enter the BMC of each node; 'ipmitool lan print' shows its address",
                )
            bmcs[host.name] = device
        fencing.compare_guids(self._by_name, bmcs)
        return {node: [device] for node, device in bmcs.items()}

    def _connect_bmc(
        self, peer: Node, node: str, address: str, user: str, are_tested: bool
    ) -> FencingDevice:
        """Return the device for a node's BMC. If the BMC manages several machines, ask which."""
        try:
            return bmc.probe(peer, node, address, user)
        except bmc.SeveralSystems as error:
            systems = error.systems
        self._terminal.say(f"The BMC at {address} manages several machines:")
        self._terminal.items([(f"  {number}", name) for number, name in enumerate(systems, 1)])
        system = self._questions.ask(
            f"bmc-system.{node}",
            f"which of them is {node}",
            reuse=are_tested,
            check=lambda text: "" if text.startswith("/") else "answer with a number or a name",
            listed=systems,
        )
        return bmc.probe(peer, node, address, user, system)

    def _guess_bmc_address(self, host: Node) -> str:
        """Return the likely address of a machine's BMC, "" if it is unknown."""
        if address := bmc.local_bmc_address(host):
            return address
        addresses = resolve(self._hosts[0], f"{host.name}-bmc", "hosts")
        return addresses[0] if addresses else ""

    # Other fencing devices

    def _ask_agent_devices(self, offer: SetupOffer, are_tested: bool) -> Fences:
        """Ask for the parameters that a fence agent lists in its meta-data."""
        agent_parameters = devices.read_parameters(self._hosts, offer)
        method = method_of(offer.agent)
        if method.kind == MANAGER and not are_tested:
            self._warn_of_host_failure()
        if method.resumes and not are_tested:
            self._terminal.say(STAYS_OFF_NOTE)
        if offer.agent == "fence_pve" and not are_tested:
            self._terminal.say(PROXMOX_LOCK_NOTE)
        max_addresses = 2 if method.kind == POWER else 1
        shared_address = ""
        if "ip" in agent_parameters.prompted and not offer.address_per_node:
            hint = ", or two for servers with two power supplies" if max_addresses > 1 else ""
            shared_address = self._questions.ask(
                "fence-ip",
                f"{agent_parameters.prompted['ip'].text}{hint}",
                reuse=are_tested,
                check=lambda text: _validate_addresses(self._hosts[0], text, max_addresses),
            )
        common_parameters = self._ask_parameters(offer.agent, agent_parameters, are_tested)
        if "password_script" in agent_parameters.preset:
            self._ask_password("fence-password", PASSWORD)
        if agent_parameters.preset.get("identity_file") == KEY and not are_tested:
            self._terminal.say(
                "Add this key to /root/.ssh/authorized_keys on the hosts of the virtual machines:"
            )
            self._terminal.line(devices.share_key(self._hosts))
        fences: Fences = {}
        for host, peer in (self._hosts, self._hosts[::-1]):
            answer = shared_address
            if offer.address_per_node:
                answer = self._ask_node_address(offer, host.name, peer, are_tested)
            # The agent of a cloud provider needs no address.
            addresses = answer.split() or [""]
            plugs = self._ask_plugs(offer, host.name, len(addresses), are_tested)
            fences[host.name] = []
            for address, plug in zip(addresses, itertools.cycle(plugs)):
                parameters = {"ip": address} if address else {}
                parameters.update(common_parameters)
                parameters.update(agent_parameters.preset)
                if method.one_node:
                    parameters["node"] = host.name
                fences[host.name].append(FencingDevice(offer.agent, host.name, parameters, plug))
            for device in fences[host.name]:
                devices.require_on(peer, device)
        if len({fencing.place(node_devices) for node_devices in fences.values()}) < len(fences):
            raise errors.Failed(
                "both machines have the same fencing device, so one would power itself off",
                remedy="correct the answers",
            )
        self._warn_of_shared_device(offer, shared_address, fences)
        return fences

    def _ask_node_address(self, offer: SetupOffer, node: str, peer: Node, are_tested: bool) -> str:
        """Ask for the address of a node's own device."""
        if method_of(offer.agent).kind == MANAGER:
            subject = f"the host on which {node} runs"
        else:
            subject = f"the device that powers off {node}"
        return self._questions.ask(
            f"fence-ip.{node}",
            f"address of {subject}",
            self._questions.proposed("fence-ip"),
            reuse=are_tested,
            check=lambda text: _validate_addresses(peer, text, 1),
        )

    def _ask_plugs(self, offer: SetupOffer, node: str, count: int, are_tested: bool) -> list[str]:
        """Ask for a node's name in each of `count` devices. One name applies to all of them."""
        if not offer.plug:
            return [""]

        def validate(text: str) -> str:
            if len(text.split()) in (1, count):
                return ""
            return "specify one for each address; names must not contain spaces"

        answer = self._questions.ask(
            f"fence-plug.{node}", offer.plug.format(node), reuse=are_tested, check=validate
        )
        return answer.split()

    def _warn_of_shared_device(
        self, offer: SetupOffer, shared_address: str, fences: Fences
    ) -> None:
        """Warn if the failure of one PDU or host affects both machines."""
        method = method_of(offer.agent)
        if method.kind == POWER and " " not in shared_address:
            self._terminal.warn(
                "both machines are connected to one PDU: if it fails, both lose power"
            )
        device_addresses = {
            node_devices[0].parameters.get("ip") for node_devices in fences.values()
        }
        hypervisors = {self._questions.known(f"host.{name}") for name in fences}
        if (
            offer.address_per_node
            and method.kind == MANAGER
            and len(device_addresses) < len(hypervisors)
        ):
            self._terminal.warn(
                "both machines are fenced through one host, so fencing fails while "
                "that host is down; set fence-ip.NODE to the host of each machine"
            )

    def _ask_parameters(
        self, agent: str, agent_parameters: AgentParameters, are_tested: bool
    ) -> dict[str, str]:
        """Ask for the parameters that both machines share, except for the address."""
        parameters = {}
        for name, parameter in agent_parameters.prompted.items():
            if name == "ip":
                continue
            if parameter.is_required:
                parameters[name] = self._questions.ask(
                    f"fence-{name}", parameter.text, parameter.default, reuse=are_tested
                )
                continue
            answer = self._questions.ask(
                f"fence-{name}",
                f"{parameter.text}; or '{NONE}'",
                parameter.default or NONE,
                reuse=are_tested,
            )
            if answer not in (NONE, parameter.default):
                parameters[name] = answer
        optional_names = {name.lower(): name for name in agent_parameters.optional}
        used = {"ip", "plug", "password", *map(str.lower, agent_parameters.prompted)}
        for name, answer in self._questions.given("fence-").items():
            if name in optional_names:
                if answer:
                    parameters[optional_names[name]] = answer
            elif name.partition(".")[0] not in used and agent_parameters.preset.get(name) != answer:
                reason = _why_ignored(agent, agent_parameters, name)
                self._terminal.warn(f"the answer fence-{name} is ignored: {reason}")
        return parameters

    def _warn_of_host_failure(self) -> None:
        """Ask which hosts the two virtual machines run on, and explain what a host failure does."""
        hypervisors = {
            self._questions.ask(f"host.{name}", f"host on which the virtual machine {name} runs")
            for name in self._by_name
        }
        if len(hypervisors) == 1:
            self._terminal.warn(
                "both virtual machines run on one host: if it fails, no failover "
                "is possible. Move one of them, and keep them on different hosts"
            )
        else:
            self._terminal.say(
                "This pair is not protected against the failure of a host, because "
                "no device can then confirm that the virtual machine on that host "
                "is off. The mail service stays down until you have checked that "
                "and run 'mailha takeover'."
            )


def _device_in(answer: str) -> str:
    """Return the kind of device in the 'fencing' answer, such as "bmc" for "bmc watchdog"."""
    return " ".join(word for word in answer.split() if word != WATCHDOG) or NONE


def _validate_method(answer: str) -> str:
    """Return the problem with the 'fencing' answer, "" if there is none."""
    kind = _device_in(answer)
    if kind == NONE or setup_offer(kind):
        return ""
    return "that method is unknown, or does not power off a machine"


def _why_ignored(agent: str, agent_parameters: AgentParameters, name: str) -> str:
    """Return why an answers file cannot set a parameter."""
    if name in map(str.lower, agent_parameters.secrets):
        return "a secret must not be in the cluster's configuration"
    if name in agent_parameters.preset:
        return "setup sets this parameter"
    return f"{agent} has no such parameter"


def _validate_addresses(node: Node, text: str, limit: int) -> str:
    """Return the problem with a list of addresses, "" if there is none.

    node: the node that must be able to resolve them.
    limit: the maximum number of addresses.
    """
    if len(text.split()) > limit:
        return (
            "that is more than one address" if limit == 1 else f"specify at most {limit} addresses"
        )
    if not all(resolve(node, address) for address in text.split()):
        return "that is not a valid address or host name"
    return ""
