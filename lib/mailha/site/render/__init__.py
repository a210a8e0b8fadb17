# SPDX-License-Identifier: GPL-2.0-or-later
"""Write the cluster's configuration for a site, as XML.

render          the resources, such as the floating addresses, and their constraints
render_fencing  the fencing devices, their delays and levels, and the watchdog
patch           the builder of that XML

May import from mailha.site: docker, model, agents.
"""
