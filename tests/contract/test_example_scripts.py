# SPDX-License-Identifier: GPL-2.0-or-later
"""The scripts of the examples keep a site's settings and data, or refuse before any change."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from mailserver.recipe import MAIL
from twonode import image, layer
from twonode.bare import BareSandbox

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"

SUITE = os.environ.get("LAB_SUITE", "bookworm")

# The sandbox has no systemd, so this stand-in succeeds, and lists no job.
PREPARE = """
printf '#!/bin/sh\\n' | install /dev/stdin /usr/local/bin/systemctl
printf 'bmc-password: b\\nmysql-password: new secret\\n' >values.conf
python3 /examples/scripts/adapt.py values.conf cluster
"""

KOPANO = """
groupadd kopano; mkdir -p /etc/kopano/webapp; cd /etc/kopano
printf 'server_listen = *%%lo:236\\nmysql_password = old secret\\n' >server.cfg
echo 'attachment_storage = files_v2' >>server.cfg
printf 'imap_listen =\\nimaps_listen = 203.0.113.25:993\\n' >gateway.cfg
printf '<?php\\n\\tdefine("DEFAULT_SERVER", "default:");\\n' >webapp/config.php
cat >/etc/postfix/main.cf <<'END'
# Müller's server
mailbox_transport =
    lmtp:localhost:2003
lmtp_reply_filter = pcre:/etc/postfix/own
queue_run_delay = 10s
END
"""

APPLY = "cluster/scripts/apply_files.py kopano"

DRAFT = """<cib>
<primitive id="server1_disk" type="Filesystem"><instance_attributes>
  <nvpair name="device" value="{device}"/><nvpair name="directory" value="/srv/mail"/>
</instance_attributes></primitive>
<primitive id="spool" type="Filesystem"><instance_attributes>
  <nvpair name="device" value="/srv/mail/spool/a"/><nvpair name="directory" value="/var/spool/a"/>
  <nvpair name="options" value="bind"/>
</instance_attributes></primitive>
<primitive id="server1_cyrus" type="cyrus"><instance_attributes>
  <nvpair name="instance_root" value="/srv/mail"/><nvpair name="ip" value="203.0.113.111"/>
</instance_attributes></primitive>
</cib>"""

SPOOL = "install -d -o cyrus -m 700 /var/spool/a; echo mail >/var/spool/a/message"

MOVE = "cluster/scripts/move_data.py --yes draft.xml"


class Node:
    def __init__(self, sandbox):
        self._sandbox = sandbox

    def run(self, script):
        script = f"cd /root; exec 2>&1; {script}"
        return self._sandbox.run(["sh", "-ec", script], timeout=120)

    def sh(self, script):
        result = self.run(script)
        assert result.returncode == 0, result.stdout
        return result.stdout

    def refusal(self, script):
        """Return the message of a script that fails, and changes no file."""
        look = "find /etc /var/spool -type f -printf '%p %i %T@\\n'"
        before = self.sh(look)
        result = self.run(script)
        assert result.returncode == 1 and "Traceback" not in result.stdout, result.stdout
        assert self.sh(look) == before
        return result.stdout

    def add_disk(self):
        file = self._sandbox.scratch / "disk.img"
        subprocess.run(["mkfs.ext4", "-q", file, "16M"], check=True, capture_output=True)
        device = self._sandbox.device(file)
        self._sandbox.path("/root/draft.xml").write_text(DRAFT.format(device=device))
        return device


@pytest.fixture
def node():
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    with BareSandbox(image.ensure(SUITE), layers=[layer.ensure(SUITE, MAIL, print)]) as sandbox:
        shutil.copytree(EXAMPLES, sandbox.path("/examples"))
        node = Node(sandbox)
        node.sh(PREPARE)
        yield node


def test_kopano_keeps_its_own_settings_and_shows_no_password(node):
    node.sh(KOPANO)
    assert "Nothing was changed" in node.refusal(f"echo n | {APPLY}")
    screen = node.sh(f"echo y | {APPLY}")
    assert "+ mysql_host = 203.0.113.101" in screen and "secret" not in screen
    server = node.sh("cat /etc/kopano/server.cfg; stat -c '%a %G' /etc/kopano/server.cfg")
    assert set(server.splitlines()) >= {
        "server_listen = 127.0.0.1:236 203.0.113.100:236",
        "mysql_password = new secret",
        "attachment_storage = files_v2",
        "640 kopano",
    }
    gateway = node.sh("cat /etc/kopano/gateway.cfg")
    assert gateway == "imap_listen =\nimaps_listen = 203.0.113.100:993\n"
    assert "203.0.113.100:236" in node.sh("cat /etc/kopano/webapp/config.php")
    names = "mailbox_transport virtual_transport lmtp_reply_filter queue_run_delay"
    assert node.sh(f"postconf -h {names}").splitlines() == [
        "lmtp:[203.0.113.100]:2003",
        "virtual",
        "pcre:/etc/postfix/own regexp:/etc/postfix/kopano-replies",
        "10s",
    ]
    assert node.sh(f"{APPLY} </dev/null").splitlines()[-1].startswith("0 of ")
    assert "old secret" in node.sh("cat /etc/kopano/server.cfg.before-mailha")


def test_kopano_that_does_not_fit_the_example_is_refused(node):
    node.sh(f"{KOPANO} cp server.cfg /root")
    for line, complaint in {
        "mysql_host = db.example.com": "has its database on db.example.com",
        "mysql_database = zarafa": "set mysql-database in values.conf",
        "attachment_path = /srv/attachments": "only /var/lib/kopano moves",
        "server_bind = 0.0.0.0": "before 8.7",
    }.items():
        node.sh(f"echo '{line}' | cat server.cfg - >/etc/kopano/server.cfg")
        assert complaint in node.refusal(f"{APPLY} --yes")
    node.sh("postconf -X mailbox_transport")
    keep = f"{APPLY} --yes --keep /etc/kopano/server.cfg"
    assert "use --keep /etc/postfix/main.cf" in node.refusal(keep)
    node.sh(f"{keep} --keep /etc/postfix/main.cf; test -e /etc/postfix/kopano-replies")


def test_data_move_once_and_never_over_other_data(node):
    device = node.add_disk()
    node.sh(SPOOL)
    assert "uses /var/spool/a/message; stop it" in node.refusal(f"{MOVE} 3</var/spool/a/message")
    node.sh("head -c 20M /dev/urandom >/var/spool/a/large")
    assert "but the data need 20 MiB" in node.refusal(MOVE)
    node.sh(f"rm /var/spool/a/large; {MOVE}")
    look = f"mount {device} /mnt; cat /mnt/spool/a/* /var/spool/a.before/*; ls /var/spool/a"
    owners = "stat -c '%U %a' /mnt/spool/a /var/spool/a; umount /mnt"
    assert node.sh(f"{look}; {owners}") == "mail\nmail\ncyrus 700\ncyrus 700\n"
    assert "an earlier run has moved the data" in node.refusal(MOVE)
    node.sh("rm -r /var/spool/a.before; echo other >/var/spool/a/message")
    assert f"{device} is not empty" in node.refusal(MOVE)


def test_mount_point_is_refused_and_moves_behind_a_link(node):
    device = node.add_disk()
    node.sh(f"mkdir /var/spool/a; mount -t tmpfs none /var/spool/a; {SPOOL}")
    assert "make /var/spool/a a link" in node.refusal(MOVE)
    node.sh("mkdir /old; mount --bind /var/spool/a /old; umount /var/spool/a; rmdir /var/spool/a")
    node.sh(f"ln -s /old /var/spool/a; {MOVE}; mount {device} /mnt")
    assert node.sh("cat /mnt/spool/a/message /old/message; ls /var/spool/a") == "mail\nmail\n"


def test_cyrus_keeps_its_partitions_and_times_and_opens_no_port(node):
    device = node.add_disk()
    move = "cluster/scripts/move_cyrus.py --yes draft.xml server1"
    assert "has no LMTP service" in node.refusal(move)
    node.sh("""
        sed -i 's/-X 28/-X 400/' /etc/cyrus.conf
        sed -i 's/^SERVICES .*/&\\n  lmtp cmd="lmtpd -a" listen=*:24/' /etc/cyrus.conf
        mkdir /data; echo mail >/data/message; ln -s /data /var/spool/cyrus/big
        echo 'partition-big: /var/spool/cyrus/big' >>/etc/imapd.conf
        chgrp mail /etc/imapd.conf; chmod 640 /etc/imapd.conf
    """)
    node.sh(f"{move}; mkdir /srv/mail; mount {device} /srv/mail")
    partition = node.sh("sed -n 's/^partition-big: //p' /srv/mail/etc/imapd.conf").strip()
    assert node.sh(f"rm -r /data; cat {partition}/message") == "mail\n"
    assert node.sh("stat -c '%G %a' /srv/mail/etc/imapd.conf") == "mail 640\n"
    services = node.sh("grep -v '^\\s*#' /srv/mail/etc/cyrus.conf")
    assert "expire -C /srv/mail/etc/imapd.conf -E 4 -X 400" in services
    assert 'listen="203.0.113.111:24"' in services and "sieve" not in services
