# SPDX-License-Identifier: GPL-2.0-or-later
"""The mail site and the pair of nodes that runs it.

One rule decides what the site is: what is not the operating system moves with the mail.

packages            which packages are the operating system
units, places       the services and the files of the site, found by looking at the machine
inventory           both together
programs            the table of what single programs need beyond the rule
survey              which resource runs which unit; the result is mailha.services.contents
mounts_agent        ocf:mailha:site-mounts
services_agent      ocf:mailha:site-services
guarding            the guards of all their units
devices             a fencing device, and what its agent needs to know
disks               the layers below a mail disk, and their sizes
model               the pair, as the questions describe it and as it is read from the cluster
service             the mail service of any cluster: its address, disks and active node
render              the cluster's configuration for it, as XML
observation         what a running site shows; messages has the part about mail
history             the last failover and the last drill
watching            the settings of the timer that probes the mail's path and sends alerts
node                commands on either node
"""
