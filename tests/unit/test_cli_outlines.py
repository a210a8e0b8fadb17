# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha help` and Tab completion say what the real parsers say, without importing them."""

import subprocess
import sys
from pathlib import Path

import pytest

from mailha.cli import main, outlines
from mailha.cli.commands import COMMANDS, module_name


def test_stored_outlines_are_those_of_the_parsers():
    assert Path(outlines.FILE).read_text() == main.render_outlines() + "\n", "call 'make metadata'"


@pytest.mark.parametrize("command", COMMANDS)
def test_help_from_an_outline_is_that_of_the_parser(command):
    real = main.parser([command])[0]
    verbs = main.find_subparser(real, [command]).subparsers_by_name
    for words in [[command], *([command, verb] for verb in verbs.keys())]:
        outlined = main.parser(words, is_outline=True)[0]
        expected = main.find_subparser(real, words).format_help()
        assert main.find_subparser(outlined, words).format_help() == expected
    outlined = main.parser([command], is_outline=True)[1][command]
    assert list(outlined.subparsers_by_name) == list(verbs)


@pytest.mark.parametrize(
    "argv,shown", [(["help", "setup"], "--answers"), (["complete", "--", "setup", "--"], "--undo")]
)
def test_help_and_completion_do_not_load_the_command(argv, shown):
    script = (
        f"import sys; sys.path[:0] = {sys.path!r}; from mailha.cli import main; "
        "main.perform(sys.argv[1:], main.Machine(), main.terminal.standard()); print(*sys.modules)"
    )
    words = subprocess.check_output([sys.executable, "-c", script, *argv], text=True).split()
    assert shown in words
    assert module_name("setup") not in words
