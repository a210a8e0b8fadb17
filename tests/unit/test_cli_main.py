# SPDX-License-Identifier: GPL-2.0-or-later
"""The command line of `mailha`, its exit codes, and output to a broken terminal."""

from __future__ import annotations

import contextlib
import importlib
import io
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any, List

import pytest
from cli_machine import call, kopano, node, widest
from hypothesis import given
from hypothesis import strategies as st

import mailha
from mailha.cli.commands import COMMANDS, GROUPS, module_name
from mailha.cli.main import main, parser, perform
from mailha.console.terminal import Terminal
from mailha.tasks.accept_version import command as accept_version

CHECKOUT = Path(__file__).resolve().parents[2]
PROGRAM = CHECKOUT / "bin/mailha"


def run(*argv: str, **options: Any) -> "subprocess.CompletedProcess[str]":
    """Run the program itself, with the Python of these tests."""
    options.setdefault("stdout", subprocess.PIPE)
    return subprocess.run([sys.executable, "-I", "-B", *map(str, argv)], stderr=subprocess.PIPE,
                          universal_newlines=True, timeout=60, **options)


@pytest.mark.parametrize("topic, word", [
    ("accept-version", "--withdraw"), ("guards", "on|off|show")])
def test_help_of_a_command(topic: str, word: str) -> None:
    result = call(node(), "help", topic)
    assert result.code == 0 and word in result.out and widest(result.out) <= 80


@pytest.mark.parametrize("argv", [["help"], ["help", "prove"], ["help", "sync", "push"], ["-h"]])
def test_help_at_a_terminal_has_no_escape_codes(argv: List[str]) -> None:
    screen, device = os.openpty()
    command = [sys.executable, "-I", "-B", PROGRAM, *argv]
    with subprocess.Popen(command, stdout=device, env={"TERM": "xterm"}):
        os.close(device)
        shown = b""
        with open(screen, "rb", buffering=0) as file, contextlib.suppress(OSError):
            while piece := file.read(4096):         # EIO once the program has ended
                shown += piece
    assert shown.startswith(b"usage: mailha") and b"x1b" not in shown and b"\x1b" not in shown


@pytest.mark.parametrize("argv", [
    ["frobnicate"], ["--frobnicate"], ["help", "me"], ["guards"], ["guards", "maybe"],
    ["guards", "on"], ["guards", "off"], ["guards", "off", "--all", "mail"], ["accept-version"],
    ["accept-version", "one", "two"], ["accept-version", "--show", "--withdraw", "mail"],
    ["guards", "on", "mail", "--services"], ["guards", "off", "--forc", "mail"],
    ["guards", "\udcff"], ["a\nb"]])
def test_usage_error_is_one_line_and_exits_with_2(
        argv: List[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    result = call(node(kopano("mail")), *argv)
    assert result.code == 2 and result.out == ""
    assert result.err.count("\n") == 1 and "; see 'mailha" in result.err


@pytest.mark.parametrize("argv, words", [
    (["frobnicate"],
     f"'frobnicate' is not one of {', '.join(COMMANDS)}, help; see 'mailha --help'"),
    (["help", "me"], f"'me' is not one of {', '.join(COMMANDS)}, help; see 'mailha --help'"),
    (["help", "sync", "me"], "'me' is not one of pair, status, diff, push, pause, resume, "
                             "accept-generation, kept, restore; see 'mailha sync --help'"),
    (["help", "storage", "me"], "unrecognized arguments: me; see 'mailha storage --help'"),
    (["guards"], "the following arguments are required: on|off|show|repair; see 'mailha guards"),
    (["guards", "maybe"], "argument on|off|show|repair: invalid choice: 'maybe'")])
def test_unknown_word_error_lists_the_valid_words(argv: List[str], words: str) -> None:
    assert call(node(), *argv).err.startswith(f"mailha: {words}")


@pytest.mark.parametrize("argv, place", [
    (["--bogus"], "mailha"), (["-x", "guards", "show"], "mailha"),
    (["help", "--bogus"], "mailha help"), (["storage", "--bogus"], "mailha storage"),
    (["accept-version", "mail", "--bogus"], "mailha accept-version"),
    (["sync", "--bogus", "status"], "mailha sync"),
    (["sync", "pair", "--bogus=1"], "mailha sync pair"),
    (["guards", "on", "mail", "--bogus"], "mailha guards on")])
def test_unknown_option_points_to_the_help_of_its_command(argv: List[str], place: str) -> None:
    [wrong] = [word for word in argv if word.startswith("-")]
    result = call(node(), *argv)
    assert (result.code,
            result.err) == (2, f"mailha: unrecognized arguments: {wrong}; see '{place} --help'\n")


@pytest.mark.parametrize("words", [[], *([name] for name in COMMANDS), ["guards", "on"],
                                   ["guards", "off"], ["sync", "pair"], ["sync", "restore"]])
def test_help_command_equals_help_option(words: List[str],
                                         capsys: pytest.CaptureFixture[str]) -> None:
    result = call(node(), "help", *words)
    assert (result.code, result.err) == (0, "")
    assert call(node(), *words, "--help").code == 0
    assert result.out == capsys.readouterr().out


def test_help_lists_each_command_within_80_columns() -> None:
    text = call(node(), "help").out
    listed = {title: re.findall(r"^  (\S+)  ", body, re.MULTILINE)
              for title, body in re.findall(r"^(\w.*):\n((?:  .*\n)+)", text, re.MULTILINE)}
    assert list(listed)[:-1] == list(GROUPS) and listed["every day"][0] == "status"
    assert "spare" in listed["after a failure"] and "spare" in listed["setting up"]
    assert sorted(name for title in GROUPS for name in listed[title]) == sorted(
        [*COMMANDS, "spare"])
    assert widest(text) < 80


@pytest.mark.parametrize("name", ["guards", "sync"])
def test_help_of_a_command_points_to_the_help_of_its_verbs(name: str) -> None:
    assert f"'mailha help {name} VERB'" in call(node(), "help", name).out


@pytest.mark.parametrize("name", COMMANDS)
def test_only_the_named_command_is_loaded(name: str) -> None:
    module = importlib.import_module(module_name(name))
    parsers = parser(["help", name])[1]
    assert parsers[name].get_default("run") is module.run
    assert all(parsers[other].get_default("run") is None for other in COMMANDS if other != name)


@pytest.mark.parametrize("argv", [
    ["accept-version", "mail"], ["accept-version", "--withdraw", "mail"], ["guards", "on", "mail"],
    ["guards", "off", "mail"], ["guards", "off", "--all"]])
def test_changing_commands_need_root(argv: List[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    machine = node(kopano("mail"))
    before = dict(machine.files.content)
    result = call(machine, *argv)
    assert (result.code, result.out) == (1,
                                         "") and "needs root" in result.err and "sudo" in result.err
    assert machine.files.content == before and machine.systemd.reloads == 0


@pytest.mark.parametrize("argv", [["accept-version", "--show", "mail"], ["guards", "show"]])
def test_read_only_commands_need_no_root(argv: List[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert call(node(kopano("mail")), *argv).code == 0


def test_an_interruption_ends_without_a_traceback(monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupted(*arguments: Any) -> None:
        raise KeyboardInterrupt
    monkeypatch.setattr(accept_version, "run", interrupted)
    assert call(node(), "accept-version", "--show", "mail") == (130, "", "mailha: interrupted\n")


def test_internal_error_is_one_line_with_its_location(monkeypatch: pytest.MonkeyPatch) -> None:
    def buggy(*arguments: Any) -> None:
        raise ZeroDivisionError("a line\nand another")
    monkeypatch.setattr(accept_version, "run", buggy)
    err = io.StringIO()
    machine: Any = node()
    assert perform(["accept-version", "--show", "mail"], machine, Terminal(None, err)) == 1
    assert re.fullmatch(r"mailha: internal error: ZeroDivisionError at .*: a line and another; "
                        r"please report this bug to the authors of mailha\n", err.getvalue())


def test_deeply_nested_input_is_no_internal_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accept_version, "run", lambda *_: json.loads("[" * 1_000_000))
    err = io.StringIO()
    assert perform(["accept-version", "--show", "mail"], node(), Terminal(None, err)) == 1
    assert "nested too deeply" in err.getvalue() and "internal error" not in err.getvalue()


@given(st.lists(st.one_of(st.sampled_from(["guards", "accept-version", "on", "off", "show", "--all",
                                           "--services", "--show", "help", "mail"]), st.text()),
                min_size=1, max_size=5))
def test_no_command_line_ends_in_a_traceback(argv: List[str]) -> None:
    out, err = io.StringIO(), io.StringIO()
    machine: Any = node()
    code = perform(argv, machine, Terminal(out, err))
    assert code in (0, 1, 2) and "internal error" not in err.getvalue()
    assert bool(err.getvalue()) == (code != 0) or "warning" in err.getvalue()


# The terminal

class Full(io.StringIO):
    """A stream on a full disk."""

    def flush(self) -> None:
        raise OSError(28, "No space left on device")


class Ascii(io.StringIO):
    """A terminal that supports only ASCII."""

    def write(self, text: str) -> int:
        text.encode("ascii")
        return super().write(text)


def test_full_disk_on_stdout_is_reported_after_the_command() -> None:
    err = io.StringIO()
    machine: Any = node()
    assert perform(["guards", "show"], machine, Terminal(Full(), err)) == 1
    assert err.getvalue() == ("mailha: the command succeeded, but cannot write to stdout: No "
                              "space left on device\n")


def test_non_ascii_text_is_escaped_on_an_ascii_terminal() -> None:
    out = Ascii()
    Terminal(out, None).say("the resource 'größe'")
    assert out.getvalue() == "the resource 'gr\\xf6\\xdfe'\n"


def test_errors_are_one_printable_line() -> None:
    err = io.StringIO()
    Terminal(None, err).error("two\nlines, \x1b[31mred, and a byte \udcff")
    assert err.getvalue() == "mailha: two lines, \\x1b[31mred, and a byte \\xff\n"


def test_prose_is_wrapped_and_commands_are_not() -> None:
    out = io.StringIO()
    terminal = Terminal(out, None)
    terminal.say("word " * 40)
    terminal.items([("a", "word " * 40), ("long", "short")])
    assert widest(out.getvalue()) < 80
    terminal.line("x" * 100)
    assert widest(out.getvalue()) == 100
    assert "\na     word" in out.getvalue() and "\nlong  short\n" in out.getvalue()


@pytest.mark.parametrize("arguments, descriptors, code", [
    ("help", "0<&- 1>&- 2>&-", 0), ("guards show", "| :", 0), ("guards", "2>&-", 2),
    ("help", ">/dev/full", 1)])
def test_closed_standard_files_do_not_change_the_exit_code(arguments: str, descriptors: str,
                                                           code: int
                                                           ) -> None:
    command = f"{sys.executable} -I -B {PROGRAM} {arguments}"
    result = subprocess.run(["bash", "-c", f"set -o pipefail; {command} {descriptors}"], timeout=60,
                            stdout=subprocess.PIPE, stderr=subprocess.PIPE, universal_newlines=True)
    assert result.returncode == code
    assert result.stderr.count("\n") == (descriptors == ">/dev/full"), result.stderr


# The location of the library

NO_SITE_PACKAGES = "-S"
"""An option of Python that hides a mailha which pip has installed."""


def test_program_works_through_a_symlink(tmp_path: Path) -> None:
    (tmp_path / "mailha").symlink_to(PROGRAM)
    assert run(tmp_path / "mailha", "--version").stdout == f"mailha {mailha.__version__}\n"


def test_program_in_another_root_loads_the_library_of_that_root(tmp_path: Path) -> None:
    program, library = tmp_path / "usr/sbin/mailha", tmp_path / "usr/lib/ocf/lib/mailha/cli"
    program.parent.mkdir(parents=True)
    shutil.copy(PROGRAM, program)
    library.mkdir(parents=True)
    (library / "main.py").write_text("def main(): print('the other library')\n")
    (tmp_path / "link").symlink_to(program)
    assert run(NO_SITE_PACKAGES, tmp_path / "link").stdout == "the other library\n"


def test_missing_library_is_reported(tmp_path: Path) -> None:
    shutil.copy(PROGRAM, tmp_path / "mailha")
    result = run(NO_SITE_PACKAGES, tmp_path / "mailha", "--version")
    assert result.returncode == 1 and result.stderr.count("\n") == 1
    assert "cannot load the mailha library" in result.stderr and "install" in result.stderr


@pytest.mark.parametrize("line, meant", [
    ("stauts", "status"), ("Status", "status"), ("wyh", "why"), ("switch", "switchover"),
    ("help bakup", "backup"), ("frobnicate", "")])
def test_misspelt_command_gets_did_you_mean(line: str, meant: str) -> None:
    result = call(node(), *line.split())
    assert result.code == 2
    assert f"did you mean '{meant}'?" in result.err if meant else "did you" not in result.err


@pytest.mark.parametrize("request_line, argv", [
    ("mailha check --facts", ["check", "--facts"]),
    ("mailha check --facts --with /etc/shadow", ["sync", "receive"]),
    ("mailha switchover --yes", ["sync", "receive"])])
def test_peer_gets_only_an_allowed_command(monkeypatch, request_line: str, argv: List[str]) -> None:
    def perform_instead(given: List[str], *_: object) -> None:
        raise SystemExit(list(given))

    monkeypatch.setenv("SSH_ORIGINAL_COMMAND", request_line)
    monkeypatch.setattr("mailha.cli.main.perform", perform_instead)
    monkeypatch.setattr("gc.set_threshold", lambda *_: None)
    with pytest.raises(SystemExit) as end:
        main(["sync", "receive"])
    assert end.value.code == argv
