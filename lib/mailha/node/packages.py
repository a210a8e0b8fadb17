# SPDX-License-Identifier: GPL-2.0-or-later
"""Which version of a package is installed, and which of two versions is the older one.

Versions are compared for the sake of the data, which is not quite the order of a package manager.
An epoch ("1:10.0.6") exists to make a lower number count as newer, which is exactly the downgrade
that must be noticed: it is read and ignored. The packager's revision ("-0+deb12u1") rebuilds the
same software, so it decides nothing either.
"""

from __future__ import annotations

import re

from mailha.common import errors
from mailha.node.commands import ChildFailed, ChildMissing
from mailha.node.machine import Machine

_DPKG = ("dpkg-query", "-W", "-f", "${db:Status-Status} ${Version}\\n")
_RPM = ("rpm", "-q", "--qf", "installed %{VERSION}-%{RELEASE}\\n")
# In each of these states of dpkg the files of that version are in place.
_IN_PLACE = frozenset(("installed", "unpacked", "half-configured", "triggers-awaited",
                       "triggers-pending"))


class VersionUnreadable(errors.Failed):
    """A text that should be a version is none."""


class PackagesSilent(errors.Failed):
    """A database of packages does not answer, which says nothing about any package."""


def version(machine: Machine, package: str, timeout: float) -> Version | None:
    """Return the version of a package; None if no database knows it, or there is none.

    timeout: seconds for all databases together. Raises errors.NotInstalled for a package whose
    installation was broken off, and PackagesSilent if a database does not answer: that happens on
    a node that is short of memory or time, which must not ban it.
    """
    deadline = machine.clock.monotonic() + timeout
    silent = None
    for number, query in enumerate((_DPKG, _RPM)):
        share = max(0.1, (deadline - machine.clock.monotonic()) / (2 - number))
        try:
            found = _ask(machine, (*query, package), package, share)
        except ChildFailed as error:
            silent = error
            continue
        if found is not None:
            return found
    if silent is not None:
        raise PackagesSilent(f"the version of {package} cannot be found out: {silent.reason}",
                             remedy=silent.remedy or "see whether the node is overloaded")
    return None


def _ask(machine: Machine, query: tuple[str, ...], package: str, timeout: float
         ) -> Version | None:
    """Return the version that one database has, or None. Raises ChildFailed without an answer."""
    try:
        finished = machine.children.run(query, timeout=timeout)
    except ChildMissing:
        return None
    except ChildFailed as error:
        # Both say 1 for a package that they do not know.
        if error.exit_code == 1:
            return None
        raise
    for line in reversed(finished.stdout.decode("utf-8", "replace").splitlines()):
        state, _, text = line.strip().partition(" ")
        if state == "half-installed":
            raise errors.NotInstalled(f"the package {package} {text} is half installed",
                                      remedy="repeat its installation")
        if state in _IN_PLACE:
            try:
                return Version(text)
            except errors.MailhaError:
                return None
    return None


class Version:
    """A version such as "8.7.25.0-0+123.1" or "1:10.0.6+maria~deb12".

    Versions compare by the numbers of the software itself, number by number (4.10 is newer than
    4.9); letters compare as Debian does, so that "11.0~beta" is older than "11.0". Versions that
    differ only in epoch, packaging or a ".0" at the end are equal; the text still tells them apart.

    Raises VersionUnreadable if there is not even one number at the beginning.
    """

    def __init__(self, text: str) -> None:
        self.text = text.strip()
        match = re.fullmatch(r"(?:([0-9]+):)?([0-9][A-Za-z0-9.+~^_]*)(-[A-Za-z0-9.+~^_-]*)?",
                             self.text, re.ASCII)
        if match is None or len(self.text) > 256:
            raise VersionUnreadable(f"'{self.text[:80]}' is no version",
                                    remedy="expected is something like 8.7.25.0-0+123.1")
        self.software = match.group(2)
        self._key = _key(self.software)

    @property
    def release(self) -> tuple[int, int]:
        """The first two numbers: what an administrator calls a new release is a change in them."""
        numbers = [int(number) for number in re.findall(r"[0-9]+", self.software)[:2]]
        return numbers[0], numbers[1] if len(numbers) > 1 else 0

    def older(self, other: Version) -> bool:
        """Return whether this software is older than the other one."""
        return self._key < other._key

    def newer_release(self, other: Version) -> bool:
        """Return whether this software is of a newer release than the other one."""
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
"""What _key makes of the dot before a number."""


def _key(software: str) -> tuple[tuple[tuple[int, ...], int], ...]:
    """Return what makes versions comparable: pairs of letters and number, as dpkg compares them.

    "~" sorts before the end, the end before letters, and letters before everything else.
    """
    pairs: list[tuple[tuple[int, ...], int]] = []
    for letters, digits in re.findall(r"([^0-9]*)([0-9]*)", software):
        if not letters and not digits:
            break
        weights = [-1 if letter == "~" else ord(letter) if letter.isalpha() else ord(letter) + 256
                   for letter in letters]
        pair = (tuple([*weights, 0]), int(digits or 0))
        if pair[0] != _DOT:
            _drop_zeros(pairs)
        pairs.append(pair)
    _drop_zeros(pairs)
    # Where this version ends, another one may go on: with "~" that is older, else newer.
    return tuple([*pairs, ((0,), 0)])


def _drop_zeros(pairs: list[tuple[tuple[int, ...], int]]) -> None:
    """Drop ".0" from the end: what a package calls 8.7.25.0 calls itself 8.7.25."""
    while len(pairs) > 1 and pairs[-1] == (_DOT, 0):
        pairs.pop()
