# SPDX-License-Identifier: GPL-2.0-or-later
"""What real mail programs make of a restored Dovecot."""

from __future__ import annotations

import pytest
from exchanging import server
from test_restore_uids import DOVECOT_FUNCTIONS, add, start_dovecot

from mailserver.recipe import DOVECOT
from twonode.layer import Recipe

PROGRAMS = Recipe("imap-programs", ("isync", "php-cli", "php-horde-imap-client"))

# The first synchronisation of Nextcloud Mail asks for such a range.
HORDE = """<?php
spl_autoload_register(fn($name) => @include str_replace(["_", "\\\\"], "/", "$name.php"));
$imap = new Horde_Imap_Client_Socket(["username" => "anna", "password" => "secret",
    "hostspec" => "127.0.0.1"]);
$items = new Horde_Imap_Client_Fetch_Query();
$items->uid();
echo count($imap->fetch("INBOX", $items, ["ids" => new Horde_Imap_Client_Ids($argv[1])]));
"""

MBSYNC = """IMAPStore far\nHost 127.0.0.1\nUser anna\nPass secret\nSSLType None\nAuthMechs LOGIN

MaildirStore near\nInbox /root/near

Channel all\nFar :far:\nNear :near:\nCreate Near\nExpunge Both\nSyncState *
"""


@pytest.fixture
def machine(checkout_layer):
    with server(checkout_layer, DOVECOT_FUNCTIONS, DOVECOT, PROGRAMS) as machine:
        start_dovecot(machine, "maildir")
        yield machine


def test_gap_does_not_exhaust_the_memory_of_webmail(machine):
    add(machine, "saved")
    machine.sh("save")
    machine.date_back(365)
    machine.restore("fresh")
    machine.write("/root/fetch.php", HORDE)
    last = add(machine, "new")["uids"]["new"]
    assert machine.sh(f"php -d memory_limit=128M /root/fetch.php 1:{last}") == "2"


def test_plan_says_how_mbsync_gets_the_returned_messages(machine):
    fetch = "mbsync -qc /root/mbsync all; grep -rh ^Subject /root/near | cut -c 10- | sort | xargs"
    machine.write("/root/mbsync", MBSYNC)
    add(machine, "deleted", "kept")
    machine.sh(f"{fetch}; save; doveadm expunge -u anna mailbox INBOX uid 1")
    add(machine, "newer")
    assert machine.sh(fetch) == machine.sh(fetch) == "kept newer"
    assert "mbsync" in machine.restore("pair")
    assert machine.sh(fetch) == "kept"
    assert machine.sh(f"mv /root/near /root/old; {fetch}") == "deleted kept"
