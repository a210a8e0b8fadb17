# SPDX-License-Identifier: GPL-2.0-or-later
"""mailha-vote, with a stand-in for corosync-cmapctl that reports its own nice value."""

import pytest

STAND_IN = """
printf '#!/bin/sh\\necho status $(nice)\\n' >/usr/sbin/corosync-cmapctl
"""


def test_vote_of_a_busy_node_does_not_wait_behind_the_mail(sandbox):
    assert sandbox.run(["sh", "-ec", STAND_IN], timeout=60).returncode == 0
    assert sandbox.run(["mailha-vote", "/proc"], timeout=60).returncode == 0
    record = sandbox.run(["cat", "/run/mailha/membership"], timeout=60).stdout
    assert record.split()[-2:] == ["status", "-20"]


@pytest.mark.parametrize("directory, code", [("/proc/", 0), ("/etc", 1)])
def test_vote_needs_no_right_to_raise_its_priority(sandbox, directory, code):
    result = sandbox.run(
        ["setpriv", "--bounding-set=-sys_nice", "mailha-vote", directory], timeout=60
    )
    assert (result.returncode, result.stderr) == (code, "")
