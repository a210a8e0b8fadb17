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
from mailha.tasks.setup import repair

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


def finding_entries() -> dict[str, str]:
    """Return the text below each finding's heading, on one line."""
    sections = [part.partition("\n") for part in findings.render().split("\n### ")[1:]]
    return {name.strip("[]"): " ".join(text.split()) for name, _, text in sections}


def test_each_finding_has_a_heading_a_meaning_and_a_remedy() -> None:
    entries = finding_entries()
    assert list(entries) == sorted({kind.name for kind in catalog.KINDS})
    for name, texts in findings.read_texts().items():
        meaning, remedy = (" ".join(texts[key].split()) for key in ("meaning", "remedy"))
        assert meaning and remedy and entries[name].startswith(f"{meaning} {remedy}")


def test_finding_shows_only_the_effects_that_it_has() -> None:
    entries = finding_entries()
    assert "*" not in entries["not-running"]
    assert entries["disk-missing"].endswith("*Takeover impossible; switchover and drill refused.*")
    assert entries["site-data"].endswith("*Takeover in doubt; switchover refused.*")
    assert entries["no-logins"].endswith("drill refused (standby only).*")
    assert "(for the active node: takeover in doubt; drill refused)" in entries["sbd-not-running"]
    assert entries["degraded"].count("*For config-sync: takeover in doubt;") == 1


def test_setup_is_the_remedy_only_for_findings_that_it_repairs() -> None:
    repaired = {kind.name for kind in (*repair.EXTENDS, *repair.REPAIRS)}
    continued_or_converted = {"mail-moves", "neighbour", "passwords"}
    named = {name for name, texts in findings.read_texts().items()
             if "`mailha setup`" in " ".join(texts["remedy"].split())}
    assert named - repaired == continued_or_converted


def test_finding_without_texts_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    kind = catalog.Kind("brand-new", catalog.OWN, effects.NO_EFFECT)
    monkeypatch.setattr(catalog, "BRAND_NEW", kind, raising=False)
    with pytest.raises(page.PageWrong, match="findings.ini .* brand-new"):
        findings.render()


@pytest.mark.parametrize("key", ["meaning", "remedy", "GUARD_DEGRADED"])
def test_finding_that_lacks_one_text_is_an_error(key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    texts = findings.read_texts()
    del texts["degraded"][key.lower()]
    monkeypatch.setattr(findings, "read_texts", lambda: texts)
    with pytest.raises(page.PageWrong, match=f"lacks '{key}' for degraded"):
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
    except main.UsageError as error:
        assert re.search("are required|expected", str(error)), error
