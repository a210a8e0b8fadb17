# SPDX-License-Identifier: GPL-2.0-or-later
"""Two machines without a cluster, and a script that answers the prompts of `mailha setup`."""

from __future__ import annotations

import contextlib
import imaplib
import json
import os
import re
import smtplib
import ssl
import subprocess

from labs import SUITE, keep
from ledger import book
from twonode.lab import Lab, LabError
from twonode.plan import BMC_OPERATOR, BMC_PASSWORD
from waiting import wait_for

ADDRESS = "198.51.100.100"

CHEAP_LOGINS = "KexAlgorithms -sntrup*\n"
"""For sshd. Debian 12 prefers this key exchange, which takes much of the CPU time of a login."""

STEPWISE = ["carry out this plan", "step"]
"""The answer with which setup asks before each restart, and before the migration."""

INTERRUPT = "\x03"
"""The character that Ctrl-C sends."""

# Runs a command in a terminal. The first matching pattern answers a prompt. If several patterns
# match, the first one is used only once.
DIALOG = """
import json, re, signal, sys, pexpect
command, answers, until, interrupted = json.loads(sys.argv[1])
# A test run in the background ignores SIGINT, and the child would inherit that.
child = pexpect.spawn(command[0], command[1:], timeout=None, encoding="utf-8",
                      dimensions=(50, 200),
                      preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL))
child.logfile_read = sys.stdout
asked = []
while child.expect([r"\\? ([^?]*): $", pexpect.EOF, *until]) == 0:
    question = " ".join(child.match.group(1).split())
    asked.append(question)
    if asked.count(question) > 5:
        sys.exit("no answer was accepted")
    matching = [entry for entry in answers if re.search(entry[0], question)]
    child.sendline(matching[0][1] if matching else "")
    if len(matching) > 1:
        answers.remove(matching[0])
if child.isalive() and interrupted:
    child.sendintr()
    child.expect(pexpect.EOF)
# Closing the terminal sends SIGHUP.
child.close()
sys.exit(child.exitstatus or 0)
"""

ANSWERS = [["other machine", "bob"], ["fencing method", "bmc"], ["user of the BMCs", BMC_OPERATOR],
           ["password", BMC_PASSWORD], ["disk for the mail", "/dev/san-mail"],
           ["relays the alerts", "none"], ["Do that now", "no"],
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
"""A Python script for a node. It retries, because Cyrus may still be starting."""


@contextlib.contextmanager
def machines(suffix, provision, *, disks, layers=(), kind=Lab, suite=SUITE, **options):
    """Start two machines with SSH, and with an unconfigured Corosync."""
    def bare(node, disk):
        for file in ("etc/corosync/corosync.conf", "etc/corosync/authkey",
                     "var/lib/pacemaker/cib/cib.xml"):
            (disk / file).unlink()
        (disk / "etc/ssh/sshd_config.d").mkdir(parents=True, exist_ok=True)
        (disk / "etc/ssh/sshd_config.d/lab.conf").write_text(CHEAP_LOGINS)

    def recorder(node, disk):
        book.install(disk, suite)

    lab = kind(f"t{os.getpid()}-{suffix}", suite=suite, disks=disks, layers=layers,
               provision=[bare, recorder, provision], post_seconds=1.0, **options)
    with keep(lab):
        lab.up(wait=False)
        for node in lab.plan.nodes:
            start_ssh(lab, node)
        yield lab


def start_ssh(lab, node):
    wait_for(f"the boot of {node}", lambda: booted(lab, node))
    script = "systemctl is-active ssh.socket || { ssh-keygen -A; systemctl enable --now ssh; }"
    lab.execute(node, ["sh", "-euc", script], timeout=60)


def install_again(lab, node):
    """Replace a powered-off machine with a freshly installed one."""
    lab.renew(node)
    lab.plug_in(node)
    wait_for_end_of_fencing(lab, node)
    lab.poweron(node)
    start_ssh(lab, node)


def wait_for_end_of_fencing(lab, node):
    """Wait until the peer of a lost node no longer tries to fence it.

    An attempt resets whichever machine is behind the BMC as soon as that answers. It continues
    even after the administrator has confirmed that the node is off.
    """
    peer = next(name for name in lab.plan.nodes if name != node)

    def has_ended():
        status = lab.execute(peer, ["crm_mon", "-1", "--output-as=xml"], timeout=60).stdout
        agents = lab.execute(peer, ["pgrep", "fence_ipmi"], timeout=60, check=False).stdout
        return 'unclean="true"' not in status and not agents

    wait_for(f"the end of the fencing of {node}", has_ended)


def booted(lab, node):
    """Return True if a machine is up."""
    try:
        return lab.execute(node, ["systemctl", "is-system-running"], timeout=20,
                           check=False).stdout.strip() in ("running", "degraded")
    except (LabError, subprocess.TimeoutExpired, OSError):
        return False


def let_in(lab):
    """Run the `mailha setup --join` command on bob that the first setup on alice prints."""
    first = lab.execute("alice", ["mailha", "setup"], input="bob\n", timeout=60, check=False)
    line = re.search(r"mailha setup --join '.*'", first.stdout)
    assert first.returncode == 1 and line, first
    lab.execute("bob", ["sh", "-euc", line.group()], timeout=60)


def answer(lab, *first, until=(), interrupted=False):
    """Run setup on alice, answer all prompts, and return the result.

    first: answers that take precedence over ANSWERS. until: close the terminal after this output.
    interrupted: send Ctrl-C before closing it.
    """
    mailha = getattr(lab, "mailha", ["mailha"])
    result = lab.execute("alice", ["python3", "-c", DIALOG, json.dumps(
        [[*mailha, "setup"], [*first, *ANSWERS], [*until], interrupted])],
        timeout=1200, check=False)
    print(result.stdout, result.stderr)
    return result


def set_up_unattended(lab, *lines, disk="/dev/san-mail", address=ADDRESS):
    """Run `mailha setup` on alice with an answers file that allows no restart."""
    answers = ["other: bob", f"bmc-user: {BMC_OPERATOR}", f"bmc-password: {BMC_PASSWORD}",
               f"disk: {disk}", f"address: {address}", "reset.alice: no", "reset.bob: no",
               *lines]
    lab.copy_in("alice", "/root/answers", "\n".join([*answers, ""]).encode(), 0o600)
    result = lab.execute("alice", ["mailha", "setup", "--answers", "/root/answers"], timeout=1200,
                         check=False)
    print(result.stdout, result.stderr)
    return result


def answer_until_restart(lab, *first):
    """Answer until the BMC test restarts alice, and wait until alice is up again."""
    result = answer(lab, *first)
    wait_for("alice after the reset", lambda: booted(lab, "alice"))
    return result


def prompts(result):
    """Return every prompt that answer() has seen."""
    return [" ".join(prompt.split())
            for prompt in re.findall(r"^\? (.*?): ", result.stdout, re.M | re.S)]


def drill(lab, user, password, *options, node="bob"):
    """Run `mailha drill`, assert that no message was lost, and return the timeline."""
    result = lab.execute(node, ["mailha", "drill", "--yes", "--account", user, *options],
                         input=f"{password}\n", timeout=1200, check=False)
    print(result.stdout, result.stderr)
    assert result.returncode == 0, result.stderr
    assert re.search(r"^0 of \d+ acknowledged messages lost$", result.stdout, re.M)
    assert " s  first IMAP message accepted again\n" in result.stdout
    return result.stdout


def log_in(lab, user, password, address=ADDRESS):
    """Return a logged-in IMAP client, by default at the floating address."""
    class Client(imaplib.IMAP4):
        def _create_socket(self, timeout):
            return lab.connect(address, 143, 30)

    client = Client("mail")
    if "STARTTLS" in client.capabilities:
        client.starttls(ssl._create_unverified_context())
    client.login(user, password)
    return client


def message_arrives(lab, subject, to, user, password, address=ADDRESS):
    """Send a message from outside to port 25, and wait until it is in the user's mailbox."""
    class Client(smtplib.SMTP):
        def _get_socket(self, host, port, timeout):
            return lab.connect(host, port, 30)

    with Client(address) as client:
        client.sendmail("citizen@elsewhere.example", [to], f"Subject: {subject}\r\n\r\nx\r\n")

    def is_delivered():
        try:
            client = log_in(lab, user, password, address)
            client.select("INBOX")
            return client.search(None, "SUBJECT", subject)[1] != [b""]
        except (OSError, imaplib.IMAP4.error):
            return False        # the server is not back yet

    wait_for(f"the message {subject}", is_delivered)
