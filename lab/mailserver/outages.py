# SPDX-License-Identifier: GPL-2.0-or-later
"""Faults that stop or endanger the mail of the site FIRM while all resources are started.

The tests of `mailha status` and bench/alerts share this table. The scripts run on the active node.
"""

from __future__ import annotations

from typing import NamedTuple

from mailserver.sites import PASSWORD

DISK = "/var/lib/mailha-disk"

SETTINGS = f"""\
alert-to: admin@elsewhere.example
alert-relay: {{relay}}
test-mailbox: probe@firm.example
test-password: {PASSWORD}
"""
"""/etc/mailha/watch.conf."""


class Outage(NamedTuple):
    """A fault and its repair. words: part of the alert's subject. code: of `mailha status`."""

    name: str
    fault: str
    repair: str
    words: str
    code: int = 4


def down(unit: str) -> tuple[str, str]:
    """Return the scripts that stop a service and repair it. Until the repair, it cannot start."""
    directory = f"/run/systemd/system/{unit}.service.d"
    return (f"mkdir -p {directory}; printf '[Service]\\nExecStartPre=/bin/false\\n' "
            f">{directory}/broken.conf; systemctl daemon-reload; systemctl stop {unit}",
            f"rm {directory}/broken.conf; systemctl daemon-reload; "
            f"systemctl reset-failed '{unit}*'; systemctl start {unit}")    # it may be unloaded


_FILL = f"read size free < <(df --output=size,avail -B1 {DISK} | tail -n 1)\n" \
    f"used=$(df --output=used -B1 {DISK} | tail -n 1)\n" \
    f"fallocate -l $((free - (used + free) * {{left}} / 100)) {DISK}/ballast"

_SCANNER = "/etc/rspamd/override.d/worker-normal.inc"

OUTAGES = (
    Outage("Rspamd is stopped", *down("rspamd"),
           "answers '451 4.7.1 Service unavailable"),
    Outage("Rspamd's milter runs without its scanner",
           f"echo 'enabled = false;' >{_SCANNER}; systemctl restart rspamd",
           f"rm {_SCANNER}; systemctl restart rspamd", "a test message gets '451 4.7.1"),
    Outage("a lookup table is missing", "mv /etc/postfix/senders.db /root; postfix reload",
           "mv /root/senders.db /etc/postfix; postfix reload",
           "cannot read the table hash:/etc/postfix/senders"),
    Outage("the policy service is dead", *down("postgrey"),
           "the policy service at 127.0.0.1:10023 does not answer"),
    Outage("the disk is 96 % full", _FILL.format(left=4), f"rm {DISK}/ballast",
           f"the mail disk {DISK} is 9", code=1),
    Outage("the disk is full", _FILL.format(left=0), f"rm {DISK}/ballast", "452 4.3.1"),
)
