# SPDX-License-Identifier: GPL-2.0-or-later
"""bm-core: the states of an installation, and the interface on 8090."""

from __future__ import annotations

import os
import socket
import time

from . import installed, talks
from .life import Life, give_up, say

STATE_PORT = 8090
API = "/api/system/installation"
STATE_PATH = f"{API}/state"
HAZELCAST_PORT = 5701
DATABASE_PORT = 5432

FOLDERS = ("/var/spool/bm-docs/lab", "/var/spool/bm-hsm/data", "/var/spool/bm-filehosting/lab",
           "/var/spool/bm-hollowed/directory", "/var/spool/bm-hollowed/tokens",
           "/var/backups/bluemind/lab")
"""Where core writes, whether the disk is mounted or not (SpoolBackingStore, DirectorySerializer,
TokensStore, FileSystemFileHostingService, GenerationWriter). The lab creates them all at once."""

BACKUP_QUEUE = "/var/cache/bm-core/sds-sync-queue"
"""In 5.x, core keeps a file in this directory open (SdsSyncQueue)."""


def state_of_core() -> str:
    """Return the state that another service knows. The real core broadcasts it (StateContext)."""
    return talks.get(STATE_PORT, STATE_PATH).strip('"').replace("CORE_STATE_", "") or "UNKNOWN"


def nginx_headers(path: str) -> "dict[str, str]":
    """Tell nginx's mail proxy where a mailbox is (Nginx). In the lab, IMAP checks the password."""
    if path != "/nginx":
        return {}
    return {"Auth-Status": "OK", "Auth-Server": "127.0.0.1", "Auth-Port": "1143"}


class Core:
    """The state of one bm-core."""

    def __init__(self, life: Life) -> None:
        """Start in the state STARTING. A package update does not change the running version."""
        self._life = life
        self._state = "STARTING"
        self._version = installed.text(installed.VERSION)

    def begin(self) -> None:
        """Join Hazelcast, which binds to one address only (ClusterMember), and open the files."""
        address = installed.member_address()
        try:
            talks.listen(HAZELCAST_PORT, talks.connect_only, address=address)
        except OSError as error:
            # Guess: the real one may stay alive without READY, until its unit times out.
            give_up(f"Hazelcast cannot bind to {address}:{HAZELCAST_PORT}, from bm.ini: {error}")
        for folder in FOLDERS:
            os.makedirs(folder, exist_ok=True)
        if installed.release(self._version) >= (5,):
            os.makedirs(BACKUP_QUEUE, exist_ok=True)
            os.open(f"{BACKUP_QUEUE}/metadata.cq4t", os.O_RDWR | os.O_CREAT, 0o644)

    def leave_starting(self) -> None:
        """Choose the state, once and only after READY (ApplicationLauncher, StartingState)."""
        while not self._life.stopping.is_set():     # guess: it waits for its database
            try:
                socket.create_connection(("127.0.0.1", DATABASE_PORT), 2).close()
                break
            except OSError:
                self._life.stopping.wait(0.2)
        if not installed.has_token():
            self._state = "NOT_INSTALLED"
            return
        # This replaces the first run of the setup wizard. An empty database would cause UPGRADE.
        if not installed.text(installed.SCHEMA):
            self._write_schema()
        # InstallationService.getVersion compares the whole versions.
        is_current = installed.text(installed.SCHEMA) == self._version
        self._state = "RUNNING" if is_current else "UPGRADE"
        with open("/var/spool/bm-hollowed/tokens/session", "w", encoding="utf-8") as file:
            file.write(f"{time.time()}\n")

    def state(self) -> str:
        """Return the state without its prefix, such as RUNNING for CORE_STATE_RUNNING."""
        return "STOPPING" if self._life.stopping.is_set() else self._state

    def is_running(self) -> bool:
        """Return True in the state RUNNING."""
        return self.state() == "RUNNING"

    def answer(self, method: str, path: str, body: bytes) -> "tuple[int, str]":
        """Answer on 8090 (IInstallation, InstallationService).

        The real one tells its state to any client, but wants an administrator's key for each POST.
        """
        path, _, query = path.partition("?")
        if path == "/nginx":
            return 200, ""
        if (method, path) == ("GET", STATE_PATH):
            return 200, f'"CORE_STATE_{self.state()}"'
        if (method, path) == ("POST", f"{API}/subscription/_version"):
            # The console prepares an update. The file is named by Debian.java, its text is a guess.
            with open(installed.SUBSCRIPTION, "w", encoding="utf-8") as file:
                file.write(installed.subscription(query.partition("version=")[2]))
            return 200, ""
        # Guess: the setup wizard, which is not public, sends the next two requests.
        if (method, path) == ("POST", f"{API}/_upgrade"):
            self._state = "RUNNING"     # InstallationUpgradeTask
            say("the database is upgraded")
            return 200, '{"id":"1"}'
        if (method, path) == ("POST", f"{API}/version"):
            self._write_schema()        # markSchemaAsUpgraded
            return 200, ""
        return 404, '{"errorCode":"NOT_FOUND"}'

    def _write_schema(self) -> None:
        with open(installed.SCHEMA, "w", encoding="utf-8") as file:
            file.write(self._version)
            file.flush()
            os.fsync(file.fileno())
