# SPDX-License-Identifier: GPL-2.0-or-later
"""Check for missing files that Cyrus needs but does not complain about at startup.

Measured with 3.6:

* The master exits if the program for a service is missing. A missing event program is ignored.
* A program that cannot read its TLS key exits at the first connection. Without the password file,
  no user can log in.
* If the list of mailboxes is missing, Cyrus creates an empty one. Each user's mailbox then "does
  not exist", and mail for it bounces.
"""

from __future__ import annotations

import os
import pickle
import pwd
import shlex
import stat
from typing import Iterable, Iterator, Sequence

from mailha.common import errors
from mailha.node import paths
from mailha.node.commands import ChildFailed
from mailha.node.machine import Machine
from mailha.products.cyrus.cyrusconf import EVENTS, TLS, CyrusListener, MasterEntry
from mailha.products.cyrus.imapd import DATA, METADATA, ConfigurationUnusable, Imapd, Option
from mailha.products.cyrus.profile import CONFIGURATION

# Programs, certificates and passwords

# imapd.conf(5) options in Cyrus 2.4 to 3.10. Each may be prefixed with a service name.
_CERTIFICATE_OPTIONS = ("tls_server_cert", "tls_cert_file")
_KEY_OPTIONS = ("tls_server_key", "tls_key_file")
_AUTHORITIES = ("tls_client_ca_file", "tls_client_ca_dir", "tls_ca_file", "tls_ca_path",
                "tls_server_ca_file", "tls_server_ca_dir", "tls_server_dhparam")
_PASSWORD_FILE_OPTION = "sasl_sasldb_path"
TLS_DISABLED = "disabled"
"""The value of a certificate option that turns TLS off."""

MISSING, UNREADABLE = "missing", "hidden"

Finding = tuple[ConfigurationUnusable, bool]
"""A problem with a configured file, and whether it prevents users from accessing their mail."""


def missing_programs(machine: Machine, entries: Sequence[MasterEntry], search_path: Sequence[str],
                     timeout: float) -> Iterator[Finding]:
    """Yield a finding for each entry of cyrus.conf whose program does not exist.

    A missing program in EVENTS is not fatal.

    search_path: the directories in which the master looks for a command given without a path.
    timeout: the timeout for disk access, in seconds.

    Raises ChildFailed.
    """
    programs = {entry.words[0] for entry in entries}

    def find_missing() -> bytes:
        missing = []
        for name in sorted(programs):
            candidates = [name] if name.startswith("/") \
                else [f"{directory}/{name}" for directory in search_path]
            if not any(map(machine.files.exists, candidates)):
                missing.append(os.fsencode(name))
        return b"\0".join(missing)

    missing = set(
        os.fsdecode(machine.children.bounded(find_missing, timeout=timeout)).split("\0")) - {""}
    for entry in entries:
        name = entry.words[0]
        if name in missing:
            place = "" if name.startswith("/") else f" in {' or '.join(search_path[:3])}"
            is_fatal = entry.section != EVENTS
            effect = "Cyrus exits on this line" if is_fatal else "Cyrus continues without it"
            yield entry.error(f"its program '{name}' does not exist{place}, and {effect}",
                              "install it, or correct or remove the line"), is_fatal


def unreadable_files(machine: Machine, imapd: Imapd, listeners: Sequence[CyrusListener], user: str,
                     timeout: float) -> Iterator[Finding]:
    """Yield a finding for each file in imapd.conf that Cyrus cannot read.

    A problem with the certificate or its key is fatal only if a service uses implicit TLS.

    listeners: where the services listen.
    user: the user who must be able to read the files.

    Raises ChildFailed.
    """
    tls_services = [listener.entry for listener in listeners if listener.speaks == TLS]
    certificates = [option for option in imapd.options if _is_one_of(option, _CERTIFICATE_OPTIONS)]
    keys = [option for option in imapd.options if _is_one_of(option, _KEY_OPTIONS)]
    for entry in tls_services[:1]:
        if all(option.value == TLS_DISABLED for option in certificates):
            yield entry.error(f"it uses TLS (-s), but {imapd.path} sets no certificate",
                              "set tls_server_cert and its key"), True
    passwords = [option for option in imapd.options if _is_one_of(option, (_PASSWORD_FILE_OPTION,))]
    essential = [*(certificates + keys if tls_services else ()),
                 *(passwords if imapd.sasldb else ())]
    others = [option for option in imapd.options
              if option not in essential
              and _is_one_of(option, (*_CERTIFICATE_OPTIONS, *_KEY_OPTIONS, *_AUTHORITIES))]
    for option, fault in _faults(machine, essential + others, user, timeout):
        yield fault, option in essential


def tls_faults(machine: Machine, imapd: Imapd, user: str, timeout: float
               ) -> list[ConfigurationUnusable]:
    """Return the certificates and keys that Cyrus cannot read. Raises ChildFailed."""
    names = (*_CERTIFICATE_OPTIONS, *_KEY_OPTIONS)
    options = [option for option in imapd.options if _is_one_of(option, names)]
    return [fault for _, fault in _faults(machine, options, user, timeout)]


def _faults(machine: Machine, options: Sequence[Option], user: str, timeout: float
            ) -> Iterator[tuple[Option, ConfigurationUnusable]]:
    """Yield each option whose file a user cannot read, with its error."""
    file_options = [option for option in options if option.value.startswith("/")]
    if not file_options:
        return
    problems = _unreadable(machine, [option.value for option in file_options], user, timeout)
    for option in file_options:
        problem = problems.get(option.value, "")
        if problem == MISSING:
            yield option, option.error(f"'{option.value}' does not exist",
                                       "copy it to this node, or correct the line")
        elif problem:
            yield option, option.error(f"the user '{user}' cannot read '{option.value}'",
                                       f"see 'namei -l {shlex.quote(option.value)}'")


def _is_one_of(option: Option, names: Iterable[str]) -> bool:
    """Return True if an option has one of the names, with or without a service prefix."""
    return any(option.key == name or option.key.endswith("_" + name) for name in names)


def _unreadable(machine: Machine, files: Sequence[str], user: str, timeout: float
                ) -> dict[str, str]:
    """Return MISSING or UNREADABLE for each file that a user cannot read. Raises ChildFailed."""
    full_paths = {path: machine.root + path for path in files}

    def check_access() -> bytes:
        problems = {path: MISSING
                    for path, place in full_paths.items() if not os.path.exists(place)}
        switch_user(user)
        problems.update((path, UNREADABLE) for path, place in full_paths.items()
                        if path not in problems and not os.access(place, os.R_OK))
        return pickle.dumps(problems)

    answer: dict[str, str] = pickle.loads(machine.children.bounded(check_access, timeout=timeout))
    return answer


def switch_user(user: str) -> None:
    """Switch to a user's uid and groups, if running as root. Call this only in a child process."""
    try:
        entry = pwd.getpwnam(user)
        os.initgroups(user, entry.pw_gid)
        os.setgid(entry.pw_gid)
        os.setuid(entry.pw_uid)
    except (KeyError, PermissionError):
        pass            # require_owner() reports an unknown user


# The data directory, and the list of mailboxes in it

def require_owner(machine: Machine, imapd: Imapd, user: str, timeout: float) -> None:
    """Raise an error unless Cyrus's user owns the configdirectory.

    The data is owned by a numeric uid, which may belong to a different user on this node.

    Raises errors.NotAllowedHere if the owner is wrong.
    Raises errors.Failed if the directory is missing or its disk does not answer.
    """
    directory = imapd.directory

    def read_uids() -> bytes:
        try:
            uid = pwd.getpwnam(user).pw_uid
        except KeyError:
            return b"no user"
        try:
            return b"%d %d" % (uid, os.stat(machine.root + directory).st_uid)
        except FileNotFoundError:
            return b"missing"

    try:
        answer = machine.children.bounded(read_uids, timeout=timeout)
    except ChildFailed as error:
        raise errors.Failed(f"cannot access {directory}: {error.reason}",
                            remedy="check that it exists and that its disk works") from None
    if answer == b"no user":
        raise errors.NotInstalled(f"the user '{user}' does not exist on this node",
                                  remedy="install Cyrus, or set the 'user' parameter")
    if answer == b"missing":
        raise errors.Failed(
            f"{directory}, the configdirectory in {imapd.path}, does not exist",
            remedy="check that its disk is mounted; on a new disk create it: install -d -o "
                   f"{user} -m 750 {directory}")
    uid, owner = answer.decode().split(" ")
    if uid != owner:
        remedy = f"give '{user}' the same uid on every node ('usermod -u')"
        if owner == "0":
            remedy = f"if it was created by root, run 'chown -R {shlex.join([user, directory])}'"
        raise errors.NotAllowedHere(
            f"{directory} belongs to uid {owner}, but '{user}' has uid {uid} on this node",
            remedy=remedy)


LIST_PATH_OPTION = "mboxlist_db_path"
LIST_TYPE_OPTION = "mboxlist_db"
FILE_DATABASE_TYPES = ("twoskip", "skiplist", "zeroskip", "flat", "berkeley", "berkeley-nosync",
                       "berkeley-hash", "berkeley-hash-nosync")
"""The database types that are stored in a file or directory, unlike sql."""

RECOVERY_STAMP = "db/skipstamp"
"""A file in configdirectory whose existence shows that Cyrus has run on this data.

Every 'ctl_cyrusdb -r' writes it, for all database types.
"""

HEADER = "cyrus.header"
"""The file that every mailbox directory contains."""

MAX_DIRECTORIES = 10000
"""Maximum number of directories to search for a mailbox. A spool with mail needs only a few."""


def require_list_of_mailboxes(machine: Machine, imapd: Imapd, timeout: float) -> None:
    """Raise errors.NotAllowedHere if a server has mail but no list of mailboxes.

    The check passes if Cyrus has never run, if the partitions are empty, or if it is uncertain
    whether the list is missing.

    timeout: the timeout for disk access, in seconds.
    """
    values = {option.key: option.value for option in imapd.options}
    if values.get(LIST_TYPE_OPTION, FILE_DATABASE_TYPES[0]) not in FILE_DATABASE_TYPES \
            or any(key.endswith(("_" + LIST_PATH_OPTION, "_" + LIST_TYPE_OPTION))
                   for key in values):
        return
    path = next((use.path for use in imapd.uses if use.key == LIST_PATH_OPTION),
                imapd.directory + "/mailboxes.db")
    partitions = [use.path for use in imapd.uses if use.purpose in (DATA, METADATA)]

    def find_mailbox() -> bytes:
        if _exists(machine.root + path, may_be_empty=values.get(LIST_TYPE_OPTION) == "flat") \
                or not os.path.exists(f"{machine.root}{imapd.directory}/{RECOVERY_STAMP}"):
            return b""
        return os.fsencode(_find_mailbox([machine.root + partition for partition in partitions]))

    try:
        mailbox = os.fsdecode(paths.access_in_child(machine, path, find_mailbox, timeout))
    except (ChildFailed, paths.DiskTimedOut):
        return      # another check reports a disk that does not answer
    if mailbox:
        option = "" if imapd.path == CONFIGURATION else f" -C {imapd.path}"
        raise errors.NotAllowedHere(
            # Kept short so that the backup location fits within crm_mon's 128 characters.
            f"{path} is missing, but mail exists",
            remedy=f"restore it from {imapd.directory}/db.backup1 or a backup: without it Cyrus "
                   f"cannot serve any mailbox, such as the one in {mailbox[len(machine.root):]}; "
                   f"to start with no mailboxes, run 'ctl_mboxlist{option} -u < /dev/null' as "
                   "Cyrus's user")


def _exists(path: str, *, may_be_empty: bool) -> bool:
    """Return True if the list of mailboxes exists.

    An empty file normally counts as missing, because Cyrus treats it as a new list.
    """
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return False
    except OSError:
        return True
    return may_be_empty or stat.S_ISDIR(status.st_mode) or status.st_size > 0


def _find_mailbox(directories: list[str]) -> str:
    """Return the directory of any mailbox at or below the given directories; "" if none."""
    remaining = MAX_DIRECTORIES
    while directories and remaining:
        remaining -= 1
        directory = directories.pop()
        try:
            with os.scandir(directory) as entries:
                for entry in entries:
                    if entry.name == HEADER:
                        return directory
                    if entry.is_dir(follow_symlinks=False) and not entry.name.startswith("."):
                        directories.append(entry.path)
        except OSError:
            continue
    return ""
