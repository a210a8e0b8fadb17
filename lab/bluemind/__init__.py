# SPDX-License-Identifier: GPL-2.0-or-later
"""BlueMind for the lab. PostgreSQL, Cyrus, Postfix and nginx are real, the Java services are not.

BlueMind's packages are not in Debian. The components that Debian has run under BlueMind's unit
names and paths. The package ``standin`` simulates the Java services.

=========  =======================================================================================
releases   the services of each release, and the settings of their units
units      the texts of units and init scripts
layout     the texts of configuration files
packages   packages that, like BlueMind's, start the services on any node that is updated
provision  installs all of this on a node's disk, and the initial data on the shared disk
standin    the stand-in for the Java services
=========  =======================================================================================
"""
