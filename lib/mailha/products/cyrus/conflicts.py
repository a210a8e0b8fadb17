# SPDX-License-Identifier: GPL-2.0-or-later
"""What keeps one Cyrus from living on a node beside another one, by its imapd.conf and cyrus.conf.

Cyrus itself says nothing of it, or only in its log (measured with 3.6):

* A command without "-C FILE" reads the /etc/imapd.conf of the node, whatever file the master was
  given: the databases of another Cyrus are "recovered", its mail is served.
* A listener on "*" or "localhost" belongs to whoever is first. The second instance lacks the
  service, and says so in its log only.
* A unix socket is removed before it is made: the second instance takes it away from the first.
* Two sets of locks for the same mailbox protect nothing, and a `proc` in common shows the sessions
  of both.
* Without "ctl_cyrusdb -r" in START the databases are opened as a crash has left them.
"""

from __future__ import annotations

from typing import Iterable, Iterator, NamedTuple, Sequence

from mailha.node.mounts import is_at_or_below, overlap
from mailha.node.sockets import canonical
from mailha.products.cyrus import cyrusconf, profile
from mailha.products.cyrus.cyrusconf import START, MasterEntry, Place
from mailha.products.cyrus.imapd import ConfigurationUnusable, Imapd

_TEMPORARY = "temp_path"
"""Not an instance's own: the names of temporary files are never the same."""

# Options of imapd.conf that name a unix socket; left out, it is in configdirectory.
_SOCKETS = ("lmtpsocket", "idlesocket", "notifysocket", "ptloader_sock", "nntpsocket")


# Paths that an instance has for itself

class Claim(NamedTuple):
    """One path that an instance has for itself. place: file, line and name of what names it."""

    path: str
    place: str


def claims(configuration: Imapd, places: Iterable[Place]) -> list[Claim]:
    """Return every path that an instance has for itself, as its two configurations tell.

    places: where the services of its cyrus.conf listen.
    """
    lines = {option.key: option.place for option in configuration.options}
    found = [Claim(use.path, f"{lines.get(use.key, configuration.path)}: {use.key}")
             for use in configuration.uses
             if use.key != _TEMPORARY and not use.key.endswith("_" + _TEMPORARY)]
    for option in configuration.options:
        if option.key.endswith(_SOCKETS) and option.value.startswith("/"):
            found.append(Claim(option.value, f"{option.place}: {option.key}"))
    found += [Claim(place.path, f"{place.entry.place}: {place.entry.name}")
              for place in places if place.path]
    return found


def conflict(own: Sequence[Claim], others: Sequence[Claim], resource: str
             ) -> ConfigurationUnusable | None:
    """Return the first path of ours that is, holds or lies in one of another instance; else None.

    resource: the name of the other one, for the message.
    """
    for mine in own:
        for its in others:
            if overlap(mine.path, its.path):
                what = f"'{mine.path}'" if mine.path == its.path \
                    else f"'{mine.path}', and '{its.path}'"
                return ConfigurationUnusable(
                    f"{mine.place}: {what} belongs to the instance of '{resource}' "
                    f"({its.place})", remedy="give each instance its own")
    return None


def outside(own: Sequence[Claim], root: str) -> list[Claim]:
    """Return the paths that do not lie in the directory of the instance."""
    return [claim for claim in own if not is_at_or_below(claim.path, root)]


# The entries of cyrus.conf

def findings(entries: Sequence[MasterEntry], places: Sequence[Place], *, path: str,
             configuration: str, address: str) -> Iterator[ConfigurationUnusable]:
    """Yield what is wrong with the entries of a cyrus.conf, the gravest first.

    places: where they listen. path: of the cyrus.conf. configuration: of the imapd.conf. address:
    the one that the instance has for itself, "" where there is no other instance.
    """
    yield from _configurations(entries, configuration)
    if address:
        yield from _listeners(places, address)
    yield from _twice(places)
    yield from _recovery(entries, path, configuration)
    if not places:
        yield ConfigurationUnusable(f"{path} has no service, so that nobody could be served",
                                    remedy="write a section SERVICES with the services")


def partitions(entries: Sequence[MasterEntry], imapd: Imapd) -> Iterator[ConfigurationUnusable]:
    """Find a default partition that is none, with which imapd and lmtpd end at each connection."""
    named = next((option for option in imapd.options if option.key == "defaultpartition"), None)
    if named and any(entry.program in ("imapd", "lmtpd") for entry in entries) \
            and not any(use.key == f"partition-{named.value.lower()}" for use in imapd.uses):
        yield named.wrong(f"there is no partition-{named.value}, without which Cyrus serves nobody",
                          "add it, or name one that there is")


def recovers(entry: MasterEntry) -> bool:
    """Tell whether an entry of START brings the databases in order after a crash."""
    names = [word.rpartition("/")[2] for word in entry.words]
    if entry.section != START or "ctl_cyrusdb" not in names:
        return False
    options = entry.words[names.index("ctl_cyrusdb") + 1:]
    return any(word.startswith("-") and "r" in word.partition("C")[0] for word in options)


def line_that_recovers(configuration: str) -> str:
    """Return the entry that START shall have."""
    option = "" if configuration == profile.CONFIGURATION else f" -C {configuration}"
    return f'recover cmd="ctl_cyrusdb{option} -r"'


def is_of_cyrus(entry: MasterEntry) -> bool:
    """Tell whether an entry runs a program of Cyrus itself, which reads an imapd.conf.

    The master looks for a name without a directory among Cyrus's own programs.
    """
    words = entry.command
    return entry.program in profile.PROGRAMS or not words[0].startswith("/") \
        or "/cyrus" in words[0].rpartition("/")[0]


def _configurations(entries: Sequence[MasterEntry], configuration: str
                    ) -> Iterator[ConfigurationUnusable]:
    """Find commands that read the imapd.conf of another instance."""
    for entry in entries:
        named = entry.configuration
        if named == configuration or not is_of_cyrus(entry):
            continue
        if named:
            yield entry.wrong(f"it reads {named} (-C), but the instance is that of "
                              f"{configuration}", f"write '-C {configuration}' there")
        elif configuration != profile.CONFIGURATION:
            yield entry.wrong(
                f"'{entry.command[0]}' has no '-C {configuration}', so that it would work on the "
                f"data of {profile.CONFIGURATION}",
                "write it into each command: Cyrus does not hand down the one of its master")


def _listeners(places: Sequence[Place], address: str) -> Iterator[ConfigurationUnusable]:
    """Find listeners that are not on the instance's own address."""
    for place in places:
        host = canonical(place.host)
        if place.path or host == canonical(address):
            continue
        if host and (":" in host) != (":" in canonical(address)) and not _is_common(host):
            continue        # an IPv6 address beside that of IPv4, or the other way round
        listen = place.entry.listen
        if place.host in ("", "*") or host in ("0.0.0.0", "::"):
            what = "is on every address of the node, the other instances' among them"
        elif place.host == "localhost" or _is_common(host):
            what = "is on the address that every instance on this node has in common"
        elif not host:
            what = "names a host, and which address that is may be another one tomorrow"
        else:
            what = "is not on the address of the instance"
        shown = f"[{address}]" if ":" in address else address
        yield place.entry.wrong(f"listen=\"{listen}\" {what} ({address})",
                                f'write listen="{shown}:{place.port}"')


def _is_common(host: str) -> bool:
    """Tell whether an address, in its canonical form, is one that every node has."""
    return host in ("0.0.0.0", "::", "::1") or host.startswith("127.")


def _twice(places: Sequence[Place]) -> Iterator[ConfigurationUnusable]:
    """Find services that want to listen where another one of the same file does."""
    seen: dict[tuple[str, int, str], MasterEntry] = {}
    for place in places:
        first = seen.setdefault(cyrusconf.at(place), place.entry)
        if first is not place.entry:
            yield place.entry.wrong(f"listen=\"{place.entry.listen}\" is taken by {first.name} in "
                                    f"line {first.line}, so Cyrus would leave it out",
                                    "take one of the two out")


def _recovery(entries: Sequence[MasterEntry], path: str, configuration: str
              ) -> Iterator[ConfigurationUnusable]:
    """Find that nothing recovers the databases. What a foreign script does is not known."""
    if not any(recovers(entry) or entry.section == START and not is_of_cyrus(entry)
               for entry in entries):
        yield ConfigurationUnusable(
            f"{path} has no 'ctl_cyrusdb -r' in START: after a crash, which is when a node takes "
            "over, Cyrus would open its databases as they are",
            remedy=f"write as its first line: {line_that_recovers(configuration)}")
