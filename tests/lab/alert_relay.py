# SPDX-License-Identifier: GPL-2.0-or-later
"""The relay for alerts. It runs on the lab's outside machine, so it survives power cuts."""

from __future__ import annotations

import foreign_server
from foreign_server import ForeignServer

PORT = 2525


class AlertRelay(ForeignServer):
    """A context manager that accepts every message, without TLS and without a login.

    address: "HOST:PORT", for alert-relay. messages: the received messages, as EmailMessage.
    """

    def __init__(self, lab):
        super().__init__(lab, PORT)
        self.address = f"{foreign_server.ADDRESS}:{PORT}"

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.close()
