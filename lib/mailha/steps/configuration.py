# SPDX-License-Identifier: GPL-2.0-or-later
"""Adjust the site's configuration for a pair, and make its first copy to the standby.

After the first copy, config-sync keeps the nodes equal. config-sync must not run before the commit,
because it could overwrite the original.
"""

from __future__ import annotations

import glob
import os
import re
import shlex
import shutil
from typing import Iterator, Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products import programs
from mailha.products.postfix.agent import DEFAULT_QUEUE
from mailha.products.programs import Program
from mailha.services import contents
from mailha.services.contents import Contents
from mailha.site.model import Pair
from mailha.site.node import BEFORE, KEY, KNOWN_HOSTS, SiteNode, remote, rsync, wait_until
from mailha.site.packages import PackageDatabase, matcher
from mailha.site.places import is_within
from mailha.steps import corosync, units
from mailha.steps.data import COPY_TIMEOUT
from mailha.steps.state import REPLACED, Uncommitted
from mailha.steps.step import Step
from mailha.sync import accounts, node_identity, peers, selection
from mailha.sync.scanning import FILE, Scanner

OVERWRITTEN = "/var/lib/mailha/before-setup"
"""Where the standby keeps its files that the first copy has replaced or removed."""

SENDER_TIMEOUT = 20.0
"""Seconds for the sender of config-sync to start, or to restart after a change of its profile."""

SCAN_TIMEOUT = 600.0
MAX_SIZE = 1 << 20

_SKELETONS = ("/var/log", "/var/cache", DEFAULT_QUEUE)
"""These directories do not move, but a service may need a subdirectory that was created by hand."""

_COMMENT = re.compile(rb"(^|\s)#.*$|^\s*(;|//).*$", re.MULTILINE)
_is_unused = matcher(("*.bak", "*.orig", "*.old", "*.save", "*.dist", "*.sample", "*.example",
                      "*.20[0-9][0-9]*", "*.log", "/root/*", "/var/lib/mailha*"))
_SERVER = re.compile(rb"(?:\bldaps?://|(?:\b|_)hosts?\s*=\s*[\"']?(?:inet:)?)([\w.-]+)")


def _texts(machine: Machine, listed: str) -> Iterator[tuple[str, bytes]]:
    """Yield each text file that is copied to the standby, without its comments."""
    selected = selection.select_site(machine, contents.parse(listed))
    for path, entry in Scanner(machine, selected).scan().entries.items():
        if entry.kind == FILE and entry.size <= MAX_SIZE and not _is_unused(path):
            text = machine.files.read(path, MAX_SIZE)
            if b"\0" not in text:
                yield path, _COMMENT.sub(b"", text)


@remote
def bound_files(machine: Machine, listed: str, others: Sequence[str], running: Sequence[str]
                ) -> dict[str, str]:
    """Return the files that contain an address of this node but not of the peer, with the address.

    running: the source packages with a unit of the site. Files that the installation of any other
    package has generated are ignored: the administrator did not write them, and no service reads
    them.
    """
    database = PackageDatabase(machine)

    def is_leftover(path: str) -> bool:
        sources = {package.source for package in database.generators(path)}
        return bool(sources) and sources.isdisjoint(running)

    local = node_identity.Identity(
        "", node_identity.read_identity(machine, contents.parse(listed).floating).addresses)
    peer = node_identity.Identity("", others)
    # An address with a prefix length other than /32 means a whole network.
    return {path: address for path, text in _texts(machine, listed)
            for address in [local.found_in(re.sub(rb"[\d.]+/(?!32)\d\d?\b", b"", text))]
            if address and not peer.found_in(text) and not is_leftover(path)}


@remote
def node_specific_files(machine: Machine, listed: str) -> list[str]:
    """Return the files outside of the site's packages that have an address of this node."""
    site = contents.parse(listed)
    local = node_identity.Identity("",
                                   node_identity.read_identity(machine, site.floating).addresses)
    return [path for path, text in _texts(machine, listed)
            if not is_within(path, site.owned) and local.found_in(text)]


def exclude_node_specific_files(pair: Pair) -> list[str]:
    """Exclude the files in which each node has its own address from the copy, and return them.

    A script of the administrator may set up the network. If it were copied, both nodes would have
    the same address after the next boot.
    """
    listed = pair.site.contents
    first, second = (node.call(node_specific_files, listed=listed.to_json(), timeout=SCAN_TIMEOUT)
                     for node in pair.nodes)
    paths = [path for path in first if path in second and len({
        node.run(f"sha256sum <{shlex.quote(path)}") for node in pair.nodes}) > 1]
    pair.site.contents = listed._replace(
        machine=sorted({*listed.machine, *paths}),
        excluded=sorted({*listed.excluded, *(glob.escape(path) for path in paths)}))
    return paths


@remote
def remote_servers(machine: Machine, listed: str) -> list[str]:
    """Return the addresses of the remote LDAP and SQL servers that the site uses.

    Connections may be short-lived, so the settings of the mail programs are searched as well.
    """
    names = {os.fsdecode(name) for path, text in _texts(machine, listed)
             if re.match(r"/etc/(dovecot|postfix|exim|kopano|courier|saslauthd|sssd|nslcd)", path)
             and re.search(rb"ldap|sql|dbname|search_base", os.fsencode(path) + text)
             for name in _SERVER.findall(text)}
    ports = " or ".join(f"dport = :{port}" for port in (88, 389, 636, 3268, 3306, 5432, 6379))
    table = machine.children.run(["ss", "-Htna", f"( {ports} )"], timeout=30).stdout
    names |= {row.split()[-1].rpartition(":")[0].strip("[]").removeprefix("::ffff:")
              for row in os.fsdecode(table).splitlines()}
    addresses = {row.split()[0] for name in names for row in os.fsdecode(machine.children.run(
        ["getent", "ahosts", "--", name], timeout=60, accept=(0, 2)).stdout).splitlines()}
    return sorted(address for address in addresses - machine.sockets.local_addresses()
                  if not address.startswith(("127.", "0.")))


def fixed_addresses(pair: Pair) -> list[str]:
    """Return the IPv4 addresses of both nodes."""
    return [address for node in pair.nodes for card in corosync.cards(node)
            for address in [str(card.interface.ip)] if address != pair.site.ip]


def configure(pair: Pair, rows: Sequence[Program]) -> str:
    """Apply rows of the table of programs on the active node; return their warnings."""
    nodes = fixed_addresses(pair)
    return "\n".join(filter(None, (
        pair.active.run(programs.with_variables(row.configure, pair.site.ip, nodes),
                        timeout=SCAN_TIMEOUT)
        for row in rows if row.configure)))


def files_of(rows: Sequence[Program]) -> str:
    """Return the patterns of the files that these rows change, as shell words."""
    return " ".join(dict.fromkeys(pattern for row in rows for pattern in row.files))


def back_up(node: SiteNode, rows: Sequence[Program]) -> None:
    """Back up the files that these rows change, unless an earlier setup has done so."""
    node.run(f"""for file in {files_of(rows)}; do
    case $file in */*.d/*) continue ;; esac
    [ ! -e "$file" ] || [ -e "$file{BEFORE}" ] || cp -a "$file" "$file{BEFORE}"
done""")


class Configure(Uncommitted):
    """Change the settings that would tie the site to the original node."""

    title = "adjust the settings that a pair needs"

    def apply(self) -> str:
        """Back up the files for a rollback, and change them."""
        rows = programs.rows_for_site(self.site.contents)
        units.record_running(self.node, self.site.contents)
        # The list is written last, because a rollback restores nothing without it.
        self.node.run(f"""rm -rf {REPLACED}; mkdir -p {REPLACED}
for file in {files_of(rows)}; do
    [ ! -e "$file" ] || cp -a --parents "$file" {REPLACED}
    echo "$file"
done >{REPLACED}/new; sync -f {REPLACED}; mv {REPLACED}/new {REPLACED}/list; sync {REPLACED}""")
        return configure(self.pair, rows)


def restore(node: SiteNode) -> None:
    """Undo the changes of Configure. Raises errors.Failed."""
    node.run(f"""[ -e {REPLACED}/list ] || exit 0
while read -r file; do
    if [ -e "{REPLACED}$file" ]; then cp -a "{REPLACED}$file" "$file"; else rm -f "$file"; fi
done <{REPLACED}/list; sync; rm -r {REPLACED}""")


class KeepReplaced(Step):
    """Keep the original of each file that Configure has changed, next to the new file."""

    title = f"keep the changed configuration files as *{BEFORE}"

    def done(self) -> bool:
        """Return True if the backups are no longer in setup's directory."""
        return not self.node.exists(f"{REPLACED}/list")

    def apply(self) -> None:
        """Copy the files, except into *.d directories, where a program would read the copy."""
        self.node.run(f"""while read -r file; do
    case $file in */*.d/*) continue ;; esac
    [ ! -e "{REPLACED}$file" ] || cmp -s "{REPLACED}$file" "$file" ||
        cp -a "{REPLACED}$file" "$file{BEFORE}"
done <{REPLACED}/list; rm -r {REPLACED}""")


@remote
def _selected(machine: Machine, listed: str) -> dict[str, list[str]]:
    """Return the paths that are copied, and the directories and logs that must only exist."""
    scan = Scanner(machine, selection.select_site(machine, contents.parse(listed))).scan()
    large = [path for path, reason in scan.left_out.items() if reason.endswith("MiB")]
    skeleton, logs = [], []
    for top in _SKELETONS:
        for directory, below, names in os.walk(top):
            # The services create the deeper directories: hashed queues, caches, the journal.
            if directory.count("/") > top.count("/") + 2 or directory == "/var/log/journal":
                below.clear()
            skeleton.append(directory)
            logs += [path for name in names for path in [f"{directory}/{name}"]
                     if top == "/var/log" and not re.search(r"\d$|\.(gz|xz|bz2|zst)$", name)
                     and os.path.isfile(path) and os.stat(path).st_uid]
    return {"paths": [*scan.entries, *large], "skeleton": skeleton, "logs": logs}


@remote
def _remove_others(machine: Machine, listed: str, paths: Sequence[str]) -> None:
    """Move away the files that only this node has in the directories of the site's packages."""
    site, selected = contents.parse(listed), set(paths)
    present = Scanner(machine, selection.select_site(machine, site)).scan().entries
    for path in sorted(present):
        if path not in selected and is_within(path, site.owned) and os.path.lexists(path):
            os.makedirs(os.path.dirname(OVERWRITTEN + path), exist_ok=True)
            machine.children.run(["mv", "-T", "--backup=numbered", path, OVERWRITTEN + path],
                                 timeout=SCAN_TIMEOUT)


@remote
def _make_way_for_links(machine: Machine, links: Sequence[str]) -> None:
    """Move away each local directory whose path is a symbolic link on the other node."""
    for path in links:
        if os.path.isdir(path) and not os.path.islink(path):
            os.makedirs(os.path.dirname(OVERWRITTEN + path), exist_ok=True)
            shutil.rmtree(OVERWRITTEN + path, ignore_errors=True)
            machine.children.run(["mv", "-T", path, OVERWRITTEN + path], timeout=SCAN_TIMEOUT)


@remote
def _accounts(machine: Machine, listed: str) -> str:
    return accounts.snapshot(machine, contents.parse(listed))


@remote
def _receive_accounts(machine: Machine, listed: str, text: str) -> list[str]:
    return accounts.receive(machine, contents.parse(listed), text)


def copy(pair: Pair, site: Contents) -> str:
    """Give the standby the configuration and the accounts of the site; return warnings."""
    active, standby, listed = pair.active, pair.standby, site.to_json()
    selected = active.call(_selected, listed=listed, timeout=SCAN_TIMEOUT)
    standby.run(f"mkdir -p -m 700 {OVERWRITTEN}")
    standby.call(_remove_others, listed=listed, paths=selected["paths"], timeout=SCAN_TIMEOUT)
    standby.call(_make_way_for_links, timeout=SCAN_TIMEOUT,
                 links=[path for path in site.files if not path.endswith("/")])
    # Owners are copied by name, because the accounts of the operating system keep their ids.
    for paths, options in ((selected["paths"], ["--checksum", "--force", "--backup",
                                                f"--backup-dir={OVERWRITTEN}"]),
                           (selected["skeleton"], ["--ignore-existing", "--keep-dirlinks"])):
        rsync(active, standby, ["-dlptgoAXR", "--from0", "--files-from=-", "--ignore-missing-args",
                                *options], "/", "/", stdin="\0".join(paths), timeout=COPY_TIMEOUT)
    if selected["logs"]:
        owners = active.query(f"stat -c '%U %G %a %n' -- {shlex.join(selected['logs'])}")
        standby.run('while read -r user group mode path; do [ -e "$path" ] || install -o "$user" '
                    '-g "$group" -m "$mode" /dev/null "$path" || :; done', stdin=f"{owners}\n")
    warnings = standby.call(_receive_accounts, listed=listed,
                            text=active.call(_accounts, listed=listed))
    standby.run("systemctl daemon-reload; systemd-tmpfiles --create >/dev/null 2>&1 || :\n"
                "ldconfig || :; ! systemctl is-active --quiet apparmor || systemctl reload apparmor"
                " || :", timeout=SCAN_TIMEOUT)
    return "\n".join(warnings)


class CopyConfiguration(Uncommitted):
    """Copy /etc, /usr/local, the accounts and the site's other files to the standby."""

    title = "copy /etc, /usr/local and the accounts from the other node"

    def apply(self) -> str:
        """Copy the files and accounts, and return warnings."""
        return copy(self.pair, self.site.contents)


class PairNodes(Step):
    """Exchange the keys of config-sync. node: this machine."""

    title = "exchange the keys of config-sync with the other node"

    def __init__(self, node: SiteNode, peer: SiteNode) -> None:
        super().__init__(node)
        self._peer = peer

    def done(self) -> bool:
        """Return True if each node reaches the other one with its key."""
        return all(node.exists(f"{peers.PEERS}/{peer.name}")
                   and node.test(f"mailha sync pair {peer.name} --list")
                   for node, peer in ((self.node, self._peer), (self._peer, self.node)))

    def apply(self) -> None:
        """Pair the nodes, using setup's SSH login."""
        options = ("BatchMode=yes", f"IdentityFile={KEY}", "StrictHostKeyChecking=accept-new",
                   f"UserKnownHostsFile={KNOWN_HOSTS} /root/.ssh/known_hosts")
        self.node.run(shlex.join(["mailha", "sync", "pair", self._peer.name, "--address",
                                  self._peer.address,
                                  *(f"--ssh-option={option}" for option in options)]))


class RelayLocalMail(Step):
    """Relay the mail of a node's local programs while it is the standby."""

    title = "relay the mail of the node's local programs through the floating address"

    def __init__(self, node: SiteNode, pair: Pair, rows: Sequence[Program]) -> None:
        super().__init__(node)
        self._pair = pair
        self._rows = [row for row in rows if row.standby]

    def done(self) -> bool:
        """Return True if the site has no MTA that can relay, or the relay's unit is enabled."""
        return not self._rows or self.node.test(programs.IS_RELAY_ENABLED)

    def apply(self) -> None:
        """Configure and enable the null client."""
        for row in self._rows:
            self.node.run(programs.with_variables(row.standby, self._pair.site.ip, [],
                                                  _origin(self._pair.active)))


class SetRelayOrigin(Step):
    """Give the standby's Postfix the myorigin of the active node, in a running pair.

    Earlier releases did not set it, and the administrator may have changed it since.
    """

    title = "send root's mail from the standby to the address that the active node uses"

    def __init__(self, node: SiteNode, active: SiteNode) -> None:
        super().__init__(node)
        self._active = active

    def done(self) -> bool:
        """Return True if the node has no relay for local mail, or the relay has this myorigin."""
        return not self.node.exists(programs.STANDBY_POSTFIX_FILE) \
            or self.node.query(programs.READ_RELAY_ORIGIN) == _origin(self._active)

    def apply(self) -> None:
        """Change the settings. The unit does not run on the active node."""
        self.node.run(programs.with_variables(programs.CHANGE_RELAY_ORIGIN, "", [],
                                              _origin(self._active)))


def _origin(active: SiteNode) -> str:
    """Return the domain that Postfix on the active node appends to "root", or Postfix's default."""
    return active.query(programs.READ_ORIGIN) or "$myhostname"


class PushConfiguration(Step):
    """Wait until config-sync reports that the nodes are equal."""

    title = "compare the nodes with config-sync"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._resource = pair.site.sync

    def done(self) -> bool:
        """Return False: the comparison always runs."""
        return False

    def apply(self) -> str | None:
        """Send the differences. The mail services run, so a failure is only a warning."""
        failures: list[errors.Failed] = []

        def is_pushed() -> bool:
            try:
                self.node.run(f"mailha sync push {self._resource} --timeout {SCAN_TIMEOUT:.0f}",
                              timeout=SCAN_TIMEOUT + 30)
            except errors.Failed as error:
                failures.append(error)
                return False
            return True

        return None if wait_until(SENDER_TIMEOUT,
                                  is_pushed) else "warning: the standby lacks a part of the " \
            f"configuration: {failures[-1]}; 'mailha sync status' shows more"
