# SPDX-License-Identifier: GPL-2.0-or-later
"""The tests of a new pair's test mailbox and of its standby's mail. A failure is only a warning."""

from __future__ import annotations

from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.peering import ssh
from mailha.site.model.model import Pair
from mailha.status import remote, report
from mailha.steps import local_mail, watch_timer


def run(terminal: Terminal, pair: Pair) -> None:
    """Run both tests, and print their results."""
    for subject, test in (("the test mailbox", _mailbox), ("the standby's mail", _standby_mail)):
        try:
            test(terminal, pair)
        except errors.Failed as error:
            terminal.warn(f"{subject} was not tested: {error}")


def _mailbox(terminal: Terminal, pair: Pair) -> None:
    mailbox = watch_timer.read([pair.active]).test_mailbox
    if not mailbox:
        return
    result = pair.active.attempt(ssh.PROBE.split(), timeout=remote.PROBE_TIMEOUT)
    flow = report.parse(result.stdout).flow
    if flow.has_delivered:
        terminal.say(f"A test message has arrived in {mailbox}.")
    else:
        terminal.warn(f"the probe with {mailbox} has not passed: {flow.text}; see 'mailha status'")


def _standby_mail(terminal: Terminal, pair: Pair) -> None:
    standby, address = pair.standby.name, local_mail.root_address(pair.standby)
    if not address:
        return
    if refusal := pair.standby.call(local_mail.offer, server=pair.site.ip, address=address):
        terminal.warn(
            f"mail from smartd or cron on {standby} does not reach {address}: "
            f"{errors.printable(refusal)}; give root an alias, and make the site's filters and "
            f"firewall accept both nodes; then test on {standby}: echo test | sendmail root"
        )
    else:
        terminal.say(f"The site accepts mail for {address} from the programs on {standby}.")
