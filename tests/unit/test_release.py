# SPDX-License-Identifier: GPL-2.0-or-later
"""The version, the changelog and the packages agree."""

import re
from datetime import datetime
from pathlib import Path

import mailha

CHECKOUT = Path(__file__).resolve().parents[2]


def first(pattern, file):
    return re.search(pattern, (CHECKOUT / file).read_text(), re.MULTILINE)[1]


def test_changelog_and_packages_have_the_version_of_the_library():
    assert {
        first(r"^## (\S+),", "CHANGELOG.md"),
        first(r"^mailha \((.*)\)", "debian/changelog"),
        first(r"^Version: *(.*)", "rpm/mailha.spec"),
        first(r"^\* .* - (.*)-1$", "rpm/mailha.spec"),
    } == {mailha.__version__}


def test_changelog_and_packages_have_the_same_release_date():
    date = first(r"^## \S+, (.*)", "CHANGELOG.md")
    assert (date == "unreleased") == (first(r"\) (\w+);", "debian/changelog") == "UNRELEASED")
    of_deb = datetime.strptime(first(r">  \w+, (\d+ \w+ \d+)", "debian/changelog"), "%d %b %Y")
    of_rpm = datetime.strptime(first(r"^\* \w+ (\w+ \d+ \d+)", "rpm/mailha.spec"), "%b %d %Y")
    assert of_deb == of_rpm and date in ("unreleased", f"{of_deb:%F}")
