# SPDX-License-Identifier: GPL-2.0-or-later
"""Fence agents: they power a node off and verify that it is off.

An agent declares its options and how it connects to a BMC (the server's management controller).
Value types, the alarm that interrupts an overdue action, logging and the handling of internal
errors are shared with the resource agents (mailha.agent). The rest is here:

declaration         the declaration of an agent, the common options, and their values in one call
run                 one call, from the command line to the exit code
request, values     parse stdin, the command line and the option values
checks, secrets     the check against fencing the wrong node, validate-all, and passwords
transition          off, on and reboot: send the command, then verify the power state
race                the delay that decides who wins when two nodes try to fence each other
deadline            the time limit of an action
failures, log       error classes and logging
metadata            metadata and --help
removal             refuses the removal of fence agents that are in use

fence_ipmi, ipmi            IPMI 2.0 over LAN
fence_racadm, shell, ssh    Dell iDRAC over SSH
fence_bmc_redfish, https    Redfish
fence_libvirt, ssh          a KVM virtual machine, through virsh on its host
"""
