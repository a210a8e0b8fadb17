# SPDX-License-Identifier: GPL-2.0-or-later
"""Sphinx's settings for `make html`.

The source directory is the checkout, so the links between the Markdown files work as on a forge.
The pages have no directives of Sphinx: the sidebar is made from the index, docs/README.md.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

from sphinx.application import Sphinx

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

import mailha  # noqa: E402

project = "mailha"
release = mailha.__version__

extensions = ["myst_parser"]
root_doc = "docs/README"
include_patterns = ["*.md", "docs", "docs/*.md", "examples", "examples/*", "examples/**/*.md"]
myst_heading_anchors = 4
highlight_language = "none"
smartquotes = False  # they would turn the two hyphens of an option into a dash

html_theme = "furo"
html_title = f"mailha {release}"
html_show_copyright = False
html_show_sourcelink = False
html_static_path = ["phone.css"]
html_css_files = ["phone.css"]

PAGE_LINK = re.compile(r"\[([^]]+)\]\(([^)#:]+)\.md\)")
"""Matches a link to a whole page."""

START_PAGE = f"""\
<!DOCTYPE html>
<title>{html_title}</title>
<meta http-equiv="refresh" content="0; url={root_doc}.html">
<a href="{root_doc}.html">The manual</a>
"""


def toctree(lines: list[str]) -> str:
    """Return a table of contents that appears only in the sidebar."""
    return "\n".join(["", "```{toctree}", ":hidden:", *lines, "```", ""])


def sidebar(index: str) -> str:
    """Return a part of the sidebar for each heading of the index, with the pages that it links."""
    parts = ""
    for section in index.split("\n## ")[1:]:
        heading, _, text = section.partition("\n")
        lines = [f":caption: {heading}", ""]
        for label, page in PAGE_LINK.findall(text):
            title = " ".join(label.replace("`", "").split())
            lines.append(f"{title} <{page}>")
        parts += toctree(lines)
    return parts


def add_sidebar(app: Sphinx, page: str, source: list[str]) -> None:
    """Append the tables of contents to the index, and to the list of the examples."""
    if page == root_doc:
        source[0] += sidebar(source[0])
    elif page == "examples/README":
        source[0] += toctree([":glob:", "", "*/README"])


def show_example_files(app: Sphinx, page: str, source: list[str]) -> None:
    """Append the text of an example's files to its page. A link alone only offers a download."""
    if not page.startswith("examples/"):
        return
    folder = Path(app.srcdir, page).parent
    for path in sorted([*folder.glob("*"), *folder.glob("nodes/*")]):
        if path.is_file() and path.suffix != ".md":
            name = path.relative_to(folder)
            source[0] += f"\n## {name}\n```{{literalinclude}} {name}\n```\n"


def repair_theme(app: Sphinx, error: Exception | None) -> None:
    """Inline two imports of Debian's furo, which fail in the browser on each page.

    Its script is not loaded as a module, and its style sheet expects Debian's web server.
    """
    if error is not None:
        return
    static = Path(app.outdir, "_static")
    for name, pattern, folder in (
        ("scripts/furo.js", r'^import Gumshoe from "(.+)";', static / "scripts"),
        ("styles/furo.css", r"@import url\(/(javascript/[^)]+)\);", Path("/usr/share")),
    ):
        text = (static / name).read_text(encoding="utf-8")
        if match := re.search(pattern, text):
            imported = (folder / match[1]).read_text(encoding="utf-8")
            (static / name).write_text(text.replace(match[0], imported), encoding="utf-8")


def write_start_page(app: Sphinx, error: Exception | None) -> None:
    """Write index.html, which leads to the index."""
    if error is None:
        Path(app.outdir, "index.html").write_text(START_PAGE)


def setup(app: Sphinx) -> None:
    app.connect("source-read", add_sidebar)
    app.connect("source-read", show_example_files)
    app.connect("build-finished", repair_theme)
    app.connect("build-finished", write_start_page)
