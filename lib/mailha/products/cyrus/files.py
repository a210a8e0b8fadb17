# SPDX-License-Identifier: GPL-2.0-or-later
"""What has to be there on the disks before a Cyrus starts without it and says nothing.

Measured with 3.6:

* A master ends when it does not find the program of a service, and goes on without one of an event.
* A program that cannot read its key ends with the first connection; without the file of passwords
  nobody can log in.
* When the list of mailboxes is gone, Cyrus makes a new one: each user's mailbox "does not exist",
  and mail for it is bounced.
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
from mailha.products.cyrus.cyrusconf import EVENTS, TLS, MasterEntry, Place
from mailha.products.cyrus.imapd import DATA, METADATA, ConfigurationUnusable, Imapd, Option
from mailha.products.cyrus.profile import CONFIGURATION

# Programs, certificates and passwords

# Options of imapd.conf(5) from 2.4 to 3.10; each may have the name of a service before it.
_CERTIFICATES = ("tls_server_cert", "tls_cert_file")
_KEYS = ("tls_server_key", "tls_key_file")
_AUTHORITIES = ("tls_client_ca_file", "tls_client_ca_dir", "tls_ca_file", "tls_ca_path",
                "tls_server_ca_file", "tls_server_ca_dir", "tls_server_dhparam")
_PASSWORDS = "sasl_sasldb_path"
OFF = "disabled"
"""What stands in place of a certificate where there is to be none."""

MISSING, HIDDEN = "missing", "hidden"

Finding = tuple[ConfigurationUnusable, bool]
"""What is wrong with a file that is named, and whether it keeps people from their mail."""


def missing_programs(machine: Machine, entries: Sequence[MasterEntry], homes: Sequence[str],
                     timeout: float) -> Iterator[Finding]:
    """Yield entries of a cyrus.conf whose program is not there, and whether that is grave.

    homes: where the master looks for a name without a directory. timeout: seconds for the disk.
    An event that cannot be run keeps nobody from his mail. Raises ChildFailed.
    """
    wanted = {entry.words[0] for entry in entries}

    def look() -> bytes:
        missing = []
        for name in sorted(wanted):
            places = [name] if name.startswith("/") else [f"{home}/{name}" for home in homes]
            if not any(map(machine.files.exists, places)):
                missing.append(os.fsencode(name))
        return b"\0".join(missing)

    missing = set(os.fsdecode(machine.children.bounded(look, timeout=timeout)).split("\0")) - {""}
    for entry in entries:
        name = entry.words[0]
        if name in missing:
            place = "" if name.startswith("/") else f" in {' or '.join(homes[:3])}"
            grave = entry.section != EVENTS
            then = "Cyrus ends when it reads it" if grave else "Cyrus goes on without it"
            yield entry.wrong(f"its program '{name}' does not exist{place}, and {then}",
                              "install it, or correct or remove the line"), grave


def unreadable_files(machine: Machine, imapd: Imapd, places: Sequence[Place], user: str,
                     timeout: float) -> Iterator[Finding]:
    """Yield files that an imapd.conf names and that Cyrus cannot read, and whether that is grave.

    places: where the services listen: with one that speaks TLS from the first byte, its certificate
    and key are all that counts. user: who has to read them. Raises ChildFailed.
    """
    secure = [place.entry for place in places if place.speaks == TLS]
    certificates = [option for option in imapd.options if _is(option, _CERTIFICATES)]
    keys = [option for option in imapd.options if _is(option, _KEYS)]
    for entry in secure[:1]:
        if all(option.value == OFF for option in certificates):
            yield entry.wrong(f"it speaks TLS (-s), and {imapd.path} names no certificate",
                              "name one with tls_server_cert, and its key"), True
    passwords = [option for option in imapd.options if _is(option, (_PASSWORDS,))]
    grave = [*(certificates + keys if secure else ()),
             *(passwords if imapd.sasldb else ())]
    others = [option for option in imapd.options
              if option not in grave and _is(option, (*_CERTIFICATES, *_KEYS, *_AUTHORITIES))]
    named = [option for option in grave + others if option.value.startswith("/")]
    if not named:
        return
    found = _unreadable(machine, [option.value for option in named], user, timeout)
    for option in named:
        complaint = found.get(option.value, "")
        if complaint == MISSING:
            yield option.wrong(f"'{option.value}' does not exist",
                               "bring it to this node, or correct the line"), option in grave
        elif complaint:
            yield option.wrong(f"the user '{user}' may not read '{option.value}'",
                               f"see 'namei -l {shlex.quote(option.value)}'"), option in grave


def _is(option: Option, names: Iterable[str]) -> bool:
    """Tell whether an option is one of the names, or such a one for one service."""
    return any(option.key == name or option.key.endswith("_" + name) for name in names)


def _unreadable(machine: Machine, wanted: Sequence[str], user: str, timeout: float
                ) -> dict[str, str]:
    """Return MISSING or HIDDEN for files that a user cannot read. Raises ChildFailed."""
    places = {path: machine.root + path for path in wanted}

    def look() -> bytes:
        found = {path: MISSING for path, place in places.items() if not os.path.exists(place)}
        become(user)
        found.update((path, HIDDEN) for path, place in places.items()
                     if path not in found and not os.access(place, os.R_OK))
        return pickle.dumps(found)

    answer: dict[str, str] = pickle.loads(machine.children.bounded(look, timeout=timeout))
    return answer


def become(user: str) -> None:
    """Take the rights of a user, in a child. Nothing changes if we are not root."""
    try:
        entry = pwd.getpwnam(user)
        os.initgroups(user, entry.pw_gid)
        os.setgid(entry.pw_gid)
        os.setuid(entry.pw_uid)
    except (KeyError, PermissionError):
        pass            # that there is no such user is found elsewhere


# The directory of the data, and the list of mailboxes in it

def require_owner(machine: Machine, imapd: Imapd, user: str, timeout: float) -> None:
    """Raise an error unless the configdirectory belongs to the user of Cyrus.

    The data belong to a number, which may be another user's on this node. Raises
    errors.NotAllowedHere, and errors.Failed where the directory is missing or does not answer.
    """
    directory = imapd.directory

    def look() -> bytes:
        try:
            number = pwd.getpwnam(user).pw_uid
        except KeyError:
            return b"nobody"
        try:
            return b"%d %d" % (number, os.stat(machine.root + directory).st_uid)
        except FileNotFoundError:
            return b"missing"

    try:
        answer = machine.children.bounded(look, timeout=timeout)
    except ChildFailed as error:
        raise errors.Failed(f"cannot look at {directory}: {error.reason}",
                            remedy="see whether it is there, and its disk well") from None
    if answer == b"nobody":
        raise errors.NotInstalled(f"there is no user '{user}' on this node",
                                  remedy="install Cyrus, or set the parameter user")
    if answer == b"missing":
        raise errors.Failed(
            f"{imapd.path} names {directory} as configdirectory, and it does not exist",
            remedy=f"see that its disk is mounted; on a new disk make it: install -d -o {user} "
                   f"-m 750 {directory}")
    number, owner = answer.decode().split(" ")
    if number != owner:
        remedy = f"give '{user}' the same number on every node ('usermod -u')"
        if owner == "0":
            remedy = f"'chown -R {shlex.join([user, directory])}', if it was made by root"
        raise errors.NotAllowedHere(
            f"{directory} belongs to the user number {owner}, but '{user}' has the number "
            f"{number} on this node", remedy=remedy)


PATH = "mboxlist_db_path"
TYPE = "mboxlist_db"
IN_FILES = ("twoskip", "skiplist", "zeroskip", "flat", "berkeley", "berkeley-nosync",
            "berkeley-hash", "berkeley-hash-nosync")
"""The types of database that are a file, or a directory, at their path; sql is none."""

HAS_RUN = "db/skipstamp"
"""In configdirectory; every 'ctl_cyrusdb -r' writes it, whatever the types of the databases are."""

HEADER = "cyrus.header"
"""Each mailbox has one."""

MOST_DIRECTORIES = 10000
"""Directories to look into for a mailbox. Where there is any, it is found after a few."""


def require_list_of_mailboxes(machine: Machine, imapd: Imapd, timeout: float) -> None:
    """Raise errors.NotAllowedHere if the list is gone from a server that has mail.

    Not for a new server, on which Cyrus has never run; not for one whose partitions are empty; and
    not where it is uncertain whether the list is gone. timeout: seconds for the disks.
    """
    values = {option.key: option.value for option in imapd.options}
    if values.get(TYPE, IN_FILES[0]) not in IN_FILES \
            or any(key.endswith(("_" + PATH, "_" + TYPE)) for key in values):
        return
    path = next((use.path for use in imapd.uses if use.key == PATH),
                imapd.directory + "/mailboxes.db")
    partitions = [use.path for use in imapd.uses if use.purpose in (DATA, METADATA)]

    def look() -> bytes:
        if _exists(machine.root + path, may_be_empty=values.get(TYPE) == "flat") \
                or not os.path.exists(f"{machine.root}{imapd.directory}/{HAS_RUN}"):
            return b""
        return os.fsencode(_mailbox([machine.root + each for each in partitions]))

    try:
        found = os.fsdecode(paths.touch(machine, path, look, timeout))
    except (ChildFailed, paths.DiskSilent):
        return      # a service that needs the disk reports it
    if found:
        option = "" if imapd.path == CONFIGURATION else f" -C {imapd.path}"
        raise errors.NotAllowedHere(
            # Within 128 characters, with where it is to be had: crm_mon shows no more.
            f"{path} is gone, but there is mail",
            remedy=f"copy it back from {imapd.directory}/db.backup1 or a backup: without it Cyrus "
                   f"serves no mailbox, nor that in {found[len(machine.root):]}; to begin without "
                   f"any, run 'ctl_mboxlist{option} -u < /dev/null' as Cyrus's user")


def _exists(path: str, *, may_be_empty: bool) -> bool:
    """Tell whether the list is there. Cyrus takes an empty file for a new list."""
    try:
        found = os.stat(path)
    except FileNotFoundError:
        return False
    except OSError:
        return True
    return may_be_empty or stat.S_ISDIR(found.st_mode) or found.st_size > 0


def _mailbox(directories: list[str]) -> str:
    """Return the directory of any mailbox at or below some directories, "" if none is found."""
    left = MOST_DIRECTORIES
    while directories and left:
        left -= 1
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
