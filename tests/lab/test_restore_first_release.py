# SPDX-License-Identifier: GPL-2.0-or-later
"""This release restores a backup of 1.0, the first release with `mailha backup`."""

import pytest
from bare_machines import message_arrives
from mailserver.sites import PASSWORD
from mirrored import active
from restoring import save
from test_update_by_previous import ANNA, pair_of, restore_on_fresh_machine

pytestmark = pytest.mark.release

RELEASE_1_0 = "75226eb2"


def test_backup_is_restored_on_a_fresh_machine(image):
    with pair_of(RELEASE_1_0) as lab:
        message_arrives(lab, "saved", ANNA, ANNA, PASSWORD)
        restore_on_fresh_machine(lab, save(lab, active(lab)))
