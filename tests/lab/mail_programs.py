# SPDX-License-Identifier: GPL-2.0-or-later
"""Clients on the outside machine that are connected when the mail services move."""

import contextlib
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

from bare_machines import ADDRESS
from failover import mail
from mailha.services.clients import LIST_NAME
from mailserver.sites import PASSWORD
from waiting import PATIENCE, wait_for
from whole_sites import succeeds


@contextlib.contextmanager
def fetchmail(lab, user, home):
    """Let fetchmail wait in IDLE. Yield a function that returns the mail that it has fetched."""
    settings, log, mailbox = home / "fetchmailrc", home / "log", home / "mailbox"
    settings.write_text(
        f'poll {ADDRESS} no dns protocol imap user "{user}" password "{PASSWORD}" '
        f'idle no sslcertck mda "cat >>{mailbox}"\n'
    )
    settings.chmod(0o600)
    mailbox.touch()
    command = ["fetchmail", "--verbose", "--nodetach", "--daemon=1", f"--pidfile={home}/pid"]
    environment = {"PATH": os.environ["PATH"], "FETCHMAILHOME": str(home)}
    with lab.network(), log.open("w") as output:
        process = subprocess.Popen(command, env=environment, stdout=output, stderr=output)
    try:
        wait_for("fetchmail in IDLE", lambda: "+ idling" in log.read_text())
        yield mailbox.read_text
    finally:
        process.kill()
        process.wait()
        print(log.read_text())


def wait_until_listed(lab, node, port):
    """Wait until the list on the mail disk has a connection with this port at either end."""
    search = f"grep -w {port} /var/lib/mailha-disk/{LIST_NAME}"
    wait_for("the client in the list", lambda: succeeds(lab, node, search))


def send_to(lab, recipient):
    """Send one message, and return its Message-ID."""
    message = mail.create_message(1, recipient)
    with mail.Smtp(lambda timeout: lab.connect(ADDRESS, 25, timeout)) as server:
        server.sendmail(mail.SENDER, [recipient], message.text)
    return message.message_id


@contextlib.contextmanager
def reconnecting_client(lab):
    """Connect to IMAP, and try once more as soon as the server has closed that connection.

    Yields a function that returns the second banner, or raises the client's error.
    """

    def connect_again(first):
        while first.recv(4096):
            pass
        with lab.connect(ADDRESS, 143, PATIENCE) as second:
            return second.recv(4096)

    with lab.connect(ADDRESS, 143, PATIENCE) as first, ThreadPoolExecutor() as pool:
        yield pool.submit(connect_again, first).result
