# SPDX-License-Identifier: GPL-2.0-or-later
"""The files into which setup writes the floating addresses.

`mailha check` finds an old address in them, and `mailha setup` replaces it.
"""

from __future__ import annotations

import os
import re
from typing import Collection, Iterator

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.products import programs
from mailha.products.postfix import settings as postfix
from mailha.services import contents

_EXIM = re.compile(
    r"^(REMOTE_SMTP_INTERFACE *= *)(?:<; *)?([\d.]+)(?: *; *([\da-fA-F:]+))? *$", re.MULTILINE
)

_HOST = re.compile(r"^[\da-fA-F.:]+(?=\s)", re.MULTILINE)

_GENERATED = {
    programs.TRUSTED_TABLE: re.compile(r"\A(#.*\n)([\d.]+)(?= OK)"),
    f"{programs.STANDBY_POSTFIX}/main.cf": postfix.RELAY_HOST,
    programs.STANDBY_EXIM: re.compile(r"^( *route_list = \* )([\d.]+)", re.MULTILINE),
    contents.FILE: re.compile(r'^( "address": ")([\d.]+)', re.MULTILINE),
}
"""The files that setup generates in full. The second group of each pattern is the address."""


def find_outdated_addresses(
    machine: Machine, floating: Collection[str], *, is_active: bool
) -> dict[str, str]:
    """Return the files that contain an address the cluster does not have, each with that address.

    An MTA may deliberately send from one of the machine's fixed addresses. Only the active node
    can recognise its own addresses, so the MTA's files are checked only there.
    """
    mta_files = _mta_files(machine) if is_active else {}
    usable = {"0.0.0.0", "::", *floating, *machine.sockets.local_addresses()}
    outdated = {}
    for path, text in mta_files.items():
        for address in _source_addresses(text):
            if address not in usable:
                outdated[path] = address
    for path, pattern in _GENERATED.items():
        match = pattern.search(_read_text(machine, path))
        if match and match[2] not in floating:
            outdated[path] = match[2]
    return outdated


def corrected_texts(machine: Machine, ip: str, ip6: str, old: Collection[str]) -> dict[str, str]:
    """Return the new text of each file that contains an old address, or lacks the IPv6 address.

    ip, ip6: the floating addresses. ip6 is "" if there is no IPv6 address.
    """

    def is_old(address: str) -> bool:
        return canonical(address) in old

    def replace_host(match: re.Match[str]) -> str:
        new = ip6 if ":" in match[0] else ip
        return new if new and is_old(match[0]) else match[0]

    def replace_exim(match: re.Match[str]) -> str:
        if match[2] not in (*old, ip):
            return match[0]
        second = ip6 or ("" if is_old(match[3] or "") else match[3])
        return match[1] + (f"<; {ip} ; {second}" if second else ip)

    mta_files = _mta_files(machine)
    texts = {}
    for path in mta_files:
        text = postfix.replace_bind_addresses(path, mta_files, ip, ip6, is_old)
        texts[path] = _EXIM.sub(replace_exim, text)
    for path, pattern in _GENERATED.items():
        texts[path] = pattern.sub(lambda match: match[1] + ip, _read_text(machine, path))
    if texts[contents.FILE] and contents.read(machine).address6 != ip6:
        texts[contents.FILE] = contents.parse(texts[contents.FILE])._replace(address6=ip6).to_json()
    texts["/etc/hosts"] = _HOST.sub(replace_host, _read_text(machine, "/etc/hosts"))
    return {path: text for path, text in texts.items() if text != _read_text(machine, path)}


def bound_sources(machine: Machine) -> list[str]:
    """Return the addresses to which the MTA binds its outgoing mail. Raises errors.Failed."""
    bound = set(_source_addresses("\n".join(_mta_files(machine).values())))
    return sorted(bound - {"0.0.0.0", "::", "::1"})


def _source_addresses(text: str) -> Iterator[str]:
    """Yield the source addresses for outgoing mail in an MTA's settings."""
    for pattern in (postfix.BIND_ADDRESS, postfix.BIND_ADDRESS6, _EXIM):
        for match in pattern.finditer(text):
            for word in match.groups()[1:]:
                if word and canonical(word) and not word.startswith("127."):
                    yield canonical(word)


def _mta_files(machine: Machine) -> dict[str, str]:
    """Return the text of each file that may set the source address of outgoing mail."""
    paths = [
        *postfix.configuration_files(_read_text(machine, postfix.MAIN_CF)),
        *programs.EXIM.files,
    ]
    texts = {path: _read_text(machine, path) for path in paths}
    return {path: text for path, text in texts.items() if text}


def _read_text(machine: Machine, path: str) -> str:
    """Return the text of a file, "" if it is missing. Raises errors.Failed."""
    try:
        return os.fsdecode(machine.files.read(path, contents.MAX_FILE_SIZE)).replace("\r\n", "\n")
    except (FileNotFoundError, NotADirectoryError):
        return ""
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}") from None
