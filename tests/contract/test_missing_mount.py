# SPDX-License-Identifier: GPL-2.0-or-later
"""Mail for a directory that is no longer mounted, with the real mail servers and mounts."""

import json
import os

import pytest
from exchanging import AWAIT
from mailserver.recipe import DOVECOT, MAIL
from runbooks import from_document
from twonode import layer
from two_machines import AGENTS

from mailha.services import contents
from mailha.tasks.setup.disk_questions import MOUNT_POINT

AGENT = f"OCF_ROOT=/usr/lib/ocf OCF_RESOURCE_INSTANCE=mounts {AGENTS}/site-mounts"
START, STOP = f"mount /dev/san {MOUNT_POINT}; {AGENT} start", f"{AGENT} stop; umount {MOUNT_POINT}"

POSTFIX = """
useradd --create-home anna; : >/etc/aliases; : >/etc/postfix/main.cf
postconf -e compatibility_level=3.6 myhostname=alice.example maillog_file=/var/log/postfix \
    inet_protocols=ipv4 alias_maps= alias_database=
postconf -F lmtp/unix/chroot=n
"""

SITE = f"""{POSTFIX}
mkfs.ext4 -q /dev/san; mkdir {MOUNT_POINT}; mount /dev/san {MOUNT_POINT}
cp -a --parents /home /var/mail {MOUNT_POINT}; umount {MOUNT_POINT}
touch -d yesterday /etc/corosync/authkey
printf 'ssl = no\\nlisten = 127.0.0.1\\nauth_username_format = %%Ln\\n' >/etc/dovecot/local.conf
dovecot >/dev/null 2>&1
"""

SEARCH = """cd /usr/lib/ocf/lib; python3 -c '
import json
from mailha.check import hidden_mail
from mailha.cluster import cib
from mailha.node.machine import Machine
print(json.dumps(hidden_mail.collect(Machine(), cib.parse(open("/root/cib", "rb").read()))))'
"""

CIB = f"""<cib><configuration><crm_config/><constraints/>
<nodes><node id="1" uname="alice"/></nodes><resources>
<primitive id="disk" class="ocf" provider="heartbeat" type="Filesystem"><instance_attributes id="a">
<nvpair id="b" name="device" value="/dev/san"/>
<nvpair id="c" name="directory" value="{MOUNT_POINT}"/>
</instance_attributes></primitive></resources></configuration></cib>"""

SEND = "echo 'Subject: minutes' | sendmail anna"


@pytest.fixture(scope="module")
def machine_layers():
    return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), DOVECOT, print)]


@pytest.fixture
def alice(machines):
    site = machines.plan(machines.add_disk(), ["/home", "/var/mail"]).site
    machines.alice.write(contents.FILE, site.contents.to_json())
    machines.alice.write("/root/cib", CIB)
    machines.alice.sh(SITE)
    return machines.alice


def deliver(host, command=SEND):
    """Return the line that Postfix logs for the next delivery."""
    log = "/var/log/postfix"
    return host.sh(f"{AWAIT}: >{log}; {command}; await grep status= {log}; grep status= {log}")


def hidden(host):
    return json.loads(host.sh(SEARCH))


@pytest.mark.parametrize(
    "setting",
    ["home_mailbox=", "home_mailbox=Maildir/", "mailbox_transport=lmtp:unix:/run/dovecot/lmtp"],
)
def test_delivery_below_a_missing_mount_is_deferred(alice, setting):
    alice.sh(f"{START}; postconf {setting}; postfix start")
    alice.sh("umount --lazy /var/mail /home; ! umount /var/mail")
    assert "status=deferred" in deliver(alice)
    assert alice.sh(f"{AGENT} monitor || echo $?") == "1"
    alice.sh(f"{STOP}; {START}")
    assert "status=sent" in deliver(alice, "postqueue -f")
    assert hidden(alice) == []


def test_stop_leaves_ordinary_directories_after_the_disk_was_unmounted(alice):
    alice.sh(f"{START}; umount {MOUNT_POINT}; {AGENT} stop")
    assert not alice.sh("grep -E '/dev/san|barrier' /proc/mounts || pgrep -r S sleep || :")
    alice.sh("useradd --create-home bert; touch /var/mail/bert; chown root:mail /var/mail")


@pytest.mark.parametrize(
    "setting, directory, saved, word",
    [
        ("home_mailbox=", "/var/mail", "/var/mail/anna", "doveadm import"),
        ("home_mailbox=Maildir/", "/home/anna/Maildir", "/home/anna/Maildir", "doveadm save"),
    ],
)
def test_hidden_mail_is_found_in_either_role_and_returned(alice, setting, directory, saved, word):
    alice.sh(f"postconf {setting}; postfix start")
    assert "status=sent" in deliver(alice)
    [path] = hidden(alice)
    assert path.startswith(saved)
    move_away = from_document("san.md", "--remove-source-files", DIRECTORY=directory)
    alice.sh(f"{START}; {move_away}\ntest ! -e /var/backups/hidden-mail")
    assert hidden(alice) == [path]
    alice.sh(f"{AGENT} monitor; {STOP}; {move_away}\n{START}")
    alice.sh(from_document("san.md", word, USER="anna", SAVED=f"/var/backups/hidden-mail{saved}"))
    assert alice.sh("doveadm fetch -u anna hdr.subject mailbox INBOX") == "hdr.subject: minutes"
    assert hidden(alice) == []


def test_old_mail_and_other_files_are_not_reported(alice):
    for path in ("/var/mail/root", "/home/anna/.bash_history", "/home/anna/new/notes"):
        alice.write(path, "text" * 100)
    alice.sh("touch -d '2 days ago' /var/mail/root; touch /var/mail/anna")
    assert hidden(alice) == []


def test_mail_below_a_filesystem_resource_is_found(alice):
    alice.path(contents.FILE).unlink()
    alice.write(f"{MOUNT_POINT}/user/anna/7.", "text" * 100)
    alice.sh(f"mount /dev/san {MOUNT_POINT}")
    alice.write(f"{MOUNT_POINT}/user/anna/6.", "text" * 100)
    assert hidden(alice) == [f"{MOUNT_POINT}/user/anna/7."]


CYRUS = f"""{POSTFIX}
postconf mailbox_transport=lmtp:unix:/run/cyrus/socket/lmtp; postfix start
echo 'autocreate_post: yes' >>/etc/imapd.conf
echo 'START {{
  recover cmd="/usr/lib/cyrus/bin/ctl_cyrusdb -r"
}}
SERVICES {{
  lmtp cmd="/usr/lib/cyrus/bin/lmtpd -U 1" listen="/run/cyrus/socket/lmtp"
}}' >/etc/cyrus.conf
install -d -o cyrus /run/cyrus /run/cyrus/socket /run/cyrus/lock /run/cyrus/proc
install -d -o cyrus /var/spool/cyrus/mail
mkfs.ext4 -q /dev/san; mkdir {MOUNT_POINT}; mount /dev/san {MOUNT_POINT}
cp -a --parents /var/lib/cyrus /var/spool/cyrus {MOUNT_POINT}
{AGENT} start
/usr/lib/cyrus/bin/master -d -p /run/cyrus/pid
await test -S /run/cyrus/socket/lmtp
"""


class TestCyrus:
    @pytest.fixture
    def machine_layers(self):
        return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), MAIL, print)]

    def test_saved_message_is_returned_and_delivery_without_a_mount_is_deferred(self, machines):
        alice, directories = machines.alice, ["/var/spool/cyrus", "/var/lib/cyrus"]
        site = machines.plan(machines.add_disk(), directories).site
        alice.write(contents.FILE, site.contents.to_json())
        alice.sh(AWAIT + CYRUS)
        assert "status=sent" in deliver(alice)
        alice.sh("cp -a /var/spool/cyrus /root/saved")
        alice.sh(from_document("san.md", "cyrdeliver", USER="anna", SAVED="/root/saved"))
        assert "Subject: minutes" in alice.sh("find /var/spool/cyrus -name 2. | xargs cat")
        for directory in directories:
            alice.sh(f"umount --lazy {directory}")
            assert "status=deferred" in deliver(alice)
