# SPDX-License-Identifier: GPL-2.0-or-later
"""The previous release's own `mailha update` installs this release, which deletes its modules.

This release then restores a backup of the previous one.
"""

import contextlib

import pytest

from bare_machines import let_in, machines, message_arrives, set_up_unattended
from journeys import healthy, messages_to, succeed, switch_over
from ledger.recorder import CHECKOUT_SUMS, INSTALLED_SUMS
from mailserver.sites import FOR_UPDATE, PASSWORD, TOWN
from newer_packages import offer_this_release
from restoring import DIRECTORY, extract, save
from test_journey_previous import ANNA, MAIL, PREVIOUS_RELEASE, failures
from twonode import package
from whole_sites import sh, subjects

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]


@contextlib.contextmanager
def pair_of(release):
    """Make a pair with an earlier release, which is given as a commit."""
    with machines("up", lambda node, disk: None, disks={"mail": 256}, layers=(FOR_UPDATE,)) as lab:
        for node in lab.plan.nodes:
            lab.install(node, package.ensure(lab.plan.suite, commit=release))
        sh(lab, "alice", TOWN)
        let_in(lab)
        assert set_up_unattended(lab).returncode == 0
        yield lab


@pytest.fixture(scope="module")
def lab(image):
    with pair_of(PREVIOUS_RELEASE) as lab:
        yield lab


@pytest.fixture(scope="module")
def archive(lab):
    """A backup that the previous release has made."""
    message_arrives(lab, "saved", ANNA, ANNA, PASSWORD)
    return save(lab, healthy(lab))


def test_pair_updates_itself_and_loses_no_message(lab, archive):
    for node in lab.plan.nodes:
        offer_this_release(lab, node)
    with messages_to(lab, ANNA, ANNA, PASSWORD) as traffic:
        active = healthy(lab)
        before = sh(lab, active, MAIL)
        succeed(lab, active, "update", "--yes")
        assert sh(lab, active, MAIL) == before and failures(lab) == ""
        for node in lab.plan.nodes:
            sh(lab, node, f"cmp {INSTALLED_SUMS} {CHECKOUT_SUMS}")
        switch_over(lab, traffic, healthy(lab))
        traffic.require_all()


def test_old_backup_is_restored_on_the_pair(lab, archive):
    node = healthy(lab)
    sh(lab, node, f"doveadm expunge -u {ANNA} mailbox '*' all")
    extract(lab, node, archive)
    succeed(lab, node, "restore", DIRECTORY, "--yes")
    assert "saved" in subjects(lab, ANNA)
    save(lab, node)
