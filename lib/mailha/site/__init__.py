# SPDX-License-Identifier: GPL-2.0-or-later
"""The mail site and the pair of nodes that runs it.

One rule defines the site: everything except the operating system moves with the mail. What does
not move is said to "belong to the machine". The "site list" is the file on both nodes that names
the units and directories that move.

A folder imports only those above it in this list, and its __init__.py names which of them. A test
reads this list.

    handshake    one module: the banner and the certificate of a port
    docker       a mail server in Docker
    hardware     fencing devices, the layers below a mail disk, and drivers
    records      what the pair stores about itself: history, schedule, spare and settings
    inventory    the search of a machine for everything that moves with the mail
    directories  the site's directories after their move to the mail disk
    addresses    the floating addresses, their DNS records, and the closed ports
    model        the pair and its mail service
    agents       site-mounts, site-services and address-command
    render       the cluster's configuration for a site, as XML
    observe      the probes of a running site from outside
    backup       what a backup covers, and the programs that write it
"""
