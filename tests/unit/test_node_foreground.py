# SPDX-License-Identifier: GPL-2.0-or-later
"""A real script behind ForegroundProgram, at a real terminal."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest

WRAPPER = """
import fcntl, pathlib, signal, termios
from mailha.node.foreground import ForegroundProgram
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
for number in (signal.SIGINT, signal.SIGHUP):    # the test runner may ignore them
    signal.signal(number, signal.SIG_DFL)
result, program = pathlib.Path("result").absolute(), ForegroundProgram(["./script"])
with program.receiving_signals():
    result.write_text(str(program.run(lambda: None)))
"""

ENDINGS = {
    "answer": (lambda child, terminal: terminal.write(b"42\n"), 42),
    "Ctrl-C": (lambda child, terminal: terminal.write(b"\x03"), 130),
    "hangup": (lambda child, terminal: child.send_signal(signal.SIGHUP), 129),
    "kill": (lambda child, terminal: child.terminate(), 143),
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_script_has_the_terminal_and_its_end_is_seen(tmp_path, ending):
    script = tmp_path / "script"
    script.write_text("test -t 1 && echo ready; read code </dev/tty; exit $code\n")
    script.chmod(0o755)
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    master, slave = os.openpty()
    child = subprocess.Popen(
        [sys.executable, "-c", WRAPPER],
        cwd=tmp_path,
        env=environment,
        stdin=slave,
        stdout=slave,
        start_new_session=True,
    )
    os.close(slave)
    end, code = ENDINGS[ending]
    with open(master, "r+b", buffering=0) as terminal:
        assert terminal.readline().strip() == b"ready"
        end(child, terminal)
        child.wait(120)
    assert (tmp_path / "result").read_text() == str(code)
