# SPDX-License-Identifier: GPL-2.0-or-later
"""The previous release's own `mailha update` installs this release, which deletes its modules."""

import pytest

from bare_machines import let_in, machines, set_up_unattended
from journeys import healthy, messages_to, succeed, switch_over
from ledger.recorder import CHECKOUT_SUMS, INSTALLED_SUMS
from mailserver.sites import FOR_UPDATE, PASSWORD, TOWN
from test_journey_previous import ANNA, PREVIOUS_RELEASE
from twonode import package
from whole_sites import sh

pytestmark = pytest.mark.release

OFFER = r"""mkdir /var/cache/offer; cd /var/cache/offer; mv /root/new.deb .
{ dpkg-deb --field new.deb; echo 'Filename: ./new.deb'; stat -c 'Size: %s' new.deb
  echo "SHA256: $(sha256sum new.deb | cut -d ' ' -f 1)"; } >Packages
echo "deb [trusted=yes] file:$PWD ./" >/etc/apt/sources.list.d/offer.list"""


def test_pair_updates_itself_and_loses_no_message(image):
    with machines("up", lambda node, disk: None, disks={"mail": 256}, layers=(FOR_UPDATE,)) as lab:
        for node in lab.plan.nodes:
            lab.install(node, package.ensure(lab.plan.suite, commit=PREVIOUS_RELEASE))
        sh(lab, "alice", TOWN)
        let_in(lab)
        assert set_up_unattended(lab).returncode == 0
        for node in lab.plan.nodes:
            lab.copy_in(node, "/root/new.deb", package.ensure(lab.plan.suite).read_bytes(), 0o644)
            sh(lab, node, OFFER)
        with messages_to(lab, ANNA, ANNA, PASSWORD) as traffic:
            succeed(lab, healthy(lab), "update", "--yes")
            for node in lab.plan.nodes:
                sh(lab, node, f"cmp {INSTALLED_SUMS} {CHECKOUT_SUMS}")
            switch_over(lab, traffic, healthy(lab))
            traffic.require_all()
