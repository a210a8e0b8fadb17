# SPDX-License-Identifier: GPL-2.0-or-later
"""A spare that 1.4 has made, while the releases differ, a dump fails, or a copy hangs."""

from __future__ import annotations

import json

import pytest

from bare_machines import message_arrives, set_up_unattended
from journeys import succeed
from mailserver.sites import FOR_OFFICE, OFFICE, PASSWORD
from mirrored import task
from second_site import (
    COPIES,
    MOVE_TO_SECOND_SITE,
    NODES,
    SPARE,
    copy_and_prove,
    finished_copies,
    join_and_run,
)
from test_journey_previous import PREVIOUS_RELEASE
from twonode import package
from waiting import wait_for
from whole_sites import sh, site, subjects, succeeds, words

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(3600)]

RELEASE_1_4 = "abb292e4"

ANNA, BERT = "anna@office.example", "bert@office.example"

PAIR = ("alice", "bob")

NO_LIST = "has no list of the folders"

BREAK_DUMP = """mariadb webmail -e '
CREATE TABLE gone (name text); CREATE VIEW broken AS SELECT * FROM gone; DROP TABLE gone'"""

# The copy takes long enough to halt its rsync, whose own timeout then cannot fire.
HALT_COPY = """head -c 200M /dev/urandom >/var/vmail/large
systemd-run --collect mailha spare --copy
until pkill -STOP -x rsync; do sleep 0.01; done; rm /var/vmail/large"""


def install(lab, nodes, commit=""):
    for node in nodes:
        if commit:
            lab.execute(node, package.DISCARD, timeout=package.LIMIT)
        lab.install(node, package.ensure(lab.plan.suite, commit=commit))


@pytest.fixture(scope="module")
def lab(image):
    with site("sf", FOR_OFFICE, OFFICE, mebibytes=2048, nodes=NODES) as lab:
        sh(lab, "carol", MOVE_TO_SECOND_SITE)
        install(lab, NODES, RELEASE_1_4)
        mailbox = [f"test-mailbox: {BERT}", f"test-password: {PASSWORD}"]
        assert set_up_unattended(lab, *mailbox).returncode == 0
        message_arrives(lab, "in-the-first-copy", ANNA, ANNA, PASSWORD)
        join_and_run(lab, "alice", "carol", "spare", SPARE, "--yes", "--interval=1440")
        yield lab


def status(lab):
    return words(task(lab, "alice", "status"))


def copied_at(lab):
    return json.loads(task(lab, "alice", "status", "--json").stdout)["spare"]["time"]


def test_new_spare_proves_a_copy_of_1_4_and_says_what_it_lacks(lab):
    install(lab, NODES, PREVIOUS_RELEASE)
    install(lab, ["carol"])
    succeed(lab, "carol", "spare", "--prove")
    assert NO_LIST in words(task(lab, "carol", "spare"))


def test_previous_release_sends_to_a_new_spare(lab):
    assert copy_and_prove(lab, "alice").returncode == 0
    assert NO_LIST not in words(task(lab, "carol", "spare"))


def test_new_pair_sends_to_a_spare_of_the_previous_release_and_says_so(lab):
    install(lab, ["carol"], PREVIOUS_RELEASE)
    install(lab, PAIR)
    assert copy_and_prove(lab, "alice").returncode == 0
    assert f"the spare {SPARE} has mailha 1.5" in status(lab)
    install(lab, ["carol"])
    assert copy_and_prove(lab, "alice").returncode == 0
    assert "has mailha 1.5" not in status(lab)


def test_failed_dump_ends_the_copies_only_if_the_mail_needs_that_database(lab):
    sh(lab, "alice", BREAK_DUMP)
    before = copied_at(lab)
    assert "because its dump failed" in words(copy_and_prove(lab, "alice"))
    assert copied_at(lab) > before and "gets the mail, but no dump of mariadb" in status(lab)
    sh(lab, "alice", "postconf -e relocated_maps=mysql:/etc/postfix/relocated.cf")
    result = task(lab, "alice", "spare", "--copy")
    sh(lab, "alice", "postconf -X relocated_maps; mariadb webmail -e 'DROP VIEW broken'")
    assert result.returncode == 1 and "the dump of mariadb failed" in words(result)
    assert copy_and_prove(lab, "alice").returncode == 0
    assert "no dump" not in status(lab)


def test_copy_that_hangs_is_ended_and_the_next_one_begins(lab):
    before = copied_at(lab)
    sh(lab, "alice", HALT_COPY)
    wait_for(
        "the end of the copy",
        lambda: not succeeds(lab, "alice", "systemctl is-active mailha-spare"),
        timeout=1200,
    )
    assert not succeeds(lab, "alice", "pgrep -x rsync")
    sh(lab, "alice", "systemctl stop mailha-watch.timer; mailha spare --interval 1")
    assert "rsync has made no progress for 10 min" in status(lab)
    sh(lab, "alice", "systemctl start mailha-watch.timer")
    wait_for("the next copy", lambda: copied_at(lab) > before, timeout=600)
    succeed(lab, "alice", "spare", "--interval", "1440")


def test_copy_of_the_old_release_serves(lab):
    for node in PAIR:
        lab.pull_plug(node)
    first = finished_copies(lab)[0]
    assert not succeeds(
        lab, "carol", f"grep -w changed {first}/var/backups/mailha/*/description.json"
    )
    succeed(lab, "carol", "spare", "--pair-is-gone", "--yes", "--from", first[len(COPIES) + 1 :])
    message_arrives(lab, "afterwards", ANNA, ANNA, PASSWORD, SPARE)
    assert subjects(lab, ANNA, SPARE) == ["afterwards", "in-the-first-copy"]
