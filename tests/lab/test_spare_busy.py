# SPDX-License-Identifier: GPL-2.0-or-later
"""The spare of a site whose users work during each copy, with Cyrus, mbox, and mdbox and SQLite.

LAB_COPIES sets the number of copies of each site.
"""

from __future__ import annotations

import json
import os
import re
import time
from pathlib import Path
from typing import NamedTuple

import pytest

from bare_machines import message_arrives, set_up_unattended
from busy_users import LAST_LINE, Office
from journeys import succeed
from mailserver import busy_sites
from mailserver.busy_sites import CONTACTS, DOMAIN, USERS
from mailserver.sites import FOR_CYRUS, FOR_TOWN, PASSWORD
from second_site import MOVE_TO_SECOND_SITE, NODES, SPARE, finished_copies, join_and_run
from twonode.layer import Recipe
from waiting import wait_for
from whole_sites import sh, site

COPIES = int(os.environ.get("LAB_COPIES", "4"))

pytestmark = pytest.mark.timeout(1800 + 300 * COPIES)

ACTIONS_PER_SECOND = 10

READ_CONTACTS = f"""python3 - <<'END'
import sqlite3
database = sqlite3.connect("{CONTACTS}")
assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
print(*(name for name, in database.execute("SELECT name FROM contacts")))
END"""


class Site(NamedTuple):
    """purge: frees the room of deleted messages, as a nightly job does."""

    archive: Recipe
    script: str
    purge: str
    has_webmail: bool = False


CYRUS = Site(FOR_CYRUS, busy_sites.CYRUS, "cyrus expire -E 1 -X 0 -D 0")
MBOX = Site(FOR_TOWN, busy_sites.MBOX, "")
MDBOX = Site(
    busy_sites.FOR_WEBMAIL,
    busy_sites.WEBMAIL,
    "\n".join(f"doveadm purge -u {user}" for user in USERS),
    has_webmail=True,
)


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(CYRUS, id="cyrus", marks=pytest.mark.release),
        pytest.param(MBOX, id="mbox", marks=pytest.mark.weekly),
        pytest.param(MDBOX, id="mdbox", marks=pytest.mark.weekly),
    ],
)
def kind(request):
    return request.param


@pytest.fixture(scope="module")
def lab(image, kind):
    with site("sb", kind.archive, kind.script, mebibytes=1024, nodes=NODES) as lab:
        sh(lab, "carol", MOVE_TO_SECOND_SITE)
        mailbox = [f"test-mailbox: probe@{DOMAIN}", "test-user: probe"]
        assert set_up_unattended(lab, *mailbox, f"test-password: {PASSWORD}").returncode == 0
        join_and_run(lab, "alice", "carol", "spare", SPARE, "--yes", "--interval=1440")
        yield lab


@pytest.fixture(scope="module")
def office(lab, kind):
    return Office(lab, kind.has_webmail)


def copy_while_busy(lab, office):
    """Return the messages and the contacts that the new copy must have."""
    with office.working(ACTIONS_PER_SECOND):
        first, begun = office.actions, time.monotonic()
        wait_for("the users to work", lambda: office.actions > first + ACTIONS_PER_SECOND)
        messages, contacts = office.all("messages"), office.all("contacts")
        output = succeed(lab, "alice", "spare", "--copy")
        print(f"{office.actions - first} actions in {time.monotonic() - begun:.1f} s")
    assert "kept changing" not in output
    return messages - office.all("deleted"), contacts


def read_all(lab):
    """Return the subjects of all messages on the spare. Each folder must be whole."""
    program = Path(__file__).with_name("read_mailboxes.py").read_text()
    command = ["python3", "-", PASSWORD, LAST_LINE, *USERS]
    result = json.loads(lab.execute("carol", command, input=program, timeout=600).stdout)
    print(f"{len(result['subjects'])} messages in {result['folders']} folders")
    assert result["damaged"] == []
    return set(result["subjects"])


def prove_and_compare(lab, kind, messages, contacts):
    copy = finished_copies(lab)[-1]
    assert "warning" not in succeed(lab, "carol", "spare", "--prove")
    sh(lab, "carol", kind.purge)
    # The queue of a copy is delivered only at the takeover.
    search = f"grep -rahoE 'clerk[0-9]+-[0-9]+' {copy}/var/lib/mailha-disk || [ $? = 1 ]"
    assert messages - read_all(lab) - set(sh(lab, "carol", search).split()) == set()
    if kind.has_webmail:
        assert contacts <= set(sh(lab, "carol", READ_CONTACTS).split())


def test_each_copy_has_each_message_in_a_folder_that_opens(lab, kind, office):
    for _ in range(COPIES):
        prove_and_compare(lab, kind, *copy_while_busy(lab, office))


def test_takeover_serves_each_message_without_a_repair_by_hand(lab, kind, office):
    messages, contacts = copy_while_busy(lab, office)
    for node in ("alice", "bob"):
        lab.pull_plug(node)
    output = succeed(lab, "carol", "spare", "--pair-is-gone", "--yes")
    assert re.findall(r"warning: (\S+ \S+)", output) == ["only programs"]  # of the old address
    wait_for("the queued messages", lambda: not sh(lab, "carol", "postqueue -j"))
    sh(lab, "carol", kind.purge)
    assert messages - read_all(lab) == set()
    if kind.has_webmail:
        assert contacts <= set(sh(lab, "carol", READ_CONTACTS).split())
    message_arrives(lab, "afterwards", f"probe@{DOMAIN}", "probe", PASSWORD, SPARE)
