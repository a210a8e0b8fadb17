# SPDX-License-Identifier: GPL-2.0-or-later
"""The demo: a node fails and services are killed in a real cluster, while mail is delivered.

`lab/demo PRODUCT` runs it. The cluster loads the product's example; only addresses, devices and
monitor intervals differ. A client outside the cluster sends messages continuously. Each
acknowledged message must be complete at the end.

=============  ===================================================================================
mail           continuous delivery, with a record of the acknowledged messages
mailboxes      reading the messages back by POP3 and IMAP
product        the interface to a mail server
products       the mail servers, one module each
configuration  the cluster configuration, derived from the example
cluster        a lab with that cluster, and its state
record         the events in the journals of the nodes
faults         the tests: node failure, switchover, killed service
timeline       the events after a fault, as a table
guardian       removes the lab if the demo is killed
demonstration  the command line and the sequence of the tests
=============  ===================================================================================
"""
