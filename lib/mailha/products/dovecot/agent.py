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
Runs the distribution's Dovecot 2.3 or 2.4. No parameter has to be set: where the mail is, on which
addresses Dovecot listens and who its users are, it finds out from doveconf and from the user
database. Put it last into a group behind ocf:mailha:fencing-guard, the Filesystems of the mail and
the IPaddr2 with the address of the mail. Postfix in front of it is a resource of its own,
ocf:mailha:postfix.

start returns when Dovecot greets and finds its users. For a user whom it does not find, Dovecot
refuses letters for good, and Postfix returns them to their senders. So start refuses an empty file
of users, and ends a Dovecot that does not find the users whom its database lists. It also refuses
to start without working STONITH, with mail on a disk of the node, with a certificate that does not
belong to its key, and with software that is older than what last ran on the data. A newer release
waits for 'mailha accept-version RESOURCE'.

monitor checks the unit, its main process and its listeners (depth 0), reads the banners of IMAP,
POP3, LMTP and sieve, and asks for users (depth 10). It does not connect to a listener with TLS or
with haproxy = yes. A user database that does not answer is reported as "degraded": Dovecot finds it
again by itself.

stop ends every process of Dovecot, also those that have lost their master, and proves that nothing
is left on the disk.

The unit is run by systemd, guarded by a drop-in against every start outside the cluster. The
drop-in also gives Dovecot the same name on all nodes (DOVECOT_HOSTNAME), so that it does not wait
for the locks of a dead node.""",
    parameters=(
        Parameter("require_mount", Boolean(), default="true", reloadable=True,
                  short="require that the mail is on a mounted disk",
                  long="""\
Whether start insists that mail, indexes and attachments lie on mounted disks. Say false only if
they are to be on the node's own disk."""),
        require_stonith("Two Dovecots on the same\ndisk lose mail that they have acknowledged."),
        MANUAL_NODE,
    ),
    actions=actions(Dovecot, to_start=180, to_stop=180),
    findings=findings,
)
