# SPDX-License-Identifier: GPL-2.0-or-later
"""Shell scripts that leave a Kopano server with dead threads, through its real MariaDB."""

from __future__ import annotations

# Opens the store of SYSTEM once in each thread of an idle server, and prints how many calls failed.
COUNT_DEAD_THREADS = """PYTHONPATH=/usr/lib/kopano-standin python3 -B - <<'END_OF_PROGRAM'
from standin import link
session, dead = link.Session("default:", "test"), 0
for _ in range(8):
    try:
        session.open_store()
    except link.ServerRefused:
        dead += 1
print(dead)
END_OF_PROGRAM
"""

_KILL = """mariadb -NBe "SELECT CONCAT('KILL ', id, ';') FROM information_schema.processlist
    WHERE user = 'kopano' ORDER BY id LIMIT {count}" | mariadb --force || :
"""

_ALTER = """mariadb -NBe "SELECT CONCAT('ALTER USER kopano@', QUOTE(host), ' ACCOUNT {state};')
    FROM mysql.user WHERE user = 'kopano'" | mariadb
"""

CUT_OFF = _ALTER.format(state="LOCK") + _KILL.format(count=999)
LET_IN = _ALTER.format(state="UNLOCK")


def refuse(threads: int, meanwhile: str = COUNT_DEAD_THREADS) -> str:
    """Return a script that ends the connections of some threads, and refuses new ones for a while.

    meanwhile: the script that runs during the refusal. A thread dies if it gets a call then.
    """
    return _ALTER.format(state="LOCK") + _KILL.format(count=threads) + meanwhile + "\n" + LET_IN
