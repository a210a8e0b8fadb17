# SPDX-License-Identifier: GPL-2.0-or-later
"""The relay for alerts. It is on the lab's outside machine, so no power cut of a node ends it."""

from __future__ import annotations

import foreign_server
from foreign_server import ForeignServer

PORT = 2525


class AlertRelay(ForeignServer):
    """A context manager that accepts every message, without TLS and without a login.

    address: "HOST:PORT", for alert-relay. messages: an EmailMessage for each that has arrived.
    """

    def __init__(self, lab):
        super().__init__(lab, PORT)
        self.address = f"{foreign_server.ADDRESS}:{PORT}"
        self.messages = self.letters

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.close()
