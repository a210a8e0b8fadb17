# SPDX-License-Identifier: GPL-2.0-or-later
"""A single server with Debian's Postfix and Cyrus, for the tests of `mailha setup`."""

from __future__ import annotations

import contextlib
import re

import bare_machines
import foreign_server
from bare_machines import ADDRESS, MAKE_MAILBOX, let_in, log_in, machines
from mailserver.recipe import MAIL

USER, PASSWORD = "anna", "s3cret"

MAIN_CF = f"""\
compatibility_level = 3.6
myhostname = mail.town.example
mydestination = town.example, localhost
mailbox_transport = lmtp:unix:/run/cyrus/socket/lmtp
local_recipient_maps =
relayhost = [{foreign_server.ADDRESS}]
"""

ACCOUNT = f"""
# The mailboxes once outgrew /var.
mkdir /data; mv /var/spool/cyrus /data; ln -s /data/cyrus /var/spool/cyrus
# Only the group may open Cyrus's LMTP socket.
adduser --quiet postfix mail
echo "postmaster: {USER}" >/etc/aliases; newaliases
echo {PASSWORD} | saslpasswd2 -p -c {USER}
chown cyrus:mail /etc/sasldb2
# System users, which saslauthd checks by PAM. The user cyrus creates the mailboxes.
useradd --no-create-home --shell /usr/sbin/nologin bert
printf '%s:{PASSWORD}\\n' bert cyrus | chpasswd
chage --expiredate -1 cyrus     # Debian 14 creates the account as expired
adduser --quiet cyrus sasl
echo START=yes >>/etc/default/saslauthd
systemctl restart saslauthd
# The image has no links for init scripts, so "enable" would fail on them.
export SYSTEMCTL_SKIP_SYSV=1
systemctl enable --now cyrus-imapd postfix
python3 - <<END
{MAKE_MAILBOX.format(user=USER, password=PASSWORD)}
user = imaplib.IMAP4("127.0.0.1")
user.login("{USER}", "{PASSWORD}")
print(user.append("INBOX", None, None, b"Subject: from before\\r\\n\\r\\nx\\r\\n"))
END
mount /dev/san-full /mnt; echo mail >/mnt/precious; umount /mnt
"""


def site(mail_layer, main_cf=MAIN_CF):
    """Return a function that writes the configuration of Cyrus and Postfix on a machine."""
    services = re.sub(r"^\s*(nntp|http)\s.*\n", "", (mail_layer / "etc/cyrus.conf").read_text(),
                      flags=re.M)
    master = (mail_layer / "usr/share/postfix/master.cf.dist").read_text()
    imapd = re.sub("^sasl_pwcheck_method:.*", "sasl_pwcheck_method: auxprop saslauthd",
                   (mail_layer / "etc/imapd.conf").read_text(), flags=re.M) + "admins: cyrus\n"

    def provision(node, disk):
        (disk / "etc/cyrus.conf").write_text(services)
        (disk / "etc/imapd.conf").write_text(imapd)
        # LMTP runs outside the chroot, as Debian's Cyrus documentation says.
        (disk / "etc/postfix").mkdir(exist_ok=True)
        (disk / "etc/postfix/main.cf").write_text(main_cf)
        (disk / "etc/postfix/master.cf").write_text(re.sub(
            r"^(lmtp +unix +- +- +)y", r"\1n", master, flags=re.M))

    return provision


@contextlib.contextmanager
def single_server(mail_layer):
    """Start two machines, with a mailbox and a message on alice."""
    with machines("c", site(mail_layer), disks={"mail": 64, "full": 16}, layers=(MAIL,)) as lab:
        lab.execute("alice", ["sh", "-eux"], input=ACCOUNT, timeout=120)
        let_in(lab)
        yield lab


def message_arrives(lab, subject, address=ADDRESS):
    bare_machines.message_arrives(lab, subject, f"{USER}@town.example", USER, PASSWORD, address)


def has_old_mail(lab, address=ADDRESS):
    try:
        client = log_in(lab, USER, PASSWORD, address)
    except OSError:
        return False
    client.select("INBOX")
    return b"from before" in client.fetch("1", "(BODY[HEADER])")[1][0][1]
