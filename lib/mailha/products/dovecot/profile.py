# SPDX-License-Identifier: GPL-2.0-or-later
"""Dovecot as a service: its unit and its programs."""

from __future__ import annotations

from mailha.services.service import Service

NAME = "dovecot"

HOST_NAME = "mailha"
"""The host name that Dovecot writes into its lock files, on every node."""

CONFIGURATION = "/etc/dovecot/dovecot.conf"

_PROGRAM_DIRECTORIES = ("/usr/lib/dovecot", "/usr/libexec/dovecot")
"""The program directory: first in Debian and SUSE, then in Red Hat."""

_DAEMONS = ("imap", "pop3", "lmtp", "submission", "managesieve", "indexer-worker",
            "doveadm-server")
"""The programs that the master starts and that open mailboxes."""

_TOOLS = ("dovecot-lda", "deliver")

SERVICE = Service(
    NAME, "dovecot.service", touches_data=True, ready_when_active=True, program="/usr/sbin/dovecot",
    receives_mail=True, configuration=CONFIGURATION, default_configuration=CONFIGURATION,
    helpers=[f"{path}/{name}" for path in _PROGRAM_DIRECTORIES for name in _DAEMONS],
    tools=["/usr/bin/doveadm",
           *(f"{path}/{name}" for path in _PROGRAM_DIRECTORIES for name in _TOOLS)],
    clean_signal="SIGUSR2",     # the master catches or ignores those that are clean by default
    # Dovecot waits two minutes for a Maildir lock held by a process on another host. With the same
    # host name on all nodes, the node that takes over sees at once that the process is dead.
    environment=f"DOVECOT_HOSTNAME={HOST_NAME}")
