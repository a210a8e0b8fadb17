# SPDX-License-Identifier: GPL-2.0-or-later
"""The commands of docs/restore.md that recover new mail after a restore, with a real Dovecot."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from mailserver.recipe import DOVECOT
from twonode import image, layer
from twonode.bare import BareSandbox

PAGE = Path(__file__).resolve().parents[2] / "docs/restore.md"
SUITE = "bookworm"
"""The release whose Dovecot reads the configuration below."""

FUNCTIONS = r"""
anna="-u anna@example.org"
save() { printf 'Subject: %s\n\nx\n' "$2" | doveadm save $anna -m "$1"; }
back_up() { cp -a /var/vmail/anna /root/saved; }
restore() {
    aside=/var/lib/mailha-disk/.before-restore-1/var/vmail
    mkdir -p $aside
    mv /var/vmail/anna $aside
    cp -a /root/saved /var/vmail/anna
}
"""

START = """
install -d -o 5000 -g 5000 /var/vmail /var/vmail/anna
cat >/etc/dovecot/dovecot.conf <<END
protocols =
ssl = no
log_path = /var/log/dovecot.log
mail_location = maildir:~/Maildir
passdb {
  driver = static
}
userdb {
  driver = static
  args = uid=5000 gid=5000 home=/var/vmail/%n allow_all_users=yes FIELDS
}
END
dovecot </dev/null >/dev/null 2>&1
"""


@pytest.fixture(params=["", "mail=maildir:/var/vmail/%n/Maildir"], ids=["global", "userdb"])
def sh(request):
    """Runs a script next to a Dovecot whose mail location is global, or comes from the userdb."""
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    with BareSandbox(image.ensure(SUITE), layers=[layer.ensure(SUITE, DOVECOT, print)]) as sandbox:
        def run(script):
            result = sandbox.run(["sh", "-ec", FUNCTIONS + script], timeout=300)
            assert (result.returncode, result.stderr) == (0, "")
            return result.stdout

        run(START.replace("FIELDS", request.param))
        yield run


def recover(sh):
    """Run the manual's commands, and return each message as "FOLDER: SUBJECT"."""
    blocks = re.findall(r"```sh\n(.*?)```", PAGE.read_text(), re.DOTALL)
    [commands] = [block for block in blocks if ".before-restore" in block]
    sh(commands)
    table = sh("doveadm -f tab fetch $anna 'mailbox hdr.subject' all")
    return sorted(table.replace("\t", ": ").splitlines()[1:])


def test_recovery_of_new_mail_duplicates_no_message(sh):
    sh("""doveadm mailbox create $anna Archive Old
        for subject in same read moved deleted; do save INBOX $subject; done; save Old renamed
        back_up
        doveadm flags add $anna '\\Seen' subject read
        doveadm move $anna Archive mailbox INBOX subject moved
        doveadm expunge $anna mailbox INBOX subject deleted
        doveadm mailbox rename $anna Old Older
        doveadm mailbox create $anna 'New folder'; save 'New folder' filed
        save INBOX new; doveadm flags add $anna '\\Flagged' subject new
        printf 'Subject: ancient\\n\\nx\\n' >/var/vmail/anna/Maildir/new/1000000000.V1I2M3.alice
        touch -d 2001-09-09 /var/vmail/anna/Maildir/new/1000000000.*; chown -R 5000 /var/vmail
        restore; save INBOX later""")
    expected = ["INBOX: ancient", "INBOX: deleted", "INBOX: later", "INBOX: moved", "INBOX: new",
                "INBOX: read", "INBOX: same", "New folder: filed", "Old: renamed"]
    assert recover(sh) == expected
    assert recover(sh) == expected
    assert sh("doveadm fetch $anna hdr.subject flagged").strip() == "hdr.subject: new"


def test_mail_is_recovered_for_a_user_who_had_none_in_the_backup(sh):
    sh("back_up; save INBOX first; restore")
    assert recover(sh) == ["INBOX: first"]
