# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha accept-version` on the fake pair. It writes one file, and has no step to interrupt."""

from __future__ import annotations

import pytest
from fake_pair import serving_pair

from mailha.services import release


@pytest.fixture
def pair():
    """Return a pair whose standby has a newer Kopano."""
    pair = serving_pair("kopano")
    for machine, version in (pair.alice, "8.7.25"), (pair.bob, "11.0.2"):
        machine.children.answer(["dpkg-query"], stdout=f"installed {version}\n".encode())
        machine.missing_programs.add("dovecot")
        machine.facts["versions"] = {"Kopano": version}
    return pair


def test_approval_stays_on_its_node_until_it_is_withdrawn(pair):
    command = f"accept-version {pair.site.server[-1].name}"
    for _ in range(2):
        assert "Accepted: Kopano 11.0.2" in pair.run(command, on="bob").out
    pair.bob.power_off()
    pair.bob.power_on()
    assert "Version 11.0.2 is accepted" in pair.run(f"{command} --show", on="bob").out
    assert "No version is accepted" in pair.run(f"{command} --show").out
    assert "Withdrawn" in pair.run(f"{command} --withdraw", on="bob").out
    assert not pair.bob.files.names(release.APPROVAL_DIRECTORY)


def test_the_switchover_that_it_suggests_is_accepted(pair):
    advice = pair.run(f"accept-version {pair.site.server[-1].name}", on="bob").out
    assert "nothing was changed" in pair.run("switchover --yes", on="bob").err
    options = advice.partition("mailha switchover")[2].replace("\\\n", "").splitlines()[0]
    assert pair.run(f"switchover {options} --yes", on="bob").code == 0
    assert pair.cluster.active == "bob"
