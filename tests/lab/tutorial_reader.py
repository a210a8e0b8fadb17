# SPDX-License-Identifier: GPL-2.0-or-later
"""A reader of docs/tutorial.md, who types its commands and answers on the pair of drbd_pair.py."""

from __future__ import annotations

import json
import re
from concurrent.futures import ThreadPoolExecutor

import tutorial
from bare_machines import DIALOG
from dovecot_site import PASSWORD
from mirrored import LONG_PAUSE, LONG_TIMEOUT, query
from twonode import evidence
from waiting import wait_for
from whole_sites import sh

TRANSCRIPT = evidence.PLACE / "tutorial.txt"
"""The whole output, from which the page's blocks are cut."""

SCREEN = "/run/tutorial-screen"

CREATE_TEST_MAILBOX = """\
sed -i '/^anna@/ {p; s/anna/probe/g}' /etc/dovecot/users /etc/postfix/mailboxes
postfix reload"""


class Reader:
    """Runs the page's sessions. seen: each of them, with the screen that it has really had."""

    def __init__(self, lab):
        self._lab = lab
        self.seen = []
        TRANSCRIPT.parent.mkdir(parents=True, exist_ok=True)
        TRANSCRIPT.write_text("")

    def run(self, session):
        """Run a command in a terminal, and answer as the page does. Return the result."""
        answers = []
        for question, answer in zip(session.questions(), session.answers(PASSWORD)):
            answers.append([f"^{re.escape(question.partition(' [')[0])}", answer])
        arguments = json.dumps([session.command.split(), answers, [], False])
        script = f'set -o pipefail; python3 -c "$0" "$1" | tee {SCREEN}'
        result = self._lab.execute(
            session.node, ["bash", "-c", script, DIALOG, arguments], timeout=360, check=False
        )
        self.seen.append(session._replace(screen=_as_displayed(result.stdout + result.stderr)))
        _record(self.seen[-1])
        return result

    def run_and_join(self, session):
        """Like run(), but meanwhile copy the join command from the screen to bob."""

        def join_command():
            screen = query(self._lab, session.node, f"cat {SCREEN}")
            return re.search(f"{tutorial.JOIN} '.*'", screen)

        with ThreadPoolExecutor() as pool:
            setup = pool.submit(self.run, session)
            wait_for(
                "the join command",
                lambda: setup.done() or join_command(),
                timeout=LONG_TIMEOUT,
                max_pause=LONG_PAUSE,
            )
            if command := join_command():
                _record(tutorial.Session("bob", command[0], sh(self._lab, "bob", command[0])))
            return setup.result()


def _as_displayed(output):
    """Remove the colours, and the progress lines that the terminal has erased."""
    return re.sub(r"\x1b\[[\d;]*m|\r?\x1b\[K(?:.*\(\d+ s\))?|\r", "", output)


def _record(session):
    text = f"{session.node}# {session.command}\n{session.screen}\n"
    print(text)
    with TRANSCRIPT.open("a") as file:
        file.write(text)
