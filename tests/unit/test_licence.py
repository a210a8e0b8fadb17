# SPDX-License-Identifier: GPL-2.0-or-later
"""Each file has an SPDX licence line."""

from __future__ import annotations

import fnmatch
import os
from pathlib import Path
from typing import Iterator

CHECKOUT = Path(__file__).resolve().parents[2]

LINE = b"SPDX-License-Identifier: GPL-2.0-or-later"

NOT_OURS_TO_SHAPE = ("LICENSE", "debian/changelog", "debian/copyright", "debian/source/format",
                     "docs/cockpit.png")
"""Files whose format has no place for the line."""

RECORDED = ("tests/unit/data/", "lib/mailha/metadata/")
"""Recorded output of programs."""

IGNORED = [line.rstrip("/") for line in (CHECKOUT / ".gitignore").read_text().splitlines()
           if not line.startswith("#")]
"""The patterns of the files that git ignores."""


def files() -> Iterator[str]:
    """Yield every source file of the checkout."""
    for directory, folders, names in os.walk(CHECKOUT):
        place = os.path.relpath(directory, CHECKOUT)
        folders[:] = [folder for folder in folders
                      if folder != ".git" and not ignored(place, folder)]
        for name in names:
            path = os.path.normpath(os.path.join(place, name))
            if path not in NOT_OURS_TO_SHAPE and not path.startswith(RECORDED) \
                    and name != ".git" and not ignored(place, name):
                yield path


def ignored(place: str, name: str) -> bool:
    """Return True if git ignores a name in a folder."""
    path = os.path.normpath(os.path.join(place, name))
    return any(fnmatch.fnmatch(path if "/" in pattern else name, pattern) for pattern in IGNORED)


def test_every_file_names_its_licence() -> None:
    known = list(files())
    assert len(known) > 300
    assert [path for path in known
            if LINE not in (CHECKOUT / path).read_bytes()[:2000]] == []
