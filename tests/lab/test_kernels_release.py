# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair with a real DRBD goes from Debian 12 to 13 while mail arrives.

The kernel belongs to the lab, so it stays the same. Each test builds on those before it.
"""

import dovecot_site
import pytest
from dovecot_site import PASSWORD
from drbd_pair import USER, set_up, single_server, slow_operations
from journeys import messages_to, succeed
from mailserver import next_release
from mirrored import wait_for_both_copies
from twonode.kernels import PREPARATION
from whole_sites import sh

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(7200)]

# On these machines, each package adds several seconds to the upgrade.
SLIM = """
export DEBIAN_FRONTEND=noninteractive SYSTEMD_OFFLINE=1
printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d
apt-get --yes -o APT::AutoRemove::RecommendsImportant=0 -o APT::AutoRemove::SuggestsImportant=0 \\
    purge --autoremove pcs crmsh fence-agents python3-pytest python3-hypothesis man-db groff-base \\
    strace mariadb-server apache2 curl openipmi python3-pymysql dovecot-mysql dovecot-managesieved
rm /usr/sbin/policy-rc.d
echo force-unsafe-io >/etc/dpkg/dpkg.cfg.d/lab
"""

NEW_DOVECOT = """
cd /etc/dovecot
for file in $(find . -name '*.ucf-dist'); do mv $file ${file%.ucf-dist}; done
sed -i 's/^!include auth-system/#&/; s/^mail_inbox_path/#&/' conf.d/10-auth.conf conf.d/10-mail.conf
cat >>local.conf <<'END'
mail_driver = maildir
mail_path = ~/Maildir
passwd_file_path = /etc/dovecot/users
passdb passwd-file {
}
userdb passwd-file {
}
END
"""


def provision(node, disk):
    dovecot_site.package_defaults(node, disk)
    (disk / PREPARATION.lstrip("/")).write_text(SLIM)


@pytest.fixture(scope="module")
def lab(image):
    with single_server(provision) as lab:
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, USER, USER, PASSWORD, per_second=0.1) as sent:
        yield sent


def versions(lab, package):
    return {sh(lab, node, f"dpkg-query --show {package}") for node in lab.plan.nodes}


def test_setup_creates_the_pair_on_the_old_release(lab):
    with slow_operations(lab):
        set_up(lab, "test-mailbox: bert@town.example", f"test-password: {PASSWORD}")
    assert wait_for_both_copies(lab) == "alice"


def test_drbd_replicates_to_the_upgraded_standby(lab, traffic):
    next_release.provide_packages(lab)
    for node in lab.plan.nodes:
        sh(lab, node, next_release.NEW_SOURCES)
    assert "The way back ends" in succeed(lab, "alice", "update", "--release", "--yes")
    assert len(versions(lab, "drbd-utils")) == len(versions(lab, "pacemaker")) == 2
    traffic.flows("with two releases")
    assert sh(lab, "bob", "drbdadm dstate mail") == "UpToDate/UpToDate"


def test_second_command_ends_with_both_copies_on_the_new_release(lab, traffic):
    sh(lab, "bob", NEW_DOVECOT + next_release.KEEP_DOMAIN_IN_LMTP)
    succeed(lab, "bob", "update", "--release", "--yes")
    for node in lab.plan.nodes:
        assert sh(lab, node, "cat /etc/debian_version").startswith("13.")
        assert sh(lab, node, "drbdadm dstate mail") == "UpToDate/UpToDate"


def test_failover_works_on_the_new_release(lab, traffic):
    assert wait_for_both_copies(lab) == "bob"
    traffic.cut_power(lab, "bob")
    assert wait_for_both_copies(lab) == "alice"


def test_no_message_is_lost_or_rejected(traffic):
    traffic.require_all()
    assert traffic.rejections() == []
