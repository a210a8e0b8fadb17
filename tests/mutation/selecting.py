# SPDX-License-Identifier: GPL-2.0-or-later
"""A plugin of pytest that runs only the tests in the JSON file $SELECTED, in that order."""

import json
import os
from pathlib import Path

SELECTED = json.loads(Path(os.environ["SELECTED"]).read_text())


def pytest_collection_modifyitems(items):
    by_name = {item.nodeid: item for item in items}
    items[:] = [by_name[name] for name in SELECTED if name in by_name]
