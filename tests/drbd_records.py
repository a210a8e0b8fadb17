# SPDX-License-Identifier: GPL-2.0-or-later
"""What the real drbdsetup and drbdadm print, in each state of a resource.

    output("standby dead, writes suspended")                  # drbd.STATUS on alice
    answer("new disks", "bob", "drbdadm up mail").stderr

alice is the primary, and bob the standby. tests/lab/drbd_states.py produces the states, and
tests/lab/test_kernels_states.py compares the records with a real DRBD. Do not edit them by hand.
"""

from __future__ import annotations

import functools
import re
from pathlib import Path
from typing import NamedTuple

from mailha.node import drbd

FILE = Path(__file__).parent / "unit/data/drbd/8.4.txt"

STATUS = " ".join(drbd.STATUS)

HEAD = "# SPDX-License-Identifier: GPL-2.0-or-later\n# See tests/drbd_records.py.\n"

_RECORD = re.compile(r"^=== ([^\n]*) \| (\w+)# ([^\n]*)\n(.*?)^--- exit (\d+)\n(.*?)(?=^=== |\Z)",
                     re.MULTILINE | re.DOTALL)  # fmt: skip


class Answer(NamedTuple):
    code: int
    stdout: str
    stderr: str


@functools.cache
def records(file: Path = FILE) -> dict[tuple[str, str, str], Answer]:
    """Return the answers by state, node and command, in the order of their recording."""
    answers = {}
    for state, node, command, stdout, code, stderr in _RECORD.findall(file.read_text()):
        answers[state, node, command] = Answer(int(code), stdout, stderr)
    return answers


def render(answers: dict[tuple[str, str, str], Answer], head: str = HEAD) -> str:
    """Return the text of a file with these answers."""
    text = head
    for (state, node, command), (code, stdout, stderr) in answers.items():
        text += f"=== {state} | {node}# {command}\n{stdout}--- exit {code}\n{stderr}"
    return text


def answer(state: str, node: str = "alice", command: str = STATUS) -> Answer:
    """Return what a command has answered."""
    return records()[state, node, command]


def output(state: str, node: str = "alice", command: str = STATUS) -> str:
    """Return what a command has printed on its standard output."""
    return answer(state, node, command).stdout


@functools.cache
def find(**wanted: str) -> tuple[str, str]:
    """Return the first state and node in which each `drbdadm VERB mail` has printed its line.

    wanted: as in role="Primary/Secondary", dstate="UpToDate/Diskless".
    """
    for state, node, command in records():
        if command == STATUS and all(
            output(state, node, f"drbdadm {verb} mail") == f"{line}\n"
            for verb, line in wanted.items()
        ):
            return state, node
    raise AssertionError(f"no record has {wanted}: add that state to tests/lab/drbd_states.py")


def percent_done(command: str = STATUS) -> str:
    """Return the progress that alice has shown in the state "syncing"."""
    return output("syncing", command=command).partition("done:")[2].split()[0]
