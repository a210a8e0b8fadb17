# SPDX-License-Identifier: GPL-2.0-or-later
"""What the standby will need in order to serve, and lacks.

facts       collects the facts of one node, and applies the rules to a pair
sources     the units and configuration files of the mail service
interfaces  the network interface of each floating address
accounts    users and groups
programs    units, and the programs that they start
paths       the files and directories that the configuration names, and changed files of packages
locales     the locales of settings and databases
resolver    whether names resolve
sudo        the sudo rules of the site's accounts

The active node is the measure: what it lacks too is not needed. The rules are silent if a node runs
a release that does not report these facts.
"""
