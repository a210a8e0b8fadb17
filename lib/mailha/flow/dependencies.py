# SPDX-License-Identifier: GPL-2.0-or-later
"""Test the filters, policy services, LMTP servers and lookup tables that the MTA depends on.

One SMTP session uses only some of them, and its reply does not name the one that has failed.
"""

from __future__ import annotations

import functools
import socket
import struct
from typing import Callable

from mailha.common import errors
from mailha.flow.clients import reply_of, text_of
from mailha.flow.result import (CRITICAL, DELIVERY, FILTER, OK, POLICY, TABLE, UNKNOWN, WARNING,
                                Outcome)
from mailha.node.commands import ChildMissing, ChildTimedOut
from mailha.node.machine import Machine
from mailha.products.postfix.dependencies import Dependency, connect, look_up, services, tables
from mailha.products.postfix.instances import TIMEOUT, PostfixInstance

LOOKUP_KEY = "probe@mailha.invalid"
"""The key that is looked up in each table. No table contains it; the lookup only has to
complete."""

CLOSE_TIMEOUT = 5.0
"""Seconds in which a service should notice that its client has left."""

# Version 6 of the milter protocol, with all actions and steps, as Postfix offers it.
_MILTER_OFFER = struct.pack("!IcIII", 13, b"O", 6, 0x1FF, 0x1FFFFF)
_MILTER_QUIT = struct.pack("!Ic", 1, b"Q")

_NAMES = {FILTER: "the filter", POLICY: "the policy service", DELIVERY: "the LMTP server",
          TABLE: "the table server"}


def tests(machine: Machine, instance: PostfixInstance) -> list[Callable[[], Outcome]]:
    """Return one test for each dependency."""
    return [*(functools.partial(_test_service, instance, dependency)
              for dependency in services(instance)),
            *(functools.partial(_test_table, machine, instance, table)
              for table in tables(instance))]


def _test_service(instance: PostfixInstance, dependency: Dependency) -> Outcome:
    """Make a service react. The kernel accepts connections even for a service that hangs."""
    kind, address = dependency.kind, dependency.address
    name = f"{_NAMES[kind]} at {address}"
    try:
        with connect(instance, address) as connection:
            if not dependency.has_banner and kind != FILTER:
                if _closes(connection):
                    return Outcome(kind, address, OK, f"{name} accepts connections")
                return Outcome(kind, address, UNKNOWN, f"{name} does not react", "restart it")
            banner = ""
            with connection.makefile("rb") as stream:
                if not dependency.has_banner:
                    connection.sendall(_MILTER_OFFER)
                    if stream.read(len(_MILTER_OFFER))[4:5] == b"O":
                        connection.sendall(_MILTER_QUIT)
                        return Outcome(kind, address, OK, f"{name} answers")
                elif (banner := text_of(stream.readline(1000))).startswith("220"):
                    connection.sendall(b"QUIT\r\n")
                    stream.readline(1000)
                    return Outcome(kind, address, OK, f"{name} answers")
        problem = f"answers '{banner}'" if banner else "closes the connection"
    except OSError as error:
        problem = f"does not answer ({reply_of(error)})"
    if dependency.is_optional:
        problem += ", so mail bypasses it"
    return Outcome(kind, address, WARNING if dependency.is_optional else CRITICAL,
                   f"{name} {problem}",
                   "restart the service; 'systemctl --failed' and 'journalctl -e' show which unit "
                   "is down, and why")


def _closes(connection: socket.socket) -> bool:
    """Return True if a service ends an empty session. A request could change its records."""
    connection.settimeout(CLOSE_TIMEOUT)
    try:
        connection.shutdown(socket.SHUT_WR)
        connection.recv(1000)
    except OSError as error:
        return not isinstance(error, socket.timeout)
    return True


def _test_table(machine: Machine, instance: PostfixInstance, table: str) -> Outcome:
    try:
        look_up(machine, instance, table, LOOKUP_KEY)
    except ChildMissing as error:
        return Outcome(TABLE, table, UNKNOWN, error.reason)
    except errors.Failed as error:
        reason = f"timed out after {TIMEOUT:g} s" if isinstance(error, ChildTimedOut) \
            else error.reason
        return Outcome(TABLE, table, CRITICAL, f"cannot read the table {table} ({reason})",
                       "restore the table's file or start its database; test it with "
                       f"'postmap -q x {table}'")
    return Outcome(TABLE, table, OK, f"the table {table} can be read")
