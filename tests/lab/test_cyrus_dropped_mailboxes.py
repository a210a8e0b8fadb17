# SPDX-License-Identifier: GPL-2.0-or-later
"""What the upgrade to Cyrus 3.6 drops from a list of 3.2, and how such a mailbox comes back."""

from __future__ import annotations

import json

import pytest
import runbooks
from cyrus_disk import RESOURCE, CyrusDisk

BIN = "/usr/lib/cyrus/bin"

# What is done in the directory of a mailbox, by its user. Cyrus opens it all the same after these.
HARMLESS = {"whole": ":", "readonly": "chmod 400 cyrus.header", "nocache": "rm cyrus.cache",
            "noid": r"sed -i '4s/.*//' cyrus.header"}
HARMFUL = {"noheader": "rm cyrus.header", "emptyheader": ": >cyrus.header",
           "shortheader": "truncate -s -1 cyrus.header",
           "rootsheader": "chown root cyrus.header; chmod 600 cyrus.header",
           "noindex": "rm cyrus.index", "emptyindex": ": >cyrus.index",
           "readonlyindex": "chmod 400 cyrus.index", "closed": "truncate -s -8 cyrus.index",
           "checksum": "printf XX | dd of=cyrus.index bs=1 seek=60 conv=notrunc",
           "rootsdirectory": "chown root .; chmod 700 .", "nodirectory": 'rm -r "$PWD"'}

# Gives a mailbox the place, the header and the entry that 3.2.6 gives it.
OLD = r"""
mv {directory} /mail/spool/user/{user}
cd /mail/spool/user/{user}
head -n 3 cyrus.header >/tmp/header
printf '\t{user}\n\n{user}\tlrs\t\n' | cat /tmp/header - >cyrus.header
printf 'user.{user}\t0 default {user}\tlrs\t\n' | {bin}/cyr_dbtool -n /mail/conf/old.db twoskip set
{damage}
"""

# What the start of the resource does before the upgrade; prints whom it expects to be dropped.
EXAMINE = f"""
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
    """Leave mailboxes as 3.2.6 does, each with two letters; return whom the start would name."""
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
    said = cyrus.python(EXAMINE)
    assert said.returncode == 0, said
    return said.stdout.strip()


@pytest.fixture
def cyrus(image, mail_layer):
    """Return a machine with Cyrus 3.6 or later."""
    with CyrusDisk(image, layers=[mail_layer]) as made:
        yield made


def test_the_start_names_just_the_mailboxes_that_cyrus_would_drop(cyrus):
    named = old_server(cyrus, {**HARMLESS, **HARMFUL})
    left = json.loads(cyrus.sh(f"{BIN}/ctl_cyrusdb -r; {BIN}/ctl_mboxlist -d"))
    assert {f"user.{user}" for user in HARMFUL} == set(named.split(", "))
    assert {f"user.{user}" for user in HARMLESS} == {name for name in left if name.count(".") == 1}


def test_a_dropped_mailbox_is_reported_until_it_is_back_or_given_up(cyrus):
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
    said = cyrus.run(["sh", "-euc", runbooks.script("update.dropped", "mailha-cyrus", **{
        "cyrus_imapd": RESOURCE, "var/spool/cyrus/mail/b": "mail/spool", "user.ben": "user/ben"})],
        timeout=120)
    assert "1 dropped" in said.stderr, said
    assert len(cyrus.read("ben")[1]) == 2
    said = cyrus.mailboxes()
    assert said.returncode == 1 and "user/carl" in said.stdout and "ben" not in said.stdout
    assert cyrus.mailboxes("--forget").returncode == cyrus.mailboxes("--repair").returncode == 0
