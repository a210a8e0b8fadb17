# SPDX-License-Identifier: GPL-2.0-or-later
"""At a terminal, a slow command says what it is doing, and leaves no trace of that."""

import contextlib
import os
import re
import subprocess
import sys

import pytest
from fake_pair import serving_pair

from mailha.common import activity
from mailha.tasks import unit

PROGRAM = f"""
import fcntl, os, sys, termios
sys.path[:0] = {sys.path!r}
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
from mailha.cli import main, prove
from mailha.common import activity
from mailha.console import questions

def wait():
    os.read(int(os.environ["GO"]), 1)

def be_slow():
    activity._line.silent_since -= 60
    activity._line.refresh()

def run(machine, terminal, options):
    exec(os.environ["WORK"])

prove.run = run
main.main()
"""

ERASE = "\r\x1b[K"


class Screen:
    """`mailha prove` at a terminal. work: the statements that replace its work."""

    def __init__(self, work, *options, stdout=None):
        self._terminal, device = os.openpty()
        reader, self._go = os.pipe()
        self.text = ""
        self.process = subprocess.Popen(
            [sys.executable, "-c", PROGRAM, "prove", *options],
            stdin=device,
            stdout=stdout or device,
            stderr=device,
            env={"GO": str(reader), "WORK": work},
            pass_fds=[reader],
            start_new_session=True,
        )
        os.close(device)
        os.close(reader)

    def expect(self, text):
        while text not in self.text:
            self.text += os.read(self._terminal, 4096).decode()

    def type(self, text):
        os.write(self._terminal, text.encode())

    def finish(self):
        """Let the work go on, and return all that was written."""
        os.close(self._go)
        with contextlib.suppress(OSError):  # EIO once the program has ended
            self.expect("\0")
        os.close(self._terminal)
        assert self.process.wait() == 0, self.text
        return self.text


def remains(text):
    """Return what stays on the screen."""
    return re.sub(r"[^\n]*\r\x1b\[K", "", text).replace("\r\n", "\n")


def test_silent_command_shows_its_purpose_until_it_prints():
    screen = Screen("wait(); terminal.line('result')")
    screen.expect("mailha prove: simulate every failure of a cluster configuration (")
    assert remains(screen.finish()) == "result\n"


def test_line_is_erased_when_the_command_ends():
    text = Screen("with activity.doing('asking bob'): be_slow()").finish()
    assert "asking bob (6" in text and remains(text) == ""


def test_note_is_escaped_and_fits_on_one_line():
    text = Screen(r"activity.note('a\n' + 'x' * 200); be_slow()").finish()
    assert "xxx" in text and "\n" not in text
    assert max(map(len, text.split(ERASE))) == 79


def test_question_is_not_overwritten():
    work = (
        "be_slow(); readline = sys.stdin.readline; "
        "sys.stdin.readline = lambda read=readline: be_slow() or read(); "
        "terminal.line(questions.read('name:', ''))"
    )
    screen = Screen(work)
    screen.expect("? name: ")
    screen.type("anna\n")
    assert remains(screen.finish()) == "? name: anna\nanna\n"


@pytest.mark.parametrize("options,stdout", [(["--json"], None), ([], subprocess.PIPE)])
def test_output_for_a_program_gets_no_line(options, stdout):
    screen = Screen("be_slow()", *options, stdout=stdout)
    with screen.process:
        assert screen.finish() == ""


@pytest.mark.parametrize("is_shown", [True, False])
def test_follower_of_a_task_shows_its_note_in_place_of_empty_reports(monkeypatch, is_shown):
    machine, lines, notes = serving_pair().machines["alice"], [], []
    log = ["alice: switch over to bob", "  [0:10] in progress", "  [0:20] 3 of 4 files"]
    machine.files.make_directory(unit.DIRECTORY)
    machine.files.write_atomic(unit.LOG, "\n".join([*log, ""]).encode())
    states = iter([["switchover"], []])
    monkeypatch.setattr(unit, "running_task_arguments", lambda machine: next(states))
    monkeypatch.setattr(activity, "is_shown", lambda: is_shown)

    def wait_for_the_cluster():
        activity.note("stopping imapd on alice, 40 s")
        return []

    monkeypatch.setattr(unit, "_announce", lambda machine, name: None)
    unit.run_steps(machine, wait_for_the_cluster, print)
    activity.note("")
    with activity.passed_to(notes.append):
        unit.follow(machine, lines.append)
    assert notes == ["stopping imapd on alice, 40 s", ""]
    assert lines == ([log[0], log[2]] if is_shown else log)


def test_line_does_not_mix_with_the_output_of_a_spares_restore():
    work = """
import subprocess
from mailha.tasks.spare import proof

def restore(command, finished=subprocess.CompletedProcess([], 0, stderr=""), **options):
    be_slow()
    os.write(1, b"carol: install the packages\\n")
    return finished

subprocess.run = restore
be_slow()
proof.restore("copy", [])
"""
    assert f"{ERASE}carol: install the packages\r\n" in Screen(work).finish()
