# SPDX-License-Identifier: GPL-2.0-or-later
"""The public names of the agents change only with a review.

Names, defaults and types of parameters and actions are promises: a configuration for the previous
release must keep working. So the repository stores the metadata of every agent, and each change
appears in the diff. Resource agents print these files.
"""

from __future__ import annotations

import difflib
from pathlib import Path

import pytest

from mailha.agent import loading
from mailha.agent import metadata as agent_metadata
from mailha.fencing import metadata

CHECKOUT = Path(__file__).resolve().parents[2]
RECORDED = CHECKOUT / "lib" / "mailha" / "metadata"

OCF_AGENTS = sorted(path.name for path in (CHECKOUT / "agents").iterdir() if path.is_file())
FENCE_AGENTS = sorted(path.name for path in (CHECKOUT / "fence").iterdir() if path.is_file())


def current(name: str) -> str:
    """Return the metadata of an agent as it is now."""
    agent = loading.declaration(name)
    if name in FENCE_AGENTS:
        return metadata.text(agent)
    return agent_metadata.document(agent).decode("ascii")


@pytest.mark.parametrize("name", [*OCF_AGENTS, *FENCE_AGENTS])
def test_metadata_match_the_stored_files(name: str) -> None:
    recorded = (RECORDED / f"{name}.xml").read_text()
    changed = [line for line in difflib.unified_diff(
        recorded.split("\n"), current(name).split("\n"), "recorded", "now", lineterm="", n=0)]
    assert not changed, "\n".join([
        f"the metadata of {name} have changed. If existing configurations still work, run "
        "'make metadata' and commit the result with your change:",
        *changed])


def test_every_stored_agent_still_exists() -> None:
    assert sorted(path.stem for path in RECORDED.glob("*.xml")) == sorted(
        [*OCF_AGENTS, *FENCE_AGENTS])
