# SPDX-License-Identifier: GPL-2.0-or-later
"""A real DRBD still prints what the unit tests and the fake pair assume.

To renew the records, copy the file that a failure names over drbd_records.FILE.
"""

from __future__ import annotations

import re

import drbd_records
import pytest
from bare_machines import machines
from drbd_states import Recorder
from twonode import evidence
from twonode.kernels import Kernels
from whole_sites import sh

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(3600)]

VARYING = re.compile(
    r"(?<=[a-z]:)[\d.]+"  # counters
    r"|^(DRBD\w+=|srcversion:|\t\[).*"  # versions, and the progress bar in /proc/drbd
    r"|(?<=finish: ).*",
    re.MULTILINE,
)


def without_figures(answers):
    return VARYING.sub("", drbd_records.render(answers)).splitlines()


def test_records_match_the_real_programs(image):
    with machines("ks", lambda node, disk: None, disks={"mail": 128}, kind=Kernels) as lab:
        for node in lab.plan.nodes:
            sh(lab, node, "vgcreate --yes data /dev/ubdb")
        answers = Recorder(lab).record_all()
    fresh = evidence.PLACE / drbd_records.FILE.name
    fresh.parent.mkdir(parents=True, exist_ok=True)
    fresh.write_text(drbd_records.render(answers))
    assert without_figures(answers) == without_figures(drbd_records.records()), f"see {fresh}"
