# SPDX-License-Identifier: GPL-2.0-or-later
"""`make html` builds the manual, and fails for a dead link or a page that the index lacks."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

from formatting import CHECKOUT


def make_html(checkout: Path, site: Path) -> subprocess.CompletedProcess[str]:
    command = ["make", "-C", str(checkout), "html", f"HTMLDIR={site}"]
    return subprocess.run(command, capture_output=True, text=True)


def test_sphinx_builds_the_manual_with_sidebar_and_search(tmp_path: Path) -> None:
    result = make_html(CHECKOUT, tmp_path)
    assert result.returncode == 0, result.stderr
    assert "docs/README.html" in (tmp_path / "index.html").read_text()
    # This page has no link of its own to the runbooks.
    assert 'href="runbooks-drbd.html"' in (tmp_path / "docs/limits.html").read_text()
    search_index = (tmp_path / "searchindex.js").read_text()
    pages = [page.stem for page in CHECKOUT.glob("docs/*.md")]
    assert [page for page in pages if f'"docs/{page}"' not in search_index] == []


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
