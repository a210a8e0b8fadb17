# SPDX-License-Identifier: GPL-2.0-or-later
"""Two machines that are no cluster yet, and somebody who answers `mailha setup` at a terminal."""

from __future__ import annotations

import contextlib
import imaplib
import json
import os
import re
import smtplib
import ssl
import subprocess

from conftest import SUITE, keep
from twonode.lab import Lab, LabError
from twonode.plan import BMC_OPERATOR, BMC_PASSWORD
from waiting import wait_for

ADDRESS = "198.51.100.100"

# A terminal on alice, in which somebody answers what is asked. The first pattern that fits counts,
# and the next time the next one, if another fits as well.
INTERRUPT = "\x03"
"""What Ctrl-C sends."""

TYPIST = """
import json, re, signal, sys, pexpect
answers, until, interrupted = json.loads(sys.argv[1])
# Whoever runs these tests in the background lets them ignore Ctrl-C.
child = pexpect.spawn("mailha setup", timeout=None, encoding="utf-8", dimensions=(50, 200),
                      preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL))
child.logfile_read = sys.stdout
asked = []
while child.expect([r"\\? ([^?]*): $", pexpect.EOF, *until]) == 0:
    question = " ".join(child.match.group(1).split())
    asked.append(question)
    if asked.count(question) > 5:
        sys.exit("no answer was accepted")
    fitting = [each for each in answers if re.search(each[0], question)]
    child.sendline(fitting[0][1] if fitting else "")
    if len(fitting) > 1:
        answers.remove(fitting[0])
if child.isalive() and interrupted:
    child.sendintr()
    child.expect(pexpect.EOF)
# A terminal that is closed hangs up.
child.close()
sys.exit(child.exitstatus or 0)
"""

ANSWERS = [["other machine", "bob"], ["fencing method", "bmc"],
           ["user of the BMCs", BMC_OPERATOR],
           ["password", BMC_PASSWORD], ["disk for the mail", "/dev/san-mail"],
           ["address for the mail clients", ADDRESS], [r"\[y/n\]$", "y"]]

MAKE_MAILBOX = """\
import imaplib, time
for _ in range(600):
    try:
        admin = imaplib.IMAP4("127.0.0.1")
        break
    except OSError:
        time.sleep(0.1)
admin.login("cyrus", "{password}")
print(admin.create("user.{user}"))"""
"""Python for the machine itself: Cyrus may be starting."""


@contextlib.contextmanager
def machines(letter, provision, *, disks, layers=(), kind=Lab, **options):
    """Have two machines with SSH, and Corosync as its package leaves it."""
    def bare(node, disk):
        for file in ("etc/corosync/corosync.conf", "etc/corosync/authkey",
                     "var/lib/pacemaker/cib/cib.xml"):
            (disk / file).unlink()

    lab = kind(f"t{os.getpid()}-{letter}", suite=SUITE, disks=disks, layers=layers,
               provision=[bare, provision], post_seconds=1.0, **options)
    with keep(lab):
        lab.up(wait=False)
        for node in lab.plan.nodes:
            _start_ssh(lab, node)
        yield lab


def _start_ssh(lab, node):
    wait_for(f"the boot of {node}", lambda: booted(lab, node))
    lab.execute(node, ["sh", "-euc", "ssh-keygen -A; systemctl enable --now ssh"], timeout=60)


def install_again(lab, node):
    """Put a freshly installed machine in the place of one that is off."""
    lab.renew(node)
    lab.plug_in(node)
    lab.poweron(node)
    _start_ssh(lab, node)


def booted(lab, node):
    """Tell whether a machine is up."""
    try:
        return lab.execute(node, ["systemctl", "is-system-running"], timeout=20,
                           check=False).stdout.strip() in ("running", "degraded")
    except (LabError, subprocess.TimeoutExpired, OSError):
        return False


def let_in(lab):
    """Do on bob what the first call on alice asks for."""
    first = lab.execute("alice", ["mailha", "setup"], input="bob\n", timeout=60, check=False)
    line = re.search(r"mailha setup --join '.*'", first.stdout)
    assert first.returncode == 1 and line, first
    lab.execute("bob", ["sh", "-euc", line.group()], timeout=60)


def answer(lab, *first, until=(), interrupted=False):
    """Answer all questions of one call on alice, these before the usual ones; return the call.

    until: the words after which the terminal is closed. interrupted: whether Ctrl-C comes first.
    """
    done = lab.execute("alice", ["python3", "-c", TYPIST, json.dumps(
        [[*first, *ANSWERS], [*until], interrupted])], timeout=1200, check=False)
    print(done.stdout, done.stderr)
    return done


def set_up_unattended(lab, *lines, disk="/dev/san-mail"):
    """Call `mailha setup` on alice with a file of answers, which lets no machine restart."""
    answers = ["other: bob", f"bmc-user: {BMC_OPERATOR}", f"bmc-password: {BMC_PASSWORD}",
               f"disk: {disk}", f"address: {ADDRESS}", "reset.alice: no", "reset.bob: no",
               *lines]
    lab.copy_in("alice", "/root/answers", "\n".join([*answers, ""]).encode(), 0o600)
    done = lab.execute("alice", ["mailha", "setup", "--answers", "/root/answers"], timeout=1200,
                       check=False)
    print(done.stdout, done.stderr)
    return done


def answer_until_restart(lab, *first):
    """Answer until alice restarts herself by her own BMC, and return when she is back."""
    answer(lab, *first)
    wait_for("alice after her reset", lambda: booted(lab, "alice"))


def drill(lab, user, password, *options, node="bob"):
    """Let the mail come back on the other node, where this is called; return the timeline."""
    done = lab.execute(node, ["mailha", "drill", "--yes", "--account", user, *options],
                       input=f"{password}\n", timeout=1200, check=False)
    print(done.stdout, done.stderr)
    assert done.returncode == 0
    assert re.search(r"^0 of \d+ acknowledged messages lost$", done.stdout, re.M)
    assert " s  first IMAP message accepted again\n" in done.stdout
    return done.stdout


def log_in(lab, user, password, address=ADDRESS):
    """Return an IMAP client who has logged in, at the address of the mail or another one."""
    class Client(imaplib.IMAP4):
        def _create_socket(self, timeout):
            return lab.connect(address, 143, 30)

    client = Client("mail")
    if "STARTTLS" in client.capabilities:
        client.starttls(ssl._create_unverified_context())
    client.login(user, password)
    return client


def letter_arrives(lab, subject, to, user, password, address=ADDRESS):
    """Send a letter from outside to port 25, and return when it is in the user's mailbox."""
    class Client(smtplib.SMTP):
        def _get_socket(self, host, port, timeout):
            return lab.connect(host, port, 30)

    with Client(address) as client:
        client.sendmail("citizen@elsewhere.example", [to], f"Subject: {subject}\r\n\r\nx\r\n")

    def found():
        try:
            client = log_in(lab, user, password, address)
            client.select("INBOX")
            return client.search(None, "SUBJECT", subject)[1] != [b""]
        except (OSError, imaplib.IMAP4.error):
            return False        # the server is not back yet

    wait_for(f"the letter {subject}", found)
