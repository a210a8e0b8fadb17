# SPDX-License-Identifier: GPL-2.0-or-later
"""Read Cyrus's configuration without ever waiting for a dead server or disk.

/etc/imapd.conf may be a link onto the shared disk, or stand on a network file system by a mistake
that is to be found here and not to be waited for. So a child process reads it, and follows links
part by part on local file systems alone (see mailha.node.paths).
"""

from __future__ import annotations

import pickle
from typing import Any, Callable

from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.machine import Machine
from mailha.node.mounts import Mount, Table
from mailha.products.cyrus import imapd
from mailha.products.cyrus.imapd import ConfigurationUnusable, Hidden, Imapd, Missing


def read_imapd(machine: Machine, path: str, timeout: float, partitions: str = "",
               table: Table | None = None) -> Imapd:
    """Return what an imapd.conf says.

    timeout: seconds. partitions: see imapd.read(). table: our mounts, if they have been read.

    Raises ConfigurationUnusable, and paths.DiskSilent if a disk does not answer.
    """
    known = table or mounts.mounts(machine)
    try:
        found: Imapd = _in_child(machine, path, timeout, lambda: imapd.read(
            lambda file: _load(machine, known, file), path, partitions))
        return found
    except Missing as error:
        if error.reason != f"there is no {path}":
            raise       # one that is included
        raise Missing(error.reason, remedy="install and configure Cyrus on this node, or name its "
                      "imapd.conf in imapd_conf (--imapd-conf of 'mailha storage')") from None


def read_file(machine: Machine, path: str, timeout: float) -> bytes:
    """Return the content of another file of Cyrus. Raises as read_imapd()."""
    table = mounts.mounts(machine)
    content: bytes = _in_child(machine, path, timeout, lambda: _load(machine, table, path))
    return content


def _in_child(machine: Machine, path: str, timeout: float, read: Callable[[], Any]) -> Any:
    """Return what a function returns that is called in a child, and raise what it raises."""
    def answer() -> bytes:
        try:
            return pickle.dumps(read())
        except ConfigurationUnusable as error:
            return pickle.dumps(error)

    found = pickle.loads(paths.touch(machine, path, answer, timeout))
    if isinstance(found, ConfigurationUnusable):
        raise found
    return found


def _load(machine: Machine, table: Table, path: str) -> bytes:
    """Return the content of one file, from a local file system. Raises ConfigurationUnusable."""
    root = table.find("/").identifier

    def accept(mount: Mount) -> bool:
        return mount.identifier == root or mounts.kind_of(mount.fstype).local

    try:
        return machine.files.read(paths.follow(table, path, accept, machine.files.link),
                                  imapd.LARGEST)
    except FileNotFoundError:
        raise Missing(f"there is no {path}", remedy="make it, or name the right file") from None
    except PermissionError as error:
        raise Hidden(f"cannot read {path}: {error.strerror}",
                     remedy="ask as root, or make it readable for root") from None
    except OSError as error:
        raise ConfigurationUnusable(f"cannot read {path}: {error.strerror}",
                                    remedy="see what is there in its place") from None
    except paths.NotAccepted as refused:
        mount = refused.mount
        raise ConfigurationUnusable(
            f"{path} is read from '{mount.mount_point}' ({mount.fstype} {mount.source}), whose "
            "server may be dead", remedy="keep Cyrus's configuration on a disk of this node"
        ) from None
    except errors.MailhaError as error:
        raise ConfigurationUnusable(error.reason, remedy=error.remedy) from None
