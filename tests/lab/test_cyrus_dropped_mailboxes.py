# SPDX-License-Identifier: GPL-2.0-or-later
"""Which mailboxes the upgrade from Cyrus 3.2 to 3.6 drops, and how to restore them."""

from __future__ import annotations

import json

import pytest
import runbooks
from cyrus_disk import RESOURCE, CyrusDisk

BIN = "/usr/lib/cyrus/bin"

# Commands that run in the mailbox's directory, by user name. Cyrus tolerates the harmless ones.
HARMLESS = {"whole": ":", "readonly": "chmod 400 cyrus.header", "nocache": "rm cyrus.cache",
            "noid": r"sed -i '4s/.*//' cyrus.header"}
HARMFUL = {"noheader": "rm cyrus.header", "emptyheader": ": >cyrus.header",
           "shortheader": "truncate -s -1 cyrus.header",
           "rootsheader": "chown root cyrus.header; chmod 600 cyrus.header",
           "noindex": "rm cyrus.index", "emptyindex": ": >cyrus.index",
           "readonlyindex": "chmod 400 cyrus.index", "closed": "truncate -s -8 cyrus.index",
           "checksum": "printf XX | dd of=cyrus.index bs=1 seek=60 conv=notrunc",
           "rootsdirectory": "chown root .; chmod 700 .", "nodirectory": 'rm -r "$PWD"'}

# Converts the path, the header and the list entry of a mailbox to the format of 3.2.6.
OLD = r"""
mv {directory} /mail/spool/user/{user}
cd /mail/spool/user/{user}
head -n 3 cyrus.header >/tmp/header
printf '\t{user}\n\n{user}\tlrs\t\n' | cat /tmp/header - >cyrus.header
printf 'user.{user}\t0 default {user}\tlrs\t\n' | {bin}/cyr_dbtool -n /mail/conf/old.db twoskip set
{damage}
"""

# The check that a start runs before the upgrade. Prints the mailboxes that would be dropped.
CHECK_UPGRADE = f"""
import sys
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.cyrus import config_reader, upgrade
upgrade.MAX_NAMES = 100
machine = Machine()
try:
    upgrade.check_upgrade(machine, config_reader.read_imapd(machine, "/etc/imapd.conf", 60),
                          ["{BIN}/cyr_dbtool"], "cyrus", 60)
except errors.NotAllowedHere as error:
    print(error.reason.partition("mailbox ")[2].partition(":")[0])
"""


def old_server(cyrus: CyrusDisk, damages: dict[str, str]) -> str:
    """Create mailboxes of 3.2.6 with two messages each; return those that a start would report."""
    cyrus.make()
    cyrus.start()
    cyrus.add(*damages)
    for user in damages:
        assert not cyrus.deliver(user, 2)
    places = {user: cyrus.index(f"user/{user}").rpartition("/")[0] for user in damages}
    cyrus.sh("sync")
    cyrus.cut()
    cyrus.mount()
    cyrus.sh("install -d -o cyrus -g mail /mail/spool/user")
    for user, damage in damages.items():
        cyrus.sh(OLD.format(directory=places[user], user=user, damage=damage, bin=BIN))
    cyrus.sh("mv /mail/conf/old.db /mail/conf/mailboxes.db")
    result = cyrus.python(CHECK_UPGRADE)
    assert result.returncode == 0, result
    return result.stdout.strip()


@pytest.fixture
def cyrus(image, mail_layer):
    """Return a machine with Cyrus 3.6 or later."""
    with CyrusDisk(image, layers=[mail_layer]) as machine:
        yield machine


def test_start_names_exactly_the_mailboxes_at_risk(cyrus):
    named = old_server(cyrus, {**HARMLESS, **HARMFUL})
    left = json.loads(cyrus.sh(f"{BIN}/ctl_cyrusdb -r; {BIN}/ctl_mboxlist -d"))
    assert {f"user.{user}" for user in HARMFUL} == set(named.split(", "))
    assert {f"user.{user}" for user in HARMLESS} == {name for name in left if name.count(".") == 1}


def test_dropped_mailbox_is_reported_until_restored_or_forgotten(cyrus):
    assert not old_server(cyrus, {"anna": ":", "ben": ":", "carl": ":"})
    cyrus.sh("rm /mail/spool/user/ben/cyrus.header /mail/spool/user/carl/cyrus.header; "
             "umount /mail")
    cyrus.start()
    assert cyrus.mailboxes("--repair").stdout.count("the upgrade has dropped it") == 2
    cyrus.cut()
    cyrus.sh("rm -r /run/mailha/closed")
    cyrus.start()
    assert cyrus.mailboxes().stdout.count("the upgrade has dropped it") == 2
    assert cyrus.mailboxes("--repair").returncode == 1
    cyrus.add("ben")
    result = cyrus.run(["sh", "-euc", runbooks.script("update.dropped", "mailha-cyrus", **{
        "cyrus_imapd": RESOURCE, "var/spool/cyrus/mail/b": "mail/spool", "user.ben": "user/ben"})],
          timeout=120)
    assert "1 dropped" in result.stderr, result
    assert len(cyrus.read("ben")[1]) == 2
    result = cyrus.mailboxes()
    assert result.returncode == 1 and "user/carl" in result.stdout and "ben" not in result.stdout
    assert cyrus.mailboxes("--forget").returncode == cyrus.mailboxes("--repair").returncode == 0
