# SPDX-License-Identifier: GPL-2.0-or-later
"""What the scripts share: they run programs, show their changes, and ask before they make them."""

from __future__ import annotations

import argparse
import difflib
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path
from typing import Callable

EXAMPLES = Path(__file__).resolve().parents[1]


def create_parser(description: str | None) -> argparse.ArgumentParser:
    """Return a parser with the option that each script has."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--yes", action="store_true", help="do not ask")
    return parser


def run(*command: str | Path) -> str:
    """Return the output of a program. Its error messages go to the terminal."""
    words = [str(word) for word in command]
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True).stdout


def ask(options: argparse.Namespace, question: str) -> None:
    """End the script unless the administrator agrees."""
    if not options.yes and input(f"{question} [y/n] ").strip().lower() not in ("y", "yes"):
        sys.exit("Nothing was changed.")


def read(path: Path) -> str:
    """Return the text of a file, which may be missing. Bytes that are no UTF-8 are preserved."""
    return path.read_text("utf-8", "surrogateescape") if path.exists() else ""


def show_difference(old: str, new: str) -> None:
    """Print the lines that are removed and added, without comments and passwords."""
    for line in difflib.ndiff(_settings(old), _settings(new)):
        if line.startswith(("-", "+")):
            print("   ", re.sub(r"(?i)(passw\w*\s*[:=]).*", r"\1 ...", line))


def _settings(text: str) -> list[str]:
    lines = [line.strip() for line in text.splitlines()]
    return [line for line in lines if line and not line.startswith(("#", "//"))]


def start(main: Callable[[], None]) -> None:
    """Run a script, and turn each failure into one line."""
    sys.stdout.reconfigure(errors="replace", line_buffering=True)  # type: ignore[union-attr]
    os.umask(0o022)
    try:
        main()
    except subprocess.CalledProcessError as error:
        sys.exit(f"'{shlex.join(error.cmd)}' has failed; remove the cause, and repeat the script")
    except OSError as error:
        sys.exit(f"{error.filename}: {error.strerror}")
    except EOFError:
        sys.exit("\nNothing was changed, because no answer came; --yes does not ask.")
    except KeyboardInterrupt:
        sys.exit("\nThe script was interrupted; repeat it.")
