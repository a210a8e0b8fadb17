# SPDX-License-Identifier: GPL-2.0-or-later
"""The daily test on a spare: would the isolated site serve? Its functions raise errors.Failed."""

from __future__ import annotations

import contextlib
import re

from mailha.common import errors
from mailha.flow import delivery, mailbox, smtp
from mailha.flow.clients import (
    REFUSED,
    SMTP_PORT,
    ImapClient,
    SmtpClient,
    SmtpRefused,
    own_name,
    reply_of,
)
from mailha.flow.result import OK
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.products.postfix import instances, postqueue
from mailha.services.contents import JOBS
from mailha.site import lost_addresses, watch_settings
from mailha.tasks.restore import repair, services
from mailha.tasks.restore.extracted import ExtractedBackup
from mailha.tasks.restore.record import Restore

DELIVERY = "delivery"
"""The name for --ignore if a message cannot arrive without the network."""

LOGIN_TIMEOUT = 60.0
"""Seconds for which a server that listens may still be unable to open the mailbox."""

ARRIVAL_TIMEOUT = 90.0
"""Seconds for which a filter, such as a virus scanner, may still be starting."""

_NEEDS_DNS = re.compile(r"Name service error.*try again|Temporary failure in name resolution")


def run(restore: Restore, saved: ExtractedBackup) -> str:
    """Test the services, a login, a message and the folders. Return what was found."""
    machine, site = restore.machine, saved.site
    settings, _ = watch_settings.read(saved.files)
    user = settings.test_user or settings.test_mailbox
    if not user or not settings.test_password:
        raise errors.Failed("the pair has no test mailbox", remedy="add one with 'mailha setup'")
    address = site.address if site.address in lost_addresses.listed(machine) else "127.0.0.1"
    services.require_running(machine, saved, [JOBS])
    with contextlib.closing(log_in(machine, address, user, settings.test_password)) as client:
        restore.record.is_tested = True
        restore.save()
        remarks = [f"{user} has logged in"]
        # The restore has waited for the port if the pair had it.
        ports = {listener.port for listener in machine.sockets.listeners()}
        if DELIVERY in saved.ignored or SMTP_PORT not in ports:
            remarks.append("warning: no test message was sent")
        else:
            remarks.append(deliver(machine, client, address, settings.test_mailbox))
    if number := repair.open_folders(machine, saved):
        remarks.append(f"the mail server has opened {number} folders")
    return "\n".join([*remarks, *services.require_running(machine, saved, [JOBS])])


def log_in(machine: Machine, address: str, user: str, password: str) -> ImapClient:
    """Return a session in the test mailbox, without the test messages that the copy has."""
    deadline = machine.clock.monotonic() + LOGIN_TIMEOUT
    while True:
        try:
            with contextlib.ExitStack() as stack:
                client = mailbox.log_in(address, user, password)
                stack.callback(client.close)
                for folder in ["INBOX", *client.folders()]:
                    mailbox.delete_test_messages(client, folder)
                stack.pop_all()
            return client
        except (mailbox.PasswordRefused, *REFUSED) as error:
            if isinstance(error, mailbox.PasswordRefused) or machine.clock.monotonic() > deadline:
                raise errors.Failed(
                    f"{user} cannot log in: {reply_of(error)}",
                    remedy="see the mail server's log on the spare",
                ) from None
        machine.clock.sleep(2)


def deliver(machine: Machine, client: ImapClient, address: str, recipient: str) -> str:
    """Send a message through the MTA and its filters, wait for it, and return a remark."""
    running = instances.running(machine)
    trip = mailbox.RoundTrip(machine, running, client, recipient)
    sender = _Sender(machine, address, recipient)
    deadline = machine.clock.monotonic() + ARRIVAL_TIMEOUT
    while True:
        queues = {instance.name: postqueue.read(machine, instance) for instance in running}
        try:
            outcome = trip.run(sender, queues)
        except REFUSED as error:
            raise errors.Failed(f"the test mailbox cannot be read: {reply_of(error)}") from None
        if outcome.state == OK:
            return outcome.text + sender.note
        if _NEEDS_DNS.search(outcome.text):
            return f"warning: the delivery needs DNS, so it is not tested: {outcome.text}"
        if machine.clock.monotonic() > deadline:
            raise errors.Failed(
                outcome.text,
                remedy="see the mail log on the spare. If the delivery needs a new service, run "
                f"'mailha setup' on the pair; if it needs the network, use --ignore {DELIVERY}",
            )
        machine.clock.sleep(2)


class _Sender:
    """Sends by SMTP. If greylisting or a test that needs DNS refuses, it uses sendmail."""

    def __init__(self, machine: Machine, address: str, recipient: str) -> None:
        self._node, self._address, self._recipient = local(machine), address, recipient
        self.note = ""

    def send(self, message: str) -> str:
        """Return the reply. Raises OSError."""
        client = SmtpClient(own_name(self._address), delivery.SMTP_TIMEOUT)
        try:
            with contextlib.closing(client):
                client.begin(self._address, SMTP_PORT)
                client.deliver(self._recipient, message)
        except SmtpRefused as error:
            reply = reply_of(error)
            if not smtp.is_policy(reply) and not reply.startswith(("450 4.1.2", "450 4.1.8")):
                return reply
            self.note = f" from sendmail; port {SMTP_PORT} answers '{reply}'"
            self._node.run(["sendmail", "-i", "-f", "<>", "--", self._recipient], stdin=message)
        return "250"
