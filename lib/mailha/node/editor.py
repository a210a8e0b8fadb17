# SPDX-License-Identifier: GPL-2.0-or-later
"""The editor for the administrator's files.

It keeps all other lines with their line ends, the owner, the mode, ACLs, the SELinux label and a
symbolic link. A power cut leaves either the old or the new file.

This module is also a program; see main(). It imports nothing of mailha, because a task sends it to
the other node, which may run an earlier release. Python code uses mailha.node.editing.
"""

from __future__ import annotations

import errno
import os
import re
import stat
import sys
from contextlib import ExitStack, contextmanager, suppress
from typing import Callable, Iterator, Sequence

MAX_LINKS = 40
BYTE_ORDER_MARK = "\ufeff"


@contextmanager
def locate(root: str, path: str, *, links_of_root: bool = False) -> Iterator[tuple[int, str]]:
    """Yield the open directory and the name of the file that a path leads to. Raises OSError.

    A symbolic link below a directory that a user can write is an error, because that user could
    choose what root changes. The file need not exist. Open it with O_NOFOLLOW.

    links_of_root: follow a link that root has made even there, as in Debian's /etc/redis.
    """
    names, links, trusted = path.split("/"), 0, (0, os.geteuid())
    with ExitStack() as stack:
        def opened(name: str, flags: int, directory: int | None = None) -> int:
            descriptor = os.open(name, flags, dir_fd=directory)
            stack.callback(os.close, descriptor)
            return descriptor

        top = directory = opened(root or "/", os.O_PATH)
        is_protected = True
        while True:
            name = names.pop(0) or "."
            try:
                entry = opened(name, os.O_PATH | os.O_NOFOLLOW, directory)
            except FileNotFoundError:
                if names:
                    raise
                break
            status = os.fstat(entry)
            if stat.S_ISLNK(status.st_mode):
                links += 1
                if links > MAX_LINKS:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
                if not (is_protected or links_of_root and status.st_uid in trusted):
                    raise OSError(errno.ELOOP, f"{name!r} is a symbolic link that a user can "
                                  "change", path)
                target = os.readlink("", dir_fd=entry)
                names = target.split("/") + names
                if target.startswith("/"):
                    directory = top
            elif names:
                directory = entry
                if status.st_uid not in trusted or status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
                    is_protected = False
            else:
                break
        yield opened(".", os.O_RDONLY | os.O_DIRECTORY, directory), name


def edit(root: str, path: str, change: Callable[[str], str], mode: int = 0o644) -> bool:
    """Change a file. Return False if nothing had to change. Raises OSError.

    change: returns the new text. In the text that it gets, every line ends with a plain newline.
    mode: for a new file. A missing file counts as empty.
    """
    if not os.path.lexists(root + path) and not change(""):
        return False
    with locate(root, path, links_of_root=True) as (directory, name), ExitStack() as stack:
        original, text = None, ""
        with suppress(FileNotFoundError):
            original = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory)
            stack.callback(os.close, original)
            if not stat.S_ISREG(os.fstat(original).st_mode):
                raise OSError(errno.EINVAL, "it is not a regular file", path)
            with open(original, "rb", closefd=False) as file:
                text = file.read().decode("utf-8", "surrogateescape")
        new = changed(text, change)
        if new != text:
            _replace(directory, name, new.encode("utf-8", "surrogateescape"), original, mode)
    return new != text


def changed(text: str, change: Callable[[str], str]) -> str:
    """Apply a change to a text. Old lines keep their ends, and new lines get the usual one."""
    mark = BYTE_ORDER_MARK if text.startswith(BYTE_ORDER_MARK) else ""
    old = split(text.removeprefix(mark))
    new = split(change(join(old)))
    if new == old:
        return text
    usual = "\r\n" if 2 * text.count("\r\n") > text.count("\n") else "\n"
    ends: dict[str, list[str]] = {}
    for line, end in zip(old, re.findall(r"\r*\n", text)):
        ends.setdefault(line, []).append(end)
    return mark + "".join(line + (ends[line].pop(0) if ends.get(line) else usual) for line in new)


def split(text: str) -> list[str]:
    """Return the lines of a text. str.splitlines() would also split at a form feed, and others."""
    return [line.rstrip("\r") for line in text.removesuffix("\n").split("\n")] if text else []


def join(lines: Sequence[str]) -> str:
    """Return the text that consists of these lines."""
    return "".join(f"{line}\n" for line in lines)


def with_lines(text: str, is_replaced: Callable[[str], object], lines: Sequence[str]) -> str:
    """Return a text without the lines that match, and with the new lines at its end."""
    kept = [line for line in split(text) if not is_replaced(line)]
    if lines and kept and kept[-1].endswith("\\"):
        kept.append("")             # many programs would read the next line as a continuation
    return join([*kept, *lines])


def _replace(directory: int, name: str, data: bytes, original: int | None, mode: int) -> None:
    temporary = f".{name}.{os.getpid()}.new"
    with suppress(FileNotFoundError):
        os.unlink(temporary, dir_fd=directory)
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600,
                             dir_fd=directory)
        with open(descriptor, "wb") as file:
            file.write(data)
            file.flush()
            if original is None:
                os.fchmod(descriptor, mode)
            else:
                _copy_attributes(original, descriptor)
            os.fsync(descriptor)
        os.rename(temporary, name, src_dir_fd=directory, dst_dir_fd=directory)
    except OSError as error:
        with suppress(OSError):
            os.unlink(temporary, dir_fd=directory)
        if error.errno != errno.EBUSY:
            raise
        # The file is a bind mount, as /etc/hosts is in a container.
        with open(os.open(name, os.O_WRONLY | os.O_NOFOLLOW, dir_fd=directory), "wb") as file:
            file.write(data)
            file.truncate()
            os.fsync(file.fileno())
    os.fsync(directory)


def _copy_attributes(original: int, copy: int) -> None:
    status = os.fstat(original)
    os.fchown(copy, status.st_uid, status.st_gid)
    os.fchmod(copy, stat.S_IMODE(status.st_mode))
    try:
        for name in os.listxattr(original):
            if name not in ("security.ima", "security.evm"):        # signatures of the old content
                os.setxattr(copy, name, os.getxattr(original, name))
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise


def main(path: str, verb: str, *words: str) -> None:
    """Edit a file for a shell script. A pattern is Python's, and must match a whole line.

    FILE append LINE...
    FILE prepend LINE...
    FILE replace PATTERN [LINE...]      remove the lines that match, and append the new ones
    FILE change PATTERN TEMPLATE        change each line that matches, as re.sub() does
    """
    changes: dict[str, Callable[[str], str]] = {
        "append": lambda text: with_lines(text, lambda line: False, words),
        "prepend": lambda text: join(words) + text,
        "replace": lambda text: with_lines(text, re.compile(words[0]).fullmatch, words[1:]),
        "change": lambda text: re.sub(f"(?m)^(?:{words[0]})$", words[1], text)}
    try:
        edit("", os.path.abspath(path), changes[verb])
    except OSError as error:
        sys.exit(f"cannot write {path}: {error.strerror}")


if __name__ == "__main__":
    main(*sys.argv[1:])
