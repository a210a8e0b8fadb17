# SPDX-License-Identifier: GPL-2.0-or-later
"""The README is short, names the main parts first, and creates the resources of the example."""

from __future__ import annotations

import re
from pathlib import Path
from xml.etree import ElementTree

import pytest

CHECKOUT = Path(__file__).resolve().parents[2]
README = (CHECKOUT / "README.md").read_text()
EXAMPLE = (CHECKOUT / "examples/bluemind5-shared-storage/cluster.pcs.sh").read_text()

FIRST_SCREEN = "\n".join(README.splitlines()[:24])


def advertised_operations(agent: str) -> list[str]:
    """Return the operations that pcs takes from an agent's meta-data, in the words of pcs."""
    words = []
    metadata = ElementTree.parse(CHECKOUT / f"lib/mailha/metadata/{agent}.xml")
    for action in metadata.iter("action"):
        if action.attrib["name"] not in ("start", "stop", "monitor"):
            continue
        words.append(action.attrib["name"])
        words.append(f"interval={action.get('interval', '0s')}")
        words.append(f"timeout={action.attrib['timeout']}")
        if action.get("depth", "0") != "0":
            words.append(f"OCF_CHECK_LEVEL={action.attrib['depth']}")
    return words


def test_readme_is_short() -> None:
    assert len(README.splitlines()) <= 170


@pytest.mark.parametrize(
    "word", ["BlueMind", "Kopano", "Cyrus", "NFS", "config-sync", "IPMI", "lab/demo", "tests/run"]
)
def test_first_screen_names_each_main_part_and_command(word: str) -> None:
    assert word in FIRST_SCREEN


@pytest.mark.parametrize("resource", ["bluemind_guard", "bluemind_services"])
def test_resource_equals_that_of_the_example(resource: str) -> None:
    [line] = re.findall(rf"(?m)^pcs -f draft.xml resource create {resource} (.*)", README)
    agent, *options = line.split()
    operations = advertised_operations(agent.removeprefix("ocf:mailha:"))
    [expected] = re.findall(rf"--no-default-ops {resource} (.*)", EXAMPLE.replace("\\\n", ""))
    assert [agent, "op", *operations, *options] == expected.split()
