# SPDX-License-Identifier: GPL-2.0-or-later
"""The manual pages exist, render cleanly at 80 columns, and quote the code's messages."""

from __future__ import annotations

import ast
import functools
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Dict, Iterator, List, Tuple

import pytest
import runbooks
from mailha.products.catalog import MAIL_SERVERS
from twonode import image
from twonode.bare import BareSandbox

CHECKOUT = Path(__file__).resolve().parents[2]

OCF_AGENTS = sorted(path.name for path in (CHECKOUT / "agents").iterdir() if path.is_file())
FENCE_AGENTS = sorted(path.name for path in (CHECKOUT / "fence").iterdir() if path.is_file())
PAGES = [*(f"ocf_mailha_{name}.7" for name in OCF_AGENTS),
         *(f"{name}.8" for name in FENCE_AGENTS), "mailha.8", "mailha-alert.8",
         "mailha-drbd.8", "mailha-prove.8", "mailha-status.8", "mailha-vote.8", "mailha-why.8",
         *sorted({f"mailha-{server.agent.name}.7" for server in MAIL_SERVERS}.union(
             f"{name}.7" for name in runbooks.PAGES))]

FINGERPRINT = "certificate_sha256="
"""Precedes a word of 64 characters, which fits into no line."""

ERRORS = re.compile(r"^@ERROR (.*)@$", re.MULTILINE)

LIMIT = 60.0


@pytest.fixture(scope="module")
def pages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory with all pages."""
    directory = tmp_path_factory.mktemp("man")
    subprocess.run([sys.executable, "-I", CHECKOUT / "man/generate", directory], check=True,
                   timeout=LIMIT)
    return directory


@pytest.fixture(scope="module")
def rendered(pages: Path) -> Iterator[Dict[str, "subprocess.CompletedProcess[str]"]]:
    """The output and warnings of man for each page, on a terminal of 80 columns."""
    with BareSandbox(image.ensure(os.environ.get("LAB_SUITE", "bookworm"))) as machine:
        results = {}
        for page in pages.iterdir():
            machine.path(f"/tmp/{page.name}").write_text(page.read_text())
            results[page.name] = machine.run(
                ["/bin/sh", "-c", f"man --warnings -l /tmp/{page.name} | col -bx"], timeout=LIMIT,
                environment={"MANWIDTH": "80", "LC_ALL": "C.UTF-8", "MANPAGER": "cat"})
        yield results


def test_there_is_a_page_for_every_agent_and_for_the_tool(pages: Path) -> None:
    assert sorted(page.name for page in pages.iterdir()) == sorted(PAGES)


@pytest.mark.parametrize("page", PAGES)
def test_page_renders_in_80_columns_without_warnings(
        rendered: "Dict[str, subprocess.CompletedProcess[str]]", page: str) -> None:
    result = rendered[page]
    assert result.returncode == 0 and result.stderr == ""
    assert [line for line in result.stdout.splitlines()
            if len(line) > 80 and FINGERPRINT not in line] == []
    synopsis = [] if re.match(r"mailha-.*\.7$", page) else ["SYNOPSIS"]
    for heading in ("NAME", *synopsis, "DESCRIPTION", "SEE ALSO"):
        assert f"\n{heading}\n" in result.stdout


@pytest.mark.parametrize("agent", OCF_AGENTS)
def test_page_lists_every_parameter_of_its_agent(pages: Path, agent: str) -> None:
    from mailha.agent import loading
    declared = loading.declaration(agent)
    text = (pages / f"ocf_mailha_{agent}.7").read_text()
    for parameter in declared.parameters:
        assert f"\\fB{parameter.name}\\fR" in text


@pytest.mark.parametrize("agent", FENCE_AGENTS)
def test_option_with_a_default_is_not_shown_as_required(pages: Path, agent: str) -> None:
    text = (pages / f"{agent}.8").read_text()
    assert "default reboot." in text and "Required." not in text


def test_long_comment_is_refilled(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise each wrapped line would leave a few words on an extra line."""
    monkeypatch.syspath_prepend(str(CHECKOUT / "man"))
    from manpages import roff
    words = "word " * 18
    assert roff.fitted(f"# {words}which\n# goes on.\n# Another sentence.\n# name  {words}\n"
                       f"#              and more.\n# other  it is.\n#     a command\n"
                       f"    params one={'1' * 40} two={'2' * 40} \\\n        three=3") == [
        f"# {'word ' * 14}".rstrip(), "# word word word word which goes on.", "# Another sentence.",
        f"# name  {'word ' * 13}".rstrip(), f"#{' ' * 14}word word word word word and more.",
        "# other  it is.", "#     a command",
        f"    params one={'1' * 40} \\", f"        two={'2' * 40} \\", "        three=3"]


EXAMPLES = [path for path in sorted(CHECKOUT.glob("examples/*/*"))
            if path.name.endswith((".crm", ".pcs.sh"))]


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_wrapping_does_not_change_an_example(example: Path) -> None:
    sys.path.insert(0, str(CHECKOUT / "man"))
    from manpages import roff
    text = example.read_text()
    lines = roff.fitted(text)
    assert [line for line in lines if len(line) > roff.WIDTH and FINGERPRINT not in line] == []
    assert joined("\n".join(lines)) == joined(text)


def joined(text: str) -> List[List[str]]:
    """Return the words of each command, and of all comments one after the other."""
    comments = [word for line in text.splitlines() if line.lstrip().startswith("#")
                for word in line.split() if word != "#"]
    code = "\n".join(line for line in text.splitlines() if not line.lstrip().startswith("#"))
    return [comments, *(line.split() for line in code.replace("\\\n", " ").splitlines())]


def documented() -> List[Tuple[str, str]]:
    """Return each message that a page documents, with the name of its file."""
    messages = [(path.name, message)
                for path in sorted((CHECKOUT / "man").rglob("*.in"))
                for message in ERRORS.findall(path.read_text())]
    assert len(messages) > 50
    page = CHECKOUT / "docs/troubleshooting.md"
    frequent = page.read_text().partition("## Frequent messages")[2].partition("\n## ")[0]
    more = re.findall(r"^- `([^`]+)`:", frequent, re.MULTILINE)
    assert more
    return messages + [(page.name, message) for message in more]


@functools.lru_cache(maxsize=None)
def strings() -> str:
    """Return every string of the library, one per line, with NUL for each f-string field."""
    texts = []
    for path in (CHECKOUT / "lib/mailha").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.JoinedStr):
                texts.append("".join(str(part.value) if isinstance(part, ast.Constant) else "\0"
                                     for part in node.values))
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                texts.append(node.value)
    return "\n".join(" ".join(text.split()) for text in texts)


@pytest.mark.parametrize("file, message", documented())
def test_documented_message_exists_in_the_code(file: str, message: str) -> None:
    sys.path.insert(0, str(CHECKOUT / "man"))
    from manpages import roff
    parts = [part for part in roff.PLACEHOLDER.split(message) if part.strip(" ':,")]
    assert parts, f"{message} is nothing but placeholders"
    # A message may also contain fields that are usually empty.
    pattern = r"[^\n]*".join(re.escape(part.strip()).replace(r"\ ", "\0? ") for part in parts)
    assert re.search(pattern, strings()), \
        f"{file}: the code no longer has the message \"{message}\": quote the current text"


@pytest.mark.parametrize("page", [page for page in PAGES if not page.startswith("mailha")])
def test_agent_page_has_errors_and_examples(pages: Path, page: str) -> None:
    text = (pages / page).read_text()
    heads = re.findall(r"^\.S[HS] (.*)$", text, re.MULTILINE)
    assert {"ERRORS", "EXAMPLES", "When not to use it"} <= set(heads)
    assert re.findall(r"^@[A-Z].*", text, re.MULTILINE) == []
