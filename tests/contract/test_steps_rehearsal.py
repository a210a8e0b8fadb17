# SPDX-License-Identifier: GPL-2.0-or-later
"""The ways out of a failed rehearsal."""

from unittest import mock

import pytest

from mailha.common import errors
from mailha.services import contents
from mailha.site.render import render
from mailha.steps import state, volumes
from mailha.tasks.setup import move
from mailha.tasks.setup.steps import accepted_mail, baseline, rehearsal, transfer

JOURNALCTL = """#!/bin/sh
# A stand-in, with lines like those of fail2ban.
echo "fail2ban [7]: WARNING 'allowipv6' not defined in 'Definition'"
echo "fail2ban [7]: ERROR   Failed during configuration: Have not found any log file for imap jail"
echo "fail2ban [7]: ERROR   Async configuration of server failed"
"""


def test_failed_unit_is_explained_at_once_and_an_accepted_message_is_kept(machines):
    alice, bob = machines.hosts
    alice.write("/var/vmail/anna/new/1", "Subject: old\n")
    pair = machines.plan(machines.add_disk(), ["/var/vmail"])
    site = pair.site
    site.contents = site.contents._replace(units=[
        contents.SiteUnit("fail2ban.service", "", listens=["/run/fail2ban.sock"])])
    bob.add_unit("fail2ban.service", ActiveState="failed", SubState="failed")
    bob.write("/usr/bin/journalctl", JOURNALCTL, 0o755)
    volumes.FormatDisk(pair, site.volumes[0], "id", journal_data=False).apply()
    transfer.FirstCopy(pair, transfer.CopyState()).apply()
    transfer.DistributeContents(pair.active, pair).apply()
    alice.write(state.PLAN, move.MigrationPlan(site, alice.address, bob.address, "id").to_json())
    said = []

    # The machines have no systemd, so only the mounts are started.
    resources = [render.disk(site.volumes[0], site.contents), render.mounts(site.contents)]
    with mock.patch.object(render, "start_order", return_value=resources):
        with pytest.raises(errors.Failed, match=(
                "fail2ban.service has failed on bob; its first error: .*any log file.*"
                "last log line: .*Async.*create what is missing on bob")):
            rehearsal.Rehearse(pair.standby, pair, baseline.RehearsalResults(),
                               transfer.CopyState()).apply()
        bob.write("/var/vmail/anna/new/2", "Subject: accepted\n")
        move.roll_back(alice.machine, said.append)

    assert "a message reached /var/vmail/anna/new during the rehearsal" in said[-1]
    assert alice.sh(f"find {accepted_mail.SAVED} -type f -exec cat {{}} +") == "Subject: accepted"
    assert not any(node.succeeds(["findmnt", "--source", "/dev/san"]) for node in pair.nodes)
