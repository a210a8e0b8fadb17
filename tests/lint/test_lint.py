# SPDX-License-Identifier: GPL-2.0-or-later
"""Check the types and style of the whole checkout, as configured in setup.cfg."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.parametrize("checker", ["mypy", "flake8"])
def test_checker_reports_no_errors(checker: str, tmp_path: Path) -> None:
    options = [f"--cache-dir={tmp_path}"] if checker == "mypy" else []
    result = subprocess.run([sys.executable, "-m", checker, *options], stdout=subprocess.PIPE,
                            cwd=Path(__file__).resolve().parents[2], encoding="utf-8")
    assert result.returncode == 0, result.stdout
