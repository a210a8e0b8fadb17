# SPDX-License-Identifier: GPL-2.0-or-later
"""Symbolic links in the data of a mail server: which of them would lose data in the move.

A link is copied as a link. Afterwards each directory that has moved is a mount under its own name,
also where it is a link to a larger disk today. So a link has to lead there by these names, or to
something that is no data.
"""

from __future__ import annotations

import os
import shlex
from typing import NamedTuple, Sequence

from mailha import errors
from mailha.node.mounts import is_at_or_below
from mailha.setup.host import SetupHost

SEARCH = 24 * 3600.0
"""Seconds for the search: as long as it takes."""

OF_THE_SYSTEM = ("/etc", "/run", "/proc", "/sys")
"""What each machine has for itself, or gets by config-sync."""

OF_PACKAGES = ("/usr/share", "/usr/lib", "/usr/lib64", "/usr/libexec", "/usr/bin", "/usr/sbin",
               "/usr/local/bin", "/usr/local/sbin", "/lib", "/lib64", "/bin", "/sbin")
"""What belongs to root there is software, and is installed on both machines."""

CERTIFICATES = (".pem", ".crt", ".cer", ".key")

WITH_DATA = ("f", "d", "b")
"""What find calls a file, a directory and a disk. Sockets and links to nothing hold no data."""

FIND = """\
[ -e {0} ] || exit 0
exec 3>&1
said=$(find {0}/ -type l -printf '%Y\\0%p\\0%l\\0' 2>&1 >&3) && exit 0
# The mail server runs, and may delete what find was about to read.
[ -n "$said" ] && ! printf '%s\\n' "$said" | grep -v 'No such file or directory' >&2"""


class DataLink(NamedTuple):
    """A link. named: the path that it names. real: where that leads today."""

    path: str
    named: str
    real: str


def require_none_away(host: SetupHost, moving: Sequence[str]) -> None:
    """Raise errors.Failed for a link in these directories that would not lead to its data any more.

    The same if they cannot be searched.
    """
    links = [link for directory in moving for link in _links(host, directory)]
    today = _real(host, moving)
    for link in links:
        if _is_in(link.real, today):
            if not _is_in(link.named, [*moving, *OF_THE_SYSTEM]):
                raise errors.Failed(
                    f"{link.path} on {host.name} is a link to {link.real}, by a path that would "
                    "not move with the mail",
                    remedy=f"let it name its target by a path in {' or '.join(moving)}")
        elif not _is_no_data(host, link.real):
            raise errors.Failed(f"{link.path} on {host.name} is a link to {link.real}, which would "
                                "not move with the mail",
                                remedy="move that into the place of the link")


def _links(host: SetupHost, directory: str) -> list[DataLink]:
    """Return the links in a directory that lead to what can hold data. Raises errors.Failed."""
    try:
        words = host.run(FIND.format(shlex.quote(directory)), timeout=SEARCH).split("\0")
    except errors.Failed as error:
        raise errors.Failed(f"the search for links in {directory} has failed {error.reason}",
                            remedy="see that root can read all of it, and call 'mailha setup' "
                                   "again") from None
    named = {path: os.path.normpath(os.path.join(os.path.dirname(path), text))
             for kind, path, text in zip(words[::3], words[1::3], words[2::3]) if kind in WITH_DATA}
    return [DataLink(path, named[path], real) for path, real in zip(named, _real(host, [*named]))]


def _real(host: SetupHost, paths: Sequence[str]) -> list[str]:
    """Return each path without any link in it."""
    return host.run("xargs -0 -r realpath -mz --", stdin="\0".join(paths),
                    timeout=SEARCH).split("\0")[:-1]


def _is_no_data(host: SetupHost, path: str) -> bool:
    """Tell whether something is configuration, a certificate or software."""
    if _is_in(path, OF_THE_SYSTEM) or path.endswith(CERTIFICATES):
        return True
    return _is_in(path, OF_PACKAGES) and host.run(f"stat -c %u {shlex.quote(path)}") == "0"


def _is_in(path: str, directories: Sequence[str]) -> bool:
    return any(is_at_or_below(path, os.path.normpath(each)) for each in directories)
