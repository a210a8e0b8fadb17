# SPDX-License-Identifier: GPL-2.0-or-later
"""One package for each mail server, MTA or database that needs code of its own.

product   what the mailha commands need to know about a product
catalog   the list of all products
target    the resource that a command names
guards    list, install and remove the guards of a resource
removal   refuses the removal of resource agents that are in use
counters  the counters of a mail store, which a restore must not turn back
mail_store  how a restore repairs and opens the folders of a running server
start_needs  what a server needs only at its start; config_tests has the servers' own tests
programs  the table of programs that need only configuration changes
dumps/    how each database is dumped and loaded; database_servers finds the server that is meant
refused_settings  the settings with which a failover loses mail or bounces it
single_daemon  the agent that mailha.validation builds for a daemon of another author
"""
