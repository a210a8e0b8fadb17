# SPDX-License-Identifier: GPL-2.0-or-later
"""Interpret the configuration files of Kopano's services: listen addresses, files and data paths.

load() reads the file of one service in the same way as the installed version of Kopano. It raises
an error only if the service would not start, would not work, or would use the wrong data.
Anything else that is unusual causes a warning.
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
from mailha.products.mariadb.database import DatabaseAddress

_SECRETS = ("password", "secret", "_pass", "accesskey", "bindpw", "_passwd")
_SOCKETS = {"statsd": ("statsd_listen", f"unix:{options.RUN_DIRECTORY}/statsd.sock")}
_INDEX_PATH = f"{DATA_DIRECTORY}/search/"
ATTACHMENT_PATH = f"{DATA_DIRECTORY}/attachments"
_SERVER_URL = r"(https?)://(\[[0-9A-Fa-f:.]+\]|[^:/\[]+)(?::([0-9]{1,5}))?(?:/|$)"
_DEFAULT_DATABASE = ("kopano-server would log in as root to the default database on this node, and "
                     "create it if it does not exist")

Endpoint = tuple[str, str, int]
"""Protocol, host ("*", a numeric address without brackets, or "localhost") and port."""


class ServiceConfiguration:
    """The configuration of one service.

    service: its name without "kopano-".
    path: its configuration file.
    version: the version of Kopano that reads the file.
    values: the values in the file, except secrets. A missing key has Kopano's built-in value.
    endpoints: the TCP addresses on which the service listens.
    pipes: the paths of its unix sockets.
    pid_file: its pid file, or "" if this version writes none.
    run_as_user, run_as_group: the user and group that it runs as, or "" for root.
    log_file: its log file, or "" if it does not log to a file.
    data_paths: the directories that hold mail or the search index.
    database: the server's database, or None for other services.
    read_as_user: the files that the service also reads as run_as_user.
    warnings: messages for the log.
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
            (protocol, listener.host, listener.port)
            for protocol, listener in listeners if not listener.path))
        self.pipes: tuple[str, ...] = tuple(dict.fromkeys(
            [listener.path for _, listener in listeners if listener.path] + self._pipes()))
        self.pid_file = self.value("pid_file", f"{options.RUN_DIRECTORY}/{service}.pid") \
            if options.has_pid_files(version) else ""
        self.run_as_user = self.value("run_as_user", "kopano")
        self.run_as_group = self.value("run_as_group", "kopano")
        self.log_file = self._log_file()
        self.data_paths = self._data_paths()
        self.database = self._database() if service == "server" else None
        self.read_as_user = tuple(dict.fromkeys(
            [*(assignment.path for assignment in settings.assigned.values()),
             *self._certificates()])) \
            if options.rereads_as_user(service, version) else ()

    def value(self, key: str, built_in: str) -> str:
        """Return the value of a key, or the built-in one if the file does not set it.

        Raises errors.NotAllowedHere if the value comes from the environment of the service.
        """
        value = self._assigned.get(key, built_in)
        if value.startswith("$"):
            raise self.key_error(key, f"'{value}' comes from the service's environment, which the "
                                 "agent cannot read", "write the literal value")
        return value

    def database_password(self) -> str:
        """Return the server's password for its database."""
        return self._assigned.get("mysql_password", "")

    def key_error(self, key: str, problem: str, remedy: str) -> errors.NotAllowedHere:
        """Return an error that names a key with its file and line."""
        assignment = self._settings.assigned.get(key)
        where = f"{assignment.path} line {assignment.line}" if assignment else self.path
        return errors.NotAllowedHere(f"{where}: {key}: {problem}", remedy=remedy)

    def _listeners(self) -> list[tuple[str, Listener]]:
        listeners: list[tuple[str, Listener]] = []
        for protocol in options.PROTOCOLS.get(self.service, ()):
            for listener in self._listeners_of(protocol):
                # An address that this node cannot reach gets the protocol "tcp", so that only its
                # socket is checked, and not its banner.
                listeners.append((protocol.name if listener.reachable else "tcp", listener))
        if self.service in _SOCKETS:
            key, built_in = _SOCKETS[self.service]
            listeners += [("stats", listener)
                          for listener in self._parse_listeners(key, built_in, 0)]
        if self.service == "presence":
            listeners.append(("http", Listener(
                self._bind_address("127.0.0.1"), self._port_value("server_port", "1234"), "")))
        return listeners

    def _listeners_of(self, protocol: options.Protocol) -> list[Listener]:
        """Return the addresses of one protocol, from the keys that this version reads.

        Later releases use keys such as "imap_listen = ADDRESS:PORT". Earlier ones use server_bind
        with keys such as imap_port and imap_enable.
        """
        reads_listen_keys = options.has_listen(self.service, self.version)
        reads_bind_keys = options.has_bind(self.version)
        listeners = []
        if reads_listen_keys:
            # In 8.5 and 8.6 the server reads both styles of keys, but uses the old ones only if
            # they are enabled. By default those versions listen on no TCP port (ECServer.cpp).
            built_in = f"*:{protocol.default_port}" \
                if protocol.enabled_by_default and not reads_bind_keys else ""
            # Only the server falls back to a default port if none is specified.
            default_port = protocol.default_port if self.service == "server" else 0
            listeners += self._parse_listeners(protocol.listen, built_in, default_port)
        if reads_bind_keys and (self._assigned.get(protocol.enable) == "yes" if reads_listen_keys
                                else options.is_enabled(protocol, self._assigned)):
            listeners.append(Listener(
                self._bind_address(""),
                self._port_value(protocol.port, str(protocol.default_port)), ""))
        return listeners

    def _parse_listeners(self, key: str, built_in: str, default_port: int) -> list[Listener]:
        try:
            listeners = cfg.parse_listeners(self.value(key, built_in), default_port)
        except Invalid as error:
            raise self._invalid_value(key, error) from None
        self._reject_localhost(key, listeners)
        return listeners

    def _bind_address(self, built_in: str) -> str:
        try:
            host = cfg.parse_bind_address(self.value("server_bind", built_in))
        except Invalid as error:
            raise self._invalid_value("server_bind", error) from None
        self._reject_localhost("server_bind", [Listener(host, 0, "")])
        return host

    def _port_value(self, key: str, built_in: str) -> int:
        try:
            return cfg.parse_old_port(self.value(key, built_in))
        except Invalid as error:
            raise self._invalid_value(key, error) from None

    def _invalid_value(self, key: str, error: Invalid) -> errors.NotAllowedHere:
        problem, _, remedy = str(error).partition("; ")
        return self.key_error(key, problem, remedy)

    def _reject_localhost(self, key: str, listeners: list[Listener]) -> None:
        """Reject "localhost", which only servers before 8.7 and the Python services resolve."""
        if any(listener.host == "localhost" for listener in listeners) \
                and self.service not in options.PYTHON_SERVICES \
                and not (self.service == "server" and options.has_bind(self.version)):
            raise self.key_error(key, f"kopano-{self.service} {self.version} accepts only numeric "
                                 "addresses and would not start",
                                 "write 127.0.0.1 instead of localhost")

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
        """Add a warning if server_socket points to this node, but the server does not listen there.

        Any other address belongs to another server or to a proxy, and is not checked.
        """
        built_in = "http://localhost:236/" if self.service in ("gateway", "ical") else "default:"
        configured = self.values.get("server_socket") or built_in
        url = f"file://{options.RUN_DIRECTORY}/server.sock" if configured == "default:" \
            else configured
        if url.startswith("file://"):
            served = run_path(url[len("file://"):]) in map(run_path, server.pipes)
        else:
            match = re.match(_SERVER_URL, url)
            if match is None:
                return
            scheme, host = match[1], match[2].strip("[]")
            port = int(match[3] or (236 if scheme == "http" else 237))
            loopback = host in ("localhost", "127.0.0.1", "::1")
            if not loopback and host not in [address for _, address, _ in server.endpoints]:
                return
            served = any(port == listen_port
                         and (address in ("*", "0.0.0.0", "::", host)
                              or host == "localhost" and address in ("127.0.0.1", "::1"))
                         for protocol, address, listen_port in server.endpoints
                         if protocol in (scheme, "tcp"))
        if not served:
            self.warn(str(self.key_error(
                "server_socket", f"kopano-server does not listen at {configured}, so "
                f"kopano-{self.service} cannot work", f"use an address from {server.path}")))

    def _pipes(self) -> list[str]:
        if self.service == "server":
            # Kopano opens the socket for priority clients regardless of server_pipe_enabled.
            text = self.value("server_pipe_priority", f"{options.RUN_DIRECTORY}/prio.sock")
            if self.value("server_pipe_enabled", "yes").lower() in ("yes", "true", "1"):
                name = "unix_socket" if "unix_socket" in self._assigned else "server_pipe_name"
                text = f"{self.value(name, options.RUN_DIRECTORY + '/server.sock')} {text}"
            return text.split()
        if self.service == "search":
            name = self.value("server_bind_name", f"file://{options.RUN_DIRECTORY}/search.sock")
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
                return (self.value("attachment_path", ATTACHMENT_PATH),)
        if self.service == "search":
            return (self.value("index_path", _INDEX_PATH),)
        return ()

    def _database(self) -> DatabaseAddress:
        # MySQL's client library treats 0 and an empty value as the default port.
        port = self._port_value("mysql_port", "3306") \
            if self.value("mysql_port", "").strip("0") else 3306
        return DatabaseAddress(self.value("mysql_host", "localhost") or "localhost", port,
                               self.value("mysql_socket", ""), self.value("mysql_user", "root"),
                               self.value("mysql_database", "kopano"))


def load(machine: Machine, service: str, config_dir: str, version: Version) -> ServiceConfiguration:
    """Return the configuration of a service as the installed version reads it.

    service: its name without "kopano-".
    config_dir: the directory that contains SERVICE.cfg.

    Raises errors.NotAllowedHere, naming the file, line and key, if the service would not start or
    would not work.
    """
    path = f"{config_dir.rstrip('/')}/{service}.cfg"
    try:
        settings = cfg.read(machine, path, indented_comments=service in options.PYTHON_SERVICES)
    except FileNotFoundError:
        return _built_in_configuration(service, path, version)
    warnings = [f"{file} line {number}: the line has no '=', so Kopano skips it"
                for file, number in settings.skipped]
    if settings.skipped and not settings.assigned:
        raise errors.NotAllowedHere(
            f"{path} is not a configuration file: it contains no 'key = value' line",
            remedy="restore it from a backup or from the other node")
    for file, number in settings.unnamed:
        problem = f"{file} line {number}: the text before '=' is not a valid option name"
        if service not in options.SERVICES_IGNORING_UNKNOWN_KEYS:
            raise errors.NotAllowedHere(
                f"{problem}, and kopano-{service} does not start with an unknown option",
                remedy="correct the line; a comment must begin with '#' in the first column")
        warnings.append(problem)
    if service == "server" and not settings.assigned:
        # Do not accept a file without settings. An editor can leave a file empty on a full disk,
        # and a file with CR line endings also looks empty.
        raise errors.NotAllowedHere(
            f"{path} sets nothing: {_DEFAULT_DATABASE}",
            remedy="restore it from the other node, or write 'mysql_host = localhost' if you want "
                   "that database")
    warnings += _check_unknown_keys(service, settings, version)
    configuration = ServiceConfiguration(service, path, settings, version)
    for text in warnings:
        configuration.warn(text)
    return configuration


def _built_in_configuration(service: str, path: str, version: Version) -> ServiceConfiguration:
    """Return the built-in configuration of a service whose configuration file is missing.

    Raises errors.NotAllowedHere if the service would not start, or would use the wrong database.
    """
    if service == "server":
        raise errors.NotAllowedHere(
            f"{path} does not exist: {_DEFAULT_DATABASE}",
            remedy="copy it from the node where Kopano ran")
    if not options.runs_without_file(version) \
            and service not in options.SERVICES_IGNORING_UNKNOWN_KEYS:
        raise errors.NotAllowedHere(f"{path} does not exist, and kopano-{service} {version} does "
                                    "not start without it",
                                    remedy="copy it from the node where Kopano ran")
    configuration = ServiceConfiguration(service, path, CfgSettings(), version)
    configuration.warn(f"{path} does not exist: kopano-{service} runs with its built-in settings")
    return configuration


def _check_unknown_keys(service: str, settings: CfgSettings, version: Version) -> list[str]:
    """Return warnings for keys that this version does not have.

    Raises errors.NotAllowedHere if they keep the service from starting. The error names all of
    them, so that they can be corrected together.
    """
    name = f"kopano-{service} {version}"
    unknown = {key: options.why_no_such_address_key(service, key, version)
               or options.why_missing(service, key, version) for key in settings.assigned}
    unlisted_warnings = [f"{assignment.path} line {assignment.line}: '{key}' is not a known option "
                         f"of {name}, which does not start with an unknown option"
                         for key, assignment in settings.assigned.items()
                         if not unknown[key] and options.is_in_no_release(service, key, version)]
    unknown = {key: reason for key, reason in unknown.items() if reason}
    if not unknown:
        return unlisted_warnings if service not in options.SERVICES_IGNORING_UNKNOWN_KEYS else []
    first = settings.assigned[next(iter(unknown))]
    values = settings.values()
    lines = dict.fromkeys(line for key, reason in unknown.items()
                          for line in ([options.find_similar_option(service, key, version)]
                                       if reason == options.NO_OPTION
                                       else options.replacement(service, key, values, version)))
    remedy = f"write {_join_with_and([repr(line) for line in lines])} instead" if lines \
        else "remove it" if len(unknown) == 1 else "remove them"
    where = f"{first.path} line {first.line}: {_join_with_and(list(unknown))}"
    reason = next(iter(unknown.values()))
    if service not in options.SERVICES_IGNORING_UNKNOWN_KEYS:
        raise errors.NotAllowedHere(f"{where}: {reason}, so {name} would not start", remedy=remedy)
    address_key = "lmtp_listen" if options.has_listen(service, version) else "server_bind"
    all_addresses_note = "" if address_key in settings.assigned else " and listens on every address"
    return [f"{where}: {reason}, so {name} silently ignores it{all_addresses_note}; {remedy}"]


def _join_with_and(words: list[str]) -> str:
    return " and ".join(filter(None, [", ".join(words[:-1]), words[-1]]))


def run_path(path: str) -> str:
    """Return a path with /run in place of /var/run, which is a link to it."""
    return path[len("/var"):] if path.startswith("/var/run/") else path
