# SPDX-License-Identifier: GPL-2.0-or-later
"""The SMTP and IMAP clients of a drill. They reach the node that has the floating address.

pair.inbox: the subject of each stored message, by its number.
"""

from __future__ import annotations

import contextlib
import email

from fake_pair.isolation import current_pair
from fake_pair.registry import on, replaces

from mailha.flow.clients import ImapRefused
from mailha.tasks.drill.mail import PAUSE

PASSWORD = "secret"


@on("serving pair")
def create_inbox(machine, site):
    machine.pair.inbox = {1: "a message for the user"}


class Client:
    def connect(self, address, port, dead_after=0):
        self._pair, self._address = current_pair(), address
        self._require_server()

    def append(self, message):
        self._require_server()
        inbox = self._pair.inbox
        inbox[max(inbox) + 1] = email.message_from_string(message)["Subject"]

    def close(self):
        pass

    def _require_server(self):
        if not self._pair.reach(self._address):
            raise TimeoutError("timed out")


@replaces("mailha.tasks.drill.mail.SmtpClient")
class Smtp(Client):
    offers_tls = False
    begin = Client.connect

    def __init__(self, name, timeout):
        pass

    def deliver(self, recipient, message):
        self.append(message)


@replaces("mailha.tasks.drill.mail.ImapClient")
class Imap(Client):
    def __init__(self, server, port, timeout):
        self.connect(server, port)
        self._marked = set()

    def log_in(self, name, password):
        if password != PASSWORD:
            raise ImapRefused("Authentication failed.")

    def folders(self):
        return ["INBOX"]

    def select(self, folder):
        return len(self._pair.inbox)

    def search(self, *criteria):
        return [number for number, subject in self._pair.inbox.items() if criteria[-1] in subject]

    def subject_headers(self, number):
        return {int(number): f"Subject: {self._pair.inbox[int(number)]}".encode()}

    def mark_as_deleted(self, number):
        self._marked.add(number)

    def expunge(self):
        while self._marked:
            del self._pair.inbox[self._marked.pop()]


@replaces("mailha.tasks.drill.mail.DrillSender.start")
def send_in_virtual_time(sender):
    clock = current_pair().clock

    def send():
        if not sender._stopped.is_set():
            with contextlib.suppress(OSError):
                sender.deliver()
            clock.after(PAUSE, send)

    clock.after(PAUSE, send)
