# SPDX-License-Identifier: GPL-2.0-or-later
"""Delivery resumes as soon as the mail server is back, with any transport in main.cf."""

from __future__ import annotations

import pytest

from mailha.products import programs
from twonode.bare import BareSandbox
from waiting import wait_for

pytestmark = pytest.mark.weekly

MAIN_CF = """\
compatibility_level = 3.6
inet_protocols = ipv4
inet_interfaces = 127.0.0.1
myhostname = mail.town.example
maillog_file = /var/log/mail.log
alias_maps =
local_recipient_maps =
mydestination = {}
virtual_mailbox_domains = {}
"""

# An LMTP server that records the highest number of concurrent sessions.
SERVER = r"""
import socketserver, threading, time
lock, busy = threading.Lock(), [0]
class Session(socketserver.StreamRequestHandler):
    def handle(self):
        with lock:
            busy.append(busy[-1] + 1)
            open("/tmp/most", "w").write(str(max(busy)))
        self.wfile.write(b"220 mail LMTP\r\n")
        for line in self.rfile:
            if line.startswith(b"DATA"):
                self.wfile.write(b"354 go on\r\n")
                while self.rfile.readline() != b".\r\n":
                    pass
                time.sleep(0.5)
            self.wfile.write(b"250 yes\r\n")
            if line.startswith(b"QUIT"):
                break
        with lock:
            busy.append(busy[-1] - 1)
class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address, request_queue_size = True, 100
Server(("127.0.0.1", 2003), Session).serve_forever()
"""

MESSAGES = 40

SEND = """
import smtplib, sys
client = smtplib.SMTP("127.0.0.1", 25, timeout=60)
for number in range(int(sys.argv[1])):
    client.sendmail("citizen@elsewhere.example", [f"user{number}@town.example"], "Subject: x")
"""


@pytest.fixture(scope="module")
def machine(image, mail_layer):
    with BareSandbox(image, layers=[mail_layer]) as sandbox:
        yield sandbox


@pytest.mark.parametrize("own, others, transport", [
    ("town.example", "", "mailbox_transport = lmtp:127.0.0.1:2003"),
    ("", "town.example", "virtual_transport = lmtp:127.0.0.1:2003"),
    ("", "town.example", "virtual_transport = kopano:127.0.0.1:2003")])
def test_new_mail_does_not_wait_for_deferred_mail(machine, own, others, transport):
    """By default, all mail waits five minutes, and then arrives in up to 20 parallel sessions."""
    def run(script):
        return machine.run(["sh", "-euc", script], timeout=120, check=True).stdout

    def log():
        return machine.path("/var/log/mail.log").read_text()

    run("cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf; rm -f /var/log/mail.log")
    machine.path("/etc/postfix/main.cf").write_text(f"{MAIN_CF.format(own, others)}{transport}\n")
    machine.path("/tmp/server.py").write_text(SERVER)
    machine.path("/tmp/send.py").write_text(SEND)
    run("postconf -M 'kopano/unix=kopano unix - - n - - lmtp'; postconf -F '*/unix/chroot=n'\n"
        f"address=127.0.0.1 nodes=\n{programs.POSTFIX.configure}postfix start")
    try:
        run("python3 /tmp/send.py 3")
        wait_for("the refusals", lambda: log().count("status=deferred") == 3)
        run("setsid python3 /tmp/server.py >/dev/null 2>&1 </dev/null & echo $! >/tmp/server.pid\n"
            f"until ss -Hltn | grep -q :2003; do :; done; python3 /tmp/send.py {MESSAGES}")
        wait_for("the messages", lambda: log().count("status=sent") >= MESSAGES
                 or "suspended" in log())
        assert "suspended" not in log()
        assert int(machine.path("/tmp/most").read_text()) <= 8
    finally:
        run("postsuper -d ALL; postfix stop; kill $(cat /tmp/server.pid)")
