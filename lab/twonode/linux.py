# SPDX-License-Identifier: GPL-2.0-or-later
"""The system calls that the lab needs and Python 3.9 does not offer.

Constants are named as in the kernel header that they come from; every function raises OSError.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import platform
import struct
from pathlib import Path
from typing import Iterable, Union

_libc = ctypes.CDLL(None, use_errno=True)

# <linux/sched.h>
CLONE_NEWNS = 0x00020000
CLONE_NEWCGROUP = 0x02000000
CLONE_NEWUTS = 0x04000000
CLONE_NEWIPC = 0x08000000
CLONE_NEWPID = 0x20000000
CLONE_NEWNET = 0x40000000

# <linux/mount.h>
MS_RDONLY = 1
MS_NOSUID = 2
MS_NODEV = 4
MS_NOEXEC = 8
MS_REMOUNT = 32
MS_BIND = 4096
MS_REC = 16384
MS_PRIVATE = 1 << 18
MS_SHARED = 1 << 20
MNT_DETACH = 2

# <linux/prctl.h>
PR_SET_PDEATHSIG = 1
PR_CAPBSET_DROP = 24

# <linux/capability.h>: the capabilities with which a node could affect the host
DANGEROUS_CAPABILITIES = {
    "sys_module": 16,       # load modules into the host's kernel
    "sys_rawio": 17,        # /proc/kcore, I/O ports
    "sys_time": 25,         # `date -s` in a node would set the host's clock
    "mknod": 27,            # make the device of the host's own disk, and write to it
    "audit_control": 30,
    "syslog": 34,           # the kernel's log is the host's
    "wake_alarm": 35,
    "block_suspend": 36,
}

# <linux/fs.h>, <linux/ext4.h>
FS_IOC_SHUTDOWN = 0x8004587D
FS_SHUTDOWN_FLAGS_NOLOGFLUSH = 2

# <linux/seccomp.h>, <linux/filter.h>, <linux/reboot.h>
SECCOMP_SET_MODE_FILTER = 1
SECCOMP_FILTER_FLAG_SPEC_ALLOW, SECCOMP_FILTER_FLAG_NEW_LISTENER = 4, 8
SECCOMP_RET_USER_NOTIF, SECCOMP_RET_ALLOW = 0x7FC00000, 0x7FFF0000
BPF_LOAD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06
LINUX_REBOOT_CMD_RESTART = 0x01234567
SYSTEM_CALLS = {"x86_64": (317, 169), "aarch64": (277, 142)}
"""Architecture -> the numbers of seccomp(2) and reboot(2)."""

PathLike = Union[str, Path]


def _check(result: int, *what: object) -> None:
    """Raise OSError for a system call that returned -1."""
    if result == -1:
        number = ctypes.get_errno()
        raise OSError(number, f"{os.strerror(number)}: {' '.join(map(str, what))}")


def unshare(flags: int) -> None:
    """Create the namespaces in `flags`. A new pid namespace applies only to children."""
    _check(_libc.unshare(flags), "unshare", hex(flags))


def setns(descriptor: int, kind: int = 0) -> None:
    """Enter the namespace that `descriptor` is open on. Only the calling thread moves."""
    _check(_libc.setns(descriptor, kind), "setns")


def mount(source: PathLike, target: PathLike, kind: str = "", flags: int = 0,
          options: str = "") -> None:
    """Mount `source` on `target`, as mount(2) does."""
    _check(_libc.mount(os.fsencode(source), os.fsencode(target), kind.encode(),
                       ctypes.c_ulong(flags), options.encode()), "mount", source, target)


def bind(source: PathLike, target: PathLike, *, read_only: bool = False) -> None:
    """Make `source` appear at `target` too. The kernel takes read_only in a second call only."""
    mount(source, target, flags=MS_BIND)
    if read_only:
        mount(source, target, flags=MS_BIND | MS_REMOUNT | MS_RDONLY)


def detach(target: PathLike) -> None:
    """Unmount `target` lazily, even if it is busy."""
    _check(_libc.umount2(os.fsencode(target), MNT_DETACH), "umount", target)


def make_mounts_private() -> None:
    """Stop the propagation of mounts from this mount namespace."""
    mount("none", "/", flags=MS_REC | MS_PRIVATE)


def make_mounts_shared() -> None:
    """Propagate mounts and unmounts to the mount namespaces that are created from this one."""
    mount("none", "/", flags=MS_REC | MS_SHARED)


def pivot_root(root: PathLike) -> None:
    """Make the mount point `root` this mount namespace's root, and detach the old root."""
    os.chdir(root)
    # With equal arguments, the old root is stacked over the new one (pivot_root(2)). So the image
    # needs no directory for it.
    _check(_libc.pivot_root(b".", b"."), "pivot_root", root)
    _check(_libc.umount2(b".", MNT_DETACH), "umount the old root")
    os.chdir("/")


def drop_capabilities(numbers: Iterable[int] = tuple(DANGEROUS_CAPABILITIES.values())) -> None:
    """Give up capabilities for this process and for everything that it will ever execute."""
    for number in numbers:
        _check(_libc.prctl(PR_CAPBSET_DROP, number, 0, 0, 0), "drop capability", number)


def die_with_parent(signal_number: int = 9) -> None:
    """Request a signal for this process when the thread that created it exits."""
    _check(_libc.prctl(PR_SET_PDEATHSIG, signal_number, 0, 0, 0), "prctl")


def sync_file_system(path: PathLike) -> None:
    """Wait until all writes to the file system of a path are on its disk."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _check(_libc.syncfs(descriptor), "syncfs", path)
    finally:
        os.close(descriptor)


def shut_down_file_system(descriptor: int) -> None:
    """Shut down the ext4 file system of `descriptor`, as if its machine lost power.

    Nothing that is still in memory, the journal included, reaches the disk after this call.
    """
    fcntl.ioctl(descriptor, FS_IOC_SHUTDOWN, struct.pack("I", FS_SHUTDOWN_FLAGS_NOLOGFLUSH))


def hold_reboots() -> int:
    """Block each restart by reboot(2), in this process and all its descendants.

    Returns a descriptor that becomes readable when a process is blocked there.
    """
    seccomp, reboot = SYSTEM_CALLS[platform.machine()]
    # In struct seccomp_data the number of the call is at 0, and its third argument at 32.
    rules = [(BPF_LOAD, 0, 0, 0), (BPF_JUMP_IF_EQUAL, 0, 3, reboot),
             (BPF_LOAD, 0, 0, 32), (BPF_JUMP_IF_EQUAL, 0, 1, LINUX_REBOOT_CMD_RESTART),
             (BPF_RETURN, 0, 0, SECCOMP_RET_USER_NOTIF), (BPF_RETURN, 0, 0, SECCOMP_RET_ALLOW)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
    listener: int = _libc.syscall(
        seccomp, SECCOMP_SET_MODE_FILTER,
        SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_SPEC_ALLOW,
        struct.pack("HP", len(rules), ctypes.addressof(code)))
    _check(listener, "seccomp")
    return listener


def fork_as_init() -> int:
    """Fork, with the child as process 1 of a pid namespace of its own. Returns as os.fork does.

    The caller stays the parent, so waitpid shows how the child died. For process 1 of a pid
    namespace, SIGHUP means a reboot and SIGINT a power-off (reboot(2)).
    unshare(1) --fork of util-linux 2.38 loses that difference.
    """
    own = os.open("/proc/self/ns/pid", os.O_RDONLY | os.O_CLOEXEC)
    try:
        unshare(CLONE_NEWPID)
        child = os.fork()
        if child != 0:
            setns(own, CLONE_NEWPID)    # or every later child would start in the new namespace
    finally:
        os.close(own)
    return child
