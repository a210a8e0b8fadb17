# SPDX-License-Identifier: GPL-2.0-or-later
"""Check the types of the source, and the style of the whole checkout."""

import subprocess
import sys

from formatting import CACHE, CHECKOUT, fetch_ruff


def require_success(*command):
    result = subprocess.run(command, cwd=CHECKOUT, stdout=subprocess.PIPE, text=True)
    assert result.returncode == 0, result.stdout


def test_mypy_reports_no_errors():
    require_success(sys.executable, "-m", "mypy", f"--cache-dir={CACHE / 'mypy'}")


def test_ruff_reports_no_errors():
    """ruff finds only the files that end in .py by itself."""
    programs = []
    for path in CHECKOUT.glob("[a-z]*/*"):
        if path.is_file() and path.read_bytes().startswith(b"#!/usr/bin/python3"):
            programs.append(path)
    assert CHECKOUT / "bin/mailha" in programs
    require_success(fetch_ruff(), "check", "--no-cache", ".", *programs)
