# SPDX-License-Identifier: GPL-2.0-or-later
"""The SELinux labels of the files and directories that mailha creates.

The kernel gives a new file the label of its directory, and on a new disk none. That suits only
mailha's own files. A copy or a replacement needs the label of its original. Anything else that a
confined service uses needs the label that the policy has for its path: see mailha.node.selinux.

A file is a path or a descriptor. A symbolic link at the end of a path is not followed. No function
raises an error: the file system may store no labels, and this node's policy may lack a type.
"""

from __future__ import annotations

import os
from contextlib import contextmanager, suppress
from typing import Iterator

ATTRIBUTE = "security.selinux"


def read(file: str | int) -> str:
    """Return the label of a file, or "" if it has none."""
    try:
        label = os.fsdecode(os.getxattr(file, ATTRIBUTE, follow_symlinks=isinstance(file, int)))
    except OSError:
        return ""
    return "" if ":unlabeled_t" in label else label


def write(file: str | int, label: str) -> None:
    """Give a file a label. An empty label changes nothing."""
    if label:
        with suppress(OSError):
            os.setxattr(file, ATTRIBUTE, os.fsencode(label), follow_symlinks=isinstance(file, int))


def copy(original: str | int, file: str | int) -> None:
    """Give a file the label of its original."""
    write(file, read(original))


def with_parents(original: str, path: str) -> Iterator[tuple[str, str]]:
    """Yield two paths, and then their parents, up to the first two with different names."""
    yield original, path
    while os.path.basename(original) == os.path.basename(path) != "":
        original, path = os.path.dirname(original), os.path.dirname(path)
        yield original, path


@contextmanager
def copied(original: str, path: str) -> Iterator[None]:
    """Label the path that the caller creates, and its new parents, like those of an original."""
    missing = [paths for paths in with_parents(original, path) if not os.path.lexists(paths[1])]
    yield
    for model, created in missing:
        copy(model, created)
