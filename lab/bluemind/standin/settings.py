# SPDX-License-Identifier: GPL-2.0-or-later
"""The test settings of a stand-in, in /etc/bluemind-standin/UNIT: lines "key = value".

They are read at each start: exit_at_start (a code) and stop_seconds.
"""

from __future__ import annotations

import os

DIRECTORY = "/etc/bluemind-standin"


def read(unit: str) -> "dict[str, str]":
    """Return the current settings of a unit; empty if there is no file."""
    try:
        with open(os.path.join(DIRECTORY, unit), encoding="utf-8") as lines:
            pairs = [line.partition("=") for line in lines if not line.startswith("#")]
    except FileNotFoundError:
        return {}
    return {key.strip(): value.strip() for key, equals, value in pairs if equals}
