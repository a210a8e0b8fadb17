# SPDX-License-Identifier: GPL-2.0-or-later
"""Add recipients while a node is off, and watch that no valid recipient is rejected."""

from __future__ import annotations

import collections
import contextlib
import subprocess
import threading
import time
from typing import Callable

from chaos.harm import NODES, other
from chaos.judge import Rejection
from failover.mail import SENDER, Smtp
from mirrored import query
from twonode.lab import Lab, LabError

INTERVAL = 1.0

ADDED: dict[str, list[str]] = collections.defaultdict(list)
"""The local parts of the recipients that were added, by the name of the lab."""

ADD = r"""
timeout 240 sh -c 'until mailha here && postfix status; do sleep 1; done'
echo "/^$1@/ root" >>/etc/postfix/chaos-recipients
postconf -e recipient_canonical_maps=regexp:/etc/postfix/chaos-recipients
postfix reload
sync
"""


def add_while_off(lab: Lab, node: str) -> None:
    """Shut a node down, add a recipient on its peer, and then cut the peer's power."""
    name = f"new{time.time():.0f}"
    lab.shutdown(node)
    lab.execute(other(node), ["sh", "-ec", ADD, "-", name], timeout=300)
    lab.poweroff(other(node))
    ADDED[lab.name].append(name)


class RecipientWatch(threading.Thread):
    """Offers mail for a user and for each added recipient, without sending any.

    rejections: the permanent errors that came while no node reported old files; append-only.
    """

    def __init__(self, lab: Lab, open_session: Callable[[], Smtp], user: str) -> None:
        super().__init__(name="recipient watch", daemon=True)
        self.rejections: list[Rejection] = []
        self.dismissed = False
        self._lab = lab
        self._open_session = open_session
        self._user = user
        ADDED.pop(lab.name, None)

    def run(self) -> None:
        """Ask until the thread is dismissed."""
        while not self.dismissed:
            with contextlib.suppress(OSError, LabError, subprocess.SubprocessError):
                rejection = self._ask()
                if rejection and not self._are_old_files_reported():
                    self.rejections.append(rejection)
            time.sleep(INTERVAL)

    def _ask(self) -> Rejection | None:
        domain = self._user.partition("@")[2]
        added = [f"{name}@{domain}" for name in ADDED[self._lab.name]]
        with contextlib.closing(self._open_session()) as server:
            server.ehlo_or_helo_if_needed()
            if server.mail(SENDER)[0] != 250:
                return None
            for recipient in [self._user, *added]:
                code, text = server.rcpt(recipient)
                if code >= 500:
                    return Rejection(time.time(), recipient, f"{code} {text.decode()}")
            server.quit()
        return None

    def _are_old_files_reported(self) -> bool:
        answers = [query(self._lab, node, "mailha status --json; :") for node in NODES]
        return any("old-configuration" in answer for answer in answers)
