# SPDX-License-Identifier: GPL-2.0-or-later
"""A real Postfix and a real Dovecot in a sandbox, and the probe of this checkout."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from types import SimpleNamespace

import mailha
from mailha.flow.result import ProbeResult
from mailha.node import documents
from mailserver import dovecot
from waiting import wait_for

ADDRESS, ADDRESS6, STRANGER = "198.51.100.100", "2001:db8::100", "198.51.100.7"
PROBE = f"probe@{dovecot.DOMAIN}"
LOG = "/var/log/mail.log"

GREYLISTING, TEMPFAILING_MILTER, SILENT_PORT = "inet:127.0.0.1:10023", "inet:127.0.0.1:8891", 10024

# The policy service replies as postgrey does, and the milter as OpenDKIM does without its key. The
# name server knows no domain.
_SERVERS = f"""
import os, socket, socketserver, struct, threading

class Policy(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            if line == b"\\n":
                self.wfile.write(b"action=DEFER_IF_PERMIT 4.2.0 Greylisted\\n\\n")

class Milter(socketserver.StreamRequestHandler):
    def handle(self):
        while size := self.rfile.read(4):
            command = self.rfile.read(int.from_bytes(size, "big"))[:1]
            reply = {{b"O": b"O" + struct.pack("!3I", 6, 0, 0), b"E": b"t"}}.get(command, b"c")
            if command not in b"DAQ":
                self.wfile.write(struct.pack("!I", len(reply)) + reply)

class Names(socketserver.BaseRequestHandler):
    def handle(self):
        query, server = self.request
        server.sendto(query[:2] + b"\\x81\\x83" + query[4:], self.client_address)

silent = socket.create_server(("127.0.0.1", {SILENT_PORT}))
servers = [socketserver.ThreadingTCPServer(("127.0.0.1", 10023), Policy),
           socketserver.ThreadingTCPServer(("127.0.0.1", 8891), Milter),
           socketserver.UDPServer(("127.0.0.1", 53), Names)]
if not os.fork():
    for server in servers:
        threading.Thread(target=server.serve_forever).start()
    threading.Event().wait()
"""

_PREPARE = f"""
{dovecot.USER}
install -d -o vmail {dovecot.DIRECTORY}; install -m 666 /dev/null {LOG}
for address in {ADDRESS} {STRANGER} '{ADDRESS6} nodad'; do ip address add $address dev lo; done
python3 /opt/servers.py </dev/null >/dev/null 2>&1
printf '%s\\n' 'log_path = {LOG}' 'auth_failure_delay = 0' 'service anvil {{' \\
    'unix_listener anvil-auth-penalty {{' 'mode = 0' '}}' '}}' >>/etc/dovecot/local.conf
cd /etc/dovecot/private; rm dovecot.*
openssl req -x509 -newkey rsa:2048 -nodes -days 80 -subj /CN=mail.{dovecot.DOMAIN} \\
    -keyout dovecot.key -out dovecot.pem
cp dovecot.* /etc/postfix
postconf inet_protocols=all 'mynetworks=127.0.0.0/8 [::1]/128 {ADDRESS}' in_flow_delay=0 \\
    smtpd_tls_cert_file=/etc/postfix/dovecot.pem smtpd_tls_key_file=/etc/postfix/dovecot.key \\
    smtpd_tls_security_level=may smtpd_peername_lookup=no smtpd_policy_service_try_limit=1 \\
    service_throttle_time=1s
login='inet n - y - - smtpd -o smtpd_sasl_auth_enable=yes'
postconf -M "submission/inet=submission $login -o smtpd_tls_security_level=encrypt" \\
    "465/inet=465 $login -o smtpd_tls_wrappermode=yes"
mkdir -p /var/spool/postfix/etc; rm -f /etc/resolv.conf
echo 'nameserver 127.0.0.1' | tee /etc/resolv.conf >/var/spool/postfix/etc/resolv.conf
postmap /etc/postfix/mailboxes; postfix start; dovecot </dev/null >/dev/null 2>&1
tar -cf /opt/healthy.tar /etc/postfix /etc/dovecot /etc/resolv.conf /var/spool/postfix/etc
"""

_PROBE = f"""
import dataclasses, json, sys, time
from mailha.flow import mailbox, probe
from mailha.node.machine import Machine
from mailha.site.model.mail_service import MailService
from mailha.site.records.watch_settings import WatchSettings

options = json.loads(sys.argv[1])
machine, MailService.addresses = Machine(), ["{ADDRESS}", "{ADDRESS6}"]
machine.clock.wall = lambda: time.time() + options["later"]
own = machine.sockets.local_addresses() - {{"{STRANGER}"}}
machine.sockets.local_addresses = lambda: own
mailbox.ARRIVAL_TIMEOUT = options["arrival"]
print(json.dumps(dataclasses.asdict(probe.run(
    machine, MailService("dovecot", "Dovecot", [], "{ADDRESS}", [], True),
    WatchSettings(test_mailbox=options["mailbox"], test_password=options["password"]),
    by_hand=options["by_hand"]))))
"""

_OFFER = f"""
import smtplib
client = smtplib.SMTP("{ADDRESS}", 25, "mx.example.net", 60, ("{STRANGER}", 0))
client.ehlo(), client.mail("carl@example.net")
code = client.rcpt("{PROBE}")[0]
print(client.data("Subject: hello")[0] if code == 250 else code)
client.quit()
"""


class ProbedSite:
    """A site with the ports 25, 587 and 465, at an IPv4 and an IPv6 address."""

    def __init__(self, sandbox, layer):
        self._sandbox = sandbox
        self._is_dovecot_changed = False
        dovecot.provision(sandbox.path("/"), SimpleNamespace(layers=[layer]), ["probe"])
        shutil.copytree(Path(mailha.__file__).parent, sandbox.path("/opt/lib/mailha"))
        sandbox.path("/opt/servers.py").write_text(_SERVERS)
        self.sh(_PREPARE)

    def sh(self, script):
        return self._run("sh", "-euc", script)

    def log(self):
        return self._sandbox.path(LOG).read_text()

    def change_postfix(self, script):
        """Run a script, and wait until no process has the old configuration."""
        # Postfix waits until main.cf is a second old.
        self._reload(f"{script}\ntouch -d '1 minute ago' /etc/postfix/*", "master",
                     "smtpd|postscreen|trivial-rewrite|cleanup|pickup|qmgr")

    def change_dovecot(self, script):
        """The same for Dovecot."""
        self._is_dovecot_changed = True
        self._reload(script, "dovecot", "config|imap-login|pop3-login")

    def reset(self):
        """Restore the healthy site, with an empty queue, mailbox and log, and no earlier probe."""
        self.change_postfix("tar -C / -xf /opt/healthy.tar; postsuper -d ALL")
        if self._is_dovecot_changed:
            self.change_dovecot(":")
            self._is_dovecot_changed = False
        self.sh(f"doveadm expunge -u {PROBE} mailbox INBOX all; rm -rf /run/mailha; : >{LOG}")

    def probe(self, by_hand=False, later=0, mailbox=PROBE, password=dovecot.PASSWORD, arrival=30):
        """Run a probe. later: seconds to add to its clock. arrival: its wait for the message."""
        options = dict(by_hand=by_hand, later=later, mailbox=mailbox, password=password,
                       arrival=arrival)
        return documents.load(ProbeResult, json.loads(self._run(
            "env", "PYTHONPATH=/opt/lib", "python3", "-c", _PROBE, json.dumps(options))))

    def verdict(self, **options):
        """Return the verdict after two probes, which confirm a failure."""
        self.probe(**options)
        return self.probe(**options).verdict()

    def reply_to_stranger(self):
        """Return the code that a real client outside mynetworks gets for a message."""
        return int(self._run("python3", "-c", _OFFER))

    def _reload(self, script, master, children):
        self.sh(script)
        running = f"pgrep -r RSD -x '{children}' || :"
        old = set(self.sh(f"{running}; kill -HUP $(pgrep -ox {master})").split())
        wait_for(f"the reload of {master}", lambda: not old & set(self.sh(running).split()))

    def _run(self, *argv):
        result = self._sandbox.run(argv, timeout=120)
        assert result.returncode == 0, result.stderr + self.log()
        return result.stdout.strip()
