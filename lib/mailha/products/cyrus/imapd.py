# SPDX-License-Identifier: GPL-2.0-or-later
"""imapd.conf(5): which options it sets in which file and line, and which paths Cyrus uses by it.

It is read as Cyrus reads it (lib/libconfig.c, 2.4 to 3.10; compared with cyr_info of 3.6): "name:
value", names in any case, "#" begins a comment, a backslash at the end of a line continues it (from
3.2 on), and "@include: /path" reads another file in its place. What makes Cyrus itself refuse to
start is refused here in one line that names the file and the line, for what such a file meant to
say nobody knows. Where Cyrus takes one value and refuses a second one, all of them are kept: none
of the paths that somebody may have meant goes unexamined.

The options that name a path are those of imapd.conf(5) from 2.4 to 3.10. Without an option its
files lie in `configdirectory`, except for a few directories that many put elsewhere by a mount or a
link: those are named here as well. An option may have the name of a service before it
("imap_proc_path") and then holds for that service.
"""

from __future__ import annotations

from typing import Callable, NamedTuple

from mailha.common import errors

Load = Callable[[str], bytes]

MOST_FILES = 64
"""Files that one configuration may consist of. Cyrus's own limit is that none is read twice."""

LARGEST = 1 << 20
"""Bytes of one file; BlueMind's list of partitions has about 200 for each domain."""

BYTE_ORDER_MARK = b"\xef\xbb\xbf"

_LETTERS = frozenset("abcdefghijklmnopqrstuvwxyz0123456789-_")
_BLANKS = " \t\n\v\f\r"

# What a path is for; mailha.products.cyrus.storage_rules says on which file systems it may lie.
METADATA = "metadata"
"""Mailboxes' indexes, caches and headers: mapped into memory and locked by many processes."""
DATA = "data"
"""The messages themselves."""
ARCHIVE = "archive"
"""Old messages. Cyrus keeps a cache of its own beside them."""
BACKUP = "backup"
"""Copies of what is elsewhere, made by Cyrus's own backup."""
STATE = "state"
"""Cyrus's databases: the list of mailboxes, subscriptions, quotas (`configdirectory`)."""
SCRIPTS = "scripts"
"""The users' Sieve scripts: small files that are read as a whole."""
REBUILDABLE = "rebuildable"
"""What Cyrus makes again when it is missing, such as search indexes."""
TRANSIENT = "transient"
"""What means nothing after a restart: locks, proc files, statistics, sockets."""

ARCHIVE_CACHE = "archivecache"
"""The one of `metapartition_files` that would stay in an archive partition."""

DIRECTORY = "configdirectory"
_PREFIX = "{configdirectory}"

_PARTITIONS = {"partition": DATA, "metapartition": METADATA, "archivepartition": ARCHIVE,
               "backuppartition": BACKUP}

_OPTIONS = {DIRECTORY: STATE, "sievedir": SCRIPTS, "mboxname_lockpath": TRANSIENT,
            "proc_path": TRANSIENT, "temp_path": TRANSIENT, "prometheus_stats_dir": TRANSIENT,
            "backup_staging_path": TRANSIENT}

# Databases that Cyrus makes anew when they are gone; its documents put them into memory.
_CACHES = ("duplicate_db_path", "jmap_emailsearch_db_path", "ptscache_db_path",
           "statuscache_db_path", "sync_cache_db_path", "tls_sessions_db_path", "tlscache_db_path")

_DEFAULTS = {"mboxname_lockpath": _PREFIX + "/lock", "proc_path": _PREFIX + "/proc",
             "temp_path": "/tmp"}
SIEVE_DEFAULT = "/usr/sieve"
"""Where Cyrus keeps Sieve scripts without a sievedir (lib/imapoptions)."""

_STATE = ("db", "domain", "quota", "sync", "user")
"""What lies directly in configdirectory and must last, besides databases."""

_ARCHIVING = "archive_enabled"
"""Without it Cyrus uses no archive partition, whatever the configuration names."""

_STATISTICS = ("prometheus_enabled", "prometheus_stats_dir", _PREFIX + "/stats")


SASLDB = "/etc/sasldb2"
"""Where the passwords are without sasl_sasldb_path."""

SASLAUTHD = "/var/run/saslauthd/mux"
"""Where saslauthd listens without sasl_saslauthd_path."""


class ConfigurationUnusable(errors.NotAllowedHere):
    """Cyrus's configuration on this node cannot be read, or not be understood.

    others: what else is wrong with the same file, to correct all of it at once.
    """

    others: tuple[ConfigurationUnusable, ...] = ()


class Missing(ConfigurationUnusable):
    """A file is not there."""


class Hidden(ConfigurationUnusable):
    """A file may not be read by whoever asks."""


def combined(faults: list[ConfigurationUnusable]) -> ConfigurationUnusable:
    """Return the first of several faults, which carries the others."""
    first = faults[0]
    first.others = tuple(faults[1:])
    return first


class Option(NamedTuple):
    """One line. key: in lower case. value: never empty. path, line: where it stands."""

    key: str
    value: str
    path: str
    line: int

    @property
    def place(self) -> str:
        """Where it stands, for a message."""
        return f"{self.path} line {self.line}"

    def wrong(self, complaint: str, remedy: str) -> ConfigurationUnusable:
        """Return the error for this line."""
        return ConfigurationUnusable(f"{self.place}: {self.key}: {complaint}", remedy=remedy)


class Use(NamedTuple):
    """One thing that Cyrus keeps somewhere.

    purpose: METADATA, DATA... key: the option. path: absolute, without "..". partition: its name,
    for the partitions of mail, else "". left_out: whether no option says that it should be there.
    """

    purpose: str
    key: str
    path: str
    partition: str = ""
    left_out: bool = False


class Imapd:
    """A configuration of Cyrus.

    path: its first file. files: all of them. options: every line of them. uses: every path, in the
    order of the files, what is left out at the end. metadata_files: what metapartition_files names.
    warnings: sentences for the log.

    Raises ConfigurationUnusable for a configuration without a configdirectory, and for a path of
    which it cannot be known where it leads.
    """

    def __init__(self, path: str, options: list[Option], files: list[str]) -> None:
        self.path = path
        self.files = files
        self.options = options
        self.uses: list[Use] = []
        # The names of the partitions that have one: BlueMind has thousands of partitions.
        self._with_metadata: set[str] = set()
        self.metadata_files: frozenset[str] = frozenset()
        self.warnings: list[str] = []
        # A service may have a configdirectory of its own, which is no business of the others.
        directory = next((each for each in options if each.key == DIRECTORY), None)
        if directory is None:
            raise ConfigurationUnusable(f"{path} has no {DIRECTORY}, without which Cyrus does not "
                                        "start", remedy="see whether it is Cyrus's imapd.conf")
        self.directory = _path(directory, directory.value)
        if self.directory == "/":
            raise directory.wrong("it is '/', at which Cyrus refuses to start",
                                  "name a directory of Cyrus's own")
        by_key: dict[str, Option] = {}
        for option in options:
            first = by_key.setdefault(option.key, option)
            if first is not option:
                self.warnings.append(f"{option.place}: {option.key} stands in {first.place} too, "
                                     "at which Cyrus refuses to start")
            self._add(option)
        if not any(_is_one_of(key, (_ARCHIVING,)) and _is_on(option)
                   for key, option in by_key.items()):
            self.uses = [use for use in self.uses if use.purpose != ARCHIVE]
        left_out = dict(_DEFAULTS)
        switch, key, value = _STATISTICS
        if _is_on(by_key.get(switch)):
            left_out[key] = value
        for key, value in left_out.items():
            if key not in by_key:
                self.uses.append(Use(TRANSIENT, key, value.replace(_PREFIX, self.directory),
                                     left_out=True))
        if _is_on(by_key.get("sieveusehomedir")):
            self.uses = [use for use in self.uses if use.purpose != SCRIPTS]
        elif not any(use.purpose == SCRIPTS for use in self.uses):
            # Not among the paths: who has no Sieve would be refused for a directory without use.
            self.warnings.append(f"{path} has no sievedir: the users' Sieve scripts lie in Cyrus's "
                                 f"own default, {SIEVE_DEFAULT}, and do not move with the mail; "
                                 "name a directory on the mail's disk")

    def value(self, key: str, default: str = "") -> str:
        """Return the value of an option that holds for all services."""
        return next((each.value for each in self.options if each.key == key), default)

    @property
    def sasldb(self) -> str:
        """The file with the passwords of Cyrus's own, "" where it asks something else for them."""
        if "auxprop" in self.value("sasl_pwcheck_method", "auxprop").split() \
                and "sasldb" in self.value("sasl_auxprop_plugin", "sasldb").split():
            return self.value("sasl_sasldb_path", SASLDB)
        return ""

    @property
    def saslauthd(self) -> str:
        """The socket of saslauthd, "" where Cyrus does not ask it for passwords."""
        if "saslauthd" in self.value("sasl_pwcheck_method").split():
            return self.value("sasl_saslauthd_path", SASLAUTHD)
        return ""

    def has_metapartition(self, use: Use) -> bool:
        """Tell whether a partition has a metapartition of the same name.

        Without one Cyrus keeps all metadata beside the mail, whatever metapartition_files says
        (mboxname_metapath).
        """
        return use.partition in self._with_metadata

    def staying(self, use: Use, kinds: tuple[str, ...]) -> list[str]:
        """Return which metadata stay in a partition of mail or of the archive.

        kinds: the values that metapartition_files has in this Cyrus. "squat", an index for
        searching that can be made again, is no part of them.
        """
        if use.purpose == ARCHIVE:
            kinds = tuple(kind for kind in kinds if kind == ARCHIVE_CACHE)
        elif kinds and not self.has_metapartition(use):
            return list(kinds)
        return [kind for kind in kinds if kind not in self.metadata_files
                or not self.has_metapartition(use)]

    def _add(self, option: Option) -> None:
        """Take up what one option says."""
        key = option.key
        if key == "metapartition_files":
            self.metadata_files |= set(option.value.split())
            return
        kind, dash, partition = key.partition("-")
        kind = kind.rpartition("_")[2]
        if dash and kind in _PARTITIONS:
            # Options that Cyrus has no list of are used as they stand, without the substitution.
            use = Use(_PARTITIONS[kind], key, _path(option, option.value), partition)
            self.uses.append(use)
            if use.purpose == METADATA:
                self._with_metadata.add(partition)
        elif dash and kind.endswith("searchpartition"):
            self.uses.append(Use(REBUILDABLE, key, _path(option, option.value)))
        else:
            purpose = _purpose(key)
            if purpose:
                value = option.value
                if value[:len(_PREFIX)].lower() == _PREFIX:
                    value = self.directory + value[len(_PREFIX):]
                self.uses.append(Use(purpose, key, _path(option, value)))


def read(load: Load, path: str, partitions: str = "") -> Imapd:
    """Return the configuration in a file and those that it includes.

    load: returns the bytes of a file, and raises ConfigurationUnusable. partitions: a file with
    more partitions in the same form, which BlueMind writes; read if it is there and not included.

    Raises ConfigurationUnusable for what is no configuration of Cyrus: a line without a name or a
    value, an unknown directive, a NUL byte, a file that is included twice, which is what a loop
    comes to.
    """
    options: list[Option] = []
    files: list[str] = []
    _read(load(path), load, path, options, files)
    if partitions and partitions not in files:
        try:
            content = load(partitions)
        except Missing:
            pass
        else:
            _read(content, load, partitions, options, files)
    return Imapd(path, options, files)


def parse(content: bytes, path: str) -> list[Option]:
    """Return the options of one file, its directives ("@include") among them; path: for messages.

    Bytes that are not UTF-8 are kept, as os.fsdecode keeps them: the name of a directory may have
    some. Raises ConfigurationUnusable.
    """
    require_text(content, path)
    found = []
    waiting = ""
    doubtful = False
    for number, line in enumerate(content.decode("utf-8", "surrogateescape").split("\n"), 1):
        text = (waiting + line).strip(_BLANKS)
        goes_on = line.endswith("\\")
        if text.startswith("#"):
            # Since 3.2 the next line is part of the comment, before it was none and may name a
            # path: it counts if it has a meaning.
            waiting, doubtful = "", goes_on
            continue
        if goes_on:
            waiting += line[:-1]
            continue
        waiting = ""
        if text:
            try:
                found.append(_option(text, path, number))
            except ConfigurationUnusable:
                if not doubtful:
                    raise
        doubtful = False
    if waiting.strip(_BLANKS):
        found.append(_option(waiting.strip(_BLANKS), path, number))
    return found


def require_text(content: bytes, path: str) -> None:
    """Raise ConfigurationUnusable for what no line of a file can be understood in."""
    if b"\0" in content:
        raise ConfigurationUnusable(f"{path} has a NUL byte in it, so it is no text",
                                    remedy="restore it from a backup, or save it as UTF-8 if it is "
                                           "UTF-16")
    if content.startswith(BYTE_ORDER_MARK):
        raise ConfigurationUnusable(
            f"{path} begins with a byte-order mark (BOM), which no editor shows, and with which "
            "Cyrus does not understand line 1",
            remedy=f"remove it: sed -i '1s/^\\xEF\\xBB\\xBF//' {path}")


def is_state(name: str) -> bool:
    """Tell whether a name directly in configdirectory is of something that must last."""
    return name in _STATE or name.endswith(".db") or name.startswith("db.")


def _read(content: bytes, load: Load, path: str, options: list[Option], files: list[str]) -> None:
    """Append what one file says."""
    files.append(path)
    if len(files) > MOST_FILES:
        raise ConfigurationUnusable(f"{files[0]} includes more than {MOST_FILES} files",
                                    remedy="look at its lines with @include")
    for option in parse(content, path):
        if option.key != "@include":
            options.append(option)
            continue
        if not option.value.startswith("/"):
            raise option.wrong(f"'{option.value}' is no absolute path, and what it is relative to "
                               "depends on who reads it", "write it from / on")
        if option.value in files:
            raise option.wrong(f"{option.value} is included twice, at which Cyrus refuses to start",
                               "take one of the two lines out")
        try:
            content = load(option.value)
        except ConfigurationUnusable as error:
            error.reason += f", which {option.place} includes"
            raise
        _read(content, load, option.value, options, files)


def _option(text: str, path: str, line: int) -> Option:
    """Return what one line says; the text has neither blanks around it nor is it a comment."""
    key, colon, value = text.partition(":")
    key = key.lower()
    option = Option(key, value.strip(_BLANKS), path, line)
    name = key[1:] if key.startswith("@") else key
    if not colon or not _LETTERS.issuperset(name):
        raise ConfigurationUnusable(f"{option.place} is not of the form 'name: value'",
                                    remedy="correct it; Cyrus refuses to start with it")
    if not option.value:
        raise option.wrong("it has no value", "give it one or take the line out; Cyrus refuses to "
                                              "start with it")
    if key.startswith("@") and key != "@include":
        raise option.wrong("there is no such directive", "correct it; there is @include alone")
    return option


def _purpose(key: str) -> str:
    """Return what an option's path is for, "" for an option that is none of ours."""
    if key.endswith("_db_path"):
        return REBUILDABLE if _is_one_of(key, _CACHES) else STATE
    found = _OPTIONS.get(key)
    if found is None and "_" in key:
        found = next((purpose for name, purpose in _OPTIONS.items() if key.endswith("_" + name)),
                     None)
    return found or ""


def _path(option: Option, value: str) -> str:
    """Return the path that an option names, without empty and "." parts."""
    if not value.startswith("/"):
        raise option.wrong(f"'{value}' is no absolute path, and what it is relative to depends on "
                           "where Cyrus was started", "write it from / on")
    parts = value.split("/")
    if ".." in parts:
        raise option.wrong(f"'{value}' has '..' in it, which leads elsewhere after a symbolic link",
                           "write it without '..'")
    return "/" + "/".join(part for part in parts if part not in ("", "."))


def means_on(value: str) -> bool:
    """Tell whether a value is one of Cyrus's words for "on" (config_parse_switch)."""
    return value.startswith(("1", "y", "t", "on"))


def _is_on(option: Option | None) -> bool:
    """Tell whether a switch is there and on."""
    return option is not None and means_on(option.value)


def _is_one_of(key: str, names: tuple[str, ...]) -> bool:
    """Tell whether a key is one of the names, or such a name for one service."""
    return key in names or any(key.endswith("_" + name) for name in names)
