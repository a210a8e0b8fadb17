# SPDX-License-Identifier: GPL-2.0-or-later
"""Each common job has one function: see "Common jobs" in CONTRIBUTING.md."""

import re
from pathlib import Path

import mailha

LIBRARY = Path(mailha.__file__).parent
SOURCES = {str(path.relative_to(LIBRARY)): path.read_text() for path in LIBRARY.rglob("*.py")}


def files_with(pattern):
    return {path for path, source in SOURCES.items() if re.search(pattern, source)}


def test_no_private_name_of_argparse_is_used():
    assert files_with(r"argparse(\.| import )_|parser\._[a-z]") == set()
