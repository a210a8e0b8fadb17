# SPDX-License-Identifier: GPL-2.0-or-later
"""A node of the pair that runs no command, and returns the output that the test has set."""

from __future__ import annotations

import itertools
import signal

from mailha.pair.node import CommandFailed, Node, NodeUnreachable, ProgramResult
from mailha.steps.transitions import SNAPSHOT


class ScriptedNode(Node):
    """A node with fixed outputs. A remote function counts as a command with the function's name.

    outputs: the output or exception of a command, by a substring of it. ran: all commands with
    their input.
    """

    def __init__(self, name, outputs=()):
        super().__init__(None, name)
        self.outputs = {SNAPSHOT: "<snapshot/>", **dict(outputs)}
        self.ran = []
        self.before_command = lambda: None

    @property
    def log(self):
        return "\n".join(self.ran)

    def run(self, argv, *, stdin="", timeout=0, accept=(0,)):
        script = " ".join(argv)
        self.before_command()
        self.ran.append(f"{script}\n{stdin}")
        output = next((output for part, output in self.outputs.items() if part in script), "")
        if isinstance(output, Exception):
            raise output if isinstance(output, NodeUnreachable) else CommandFailed(str(output))
        return output.strip() if isinstance(output, str) else output

    def attempt(self, argv, *, stdin="", timeout=0, watched=""):
        try:
            return ProgramResult(0, self.run(argv, stdin=stdin), "")
        except CommandFailed as error:
            return ProgramResult(1, "", str(error))

    def read(self, path):
        result = self.attempt(["cat", path])
        return None if result.code else result.stdout

    def call(self, function, *, timeout=0, **arguments):
        return self.run([function.__name__])


def interrupted_at_each_command(make, act):
    """Call act(pair) repeatedly, and start to send signals one command later each time.

    make: returns a new pair of scripted nodes. Yields each pair after its KeyboardInterrupt.
    """
    for number in (signal.SIGINT, signal.SIGHUP):       # Ctrl-C, and a closed terminal
        before = signal.signal(number, signal.default_int_handler)
        try:
            for moment in itertools.count():
                pair, count = make(), itertools.count()
                for node in pair.nodes:
                    node.before_command = lambda: next(count) >= moment \
                        and signal.raise_signal(number)
                try:
                    act(pair)
                except KeyboardInterrupt:
                    yield pair
                else:
                    assert 0 < next(count) == moment, "an interruption was lost"
                    break
        finally:
            after = signal.signal(number, before)
        assert after is signal.default_int_handler
