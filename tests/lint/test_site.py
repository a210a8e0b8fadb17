# SPDX-License-Identifier: GPL-2.0-or-later
"""`make html` builds the manual, and fails for a dead link or a page that the index lacks."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from formatting import CHECKOUT

from mailha.findings import catalog


def make_html(checkout: Path, site: Path) -> subprocess.CompletedProcess[str]:
    command = ["make", "-C", str(checkout), "html", f"HTMLDIR={site}"]
    return subprocess.run(command, capture_output=True, text=True)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("site")
    result = make_html(CHECKOUT, folder)
    assert result.returncode == 0, result.stderr
    return folder


def test_sphinx_builds_the_manual_with_sidebar_and_search(site: Path) -> None:
    assert "docs/README.html" in (site / "index.html").read_text()
    # This page has no link of its own to the runbooks.
    assert 'href="runbooks-drbd.html"' in (site / "docs/limits.html").read_text()
    search_index = (site / "searchindex.js").read_text()
    pages = [page.stem for page in CHECKOUT.glob("docs/*.md")]
    assert [page for page in pages if f'"docs/{page}"' not in search_index] == []


def test_sphinx_shows_and_links_each_file_of_an_example(site: Path) -> None:
    files = [path for path in CHECKOUT.glob("examples/**/*") if path.is_file()]
    assert len(files) > 90
    for path in files:
        if path.suffix in (".md", ".pyc"):
            continue
        folder = path.parent.parent if path.parent.name == "nodes" else path.parent
        page = site / folder.relative_to(CHECKOUT) / "README.html"
        html = page.read_text()
        assert f"<h2>{path.relative_to(folder)}<" in html, f"{page} does not show {path}"
        links = re.findall(r'href="([./]*_downloads/[^"]+)"', html)
        downloads = [(page.parent / link).read_bytes() for link in links]
        assert path.read_bytes() in downloads, f"link {path} in {folder}/README.md"


def test_sphinx_leaves_no_import_that_fails_in_the_browser(site: Path) -> None:
    assert not re.search("^import ", (site / "_static/scripts/furo.js").read_text(), re.MULTILINE)
    assert "@import" not in (site / "_static/styles/furo.css").read_text()


def test_sphinx_search_has_each_finding_among_the_first_three_results(site: Path) -> None:
    names = sorted({kind.name for kind in catalog.KINDS})
    queries = [*names, *(f"[{name}]" for name in names)]
    command = ["node", str(CHECKOUT / "tests/lint/search.js"), str(site), *queries]
    links = json.loads(subprocess.check_output(command))
    for query in queries:
        assert f"docs/findings#{query.strip('[]')}" in links[query][:3], query
    page = (site / "docs/findings.html").read_text()
    assert [name for name in names if f'<section id="{name}">' not in page] == []


def test_sphinx_fails_for_dead_links_and_an_unlisted_page(tmp_path: Path) -> None:
    checkout = tmp_path / "checkout"
    for file in ("Makefile", "man/html/conf.py", "lib/mailha/__init__.py"):
        (checkout / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(CHECKOUT / file, checkout / file)
    docs = checkout / "docs"
    docs.mkdir()
    (docs / "README.md").write_text("# Index\n## Part\n[Listed](listed.md)\n")
    (docs / "listed.md").write_text(
        "# Listed\n[a](no-page.md) [b](README.md#no-heading) [c](#not-here) [d](no-file.conf)\n"
        "![e](no-picture.svg)\n"
    )
    (docs / "unlisted.md").write_text("# Unlisted\n")
    result = make_html(checkout, tmp_path / "site")
    assert result.returncode != 0
    for name in ("no-page", "no-heading", "not-here", "no-file", "no-picture", "unlisted.md"):
        assert name in result.stderr
