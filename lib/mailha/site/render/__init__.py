# SPDX-License-Identifier: GPL-2.0-or-later
"""Write the cluster's configuration for a site, as XML.

render          the resources, such as the floating addresses, and their constraints
render_fencing  the fencing devices, their delays and levels, and the watchdog
patch           the builder of that XML

render places the resources of a Site. The parameters of a floating address come from
mailha.site.addresses.addresses, and those of a mail server from its folder in mailha.products.

May import from mailha.site: docker, model, agents.
"""
