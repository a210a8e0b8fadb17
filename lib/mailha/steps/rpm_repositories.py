# SPDX-License-Identifier: GPL-2.0-or-later
"""Give the standby the repositories that dnf or zypper uses on the source node.

Repositories are compared by their ids, whatever their files are called. The standby keeps its own
mirrors and variables. Files have the form that steps/repositories.py describes.
"""

from __future__ import annotations

import glob
import os
import re
from typing import Any, Iterable, Iterator

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.steps import repositories

_LOCKS = ("/etc/dnf/plugins/versionlock.list", "/etc/dnf/versionlock.toml", "/etc/zypp/locks")
_FILES = ("/etc/pki/rpm-gpg/*", "/etc/dnf/vars/*", "/etc/yum/vars/*", "/etc/zypp/vars.d/*",
          "/etc/dnf/modules.d/*.module", "/etc/zypp/services.d/*.service", *_LOCKS,
          "/etc/yum.repos.d/*.repo", "/etc/zypp/repos.d/*.repo")
_SECTION = re.compile(r"(?ms)^\[([^\]\n]+)\].*?(?=^\[|\Z)")
_DISABLED = re.compile(r"(?mi)^(enabled[ \t]*=[ \t]*)(0|no|false|off)\b")
_STREAM = re.compile(r"(?m)^stream[ \t]*=[ \t]*(\S+)")
_KEYS = re.compile(r"(?m)^gpgkey[ \t]*=.*(?:\n[ \t]+.*)*")
_LOCAL_URL = re.compile(r"\bfile:/*(/[^\s,]+)")
_VARIABLE = re.compile(r"\$(\w+|\{.*?\})")
_SUBSCRIPTION = re.compile(r"/etc/pki/entitlement/|[?&]credentials=")
"""Such an entry works only with the registration of its own machine."""


def read(machine: Machine, more: Iterable[str] = ()) -> dict[str, Any]:
    """Return the repositories, services, keys, variables, module streams and locks.

    more: other paths to read if they exist.
    """
    files = repositories.read(machine, [*_FILES, *(glob.escape(path) for path in more)])
    keys = []
    for _, _, text in _sections(files):
        for path in _LOCAL_URL.findall(" ".join(_KEYS.findall(text))):
            keys.append(_VARIABLE.sub("*", glob.escape(os.path.normpath(path))))
    return {**repositories.read(machine, keys), **files}


def with_keys_below(directory: str, files: dict[str, Any]) -> dict[str, Any]:
    """Return the files with repositories that look for their local keys below a directory."""
    def redirected(setting: re.Match[str]) -> str:
        return _LOCAL_URL.sub(rf"file://{directory}\1", setting[0])

    return {path: [mode, _KEYS.sub(redirected, text)] for path, (mode, text) in files.items()}


def _sections(files: dict[str, Any]) -> Iterator[tuple[str, str, str]]:
    """Yield the file, the id and the text of each repository."""
    for path, (_, text) in files.items():
        for match in _SECTION.finditer(text) if path.endswith(".repo") else ():
            yield path, match[1], match[0]


def missing(machine: Machine, files: dict[str, Any]) -> dict[str, Any]:
    """Return the new and the changed files for this machine. Raises errors.Failed.

    files: the result of read() on the source.
    """
    local = read(machine, files)
    changes = {}
    for path, (mode, text) in files.items():
        own = local.get(path, [mode, ""])[1]
        if path.endswith(".repo") or own == text or _SUBSCRIPTION.search(text):
            continue
        if not own.strip() or path.endswith(".module") and _lacks_stream(path, own, text):
            changes[path] = [mode, text]
    present = {name: (path, text) for path, name, text in _sections(local)}
    for path, name, text in _sections(files):
        if _DISABLED.search(text) or not repositories.has_directories(machine, text):
            continue
        if name in present:
            target, own = present[name]
            if _DISABLED.search(own):
                mode, whole = changes.get(target, local[target])
                changes[target] = [mode, whole.replace(own, _DISABLED.sub(r"\g<1>1", own))]
        elif not _SUBSCRIPTION.search(text):
            target = repositories.unused_name(machine, path)
            mode, whole = changes.get(target, [files[path][0], ""])
            changes[target] = [mode, whole + text]
    return changes


def _lacks_stream(path: str, own: str, text: str) -> bool:
    """Return True if this machine has not chosen a module's stream. Refuse a different one."""
    present, wanted = _STREAM.findall(own), _STREAM.findall(text)
    if present and wanted and present != wanted:
        name = path.rpartition("/")[2].removesuffix(".module")
        raise errors.Failed(
            f"the module {name} has the stream {present[0]} here, but the site uses {wanted[0]}",
            remedy=f"run 'dnf module switch-to {name}:{wanted[0]}' on this machine")
    return not present
