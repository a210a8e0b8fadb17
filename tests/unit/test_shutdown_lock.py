# SPDX-License-Identifier: GPL-2.0-or-later
"""With shutdown-lock=true, the resources wait for a node that was shut down."""

from configurations import properties
from test_check import findings_of, group, primitive, recorded, situation

MAIL = group(primitive("cyrus_imapd", "ocf:mailha:cyrus"), name="cyrus")


def test_outage_names_the_shutdown_lock():
    """crm_mon 2.1.5 has shown this for the example of Cyrus, after Pacemaker's stop on bob."""
    state = situation(
        MAIL, options=properties(shutdown_lock="true"), seen=recorded("shutdown-lock")
    )
    finding = findings_of(state)["not-running"]
    assert finding.found.endswith("on any node: shutdown-lock keeps it for bob")
    assert finding.remedy.endswith("crm_attribute --name shutdown-lock --delete")
