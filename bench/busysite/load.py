# SPDX-License-Identifier: GPL-2.0-or-later
"""The busy site: its users, and a long queue."""

from __future__ import annotations

from dataclasses import replace

from failovertime.pairs import NotMeasured, Pair
from failovertime.sites import (
    IS_BEFORE_DEBIAN_13,
    PACEMAKER_3_TARGETS,
    POWER_CUT,
    SITES,
    SWITCHOVER,
)
from mailserver.pairs import sh
from mailserver.sites import FOR_TOWN, PASSWORD, POSTFIX_UNIT, SHOP

USERS = 2000
SESSIONS = 1000
DEFERRED = 50_000

_PLAIN_LOGINS = (
    "disable_plaintext_auth = no" if IS_BEFORE_DEBIAN_13 else "auth_allow_cleartext = yes"
)

_PACEMAKER_2_TARGETS = {
    (POWER_CUT, "SMTP"): 0.65,
    (SWITCHOVER, "SMTP"): 1.0,
    (SWITCHOVER, "IMAP"): 1.25,
}

_SCRIPT = f"""
{SHOP}
for user in $(seq -f user%g {USERS}); do
    echo "$user@shop.example:{{PLAIN}}{PASSWORD}:5000:5000::/var/vmail/$user::" >&3
    echo "$user@shop.example x" >&4
done 3>>/etc/dovecot/users 4>>/etc/postfix/mailboxes
cat >>/etc/dovecot/local.conf <<END
{_PLAIN_LOGINS}
default_client_limit = {8 * SESSIONS}
service imap-login {{
  process_limit = {2 * SESSIONS}
}}
service imap {{
  process_limit = {2 * SESSIONS}
}}
END
# Outgoing mail stays in the queue, and is not retried during the benchmark.
postconf -e defer_transports=smtp minimal_backoff_time=4000s in_flow_delay=0
systemctl restart dovecot {POSTFIX_UNIT}
"""

SITE = replace(
    SITES["dovecot"],
    title=f"{USERS} users, {SESSIONS} IMAP sessions, {DEFERRED} deferred messages",
    archive=replace(FOR_TOWN, name="busy", packages=(*FOR_TOWN.packages, "iptables")),
    script=_SCRIPT,
    has_sender=False,
    mebibytes=6144,
    targets=_PACEMAKER_2_TARGETS if IS_BEFORE_DEBIAN_13 else PACEMAKER_3_TARGETS,
)

WAIT_FOR_QUEUE = """
cd /var/spool/postfix
while [ "$(find incoming active -type f -print -quit 2>/dev/null)" ]; do sleep 0.1; done
"""
"""A script that returns when Postfix has tried to deliver each message."""

_FILL_QUEUE = f"""
smtp-source -l 500 -f anna@shop.example -t friend@elsewhere.example 127.0.0.1
cd /var/spool/postfix
until [ "$(find deferred -type f)" ]; do sleep 0.1; done
runuser -u postfix python3 <<'END'
import os, pathlib, shutil
originals = {{part: next(pathlib.Path(part).glob("*/*")) for part in ("defer", "deferred")}}
for number in range(1, {DEFERRED}):
    copies = {{part: shutil.copy2(path, "saved/" + part) for part, path in originals.items()}}
    queue_id = "%X0000%X" % (number % 16, os.stat(copies["deferred"]).st_ino)
    for part, copy in copies.items():
        directory = pathlib.Path(part, queue_id[0])
        directory.mkdir(0o700, exist_ok=True)
        os.rename(copy, directory / queue_id)
END
sync -f .
postqueue -j | wc -l
"""
"""A script that copies one deferred message, under valid queue ids. SMTP would take minutes."""


def fill_queue(pair: Pair) -> None:
    """Queue DEFERRED messages for another domain. Raises NotMeasured."""
    queued = int(sh(pair.lab, pair.wait_until_idle(), _FILL_QUEUE))
    if queued < DEFERRED:
        raise NotMeasured(f"{pair.title}: the queue has only {queued} messages")
