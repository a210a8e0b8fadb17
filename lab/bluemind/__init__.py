# SPDX-License-Identifier: GPL-2.0-or-later
"""BlueMind for the lab. PostgreSQL, Cyrus, Postfix and nginx are real, the Java services are not.

BlueMind's packages are not in Debian. The components that Debian has run under BlueMind's unit
names and paths. The package ``standin`` simulates the Java services.

A comment names the class or the file in BlueMind's public source from which an answer comes. That
source was read as of July 2019 for 4.1, September 2022 for 4.9, and May 2024 for 5.x. "Guess" marks
what it does not show. All of 3.x is a guess after BlueMind's documentation, and so is each package
that packaging/EXTDEPS only names: Cyrus, nginx, PostgreSQL, Elasticsearch, PHP, Keycloak and Kafka,
as well as bm-mapi and the setup wizard. No text or code of BlueMind is copied.

=========  =======================================================================================
releases   the services of each release, and the settings of their units
units      the texts of units and init scripts
layout     the texts of configuration files
packages   packages that, like BlueMind's, start the services on any node that is updated
provision  installs all of this on a node's disk, and the initial data on the shared disk
standin    the stand-in for the Java services
=========  =======================================================================================
"""
