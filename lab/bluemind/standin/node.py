# SPDX-License-Identifier: GPL-2.0-or-later
"""bm-node: a TLS port that requires a client certificate of this installation.

BlueMindSSLNode answers OPTIONS for / and /ping with 200.
"""

from __future__ import annotations

import socket
import ssl

from . import talks


def listen(port: int, certificate: str) -> None:
    """Serve a port with TLS.

    certificate: the file with the key and the self-signed certificate.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    context.load_verify_locations(certificate)
    context.verify_mode = ssl.CERT_REQUIRED
    answer = talks.http(talks.always(200))

    def talk(connection: socket.socket) -> None:
        with context.wrap_socket(connection, server_side=True) as encrypted:
            answer(encrypted)

    talks.listen(port, talk)
