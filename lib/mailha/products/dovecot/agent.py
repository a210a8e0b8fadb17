# SPDX-License-Identifier: GPL-2.0-or-later
"""The ocf:mailha:dovecot agent: its parameters and actions."""

from __future__ import annotations

from mailha.agent.declaration import Agent, Parameter
from mailha.agent.values import Boolean
from mailha.cluster.manual_calls import join_cluster
from mailha.products.dovecot.mailserver import Dovecot
from mailha.products.dovecot.validation import findings
from mailha.services import guards, partial, updating
from mailha.services.actions import actions, with_fencing
from mailha.services.parameters import MANUAL_NODE, require_stonith

AGENT = Agent(
    "dovecot",
    short="Runs the Dovecot server on a node",
    long=f"""\
Runs the distribution's Dovecot 2.3 or 2.4. It needs no parameters: it reads the mail location, the
listen addresses and the users from doveconf and from the user database. Put it last in a group,
after ocf:mailha:fencing-guard, the Filesystem resources for the mail, and the IPaddr2 resource for
the floating address. Postfix is a separate resource, ocf:mailha:postfix.

The start action returns when Dovecot sends its banners and can look up its users. Dovecot
permanently rejects mail for a user that it cannot find, and Postfix bounces that mail. The start
action therefore rejects an empty user file, and stops Dovecot if it cannot look up the users that
its database lists. The start is also refused if STONITH is not working, if mail is on a system
disk, if a certificate does not match its key, or if the software is older than the release that
last ran on the data. A newer release does not start until you run
'mailha accept-version RESOURCE'.

The monitor action checks the unit, its main process and its listeners (depth 0). At depth 10 it
also reads the IMAP, POP3, LMTP and sieve banners, and looks up users. It does not connect to
listeners that use TLS or haproxy = yes. An unresponsive user database is only reported as
"degraded", because Dovecot reconnects automatically.

A Dovecot that has reached a process_limit or client_limit, is slow, or is blocked by a firewall is
"degraded" too, and is not restarted. Silence without such a cause fails after five minutes.

The stop action terminates every Dovecot process, including those whose master has died, and
verifies that no process is still using the disk. The master sleeps for a second before it exits. If
no process that opens mailboxes is left, the agent ends that sleep with SIGUSR2. A running
dovecot-lda gets 10 seconds to finish. A dovecot-lda or doveadm that starts later is left alone.

{partial.DESCRIPTION}

{updating.DESCRIPTION}

{guards.DESCRIPTION}

The guard also gives Dovecot the same host name on all nodes (DOVECOT_HOSTNAME), so that it does
not wait for locks held by a dead node. The start action removes the lock files with that host name
from the mail disks, because their PIDs may belong to other processes by now.""",
    parameters=(
        Parameter("require_mount", Boolean(), default="true", reloadable=True,
                  short="require that the mail is on a mounted disk",
                  long="""\
If true, the start action requires mail, indexes and attachments to be on separately mounted disks.
Set this to false only if they are meant to be on the node's system disk."""),
        require_stonith("Two Dovecot servers using the\nsame disk lose mail that they have "
                        "acknowledged."),
        MANUAL_NODE,
    ),
    actions=actions(Dovecot, to_start=180, to_stop=180),
    findings=with_fencing(findings),
    before=join_cluster,
)
