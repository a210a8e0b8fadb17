# SPDX-License-Identifier: GPL-2.0-or-later
"""Ask an MTA whether it takes mail for an address."""

from __future__ import annotations

import smtplib

from failover.mail import Smtp


def reply_code(lab, host, recipient):
    """Return the reply of an MTA to a recipient; 0 if there is none."""
    try:
        with Smtp(lambda timeout: lab.connect(host, 25, timeout)) as server:
            server.ehlo()
            server.mail("citizen@example.com")
            return server.rcpt(recipient)[0]
    except (OSError, smtplib.SMTPException):
        return 0
