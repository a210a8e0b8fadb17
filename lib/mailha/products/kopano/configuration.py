# SPDX-License-Identifier: GPL-2.0-or-later
"""What the services of Kopano do with their configuration files: where they listen, what they write
and where their data is.

load() reads the file of one service as the installed version of Kopano reads it. It raises only for
what would keep the service from starting or from working, or make it use other data than the
administrator meant. Everything else that is unusual becomes a warning.
"""

from __future__ import annotations

import re

from mailha.agent.values import Invalid
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.products.kopano import cfg, options
from mailha.products.kopano.cfg import CfgSettings, Listener
from mailha.products.kopano.profile import DATA_DIRECTORY
from mailha.products.mariadb.database import Database

_SECRETS = ("password", "secret", "_pass", "accesskey", "bindpw", "_passwd")
_SOCKETS = {"statsd": ("statsd_listen", f"unix:{options.RUN}/statsd.sock")}
_INDEX_PATH = f"{DATA_DIRECTORY}/search/"
_ATTACHMENT_PATH = f"{DATA_DIRECTORY}/attachments"
_SERVER_URL = r"(https?)://(\[[0-9A-Fa-f:.]+\]|[^:/\[]+)(?::([0-9]{1,5}))?(?:/|$)"
_DEFAULT_DATABASE = ("kopano-server would take root's database on this node, and create it if "
                     "there is none")

Endpoint = tuple[str, str, int]
"""Protocol, host ("*", a numeric address without brackets, or "localhost") and port."""


class ServiceConfiguration:
    """The configuration of one service.

    service: its name without "kopano-". path: its configuration file. version: the version of
    Kopano that reads it. values: the values in the file except secrets; a key that is missing has
    Kopano's built-in value. endpoints: the TCP addresses on which the service listens. pipes: the
    paths of its unix sockets. pid_file: "" where this version writes none. run_as_user,
    run_as_group: "" for root. log_file: "" if it does not log to a file of its own. data_paths: the
    directories with mail or an index of it. database: that of the server, None for other services.
    read_as_user: the files that the service also reads as run_as_user. warnings: sentences for the
    log.
    """

    def __init__(self, service: str, path: str, settings: CfgSettings, version: Version) -> None:
        self.service = service
        self.path = path
        self.version = version
        self._settings = settings
        self._assigned = settings.values()
        self.values = {key: value for key, value in self._assigned.items()
                       if not any(part in key for part in _SECRETS)}
        self.warnings: tuple[str, ...] = ()
        listeners = self._listeners()
        self.endpoints: tuple[Endpoint, ...] = tuple(dict.fromkeys(
            (protocol, each.host, each.port) for protocol, each in listeners if not each.path))
        self.pipes: tuple[str, ...] = tuple(dict.fromkeys(
            [each.path for _, each in listeners if each.path] + self._pipes()))
        self.pid_file = self.value("pid_file", f"{options.RUN}/{service}.pid") \
            if options.has_pid_files(version) else ""
        self.run_as_user = self.value("run_as_user", "kopano")
        self.run_as_group = self.value("run_as_group", "kopano")
        self.log_file = self._log_file()
        self.data_paths = self._data_paths()
        self.database = self._database() if service == "server" else None
        self.read_as_user = tuple(dict.fromkeys(
            [*(each.path for each in settings.assigned.values()), *self._certificates()])) \
            if options.rereads_as_user(service, version) else ()

    def value(self, key: str, built_in: str) -> str:
        """Return the value of a key, or the built-in one if the file does not set it.

        Raises errors.NotAllowedHere if the value comes from the environment of the service.
        """
        value = self._assigned.get(key, built_in)
        if value.startswith("$"):
            raise self.wrong(key, f"'{value}' is taken from the service's environment, which "
                             "nothing else can know", "write the value itself")
        return value

    def wrong(self, key: str, what: str, remedy: str) -> errors.NotAllowedHere:
        """Return the error that names a key with its file and line."""
        assignment = self._settings.assigned.get(key)
        where = f"{assignment.path} line {assignment.line}" if assignment else self.path
        return errors.NotAllowedHere(f"{where}: {key}: {what}", remedy=remedy)

    def _listeners(self) -> list[tuple[str, Listener]]:
        found: list[tuple[str, Listener]] = []
        for protocol in options.PROTOCOLS.get(self.service, ()):
            for each in self._listeners_of(protocol):
                # An address that this node cannot reach is "tcp": its socket is looked for, and no
                # greeting is asked for.
                found.append((protocol.name if each.reachable else "tcp", each))
        if self.service in _SOCKETS:
            key, built_in = _SOCKETS[self.service]
            found += [("stats", each) for each in self._parsed(key, built_in, 0)]
        if self.service == "presence":
            found.append(("http", Listener(
                self._old_address("127.0.0.1"), self._old_port("server_port", "1234"), "")))
        return found

    def _listeners_of(self, protocol: options.Protocol) -> list[Listener]:
        """Return the addresses of one protocol, from the keys that this version reads."""
        reads_new = options.has_listen(self.service, self.version)
        reads_old = options.has_bind(self.version)
        found = []
        if reads_new:
            # The server of 8.5 and 8.6 reads both styles, the old one only where it is enabled, and
            # listens on no TCP port by default (ECServer.cpp).
            built_in = f"*:{protocol.usual}" if protocol.on and not reads_old else ""
            # Only the server has a default for a port that is not given.
            usual = protocol.usual if self.service == "server" else 0
            found += self._parsed(protocol.listen, built_in, usual)
        if reads_old and (self._assigned.get(protocol.enable) == "yes" if reads_new
                          else options.is_enabled(protocol, self._assigned)):
            found.append(Listener(
                self._old_address(""), self._old_port(protocol.port, str(protocol.usual)), ""))
        return found

    def _parsed(self, key: str, built_in: str, usual_port: int) -> list[Listener]:
        try:
            found = cfg.parse_listeners(self.value(key, built_in), usual_port)
        except Invalid as error:
            raise self._unusable(key, error) from None
        self._require_address(key, found)
        return found

    def _old_address(self, built_in: str) -> str:
        try:
            host = cfg.parse_bind_address(self.value("server_bind", built_in))
        except Invalid as error:
            raise self._unusable("server_bind", error) from None
        self._require_address("server_bind", [Listener(host, 0, "")])
        return host

    def _old_port(self, key: str, built_in: str) -> int:
        try:
            return cfg.parse_old_port(self.value(key, built_in))
        except Invalid as error:
            raise self._unusable(key, error) from None

    def _unusable(self, key: str, error: Invalid) -> errors.NotAllowedHere:
        what, _, remedy = str(error).partition("; ")
        return self.wrong(key, what, remedy)

    def _require_address(self, key: str, found: list[Listener]) -> None:
        """Raise for "localhost", which only old servers and services in Python resolve.

        Old servers are those before 8.7.
        """
        if any(each.host == "localhost" for each in found) \
                and self.service not in options.IN_PYTHON \
                and not (self.service == "server" and options.has_bind(self.version)):
            raise self.wrong(key, f"kopano-{self.service} {self.version} takes addresses only and "
                             "would not start", "write 127.0.0.1 instead of localhost")

    def warn(self, text: str) -> None:
        """Add a warning, once."""
        if text not in self.warnings:
            self.warnings += (text,)

    def _certificates(self) -> list[str]:
        """Return the key and certificate files of a service that listens with TLS."""
        if not any(protocol in ("https", "imaps", "pop3s", "caldavs")
                   for protocol, _, _ in self.endpoints):
            return []
        built_in = {"server_ssl_key_file": "/etc/kopano/ssl/server.pem"} \
            if self.service == "server" else {
                "ssl_private_key_file": f"/etc/kopano/{self.service}/privkey.pem",
                "ssl_certificate_file": f"/etc/kopano/{self.service}/cert.pem"}
        paths = [self.values.get(key, path) for key, path in built_in.items()]
        return [path for path in paths if path.startswith("/")]

    def warn_unless_served(self, server: ServiceConfiguration) -> None:
        """Add a warning if server_socket names this node's server and it does not listen there.

        Another address belongs to another server or to a proxy, and is not checked.
        """
        built_in = "http://localhost:236/" if self.service in ("gateway", "ical") else "default:"
        said = self.values.get("server_socket") or built_in
        url = f"file://{options.RUN}/server.sock" if said == "default:" else said
        if url.startswith("file://"):
            served = run_path(url[len("file://"):]) in map(run_path, server.pipes)
        else:
            match = re.match(_SERVER_URL, url)
            if match is None:
                return
            scheme, host = match[1], match[2].strip("[]")
            port = int(match[3] or (236 if scheme == "http" else 237))
            loopback = host in ("localhost", "127.0.0.1", "::1")
            if not loopback and host not in [each for _, each, _ in server.endpoints]:
                return
            served = any(port == its and (each in ("*", "0.0.0.0", "::", host)
                                          or host == "localhost" and each in ("127.0.0.1", "::1"))
                         for protocol, each, its in server.endpoints
                         if protocol in (scheme, "tcp"))
        if not served:
            self.warn(str(self.wrong(
                "server_socket", f"kopano-server does not listen at {said}, so that "
                f"kopano-{self.service} cannot work", f"write one that {server.path} names")))

    def _pipes(self) -> list[str]:
        if self.service == "server":
            # Kopano opens the socket for priority clients whatever server_pipe_enabled says.
            text = self.value("server_pipe_priority", f"{options.RUN}/prio.sock")
            if self.value("server_pipe_enabled", "yes").lower() in ("yes", "true", "1"):
                name = "unix_socket" if "unix_socket" in self._assigned else "server_pipe_name"
                text = f"{self.value(name, options.RUN + '/server.sock')} {text}"
            return text.split()
        if self.service == "search":
            name = self.value("server_bind_name", f"file://{options.RUN}/search.sock")
            return [name[len("file://"):]] if name.startswith("file://") else []
        return []

    def _log_file(self) -> str:
        method = self.value("log_method", "auto")
        path = self.value("log_file", "")
        return path if method in ("auto", "file") and path.startswith("/") else ""

    def _data_paths(self) -> tuple[str, ...]:
        if self.service == "server":
            built_in = "files" if options.runs_without_file(self.version) else "database"
            # With "auto" the database decides; its default is "files_v2" (ECServer.cpp).
            if self.value("attachment_storage", built_in).startswith(("files", "auto")):
                return (self.value("attachment_path", _ATTACHMENT_PATH),)
        if self.service == "search":
            return (self.value("index_path", _INDEX_PATH),)
        return ()

    def _database(self) -> Database:
        # To MySQL's client library 0 and an empty value mean the default port.
        port = self._old_port("mysql_port", "3306") \
            if self.value("mysql_port", "").strip("0") else 3306
        return Database(self.value("mysql_host", "localhost") or "localhost", port,
                        self.value("mysql_socket", ""), self.value("mysql_user", "root"),
                        self.value("mysql_database", "kopano"))


def load(machine: Machine, service: str, config_dir: str, version: Version) -> ServiceConfiguration:
    """Return the configuration of a service as the installed version reads it.

    service: its name without "kopano-". config_dir: the directory of SERVICE.cfg. Raises
    errors.NotAllowedHere, which names file, line and key, for what would keep the service from
    starting or from serving.
    """
    path = f"{config_dir.rstrip('/')}/{service}.cfg"
    try:
        found = cfg.read(machine, path, indented_comments=service in options.IN_PYTHON)
    except FileNotFoundError:
        return _without_file(service, path, version)
    warnings = [f"{file} line {number}: there is no '=', so Kopano skips it"
                for file, number in found.skipped]
    if found.skipped and not found.assigned:
        raise errors.NotAllowedHere(
            f"{path} is no configuration file: nothing in it is 'key = value'",
            remedy="restore it from a backup or from the other node")
    for file, number in found.unnamed:
        what = f"{file} line {number}: what stands before '=' can be no option of Kopano"
        if service not in options.IGNORING_UNKNOWN:
            raise errors.NotAllowedHere(
                f"{what}, and kopano-{service} does not start over one that it does not know",
                remedy="correct the line; a comment must begin with '#' in the first column")
        warnings.append(what)
    if service == "server" and not found.assigned:
        # An editor leaves such a file on a full disk; one with the line ends of an old Mac is read
        # so, too.
        raise errors.NotAllowedHere(
            f"{path} sets nothing: {_DEFAULT_DATABASE}",
            remedy="restore it from the other node, or write 'mysql_host = localhost' if that is "
                   "meant")
    warnings += _unknown_keys(service, found, version)
    configuration = ServiceConfiguration(service, path, found, version)
    for text in warnings:
        configuration.warn(text)
    return configuration


def _without_file(service: str, path: str, version: Version) -> ServiceConfiguration:
    """Return the built-in configuration of a service without a file.

    Raises errors.NotAllowedHere where the service would not start, or would use a wrong database.
    """
    if service == "server":
        raise errors.NotAllowedHere(
            f"{path} does not exist: {_DEFAULT_DATABASE}",
            remedy="copy it from the node where Kopano ran")
    if not options.runs_without_file(version) and service not in options.IGNORING_UNKNOWN:
        raise errors.NotAllowedHere(f"{path} does not exist, and kopano-{service} {version} does "
                                    "not start without it",
                                    remedy="copy it from the node where Kopano ran")
    configuration = ServiceConfiguration(service, path, CfgSettings(), version)
    configuration.warn(f"{path} does not exist: kopano-{service} runs with its built-in settings")
    return configuration


def _unknown_keys(service: str, settings: CfgSettings, version: Version) -> list[str]:
    """Return warnings for keys that this version does not have.

    Raises errors.NotAllowedHere if the service does not start over them. It names all of them, so
    that they can be corrected at once.
    """
    name = f"kopano-{service} {version}"
    unknown = {key: options.why_no_such_address_key(service, key, version)
               or options.why_missing(service, key, version) for key in settings.assigned}
    nowhere = [f"{assignment.path} line {assignment.line}: no {name} is known to have an option "
               f"'{key}'; it does not start over one that it does not know"
               for key, assignment in settings.assigned.items()
               if not unknown[key] and options.is_in_no_release(service, key, version)]
    unknown = {key: reason for key, reason in unknown.items() if reason}
    if not unknown:
        return nowhere if service not in options.IGNORING_UNKNOWN else []
    first = settings.assigned[next(iter(unknown))]
    values = settings.values()
    lines = dict.fromkeys(line for key, reason in unknown.items()
                          for line in ([options.similar(service, key, version)]
                                       if reason == options.NO_OPTION
                                       else options.replacement(service, key, values, version)))
    remedy = f"write {_enumerated([repr(line) for line in lines])} instead" if lines \
        else "remove it" if len(unknown) == 1 else "remove them"
    where = f"{first.path} line {first.line}: {_enumerated(list(unknown))}"
    reason = next(iter(unknown.values()))
    if service not in options.IGNORING_UNKNOWN:
        raise errors.NotAllowedHere(f"{where}: {reason}, so {name} would not start", remedy=remedy)
    listens = "lmtp_listen" if options.has_listen(service, version) else "server_bind"
    everywhere = "" if listens in settings.assigned else " and listens on every address"
    return [f"{where}: {reason}, so {name} silently ignores that{everywhere}; {remedy}"]


def _enumerated(words: list[str]) -> str:
    return " and ".join(filter(None, [", ".join(words[:-1]), words[-1]]))


def run_path(path: str) -> str:
    """Return a path with /run in place of /var/run, which is a link to it."""
    return path[len("/var"):] if path.startswith("/var/run/") else path
