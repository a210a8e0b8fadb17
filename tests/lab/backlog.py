# SPDX-License-Identifier: GPL-2.0-or-later
"""A node's own Postfix has a backlog for a floating address when the other node loses power."""

from __future__ import annotations

import json
import re
import time

from mirrored import task
from waiting import wait_for
from whole_sites import sh, words

MESSAGES, SESSIONS = 40, 5


class Backlog:
    """The Postfix of the node that will survive. port: that of the LMTP server."""

    def __init__(self, lab, node, recipient, port):
        self._lab, self._node, self._recipient = lab, node, recipient
        self._sessions = f"ss -Htno state established 'dport = :{port}'"

    def follow_remedy_of_check(self):
        lab, node = self._lab, self._node
        findings = json.loads(task(lab, node, "check", "--json").stdout)["findings"]
        remedies = {
            found["node"]: found["remedy"] for found in findings if found["check"] == "keepalive"
        }
        sh(lab, node, remedies[node])
        assert f"{node} sends the first TCP keepalive" not in words(task(lab, node, "check"))

    def deliver_to_frozen(self, node, unit):
        """Queue the backlog, freeze a server, and wait until several sessions wait for it."""
        sh(self._lab, self._node, "systemctl stop postfix@-")
        self._queue([f"old{number}" for number in range(MESSAGES)])
        sh(self._lab, node, f"systemctl kill --signal=STOP {unit}")
        sh(self._lab, self._node, "systemctl start postfix@-")

        def count():
            timers = sh(self._lab, self._node, self._sessions)
            return len(re.findall(r"keepalive,(?:2[0-7]|1\d)sec", timers))

        wait_for("idle sessions", lambda: count() >= SESSIONS)

    def deliver_new_message(self, name, stored):
        """Postfix's own timeout would be ten minutes. stored: returns the ids in the mailboxes."""
        begin = time.monotonic()
        self._queue([name])
        wait_for("the new message", lambda: f"<{name}@test>" in stored())
        print(f"a new message is delivered {time.monotonic() - begin:.0f} s after the start")

    def _queue(self, names):
        for_each = f"printf 'Message-ID: <%s@test>\\n\\nx\\n' $name | sendmail {self._recipient}"
        sh(self._lab, self._node, f"for name in {' '.join(names)}; do {for_each}; done")
