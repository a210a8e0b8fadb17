# SPDX-License-Identifier: GPL-2.0-or-later
"""twonode: a real two-node Pacemaker cluster on one machine, without virtual machines.

A node is a process tree in separate namespaces. Its PID 1 is systemd, and its root is a Debian with
the distribution's corosync and pacemaker units. Its network cards are virtual, and its disks are
block devices. It shares only the kernel with the host, and has no capability that affects the host.

All processes of a lab depend on one process, the supervisor. Killing it removes the lab, so a lab
that crashes leaves nothing running::

    launcher                        waits for the supervisor, then cleans up
      supervisor                    holds bridges, power and timers; serves requests
        alice, bob: systemd         the nodes, each in a cgroup of the lab
        outside                     a machine outside the cluster: mail client, administrator
          ipmi_sim, sshd            one BMC per node: IPMI, and the shell of an iDRAC

          LAN 198.51.100.0/24             .1 outside  .11 alice  .12 bob
          interconnect 203.0.113.0/24                 .11 alice  .12 bob
          management 192.0.2.0/24         .1 outside  .11 alice  .12 bob  .101 and .102 their BMCs

The modules, from the bottom up:

================  ================================================================================
linux             the system calls that Python does not offer
plan              the description of a lab: its machines, addresses and paths
aptsources        the package sources of the image, derived from those of the host
backing           a file system for images and machines, if the host's cannot hold overlays
image             the root image: built once, shared by all nodes
rootfs            the file systems of a machine
network           bridges and cables
loop              the shared disks
cgroup            a machine's cgroup
configuration     the files that a node has in addition to the image
boot              the first process of a machine
enter             running a command in a machine
bare              a throwaway machine without a cluster and without mailha
layer             packages that only some machines need, installed once over the image
package           the mailha package: built from the checkout, installed by dpkg
sandbox           a throwaway machine with mailha
pair              two connected sandboxes
bmc               the IPMI side of a BMC
idrac             the SSH side of a BMC: the shell of an iDRAC
idracaccess       the SSH server and keys for that shell
chassislog        the log of power commands and power states
events            the supervisor's event loop
cpulog            the log of the CPU time that the nodes have used
watchdog          a /dev/watchdog whose timer runs in the supervisor
power             the power of a node: on, off, reset
bmcservers        the processes of the BMCs
launcher          starts the supervisor, and cleans up after it
supervisor        the process on which the whole lab depends
lab               the interface for tests and the demo
kernels           a lab whose machines have kernels of their own
provider          routes an address of a rented lab on request
evidence          saves the logs of the machines after a failure
preflight         checks whether this host can run a lab
cli               the command line
================  ================================================================================

A power loss is realistic for the shared disks. Their file systems are shut down without a journal
flush before the node is killed, so unsynced data is lost. Unlike on a real machine, the node's
local disk keeps all writes, because it is an overlay directory.
"""
