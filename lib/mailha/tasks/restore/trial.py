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
from mailha.node.machine import Machine
from mailha.pair.node import local
from mailha.products.postfix import instances, postqueue
from mailha.services.contents import JOBS
from mailha.site.addresses import lost_addresses
from mailha.site.records import watch_settings
from mailha.tasks.restore import counters, repair, services
from mailha.tasks.restore.extracted import ExtractedBackup
from mailha.tasks.restore.record import Restore

DELIVERY = "delivery"
"""The name for --ignore if a message cannot arrive without the network."""

FOLDERS = "folders"
"""The name for --ignore if the mail server's tools cannot find the folders of its users."""

LOGIN_TIMEOUT = 60.0
"""Seconds for which a server that listens may still be unable to open the mailbox."""

ARRIVAL_TIMEOUT = 90.0
"""Seconds for which a filter, such as a virus scanner, may still be starting."""

_NEEDS_DNS = re.compile(r"Name service error.*try again|Temporary failure in name resolution")


def run(restore: Restore, backup: ExtractedBackup) -> str:
    """Test the services, a login, a message and the folders. Return what was found."""
    machine = restore.machine
    site = backup.site
    settings, _ = watch_settings.read(backup.files)
    user = settings.test_user or settings.test_mailbox
    if not user or not settings.test_password:
        raise errors.Failed("the pair has no test mailbox", remedy="add one with 'mailha setup'")
    address = site.address if site.address in lost_addresses.listed(machine) else "127.0.0.1"
    services.require_running(machine, backup, [JOBS])
    with contextlib.closing(log_in(machine, address, user, settings.test_password)) as client:
        restore.record.is_tested = True
        restore.save()
        remarks = [f"{user} has logged in"]
        # The restore has waited for the port if the pair had it.
        ports = {listener.port for listener in machine.sockets.listeners()}
        if DELIVERY in backup.ignored or SMTP_PORT not in ports:
            remarks.append("warning: no test message was sent")
        else:
            remarks.append(deliver(machine, client, address, settings.test_mailbox))
    remarks += check_folders(machine, backup)
    return "\n".join([*remarks, *services.require_running(machine, backup, [JOBS])])


def check_folders(machine: Machine, backup: ExtractedBackup) -> list[str]:
    """Have the mail server open a sample of the folders, and return the remarks."""
    number = repair.open_folders(machine, backup)
    if number is None:
        return []
    if number > 0:
        return [f"the mail server has opened {number} folder{'s' if number > 1 else ''}"]
    has_indexes = any(counters.directories_in(backup))
    if has_indexes and FOLDERS not in backup.ignored:
        raise errors.Failed(
            "the copy has folders, but the mail server has opened no folder",
            remedy="see its log on the spare. With Dovecot, \"doveadm user '*'\" must list the "
            f"users on the pair; if it cannot, use --ignore {FOLDERS}",
        )
    return ["warning: no folder was opened"]


def log_in(machine: Machine, address: str, user: str, password: str) -> ImapClient:
    """Return a session in the test mailbox."""
    deadline = machine.clock.monotonic() + LOGIN_TIMEOUT
    while True:
        try:
            with contextlib.ExitStack() as stack:
                client = mailbox.log_in(address, user, password)
                stack.callback(client.close)
                client.select("INBOX", is_required=True)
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
    message = mailbox.test_message(recipient)
    way = ""
    deferral = ""
    deadline = machine.clock.monotonic() + ARRIVAL_TIMEOUT
    while True:
        try:
            if not way:
                way = _send(machine, address, recipient, message)
            if mailbox.has_arrived(client, message):
                return f"a test message has arrived {way}"
            deferral = _retry(machine) or deferral  # during an attempt, the queue has no reason
            problem = f"is deferred ({deferral})" if deferral else "does not arrive"
        except REFUSED as error:
            problem = f"gets '{reply_of(error)}'"
        if _NEEDS_DNS.search(problem):
            return f"warning: the delivery needs DNS, so it is not tested: a message {problem}"
        if machine.clock.monotonic() > deadline:
            raise errors.Failed(
                f"a test message {problem}",
                remedy="see the mail log on the spare. If the delivery needs a new service, run "
                f"'mailha setup' on the pair; if it needs the network, use --ignore {DELIVERY}",
            )
        machine.clock.sleep(2)


def _send(machine: Machine, address: str, recipient: str, message: str) -> str:
    """Send by SMTP, or by sendmail after greylisting or a test that needs DNS. Raises OSError."""
    try:
        with contextlib.closing(SmtpClient(own_name(address), delivery.SMTP_TIMEOUT)) as client:
            client.begin(address, SMTP_PORT)
            client.deliver(recipient, message)
        return f"through port {SMTP_PORT}"
    except SmtpRefused as error:
        reply = reply_of(error)
        needs_dns = reply.startswith(("450 4.1.2", "450 4.1.8"))
        if not smtp.is_policy(reply) and not needs_dns:
            raise
    local(machine).run(["sendmail", "-i", "-f", "<>", "--", recipient], stdin=message)
    return f"through sendmail, because port {SMTP_PORT} answers '{reply}'"


def _retry(machine: Machine) -> str:
    """Have Postfix try the message again, and return why it was deferred, or ""."""
    for instance in instances.running(machine):
        for mail in postqueue.read(machine, instance):
            if mail.reason and mail.sender == postqueue.NULL_SENDER:
                # If the flush fails, the message stays deferred, which deliver() reports.
                local(machine).attempt(instance.command("postqueue", "-f"))
                return mail.reason
    return ""
