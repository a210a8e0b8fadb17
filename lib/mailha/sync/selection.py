# SPDX-License-Identifier: GPL-2.0-or-later
"""Which paths are replicated, and why another one is not.

In this order: what belongs to mailha or to the running system never is; a file that the
administrator or the profile names always is; then nothing that ``exclude`` or the built-in list
holds; and of the rest, what lies in one of the directories. Both ends decide: the sender does not
send, and the receiver does not take, so a sender that is broken or of another release cannot
overwrite what makes the receiver itself.

A file in /etc that the configuration itself names (an included file, a certificate, a key, a map)
goes along, as far as the rules allow it: without it the service does not start on the other node,
and no profile can know it. Of what is named elsewhere it is only reported if the other node has
none: it may be a program.
"""

from __future__ import annotations

import fnmatch
import glob
import os
import re
import stat
from typing import Any, Iterable, Iterator, Mapping

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import contents as site_contents
from mailha.services.contents import Contents
from mailha.sync import accounts
from mailha.sync.node_identity import LINK_REASON, LINKS_OF_UNITS, NEVER, NEVER_IN_SITE, NeverRule
from mailha.sync.profile import ConfigurationProfile
from mailha.sync.profiles import PROFILES, SITE
from mailha.sync.settings import SyncSettings

NOT_SELECTED = "it is in none of the directories that are replicated"
_WILDCARD = re.compile(r"[*?\[]")

TOO_WIDE = frozenset((
    "/bin /boot /dev /home /lib /lib32 /lib64 /libx32 /media /mnt /opt /proc /root /run /sbin /srv "
    "/sys /tmp /usr /usr/bin /usr/lib /usr/lib64 /usr/libexec /usr/local /usr/sbin /usr/share "
    "/usr/src /var /var/cache /var/lib /var/log /var/opt /var/spool /var/tmp").split())
"""Directories that are a whole system, and not its configuration."""

SITE_DIRECTORIES = ("/etc", "/usr/local", accounts.DIRECTORY)
"""What profile=site always copies."""

CONFIGURATION = "/etc/"
LARGEST = 1 << 20
MOST = 1000
"""Names that are followed; who includes more has a program for that."""

_NAMED = re.compile(rb"(?<![A-Za-z0-9_./-])/[A-Za-z0-9_./+@-]*[A-Za-z0-9_]")
_COMMENT = re.compile(rb"^\s*[#;].*$", re.MULTILINE)

_MADE = ("/proc/", "/sys/", "/dev/", "/run/", "/tmp/", "/var/run/", "/var/log/", "/var/tmp/",
         "/var/spool/", "/var/cache/")
"""Where services make themselves what they need."""

_OWN_DISKS = ("/", "/usr", "/usr/local", "/opt", "/var")
"""Where the disks of a node itself are mounted; what lies on others comes with the service."""


class Selection:
    """What is replicated.

    directories: with all below. files: named ones, which neither the built-in list nor the test
    for the node's name holds back. exclude: patterns of paths. never: rules of the product.
    references: what the configuration names, each with the file that names it. roots: the
    directories and files where everything that is replicated begins.

    site: True for profile=site. owned: there, the directories that only the site's packages own.
    packages: patterns of the packages whose versions must be equal; only the sender has them.
    """

    def __init__(self, directories: Iterable[str], files: Iterable[str] = (),
                 exclude: Iterable[str] = (), never: Iterable[NeverRule] = (),
                 references: Mapping[str, str] | None = None, *, site: bool = False,
                 owned: Iterable[str] = (), packages: Iterable[str] = ()) -> None:
        self.site = site
        self.owned = tuple(sorted({path.rstrip("/") for path in owned}))
        self._below_owned = tuple(directory + "/" for directory in self.owned)
        self.packages = tuple(packages)
        self.references = dict(references or {})
        self.directories = tuple(sorted(set(directories)))
        self.files = tuple(sorted(set(files)))
        self.exclude = tuple(exclude)
        self.never = tuple(never)
        self._files = frozenset(self.files)
        self._below = tuple(directory + "/" for directory in self.directories)
        self._ancestors = frozenset(ancestors(self.files + self.directories))
        rules = [*(NEVER_IN_SITE if site else NEVER), *self.never,
                 *(NeverRule(pattern, f"'exclude' holds {pattern}") for pattern in self.exclude)]
        self._absolute = _Rules(rule for rule in rules if rule.absolute)
        self._usual = _Rules(rule for rule in rules if not rule.absolute)
        self.roots = tuple(sorted(
            set(self.directories) | {path for path in self.files if self._outside(path)}))

    def why_not(self, path: str, *, link: bool = False) -> str:
        """Return the reason why a path is not replicated, "" if it is.

        link: whether it is a symbolic link.
        """
        reason = self._absolute.reason(path)
        if reason or path in self._files:
            return reason
        reason = self._usual.reason(path)
        if reason:
            return reason
        if link and path.startswith(LINKS_OF_UNITS) and path.count("/") == 4:
            return LINK_REASON
        return NOT_SELECTED if self._outside(path) else ""

    def named(self, path: str) -> bool:
        """Tell whether a path is replicated because it was named."""
        return path in self._files

    def is_strict(self, path: str) -> bool:
        """Return False where the standby may have files of its own, from its operating system."""
        return not self.site or (path + "/").startswith(self._below_owned)

    def leads_on(self, directory: str) -> bool:
        """Tell whether something may be replicated below a directory that itself is left out."""
        return directory in self._ancestors

    def to_message(self) -> dict[str, Any]:
        """Return the selection as it goes to the other node."""
        return {"directories": self.directories, "files": self.files, "exclude": self.exclude,
                "never": [[rule.pattern, rule.reason] for rule in self.never],
                **({"owned": self.owned} if self.site else {})}

    @classmethod
    def of(cls, message: Any) -> Selection:
        """Return the selection that a message describes. Raises errors.Failed for a wrong one."""
        try:
            directories, files, exclude = ([str(text) for text in message[name]]
                                           for name in ("directories", "files", "exclude"))
            never = [NeverRule(str(pattern), str(reason)) for pattern, reason in message["never"]]
            site, owned = "owned" in message, [str(path) for path in message.get("owned", ())]
        except (KeyError, TypeError, ValueError):
            raise errors.Failed("the other node does not say what it replicates") from None
        for path in directories + files:
            if not check_path(path) or (path in TOO_WIDE
                                        and not (site and path in SITE_DIRECTORIES)):
                raise errors.Failed(f"{path} as a whole is not configuration")
        return cls(directories, files, exclude, never, site=site, owned=owned)

    def _outside(self, path: str) -> bool:
        return path not in self.directories and not path.startswith(self._below)


def profile(settings: SyncSettings) -> ConfigurationProfile | None:
    """Return the product's profile, if one is named. Raises errors.WrongParameter if unknown."""
    if settings.profile in ("", SITE):
        return None
    found = PROFILES.get(settings.profile)
    if found is None:
        raise errors.WrongParameter(f"there is no profile '{settings.profile}'",
                                    remedy=f"name one of {', '.join(sorted([*PROFILES, SITE]))}")
    return found


def select(machine: Machine, settings: SyncSettings) -> Selection:
    """Return what is replicated: what the profile and the administrator name, and what that names.

    What ``include`` names is a directory if one is there or if it ends in "/", else a file. Raises
    errors.WrongParameter for a path that can be right on no node, and for profile=site what
    mailha.services.contents.read() and of_site() raise.
    """
    product = profile(settings)
    directories, files = (list(product.directories), list(product.files)) if product else ([], [])
    absolute = _Rules(rule for rule in NEVER if rule.absolute)
    for text in settings.include:
        path = text.rstrip("/")
        if not check_path(path):
            raise errors.WrongParameter(f"include: {path!r} is no path of a file")
        if path in TOO_WIDE:
            raise errors.WrongParameter(f"include: {path} as a whole is not configuration",
                                        remedy="name the directories below it that are")
        reason = absolute.reason(path)
        if reason:
            raise errors.WrongParameter(f"include: {path} is never replicated: {reason}")
        (directories if text.endswith("/") or _is_directory(machine, path) else files).append(path)
    if settings.profile == SITE:
        site = of_site(machine, site_contents.read(machine))
        return Selection([*site.directories, *directories], [*site.files, *files], settings.exclude,
                         site.never, site=True, owned=site.owned, packages=site.packages)
    never = [*(NeverRule(*pair) for pair in (product.never if product else ())),
             *_aliases(machine, NEVER)]
    found = Selection(directories, files, settings.exclude, never)
    named = named_in(machine, product.naming) if product else {}
    # Like directories, and not like files: what makes a node itself stays even if it is named.
    further = [path for path in named if goes_along(machine, path) and found.why_not(path)]
    return Selection([*directories, *further], files, settings.exclude, never, named,
                     packages=product.packages if product else ())


def of_site(machine: Machine, contents: Contents) -> Selection:
    """Return what profile=site copies. Raises errors.Failed for a path that cannot be copied."""
    never = _site_rules(machine, contents)
    # Unlike the parameter "include", the list does not override a rule.
    rules = _Rules([*NEVER_IN_SITE, *never])
    directories: list[str] = []
    files: list[str] = []
    for text in (*(path + "/" for path in SITE_DIRECTORIES), *contents.files):
        path = text.rstrip("/")
        if rules.reason(path):
            continue
        if not check_path(path) or (path in TOO_WIDE and path not in SITE_DIRECTORIES):
            raise errors.Failed(f"config-sync cannot copy {text!r}, which {site_contents.FILE} "
                                "lists", remedy="list the files or directories below it")
        if not path.startswith(tuple(top + "/" for top in SITE_DIRECTORIES)):
            (directories if text.endswith("/") else files).append(path)
    return Selection(directories, files, never=never, site=True, owned=contents.owned,
                     packages=sorted({name.partition(":")[0] for name in contents.packages}))


def with_own_rules(machine: Machine, selection: Selection) -> Selection:
    """Return the sender's selection without the paths that this node would not send.

    Symbolic links and the site's list may differ between the nodes.
    """
    if selection.site:
        try:
            contents = site_contents.read(machine)
        except errors.NotInstalled:
            contents = Contents()
        own = _site_rules(machine, contents)
    else:
        own = list(_aliases(machine, NEVER))
    known = {rule.pattern for rule in selection.never}
    added = [rule for rule in own if rule.pattern not in known]
    if not added:
        return selection
    return Selection(selection.directories, selection.files, selection.exclude,
                     [*selection.never, *added], site=selection.site, owned=selection.owned)


def _site_rules(machine: Machine, contents: Contents) -> list[NeverRule]:
    """Return what profile=site does not copy from this node, besides the built-in list."""
    product = PROFILES.get(contents.server)
    return [
        *(NeverRule(glob.escape(path), "it moves with the mail disk") for path in contents.mounts),
        *(NeverRule(pattern, f"{site_contents.FILE} excludes {pattern}")
          for pattern in contents.excluded),
        *(NeverRule(*pair) for pair in (product.never if product else ())),
        *_aliases(machine, NEVER_IN_SITE)]


def check_path(path: Any) -> bool:
    """Tell whether it is an absolute path that says what it means: without "//", "." and ".."."""
    return isinstance(path, str) and path != "/" and path[:1] == "/" and path[1:2] != "/" \
        and "\0" not in path and os.path.normpath(path) == path


def _aliases(machine: Machine, rules: Iterable[NeverRule]) -> Iterator[NeverRule]:
    """Yield rules for where the paths of the built-in list lead to on this node.

    Where /etc/netplan is a link to /etc/site/netplan, the network of this node lies there.
    """
    for rule in rules:
        fixed = re.split(r"(?<=/)[^/]*[*?\[]", rule.pattern, maxsplit=1)[0].rstrip("/")
        real = os.path.realpath(machine.root + fixed)
        if fixed and real.startswith(machine.root + "/") and real != machine.root + fixed:
            yield NeverRule(real[len(machine.root):] + rule.pattern[len(fixed):],
                            f"{rule.reason}; {fixed} leads there", rule.absolute)


class _Rules:
    """Rules by which paths are left out. What holds a directory holds all that is below it."""

    def __init__(self, rules: Iterable[NeverRule]) -> None:
        self._paths: dict[str, str] = {}
        self._patterns: list[tuple[str, str]] = []
        for pattern, reason, _ in rules:
            if _WILDCARD.search(pattern):
                self._patterns.append((fnmatch.translate(pattern.rstrip("/")), reason))
            else:
                self._paths.setdefault(pattern.rstrip("/"), reason)
        # One expression, because most paths match none.
        self._any = re.compile("|".join(text for text, _ in self._patterns) or r"(?!)")

    def reason(self, path: str) -> str:
        """Return why a path is left out, "" if it is not."""
        while path:
            if path in self._paths:
                return self._paths[path]
            if self._any.match(path):
                return next(reason for text, reason in self._patterns if re.match(text, path))
            path = path.rpartition("/")[0]
        return ""


def ancestors(paths: Iterable[str]) -> Iterator[str]:
    """Yield the directories above some paths."""
    for path in paths:
        while path:
            path = path.rpartition("/")[0]
            yield path


def _is_directory(machine: Machine, path: str) -> bool:
    try:
        return stat.S_ISDIR(os.lstat(machine.root + path).st_mode)
    except OSError:
        return False


def named_in(machine: Machine, patterns: Iterable[str]) -> dict[str, str]:
    """Return the files that are named, and directories in /etc, each with the file that names it.

    patterns: of the configuration files to begin with, as glob(7) has them; they are returned with
    "". Of a link also what it leads to is named, and of a map the table that Postfix makes of it.
    Raises nothing.
    """
    root = machine.root
    begin = [path[len(root):] for pattern in patterns for path in glob.glob(root + pattern)]
    waiting = sorted({each for path in begin for each in (path, _target(root, path))
                      if os.path.exists(root + each)})
    found = dict.fromkeys(waiting, "")
    disks = {os.stat(root + each).st_dev for each in _OWN_DISKS if os.path.isdir(root + each)}
    while waiting and len(found) < MOST:
        file = waiting.pop()
        try:
            text = _COMMENT.sub(b"", machine.files.read(file, LARGEST))
        except (OSError, errors.MailhaError):
            continue
        for path in [os.path.normpath(os.fsdecode(name)) for name in _NAMED.findall(text)]:
            table = f"{path}.db" if path.startswith(CONFIGURATION) else path
            for each in (path, _target(root, path), table):
                if each not in found and _is_expected(root, each, disks):
                    found[each] = file
                    if goes_along(machine, each):
                        waiting.append(each)
    return found


def goes_along(machine: Machine, path: str) -> bool:
    """Tell whether what is named may be replicated for that alone."""
    return path.startswith(CONFIGURATION) and os.path.isfile(machine.root + path)


def _target(root: str, path: str) -> str:
    """Return where a link leads to, the path itself if it is none."""
    target = os.path.realpath(root + path)
    return target[len(root):] if target.startswith(root + "/") else path


def _is_expected(root: str, path: str, disks: set[int]) -> bool:
    """Tell whether there is something at a path that every node has to have.

    disks: the device numbers of the node's own.
    """
    if path.startswith(CONFIGURATION):
        return os.path.exists(root + path)
    if path.startswith(_MADE) or not os.path.isfile(root + path):
        return False
    return os.stat(root + path).st_dev in disks
