# SPDX-License-Identifier: GPL-2.0-or-later
"""Parse imapd.conf(5): its options with file and line, and the paths that Cyrus uses.

The syntax follows Cyrus's parser (lib/libconfig.c, 2.4 to 3.10; verified against cyr_info 3.6):
"name: value" with case-insensitive names, "#" begins a comment, a backslash at the end of a line
continues it (since 3.2), and "@include: /path" inserts another file. An error that keeps Cyrus from
starting is reported with file and line, because such a file has no defined meaning. If an option
occurs twice, all its values are kept, so that every path that might be intended is checked.

The path options are those documented in imapd.conf(5) for 2.4 to 3.10. If such an option is not
set, its files are usually in `configdirectory`, and need no separate check. A few default
directories (_DEFAULTS) are checked anyway, because administrators often relocate them with a mount
or a link. An option prefixed with a service name ("imap_proc_path") applies only to that service.
"""

from __future__ import annotations

from typing import Callable, NamedTuple

from mailha.common import errors

Load = Callable[[str], bytes]

MAX_FILES = 64
"""Maximum number of files in one configuration. Cyrus itself only forbids reading one twice."""

MAX_FILE_SIZE = 1 << 20
"""Maximum size of one file, in bytes. BlueMind's partition list uses about 200 bytes per domain."""

BYTE_ORDER_MARK = b"\xef\xbb\xbf"

_KEY_CHARACTERS = frozenset("abcdefghijklmnopqrstuvwxyz0123456789-_")
_BLANKS = " \t\n\v\f\r"

# The purposes of a path. storage_rules.py defines the allowed file systems for each.
METADATA = "metadata"
"""Mailboxes' indexes, caches and headers: mapped into memory and locked by many processes."""
DATA = "data"
"""The messages themselves."""
ARCHIVE = "archive"
"""Old messages. Cyrus keeps a separate cache next to them."""
BACKUP = "backup"
"""The data of Cyrus's backup service."""
STATE = "state"
"""Cyrus's databases: the list of mailboxes, subscriptions, quotas (`configdirectory`)."""
SCRIPTS = "scripts"
"""The users' Sieve scripts: small files that are read as a whole."""
REBUILDABLE = "rebuildable"
"""Data that Cyrus rebuilds if it is missing, such as search indexes."""
TRANSIENT = "transient"
"""Data that is not needed after a restart: locks, proc files, statistics, sockets."""

ARCHIVE_CACHE = "archivecache"
"""The only value of `metapartition_files` that applies to an archive partition."""

DIRECTORY = "configdirectory"
_DIRECTORY_VARIABLE = "{configdirectory}"

_PARTITION_PURPOSES = {"partition": DATA, "metapartition": METADATA, "archivepartition": ARCHIVE,
                       "backuppartition": BACKUP}

_OPTION_PURPOSES = {DIRECTORY: STATE, "sievedir": SCRIPTS, "mboxname_lockpath": TRANSIENT,
                    "proc_path": TRANSIENT, "temp_path": TRANSIENT,
                    "prometheus_stats_dir": TRANSIENT,
                    "backup_staging_path": TRANSIENT}

# Databases that Cyrus recreates if they are missing. Its documentation puts them in memory.
_CACHES = ("duplicate_db_path", "jmap_emailsearch_db_path", "ptscache_db_path",
           "statuscache_db_path", "sync_cache_db_path", "tls_sessions_db_path", "tlscache_db_path")

_DEFAULTS = {"mboxname_lockpath": _DIRECTORY_VARIABLE + "/lock", "proc_path": _DIRECTORY_VARIABLE
             + "/proc",
             "temp_path": "/tmp"}
SIEVE_DEFAULT = "/usr/sieve"
"""Where Cyrus keeps Sieve scripts without a sievedir (lib/imapoptions)."""

_STATE_DIRECTORIES = ("db", "domain", "quota", "sync", "user")
"""The persistent directories directly in configdirectory, in addition to the databases."""

_ARCHIVE_SWITCH = "archive_enabled"
"""Unless this option is on, Cyrus ignores all archive partitions."""

_STATISTICS = ("prometheus_enabled", "prometheus_stats_dir", _DIRECTORY_VARIABLE + "/stats")
"""The option that turns statistics on, the option for their directory, and its default."""


SASLDB = "/etc/sasldb2"
"""The default for sasl_sasldb_path: the password file."""

SASLAUTHD = "/var/run/saslauthd/mux"
"""The default for sasl_saslauthd_path: saslauthd's socket."""


class ConfigurationUnusable(errors.NotAllowedHere):
    """Cyrus's configuration on this node cannot be read or is invalid.

    others: the other errors in the same file, so that all can be corrected at once.
    """

    others: tuple[ConfigurationUnusable, ...] = ()


class ConfigurationMissing(ConfigurationUnusable):
    """A configuration file does not exist."""


class ConfigurationForbidden(ConfigurationUnusable):
    """The caller does not have permission to read a configuration file."""


def combined(faults: list[ConfigurationUnusable]) -> ConfigurationUnusable:
    """Return the first of several errors, with the others attached to it."""
    first = faults[0]
    first.others = tuple(faults[1:])
    return first


class Option(NamedTuple):
    """One option.

    key: its name, in lower case.
    value: its value, which is never empty.
    path, line: its location.
    """

    key: str
    value: str
    path: str
    line: int

    @property
    def place(self) -> str:
        """The file and line, for a message."""
        return f"{self.path} line {self.line}"

    def error(self, complaint: str, remedy: str) -> ConfigurationUnusable:
        """Return the error for this line."""
        return ConfigurationUnusable(f"{self.place}: {self.key}: {complaint}", remedy=remedy)


class PathUse(NamedTuple):
    """One path in which Cyrus stores something.

    purpose: METADATA, DATA and so on.
    key: the name of the option.
    path: an absolute path without "..".
    partition: the name of the mail partition, if the path is one; otherwise "".
    is_default: True if no option sets the path.
    """

    purpose: str
    key: str
    path: str
    partition: str = ""
    is_default: bool = False


class Imapd:
    """A parsed imapd.conf.

    path: the main file.
    files: the main file and all included files.
    options: all options.
    uses: all paths in file order, followed by the default paths.
    metadata_files: the values of metapartition_files.
    warnings: messages for the log.
    lacks_sievedir: True if Sieve scripts would be stored in SIEVE_DEFAULT.

    Raises ConfigurationUnusable if configdirectory is not set, or if a path is ambiguous.
    """

    def __init__(self, path: str, options: list[Option], files: list[str]) -> None:
        self.path = path
        self.files = files
        self.options = options
        self.uses: list[PathUse] = []
        # The partitions with a metapartition. A set, because BlueMind has thousands of them.
        self._with_metadata: set[str] = set()
        self.metadata_files: frozenset[str] = frozenset()
        self.warnings: list[str] = []
        self.lacks_sievedir = False
        # Use the option without a prefix. A prefixed one applies only to a single service.
        directory = next((option for option in options if option.key == DIRECTORY), None)
        if directory is None:
            raise ConfigurationUnusable(f"{path} has no {DIRECTORY}, so Cyrus will not start",
                                        remedy="check that this file is Cyrus's imapd.conf")
        self.directory = _path(directory, directory.value)
        if self.directory == "/":
            raise directory.error("it is '/', so Cyrus refuses to start",
                                  "use a directory that only Cyrus uses")
        by_key: dict[str, Option] = {}
        for option in options:
            first = by_key.setdefault(option.key, option)
            if first is not option:
                self.warnings.append(f"{option.place}: {option.key} is also set in {first.place}, "
                                     "so Cyrus refuses to start")
            self._add(option)
        if not any(_is_one_of(key, (_ARCHIVE_SWITCH,)) and _is_on(option)
                   for key, option in by_key.items()):
            self.uses = [use for use in self.uses if use.purpose != ARCHIVE]
        defaults = dict(_DEFAULTS)
        switch, key, value = _STATISTICS
        if _is_on(by_key.get(switch)):
            defaults[key] = value
        for key, value in defaults.items():
            if key not in by_key:
                self.uses.append(PathUse(TRANSIENT, key,
                                         value.replace(_DIRECTORY_VARIABLE, self.directory),
                                         is_default=True))
        if _is_on(by_key.get("sieveusehomedir")):
            self.uses = [use for use in self.uses if use.purpose != SCRIPTS]
        elif not any(use.purpose == SCRIPTS for use in self.uses):
            self.lacks_sievedir = True
            # An error would refuse the start of a site without Sieve, over an unused directory.
            self.warnings.append(f"{path} has no sievedir: the users' Sieve scripts are stored in "
                                 f"Cyrus's default, {SIEVE_DEFAULT}, and do not move with the "
                                 "mail; set sievedir to a directory on the mail disk")

    def value(self, key: str, default: str = "") -> str:
        """Return the value of an option without a service prefix."""
        return next((option.value for option in self.options if option.key == key), default)

    @property
    def sasldb(self) -> str:
        """The path of the sasldb password file; "" if Cyrus does not use sasldb."""
        if "auxprop" in self.value("sasl_pwcheck_method", "auxprop").split() \
                and "sasldb" in self.value("sasl_auxprop_plugin", "sasldb").split():
            return self.value("sasl_sasldb_path", SASLDB)
        return ""

    @property
    def saslauthd(self) -> str:
        """The path of saslauthd's socket; "" if Cyrus does not use saslauthd."""
        if "saslauthd" in self.value("sasl_pwcheck_method").split():
            return self.value("sasl_saslauthd_path", SASLAUTHD)
        return ""

    def has_metapartition(self, use: PathUse) -> bool:
        """Return True if a partition has a metapartition of the same name.

        Without one, Cyrus keeps all metadata next to the mail, regardless of metapartition_files
        (mboxname_metapath).
        """
        return use.partition in self._with_metadata

    def remaining_metadata(self, use: PathUse, kinds: tuple[str, ...]) -> list[str]:
        """Return the kinds of metadata that stay in a mail or archive partition.

        kinds: the values that this Cyrus version allows in metapartition_files, except "squat",
            which is a search index that can be rebuilt.
        """
        if use.purpose == ARCHIVE:
            kinds = tuple(kind for kind in kinds if kind == ARCHIVE_CACHE)
        elif kinds and not self.has_metapartition(use):
            return list(kinds)
        return [kind for kind in kinds if kind not in self.metadata_files
                or not self.has_metapartition(use)]

    def _add(self, option: Option) -> None:
        """Record the path or the setting of one option."""
        key = option.key
        if key == "metapartition_files":
            self.metadata_files |= set(option.value.split())
            return
        kind, dash, partition = key.partition("-")
        kind = kind.rpartition("_")[2]
        if dash and kind in _PARTITION_PURPOSES:
            # Cyrus does not substitute {configdirectory} in options with a free-form name.
            use = PathUse(_PARTITION_PURPOSES[kind], key, _path(option, option.value), partition)
            self.uses.append(use)
            if use.purpose == METADATA:
                self._with_metadata.add(partition)
        elif dash and kind.endswith("searchpartition"):
            self.uses.append(PathUse(REBUILDABLE, key, _path(option, option.value)))
        else:
            purpose = _purpose(key)
            if purpose:
                value = option.value
                if value[:len(_DIRECTORY_VARIABLE)].lower() == _DIRECTORY_VARIABLE:
                    value = self.directory + value[len(_DIRECTORY_VARIABLE):]
                self.uses.append(PathUse(purpose, key, _path(option, value)))


def read(load: Load, path: str, partitions: str = "") -> Imapd:
    """Read a configuration file and the files that it includes.

    load: a function that returns the contents of a file, or raises ConfigurationUnusable.
    partitions: BlueMind's file of additional partitions, in the same format. It is read if it
        exists and has not already been included.

    Raises ConfigurationUnusable for a line without a name or a value, an unknown directive, a NUL
    byte, or a file that is included twice (which also covers include loops).
    """
    options: list[Option] = []
    files: list[str] = []
    _read(load(path), load, path, options, files)
    if partitions and partitions not in files:
        try:
            content = load(partitions)
        except ConfigurationMissing:
            pass
        else:
            _read(content, load, partitions, options, files)
    return Imapd(path, options, files)


def parse(content: bytes, path: str) -> list[Option]:
    """Return the options in one file, including "@include" directives.

    Bytes that are not valid UTF-8 are preserved, as by os.fsdecode, because a directory name may
    contain them.

    path: the file name to use in messages.

    Raises ConfigurationUnusable.
    """
    require_text(content, path)
    options = []
    pending = ""
    may_be_comment = False
    for number, line in enumerate(content.decode("utf-8", "surrogateescape").split("\n"), 1):
        text = (pending + line).strip(_BLANKS)
        is_continued = line.endswith("\\")
        if text.startswith("#"):
            # Since 3.2, a backslash continues the comment on the next line. Earlier versions read
            # that line as an option, which may name a path. So use the line if it is a valid
            # option, and otherwise treat it as part of the comment.
            pending, may_be_comment = "", is_continued
            continue
        if is_continued:
            pending += line[:-1]
            continue
        pending = ""
        if text:
            try:
                options.append(_option(text, path, number))
            except ConfigurationUnusable:
                if not may_be_comment:
                    raise
        may_be_comment = False
    if pending.strip(_BLANKS):
        options.append(_option(pending.strip(_BLANKS), path, number))
    return options


def require_text(content: bytes, path: str) -> None:
    """Raise ConfigurationUnusable if a file contains a NUL byte or a byte-order mark."""
    if b"\0" in content:
        raise ConfigurationUnusable(
            f"{path} contains a NUL byte, so it is not a text file",
            remedy="restore it from a backup, or save it as UTF-8 if it is UTF-16")
    if content.startswith(BYTE_ORDER_MARK):
        raise ConfigurationUnusable(
            f"{path} begins with an invisible byte-order mark (BOM), so Cyrus cannot parse line 1",
            remedy=f"remove it: sed -i '1s/^\\xEF\\xBB\\xBF//' {path}")


def is_state(name: str) -> bool:
    """Return True if a file or directory of this name in configdirectory is persistent data."""
    return name in _STATE_DIRECTORIES or name.endswith(".db") or name.startswith("db.")


def _read(content: bytes, load: Load, path: str, options: list[Option], files: list[str]) -> None:
    """Append the options of one file, and of the files that it includes."""
    files.append(path)
    if len(files) > MAX_FILES:
        raise ConfigurationUnusable(f"{files[0]} includes more than {MAX_FILES} files",
                                    remedy="check its @include lines")
    for option in parse(content, path):
        if option.key != "@include":
            options.append(option)
            continue
        if not option.value.startswith("/"):
            raise option.error(f"'{option.value}' is not an absolute path, so it depends on the "
                               "working directory", "use an absolute path")
        if option.value in files:
            raise option.error(f"{option.value} is included twice, so Cyrus refuses to start",
                               "remove one of the two lines")
        try:
            content = load(option.value)
        except ConfigurationUnusable as error:
            error.reason += f" (included by {option.place})"
            raise
        _read(content, load, option.value, options, files)


def _option(text: str, path: str, line: int) -> Option:
    """Parse one line, which must already be stripped and must not be a comment."""
    key, colon, value = text.partition(":")
    key = key.lower()
    option = Option(key, value.strip(_BLANKS), path, line)
    name = key[1:] if key.startswith("@") else key
    if not colon or not _KEY_CHARACTERS.issuperset(name):
        raise ConfigurationUnusable(f"{option.place} is not of the form 'name: value'",
                                    remedy="correct it; Cyrus refuses to start with it")
    if not option.value:
        raise option.error("it has no value",
                           "set a value or remove the line; Cyrus refuses to start with it")
    if key.startswith("@") and key != "@include":
        raise option.error("unknown directive", "correct it; the only directive is @include")
    return option


def _purpose(key: str) -> str:
    """Return the purpose of an option's path; "" if the option is not a known path option."""
    if key.endswith("_db_path"):
        return REBUILDABLE if _is_one_of(key, _CACHES) else STATE
    result = _OPTION_PURPOSES.get(key)
    if result is None and "_" in key:
        result = next((purpose
                       for name, purpose in _OPTION_PURPOSES.items() if key.endswith("_" + name)),
                      None)
    return result or ""


def _path(option: Option, value: str) -> str:
    """Return the path that an option names, without empty or "." components."""
    if not value.startswith("/"):
        raise option.error(f"'{value}' is not an absolute path, so it depends on where Cyrus was "
                           "started", "use an absolute path")
    parts = value.split("/")
    if ".." in parts:
        raise option.error(f"'{value}' contains '..', which is ambiguous after a symbolic link",
                           "write it without '..'")
    return "/" + "/".join(part for part in parts if part not in ("", "."))


def split_domain(name: str) -> tuple[str, str]:
    """Split an internal name into its domain, or "", and the rest, which may contain "!" too."""
    domain, _, local = name.partition("!")
    return (domain, local) if local else ("", name)


def means_on(value: str) -> bool:
    """Return True if Cyrus reads the value as "on" (config_parse_switch)."""
    return value.startswith(("1", "y", "t", "on"))


def _is_on(option: Option | None) -> bool:
    """Return True if a switch is set and on."""
    return option is not None and means_on(option.value)


def _is_one_of(key: str, names: tuple[str, ...]) -> bool:
    """Return True if a key is one of the names, with or without a service prefix."""
    return key in names or any(key.endswith("_" + name) for name in names)
