# SPDX-License-Identifier: GPL-2.0-or-later
"""The SELinux policy of this machine. mailha reads it, and never changes it."""

from __future__ import annotations

import hashlib
import os
import re
from contextlib import suppress
from typing import Iterator

from mailha.common import errors
from mailha.node import labels
from mailha.node.machine import Machine

ENFORCING, PERMISSIVE, DISABLED = "enforcing", "permissive", "disabled"

KERNEL = "/sys/fs/selinux"
CONFIGURATION = "/etc/selinux"

STORES = ("/var/lib/selinux", CONFIGURATION)
"""The places where a distribution keeps the policy's modules and local settings."""

LOCAL_PRIORITY = 300
"""Modules with a lower priority come from packages."""

TIMEOUT = 5.0


def mode(machine: Machine) -> str:
    """Return ENFORCING, PERMISSIVE or DISABLED. Raises OSError."""
    return {"1": ENFORCING, "0": PERMISSIVE}.get(_text(machine, f"{KERNEL}/enforce"), DISABLED)


def booleans(machine: Machine) -> dict[str, bool]:
    """Return the present value of each boolean, even if it lasts only until the next boot."""
    directory = f"{KERNEL}/booleans"
    names = machine.files.names(directory)
    return {name: _text(machine, f"{directory}/{name}").startswith("1") for name in names}


def local_settings(machine: Machine) -> Iterator[str]:
    """Yield a line for each module of the administrator, and each setting of `semanage export`.

    That command needs seconds, and a minimal installation lacks it. So its files are read.
    """
    names = re.findall(r"(?m)^\s*SELINUXTYPE=(\S+)", _text(machine, f"{CONFIGURATION}/config"))
    policy = names[-1] if names else "targeted"
    files = {f"{CONFIGURATION}/{policy}/contexts/files/file_contexts.subs": "equivalence"}
    for store in STORES:
        directory = f"{store}/{policy}/active"
        yield from _modules(machine, f"{directory}/modules")
        for name in machine.files.names(directory):
            if name.endswith(".local"):
                files[f"{directory}/{name}"] = name.removesuffix(".local")
    for path, subject in files.items():
        for words in map(str.split, _text(machine, path).splitlines()):
            if words and not words[0].startswith("#"):
                yield f"{subject}: {' '.join(words)}"


def _modules(machine: Machine, directory: str) -> Iterator[str]:
    for name in machine.files.names(f"{directory}/disabled"):
        yield f"module: {name} (disabled)"
    for priority in machine.files.names(directory):
        if priority.isdigit() and int(priority) >= LOCAL_PRIORITY:
            for name in machine.files.names(f"{directory}/{priority}"):
                rules = os.fsencode(_text(machine, f"{directory}/{priority}/{name}/cil"))
                yield f"module: {name} (digest {hashlib.sha256(rules).hexdigest()[:8]})"


def default_labels(machine: Machine, *directories: str) -> list[str]:
    """Return the label that restorecon would give to each directory; "" for none, or if unknown."""
    with suppress(errors.Failed, OSError):
        if directories and mode(machine) != DISABLED:
            command = ["matchpathcon", "-n", "-m", "dir", *directories]
            lines = os.fsdecode(machine.children.run(command, timeout=TIMEOUT).stdout).splitlines()
            if len(lines) == len(directories):
                return ["" if line == "<<none>>" else line for line in lines]
    return [""] * len(directories)


def label_directory(machine: Machine, path: str, descriptor: int | None = None) -> None:
    """Label a new directory that has no original. Pass its descriptor if a user could move it."""
    [label] = default_labels(machine, path)
    if label:
        labels.write(machine.root + path if descriptor is None else descriptor, label)


def _text(machine: Machine, path: str) -> str:
    return machine.files.text(path, ignored=FileNotFoundError).strip()
