# SPDX-License-Identifier: GPL-2.0-or-later
"""Each file in git has an SPDX licence line, and the ledger's exceptions only shrink."""

import subprocess

from formatting import CHECKOUT

from ledger import required

LINE = b"SPDX-License-Identifier: GPL-2.0-or-later"

NOT_OURS_TO_SHAPE = (
    ".python-version",
    "LICENSE",
    "debian/changelog",
    "debian/copyright",
    "debian/source/format",
    "docs/cockpit.png",
)
"""Files whose format has no place for the line."""

RECORDED = ("tests/unit/data/", "lib/mailha/metadata/")
"""Recorded output of programs."""


def git(*arguments):
    command = ["git", "-c", "safe.directory=*", *arguments]
    return subprocess.check_output(command, cwd=CHECKOUT, text=True)


def test_every_file_names_its_licence():
    files = set(git("ls-files").splitlines()) - set(git("ls-files", "--deleted").splitlines())
    ours = [file for file in files if not file.startswith(RECORDED + NOT_OURS_TO_SHAPE)]
    assert len(ours) > 300
    assert [file for file in ours if LINE not in (CHECKOUT / file).read_bytes()[:2000]] == []


def test_exceptions_of_the_ledger_only_shrink():
    file = required.EXCEPTIONS.relative_to(CHECKOUT)
    present = set(required.exceptions(required.EXCEPTIONS.read_text()))
    for commit in git("log", "--format=%H", "--", file).split():
        earlier = required.exceptions(git("show", f"{commit}:{file}"))
        assert present - set(earlier) == set(), "test a new step; do not list it"
