# SPDX-License-Identifier: GPL-2.0-or-later
"""Give the shared queue, on the mail disk, to the uid that Postfix has on this node.

The uid may differ between the nodes, because Postfix's package takes the next free one.
"""

from __future__ import annotations

import contextlib
import os
import stat

from mailha.node.files import sync_directory

MESSAGES = ("active", "bounce", "corrupt", "defer", "deferred", "flush", "hold", "incoming",
            "saved", "trace")
"""The queue subdirectories in which every file and directory belongs to Postfix's user."""

MAILDROP = "maildrop"
"""The subdirectory where local programs submit messages. Each file there is owned by its sender."""

MARK = ".mailha-uid"
"""A file in the shared queue that contains the uid of the queue's owner. It is absent while the
owner is being changed.
"""


def adopt(shared: str, uid: int) -> None:
    """Change the owner of the shared queue to a uid, unless MARK already contains that uid.

    A power cut during an earlier change may have left files with either node's uid, so files are
    changed whatever their current owner is.
    Raises OSError.
    """
    if _is_adopted(shared, uid):
        return
    with contextlib.suppress(FileNotFoundError):
        os.unlink(f"{shared}/{MARK}")
    sync_directory(shared)
    for part in (*MESSAGES, MAILDROP):
        if os.path.isdir(f"{shared}/{part}"):
            _change_owner(shared, part, uid)
    # The file system journal commits this write after the ownership changes above, so MARK never
    # claims an unfinished change, even after a power cut.
    with open(f"{shared}/{MARK}", "w", encoding="ascii") as mark:
        mark.write(f"{uid}\n")


def _is_adopted(shared: str, uid: int) -> bool:
    """Return True if the owner change has finished.

    The actual owner is checked too, because earlier releases do not update MARK.
    """
    try:
        with open(f"{shared}/{MARK}", "rb") as mark:
            return mark.read(32) == b"%d\n" % uid and os.stat(f"{shared}/active").st_uid == uid
    except FileNotFoundError:
        return False


def _change_owner(shared: str, part: str, uid: int) -> None:
    """Change the owner of one queue subdirectory and its contents, without following symlinks."""
    for _, _, names, directory in os.fwalk(f"{shared}/{part}"):
        os.fchown(directory, uid, -1)
        for name in names:
            status = os.stat(name, dir_fd=directory, follow_symlinks=False)
            # In maildrop, a world-readable file comes from postdrop and keeps its sender as owner.
            # The other files there are requeued messages, which belong to Postfix.
            belongs_to_sender = part == MAILDROP and status.st_mode & stat.S_IROTH
            if status.st_uid != uid and not belongs_to_sender:
                os.chown(name, uid, -1, dir_fd=directory, follow_symlinks=False)
