# SPDX-License-Identifier: GPL-2.0-or-later
"""The program, called as: java -I -S /usr/lib/bluemind-standin/run UNIT CLASS [PIDFILE]."""

from __future__ import annotations

import os

from . import installed, settings
from .life import Life, give_up
from .roles import DATA, in_background, open_ports


def main(arguments: "list[str]") -> None:
    """Run a service until it is stopped.

    arguments: its unit, its class, and its PID file.
    """
    unit, pid_file = arguments[0], "".join(arguments[2:3])
    life = Life(settings.read(unit))
    if pid_file:
        with open(pid_file, "w", encoding="ascii") as file:
            file.write(f"{os.getpid()}\n")
    try:
        later = open_ports(unit, installed.text(installed.VERSION), life)
    except OSError as error:
        give_up(f"{unit}: {error}")
    life.begin()
    in_background(later)
    life.end(lambda: _tidy_up(unit))


def _tidy_up(unit: str) -> None:
    """Remove the files that only a killed process leaves behind. That file is a guess."""
    if unit == "bm-elasticsearch" and os.path.exists(f"{DATA[unit]}/es.pid"):
        os.unlink(f"{DATA[unit]}/es.pid")
