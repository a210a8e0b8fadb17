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

_EXIM = re.compile(r"^(REMOTE_SMTP_INTERFACE *= *)(?:<; *)?([\d.]+)(?: *; *([\da-fA-F:]+))? *$",
                   re.MULTILINE)

_GENERATED = {programs.TRUSTED_TABLE: re.compile(r"\A(#.*\n)([\d.]+)(?= OK)"),
              f"{programs.STANDBY_POSTFIX}/main.cf": postfix.RELAY_HOST,
              programs.STANDBY_EXIM: re.compile(r"^( *route_list = \* )([\d.]+)", re.MULTILINE),
              contents.FILE: re.compile(r'^( "address": ")([\d.]+)', re.MULTILINE)}
"""The files that setup generates in full. The second group of each pattern is the address."""


def find_outdated_addresses(machine: Machine, floating: Collection[str], *,
                            is_active: bool) -> dict[str, str]:
    """Return the files that contain an address the cluster does not have, each with that address.

    An MTA may deliberately send from one of the machine's fixed addresses. Only the active node
    can recognise its own addresses, so the MTA's files are checked only there.
    """
    mta_files = _mta_files(machine) if is_active else {}
    usable = {"0.0.0.0", "::", *floating, *machine.sockets.local_addresses()}
    return {**{path: address for path, text in mta_files.items()
               for address in _source_addresses(text) if address not in usable},
            **{path: match[2] for path, pattern in _GENERATED.items()
               for match in [pattern.search(_read_text(machine, path))]
               if match and match[2] not in floating}}


def corrected_texts(machine: Machine, ip: str, ip6: str, old: Collection[str]) -> dict[str, str]:
    """Return the new text of each file that contains an old address, or lacks the IPv6 address.

    ip, ip6: the floating addresses. ip6 is "" if there is no IPv6 address.
    """
    def replace(match: re.Match[str], new: str) -> str:
        return match[1] + new if canonical(match[2]) in old else match[0]

    def replace_exim(match: re.Match[str]) -> str:
        if match[2] not in (*old, ip):
            return match[0]
        second = ip6 or ("" if canonical(match[3] or "") in old else match[3])
        return match[1] + (f"<; {ip} ; {second}" if second else ip)

    mta_files = _mta_files(machine)
    texts = {path: _EXIM.sub(replace_exim, postfix.replace_bind_addresses(
        path, mta_files, ip, ip6, lambda address: canonical(address) in old)) for path in mta_files}
    for path, pattern in _GENERATED.items():
        texts[path] = pattern.sub(lambda match: match[1] + ip, _read_text(machine, path))
    if texts[contents.FILE] and contents.read(machine).address6 != ip6:
        texts[contents.FILE] = contents.parse(texts[contents.FILE])._replace(
            address6=ip6).to_json()
    texts["/etc/hosts"] = re.sub(
        r"^()([\da-fA-F.:]+)(?=\s)", lambda match: replace(
            match, (ip6 or match[2]) if ":" in match[2] else ip),
        _read_text(machine, "/etc/hosts"), flags=re.MULTILINE)
    return {path: text for path, text in texts.items() if text != _read_text(machine, path)}


def bound_sources(machine: Machine) -> list[str]:
    """Return the addresses to which the MTA binds its outgoing mail. Raises errors.Failed."""
    bound = set(_source_addresses("\n".join(_mta_files(machine).values())))
    return sorted(bound - {"0.0.0.0", "::", "::1"})


def _source_addresses(text: str) -> Iterator[str]:
    """Yield the source addresses for outgoing mail in an MTA's settings."""
    for pattern in (postfix.BIND_ADDRESS, postfix.BIND_ADDRESS6, _EXIM):
        for match in pattern.finditer(text):
            yield from (canonical(word) for word in match.groups()[1:]
                        if word and canonical(word) and not word.startswith("127."))


def _mta_files(machine: Machine) -> dict[str, str]:
    """Return the text of each file that may set the source address of outgoing mail."""
    paths = [*postfix.configuration_files(_read_text(machine, postfix.MAIN_CF)),
             *programs.EXIM.files]
    return {path: text for path in paths for text in [_read_text(machine, path)] if text}


def _read_text(machine: Machine, path: str) -> str:
    """Return the text of a file, "" if it is missing. Raises errors.Failed."""
    try:
        return os.fsdecode(machine.files.read(path, contents.MAX_FILE_SIZE)).replace("\r\n", "\n")
    except (FileNotFoundError, NotADirectoryError):
        return ""
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}") from None
