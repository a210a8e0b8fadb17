# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy the files that define package repositories from the source node to the standby.

They are transferred as JSON: for each path its mode and its bytes, decoded as Latin-1.
"""

from __future__ import annotations

import glob
import os
import re
from typing import Any, Iterable, Iterator, NamedTuple
from urllib.parse import unquote

from mailha.node import editing
from mailha.node.files import failure
from mailha.node.machine import Machine

_SOURCES = ("/etc/apt/sources.list", "/etc/apt/sources.list.d/*.list",
            "/etc/apt/sources.list.d/*.sources")
_OTHER_FILES = ("/etc/apt/trusted.gpg", "/etc/apt/trusted.gpg.d/*", "/etc/apt/auth.conf",
                "/etc/apt/auth.conf.d/*", "/etc/apt/preferences", "/etc/apt/preferences.d/*")
_FRAGMENT_NAMES = {"/etc/apt/sources.list": "mailha.list", "/etc/apt/trusted.gpg": "mailha.gpg",
                   "/etc/apt/auth.conf": "mailha.conf", "/etc/apt/preferences": "mailha.pref"}
"""The name in the standby's *.d directory for each main file of the source node."""

_LOCAL_URI = re.compile(r"(?<![\w+])(?:file|copy|dir):/*(/\S+)")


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
        if machine.files.exists(prefix + path):
            editing.rewrite(machine, prefix + path, os.fsdecode(text.encode("latin-1")))
        else:
            machine.files.write_atomic(prefix + path, text.encode("latin-1"), mode)


def _is_source_list(path: str) -> bool:
    return path.startswith("/etc/apt/sources.list")


class _Source(NamedTuple):
    """One suite of one repository.

    template: its entry without the components.
    components: [""] for a flat repository.
    """

    path: str
    uri: str
    suite: str
    template: str
    components: list[str]

    def entry(self, components: list[str]) -> str:
        """Return the entry for these components, in the format of its file."""
        separator = "\nComponents: " if self.path.endswith(".sources") else " "
        return self.template + (separator + " ".join(components) if any(components) else "")


def _sources(files: dict[str, Any]) -> Iterator[_Source]:
    """Yield the enabled sources of binary packages."""
    for path in filter(_is_source_list, files):
        text = re.sub(r"(?m)^[ \t]*#.*\n?", "", files[path][1])
        if path.endswith(".sources"):
            for stanza in re.split(r"\n\s*\n", text):
                yield from _stanza_sources(path, stanza)
            continue
        for template, uri, suite, components in re.findall(
                r"(?m)^[ \t]*(deb[ \t]+(?:\[.*?\][ \t]*)?(\S+)[ \t]+(\S+))([^#\n]*)", text):
            yield _Source(path, _normalize_uri(uri), suite, template, components.split() or [""])


def _stanza_sources(path: str, stanza: str) -> Iterator[_Source]:
    lines = re.findall(r"(?m)^([\w-]+):(.*(?:\n[ \t].*)*)", stanza)
    fields = {name.lower(): value.split() for name, value in lines}
    options = "".join(f"{name}:{value}\n" for name, value in lines
                      if name.lower() not in ("uris", "suites", "components"))
    if "deb" in fields.get("types", ()) and fields.get("enabled") != ["no"]:
        for uri in fields.get("uris", ()):
            for suite in fields.get("suites", ()):
                yield _Source(path, _normalize_uri(uri), suite,
                              f"{options}URIs: {uri}\nSuites: {suite}",
                              fields.get("components") or [""])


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
    if scheme == "mirror+file":
        return machine.files.exists(path)
    return scheme != "cdrom" and has_directories(machine, uri)


def local_directories(text: str) -> list[str]:
    """Return the directories that a source list or a .repo file names as repositories."""
    directories = []
    without_keys = re.sub(r"(?m)^[ \t]*#.*|^(gpg|mirrorlist|metalink).*(\n[ \t].*)*", "", text)
    for path in _LOCAL_URI.findall(without_keys):
        # Keep what precedes a variable such as $basearch.
        directories.append(os.path.normpath(unquote(re.sub(r"[^/]*\$.*", "", path))))
    return directories


def has_directories(machine: Machine, text: str) -> bool:
    """Return False if an entry names a directory that is missing or empty on this machine."""
    return all(machine.files.names(path) for path in local_directories(text))


def package_files(machine: Machine, directory: str) -> list[str]:
    """Return the names of the packages in a local repository."""
    packages = []
    for _, _, names in os.walk(machine.root + directory):
        packages += [name for name in names if name.endswith((".deb", ".rpm"))]
    return packages


def missing_apt(machine: Machine, files: dict[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return the files that would add the source's repositories and pins to this machine.

    The source lists come last, so that an interrupted write() is completed by the next one.

    files: the result of read_apt() on the source.
    prefix: where write() will put the keys.
    """
    local_files = read_apt(machine)
    keys: dict[str, Any] = {}
    lists: dict[str, Any] = {}
    configured = list(_sources(local_files))
    for source in _sources(files):
        same = [own for own in configured if (own.uri, own.suite) == (source.uri, source.suite)]
        components = [name for name in source.components
                      if not any(name in own.components for own in same)]
        if not components or not _is_usable(machine, source.uri):
            continue
        # apt refuses two entries for one suite that differ in an option such as Signed-By.
        model = same[0] if same else source
        text = model.entry(components) + "\n"
        for key in set(_signing_key_paths(text)):
            if key in files and not machine.files.exists(key):
                keys[key] = files[key]
                text = text.replace(key, prefix + key)
        target = unused_name(machine, model.path)
        lists[target] = [(local_files if same else files)[model.path][0],
                         f"{lists[target][1]}\n{text}" if target in lists else text]
    texts = [text for _, text in local_files.values()]
    for path, (mode, text) in files.items():
        if not path.startswith(_OTHER_FILES[::2]) or text in texts:
            continue
        if path.startswith("/etc/apt/preferences") \
                or lists and (path in _FRAGMENT_NAMES or path not in local_files):
            keys[unused_name(machine, path)] = [mode, text]
    return {**keys, **lists}


def unused_name(machine: Machine, path: str) -> str:
    """Return a path for a file of the source node that replaces no file of this machine."""
    target = f"{path}.d/{_FRAGMENT_NAMES[path]}" if path in _FRAGMENT_NAMES else path
    while machine.files.exists(target):
        target = f"{os.path.dirname(target)}/mailha-{os.path.basename(target)}"
    return target
