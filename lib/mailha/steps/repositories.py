# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy the files that define package repositories from the source node to the standby.

They are transferred as JSON: for each path its mode and its bytes, decoded as Latin-1.
"""

from __future__ import annotations

import glob
import os
import re
from typing import Any, Iterable

from mailha.node.files import failure
from mailha.node.machine import Machine

_SOURCES = ("/etc/apt/sources.list", "/etc/apt/sources.list.d/*.list",
            "/etc/apt/sources.list.d/*.sources")
_OTHER_FILES = ("/etc/apt/trusted.gpg", "/etc/apt/trusted.gpg.d/*", "/etc/apt/auth.conf",
                "/etc/apt/auth.conf.d/*", "/etc/apt/preferences", "/etc/apt/preferences.d/*")
_FRAGMENT_NAMES = {"/etc/apt/sources.list": "mailha.list", "/etc/apt/trusted.gpg": "mailha.gpg",
                   "/etc/apt/auth.conf": "mailha.conf", "/etc/apt/preferences": "mailha.pref"}
"""The name in the standby's *.d directory for each main file of the source node."""


def read(machine: Machine, patterns: Iterable[str]) -> dict[str, Any]:
    """Return the files that match the patterns."""
    files = {}
    for pattern in patterns:
        for match in filter(os.path.isfile, sorted(glob.glob(machine.root + pattern))):
            path = match.removeprefix(machine.root)
            try:
                files[path] = [os.stat(match).st_mode & 0o777,
                               machine.files.read(path, 16 << 20).decode("latin-1")]
            except OSError as error:
                raise failure("read", path, error) from None
    return files


def write(machine: Machine, files: dict[str, Any], prefix: str = "") -> None:
    """Write files, in their order, below a directory."""
    for path, (mode, text) in files.items():
        machine.files.make_directory(os.path.dirname(prefix + path))
        machine.files.write_atomic(prefix + path, text.encode("latin-1"), mode)


def _is_source_list(path: str) -> bool:
    return path.startswith("/etc/apt/sources.list")


def _entries(path: str, text: str) -> list[tuple[str, set[tuple[str, str]]]]:
    """Return the enabled entries for binary packages, each with its pairs of URI and suite."""
    text = re.sub(r"(?m)^[ \t]*#.*\n?", "", text)
    if not path.endswith(".sources"):
        return [(match[0], {(_normalize_uri(match[1]), match[2])}) for match in re.finditer(
            r"(?m)^[ \t]*deb[ \t]+(?:\[.*?\][ \t]*)?(\S+)[ \t]+(\S+).*", text)]
    entries = []
    for stanza in re.split(r"\n\s*\n", text):
        fields = {name.lower(): value.split() for name, value in
                  re.findall(r"(?m)^([\w-]+):(.*(?:\n[ \t].*)*)", stanza)}
        if "deb" in fields.get("types", ()) and fields.get("enabled") != ["no"]:
            entries.append((stanza.strip(),
                            {(_normalize_uri(uri), suite) for uri in fields.get("uris", ())
                             for suite in fields.get("suites", ())}))
    return entries


def _normalize_uri(uri: str) -> str:
    return re.sub(r"^https?://([^/]*@)?", "", uri).rstrip("/")


def _signing_key_paths(text: str) -> list[str]:
    return [path for value in re.findall(r"(?i)signed-by(?:=|:[ \t]*)(/[^\]\n]*)", text)
            for path in re.split(r"[,\s]+", value) if path.startswith("/")]


def read_apt(machine: Machine) -> dict[str, Any]:
    """Return apt's source lists, keys, credentials and pins."""
    sources = read(machine, _SOURCES)
    keys = [glob.escape(key) for _, text in sources.values() for key in _signing_key_paths(text)]
    return {**read(machine, [*keys, *_OTHER_FILES]), **sources}


def _is_usable(machine: Machine, uri: str) -> bool:
    scheme, _, path = uri.partition(":")
    return scheme != "cdrom" and (scheme not in ("file", "copy", "mirror+file")
                                  or machine.files.exists(path))


def missing_apt(machine: Machine, files: dict[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return the files that would add the source's missing repositories to this machine.

    The source lists come last, so that an interrupted write() is completed by the next one.

    files: the result of read_apt() on the source.
    prefix: where write() will put the keys.
    """
    local_files = read_apt(machine)
    configured = {pair for path, (_, text) in local_files.items() if _is_source_list(path)
                  for _, pairs in _entries(path, text) for pair in pairs}
    keys, lists = {}, {}
    for path, (mode, text) in files.items():
        entries = [entry for entry, pairs in _entries(path, text) if not pairs <= configured
                   and all(_is_usable(machine, uri) for uri, _ in pairs)] \
            if _is_source_list(path) else []
        if not entries:
            continue
        text = "\n\n".join(entries) + "\n"
        for key in set(_signing_key_paths(text)):
            if key in files and not machine.files.exists(key):
                keys[key] = files[key]
                text = text.replace(key, prefix + key)
        target = f"{path}.d/{_FRAGMENT_NAMES[path]}" if path in _FRAGMENT_NAMES else path
        while machine.files.exists(target):
            target = f"{os.path.dirname(target)}/mailha-{os.path.basename(target)}"
        lists[target] = [mode, text]
    if not lists:
        return {}
    for path, content in files.items():
        if path.startswith(_OTHER_FILES[::2]) and local_files.get(path, [0, None])[1] != content[1]:
            target = f"{path}.d/{_FRAGMENT_NAMES[path]}" if path in _FRAGMENT_NAMES else path
            if not machine.files.exists(target):
                keys[target] = content
    return {**keys, **lists}
