# SPDX-License-Identifier: GPL-2.0-or-later
"""The example for Kopano, while an administrator changes it with pcs and crm."""

import administrator
import pytest
from administrator import STANDBY
from failover.products.kopano import Kopano

pytestmark = pytest.mark.weekly


@pytest.fixture(scope="module")
def admin(image):
    with administrator.example(Kopano()) as admin:
        yield admin


def test_each_mistyped_parameter_is_degraded(admin):
    administrator.mistype_each_parameter(admin, "kopano-server")
    admin.cluster.clean_up()


def test_kopano_does_not_run_on_both_nodes_after_a_rename(admin):
    administrator.rename_all_and_stop(admin, "kopano-server", "kopano")
    admin.stop("mysql")
    assert admin.pids("mariadbd") == []
    admin.change("crm_standby --update on")
    admin.start("mysql")
    admin.start("kopano")
    assert admin.pids("kopano-server", STANDBY) and not admin.pids("kopano-server")
    admin.require_no_failure()
