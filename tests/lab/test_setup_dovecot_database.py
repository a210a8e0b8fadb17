# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` where Dovecot has its users in MariaDB, and a separate index directory."""

from __future__ import annotations

import pytest

import dovecot_site
from bare_machines import drill, let_in, machines, set_up_unattended
from dovecot_site import PASSWORD
from mailserver.recipe import DOVECOT

pytestmark = pytest.mark.weekly

USER = "anna@town.example"


@pytest.fixture(scope="module")
def lab(image):
    """Two machines with the packages, and users with mail on alice."""
    with machines("q", dovecot_site.package_defaults, disks={"mail": 512}, layers=(DOVECOT,)
                  ) as lab:
        lab.execute("alice", ["sh", "-eux"], input=dovecot_site.DATABASE, timeout=120)
        let_in(lab)
        yield lab


def test_database_starts_before_dovecot_on_both_nodes(lab):
    """Otherwise Dovecot would wait for a user database that is not running."""
    result = set_up_unattended(lab)
    assert result.returncode == 0 and "Dovecot is running in the cluster, on alice" in result.stdout
    group = lab.execute("alice", ["crm_resource", "--resource", "dovecot", "--query-xml"],
                        timeout=60).stdout
    assert 0 < group.find('id="mysqld"') < group.find('id="dovecot_imapd"')
    lab.execute("alice", ["mountpoint", "/var/vmail_index"], timeout=60)
    check_result = lab.execute("alice", ["mailha", "check"], timeout=60, check=False)
    assert check_result.returncode == 0, check_result.stdout
    assert " s  MariaDB\n" in drill(lab, USER, PASSWORD)
