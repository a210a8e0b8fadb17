# SPDX-License-Identifier: GPL-2.0-or-later
"""A mail server in Docker Compose on alice and an empty bob, and what its tests share."""

from __future__ import annotations

import contextlib
import itertools
import smtplib
import socket

from bare_machines import ADDRESS, let_in, machines, set_up_unattended
from foreign_server import ADDRESS as OUTSIDE
from journeys import messages_to
from labs import SUITE
from mailserver import suites
from mailserver.sites import PASSWORD
from whole_sites import sh, succeeds, words

ANNA, PROBE = "anna@club.example", "probe@club.example"
ALICE = "198.51.100.11"


@contextlib.contextmanager
def compose_site(suffix, script):
    """Start both machines, and run the script of a site on alice."""
    content = suites.build_image(print)
    layers = (suites.archive(SUITE),)
    with machines(suffix, lambda node, disk: None, disks=suites.DISKS, layers=layers) as lab:
        lab.copy_in("alice", suites.IMAGE_FILE, content, 0o644)
        sh(lab, "alice", script)
        let_in(lab)
        yield lab


@contextlib.contextmanager
def messages_to_both_addresses(lab):
    """Send messages to the old and to the floating address in turn, also during the rehearsal."""
    addresses = itertools.cycle([ALICE, ADDRESS])
    with messages_to(lab, ANNA, ANNA, PASSWORD, lambda: next(addresses), per_second=2) as traffic:
        yield traffic


def set_up(lab):
    """Run setup, and return its output."""
    return words(set_up_unattended(lab, f"test-mailbox: {PROBE}", f"test-password: {PASSWORD}"))


def has_containers(lab, node):
    """Return True if a container has a process on a node."""
    return succeeds(lab, node, "grep -qs '/docker-[0-9a-f]*.scope' /proc/[0-9]*/cgroup")


def source_of_outgoing_mail(lab, node):
    """Let Postfix relay a message, and return the address from which it connects."""
    with lab.network():
        server = socket.create_server((OUTSIDE, 25))
    with server:
        send = f"smtplib.SMTP('127.0.0.1').sendmail('{ANNA}', 'dora@elsewhere.example', 'x')"
        lab.execute(node, ["python3", "-c", f"import smtplib; {send}"], timeout=120)
        server.settimeout(300)
        connection, (source, _) = server.accept()
        connection.close()
    return source


def reply_to_relaying(lab):
    """Return the code with which the site answers a stranger who tries to relay, or 0."""
    client = smtplib.SMTP(local_hostname="elsewhere.example")
    try:
        with contextlib.closing(client):
            client.sock = lab.connect(ADDRESS, 25, 30)
            client.getreply()
            client.ehlo()
            client.mail("")
            return client.rcpt("dora@elsewhere.example")[0]
    except OSError:
        return 0
