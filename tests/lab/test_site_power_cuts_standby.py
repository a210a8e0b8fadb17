# SPDX-License-Identifier: GPL-2.0-or-later
"""A power cut of the new machine at any step of `mailha setup` loses no message."""

import pytest
from test_site_power_cuts import cut_power_at_each_step

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(7200)]


def test_power_cut_of_the_standby_at_each_step_loses_no_message(image):
    cut_power_at_each_step("bob")
