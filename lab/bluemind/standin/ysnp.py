# SPDX-License-Identifier: GPL-2.0-or-later
"""bm-ysnp: the sockets in Postfix's spool on which Cyrus and Postfix check passwords.

Postfix also asks it about each sender.
"""

from __future__ import annotations

import os
import shutil
import socket
import struct
from typing import BinaryIO

from . import installed, talks
from .core import state_of_core
from .life import give_up

SOCKETS = "/var/spool/postfix/var/run/saslauthd"
LINK = "/var/run/saslauthd"


def begin() -> None:
    """Replace the directory (YSNPConfiguration). Listen, or exit without a token (YSNPDaemon)."""
    shutil.rmtree(SOCKETS, ignore_errors=True)
    os.makedirs(SOCKETS)
    if os.path.islink(LINK):
        os.unlink(LINK)
    elif os.path.isdir(LINK):
        shutil.rmtree(LINK)
    os.symlink(SOCKETS, LINK)
    if not installed.has_token():
        give_up(f"{installed.TOKEN} is missing")
    for name in ("mux", "expireok", "archivedok"):
        talks.listen_unix(f"{SOCKETS}/{name}", check)
    talks.listen(25250, talks.postfix_table(judge_sender), address="127.0.0.1")


def judge_sender() -> str:
    """Let Postfix accept mail only while core is RUNNING (PostfixSenderVerticle)."""
    return "200 PERMIT" if state_of_core() == "RUNNING" else "200 DEFER bm-core is not running"


def check(connection: socket.socket) -> None:
    """Answer one question of saslauthd's protocol: login, password, service and realm.

    The real one asks core, and so refuses all users while core is down (CoreCredentialValidator).
    """
    with connection.makefile("rb") as stream:
        login, password, _, realm = (_read(stream) for _ in range(4))
    user = login if "@" in login else f"{login}@{realm}"
    known = {installed.text(installed.TOKEN).strip(): "admin0@global.virt"}
    is_right = known.get(password, "").split("@")[0] == login.split("@")[0]
    is_right = is_right or installed.users().get(user) == password
    answer = b"OK" if is_right and state_of_core() != "UNKNOWN" else b"NO"
    connection.sendall(struct.pack("!H", len(answer)) + answer)


def _read(stream: BinaryIO) -> str:
    """Return one string, which comes after its length. Raises ValueError at the stream's end."""
    head = stream.read(2)
    if len(head) < 2:
        raise ValueError("the question ends early")
    return stream.read(struct.unpack("!H", head)[0]).decode()
