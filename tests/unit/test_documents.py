# SPDX-License-Identifier: GPL-2.0-or-later
"""The generated pages of docs/ are up to date, and the documented commands exist."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest
import runbooks  # also finds the manual's modules
from manpages import documents, findings, markdown, page

from mailha.cli import main
from mailha.findings import catalog, effects

DOCS = Path(__file__).resolve().parents[2] / "docs"

COMMANDS = sorted({
    command.strip() for path in [DOCS.parent / "README.md", *DOCS.glob("*.md")]
    for command in re.findall(r"(?:^ *|`)mailha ([a-z][^`|>&;#\n]*)",
                              path.read_text().replace("\\\n", " "), re.MULTILINE)
    if command.split()[0] in main.COMMANDS})


@pytest.mark.parametrize("name", documents.render())
def test_generated_page_is_up_to_date(name: str) -> None:
    assert (DOCS / name).read_text() == documents.render()[name], "call 'make metadata'"


def test_parameters_say_which_are_reloadable_and_have_each_description_once() -> None:
    text = " ".join(documents.parameters().split())
    assert "`update_timeout` (default `30min`; reloadable): How long services" in text
    assert "`config_dir` (default `/etc/bm`): BlueMind's configuration directory. " in text
    assert text.count("For manual failover in a cluster without STONITH") == 1
    assert "`manual_node` (not set; reloadable): As for [bluemind](#ocfmailhabluemind)." in text


def test_table_of_findings_has_each_row_of_the_catalog() -> None:
    rows = re.findall(r"^\| `(\S+)` \| .+ \| (.+ \| .+ \| .+) \|$", findings.render(), re.MULTILINE)
    assert [name for name, _ in rows] == sorted(kind.name for kind in catalog.KINDS)
    assert ("disk-missing", "no | no | no") in rows
    assert ("site-data", "in doubt | no | yes") in rows
    assert ("sbd-not-running", "in doubt | no* | no") in rows


def test_finding_without_a_meaning_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    kind = catalog.Kind("brand-new", catalog.OWN, effects.NO_EFFECT)
    monkeypatch.setattr(catalog, "BRAND_NEW", kind, raising=False)
    with pytest.raises(page.PageWrong, match="findings.ini .* BRAND_NEW"):
        findings.render()


def test_manual_section_is_converted_to_markdown() -> None:
    chapters = markdown.chapters(r""".SH RUNBOOKS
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
    assert chapters == {"One's": """`Never use` `systemctl`(1) here (`stop`, above):

```sh
cp -p 'a' \\
```

- **Stop.** First
- `call NAME`"""}


def all_runbooks() -> str:
    return documents.runbooks() + documents.server_runbooks() + documents.drbd_runbooks()


def test_no_command_of_a_runbook_is_split_across_lines() -> None:
    assert [line for line in all_runbooks().splitlines()
            if line.count("`") % 2 and not line.startswith("```")] == []


def test_each_runbook_of_the_manual_pages_is_in_docs_once() -> None:
    titles = {"Split brain", "The copies differ", "When nothing is promoted"}
    for name in runbooks.PAGES:
        titles.update(markdown.chapters(page.render(f"{name}.7")))
    assert sorted(re.findall(r"^## (.*)", all_runbooks(), re.MULTILINE)) == sorted(titles)


def test_each_command_of_the_drbd_runbooks_is_in_docs() -> None:
    named = [block.text for block in runbooks.blocks("mailha-drbd.8") if block.name]
    assert len(named) > 5
    assert [text for text in named if text not in documents.drbd_runbooks()] == []


@pytest.mark.parametrize("command", COMMANDS)
def test_documented_command_is_accepted_by_the_parser(command: str) -> None:
    """A page may name a command without its required arguments."""
    words = shlex.split(command)
    try:
        main.parser(words)[0].parse_args(words)
    except main._UsageError as error:
        assert re.search("is missing|expected", str(error)), error
