#!/usr/bin/python3 -I
# SPDX-License-Identifier: GPL-2.0-or-later
"""An empty network file system, which the kernel shows as "fuse.nfs".

    dead_server.py SOURCE MOUNT_POINT RECORD

SOURCE: the device name to show, such as "nas:/spool".
RECORD: a file that gets the opcode of every request, so a test can wait for the first.

The program prints "ready" after the mount, and exits after the unmount. After SIGSTOP it acts as a
dead server: every access to the mount hangs. It implements the kernel's protocol (<linux/fuse.h>)
and needs only Python.
"""

import ctypes
import errno
import os
import stat
import struct
import sys

LOOKUP, FORGET, GETATTR, OPEN, STATFS, RELEASE, INIT = 1, 2, 3, 14, 17, 18, 26
OPENDIR, READDIR, RELEASEDIR, ACCESS, INTERRUPT, DESTROY, BATCH_FORGET = 27, 28, 29, 34, 36, 38, 42

ROOT = struct.pack("=QQQQQQIIIIIIIIII", 1, 4096, 8, 0, 0, 0, 0, 0, 0, stat.S_IFDIR | 0o755, 2, 0, 0,
                   0, 4096, 0)
ANSWERS = {
    INIT: struct.pack("=IIIIHHIIHHI28x", 7, 31, 131072, 0, 12, 9, 131072, 1, 32, 0, 0),
    GETATTR: struct.pack("=QII", 0, 0, 0) + ROOT,
    STATFS: struct.pack("=QQQQQIIII24x", 1 << 20, 1 << 19, 1 << 19, 1 << 16, 1 << 15, 4096, 255,
                        4096, 0),
    OPENDIR: struct.pack("=QII", 0, 0, 0), READDIR: b"", RELEASEDIR: b"", ACCESS: b"", DESTROY: b""}
"""All other requests get ENOENT."""


def mount(device, source, target):
    options = f"fd={device},rootmode={stat.S_IFDIR:o},user_id=0,group_id=0,allow_other"
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mount(os.fsencode(source), os.fsencode(target), b"fuse.nfs", ctypes.c_ulong(0),
                  options.encode()) == -1:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), target)


def main():
    source, target, path = sys.argv[1:]
    device = os.open("/dev/fuse", os.O_RDWR | os.O_CLOEXEC)
    with open(path, "a", buffering=1, encoding="ascii") as record:
        mount(device, source, target)
        print("ready", flush=True)
        while True:
            try:
                request = os.read(device, 1 << 18)
                _, operation, number = struct.unpack_from("=IIQ", request)
                record.write(f"{operation}\n")
                if operation in (FORGET, BATCH_FORGET, INTERRUPT):
                    continue
                answer = ANSWERS.get(operation)
                error = errno.ENOENT if answer is None else 0
                os.write(device, struct.pack("=IiQ", 16 + len(answer or b""), -error, number)
                         + (answer or b""))
            except OSError as failure:
                if failure.errno == errno.ENODEV:       # unmounted
                    return
                if failure.errno not in (errno.EINTR, errno.ENOENT):    # the client has exited
                    raise


if __name__ == "__main__":
    main()
