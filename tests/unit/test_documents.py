# SPDX-License-Identifier: GPL-2.0-or-later
"""The pages of docs/ that are made of other sources are as those are now."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest
import runbooks  # noqa: F401 (finds the manual's modules)
from manpages import documents, markdown

from mailha.cli import main

DOCS = Path(__file__).resolve().parents[2] / "docs"

COMMANDS = sorted({
    found.strip() for page in [DOCS.parent / "README.md", *DOCS.glob("*.md")]
    for found in re.findall(r"(?:^ *|`)mailha ([a-z][^`|>&;#\n]*)", page.read_text(), re.MULTILINE)
    if found.split()[0] in main.COMMANDS})


@pytest.mark.parametrize("name", ["runbooks.md", "parameters.md"])
def test_a_page_that_is_made_is_current(name: str) -> None:
    assert (DOCS / name).read_text() == documents.render()[name], "call 'make metadata'"


def test_a_chapter_of_a_manual_page_is_markdown() -> None:
    said = markdown.chapters(r""".SH RUNBOOKS
.SS One\(aqs
.\" PLAYED some.thing
.B Never use
.BR systemctl (1)
here
.RB ( stop ,
above):
.PP
.EX
cp \-p 'a' \e
.EE
.IP \(bu 2
.B Stop.
First
.IP \(bu 2
.BI "call " NAME
.SH SEE ALSO
""")
    assert said == {"One's": """`Never use` `systemctl`(1) here (`stop`, above):

```sh
cp -p 'a' \\
```

- **Stop.** First
- `call NAME`"""}


def test_no_command_of_a_runbook_is_split_across_lines() -> None:
    assert [line for line in documents.runbooks().splitlines()
            if line.count("`") % 2 and not line.startswith("```")] == []


@pytest.mark.parametrize("command", COMMANDS)
def test_the_tool_knows_each_command_that_a_page_names(command: str) -> None:
    """A page may name one without what belongs to it."""
    words = shlex.split(command)
    try:
        main.parser(words)[0].parse_args(words)
    except main._WrongUsage as wrong:
        assert re.search("is missing|expected", str(wrong)), wrong
