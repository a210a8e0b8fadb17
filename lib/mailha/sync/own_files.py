# SPDX-License-Identifier: GPL-2.0-or-later
"""Find the files that a node's own configuration names, such as the key in /etc/crypttab.

No list can have their paths, and with the other node's version the node would not boot or could not
be reached. So the receiver keeps its own, whatever the sender offers. The sender offers such a file
only if the site uses it too. Directories never count: the site's DKIM key may be in the same one.
"""

from __future__ import annotations

import glob
import os
import re
from contextlib import suppress
from typing import Collection, Iterator

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.sync.node_identity import NeverRule
from mailha.sync.selection import LARGEST, SITE_DIRECTORIES, Selection

REFERRERS = """
    crypttab integritytab veritytab fstab auto.* mdadm.conf mdadm/mdadm.conf multipath.conf
    cryptsetup-initramfs/conf-hook dracut.conf dracut.conf.d/*.conf default/grub
    systemd/system/*.mount iscsi/iscsid.conf iscsi/nodes/*/* iscsi/nodes/*/*/* nvme/*.conf
    ssh/sshd_config ssh/sshd_config.d/*.conf ssh/ssh_config ssh/ssh_config.d/*.conf
    ../root/.ssh/config default/dropbear sudoers corosync/corosync.conf
    network/interfaces network/interfaces.d/* netplan/*.yaml systemd/network/* systemd/network/*.d/*
    NetworkManager/system-connections/* sysconfig/network*/ifcfg-* wpa_supplicant/*.conf
    wireguard/*.conf openvpn/*.conf openvpn/*/*.conf tinc/*/tinc.conf nebula/*.y*ml ipsec.conf
    ipsec.secrets swanctl/swanctl.conf swanctl/conf.d/*.conf keepalived/keepalived.conf
    nftables.conf sysconfig/nftables.conf""".split()
"""Patterns in /etc. A file counts only while it is not copied itself.

Scripts and hooks are not read, because those of the site's packages name the site's files.
"""

_COMMON = re.compile(r".*/(ca-certificates\.crt|(tls-)?ca-bundle\.\w+)")
"""Many programs use the system's list of CAs without naming it."""

_COMMENT = re.compile(r"(?m)(^|[ \t])#(?!include).*|^[ \t]*;.*")
_PATH = re.compile(r"""(?=["'](/[^"'\n]+)["'])|(?<![\w./-])(/[^\s"',;:()<>|&`]+)""")
_INCLUDE = re.compile(r"(?i)\s*[@#]?(include|source|config|wpa-conf)\s")
_PLACEHOLDER = re.compile(r"%[a-zA-Z]")


def find(machine: Machine, selection: Selection) -> dict[str, str]:
    """Return this node's own files in a selection, each with the file that names it."""
    pending: list[str] = []
    for pattern in REFERRERS:
        pending += filter(selection.why_not, _files(machine, f"/etc/{pattern}"))
    seen = set(pending)
    own: dict[str, str] = {}
    while pending:
        referrer = pending.pop(0)
        for line in _COMMENT.sub("", _read(machine, referrer)).split("\n"):
            is_include = _INCLUDE.match(line)
            if referrer == "/etc/fstab":
                line = " ".join(line.split()[3:])       # a bind mount may show a file of the site
            elif "sudoers" in referrer and not is_include:
                continue                                # a rule may name a program of the site
            for path in _named_files(machine, selection, line):
                if not (selection.why_not(path) or _is_included(selection, path)):
                    own.setdefault(path, referrer)
                if is_include and path not in seen:
                    seen.add(path)
                    pending.append(path)
    return own


def used_by_site(machine: Machine, selection: Selection, own: Collection[str]) -> dict[str, str]:
    """Return those of the node's own files that the site uses too, each with the evidence."""
    if not own:
        return {}
    evidence = {}
    for path in own:
        # A link to a directory may lead to files of the site as well.
        if selection.is_strict(path) or selection.is_listed(path) \
                or os.path.isdir(machine.root + path):
            evidence[_target(machine, path)] = "the site"
    names = {os.path.basename(path) for path in own}
    for file in _site_files(machine, selection):
        text = "" if file in own else _read(machine, file)
        if any(name in text for name in names):
            for path in _paths(_COMMENT.sub("", text)):
                if os.path.basename(path) in names:
                    evidence[_target(machine, path)] = file
    return {path: evidence[_target(machine, path)] for path in own
            if _target(machine, path) in evidence}


def for_sender(machine: Machine, selection: Selection) -> Selection:
    """Return a selection without the files that only this machine uses."""
    own = find(machine, selection)
    private = own.keys() - used_by_site(machine, selection, own).keys()
    if not private:
        return selection
    rules = [NeverRule(glob.escape(path), f"this node's {own[path]} names it")
             for path in sorted(private)]
    return Selection(selection.directories, selection.files, selection.exclude,
                     [*selection.never, *rules], selection.references, site=selection.site,
                     owned=selection.owned, packages=selection.packages)


def _is_included(selection: Selection, path: str) -> bool:
    """Return True if ``include`` has a file. The site's list has none in SITE_DIRECTORIES."""
    return selection.is_listed(path) and (not selection.site or path.startswith(SITE_DIRECTORIES))


def _site_files(machine: Machine, selection: Selection) -> Iterator[str]:
    """Yield the site's files in /etc."""
    for walked, subdirectories, names in os.walk(f"{machine.root}/etc"):
        directory = walked.removeprefix(machine.root)
        subdirectories[:] = [name for name in subdirectories
                             if not selection.why_not(f"{directory}/{name}")]
        for name in names:
            path = f"{directory}/{name}"
            if not os.path.islink(machine.root + path) and not selection.why_not(path):
                yield path


def _named_files(machine: Machine, selection: Selection, line: str) -> Iterator[str]:
    """Yield the files that a line names, and the symbolic links on the way to them."""
    for pattern in _paths(line):
        # Other paths are not copied, and may be on a disk that hangs.
        if pattern.startswith(("/etc/", "/root/", *selection.roots)):
            for path in _files(machine, _PLACEHOLDER.sub("*", pattern)):
                if not _COMMON.fullmatch(path):
                    yield from _resolution(machine, path)


def _resolution(machine: Machine, path: str) -> Iterator[str]:
    """Yield each symbolic link through which an existing path leads, and then the file."""
    names, current = path.split("/"), "/"
    while names:
        current = os.path.normpath(os.path.join(current, names.pop(0)))
        if target := machine.files.link(current):
            yield current
            names = target.split("/") + names
            current = "/" if target.startswith("/") else os.path.dirname(current)
    yield current


def _paths(text: str) -> Iterator[str]:
    for quoted, word in _PATH.findall(text):
        yield (quoted or word).replace("\\040", " ")


def _files(machine: Machine, pattern: str) -> list[str]:
    paths = glob.glob(glob.escape(machine.root) + os.path.normpath(pattern))
    return [path.removeprefix(machine.root) for path in sorted(paths) if os.path.isfile(path)]


def _target(machine: Machine, path: str) -> str:
    return os.path.realpath(machine.root + path)


def _read(machine: Machine, path: str) -> str:
    """Return the text of a file, or "" if it is binary, large or unreadable."""
    with suppress(OSError, errors.Failed):
        data = machine.files.read(path, LARGEST)
        return "" if b"\0" in data else os.fsdecode(data)
    return ""
