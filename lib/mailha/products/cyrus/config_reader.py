# SPDX-License-Identifier: GPL-2.0-or-later
"""Read Cyrus's configuration without blocking on a dead server or disk.

/etc/imapd.conf may be a link to the shared disk, which may hang. The file is therefore read by a
child process with a timeout. The file may also be on a network file system by mistake, which must
be reported without waiting for the file server. So the child follows links one component at a time,
and stops at the first file system that is not local (see mailha.node.paths).
"""

from __future__ import annotations

import pickle
from typing import Any, Callable

from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.machine import Machine
from mailha.node.mounts import Mount, MountTable
from mailha.products.cyrus import imapd
from mailha.products.cyrus.imapd import (ConfigurationForbidden, ConfigurationMissing,
                                         ConfigurationUnusable, Imapd)


def read_imapd(machine: Machine, path: str, timeout: float, partitions: str = "",
               table: MountTable | None = None) -> Imapd:
    """Read and parse an imapd.conf.

    timeout: in seconds.
    partitions: see imapd.read().
    table: the mount table, if it has already been read.

    Raises ConfigurationUnusable, or paths.DiskTimedOut if a disk does not answer.
    """
    mount_table = table or mounts.mounts(machine)
    try:
        configuration: Imapd = _in_child(machine, path, timeout, lambda: imapd.read(
            lambda file: _load(machine, mount_table, file), path, partitions))
        return configuration
    except ConfigurationMissing as error:
        if error.reason != f"{path} does not exist":
            raise       # an included file is missing
        raise ConfigurationMissing(
            error.reason,
            remedy="install and configure Cyrus on this node, or set imapd_conf to its imapd.conf "
                   "(--imapd-conf for 'mailha storage')") from None


def read_file(machine: Machine, path: str, timeout: float) -> bytes:
    """Return the contents of any other Cyrus file. Raises the same errors as read_imapd()."""
    table = mounts.mounts(machine)
    content: bytes = _in_child(machine, path, timeout, lambda: _load(machine, table, path))
    return content


def _in_child(machine: Machine, path: str, timeout: float, read: Callable[[], Any]) -> Any:
    """Call a function in a child process, and return its result or raise its error."""
    def run() -> bytes:
        try:
            return pickle.dumps(read())
        except ConfigurationUnusable as error:
            return pickle.dumps(error)

    result = pickle.loads(paths.access_in_child(machine, path, run, timeout))
    if isinstance(result, ConfigurationUnusable):
        raise result
    return result


def _load(machine: Machine, table: MountTable, path: str) -> bytes:
    """Return the contents of a file on a local file system. Raises ConfigurationUnusable."""
    root = table.find("/").identifier

    def accept(mount: Mount) -> bool:
        return mount.identifier == root or mounts.kind_of(mount.fstype).local

    try:
        return machine.files.read(paths.follow(table, path, accept, machine.files.link),
                                  imapd.MAX_FILE_SIZE)
    except FileNotFoundError:
        raise ConfigurationMissing(f"{path} does not exist",
                                   remedy="create it, or specify the right file") from None
    except PermissionError as error:
        raise ConfigurationForbidden(
            f"cannot read {path}: {error.strerror}",
            remedy="run this as root, or make the file readable by root") from None
    except OSError as error:
        raise ConfigurationUnusable(f"cannot read {path}: {error.strerror}",
                                    remedy="check that it is a regular file") from None
    except paths.MountRejected as refused:
        mount = refused.mount
        raise ConfigurationUnusable(
            f"{path} is read from '{mount.mount_point}' ({mount.fstype} {mount.source}), whose "
            "server may be dead",
            remedy="keep Cyrus's configuration on one of this node's disks") from None
    except errors.MailhaError as error:
        raise ConfigurationUnusable(error.reason, remedy=error.remedy) from None
