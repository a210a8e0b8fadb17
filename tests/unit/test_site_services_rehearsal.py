# SPDX-License-Identifier: GPL-2.0-or-later
"""A rehearsal discards its data, so it starts nothing that fetches or sends mail by itself."""

import pytest
from fake_machine import FakeUnit, Program
from test_site_services_agent import UNITS, make  # noqa: F401

from mailha.services import contents
from mailha.services.contents import SERVICES, SiteUnit

FETCHMAIL = "fetchmail.service"


@pytest.mark.parametrize("is_rehearsal", [True, False])
def test_rehearsal_fetches_no_mail_into_its_copy(make, is_rehearsal):  # noqa: F811
    node = make()
    fetchmail = FakeUnit(program=Program("/usr/bin/fetchmail"))
    node.units[FETCHMAIL] = node.machine.systemd.add(FETCHMAIL, fetchmail)
    site = contents.read(node.machine)
    site = site._replace(units=[*site.units, SiteUnit(FETCHMAIL, SERVICES, True)])
    node.machine.files.put(contents.FILE, site.to_json().encode())
    if is_rehearsal:
        node.machine.files.put(contents.REHEARSAL, b"")
    assert node.call("start") == 0
    assert node.running() == ([*UNITS] if is_rehearsal else [*UNITS, FETCHMAIL])
