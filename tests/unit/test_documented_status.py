# SPDX-License-Identifier: GPL-2.0-or-later
"""The whole reports of `mailha status` in the documents are those that the fake pair prints."""

from __future__ import annotations

import re
import textwrap
import time
from pathlib import Path

import pytest
from fake_pair import serving_pair

from mailha.steps.drbd import NAME

DOCS = Path(__file__).resolve().parents[2] / "docs"

DAY = 86400


@pytest.fixture
def pair(monkeypatch):
    """A pair with DRBD, whose standby bob has served for some minutes."""
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "UTC")
        time.tzset()
        pair = serving_pair(mirror=NAME)
        pair.clock.wall_offset += 1150 * DAY + 10 * 3600
        for machine in pair.alice, pair.bob:
            machine.facts["certificates"] = {"/etc/ssl/mail.pem": pair.clock.wall() + 60 * DAY}
        for node in "bob", "alice":
            assert pair.run(f"switchover {node} --yes").code == 0
            pair.clock.sleep(600)
            assert pair.run("watch", on=node).code == 0
        pair.clock.sleep(21)
        yield pair
    time.tzset()


def require_quoted(page, output):
    text = (DOCS / page).read_text()
    quoted = textwrap.indent(f"# mailha status\n{output}", "    ")
    assert f"\n\n{quoted}\n" in text, f"{page} must show:\n{quoted}"


def require_quoted_and_explained(page, output):
    require_quoted(page, output)
    text = (DOCS / page).read_text()
    titles = [line[5:18].strip() for line in output.split("\n\n")[1].splitlines()]
    explained = ", ".join(re.findall(r"^- \*\*(.+?):\*\*", text, re.MULTILINE)).split(", ")
    assert [title for title in titles if title and title not in explained] == []


def test_status_page_shows_a_healthy_pair(pair):
    result = pair.run("status")
    assert result.code == 0
    require_quoted_and_explained("status.md", result.out)


def test_readme_shows_a_healthy_pair(pair):
    first_line = pair.run("status").out.splitlines(keepends=True)[0]
    require_quoted("../README.md", first_line)


def test_troubleshooting_shows_an_active_node_that_has_died_with_its_bmc(pair):
    assert pair.run("watch", on="bob").code == 0
    running = dict(pair.cluster.running)
    pair.alice.power_off(is_clean=False)
    # crm_mon shows a resource on its lost node until that node is fenced.
    pair.cluster.running.update(running)
    pair.clock.sleep(120)
    result = pair.run("status", on="bob")
    assert result.code == 4
    require_quoted_and_explained("troubleshooting.md", result.out)
