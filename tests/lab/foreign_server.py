# SPDX-License-Identifier: GPL-2.0-or-later
"""An external mail server that accepts and records every message."""

from __future__ import annotations

import contextlib
import email.policy
import socket
import threading

from twonode.plan import LAN, OUTSIDE_NUMBER

ADDRESS = LAN.address(OUTSIDE_NUMBER)


class ForeignServer:
    """An SMTP server on the lab's outside machine. messages: the received messages."""

    def __init__(self, lab, port=25):
        self.messages = []
        with lab.network():
            self._socket = socket.create_server((ADDRESS, port))
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()

    def subjects(self):
        """Return the subject of each message."""
        return [message["Subject"] for message in self.messages]

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                connection = self._socket.accept()[0]
                threading.Thread(target=self._talk, args=[connection], daemon=True).start()

    def _talk(self, connection):
        with contextlib.suppress(OSError), connection, connection.makefile("rwb", 0) as file:
            file.write(b"220 elsewhere.example ESMTP\r\n")
            for line in file:
                verb = line[:4].upper().strip()
                if verb == b"DATA":
                    file.write(b"354 go on\r\n")
                    text = b"".join(iter(file.readline, b".\r\n"))
                    self.messages.append(
                        email.message_from_bytes(text, policy=email.policy.default))
                file.write(b"221 bye\r\n" if verb == b"QUIT" else b"250 ok\r\n")
                if verb == b"QUIT":
                    return
