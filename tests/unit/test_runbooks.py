# SPDX-License-Identifier: GPL-2.0-or-later
"""The runbooks: tests run their commands, and each page uses the right resource names."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import List, Set

import pytest
import runbooks

from mailha.products.catalog import MAIL_SERVERS
from mailha.products.product import Product

TESTS = Path(__file__).resolve().parents[1]
EXAMPLES = TESTS.parent / "examples"

NAMING = re.compile(r"(?:-r|grep|accept-version(?: --restored)?|guards on|mailha storage|"
                    r"resource (?:stop|start|disable|enable)|configure delete|for \w+ in)"
                    r"((?: [\w{},]+)+)")
"""Matches a command and the resources that it names."""


def example(page: str) -> str:
    """Return the folder of the example whose resource names a page uses."""
    return (runbooks.MANUAL / f"{page}.7.in").read_text().rpartition("examples/")[2].strip() \
        .replace("\\-", "-")


def resources(folder: str) -> Set[str]:
    """Return the resources and groups of an example."""
    text = (EXAMPLES / folder / "cluster.crm").read_text()
    return set(re.findall(r"^(?:primitive|group) (\S+)", text, re.MULTILINE))


def named(page: str) -> List[str]:
    """Return the resources that the commands of a page name."""
    words = " ".join(names for block in runbooks.blocks(page)
                     for names in NAMING.findall(block.text))
    return subprocess.run(["bash", "-c", f"echo {words}"], stdout=subprocess.PIPE, text=True,
                          check=True).stdout.split()


@pytest.mark.parametrize("page", runbooks.PAGES)
def test_block_names_are_unique(page: str) -> None:
    names = [block.name for block in runbooks.blocks(page)]
    assert len(names) > 20 and len(set(names)) == len(names) and all(names)


def test_every_marked_block_is_run_by_a_test() -> None:
    known = {block.name for page in runbooks.PAGES for block in runbooks.blocks(page)
             if block.must_run}
    tests = "".join(path.read_text() for folder in ("lab", "contract")
                    for path in (TESTS / folder).glob("*.py"))
    assert len(known) > 40
    assert sorted(name for name in known if f'"{name}"' not in tests) == []


@pytest.mark.parametrize("page", runbooks.PAGES)
def test_page_names_only_resources_of_its_example(page: str) -> None:
    own_resources = resources(example(page))
    assert len(named(page)) > 10 and set(named(page)) <= own_resources
    others = set().union(*map(resources, map(example, runbooks.PAGES))) - own_resources
    mentioned = re.findall(r"\w+_\w+", " ".join(block.text for block in runbooks.blocks(page)))
    assert others.intersection(mentioned) == set()


@pytest.mark.parametrize("server", MAIL_SERVERS, ids=lambda server: str(server.name))
def test_page_uses_the_resource_names_of_setup(server: Product) -> None:
    name = server.agent.name
    assert runbooks.script("maintenance.clear", f"mailha-{name}").endswith(f" -r {name}\n")
    assert f"mailha guards on {server.resource};" in runbooks.script("replace.guards",
                                                                     f"mailha-{name}")


def test_every_runbook_is_part_of_the_manual() -> None:
    pages = "".join((runbooks.MANUAL / f"{page}.7.in").read_text() for page in runbooks.PAGES)
    for path in (runbooks.MANUAL / "sections/runbooks").glob("*.in"):
        assert f"@SECTION runbooks/{path.stem}@" in pages


def test_script_replaces_whole_words_and_can_swap_names() -> None:
    assert runbooks.script("no-power.confirm", bob="alice", alice="bob") == \
        "stonith_admin --confirm alice\n"
    script = runbooks.script("night.fencing")
    assert "\\-" not in script and "\\\n    -t" in script
    assert runbooks.script("maintenance.back.pcs", standby="x") == "pcs node unstandby bob\n"


@pytest.mark.parametrize("page", runbooks.PAGES)
def test_every_marked_block_is_found_and_is_valid_shell(page: str) -> None:
    blocks = runbooks.blocks(page)
    marks = re.findall(r"(?:PLAYED|CHECKED) (\S+)", runbooks.manual.render(f"{page}.7"))
    assert sorted(marks) == sorted(block.name for block in blocks)
    subprocess.run(["bash", "-n"], input="".join(block.text for block in blocks), text=True,
                   check=True)


def test_every_block_that_a_test_runs_is_in_the_manual() -> None:
    known = {block.name for page in runbooks.PAGES for block in runbooks.blocks(page)}
    chapters = "|".join({name.partition(".")[0] for name in known if "." in name})
    tests = "".join(path.read_text() for path in (TESTS / "lab").glob("*.py"))
    assert set(re.findall(rf'"((?:{chapters})\.(?!md")[a-z.-]+)"', tests)) - known == set()
