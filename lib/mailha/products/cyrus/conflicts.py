# SPDX-License-Identifier: GPL-2.0-or-later
"""Find settings in imapd.conf and cyrus.conf that make two Cyrus instances on a node conflict.

Cyrus reports these problems only in its log, or not at all (measured with 3.6):

* A command without "-C FILE" reads the node's /etc/imapd.conf, whatever file the master was given.
  The command then "recovers" the databases of another instance, or serves that instance's mail.
* Only the instance that starts first gets a listener on "*" or "localhost". The second one runs
  without the service, and merely logs the fact.
* Cyrus removes a unix socket before creating it, so the second instance takes it from the first.
* If two instances use different lock directories for the same mailbox, the locks protect nothing.
* If two instances share a `proc` directory, each shows the sessions of both.
* Without "ctl_cyrusdb -r" in START, the databases are opened in whatever state a crash left them.
"""

from __future__ import annotations

from typing import Iterable, Iterator, NamedTuple, Sequence

from mailha.node.mounts import is_at_or_below, overlap
from mailha.node.sockets import canonical
from mailha.products.cyrus import cyrusconf, profile
from mailha.products.cyrus.cyrusconf import START, CyrusListener, MasterEntry
from mailha.products.cyrus.imapd import ConfigurationUnusable, Imapd

_TEMP_PATH_OPTION = "temp_path"
"""Instances may share this directory, because the names of temporary files are unique."""

# The imapd.conf options that name a unix socket. By default the socket is in configdirectory.
_SOCKET_OPTIONS = ("lmtpsocket", "idlesocket", "notifysocket", "ptloader_sock", "nntpsocket")


# Paths that only one instance may use

class PathClaim(NamedTuple):
    """A path that only one instance may use.

    place: the file, line and option that set it.
    """

    path: str
    place: str


def claims(configuration: Imapd, listeners: Iterable[CyrusListener]) -> list[PathClaim]:
    """Return every path in imapd.conf and cyrus.conf that only this instance may use.

    listeners: where the services in its cyrus.conf listen.
    """
    lines = {option.key: option.place for option in configuration.options}
    paths = [PathClaim(use.path, f"{lines.get(use.key, configuration.path)}: {use.key}")
             for use in configuration.uses
             if use.key != _TEMP_PATH_OPTION and not use.key.endswith("_" + _TEMP_PATH_OPTION)]
    for option in configuration.options:
        if option.key.endswith(_SOCKET_OPTIONS) and option.value.startswith("/"):
            paths.append(PathClaim(option.value, f"{option.place}: {option.key}"))
    paths += [PathClaim(listener.path, f"{listener.entry.place}: {listener.entry.name}")
              for listener in listeners if listener.path]
    return paths


def find_shared_path(own_claims: Sequence[PathClaim], other_claims: Sequence[PathClaim],
                     resource: str
                     ) -> ConfigurationUnusable | None:
    """Return an error for the first of our paths that overlaps another instance's, or None.

    resource: the name of the other instance, for the message.
    """
    for ours in own_claims:
        for theirs in other_claims:
            if overlap(ours.path, theirs.path):
                overlapping = "" if ours.path == theirs.path \
                    else f" overlaps '{theirs.path}', which"
                return ConfigurationUnusable(
                    f"{ours.place}: '{ours.path}'{overlapping} belongs to the instance of "
                    f"'{resource}' ({theirs.place})", remedy="give each instance its own path")
    return None


def claims_outside(own_claims: Sequence[PathClaim], root: str) -> list[PathClaim]:
    """Return the paths that are outside the instance's directory."""
    return [claim for claim in own_claims if not is_at_or_below(claim.path, root)]


# The entries of cyrus.conf

def findings(entries: Sequence[MasterEntry], listeners: Sequence[CyrusListener], *, path: str,
             configuration: str, address: str) -> Iterator[ConfigurationUnusable]:
    """Yield the errors in the entries of a cyrus.conf, the most serious first.

    listeners: where the entries listen.
    path: the path of the cyrus.conf.
    configuration: the path of the imapd.conf.
    address: the instance's floating address; "" if it is the only instance.
    """
    yield from _wrong_imapd_conf_errors(entries, configuration)
    if address:
        yield from _listener_errors(listeners, address)
    yield from _duplicate_listener_errors(listeners)
    yield from _recovery_errors(entries, path, configuration)
    if not listeners:
        yield ConfigurationUnusable(f"{path} defines no service, so no client could connect",
                                    remedy="add a SERVICES section with the services")


def default_partition_errors(entries: Sequence[MasterEntry],
                             imapd: Imapd) -> Iterator[ConfigurationUnusable]:
    """Yield an error if defaultpartition is undefined: imapd and lmtpd then exit at once."""
    default = next((option for option in imapd.options if option.key == "defaultpartition"), None)
    if default and any(entry.program in ("imapd", "lmtpd") for entry in entries) \
            and not any(use.key == f"partition-{default.value.lower()}" for use in imapd.uses):
        yield default.error(
            f"partition-{default.value} is not defined, so Cyrus cannot serve any client",
            "add it, or specify an existing partition")


def recovers(entry: MasterEntry) -> bool:
    """Return True if this is a START entry that recovers the databases after a crash."""
    names = [word.rpartition("/")[2] for word in entry.words]
    if entry.section != START or "ctl_cyrusdb" not in names:
        return False
    options = entry.words[names.index("ctl_cyrusdb") + 1:]
    return any(word.startswith("-") and "r" in word.partition("C")[0] for word in options)


def recovery_entry(configuration: str) -> str:
    """Return the START entry that recovers the databases."""
    option = "" if configuration == profile.CONFIGURATION else f" -C {configuration}"
    return f'recover cmd="ctl_cyrusdb{option} -r"'


def runs_cyrus_program(entry: MasterEntry) -> bool:
    """Return True if an entry runs a Cyrus program, which reads an imapd.conf.

    If a command has no directory part, the master looks for it among Cyrus's programs.
    """
    words = entry.command
    return entry.program in profile.PROGRAMS or not words[0].startswith("/") \
        or "/cyrus" in words[0].rpartition("/")[0]


def _wrong_imapd_conf_errors(entries: Sequence[MasterEntry], configuration: str
                             ) -> Iterator[ConfigurationUnusable]:
    """Find commands that read the imapd.conf of another instance."""
    for entry in entries:
        option_file = entry.configuration
        if option_file == configuration or not runs_cyrus_program(entry):
            continue
        if option_file:
            yield entry.error(f"it reads {option_file} (-C), but this instance uses "
                              f"{configuration}", f"change the option to '-C {configuration}'")
        elif configuration != profile.CONFIGURATION:
            yield entry.error(
                f"'{entry.command[0]}' has no '-C {configuration}', so it would use the data "
                f"configured in {profile.CONFIGURATION}",
                "add the option to each command, because the master does not pass on its own -C")


def _listener_errors(listeners: Sequence[CyrusListener],
                     address: str) -> Iterator[ConfigurationUnusable]:
    """Find listeners that are not on the instance's own address."""
    for listener in listeners:
        host = canonical(listener.host)
        if listener.path or host == canonical(address):
            continue
        if host and (":" in host) != (":" in canonical(address)) \
                and not _is_wildcard_or_loopback(host):
            continue        # the instance's second address, of the other IP version
        listen = listener.entry.listen
        if listener.host in ("", "*") or host in ("0.0.0.0", "::"):
            problem = "listens on every address of the node, not only on the instance's address"
        elif listener.host == "localhost" or _is_wildcard_or_loopback(host):
            problem = "is an address that all instances share, not the instance's own address"
        elif not host:
            problem = "is a host name, which may resolve differently from the instance's address"
        else:
            problem = "is not the address of the instance"
        own_host = f"[{address}]" if ":" in address else address
        yield listener.entry.error(f"listen=\"{listen}\" {problem} ({address})",
                                   f'write listen="{own_host}:{listener.port}"')


def _is_wildcard_or_loopback(host: str) -> bool:
    """Return True if a canonical address is a wildcard or loopback address."""
    return host in ("0.0.0.0", "::", "::1") or host.startswith("127.")


def _duplicate_listener_errors(listeners: Sequence[CyrusListener]
                               ) -> Iterator[ConfigurationUnusable]:
    """Find services that use the same address and port as an earlier service in the file."""
    by_endpoint: dict[tuple[str, int, str], MasterEntry] = {}
    for listener in listeners:
        first = by_endpoint.setdefault(cyrusconf.endpoint_of(listener), listener.entry)
        if first is not listener.entry:
            yield listener.entry.error(f"listen=\"{listener.entry.listen}\" is already used by "
                                       f"{first.name} on line {first.line}, so Cyrus would skip "
                                       "this service", "remove one of the two")


def _recovery_errors(entries: Sequence[MasterEntry], path: str, configuration: str
                     ) -> Iterator[ConfigurationUnusable]:
    """Yield an error if START does not recover the databases.

    If START runs a program that is not part of Cyrus, such as a script, that program is assumed to
    recover them.
    """
    if not any(recovers(entry) or entry.section == START and not runs_cyrus_program(entry)
               for entry in entries):
        yield ConfigurationUnusable(
            f"{path} has no 'ctl_cyrusdb -r' in START, so Cyrus would not recover its databases "
            "after a crash or failover",
            remedy=f"add as the first line of START: {recovery_entry(configuration)}")
