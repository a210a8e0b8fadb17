# SPDX-License-Identifier: GPL-2.0-or-later
"""Decide which paths are replicated, and why the others are not.

The first matching rule applies:

1. mailha's own files and the files of the running system are never replicated.
2. A file that the administrator or the profile lists is always replicated.
3. A path that matches ``exclude`` or the built-in list (node_identity.NEVER) is not replicated.
4. A path in one of the selected directories is replicated.

Both the sender and the receiver apply the rules. A sender that is faulty or runs a different
release therefore cannot overwrite the receiver's node-specific files.

With profile=site, "the site's list" (/etc/mailha/site.json, passed around as Contents) takes the
place of a product's profile. It names everything that moves with the mail.

A file in /etc that the configuration refers to (an included file, a certificate, a key, a map) is
also replicated, if the rules allow it. No profile can list these files in advance, and without them
the service will not start on the other node. A referenced file outside /etc may be a program, so it
is not copied; mailha.sync.needed compares it with that on the other node.
"""

from __future__ import annotations

import fnmatch
import functools
import glob
import os
import re
import stat
from typing import Any, Iterable, Iterator, Mapping

from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.machine import Machine
from mailha.node.mounts import MountTable
from mailha.services import contents as site_contents
from mailha.services.contents import Contents
from mailha.sync import accounts
from mailha.sync.node_identity import LINK_REASON, NEVER, NEVER_IN_SITE, UNIT_DIRECTORY, NeverRule
from mailha.sync.profile import ConfigurationProfile
from mailha.sync.profiles import PROFILES, SITE
from mailha.sync.settings import SyncSettings

NOT_SELECTED = "it is not in a replicated directory"
_WILDCARD = re.compile(r"[*?\[]")
_translate = functools.lru_cache(maxsize=4096)(fnmatch.translate)

TOO_WIDE = frozenset((
    "/bin /boot /dev /home /lib /lib32 /lib64 /libx32 /media /mnt /opt /proc /root /run /sbin /srv "
    "/sys /tmp /usr /usr/bin /usr/lib /usr/lib64 /usr/libexec /usr/local /usr/sbin /usr/share "
    "/usr/src /var /var/cache /var/lib /var/log /var/opt /var/spool /var/tmp").split())
"""System directories, which cannot be replicated as a whole."""

SITE_DIRECTORIES = ("/etc", "/usr/local", accounts.DIRECTORY)
"""The directories that profile=site always copies."""

ETC_PREFIX = "/etc/"
LARGEST = 1 << 20
MAX_REFERENCES = 1000
"""The maximum number of references to follow. A site that includes more files than this must be
generating them with a program."""

_PATH_IN_TEXT = re.compile(rb"(?<![A-Za-z0-9_./-])/[A-Za-z0-9_./+@-]*[A-Za-z0-9_]")
_COMMENT = re.compile(rb"^\s*[#;].*$", re.MULTILINE)

_RUNTIME_DIRECTORIES = ("/proc/", "/sys/", "/dev/", "/run/", "/tmp/", "/var/run/", "/var/log/",
                        "/var/tmp/", "/var/spool/", "/var/cache/")
"""Directories in which services create their own files."""

_SYSTEM_MOUNTS = ("/", "/usr", "/usr/local", "/opt", "/var")
"""The mount points of a node's system disks. Files on other disks move with the service."""


class Selection:
    """The set of replicated paths.

    directories: the directories that are replicated recursively.
    files: explicitly listed files. They are replicated even if the built-in list matches them, or
        if they contain the node's name.
    exclude: patterns for paths that are not replicated.
    never: the product's exclusion rules.
    references: the files that the configuration refers to, each with the referring file.
    roots: the directories and files at which a scan begins.
    site: True for profile=site.
    owned: for profile=site, the directories that belong only to the site's packages.
    packages: patterns for the packages whose versions must match; set only on the sender.
    """

    def __init__(self, directories: Iterable[str], files: Iterable[str] = (),
                 exclude: Iterable[str] = (), never: Iterable[NeverRule] = (),
                 references: Mapping[str, str] | None = None, *, site: bool = False,
                 owned: Iterable[str] = (), packages: Iterable[str] = ()) -> None:
        self.site = site
        self.owned = tuple(sorted({path.rstrip("/") for path in owned}))
        self._owned_prefixes = tuple(directory + "/" for directory in self.owned)
        self.packages = tuple(packages)
        self.references = dict(references or {})
        self.directories = tuple(sorted(set(directories)))
        self.files = tuple(sorted(set(files)))
        self.exclude = tuple(exclude)
        self.never = tuple(never)
        self._files = frozenset(self.files)
        self._directory_prefixes = tuple(directory + "/" for directory in self.directories)
        self._ancestors = frozenset(ancestors(self.files + self.directories))
        rules = [*(NEVER_IN_SITE if site else NEVER), *self.never,
                 *(NeverRule(pattern, f"'exclude' contains {pattern}") for pattern in self.exclude)]
        self._absolute = _Rules(rule for rule in rules if rule.absolute)
        self._overridable = _Rules(rule for rule in rules if not rule.absolute)
        self.roots = tuple(sorted(
            set(self.directories) | {path for path in self.files if self._is_outside(path)}))

    def why_not(self, path: str, *, link: bool = False) -> str:
        """Return why a path is not replicated, or "" if it is.

        link: True if the path is a symbolic link.
        """
        reason = self._absolute.reason(path)
        if reason or path in self._files:
            return reason
        reason = self._overridable.reason(path)
        if reason:
            return reason
        if link and path.startswith(UNIT_DIRECTORY) and path.count("/") == 4:
            return LINK_REASON
        return NOT_SELECTED if self._is_outside(path) else ""

    def is_listed(self, path: str) -> bool:
        """Return True if a file is listed explicitly."""
        return path in self._files

    def is_strict(self, path: str) -> bool:
        """Return True if any difference at this path counts, such as an extra file on the standby.

        With profile=site that holds only in the `owned` directories. Elsewhere the standby's
        operating system may have files of its own.
        """
        return not self.site or (path + "/").startswith(self._owned_prefixes)

    def is_ancestor(self, directory: str) -> bool:
        """Return True if a directory is a parent of a selected path."""
        return directory in self._ancestors

    def to_message(self) -> dict[str, Any]:
        """Return the selection as a JSON object for the other node."""
        return {"directories": self.directories, "files": self.files, "exclude": self.exclude,
                "never": [[rule.pattern, rule.reason] for rule in self.never],
                **({"owned": self.owned} if self.site else {})}

    @classmethod
    def from_message(cls, message: Any) -> Selection:
        """Parse a selection from a JSON object. Raises errors.Failed if it is invalid."""
        try:
            directories, files, exclude = ([str(text) for text in message[name]]
                                           for name in ("directories", "files", "exclude"))
            never = [NeverRule(str(pattern), str(reason)) for pattern, reason in message["never"]]
            site, owned = "owned" in message, [str(path) for path in message.get("owned", ())]
        except (KeyError, TypeError, ValueError):
            raise errors.Failed("the other node sent an invalid list of replicated paths") from None
        for path in directories + files:
            if not is_valid_path(path) or (path in TOO_WIDE
                                           and not (site and path in SITE_DIRECTORIES)):
                raise errors.Failed(f"{path} cannot be replicated as a whole")
        return cls(directories, files, exclude, never, site=site, owned=owned)

    def _is_outside(self, path: str) -> bool:
        return path not in self.directories and not path.startswith(self._directory_prefixes)


def profile(settings: SyncSettings) -> ConfigurationProfile | None:
    """Return the product's profile, or None. Raises errors.WrongParameter if it is unknown."""
    if settings.profile in ("", SITE):
        return None
    product = PROFILES.get(settings.profile)
    if product is None:
        raise errors.WrongParameter(f"unknown profile '{settings.profile}'",
                                    remedy=f"use one of {', '.join(sorted([*PROFILES, SITE]))}")
    return product


def select(machine: Machine, settings: SyncSettings) -> Selection:
    """Return the selection: the paths in the profile and in ``include``, and referenced files.

    A path in ``include`` is treated as a directory if it is one or if it ends in "/", and otherwise
    as a file. Raises errors.WrongParameter for a path that is invalid on every node. For
    profile=site, also raises the same errors as mailha.services.contents.read() and select_site().
    """
    product = profile(settings)
    directories = list(product.directories) if product else []
    files = [*product.files, *product.repositories] if product else []
    absolute = _Rules(rule for rule in NEVER if rule.absolute)
    for text in settings.include:
        path = text.rstrip("/")
        if not is_valid_path(path):
            raise errors.WrongParameter(f"include: {path!r} is not a valid path")
        if path in TOO_WIDE:
            raise errors.WrongParameter(f"include: {path} cannot be replicated as a whole",
                                        remedy="list the configuration directories below it")
        reason = absolute.reason(path)
        if reason:
            raise errors.WrongParameter(f"include: {path} is never replicated: {reason}")
        (directories if text.endswith("/") or _is_directory(machine, path) else files).append(path)
    if settings.profile == SITE:
        site = select_site(machine, site_contents.read(machine))
        return Selection([*site.directories, *directories], [*site.files, *files], settings.exclude,
                         site.never, site=True, owned=site.owned, packages=site.packages)
    never = [*(NeverRule(*pair) for pair in (product.never if product else ())),
             *_aliases(machine, NEVER)]
    base = Selection(directories, files, settings.exclude, never)
    references = find_references(machine, product) if product else {}
    # Pass the referenced files as `directories`: those in `files` are exempt from the built-in
    # list, which must still apply here.
    referenced = [path for path in references
                  if follows_reference(machine, path) and base.why_not(path)]
    # A lookup table follows its source, which `include` may name outside /etc.
    for path in references:
        if not path.startswith(ETC_PREFIX) and not base.why_not(path):
            tables = [path + suffix for suffix in _table_suffixes(product)]
            referenced += [table for table in tables if os.path.isfile(machine.root + table)]
    return Selection([*directories, *referenced], files, settings.exclude, never, references,
                     packages=product.packages if product else ())


def select_site(machine: Machine, contents: Contents) -> Selection:
    """Return the selection for profile=site. Raises errors.Failed for an invalid path."""
    never = _site_rules(machine, contents)
    # Unlike the "include" parameter, the site's list does not override any rule, so skip the paths
    # that a rule excludes.
    rules = _Rules([*NEVER_IN_SITE, *never])
    directories: list[str] = []
    product = PROFILES.get(contents.server)
    files = list(product.repositories) if product else []
    for text in (*(path + "/" for path in SITE_DIRECTORIES), *contents.files):
        path = text.rstrip("/")
        if rules.reason(path):
            continue
        if not is_valid_path(path) or (path in TOO_WIDE and path not in SITE_DIRECTORIES):
            raise errors.Failed(f"config-sync cannot copy {text!r}, which {site_contents.FILE} "
                                "lists", remedy="list the files or directories below it")
        if not path.startswith(tuple(top + "/" for top in SITE_DIRECTORIES)):
            (directories if text.endswith("/") else files).append(path)
    return Selection(directories, files, never=never, site=True, owned=contents.owned,
                     packages=sorted({name.partition(":")[0] for name in contents.packages}))


def with_local_rules(machine: Machine, selection: Selection) -> Selection:
    """Return the sender's selection without the paths that this node would not send.

    The sender's rules are not enough for the receiver, because some rules are derived from symbolic
    links and from the site's list, which may differ between the nodes.
    """
    if selection.site:
        try:
            contents = site_contents.read(machine)
        except errors.NotInstalled:
            contents = Contents()
        local_rules = _site_rules(machine, contents)
    else:
        local_rules = list(_aliases(machine, NEVER))
    patterns = {rule.pattern for rule in selection.never}
    added = [rule for rule in local_rules if rule.pattern not in patterns]
    if not added:
        return selection
    return Selection(selection.directories, selection.files, selection.exclude,
                     [*selection.never, *added], site=selection.site, owned=selection.owned)


def _site_rules(machine: Machine, contents: Contents) -> list[NeverRule]:
    """Return this node's rules for profile=site, in addition to the built-in list."""
    product = PROFILES.get(contents.server)
    return [
        *(NeverRule(glob.escape(path), "it moves with the mail disk") for path in contents.mounts),
        *(NeverRule(pattern, f"{site_contents.FILE} excludes {pattern}")
          for pattern in contents.excluded),
        *(NeverRule(*pair) for pair in (product.never if product else ())),
        *_aliases(machine, NEVER_IN_SITE)]


def is_valid_path(path: Any) -> bool:
    """Return True for a normalized absolute path, without "//", "." and ".."."""
    return isinstance(path, str) and path != "/" and path[:1] == "/" and path[1:2] != "/" \
        and "\0" not in path and os.path.normpath(path) == path


def _aliases(machine: Machine, rules: Iterable[NeverRule]) -> Iterator[NeverRule]:
    """If a path in the built-in list is a symbolic link on this node, yield a rule for its target.

    For example, if /etc/netplan is a link to /etc/site/netplan, the target holds this node's
    network configuration and must not be copied either.
    """
    for rule in rules:
        literal_prefix = re.split(r"(?<=/)[^/]*[*?\[]", rule.pattern, maxsplit=1)[0].rstrip("/")
        real = os.path.realpath(machine.root + literal_prefix)
        if literal_prefix and real.startswith(machine.root + "/") \
                and real != machine.root + literal_prefix:
            yield NeverRule(real[len(machine.root):] + rule.pattern[len(literal_prefix):],
                            f"{rule.reason}; {literal_prefix} links to it", rule.absolute)


class _Rules:
    """Rules that exclude paths. A rule that matches a directory also matches all paths below it."""

    def __init__(self, rules: Iterable[NeverRule]) -> None:
        self._paths: dict[str, str] = {}
        self._patterns: list[tuple[str, str]] = []
        self._of_directories = {"": ""}
        for pattern, reason, _ in rules:
            if _WILDCARD.search(pattern):
                self._patterns.append((_translate(pattern.rstrip("/")), reason))
            else:
                self._paths.setdefault(pattern.rstrip("/"), reason)
        # One combined expression is faster, because most paths match no pattern.
        self._any = re.compile("|".join(text for text, _ in self._patterns) or r"(?!)")

    def reason(self, path: str) -> str:
        """Return why a path is excluded, or "" if it is not."""
        if path in self._paths:
            return self._paths[path]
        if self._any.match(path):
            return next(reason for text, reason in self._patterns if re.match(text, path))
        directory = path.rpartition("/")[0]
        if directory not in self._of_directories:
            self._of_directories[directory] = self.reason(directory)
        return self._of_directories[directory]


def ancestors(paths: Iterable[str]) -> Iterator[str]:
    """Yield the parent directories of the given paths, at all levels."""
    for path in paths:
        while path:
            path = path.rpartition("/")[0]
            yield path


def _is_directory(machine: Machine, path: str) -> bool:
    try:
        return stat.S_ISDIR(os.lstat(machine.root + path).st_mode)
    except OSError:
        return False


def find_references(machine: Machine, product: ConfigurationProfile) -> dict[str, str]:
    """Map each referenced file or /etc directory to the file that refers to it.

    A reference to a link includes its target, and a reference to a lookup table (a map) includes
    the files that are built from it. Never raises an error.

    The search starts from the product's referrers, which have "" as the referring file.
    """
    root, patterns = machine.root, product.referrers
    suffixes = _table_suffixes(product)
    initial = [path[len(root):] for pattern in patterns for path in glob.glob(root + pattern)]
    queue = sorted({candidate for path in initial for candidate in (path, _target(root, path))
                    if os.path.exists(root + candidate)})
    references = dict.fromkeys(queue, "")
    disks = _system_disks(root)
    while queue and len(references) < MAX_REFERENCES:
        file = queue.pop()
        try:
            text = _COMMENT.sub(b"", machine.files.read(file, LARGEST))
        except (OSError, errors.MailhaError):
            continue
        for path in [os.path.normpath(os.fsdecode(name)) for name in _PATH_IN_TEXT.findall(text)]:
            tables = [path + suffix for suffix in suffixes if path.startswith(ETC_PREFIX)]
            for candidate in (path, _target(root, path), *tables):
                if candidate not in references and _is_needed_on_every_node(root, candidate, disks):
                    references[candidate] = file
                    if follows_reference(machine, candidate):
                        queue.append(candidate)
    return references


def outside_targets(machine: Machine, links: Iterable[str]) -> dict[str, str]:
    """Map each file outside /etc that one of the links leads to, on a system disk, to that link."""
    disks, targets = _system_disks(machine.root), {}
    for link in links:
        target = _target(machine.root, link)
        if not target.startswith(ETC_PREFIX) \
                and _is_needed_on_every_node(machine.root, target, disks):
            targets[target] = link
    return targets


def local_target(machine: Machine, table: MountTable, link: str) -> str:
    """Return the path on a system disk, outside /etc, to which a link leads; else ""."""
    try:
        target = paths.follow(table, link, mounts.is_local,
                              lambda path: os.readlink(machine.root + path))
    except errors.Failed:
        return ""
    # /usr has the files of packages, to which hundreds of links lead.
    if target.startswith((ETC_PREFIX, "/usr/", *_RUNTIME_DIRECTORIES)):
        return ""
    mount = table.find(target)
    is_on_system_disk = mount.mount_point in _SYSTEM_MOUNTS and mounts.is_local(mount)
    return target if is_on_system_disk and os.path.exists(machine.root + target) else ""


def _table_suffixes(product: ConfigurationProfile | None) -> list[str]:
    suffixes: list[str] = []
    for builder in product.tables if product else ():
        suffixes += builder.suffixes
    return suffixes


def _system_disks(root: str) -> set[int]:
    return {os.stat(root + disk).st_dev for disk in _SYSTEM_MOUNTS if os.path.isdir(root + disk)}


def follows_reference(machine: Machine, path: str) -> bool:
    """Return True if a referenced path is replicated automatically, i.e. it is a file in /etc."""
    return path.startswith(ETC_PREFIX) and os.path.isfile(machine.root + path)


def _target(root: str, path: str) -> str:
    """Return the target of a symbolic link, or the path itself if it is not a link."""
    target = os.path.realpath(root + path)
    return target[len(root):] if target.startswith(root + "/") else path


def _is_needed_on_every_node(root: str, path: str, disks: set[int]) -> bool:
    """Return True if a path exists and every node needs it.

    disks: the device numbers of this node's system disks.
    """
    if path.startswith(ETC_PREFIX):
        return os.path.exists(root + path)
    if path.startswith(_RUNTIME_DIRECTORIES) or not os.path.isfile(root + path):
        return False
    return os.stat(root + path).st_dev in disks
