# SPDX-License-Identifier: GPL-2.0-or-later
"""kopano-server's use of MariaDB: persistent connections, creation and upgrade."""

from __future__ import annotations

import contextlib
import importlib
import queue
from typing import Any, Callable, Dict, Iterator, List, Optional, Tuple

from . import journal, schema
from .configuration import Settings
from .release import Release

# PyMySQL has no types, hence Any. It is imported late, so that the services without a database, and
# the unit tests, do not need it.
_UNKNOWN_DATABASE = 1049
_CONNECT_SECONDS = 10

# Kopano reconnects only after these errors (measured). PyMySQL's error 2003 is 2002 in Kopano's
# library.
_KILLED, _CANNOT_CONNECT, _GONE_AWAY, _LOST = 1927, 2003, 2006, 2013

_REVISION_WITH_ALTER = 71

Row = Tuple[Any, ...]


class DatabaseDown(Exception):
    """MariaDB cannot be reached, refuses, or broke off."""


class DatabaseMissing(DatabaseDown):
    """MariaDB answers, but has no such database."""


class DatabaseNewer(Exception):
    """The data was written by a newer release than this one."""


class Connection:
    """One persistent connection to MariaDB, with one transaction per ``with`` block.

    Every failure of the database raises DatabaseDown. A missing database raises DatabaseMissing.
    """

    def __init__(self, settings: Settings, release: Release, *,
                 without_database: bool = False) -> None:
        self._driver: Any = importlib.import_module("pymysql")
        self.last_id = 0
        self._heals_after = {_KILLED, _GONE_AWAY, _LOST}
        if release.reconnects_after_refusal:
            self._heals_after.add(_CANNOT_CONNECT)
        self._options: Dict[str, Any] = {
            "user": settings["mysql_user"], "password": settings["mysql_password"],
            "charset": "utf8mb4", "connect_timeout": _CONNECT_SECONDS}
        if settings["mysql_socket"]:
            self._options["unix_socket"] = settings["mysql_socket"]
        else:
            self._options.update(host=settings["mysql_host"], port=settings.number("mysql_port"))
        if not without_database:
            self._options["database"] = settings["mysql_database"]
        self._connect()

    def _connect(self) -> None:
        try:
            self._connection = self._driver.connect(**self._options)
        except self._driver.err.MySQLError as error:
            self._refusal = error.args
            kind = DatabaseMissing if error.args[0] == _UNKNOWN_DATABASE else DatabaseDown
            raise kind(str(error.args[1])) from error
        self._refusal = (_LOST, "Lost connection")      # the error if it does not respond

    @property
    def is_dead(self) -> bool:
        """True after an error from which the connection never recovers."""
        return self._refusal[0] not in self._heals_after

    def __enter__(self) -> Connection:
        try:
            self._connection.ping(reconnect=False)
        except (AttributeError, self._driver.err.MySQLError, OSError):
            if self.is_dead:
                raise DatabaseDown(str(self._refusal[1])) from None
            self._connect()
        return self

    def __exit__(self, kind: object, value: object, trace: object) -> None:
        if kind is None:
            self.commit()
        else:
            # Closing without commit rolls back.
            self.close()

    def close(self) -> None:
        """Close it; the next ``with`` opens it again."""
        with contextlib.suppress(self._driver.err.MySQLError, OSError):
            self._connection.close()

    def run(self, statement: str, values: Row = ()) -> List[Row]:
        """Run one statement and return its rows."""
        try:
            with self._connection.cursor() as cursor:
                cursor.execute(statement, values or None)
                rows: List[Row] = list(cursor.fetchall())
                self.last_id = int(cursor.lastrowid or 0)
                return rows
        except (self._driver.err.MySQLError, OSError) as error:
            raise DatabaseDown(str(error)) from error

    def commit(self) -> None:
        """Make what was done so far durable: MariaDB runs with flush at every commit."""
        try:
            self._connection.commit()
        except (self._driver.err.MySQLError, OSError) as error:
            raise DatabaseDown(str(error)) from error


class Connections:
    """The connections of the running server: one for each thread.

    A thread that the database has refused once, as with "Too many connections", has no connection
    until the server is restarted. The other threads work as before (measured: 2 and 3 were left).
    Idle threads take the calls in turn, also calls that need no database (ECThreadPool.cpp).
    """

    # The default of "threads" in server.cfg.
    _COUNT = 8

    def __init__(self, settings: Settings, release: Release,
                 log: Callable[[int, str], None]) -> None:
        self._log = log
        self._free: queue.Queue[Connection] = queue.Queue()
        for _ in range(self._COUNT):
            self._free.put(Connection(settings, release))

    @contextlib.contextmanager
    def transaction(self) -> Iterator[Connection]:
        """Lend a connection for one transaction."""
        connection = self._free.get()
        try:
            with connection:
                yield connection
        except DatabaseDown as error:
            self._log(journal.ERROR, f"SQL [00000000] Failed: {error}, Query Size: 182")
            raise
        finally:
            self._free.put(connection)

    def take_turn(self) -> bool:
        """Give the next idle thread a call without SQL; return False if that thread is dead."""
        try:
            connection = self._free.get_nowait()
        except queue.Empty:
            return True
        self._free.put(connection)
        return not connection.is_dead


def create(settings: Settings, release: Release) -> None:
    """Create the database with a new server GUID, without confirmation (measured).

    With an unmounted or wrong disk, all mail then seems to have vanished.
    """
    name = settings["mysql_database"].replace("`", "")
    connection = Connection(settings, release, without_database=True)
    with connection:
        connection.run(f"CREATE DATABASE IF NOT EXISTS `{name}` CHARACTER SET utf8mb4")
        connection.run(f"USE `{name}`")
        for statement in schema.statements(release):
            connection.run(statement)
    connection.close()


def newest_version(connection: Connection) -> Tuple[int, ...]:
    """Return release and revision that last upgraded the database, as five numbers."""
    rows = connection.run(
        "SELECT major, minor, micro, revision, databaserevision FROM versions"
        " ORDER BY databaserevision DESC, major DESC, minor DESC, micro DESC, revision DESC"
        " LIMIT 1")
    return tuple(int(number) for number in rows[0]) if rows else (0, 0, 0, 0, 0)


def pending_upgrade(connection: Connection, release: Release) -> bool:
    """Return whether ``release`` has to upgrade the database; DatabaseNewer if it cannot."""
    version = newest_version(connection)
    own = (*release.numbers, release.database_revision)
    if version > own:
        raise DatabaseNewer(
            f"Database version ({','.join(map(str, version))}) is newer than the server version "
            f"({','.join(map(str, own))})")
    return version < own


def upgrade(connection: Connection, release: Release) -> None:
    """Upgrade the database. Waits for the table locks of other clients.

    Only the step to revision 71 changes a table (measured from 70 to 118).
    """
    if newest_version(connection)[4] < _REVISION_WITH_ALTER <= release.database_revision:
        connection.run("ALTER TABLE settings COMMENT = 'revision 71'")
        connection.commit()
    connection.run(schema.version(release, release.database_revision))
    connection.commit()


def setting(connection: Connection, name: str) -> Optional[bytes]:
    """Return a value of the table ``settings``."""
    rows = connection.run("SELECT value FROM settings WHERE name = %s", (name,))
    return bytes(rows[0][0]) if rows else None
