# SPDX-License-Identifier: GPL-2.0-or-later
"""The certificate of a web server counts if that server is a part of the mail server."""

from __future__ import annotations

import subprocess
import time
from unittest.mock import Mock

import pytest
import this_host

from mailha.flow import probe
from mailha.flow.ports import OpenPort
from mailha.flow.result import ProbeResult
from mailha.node.commands import Children
from mailha.services import records
from mailha.site.handshake import Handshake
from mailha.site.records.watch_settings import WatchSettings

NEW_CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=web "
    "-days 1 -outform DER -keyout"
)


@pytest.mark.parametrize("is_bluemind", [True, False])
def test_certificate_of_blueminds_nginx_is_watched(mailnode, tmp_path, monkeypatch, is_bluemind):
    this_host.require("openssl")
    command = [*NEW_CERTIFICATE.split(), tmp_path / "key"]
    presented = {443: subprocess.run(command, capture_output=True, check=True).stdout, 25: b""}
    monkeypatch.setattr(
        OpenPort, "shake_hands", lambda port, **_: Handshake(certificate=presented[port.number])
    )
    mailnode.started()
    machine = mailnode.machine
    machine.children.answer(
        ["openssl"], function=lambda ran: Children().run(ran.argv, stdin=ran.stdin, timeout=60)
    )
    [resource] = machine.files.names(records.DIRECTORY)
    service = Mock(server=resource if is_bluemind else "dovecot")
    result = ProbeResult(time.time())
    running = probe._Probe(machine, service, WatchSettings(), result, True)
    running._ports = [OpenPort("192.0.2.100", number) for number in presented]
    running._read_certificates()
    expiring = [found.endpoint for found in result.certificates if found.expires_soon(result.time)]
    assert expiring == (["192.0.2.100:443"] if is_bluemind else [])
