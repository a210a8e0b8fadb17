# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the paths that jobs, scripts and configuration files name, directly or through others.

Nothing is executed, and no language is parsed. Each word of a file is tried as a path, after "~"
and the variables with a known value have been replaced. A word counts only if the path exists. So
the search finds too much rather than too little, but it misses a name that a program computes.
"""

from __future__ import annotations

import fnmatch
import os
import re
import stat
from collections import deque
from typing import Iterable, Iterator, Mapping, NamedTuple

from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.site.inventory.packages import PackageDatabase, matcher
from mailha.site.inventory.places import is_volume, read_text
from mailha.sync import account_files

MAX_FILES = 20000
"""How many further files one call of follow() reads. It always reads those that it is given."""
MAX_ENTRIES = 200
"""A directory with more entries holds data, and is not searched for programs."""
MAX_LINKS = 20
MAX_PATH = 4096
MAX_DIRECTORIES = 8
"""How many working directories of one script are tried."""

_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
_COMMENT = re.compile(r"(?m)^[ \t]*(#(?!!)|;|//).*$|[ \t]# .*$")
_VARIABLE = re.compile(r"\$\{(\w+)(?::?[-=]([^{}]*))?\}|\$(\w+)")
_ASSIGNMENT = re.compile(
    r"""(?<![\w-])(?=(\w+)[ \t]*=[ \t]*((?:"[^"\n]*"|'[^'\n]*'|[^\s;&|"']){1,300}))""")
_OWN_DIRECTORY = re.compile(r"\$\((?:cd |dirname )[^\n]{0,60}?(?:\$\{?0|BASH_SOURCE)[^/\n]*\)"
                            r"|`dirname [^`]*`|\$\{0%/\*\}")
_UNKNOWN = re.compile(r"\$\([^()\n]*\)|`[^`\n]*`|\$?\{[^{}\s]*\}|\$\w+|\\?%\w")
_HOME = re.compile(r"(?<![\w/.~-])~([a-z_][\w-]*)?(?=[/\s;\"']|$)")
_SOURCE = re.compile(r"""(?:(?:^|[\s;&])(?:\.|source)[ \t]+|EnvironmentFile=-?)([^\s;&]+)""")
_CHANGE_DIRECTORY = re.compile(r"(?:\b(?:cd|pushd)[ \t]+|chdir\(|WorkingDirectory=-?)([^\s;&)]+)")
_WORD = re.compile(r"[\w/.@+*?-]+")
_QUOTED = re.compile(r'"(/[^"\n]+)"' r"|'(/[^'\n]+)'|(?<!\S)(/\S+(?:(?<=\\) \S+)+)")
_OPTION = re.compile(r"^(-[A-Za-z]?|[@+])(?=/)")
_IMPORT = re.compile(r"(?m)^[ \t]*(?:import|from)[ \t]+(\w+)")

_is_source = matcher("*.sh *.bash *.py *.pl *.pm *.php *.rb *.lua *.conf *.cfg *.cf *.cnf *.ini "
                     "*.env *.inc *.yml *.yaml *.toml *.json *rc */.*profile".split())

_DOT_FILES = {"gpg": ".gnupg", "duplicity": ".gnupg", "s3cmd": ".s3cfg", "curl": ".netrc",
              "wget": ".netrc", "ftp": ".netrc", "lftp": ".netrc", "git": ".gitconfig",
              "sa-learn": ".spamassassin", "ldapsearch": ".ldaprc"}
"""What a program reads in the home directory, other than .NAME, .NAMErc and .config/NAME."""


class Caller(NamedTuple):
    """The circumstances in which a file is used.

    user: the account of a job, or "" for a configuration file, in which "~" is a mail user's home.
    variables, directories: the environment and the possible working directories.
    """

    user: str = ""
    variables: Mapping[str, str] = {}
    directories: tuple[str, ...] = ()


class References:
    """One search.

    paths: the result. For each path, with its links resolved, a file that names it. The links on
        the way are included.
    """

    def __init__(self, machine: Machine, database: PackageDatabase) -> None:
        self._machine = machine
        self._database = database
        # A network mount is never accessed, because its server may be down.
        foreign = {mount.mount_point for mount in mounts.mounts(machine) if not is_volume(mount)}
        self._closed = {"/proc", "/sys", "/dev", "/run", "/tmp", *foreign} - {"/usr", "/usr/local"}
        passwd = account_files.read_text(machine, "/etc/passwd") or ""
        self._accounts = {name: (int(uid), home) for name, uid, home in re.findall(
            r"(?m)^([^:\n]+):[^:\n]*:(\d+):\d+:[^:\n]*:([^:\n]*)", passwd)}
        self._listings: dict[str, frozenset[str]] = {}
        self._seen: set[tuple[str, str]] = set()
        self.paths: dict[str, str] = {}

    def job(self, user: str = "root") -> Caller:
        """Return the circumstances in which cron starts a job of this user."""
        home = self._home(user)
        return Caller(user, {"HOME": home, "USER": user, "LOGNAME": user}, (home,))

    def follow(self, files: Iterable[str], caller: Caller) -> None:
        """Add what these files name, and what the scripts and settings among that name in turn."""
        queue: deque[tuple[str, Caller]] = deque()
        for file in files:
            for path in self._resolve(file, "", file):
                queue.append((path, caller))
        limit = len(self._seen) + len(queue) + MAX_FILES
        while queue and len(self._seen) < limit:
            file, outer = queue.popleft()
            if (file, outer.user) in self._seen:
                continue
            self._seen.add((file, outer.user))
            text = self._read(file)
            if not outer.user and text.startswith("#!") and file not in self._database.owners:
                outer = self.job()._replace(directories=())
            text, inner = self._expand(file, text, outer)
            for name in sorted(set(self._names(file, text, inner))):
                for path in self._resolve(name, inner.user, file):
                    self.paths.setdefault(path, file)
                    queue.extend((script, inner) for script in self._scripts(path, inner.user))

    def _home(self, user: str) -> str:
        return str(self._accounts[user][1]) if user in self._accounts else f"/home/{user}"

    def _read(self, path: str) -> str:
        """Return a text file without its comments. A link is not followed."""
        return _COMMENT.sub("", read_text(self._machine, path)) \
            if stat.S_ISREG(self._mode(path)) else ""

    def _expand(self, file: str, text: str, caller: Caller, *, nested: bool = False
                ) -> tuple[str, Caller]:
        """Return a text with its variables replaced, and what it passes on to its programs."""
        if not caller.user:
            return text, caller
        variables, directories = dict(caller.variables), list(caller.directories)
        lines = []
        for raw in text.splitlines():
            line = _OWN_DIRECTORY.sub(lambda _: os.path.dirname(file), raw[:MAX_PATH])
            line = _HOME.sub(lambda match: self._home(match[1]) if match[1] else "${HOME}", line)
            line = line.replace("%h/", "${HOME}/").replace("$ENV{", "${")
            for name, value in _ASSIGNMENT.findall(line):
                variables[name] = _unquote(_substitute(value, variables))
            line = _substitute(line, variables)
            lines.append(line)
            for name in _CHANGE_DIRECTORY.findall(_unquote(line)):
                directories.append(os.path.join("/", *directories[-1:], name))
            for name in [] if nested else _SOURCE.findall(_unquote(line)):
                for path in self._resolve(os.path.join("/", *directories[-1:], name), caller.user,
                                          file):
                    _, sourced = self._expand(path, self._read(path),
                                              caller._replace(variables=variables), nested=True)
                    variables.update(sourced.variables)
        return "\n".join(lines), Caller(caller.user, variables,
                                        tuple(dict.fromkeys(directories))[:MAX_DIRECTORIES])

    def _names(self, file: str, text: str, caller: Caller) -> Iterator[str]:
        """Yield the absolute paths and patterns that the words of a text may mean."""
        for groups in _QUOTED.findall(text):
            yield _UNKNOWN.sub("*", "".join(groups).replace("\\ ", " "))
        plain = _unquote(text)
        words = {*_WORD.findall(text), *_WORD.findall(_UNKNOWN.sub("*", plain))}
        is_job = bool(caller.user) and (file not in self._database.owners or "cron" in file)
        for word in words:
            name = _OPTION.sub("", word)
            if name.startswith("/"):
                yield name
            elif is_job and name.strip("*?./"):
                yield from self._relative_names(file, name.removeprefix("*/"), caller)
        for module in _IMPORT.findall(text) if is_job else ():
            yield f"{os.path.dirname(file)}/{module}.py"

    def _relative_names(self, file: str, word: str, caller: Caller) -> Iterator[str]:
        home = caller.variables.get("HOME", "")
        # A plain word, as in "echo backup done", does not mean a file in the home directory.
        is_path, first = "/" in word or "." in word, word.partition("/")[0]
        for directory in {*caller.directories, os.path.dirname(file)}:
            if (is_path or directory != home) and not word.startswith("*") and (
                    "*" in first or first in (".", "..") or first in self._list(directory)):
                yield f"{directory}/{word}"
        if word.startswith("."):
            yield f"{home}/{word}"
        for directory in f"{caller.variables.get('PATH', '')}:{_PATH}".split(":"):
            if directory.startswith("/") and "/" not in word and word in self._list(directory):
                yield f"{directory}/{word}"

    def _scripts(self, path: str, user: str) -> Iterator[str]:
        """Yield the files to read for a named path: a script, settings, or a directory of hooks."""
        mode, name = self._mode(path), os.path.basename(path)
        if stat.S_ISDIR(mode):
            names = self._list(path)
            if path not in self._database.owners and path != self._home(user or "root") \
                    and len(names) <= MAX_ENTRIES:
                for child in sorted(os.path.join(path, entry) for entry in names):
                    if stat.S_ISREG(self._mode(child)) and self._mode(child) & 0o111:
                        yield child
            return
        if mode & 0o111 and user and name not in ("bash", "ssh"):
            for dot_file in (_DOT_FILES.get(name, f".{name}"), f".{name}rc", f".config/{name}"):
                for settings in self._resolve(f"{self._home(user)}/{dot_file}", user, path):
                    self.paths.setdefault(settings, path)
        # A mailbox or a log is not read, because strangers decide what it names.
        if path not in self._database.owners and (
                mode & 0o111 or _is_source(path) or path.startswith("/etc/default/")
                or "." not in name and self._read(path).startswith("#!")):
            yield path

    def _mode(self, path: str) -> int:
        try:
            return 0 if path in self._closed else os.lstat(self._machine.root + path).st_mode
        except OSError:
            return 0

    def _list(self, directory: str) -> frozenset[str]:
        if directory not in self._listings:
            self._listings[directory] = frozenset()
            for path in self._resolve(directory, "", ""):
                try:
                    self._listings[directory] = frozenset(os.listdir(self._machine.root + path))
                except OSError:
                    continue
        return self._listings[directory]

    def _resolve(self, pattern: str, user: str, file: str, links: int = 0) -> Iterator[str]:
        """Yield the paths that match, without links. For a missing file yield its directory.

        file: the file that names the pattern. It is recorded for each link on the way.
        """
        path, names = "/", [name for name in pattern.split("/") if name not in ("", ".")]
        for index, name in enumerate(names if links < MAX_LINKS else ()):
            rest = names[index + 1:]
            if "*" in name or "?" in name:
                matches = fnmatch.filter(self._list(path), name) \
                    if name.strip("*?.") and name.count("*") < 5 else []
                for match in sorted(matches)[:MAX_ENTRIES]:
                    if "*" not in match and "?" not in match:
                        yield from self._resolve("/".join([path, match, *rest]), user, file,
                                                 links + MAX_LINKS // 4)
                break
            child = os.path.dirname(path) if name == ".." else os.path.join(path, name)
            if child in self._closed:
                return
            try:
                status = os.lstat(self._machine.root + child)
                target = os.readlink(self._machine.root + child) \
                    if stat.S_ISLNK(status.st_mode) else ""
            except OSError:
                break
            if not self._may_use(user, status):
                return
            if target:
                if file:
                    self.paths.setdefault(child, file)
                for real in self._resolve(os.path.join(path, target, *rest), user, file, links + 1):
                    if self._trusts(status, real):
                        if file:
                            self.paths.setdefault(real, file)
                        yield real
                return
            path = child
        if path != "/":
            yield path

    def _may_use(self, user: str, status: os.stat_result) -> bool:
        """Return False for what a user cannot open: a user's job must not claim root's files."""
        uid, _ = self._accounts.get(user, (-1, ""))
        return user in ("", "root") or status.st_uid == uid or bool(
            status.st_mode & (0o055 if status.st_gid else 0o005))

    def _trusts(self, link: os.stat_result, target: str) -> bool:
        """Return True for a link of root, and for a user's link to a file of the same user."""
        try:
            return link.st_uid in (0, os.lstat(self._machine.root + target).st_uid)
        except OSError:
            return False


def _unquote(text: str) -> str:
    return text.replace('"', "").replace("'", "")


def _substitute(text: str, variables: Mapping[str, str]) -> str:
    return _VARIABLE.sub(lambda match: variables.get(match[1] or match[3]) or match[2] or match[0],
                         text)[:MAX_PATH]
