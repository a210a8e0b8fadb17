# SPDX-License-Identifier: GPL-2.0-or-later
"""Close the parent directories of a copy as those of its original are closed.

Often only a parent protects data: the files in /root/project may have mode 0644.

A parent of a copy always belongs to root, and no user can write to it. That user could otherwise
replace the copy with a link, and choose what root mounts. An ACL admits the original's owner.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
import struct
from pathlib import Path
from typing import Iterator, NamedTuple

from mailha.node import labels
from mailha.node.files import failure

_ENTER, _READ_AND_ENTER, _ALL = 0o1, 0o5, 0o7

# The format in which Linux stores an ACL: a version, and entries of a tag, rights and an id.
_ACL = "system.posix_acl_access"
_ACL_VERSION, _ACL_ENTRY = struct.pack("<I", 2), struct.Struct("<HHI")
_OWNER, _USER, _OWN_GROUP, _GROUP, _MASK, _OTHERS = 1, 2, 4, 8, 16, 32
_NO_ID = 0xFFFFFFFF


class _Access(NamedTuple):
    """Who may read and enter a directory, besides root.

    named: the rights of each (_USER, uid) and (_GROUP, gid), including the directory's own.
    """

    gid: int
    named: dict[tuple[int, int], int]
    others: int

    def admits(self, account: tuple[int, int]) -> bool:
        """Return True if a user or a group may enter."""
        return bool(self.named.get(account, self.others) & _ENTER)

    @property
    def is_closed(self) -> bool:
        """True if any user may not enter."""
        return not (self.others & _ENTER and all(map(self.admits, self.named)))

    @property
    def openness(self) -> tuple[int, int]:
        """Sorts the directory that admits the fewest accounts first."""
        return self.others & _ENTER, sum(map(self.admits, self.named))


def _read(directory: str) -> _Access:
    status = os.stat(directory)
    mask = status.st_mode >> 3 & _READ_AND_ENTER
    try:
        entries = list(_ACL_ENTRY.iter_unpack(os.getxattr(directory, _ACL)[len(_ACL_VERSION) :]))
    except OSError:
        entries = [(_OWN_GROUP, mask, _NO_ID)]
    named: dict[tuple[int, int], int] = {}
    for tag, rights, number in entries:
        account = (_GROUP, status.st_gid) if tag == _OWN_GROUP else (tag, number)
        if account[0] in (_USER, _GROUP):
            named[account] = named.get(account, 0) | rights & mask
    named[_USER, status.st_uid] = _READ_AND_ENTER  # the owner can change the mode
    named.pop((_USER, os.geteuid()), None)
    return _Access(status.st_gid, named, status.st_mode & _READ_AND_ENTER)


def _wanted(original: str) -> _Access:
    """Return the access to a directory. For a link, the most closed one on its way counts."""
    target, above = Path(os.path.realpath(original)), os.path.realpath(os.path.dirname(original))
    passed = [path for path in target.parents if not Path(above).is_relative_to(path)]
    accesses = [_read(str(path)) for path in (target, *passed)]
    closed = [access for access in accesses if access.is_closed]
    return min(closed or accesses, key=lambda access: access.openness)


def _admits_more(copy: _Access, original: _Access) -> bool:
    if copy.others & ~original.others & _ENTER:
        return True
    accounts = {*copy.named, *original.named}
    return any(copy.admits(account) and not original.admits(account) for account in accounts)


def is_closed(directory: str) -> bool:
    """Return True if any user cannot enter a directory. Raises OSError."""
    return _read(directory).is_closed


def is_reachable(path: str) -> bool:
    """Return True if all users can enter the parents of a path without links. Raises OSError."""
    return all(parent.stat().st_mode & stat.S_IXOTH for parent in Path(path).parents)


def _parents(original: str, copy: str) -> list[tuple[str, str]]:
    """Return the parents of the same name, the top one first. The top of a disk is not one."""
    return list(labels.with_parents(original, copy))[-2:0:-1]


def too_open(original: str, copy: str) -> Iterator[tuple[str, str]]:
    """Yield each parent of an original, with the parent of its copy, if that admits more users.

    Raises OSError.
    """
    for model, parent in _parents(original, copy):
        if not os.path.isdir(model) or not os.path.isdir(parent) or os.path.islink(parent):
            return
        if _admits_more(_read(parent), _wanted(model)):
            yield model, parent


def close(model: str, directory: str) -> None:
    """Admit to a directory the users that another one admits. Raises errors.Failed."""
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            _write(descriptor, _wanted(model))
        finally:
            os.close(descriptor)
    except OSError as error:
        raise failure("change the mode of", directory, error) from None


def _write(descriptor: int, access: _Access) -> None:
    named = dict(access.named)
    group = mask = named.pop((_GROUP, access.gid))
    entries = [(_OWNER, _ALL, _NO_ID), (_OWN_GROUP, group, _NO_ID)]
    for (tag, number), rights in named.items():
        entries.append((tag, rights, number))
        mask |= rights
    if named:
        # Linux ignores an ACL whose mask is empty.
        entries.append((_MASK, mask or _ENTER, _NO_ID))
    entries.append((_OTHERS, access.others, _NO_ID))
    entries.sort(key=lambda entry: (entry[0], entry[2]))
    acl = _ACL_VERSION + b"".join(_ACL_ENTRY.pack(*entry) for entry in entries)
    os.fchown(descriptor, os.geteuid(), access.gid)
    try:
        os.setxattr(descriptor, _ACL, acl)  # this sets the mode, too
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise
        # Without an ACL, an account can be shut out only together with all others.
        shuts_out = not all(map(access.admits, named))
        os.fchmod(descriptor, 0o700 if shuts_out else 0o700 | group << 3 | access.others)


@contextlib.contextmanager
def copied(original: str, path: str) -> Iterator[None]:
    """Give the parents that the caller creates for a path the labels and access of an original's.

    Raises errors.Failed and OSError.
    """
    missing = [parent for _, parent in _parents(original, path) if not os.path.lexists(parent)]
    with labels.copied(original, path):
        yield
    for model, parent in too_open(original, path):
        if parent in missing:
            close(model, parent)
