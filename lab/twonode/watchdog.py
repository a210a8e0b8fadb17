# SPDX-License-Identifier: GPL-2.0-or-later
"""A node's /dev/watchdog: a file that the supervisor serves by FUSE, so its timer runs outside.

It follows the kernel's watchdog API. Opening arms it, a write feeds it, and closing disarms
it only after a "V". It resets a frozen node, too. No watchdog of the host is ever opened.
"""

from __future__ import annotations

import errno
import os
import stat
import struct
import time
from pathlib import Path
from typing import Callable, Optional

from twonode import linux
from twonode.events import Events

DEFAULT_TIMEOUT = 60

# <linux/fuse.h>
FORGET, GETATTR, SETATTR, OPEN, WRITE, STATFS, RELEASE = 2, 3, 4, 14, 16, 17, 18
INIT, INTERRUPT, IOCTL, BATCH_FORGET = 26, 36, 39, 42
PROTOCOL = (7, 22)
FOPEN_DIRECT_IO = 1
_IN_HEADER = struct.Struct("=IIQ24x")       # length, operation, number of the request
_OUT_HEADER = struct.Struct("=IiQ")         # length, error, number of the request
_WRITE_IN, _IOCTL_IN, _IOCTL_OUT, _STATFS_OUT = 40, 32, 16, 80      # sizes
_LONGEST_WRITE = 4096

# <linux/watchdog.h>
WDIOC_GETSUPPORT, WDIOC_SETOPTIONS, WDIOC_KEEPALIVE = 0x80285700, 0x80045704, 0x80045705
WDIOC_SETTIMEOUT, WDIOC_GETTIMEOUT = 0xC0045706, 0x80045707
SUPPORTED = 0x0080 | 0x0100 | 0x8000        # SETTIMEOUT, MAGICCLOSE, KEEPALIVEPING

_MODE = stat.S_IFREG | 0o600


def mount(root: Path) -> int:
    """Mount /dev/watchdog of the machine at `root`; return the descriptor on which it is served."""
    path = root / "dev/watchdog"
    path.touch()
    fuse = os.open(root / "dev/fuse", os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)
    linux.mount("watchdog", path, "fuse", 0, f"fd={fuse},rootmode={_MODE:o},user_id=0,group_id=0,"
                                             "default_permissions,allow_other")
    return fuse


class Watchdog:
    """The watchdog of one boot. It ends when the node's mounts are gone."""

    def __init__(self, fuse: int, events: Events, note: Callable[[str], None],
                 reset: Callable[[], None]) -> None:
        """Serve the descriptor that mount() returned.

        note: called with "armed", "disarmed" and "reset". reset: called when the time is up.
        """
        self._fuse = fuse
        self._events = events
        self._note = note
        self._reset = reset
        self._timeout = DEFAULT_TIMEOUT
        self._is_open = self._may_disarm = False
        self._due: Optional[float] = None       # None: not armed
        self._paused: Optional[float] = None    # since when
        self._cancel: Callable[[], None] = lambda: None
        events.watch(fuse, self._serve)

    def pause(self) -> None:
        """Stop the timer, as that of a paused virtual machine."""
        self._paused = self._paused or time.monotonic()
        self._set(self._due)

    def resume(self) -> None:
        """Let the timer continue where it was paused."""
        paused, self._paused = self._paused, None
        if paused is not None and self._due is not None:
            self._set(self._due + time.monotonic() - paused)

    def stop(self) -> None:
        """Forget the timer, because the node has lost its power. Requests are still answered."""
        self._reset = lambda: None
        self._note = lambda what: None
        self._set(None)

    def _set(self, due: Optional[float]) -> None:
        self._cancel()
        self._due, self._cancel = due, lambda: None
        if due is not None and self._paused is None:
            self._cancel = self._events.after(due - time.monotonic(), self._fire)

    def _feed(self) -> None:
        self._set(time.monotonic() + self._timeout)

    def _fire(self) -> None:
        self._note("reset")
        self._reset()

    def _serve(self) -> None:
        """Answer one request of the kernel."""
        try:
            request = os.read(self._fuse, 1 << 16)
        except OSError as error:
            if error.errno == errno.ENODEV:
                self._events.forget(self._fuse)
                os.close(self._fuse)
            return
        _, operation, number = _IN_HEADER.unpack_from(request)
        if operation in (FORGET, BATCH_FORGET, INTERRUPT):
            return      # these have no answer
        try:
            code, answer = 0, self._answer(operation, request[_IN_HEADER.size:])
        except OSError as error:
            code, answer = -(error.errno or errno.EIO), b""
        try:
            os.write(self._fuse,
                     _OUT_HEADER.pack(_OUT_HEADER.size + len(answer), code, number) + answer)
        except OSError:
            pass        # the caller was killed meanwhile

    def _answer(self, operation: int, body: bytes) -> bytes:
        """Return the body of the answer. Raises OSError with the error for the caller."""
        if operation == INIT:
            return struct.pack("=II12xI", *PROTOCOL, _LONGEST_WRITE)
        if operation in (GETATTR, SETATTR):
            # Valid for a day; inode 1, the mode, one link.
            return struct.pack("=Q8xQ52xII20x", 86400, 1, _MODE, 1)
        if operation == STATFS:
            return bytes(_STATFS_OUT)
        if operation == OPEN:
            self._open()
            return struct.pack("=8xI4x", FOPEN_DIRECT_IO)
        if operation == WRITE:
            self._may_disarm = b"V" in body[_WRITE_IN:]
            self._feed()
            return struct.pack("=I4x", len(body) - _WRITE_IN)
        if operation == IOCTL:
            [command] = struct.unpack_from("=12xI", body)
            return bytes(_IOCTL_OUT) + self._control(command, body[_IOCTL_IN:])
        if operation == RELEASE:
            self._is_open = False
            if self._may_disarm:
                self._set(None)
                self._note("disarmed")
            return b""
        raise OSError(errno.ENOSYS, "not implemented")

    def _open(self) -> None:
        if self._is_open:
            raise OSError(errno.EBUSY, "open already")
        if self._due is None:
            self._note("armed")
        self._is_open, self._may_disarm = True, False
        self._feed()

    def _control(self, command: int, argument: bytes) -> bytes:
        """Return what an ioctl writes back."""
        if command == WDIOC_GETSUPPORT:
            return struct.pack("=II32s", SUPPORTED, 0, b"laboratory")
        if command == WDIOC_SETOPTIONS:
            return b""      # FUSE does not pass its argument; sbd disarms by "V" as well
        if command == WDIOC_SETTIMEOUT:
            [self._timeout] = struct.unpack("=i", argument)
        elif command not in (WDIOC_KEEPALIVE, WDIOC_GETTIMEOUT):
            raise OSError(errno.ENOTTY, "no such ioctl")
        if command != WDIOC_GETTIMEOUT:
            self._feed()
        return b"" if command == WDIOC_KEEPALIVE else struct.pack("=i", self._timeout)
