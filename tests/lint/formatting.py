# SPDX-License-Identifier: GPL-2.0-or-later
"""Run `ruff format` on each Python file that unformatted.txt does not list: see `make format`.

Debian 12 has no ruff, so the first run fetches the version that pyproject.toml names from PyPI.
"""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]

CACHE = Path.home() / ".cache/mailha"
"""Not in the checkout, whose owner could not remove what root has written there."""


def unformatted():
    lines = Path(__file__).with_name("unformatted.txt").read_text().splitlines()
    return {CHECKOUT / line for line in lines if not line.startswith("#")}


def formatted():
    files = set()
    for folder in ("lib", "lab", "bench", "man", "packages", "tests", "examples"):
        files.update((CHECKOUT / folder).rglob("*.py"))
    return sorted(files - unformatted())


def fetch_ruff():
    version = re.search(r'required-version = "(.*)"', (CHECKOUT / "pyproject.toml").read_text())[1]
    program = CACHE / f"ruff{version}"
    if not program.exists():
        program.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=program.parent) as directory:
            pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--quiet"]
            subprocess.run([*pip, "install", "--target", directory, program.name], check=True)
            Path(directory, "bin/ruff").rename(program)
    return program


def run(*options):
    command = [fetch_ruff(), "format", "--no-cache", *options, *formatted()]
    return subprocess.run(command, cwd=CHECKOUT).returncode


if __name__ == "__main__":
    sys.exit(run())
