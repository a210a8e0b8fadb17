# SPDX-License-Identifier: GPL-2.0-or-later
"""The floating addresses of a site, and its ports.

addresses       the floating addresses, and which agents run them
address_move    the administrator's command that makes the provider route an address
address_files   the files into which setup writes the floating addresses
boot_addresses  the files that give a machine a floating address when it boots
lost_addresses  the floating addresses on a restored machine that does not have them
senders         the addresses from which mail leaves; dns_records looks up their PTR and SPF
closed_ports    the ports that a node closes at all its addresses

mailha.site.render.render writes the addresses into the cluster's configuration.

May import from mailha.site: docker, inventory.
"""
