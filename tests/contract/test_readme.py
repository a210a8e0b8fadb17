# SPDX-License-Identifier: GPL-2.0-or-later
"""The commands in the README and in docs/ work, and no link is broken."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path
from typing import Iterator, Set

import pytest

from packaging_tools import machine_with_tools
from twonode.bare import BareSandbox

CHECKOUT = Path(__file__).resolve().parents[2]
README = (CHECKOUT / "README.md").read_text()
PAGES = sorted([*CHECKOUT.glob("*.md"), *CHECKOUT.glob("examples/**/*.md"),
                *CHECKOUT.glob("docs/*.md")])

LIMIT = 600


@pytest.fixture(scope="module")
def node() -> Iterator[BareSandbox]:
    """A machine with the cluster's tools, and the checkout in /checkout."""
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    with machine_with_tools() as sandbox:
        for folder in ("agents", "bin", "completions", "docs", "examples", "fence", "lib", "man",
                       "units"):
            shutil.copytree(CHECKOUT / folder, sandbox.path("/checkout") / folder,
                            ignore=shutil.ignore_patterns("__pycache__"))
        for file in ("Makefile", "README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"):
            shutil.copy(CHECKOUT / file, sandbox.path("/checkout") / file)
        yield sandbox


@pytest.fixture(scope="module")
def installed(node: BareSandbox) -> BareSandbox:
    """The machine after the commands of the README's chapter "Install"."""
    block = re.search(r"```sh\n(.*?)```", README, re.DOTALL)
    assert block is not None
    result = node.run(["sh", "-e", "-c", f"cd /checkout\n{block.group(1)}\nrm -r /checkout"],
                      timeout=LIMIT, check=True)
    assert "'mailha setup'" in result.stdout.splitlines()[-1], "the next step is not named"
    return node


@pytest.mark.parametrize("agent", sorted(path.name for path in (CHECKOUT / "agents").iterdir()))
def test_pacemaker_finds_installed_resource_agent(
        installed: BareSandbox, agent: str) -> None:
    result = installed.run(["crm_resource", "--show-metadata", f"ocf:mailha:{agent}"],
                           timeout=LIMIT)
    assert result.returncode == 0, result.stderr
    assert f'<resource-agent name="{agent}"' in result.stdout


@pytest.mark.parametrize("agent", sorted(path.name for path in (CHECKOUT / "fence").iterdir()))
def test_pacemaker_finds_installed_fence_agent(
        installed: BareSandbox, agent: str) -> None:
    result = installed.run(["stonith_admin", "--metadata", "--agent", agent], timeout=LIMIT)
    assert result.returncode == 0, result.stderr
    assert f'<resource-agent name="{agent}"' in result.stdout


def test_installed_library_is_compiled(installed: BareSandbox) -> None:
    library = installed.path("/usr/lib/ocf/lib/mailha")
    sources = list(library.rglob("*.py"))
    assert len(sources) == len(list(library.rglob("*.pyc"))) > 10


def test_installed_tool_finds_library(installed: BareSandbox) -> None:
    result = installed.run(["mailha", "--version"], timeout=LIMIT)
    assert (result.returncode, result.stderr) == (0, "")


@pytest.mark.parametrize("command", ["lab/demo", "tests/run", "lab/lab", ".ci/run"])
def test_command_is_executable(command: str) -> None:
    assert os.access(CHECKOUT / command, os.X_OK)


def test_readme_has_one_command_each_for_demo_and_tests() -> None:
    lines = [line.strip() for line in README.splitlines()
             if re.match("    (sudo |lab/|tests/)", line)]
    assert lines == ["lab/demo dovecot", "tests/run"]


def test_continuous_integration_calls_the_test_command() -> None:
    assert " tests/run all\n" in (CHECKOUT / ".ci/run").read_text()


def anchors(page: Path) -> Set[str]:
    """Return the names that GitHub gives to the headings of a page."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")
            for heading in re.findall(r"^#+ (.*)$", text, re.MULTILINE)}


@pytest.mark.parametrize("page", PAGES, ids=lambda path: str(path.relative_to(CHECKOUT)))
def test_no_link_is_broken(page: Path) -> None:
    for target, anchor in re.findall(r"\]\(([^)#:]*)(?:#([^)]*))?\)", page.read_text()):
        path = page.parent / target if target else page
        assert path.exists(), target
        assert not anchor or anchor in anchors(path), f"{target}#{anchor}"


def test_readme_links_to_an_index_of_every_page() -> None:
    assert "(docs/README.md)" in README
    index = (CHECKOUT / "docs/README.md").read_text()
    pages = {page.name for page in CHECKOUT.glob("docs/*.md")} - {"README.md"}
    assert [name for name in pages if f"({name})" not in index] == []


BY_HAND = (CHECKOUT / "docs/by-hand.md").read_text()


def test_example_configurations_are_installed(installed: BareSandbox) -> None:
    folders = re.findall(r"`(\w+-(?:shared-storage|drbd|buddies))`", BY_HAND)
    copy = re.findall(r"^(?:cp|python3) /usr/share/doc/.*", BY_HAND, re.MULTILINE)
    assert len(copy) == 2 and len(folders) == 7
    files = " ".join(f"cluster/{folder}/cluster.{form}" for folder in folders
                     for form in ("crm", "pcs.sh"))
    script = ["cd /tmp", *copy, f"ls {files}", "cluster/scripts/move_data.py --help"]
    installed.run(["sh", "-ec", "\n".join(script)], timeout=LIMIT, check=True)
