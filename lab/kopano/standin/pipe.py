# SPDX-License-Identifier: GPL-2.0-or-later
"""kopano-dagent USER, or -R ADDRESS: deliver the message on stdin, as an MTA's command.

The exit codes for a stopped server and a dead database were measured with Kopano 11.0.2. That for
an unknown user was not: here it is EX_NOUSER.
"""

from __future__ import annotations

import os
import sys
from typing import Sequence

from . import soap
from .link import ServerRefused, ServerUnreachable, Session


def deliver(server_socket: str, recipients: Sequence[str], *, resolves: bool) -> int:
    """Deliver to each recipient, and return the exit code. resolves: the option -R."""
    message = sys.stdin.buffer.read()
    try:
        session = Session(server_socket, "kopano-dagent")
        for recipient in recipients:
            session.deliver(session.resolve(recipient) if resolves else recipient, message)
        session.close()
    except ServerUnreachable:
        return os.EX_TEMPFAIL
    except ServerRefused as error:
        if error.code == soap.NOT_FOUND:
            return os.EX_NOUSER
        return os.EX_TEMPFAIL if resolves else os.EX_SOFTWARE
    return os.EX_OK
