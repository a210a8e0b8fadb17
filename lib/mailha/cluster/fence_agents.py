# SPDX-License-Identifier: GPL-2.0-or-later
"""Fence agents: how each of them fences, and whether its success proves that the node is off.

This is the only table of fence agents. It covers fence-agents 4.12, cluster-glue 1.0.12 and our own
agents. An agent that is not in it counts as MANAGER.
"""

from __future__ import annotations

from typing import NamedTuple

CONTROLLER = "controller"
"""A controller in the machine itself (BMC). It loses its power together with the machine."""

POWER = "power"
"""A power strip, or a UPS."""

MANAGER = "manager"
"""A hypervisor, a cloud, or the manager of a chassis."""

STORAGE = "storage"
"""Takes the disks away from the node, or the node from the network. The node runs on."""

WATCHDOG = "watchdog"
"""The node resets itself when it finds the order on a shared disk."""

NEEDS_LIFE = "needs life"
"""Succeeds only while the node answers. A node that is off or cut off cannot be fenced so."""

PRETENDS = "pretends"
"""Reports success and switches nothing off."""

BY_HAND = "by hand"
"""Waits until an administrator says that the node is off."""


class FencingMethod(NamedTuple):
    """How an agent fences.

    kind: one of the constants above. unproven: why its success proves no power-off, as the end of a
    sentence; "" if it does. chosen_by: the parameters that choose one of several machines behind
    one address; empty if an address belongs to one machine. one_node: whether it refuses to act for
    another node than the one in its parameter "node". addressed_by: the parameters that
    belong to the address, such as a port or a controller to which the first one passes orders on.
    resumes: whether it treats a virtual machine as off that its host may have suspended, and then
    resumes it in a reboot. That is only a warning: as "unproven" it would stop the next failover.
    """

    kind: str
    unproven: str = ""
    chosen_by: tuple[str, ...] = ()
    one_node: bool = False
    addressed_by: tuple[str, ...] = ("ipport",)
    resumes: bool = False


PLUG = ("plug", "port")
"""The new and the old name of the parameter in which Pacemaker names the machine to an agent."""

_TABLE = (
    (FencingMethod(CONTROLLER, one_node=True), "fence_ipmi"),
    (FencingMethod(CONTROLLER, chosen_by=("systems_uri",), one_node=True), "fence_bmc_redfish"),
    (FencingMethod(CONTROLLER, chosen_by=("module", *PLUG), one_node=True), "fence_racadm"),
    (FencingMethod(MANAGER, chosen_by=PLUG, one_node=True), "fence_libvirt"),
    (FencingMethod(MANAGER, chosen_by=PLUG, resumes=True), "fence_virsh fence_vmware*"),
    (FencingMethod(CONTROLLER, chosen_by=("systems_uri",)), "fence_redfish"),
    # The controller of a Dell chassis speaks like that of one server.
    (FencingMethod(CONTROLLER, chosen_by=PLUG), "fence_drac5"),
    # These two are chassis, and would fit the patterns below.
    (FencingMethod(MANAGER, chosen_by=PLUG), "fence_ilo_moonshot external/dracmc-telnet"),
    (FencingMethod(CONTROLLER, addressed_by=("ipport", "target")),
     "fence_ipmilan* fence_idrac* fence_ilo* fence_imm fence_drac fence_rsa fence_rsb fence_amt* "
     "fence_alom ipmilan drac3 external/ipmi* external/drac* external/riloe external/ibmrsa*"),
    (FencingMethod(POWER, chosen_by=PLUG),
     "fence_apc* fence_cdu fence_cyberpower_ssh fence_eaton_snmp fence_emerson fence_eps "
     "fence_ipdu fence_lindypdu fence_netio fence_nut fence_powerman fence_raritan* "
     "fence_rcd_serial fence_tripplite_snmp fence_wti apcmaster* apcsmart baytech cyclades "
     "nw_rpc100s rcd_serial rps10 wti_* external/ippower9258 external/nut external/rackpdu"),
    (FencingMethod(STORAGE, chosen_by=PLUG),
     "fence_scsi fence_mpath fence_brocade fence_cisco_mds fence_sanbox2 fence_ifmib"),
    (FencingMethod(WATCHDOG, chosen_by=PLUG), "fence_sbd external/sbd"),
    (FencingMethod(NEEDS_LIFE), "fence_kdump external/kdumpcheck suicide external/suicide"),
    (FencingMethod(NEEDS_LIFE, "says success as soon as the node has been told to shut down"),
     "fence_ssh"),
    (FencingMethod(PRETENDS, "says success without doing anything"),
     "null external/null fence_null fence_dummy"),
    (FencingMethod(PRETENDS, "says success for a node that it cannot reach"), "ssh external/ssh"),
    (FencingMethod(PRETENDS, "takes a node that gives no ping for switched off"),
     "fence_crosslink"),
    (FencingMethod(PRETENDS, "says success when a gateway answers, and switches nothing off"),
     "fence_heuristics_ping"),
    (FencingMethod(PRETENDS, "tells OpenStack that the node is down, and switches nothing off"),
     "fence_compute fence_evacuate"),
    (FencingMethod(BY_HAND), "meatware fence_manual fence_ack_manual"))
"""Agents by their method. A "*" at the end stands for any more letters; the first match counts."""

LISTS_NO_NAMES = ("fence_aws",)
"""Agents that list their machines by number alone. Pacemaker uses them only for the nodes that
pcmk_host_list or pcmk_host_map names."""

_METHODS = [(name.rstrip("*"), name.endswith("*"), method)
            for method, names in _TABLE for name in names.split()]

_OTHER = FencingMethod(MANAGER, chosen_by=PLUG)


def method_of(agent: str) -> FencingMethod:
    """Return how an agent fences. agent: its type in Pacemaker, such as "external/ipmi"."""
    return next((method for name, is_prefix, method in _METHODS
                 if agent == name or is_prefix and agent.startswith(name)), _OTHER)


class SetupOffer(NamedTuple):
    """A kind of device that `mailha setup` offers; all else it learns from the agent's meta-data.

    title: what people call it. agent: "" for a BMC, where it is found out. plug: what the device
    calls a machine, for the question; "" if it has only one. given: the parameters that nobody
    needs to be asked for. needs: what has to be prepared. apart: whether each machine has a device
    at an address of its own.
    """

    title: str
    agent: str = ""
    plug: str = ""
    given: tuple[tuple[str, str], ...] = ()
    needs: str = ""
    apart: bool = False


BMC = "bmc"

KEY = "/etc/mailha/fencing-key"
"""The key with which the nodes log in where a device wants one; `mailha setup` makes it."""

_OF_A_STRIP = ("SSH enabled on the strip, a user who may switch the outlets, no UPS behind them, "
               "and servers that start when the power returns (BIOS)")

SETUP_OFFERS = {
    BMC: SetupOffer(
        "a BMC in each server (iDRAC, iLO, XClarity and others, by IPMI or Redfish)",
        needs="a user in each BMC who may switch the power, and IPMI over LAN or Redfish enabled"),
    "proxmox": SetupOffer(
        "Proxmox VE, for virtual machines", "fence_pve", "number of the virtual machine {} (VMID)",
        (("pve_node_auto", "1"), ("vmtype", "qemu")),
        "a user such as fencing@pve with VM.Audit and VM.PowerMgmt; and /etc/pve/pve-root-ca.pem "
        "of a host as /usr/local/share/ca-certificates/pve.crt on both machines, then "
        "update-ca-certificates", apart=True),
    "vmware": SetupOffer(
        "VMware vCenter, for virtual machines", "fence_vmware_rest",
        "name of the virtual machine {} in vCenter", (),
        "a user who may switch the power; and vCenter's authority in /usr/local/share/"
        "ca-certificates of both machines, then update-ca-certificates"),
    "libvirt": SetupOffer(
        "the KVM hosts of virtual machines, with libvirt", "fence_libvirt",
        "name of the virtual machine {} there (virsh list)",
        (("identity_file", KEY), ("known_hosts_file", "/etc/mailha/fencing-known-hosts"),
         ("host_key_checking", "accept-new")),
        "virtual machines that never move to another host: the one that they have left would go on "
        "saying that they are off", apart=True),
    "apc": SetupOffer(
        "a switched power strip of APC", "fence_apc", "outlet of {}", (), _OF_A_STRIP),
    "raritan": SetupOffer(
        "a switched power strip of Raritan (PX2, PX3)", "fence_raritan_px3", "outlet of {}",
        (("ipport", "22"),), _OF_A_STRIP)}
"""By the answer that chooses it. A new kind of device is one more entry."""


def setup_offer(answer: str) -> SetupOffer | None:
    """Return what an answer chooses: an offer, or a fence agent by its name; None for neither."""
    if answer in SETUP_OFFERS or not answer.startswith("fence_"):
        return SETUP_OFFERS.get(answer)
    method = method_of(answer)
    if method.unproven or method.kind not in (CONTROLLER, POWER, MANAGER):
        return None
    if method.kind == CONTROLLER:
        return SetupOffer(answer, answer, apart=True)
    return SetupOffer(answer, answer, "outlet or virtual machine of {}, as the device calls it")
