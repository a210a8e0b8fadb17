# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep the product away from the real host while it runs on a fake pair.

The tests may run as root, and some functions use the module os directly. An audit hook sees such a
call before it takes effect. This catches mistakes; it is no sandbox for hostile code.
"""

from __future__ import annotations

import contextlib
import os
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor

import pytest
from fake_pair import registry

import mailha

REFUSED_EVENTS = frozenset(
    "subprocess.Popen os.system os.exec os.fork os.forkpty os.posix_spawn os.kill os.killpg "
    "socket.connect socket.bind socket.sendto socket.sendmsg socket.getaddrinfo socket.getnameinfo "
    "socket.gethostbyname socket.gethostbyaddr socket.sethostname syslog.syslog ctypes.dlsym "
    "fcntl.ioctl".split()
)

REFUSED_FUNCTIONS = "_exit chroot mkfifo mknod setuid seteuid setgid setegid setgroups".split()
"""Functions of os that have no audit event."""

CHANGES = {
    "os.chmod": [(0, 2)],
    "os.chown": [(0, 3)],
    "os.link": [(0, 2), (1, 3)],
    "os.mkdir": [(0, 2)],
    "os.remove": [(0, 1)],
    "os.removexattr": [(0, None)],
    "os.rename": [(0, 2), (1, 3)],
    "os.rmdir": [(0, 1)],
    "os.setxattr": [(0, None)],
    "os.symlink": [(1, 2)],
    "os.truncate": [(0, None)],
    "os.utime": [(0, 3)],
}
"""For each event that changes files: the positions of each path and of its dir_fd."""

ON_THE_LINK_ITSELF = ("os.remove", "os.rename", "os.symlink")

WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC

SOURCES = (*mailha.__path__, *filter(None, sys.path))
"""The directories that may be read, for imports."""

_running = []
_real_open = os.open


@contextlib.contextmanager
def isolated(pair):
    """Give the product the pair's time and host name, and refuse all that leaves the pair."""
    uname = os.uname()

    def fake_uname():
        return os.uname_result((uname[0], pair.processes[-1].machine.name, *uname[2:]))

    with pytest.MonkeyPatch.context() as patch:
        for target, functions in registry.REPLACEMENTS.items():
            patch.setattr(target, functions[-1])
        patch.setattr(time, "monotonic", pair.clock.monotonic)
        patch.setattr(time, "time", pair.clock.wall)
        patch.setattr(time, "sleep", pair.clock.sleep)
        patch.setattr(ThreadPoolExecutor, "submit", _run_at_once)
        patch.setattr(sys, "dont_write_bytecode", True)
        patch.setenv("LANGUAGE", "C")  # otherwise argparse looks for translations
        patch.setattr(os, "uname", fake_uname)
        patch.setattr(os, "geteuid", lambda: 0)
        patch.setattr(os, "open", _open)
        for name in ("chdir", "sync", "fsync", "chown", "fchown"):
            patch.setattr(os, name, lambda *arguments, **options: None)
        for name in REFUSED_FUNCTIONS:
            patch.setattr(os, name, lambda *arguments, name=name, **_: _refuse(name, arguments))
        _running.append(pair)
        try:
            yield
        finally:
            _running.pop()


@contextlib.contextmanager
def suspended():
    """Let the test's own code write to the ledger."""
    pair = _running.pop()
    try:
        yield
    finally:
        _running.append(pair)


def current_pair():
    """Return the pair on which the product is running, or None."""
    return _running[-1] if _running else None


def _run_at_once(executor, function, /, *arguments, **options):
    future = Future()
    try:
        future.set_result(function(*arguments, **options))
    except Exception as error:
        future.set_exception(error)
    return future


def _open(path, flags, mode=0o777, *, dir_fd=None):
    """Open a file by its full path, because the audit event lacks dir_fd."""
    return _real_open(_full_path(path, dir_fd), flags, mode)


def _full_path(path, directory=None):
    if isinstance(path, int):
        return os.readlink(f"/proc/self/fd/{path}")
    if directory in (None, -1):
        return os.fsdecode(path)
    return os.path.join(_full_path(directory), os.fsdecode(path))


def _audit(event, arguments):
    if not _running:
        return
    if event == "ctypes.dlsym" and arguments[1] == "memfd_create":
        return  # a file in memory reaches nothing
    if event in REFUSED_EVENTS:
        _refuse(event, arguments)
    elif event == "open" and not isinstance(arguments[0], int):
        path = _full_path(arguments[0])
        if arguments[2] & WRITING:
            _check_change(event, path)
        elif not path.startswith((_running[-1].directory, *SOURCES)):
            _refuse(event, path)
    for path, directory in CHANGES.get(event, ()):
        _check_change(event, _full_path(arguments[path], directory and arguments[directory]))


def _check_change(event, path):
    pair = _running[-1]
    changed = os.path.dirname(path) if event in ON_THE_LINK_ITSELF else path
    if not os.path.realpath(changed).startswith(f"{pair.directory}/"):
        _refuse(event, path)
    pair.require_alive()
    if "/run/" not in path:
        pair.changes += 1


def _refuse(action, subject):
    pytest.fail(f"{action} would reach the real host: {subject}")


sys.addaudithook(_audit)
