# SPDX-License-Identifier: GPL-2.0-or-later
"""The table of fence agents: how each one fences, and whether its success proves a node is off.

This is the only such table. It covers fence-agents 4.12, cluster-glue 1.0.12 and our own agents. An
agent that is not listed is treated as a MANAGER that resumes suspended machines.
"""

from __future__ import annotations

from typing import NamedTuple

BMC_DEVICE = "controller"
"""The BMC of the machine. It loses power together with the machine."""

POWER = "power"
"""A power strip, or a UPS."""

MANAGER = "manager"
"""A hypervisor, a cloud API, or a chassis management module."""

STORAGE = "storage"
"""Cuts the node off from its disks or from the network. The node keeps running."""

WATCHDOG = "watchdog"
"""The node resets itself when it reads a fencing request from a shared disk."""

NEEDS_RUNNING_NODE = "needs life"
"""Succeeds only while the node responds. It cannot fence a node that is off or unreachable."""

NO_POWER_OFF = "pretends"
"""Reports success without powering anything off."""

MANUAL_CONFIRMATION = "by hand"
"""Waits until an administrator confirms that the node is off."""


class FencingMethod(NamedTuple):
    """How an agent fences.

    kind: one of the constants above.
    unproven: why its success does not prove that the node is off, as the end of a sentence; "" if
        it does.
    chosen_by: the parameters that select one of several machines at the same address; empty if each
        address belongs to a single machine.
    one_node: True if the agent fences only the node named in its 'node' parameter.
    addressed_by: the parameters that are part of the address, such as a port, or a second BMC to
        which the first one forwards commands.
    resumes: True if the agent may treat a suspended virtual machine as off, and resume it with
        "on". Its device must leave a fenced machine off; see resuming.py.
    """

    kind: str
    unproven: str = ""
    chosen_by: tuple[str, ...] = ()
    one_node: bool = False
    addressed_by: tuple[str, ...] = ("ipport",)
    resumes: bool = False


PLUG = ("plug", "port")
"""The new and the old name of the parameter that passes the target machine to an agent."""

DELAYS = ("pcmk_delay_base", "pcmk_delay_max", "delay", "race_delay")
"""The parameters that make a device wait before it acts."""

_TABLE = (
    (FencingMethod(BMC_DEVICE, one_node=True), "fence_ipmi"),
    (FencingMethod(BMC_DEVICE, chosen_by=("systems_uri",), one_node=True), "fence_bmc_redfish"),
    (FencingMethod(BMC_DEVICE, chosen_by=("module", *PLUG), one_node=True), "fence_racadm"),
    (FencingMethod(MANAGER, chosen_by=PLUG, one_node=True), "fence_libvirt"),
    # These never report a suspended machine as off, or their platform cannot save its memory.
    (FencingMethod(MANAGER, chosen_by=PLUG),
     "fence_docker fence_gce fence_kubevirt fence_openstack fence_rhevm fence_xenapi "
     "external/vcenter"),
    # These switch physical machines.
    (FencingMethod(MANAGER, chosen_by=PLUG),
     "fence_bladecenter fence_cisco_ucs fence_hds_cb fence_hpblade fence_ibmblade "
     "fence_intelmodular fence_ironic fence_ovh bladehpi external/hetzner"),
    (FencingMethod(BMC_DEVICE, chosen_by=("systems_uri",)), "fence_redfish"),
    # The management module of a Dell chassis has the same interface as the BMC of one server.
    (FencingMethod(BMC_DEVICE, chosen_by=PLUG), "fence_drac5"),
    # These two manage a chassis. They must precede the BMC patterns below, which also match them.
    (FencingMethod(MANAGER, chosen_by=PLUG), "fence_ilo_moonshot external/dracmc-telnet"),
    (FencingMethod(BMC_DEVICE, addressed_by=("ipport", "target")),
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
    (FencingMethod(NEEDS_RUNNING_NODE), "fence_kdump external/kdumpcheck suicide external/suicide"),
    (FencingMethod(NEEDS_RUNNING_NODE,
                   "reports success as soon as it has sent the shutdown command"),
     "fence_ssh"),
    (FencingMethod(NO_POWER_OFF, "reports success without doing anything"),
     "null external/null fence_null fence_dummy"),
    (FencingMethod(NO_POWER_OFF, "reports success for a node that it cannot reach"),
     "ssh external/ssh"),
    (FencingMethod(NO_POWER_OFF, "treats a node that does not answer a ping as powered off"),
     "fence_crosslink"),
    (FencingMethod(NO_POWER_OFF, "reports success when a gateway answers, and powers nothing off"),
     "fence_heuristics_ping"),
    (FencingMethod(NO_POWER_OFF, "marks the node as down in OpenStack, and powers nothing off"),
     "fence_compute fence_evacuate"),
    (FencingMethod(MANUAL_CONFIRMATION), "meatware fence_manual fence_ack_manual"))
"""The agents that use each method. A trailing "*" matches any characters; the first match wins."""

LISTS_NO_NAMES = ("fence_aws",)
"""Agents that list their machines only by id. Pacemaker uses them only for the nodes in
pcmk_host_list or pcmk_host_map."""

_METHODS = [(name.rstrip("*"), name.endswith("*"), method)
            for method, names in _TABLE for name in names.split()]

_DEFAULT = FencingMethod(MANAGER, chosen_by=PLUG, resumes=True)
"""Most agents for virtual machines report a suspended one as off: those for Proxmox, VMware, virsh,
VirtualBox, AWS and Azure, among others."""


def method_of(agent: str) -> FencingMethod:
    """Return how an agent fences.

    agent: its type in Pacemaker, such as "external/ipmi".
    """
    return next((method for name, is_prefix, method in _METHODS
                 if agent == name or is_prefix and agent.startswith(name)), _DEFAULT)


class SetupOffer(NamedTuple):
    """A kind of fence device that `mailha setup` offers. Other details come from its meta-data.

    title: the name shown in the menu.
    agent: the fence agent; "" for a BMC, whose agent is detected automatically.
    plug: the prompt for a machine's name on the device; "" if the device controls only one machine.
    fixed_parameters: the parameters that setup sets without asking.
    needs: what the administrator must prepare.
    address_per_node: True if each node's device has its own address.
    """

    title: str
    agent: str = ""
    plug: str = ""
    fixed_parameters: tuple[tuple[str, str], ...] = ()
    needs: str = ""
    address_per_node: bool = False


BMC = "bmc"

KEY = "/etc/mailha/fencing-key"
"""The SSH key for devices that need one. `mailha setup` creates it."""

_STRIP_NEEDS = ("SSH enabled on the strip, an account that can switch the outlets, no UPS between "
                "the outlets and the servers, and servers that boot when power is restored (a BIOS "
                "setting)")

SETUP_OFFERS = {
    BMC: SetupOffer(
        "a BMC in each server (iDRAC, iLO, XClarity and others, over IPMI or Redfish)",
        needs="an account on each BMC with power control privileges, and IPMI over LAN or Redfish "
              "enabled"),
    "proxmox": SetupOffer(
        "Proxmox VE, for virtual machines", "fence_pve", "number of the virtual machine {} (VMID)",
        (("pve_node_auto", "1"), ("vmtype", "qemu")),
        "a user such as fencing@pve with VM.Audit and VM.PowerMgmt, and a copy of a host's "
        "/etc/pve/pve-root-ca.pem as /usr/local/share/ca-certificates/pve.crt on both machines "
        "(then run update-ca-certificates)", address_per_node=True),
    "vmware": SetupOffer(
        "VMware vCenter, for virtual machines", "fence_vmware_rest",
        "name of the virtual machine {} in vCenter", (),
        "an account with power control privileges, and vCenter's CA certificate in "
        "/usr/local/share/ca-certificates on both machines (then run update-ca-certificates)"),
    "libvirt": SetupOffer(
        "the KVM hosts of virtual machines, with libvirt", "fence_libvirt",
        "name of the virtual machine {} on its host (virsh list)",
        (("identity_file", KEY), ("known_hosts_file", "/etc/mailha/fencing-known-hosts"),
         ("host_key_checking", "accept-new")),
        "virtual machines that never migrate, because the previous host would keep reporting "
        "them as off", address_per_node=True),
    "apc": SetupOffer(
        "a switched power strip from APC", "fence_apc", "outlet of {}", (), _STRIP_NEEDS),
    "raritan": SetupOffer(
        "a switched power strip from Raritan (PX2, PX3)", "fence_raritan_px3", "outlet of {}",
        (("ipport", "22"),), _STRIP_NEEDS)}
"""The offers, keyed by the answer that selects them. To add a kind of device, add an entry."""


def setup_offer(answer: str) -> SetupOffer | None:
    """Return the offer for a key of SETUP_OFFERS or a suitable fence agent, otherwise None."""
    if answer in SETUP_OFFERS or not answer.startswith("fence_"):
        return SETUP_OFFERS.get(answer)
    method = method_of(answer)
    if method.unproven or method.kind not in (BMC_DEVICE, POWER, MANAGER):
        return None
    if method.kind == BMC_DEVICE:
        return SetupOffer(answer, answer, address_per_node=True)
    return SetupOffer(answer, answer, "outlet or virtual machine of {}, as named on the device")
