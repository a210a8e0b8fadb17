# SPDX-License-Identifier: GPL-2.0-or-later
"""Merge kopano-shared-storage/nodes into the configuration of a server with Kopano 8.7 or later."""

from __future__ import annotations

import re
import shutil
import sys
import tempfile
from pathlib import Path
from typing import NoReturn

from common import read, run
from node_file import NodeFile, example

KOPANO = Path("/etc/kopano")
SERVER = KOPANO / "server.cfg"
DAGENT = KOPANO / "dagent.cfg"
WEBAPP = KOPANO / "webapp/config.php"
POSTFIX = Path("/etc/postfix")
MAIN_CF = POSTFIX / "main.cf"

DATA = Path("/var/lib/kopano")

TRANSPORTS = ("virtual_transport", "mailbox_transport", "local_transport", "relay_transport")

_SETTING = r"(?m)^[ \t]*({})[ \t]*=[ \t]*(.*?)[ \t]*$"


def files(kept: list[Path]) -> list[NodeFile]:
    """Return the files, or end the script if the site does not fit the example.

    kept: the files that the administrator changes by hand.
    """
    if not SERVER.exists():
        sys.exit(f"{SERVER} is missing; install Kopano, and copy its configuration to this node")
    found = _whole_files()
    if SERVER not in kept:
        found.append(NodeFile(SERVER, _server(), mode=0o640, group="kopano"))
    if DAGENT not in kept:
        found.append(NodeFile(DAGENT, _merged(DAGENT)))
    for path in (KOPANO / "gateway.cfg", KOPANO / "ical.cfg"):
        if path.exists():
            found.append(NodeFile(path, _with_floating_address(read(path))))
    if WEBAPP.exists() and WEBAPP not in kept:
        found.append(NodeFile(WEBAPP, _webapp()))
    if MAIN_CF not in kept:
        reload = ("systemctl", "try-reload-or-restart", "postfix")
        found.append(NodeFile(MAIN_CF, _main_cf(), then=reload))
    return found


def _whole_files() -> list[NodeFile]:
    """Return the files that the site does not have yet."""
    found = [
        NodeFile(POSTFIX / "kopano-replies", _example("kopano-replies")),
        NodeFile(POSTFIX / "kopano-pipe-replies", _example("kopano-pipe-replies")),
        NodeFile(
            Path("/etc/systemd/system/mariadb.service.d/needs-mount.conf"),
            _example("mariadb-needs-mount.conf"),
            then=("systemctl", "daemon-reload"),
        ),
    ]
    if Path("/etc/debian_version").exists():
        mariadb = Path("/etc/mysql/mariadb.conf.d")
        apache = Path("/etc/apache2/conf-enabled")
        directory = "/etc/tmpfiles.d/apache-directory.conf"
        create = ("systemd-tmpfiles", "--create", directory)
        found.append(NodeFile(Path(directory), _example("apache-directory.conf"), then=create))
    else:
        mariadb = Path("/etc/my.cnf.d")
        apache = Path("/etc/httpd/conf.d")
    found.append(NodeFile(mariadb / "zz-cluster.cnf", _example("mariadb.cnf")))
    found.append(NodeFile(apache / "server-status.conf", _example("server-status.conf")))
    return found


def _server() -> str:
    """Return server.cfg, if the mail of this server lies in the two directories that move."""
    own = _settings(read(SERVER))
    floating_database = _settings(_example("server.cfg"))["mysql_host"]
    host = own.get("mysql_host", "localhost")
    if host not in ("localhost", "127.0.0.1", "::1", floating_database, *_fixed_addresses()):
        _refuse(SERVER, f"has its database on {host}, and the example runs its own")
    database = own.get("mysql_database", "kopano")
    if f"ON `{database}`.*" not in _example("grants.sql"):
        sys.exit(f"{SERVER} uses the database {database}; set mysql-database in values.conf")
    attachments = Path(own.get("attachment_path", DATA))
    has_files = own.get("attachment_storage", "files") not in ("database", "s3")
    if has_files and not attachments.is_relative_to(DATA):
        _refuse(SERVER, f"keeps its attachments in {attachments}, but only {DATA} moves")
    return _merged(SERVER)


def _merged(path: Path) -> str:
    """Return one of Kopano's files with the settings of the example."""
    text = _with_floating_address(read(path))
    own = _settings(text)
    if "server_bind" in own:
        _refuse(path, "has server_bind, so it is for a release before 8.7")
    for key, value in _settings(_example(path.name)).items():
        if key.endswith("_listen") and key in own:
            value = _also_listen(own[key], value.split()[0])
        if own.get(key) != value:
            text = _with_setting(text, key, value)
    return text


def _also_listen(own: str, floating: str) -> str:
    """Return the site's listeners, and the floating address unless they include it."""
    # "*%lo" means the loopback device, but takes the port at each address.
    listeners = own.replace("*%lo:", "127.0.0.1:").split()
    port = floating.rpartition(":")[2]
    if not {floating, f"*:{port}", f"0.0.0.0:{port}"}.intersection(listeners):
        listeners.append(floating)
    return " ".join(listeners)


def _with_floating_address(text: str) -> str:
    """Replace a node's address where a service listens, or connects to Kopano's server."""
    floating = _settings(_example("dagent.cfg"))["lmtp_listen"].partition(":")[0]
    for key, value in _settings(text).items():
        if "_listen" in key or key == "server_socket":
            for address in _fixed_addresses():
                new = re.sub(rf"(?<![\d.]){re.escape(address)}:", f"{floating}:", value)
                if new != value:
                    text = _with_setting(text, key, new)
                    value = new
    return text


def _webapp() -> str:
    pattern = r"""(?m)^[ \t]*define\(\s*['"]DEFAULT_SERVER['"].*$"""
    [line] = re.findall(pattern, _example("webapp-config.php"))
    text, count = re.subn(pattern, line, read(WEBAPP))
    if not count:
        _refuse(WEBAPP, "does not define DEFAULT_SERVER")
    return text


def _main_cf() -> str:
    """Return main.cf. The site's filters and times stay."""
    own = _settings(run("postconf", "-n"))
    needed = _settings(_example("main.cf"))
    to_kopano = needed.pop("virtual_transport")
    changes = {}
    for name in TRANSPORTS:
        if re.fullmatch(r"lmtp:.*(:2003|/dagent\.sock)", own.get(name, "")):
            changes[name] = to_kopano
    if not changes:
        _refuse(MAIN_CF, f"has no transport that delivers to Kopano by LMTP, as {to_kopano} does")
    for name, value in needed.items():
        if name.endswith("_filter") and value not in own.get(name, ""):
            changes[name] = f"{own.get(name, '')} {value}".strip()
        elif name not in own:
            changes[name] = value
    assignments = [f"{name} = {value}" for name, value in changes.items() if own.get(name) != value]
    if not assignments:
        return read(MAIN_CF)
    with tempfile.TemporaryDirectory() as directory:
        shutil.copy2(MAIN_CF, directory)
        run("postconf", "-c", directory, "-e", *assignments)
        return read(Path(directory, "main.cf"))


def _fixed_addresses() -> list[str]:
    return re.findall(r"ring0_addr: (\S+)", example("nodes/corosync.conf"))


def _settings(text: str) -> dict[str, str]:
    """Return the lines "key = value". The last one wins, as in Kopano and Postfix."""
    return dict(re.findall(_SETTING.format(r"\w+"), text))


def _with_setting(text: str, key: str, value: str) -> str:
    line = f"{key} = {value}"
    new, count = re.subn(_SETTING.format(key), lambda _: line, text)
    return new if count else f"{text.rstrip()}\n{line}\n".lstrip("\n")


def _example(name: str) -> str:
    return example(f"kopano-shared-storage/nodes/{name}")


def _refuse(path: Path, reason: str) -> NoReturn:
    sys.exit(
        f"{path} {reason}. Correct that; or apply its file of kopano-shared-storage/nodes by hand, "
        f"and use --keep {path}"
    )
