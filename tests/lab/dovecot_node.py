# SPDX-License-Identifier: GPL-2.0-or-later
"""A node with a real Dovecot and a real Postfix, on which the agent is called as Pacemaker does."""

from __future__ import annotations

import os
from contextlib import contextmanager

import calling
from mailserver import dovecot
from mailserver.dovecot import DIRECTORY, DOMAIN, PASSWORD
from mailserver.recipe import DOVECOT
from twonode.lab import Lab
from waiting import wait_for

RESOURCE = "dovecot_imapd"
AGENTS = "/usr/lib/ocf/resource.d/mailha"

# The disk and Dovecot are in the CIB, but the tests start them in place of the cluster.
CIB = f"""
<group id="dovecot"><meta_attributes id="m"><nvpair id="r" name="target-role" value="Stopped"/>
</meta_attributes>
<primitive id="disk" class="ocf" provider="heartbeat" type="Filesystem">
<instance_attributes id="i"><nvpair id="d" name="device" value="/dev/san-mail"/>
<nvpair id="w" name="directory" value="{DIRECTORY}"/>
<nvpair id="f" name="fstype" value="ext4"/></instance_attributes></primitive>
<primitive id="{RESOURCE}" class="ocf" provider="mailha" type="dovecot"/></group>
"""

PREPARE = f"""
{dovecot.USER}
cibadmin --modify --scope crm_config --xml-text '<crm_config><cluster_property_set id="c">
<nvpair id="s" name="stonith-enabled" value="false"/></cluster_property_set></crm_config>'
cibadmin --create --scope resources --xml-pipe <<'END'
{CIB}
END
crm_resource --wait --timeout 60
mkdir -p {DIRECTORY}
mount /dev/san-mail {DIRECTORY}
chown vmail: {DIRECTORY}
cp -a /etc/dovecot /root/dovecot
systemctl start postfix
"""

SEND = f"""
import smtplib, sys
with smtplib.SMTP("127.0.0.1") as client:
    client.sendmail("a@elsewhere.example", [sys.argv[1] + "@{DOMAIN}"],
                    "Subject: " + sys.argv[2] + "\\r\\n\\r\\nx\\r\\n")
"""

OPEN = f"""
import imaplib
client = imaplib.IMAP4("127.0.0.1", timeout=50)
client.login("anna@{DOMAIN}", "{PASSWORD}")
assert client.select()[0] == "OK"
"""

# Opens the given number of IMAP sessions, and keeps them open.
IDLE = f"""
import imaplib, sys, time
clients = [imaplib.IMAP4("127.0.0.1") for _ in range(int(sys.argv[1]))]
for client in clients:
    client.login("anna@{DOMAIN}", "{PASSWORD}")
    client.select()
open("/tmp/idle", "w").close()
time.sleep(600)
"""

# Connects clients to a port as soon as it opens. On port 993 they log in, and so keep their place.
CROWD = f"""
import imaplib, socket, ssl, sys, threading, time
port, count = map(int, sys.argv[1:])

def stay():
    while True:
        try:
            if port == 993:
                client = imaplib.IMAP4_SSL("127.0.0.1",
                                           ssl_context=ssl._create_unverified_context())
                client.login("anna@{DOMAIN}", "{PASSWORD}")
            else:
                client = socket.create_connection(("127.0.0.1", port))
                client.recv(1)
            with open("/tmp/served", "a") as served:
                served.write("x")
            time.sleep(600)
        except (OSError, imaplib.IMAP4.error):
            time.sleep(0.02)

for _ in range(count):
    threading.Thread(target=stay).start()
"""


class Node:
    """The node alice of a lab."""

    def __init__(self, suite):
        """Describe the node; start() boots it."""
        self.lab = Lab(f"t{os.getpid()}-d", suite=suite, disks={"mail": 256}, layers=[DOVECOT],
                       provision=[lambda node, disk: dovecot.provision(
                           disk, self.lab.plan, ["anna", "boris"])])

    def start(self):
        """Boot it, with the disk mounted and Postfix running."""
        self.lab.up()
        self.lab.poweroff("bob")
        self._door = self.lab.door("alice")
        self._executors = calling.Executors(self._door)
        self.sh(PREPARE, timeout=120)

    def close(self):
        """Close the connections to the node."""
        self._executors.close()
        self._door.close()

    def call(self, action, level=0, timeout=60, agent="dovecot", **parameters):
        """Call an agent, and return its answer."""
        interval = 10 if action == "monitor" else 0
        return self._executors.begin(
            [f"{AGENTS}/{agent}", action], calling.environment(
                RESOURCE if agent == "dovecot" else agent, action, timeout=timeout,
                interval=interval, level=level,
                parameters={"require_stonith": "false", **parameters}),
            timeout=timeout, check=(action, False)).answer()

    def sh(self, script, timeout=60):
        """Run a shell script, assert success, and return its output."""
        return self.lab.execute("alice", ["sh", "-euc", script], timeout=timeout).stdout

    def python(self, script, *arguments):
        """Run a Python script."""
        return self.lab.execute("alice", ["python3", "-c", script, *map(str, arguments)],
                                timeout=60).stdout

    def send(self, subject, user="anna"):
        """Send a message through Postfix."""
        self.python(SEND, user, subject)

    def await_message(self, subject, user="anna"):
        """Wait until a message is in the mailbox."""
        wait_for(f"the message {subject}", lambda: self.sh(
            f"grep -rls 'Subject: {subject}$' {DIRECTORY}/{DOMAIN}/{user} || :"))

    def configure(self, text):
        """Append to Dovecot's configuration."""
        self.sh(f"cat >>/etc/dovecot/local.conf <<'END'\n{text}\nEND")

    @contextmanager
    def running(self, script, *arguments):
        """Run a Python script in the background."""
        self.lab.execute("alice", ["systemd-run", "--collect", "--unit=background", "python3", "-c",
                                   script, *map(str, arguments)], timeout=60)
        try:
            yield
        finally:
            self.sh("systemctl stop background; rm -f /tmp/served")

    def await_served(self, count):
        """Wait until this many clients of CROWD are being served."""
        wait_for("the clients", lambda: len(self.sh("cat /tmp/served || :")) >= count)

    def monitor_later(self, **options):
        """Call the deep monitor as if each silence so far had lasted for 2000 s."""
        self.python("import glob, time\nfor path in glob.glob('/run/mailha/silent/*/*'):\n"
                    "    open(path, 'w').write(str(time.monotonic() - 2000))")
        return self.call("monitor", level=10, **options)

    def reset(self):
        """Stop Dovecot, and restore its initial configuration."""
        self.call("stop")
        self.sh("rm -rf /etc/dovecot; cp -a /root/dovecot /etc/dovecot; postsuper -d ALL")
