# SPDX-License-Identifier: GPL-2.0-or-later
"""The commands that are timed. None of them changes the pair, so they can run in any order.

A task runs up to its plan. bench/failover, bench/restore and bench/spare measure the rest.
"""

from __future__ import annotations

from typing import NamedTuple

from commandtime.pair import ACTIVE, FILES, STANDBY


class Command(NamedTuple):
    """A row of the table.

    codes: the exit codes of a regular run. Where this pair gives a task nothing to do, such as a
        takeover, the refusal is timed.
    """

    line: str
    codes: tuple[int, ...] = (0,)
    node: str = ACTIVE

    @property
    def title(self) -> str:
        """The text in the first column."""
        return self.line if self.node == ACTIVE else f"{self.line} (standby)"

    @property
    def is_ours(self) -> bool:
        """False for the command of another tool, which does the job of the row above it."""
        return self.line.startswith("mailha ")


_EITHER = (0, 1)

_ANY_STATUS = (0, 1, 3)
"""The timer is off, so the last probe may be too old for a verdict."""

VERSION = Command("mailha --version")
CHECK = Command("mailha check", _EITHER)
SWITCHOVER = Command("mailha switchover --dry-run")
PUSH = Command("mailha sync push")

RSYNC = Command(f"rsync -an {FILES}/ {STANDBY}:{FILES}/")

HELP_AND_TAB = (
    Command("mailha help setup"),
    Command("mailha help sync push"),
    Command("mailha complete -- s"),
    Command("mailha complete -- switchover --"),
    Command("mailha complete -- switchover ''"),
)

ALL = (
    VERSION,
    Command("pcs --version"),
    Command("crm --version"),
    *HELP_AND_TAB,
    Command("mailha status", _ANY_STATUS),
    Command("crm_mon -1"),
    Command("pcs status"),
    Command("crm status"),
    Command("mailha status", _ANY_STATUS, STANDBY),
    Command("mailha status --probe", _EITHER),
    CHECK,
    Command("mailha check", _EITHER, STANDBY),
    Command("mailha check --nagios", _EITHER),
    Command("mailha check --facts"),
    Command("mailha check --facts", node=STANDBY),
    Command("mailha here"),
    Command("mailha why", _EITHER),
    Command("mailha prove", _EITHER),
    SWITCHOVER,
    Command("mailha maintenance on --dry-run"),
    Command("mailha setup --dry-run --answers /root/answers", _EITHER),
    Command("mailha update --dry-run", _EITHER),
    Command("mailha grow --dry-run", _EITHER),
    Command("mailha takeover --dry-run", _EITHER),
    Command("mailha replace bob --dry-run", _EITHER),
    Command("mailha restore --dry-run", (2,)),
    Command("mailha drill", (3,)),
    Command("mailha backup -- true"),
    Command("mailha run -- true"),
    Command("mailha schedule"),
    Command("mailha spare", _EITHER),
    Command("mailha accept-version --show dovecot", _EITHER),
    Command("mailha guards show", _EITHER),
    Command("mailha alert test", _EITHER),
    Command("mailha watch"),
    Command("mailha sync status", _EITHER),
    Command("mailha sync diff", _EITHER),
    Command("mailha sync kept"),
    PUSH,
    RSYNC,
)
"""Missing are the commands for Cyrus (mailboxes, storage), and those that only change a machine."""
