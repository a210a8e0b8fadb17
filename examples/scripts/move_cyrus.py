#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy the Cyrus of this node to an empty disk, as one of the servers of cyrus-buddies.

The server gets its own imapd.conf and cyrus.conf, with the settings of those in /etc. Only paths
and addresses change. Nothing of this node's Cyrus is changed or deleted.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
from pathlib import Path

import common
import disks
from disks import Copy

IMAPD_CONF = Path("/etc/imapd.conf")
CYRUS_CONF = Path("/etc/cyrus.conf")
SASLDB = Path("/etc/sasldb2")

OPTION = r"(?m)^[ \t]*({})[ \t]*:[ \t]*(.*?)[ \t]*$"

DIRECTORIES = r"configdirectory|sievedir|\w*partition-.*"
SECRETS = r"(\w+_)?(tls_server_cert|tls_server_key|tls_cert_file|tls_key_file|sasl_sasldb_path)"
"""The options that name the directories with data, and the files with certificates or passwords."""


class Server:
    """A server of the draft, and what it needs from this node."""

    def __init__(self, name: str, root: Path, address: str) -> None:
        self.name = name
        self.root = root
        self.address = address
        self.copies: list[Copy] = []
        self.old_options = dict(re.findall(OPTION.format(r"[\w@-]+"), common.read(IMAPD_CONF)))
        if "configdirectory" not in self.old_options or "@include" in self.old_options:
            sys.exit(f"{IMAPD_CONF} must have configdirectory, and its other options in that file")
        self.state = self._directory(Path(self.old_options["configdirectory"]))

    def imapd_conf(self) -> str:
        """Return the server's imapd.conf."""
        text = common.read(IMAPD_CONF).rstrip() + "\n"
        for key, value in self._new_options().items():
            line = f"{key}: {value}"
            if key in self.old_options:
                text = re.sub(OPTION.format(re.escape(key)), line, text)
            else:
                text += f"{line}\n"
        return text

    def cyrus_conf(self) -> str:
        """Return the server's cyrus.conf."""
        text = "".join(map(self._entry, common.read(CYRUS_CONF).splitlines(keepends=True)))
        if not re.search(rf'(?m)^[^#\n]*lmtpd.*listen="{re.escape(self.address)}:', text):
            sys.exit(
                f"{CYRUS_CONF} has no LMTP service on the network, so no relay could deliver; add "
                "the line lmtp of cyrus-buddies/nodes/cyrus.conf, without its option -C"
            )
        return text

    def _new_options(self) -> dict[str, Path | str]:
        own = dict(self.old_options)
        if SASLDB.exists():
            own.setdefault("sasl_sasldb_path", str(SASLDB))
        new: dict[str, Path | str] = {
            # The passwords in sasldb2 belong to this name, which is the node's by default.
            "servername": own.get("servername", os.uname().nodename),
            "syslog_prefix": self.name,
            "proc_path": f"/run/cyrus-{self.name}/proc",
            "mboxname_lockpath": f"/run/cyrus-{self.name}/lock",
        }
        for key, value in own.items():
            path = Path(value)
            if not path.is_absolute():
                continue
            if re.fullmatch(DIRECTORIES, key):
                new[key] = self._directory(path)
            elif re.fullmatch(SECRETS, key):
                new[key] = self._file(path)
            elif key.endswith(("socket", "_sock")):
                new[key] = self._socket(path)
            elif key.endswith("_db_path"):
                new[key] = self._file(path)
        return new

    def _directory(self, path: Path) -> Path:
        """Return where a directory lies on the disk. Its old path keeps nested ones together."""
        source = path.resolve()
        place = Path("data", source.relative_to("/"))
        if source.exists() and not self._is_copied(source):
            self.copies = [copy for copy in self.copies if source not in copy.source.parents]
            self.copies.append(Copy(source, place))
        return self.root / place

    def _file(self, path: Path) -> Path:
        """Return where a file lies on the disk."""
        if self._is_copied(path.resolve()) or not path.exists():
            return self._directory(path)
        copy = Copy(path, Path("etc", path.relative_to("/").as_posix().replace("/", "-")))
        if copy not in self.copies:
            self.copies.append(copy)
        return self.root / copy.place

    def _is_copied(self, path: Path) -> bool:
        return any(path.is_relative_to(copy.source) for copy in self.copies)

    def _socket(self, path: Path) -> Path:
        return self.state / "socket" / path.name

    def _entry(self, line: str) -> str:
        """Return a line of cyrus.conf with the server's imapd.conf and address."""
        command = re.search(r'^[^#]*?\bcmd="((?:\S*/cyrus +\w+)|[^\s"]+)', line)
        if command is None:
            return line
        is_of_cyrus = not command[1].startswith("/") or "/cyrus" in command[1]
        new = line
        if is_of_cyrus:
            rest = re.sub(r' -C *[^\s"]+', "", line[command.end() :])
            new = f"{line[: command.end()]} -C {self.root}/etc/imapd.conf{rest}"
        listen = re.search(r'\blisten=("?)([^\s"]+)\1', new)
        if listen is None:
            return new
        host, _, port = listen[2].rpartition(":")
        if listen[2].startswith("/"):
            place = str(self._socket(Path(listen[2])))
        elif host == "localhost" or host.startswith(("127.", "[")):
            # Two servers cannot share the address, and the floating one would expose the service.
            return f"#{line}"
        else:
            place = f"{self.address}:{port}"
        return new.replace(listen[0], f'listen="{place}"')


def fill(top: Path, server: Server, texts: dict[Path, str]) -> None:
    """Write the server's data and its two files to the mounted disk."""
    disks.copy_all(top, server.copies)
    sockets = top / server.state.relative_to(server.root) / "socket"
    sockets.mkdir(mode=0o750, exist_ok=True)
    shutil.chown(sockets, "cyrus", "mail")
    (top / "etc").mkdir(exist_ok=True)
    for original, text in texts.items():
        copy = top / "etc" / original.name
        # imapd.conf can have passwords, so the copy gets the original's owner and mode.
        common.run("cp", "--archive", "--dereference", "--attributes-only", original, copy)
        copy.write_text(text, "utf-8", "surrogateescape")
    common.run("sync", "--file-system", top)


def main() -> None:
    parser = common.create_parser(__doc__)
    parser.add_argument("draft", type=Path, help="the configuration, as XML")
    parser.add_argument("server", help="the name of the server's group, such as server1")
    options = parser.parse_args()
    cyrus = disks.resources(options.draft, "cyrus").get(f"{options.server}_cyrus")
    disk = disks.resources(options.draft, "Filesystem").get(f"{options.server}_disk")
    if cyrus is None or disk is None:
        sys.exit(f"{options.draft} has no server {options.server}; load the example into it first")
    server = Server(options.server, Path(cyrus["instance_root"]), cyrus["ip"])
    texts = {IMAPD_CONF: server.imapd_conf(), CYRUS_CONF: server.cyrus_conf()}
    disks.require_room(disk["device"], server.copies)

    for original, text in texts.items():
        print(f"create {server.root}/etc/{original.name} from {original}")
        common.show_difference(common.read(original), text)
    print(f"copy to {disk['device']}: {' '.join(str(copy.source) for copy in server.copies)}")
    common.ask(options, "Go on?")
    disks.require_unused([copy.source for copy in server.copies])
    with disks.mounted(disk["device"]) as top:
        fill(top, server, texts)
    print(f"{disk['device']} has {server.name}, and is not mounted.")


if __name__ == "__main__":
    common.start(main)
