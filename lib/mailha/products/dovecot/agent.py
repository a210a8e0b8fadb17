# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent ocf:mailha:dovecot: its parameters and actions."""

from __future__ import annotations

from mailha.agent.declaration import Agent, Parameter
from mailha.agent.values import Boolean
from mailha.products.dovecot.mailserver import Dovecot
from mailha.products.dovecot.validation import findings
from mailha.services.actions import actions
from mailha.services.parameters import MANUAL_NODE, require_stonith

AGENT = Agent(
    "dovecot",
    short="Runs the Dovecot of a node",
    long="""\
Runs the distribution's Dovecot 2.3 or 2.4. It needs no parameters: it reads the mail location, the
listen addresses and the users from doveconf and from the user database. Put it last in a group,
after ocf:mailha:fencing-guard, the Filesystem resources of the mail and the IPaddr2 with the
floating address. Postfix is a separate resource, ocf:mailha:postfix.

start returns when Dovecot sends its banners and finds its users. Dovecot permanently rejects mail
for a user that it does not find, and Postfix bounces that mail. So start refuses an empty user
file, and stops a Dovecot that does not find the users that its database lists. start also refuses
if STONITH does not work, if mail is on a system disk, if a certificate does not match its key, or
if the software is older than the release that last ran on the data. A newer release waits for
'mailha accept-version RESOURCE'.

monitor checks the unit, its main process and its listeners (depth 0). At depth 10 it also reads the
banners of IMAP, POP3, LMTP and sieve, and looks up users. It does not connect to a listener with
TLS or with haproxy = yes. A user database that does not answer is only "degraded", because Dovecot
reconnects automatically.

stop ends every Dovecot process, including those whose master has died, and verifies that no process
still uses the disk.

systemd runs the unit, and a drop-in prevents any start outside the cluster. The drop-in also gives
Dovecot the same host name on all nodes (DOVECOT_HOSTNAME), so that it does not wait for the locks
of a dead node.""",
    parameters=(
        Parameter("require_mount", Boolean(), default="true", reloadable=True,
                  short="require that the mail is on a mounted disk",
                  long="""\
If true, start requires that mail, indexes and attachments are on separately mounted disks. Set it
to false only if they are meant to be on the node's system disk."""),
        require_stonith("Two Dovecots on the same\ndisk lose mail that they have acknowledged."),
        MANUAL_NODE,
    ),
    actions=actions(Dovecot, to_start=180, to_stop=180),
    findings=findings,
)
