# SPDX-License-Identifier: GPL-2.0-or-later
"""The ports and directories of each unit."""

from __future__ import annotations

import os
import socket
import threading
import time
from typing import Callable, Dict

from . import installed, mail, talks, ysnp
from .core import STATE_PORT, Core, nginx_headers, state_of_core
from .life import Life
from .talks import Talk, always, connect_only, http

CERTIFICATE = "/etc/bm/bm.pem"
"""Key and certificate of the node. The real ones are bm.jks and nodeclient_truststore.jks."""

CYRUS_LMTP_PORT = 24


def lmtp_proxy(connection: socket.socket) -> None:
    """Pass a client on to Cyrus, or disconnect it unless core is RUNNING (LmtpProxyVerticle)."""
    if state_of_core() == "RUNNING":
        talks.relay(connection, CYRUS_LMTP_PORT)


def active_sync(method: str, path: str, body: bytes) -> "tuple[int, str]":
    """Ask for a password on ActiveSync's path, and refuse any other path (EASRouter)."""
    return 401 if path.startswith("/Microsoft-Server-ActiveSync") else 400, ""


PLAIN: Dict[str, Dict[int, Talk]] = {
    # The source has the ports of these. It has a reply only where a class is named.
    "bm-milter": {2500: talks.milter},                      # MilterMainVerticle
    "bm-lmtpd": {2400: lmtp_proxy},
    "bm-eas": {8082: http(active_sync)},
    "bm-sds-proxy": {8091: http(always(400))},              # SdsProxyHttpVerticle, unknown paths
    "bm-tika": {8087: http(always(404))},
    "bm-hps": {8079: http(always(302))},
    "bm-locator": {8084: http(always(404))},
    "bm-xmpp": {port: connect_only for port in (5222, 5223, 5269, 5280, 5290)},
    # These are not public. Their ports are those in the template bm-iptables.
    "bm-mapi": {5001: http(always(400))},
    "bm-keycloak": {8099: http(always(200))},
    "influxdb": {8086: connect_only},
    "memcached": {11211: connect_only},
    # 3.x is not public. The port is from its documentation.
    "bm-ips": {144: connect_only},
}
"""Services that only reply on their ports: unit -> port -> handler."""

DATA = {"bm-mapi": "/var/spool/bm-mapi/lab", "bm-elasticsearch": "/var/spool/bm-elasticsearch/data"}
"""Guess: data directories that these services create if they are missing."""


def ping(method: str, path: str, body: bytes) -> "tuple[int, str]":
    """Reply for the web server, which has no page /ping.

    In 5.x the reply depends on core's state (MaintenanceHandler), and a stranger is sent to the
    login (AuthenticationFilter). In 4.x bm-hps does both (WebModuleRootHandler).
    """
    if installed.release(installed.text(installed.VERSION)) < (5,):
        return 404, ""
    return {"RUNNING": 302, "NOT_INSTALLED": 302, "UPGRADE": 503}.get(state_of_core(), 502), ""


def health(method: str, path: str, body: bytes) -> "tuple[int, str]":
    """Answer as Elasticsearch's manual describes. MCastHook names the cluster."""
    name = f"bluemind-{installed.text(installed.IDENTITY)}"
    return 200, f'{{"cluster_name":"{name}","status":"green","number_of_nodes":1}}'


def imap_of(core: Core) -> Talk:
    """Return IMAP, which closes silently after 2 s unless core is RUNNING (ImapVerticle)."""
    return lambda connection: mail.imap(connection) if core.is_running() else time.sleep(2)


def open_ports(unit: str, release: str, life: Life) -> "Callable[[], None]":
    """Open the ports of a unit. Return the function to run after READY. Raises OSError."""
    ports = dict(PLAIN.get(unit, {}))
    later: Callable[[], None] = _nothing
    if unit in DATA:
        os.makedirs(DATA[unit], exist_ok=True)
    if unit == "bm-core":
        core = Core(life)
        core.begin()
        later = core.leave_starting
        ports[STATE_PORT] = http(core.answer, nginx_headers)
        if release.startswith("5."):
            ports.update({1143: imap_of(core), 1110: mail.pop3, 2400: mail.lmtp})
        else:
            ports[2501] = connect_only      # SyncServerVerticle, for Cyrus's replication
    elif unit == "bm-ysnp":
        ysnp.begin()
    elif unit == "bm-milter":
        # RecipientCanonicalVerticle, since January 2022. No recipient is rewritten.
        talks.listen(25251, talks.postfix_table(lambda: "500 unchanged"), address="127.0.0.1")
    elif unit == "bm-webserver":
        ports[8080] = http(ping)
    elif unit == "bm-elasticsearch":
        ports[9200], ports[9300] = http(health), connect_only
        with open(f"{DATA[unit]}/es.pid", "w", encoding="ascii") as file:
            file.write(f"{os.getpid()}\n")
    elif unit == "bm-node":
        from . import node
        node.listen(8022, CERTIFICATE)      # 8021 only while it has no certificate (NodeLauncher)
    elif unit == "bm-php-fpm":
        talks.listen_unix("/run/bm-php-fpm.sock", connect_only)     # guess
    for port, talk in ports.items():
        talks.listen(port, talk)
    return later


def _nothing() -> None:
    """Do nothing."""


def in_background(work: "Callable[[], None]") -> None:
    """Run a function in a thread, because the main thread waits for signals."""
    threading.Thread(target=work, daemon=True).start()
