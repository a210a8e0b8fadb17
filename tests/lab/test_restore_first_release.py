# SPDX-License-Identifier: GPL-2.0-or-later
"""This release restores the backups of 1.0 and 1.1, which do not list all packages."""

import pytest
from bare_machines import message_arrives
from journeys import succeed
from mailserver.sites import INSTALL, PASSWORD
from mirrored import active, task
from restoring import DIRECTORY, extract, lose_everything, save
from test_update_by_previous import ANNA, pair_of
from whole_sites import sh, subjects, words

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]

RELEASE_1_0, RELEASE_1_1 = "75226eb2", "34698dcf"


@pytest.mark.parametrize("release", [RELEASE_1_0, RELEASE_1_1])
def test_backup_is_restored_on_a_fresh_machine_as_the_warning_advises(image, release):
    with pair_of(release) as lab:
        message_arrives(lab, "saved", ANNA, ANNA, PASSWORD)
        restore_on_fresh_machine(lab, save(lab, active(lab)))


def restore_on_fresh_machine(lab, archive):
    lose_everything(lab)
    extract(lab, "alice", archive)
    assert "does not list all packages" in words(task(lab, "alice", "restore", DIRECTORY, "--yes"))
    sh(lab, "alice", f"{INSTALL} dovecot-lmtpd dovecot-sieve")
    succeed(lab, "alice", "restore", "--pair-is-gone", "--yes")
    message_arrives(lab, "restored", ANNA, ANNA, PASSWORD)
    assert "saved" in subjects(lab, ANNA)
