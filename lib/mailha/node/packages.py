# SPDX-License-Identifier: GPL-2.0-or-later
"""Query and compare the versions of installed packages.

The comparison exists to keep older software away from data that a newer version has written. So it
differs from a package manager's ordering in two ways. The epoch (the "1:" in "1:10.0.6") is
ignored, because it makes a lower version count as newer and would hide exactly the downgrade that
must be detected. The package revision ("-0+deb12u1") is ignored, because it only marks a rebuild of
the same software.
"""

from __future__ import annotations

import re

from mailha.common import errors
from mailha.node.commands import ChildFailed, ChildMissing
from mailha.node.machine import Machine

_DPKG = ("dpkg-query", "-W", "-f", "${db:Status-Status} ${Version}\\n")
_RPM = ("rpm", "-q", "--qf", "installed %{VERSION}-%{RELEASE}\\n")
# In these dpkg states, the files of the reported version are on disk.
_INSTALLED_STATES = frozenset(("installed", "unpacked", "half-configured", "triggers-awaited",
                               "triggers-pending"))


class VersionUnreadable(errors.Failed):
    """A string is not a valid version."""


class PackageQueryFailed(errors.Failed):
    """A package database is not responding, so the state of the package is unknown."""


def version(machine: Machine, package: str, timeout: float) -> Version | None:
    """Return the installed version of a package, or None if neither dpkg nor rpm has it.

    timeout: the total time allowed for querying both databases, in seconds.

    Raises errors.NotInstalled if the installation was interrupted. Raises PackageQueryFailed if a
    database does not respond, as happens on an overloaded node. That is a separate error because
    NotInstalled would ban the resource from the node.
    """
    deadline = machine.clock.monotonic() + timeout
    last_error = None
    for index, query in enumerate((_DPKG, _RPM)):
        query_timeout = max(0.1, (deadline - machine.clock.monotonic()) / (2 - index))
        try:
            installed = _query(machine, (*query, package), package, query_timeout)
        except ChildFailed as error:
            last_error = error
            continue
        if installed is not None:
            return installed
    if last_error is not None:
        raise PackageQueryFailed(f"cannot determine the version of {package}: {last_error.reason}",
                                 remedy=last_error.remedy or "check whether the node is overloaded")
    return None


def _query(machine: Machine, query: tuple[str, ...], package: str, timeout: float
           ) -> Version | None:
    """Return the version in one database, or None. Raises ChildFailed if the query fails."""
    try:
        result = machine.children.run(query, timeout=timeout)
    except ChildMissing:
        return None
    except ChildFailed as error:
        # Both dpkg-query and rpm exit with 1 for an unknown package.
        if error.exit_code == 1:
            return None
        raise
    for line in reversed(result.stdout.decode("utf-8", "replace").splitlines()):
        state, _, text = line.strip().partition(" ")
        if state == "half-installed":
            raise errors.NotInstalled(f"the package {package} {text} is half installed",
                                      remedy="reinstall it")
        if state in _INSTALLED_STATES:
            try:
                return Version(text)
            except errors.MailhaError:
                return None
    return None


class Version:
    """A version such as "8.7.25.0-0+123.1" or "1:10.0.6+maria~deb12".

    Only the upstream version is compared, number by number (4.10 is newer than 4.9). Other
    characters compare as in Debian, so "11.0~beta" is older than "11.0". Versions that differ only
    in the epoch, the revision or a trailing ".0" are equal, although their text differs.

    Raises VersionUnreadable if the text does not begin with a number.
    """

    def __init__(self, text: str) -> None:
        self.text = text.strip()
        match = re.fullmatch(r"(?:([0-9]+):)?([0-9][A-Za-z0-9.+~^_]*)(-[A-Za-z0-9.+~^_-]*)?",
                             self.text, re.ASCII)
        if match is None or len(self.text) > 256:
            raise VersionUnreadable(f"'{self.text[:80]}' is not a valid version",
                                    remedy="expected a version such as 8.7.25.0-0+123.1")
        self.software = match.group(2)
        self._key = _sort_key(self.software)

    @property
    def release(self) -> tuple[int, int]:
        """The major and the minor version. A change in either counts as a new release."""
        numbers = [int(number) for number in re.findall(r"[0-9]+", self.software)[:2]]
        return numbers[0], numbers[1] if len(numbers) > 1 else 0

    def older(self, other: Version) -> bool:
        """Return True if this version is older than the other one."""
        return self._key < other._key

    def newer_release(self, other: Version) -> bool:
        """Return True if this version belongs to a newer release than the other one."""
        return self.release > other.release

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Version) and self._key == other._key

    def __lt__(self, other: Version) -> bool:
        return self._key < other._key

    def __hash__(self) -> int:
        return hash(self._key)

    def __str__(self) -> str:
        return self.text

    def __repr__(self) -> str:
        return f"Version({self.text!r})"


_DOT = (ord(".") + 256, 0)
"""The weights that _sort_key() assigns to a dot before a number."""


def _sort_key(software: str) -> tuple[tuple[tuple[int, ...], int], ...]:
    """Return the sort key of a version: pairs of text and number, in the order of dpkg.

    "~" sorts first, then the end of the text, then alphabetic characters, then all others.
    """
    pairs: list[tuple[tuple[int, ...], int]] = []
    for text, digits in re.findall(r"([^0-9]*)([0-9]*)", software):
        if not text and not digits:
            break
        weights = [-1 if char == "~" else ord(char) if char.isalpha() else ord(char) + 256
                   for char in text]
        pair = (tuple([*weights, 0]), int(digits or 0))
        if pair[0] != _DOT:
            _drop_zeros(pairs)
        pairs.append(pair)
    _drop_zeros(pairs)
    # The end marker: a version that continues with "~" is older, any other longer one is newer.
    return tuple([*pairs, ((0,), 0)])


def _drop_zeros(pairs: list[tuple[tuple[int, ...], int]]) -> None:
    """Drop trailing ".0" parts, because package version 8.7.25.0 reports itself as 8.7.25."""
    while len(pairs) > 1 and pairs[-1] == (_DOT, 0):
        pairs.pop()
