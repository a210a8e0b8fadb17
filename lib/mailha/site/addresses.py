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
from mailha.services import contents

_POSTFIX = re.compile(r"^([^#\n]*\bsmtp_bind_address *= *)([\d.]+)", re.MULTILINE)
_POSTFIX6 = re.compile(r"^([^#\n]*\bsmtp_bind_address6 *= *)(\[?[\da-fA-F]*:[\da-fA-F:]+\]?)",
                       re.MULTILINE)
_EXIM = re.compile(r"^(REMOTE_SMTP_INTERFACE *= *)(?:<; *)?([\d.]+)(?: *; *([\da-fA-F:]+))? *$",
                   re.MULTILINE)

_OWN = {programs.TRUSTED: re.compile(r"\A(#.*\n)([\d.]+)(?= OK)"),
        f"{programs.STANDBY_POSTFIX}/main.cf": re.compile(r"^(relayhost = \[)([\d.]+)", re.M),
        programs.STANDBY_EXIM: re.compile(r"^( *route_list = \* )([\d.]+)", re.MULTILINE),
        contents.FILE: re.compile(r'^( "address": ")([\d.]+)', re.MULTILINE)}
"""The files that setup writes as a whole. The second group of each pattern is the address."""


def leftovers(machine: Machine, floating: Collection[str], *, is_active: bool) -> dict[str, str]:
    """Return the files that have an address which the cluster does not have, each with it.

    A sender may use an address of the machine on purpose. Only the active node can judge that.
    """
    senders = _senders(machine) if is_active else {}
    usable = {"0.0.0.0", "::", *floating, *machine.sockets.local_addresses()}
    return {**{path: address for path, text in senders.items()
               for address in _sources(text) if address not in usable},
            **{path: match[2] for path, pattern in _OWN.items()
               for match in [pattern.search(_text(machine, path))]
               if match and match[2] not in floating}}


def corrections(machine: Machine, ip: str, ip6: str, old: Collection[str]) -> dict[str, str]:
    """Return the new text of each file that has an old address, or lacks the IPv6 address.

    ip, ip6: the floating addresses, "" for no IPv6 address.
    """
    def replace(match: re.Match[str], new: str = ip) -> str:
        return match[1] + new if canonical(match[2]) in old else match[0]

    def replace_both(match: re.Match[str]) -> str:
        if match[2] not in (*old, ip):
            return match[0]
        second = ip6 or ("" if canonical(match[3] or "") in old else match[3])
        return match[1] + (f"<; {ip} ; {second}" if second else ip)

    def add_ipv6(match: re.Match[str]) -> str:
        return f"{match[0]}\n    -o smtp_bind_address6={ip6}" if match[2] == ip \
            else match[0]

    texts, senders = {}, _senders(machine)
    for path, text in senders.items():
        text = _EXIM.sub(replace_both, _POSTFIX.sub(replace, text))
        text = _POSTFIX6.sub(lambda match: replace(match, ip6), text)
        # Without an IPv6 address, the option is left empty.
        text = re.sub(r"\n +-o smtp_bind_address6=$", "", text, flags=re.MULTILINE)
        main = senders.get(f"{os.path.dirname(path)}/main.cf", "")
        if ip6 and path.endswith("/master.cf") and not _POSTFIX6.search(text + main):
            text = _POSTFIX.sub(add_ipv6, text)
        texts[path] = text
    for path, pattern in _OWN.items():
        texts[path] = pattern.sub(lambda match: match[1] + ip, _text(machine, path))
    if texts[contents.FILE] and contents.read(machine).address6 != ip6:
        texts[contents.FILE] = contents.parse(texts[contents.FILE])._replace(
            address6=ip6).to_json()
    texts["/etc/hosts"] = re.sub(
        r"^()([\da-fA-F.:]+)(?=\s)", lambda match: replace(
            match, (ip6 or match[2]) if ":" in match[2] else ip),
        _text(machine, "/etc/hosts"), flags=re.MULTILINE)
    return {path: text for path, text in texts.items() if text != _text(machine, path)}


def _sources(text: str) -> Iterator[str]:
    """Yield the addresses from which the settings of an MTA send mail."""
    for pattern in (_POSTFIX, _POSTFIX6, _EXIM):
        for match in pattern.finditer(text):
            yield from (canonical(word) for word in match.groups()[1:]
                        if word and canonical(word) and not word.startswith("127."))


def _senders(machine: Machine) -> dict[str, str]:
    """Return the text of each file that may say from which address mail leaves."""
    instances = re.search(r"^multi_instance_directories *=((?:.|\n[ \t])*)",
                          _text(machine, "/etc/postfix/main.cf"), re.MULTILINE)
    directories = ["/etc/postfix", *(instances[1].replace(",", " ").split() if instances else ())]
    paths = [*(f"{directory}/{name}" for directory in directories
               for name in ("main.cf", "master.cf")), *programs.EXIM.files]
    return {path: text for path in paths for text in [_text(machine, path)] if text}


def _text(machine: Machine, path: str) -> str:
    """Return the text of a file, "" if it is missing. Raises errors.Failed."""
    try:
        return os.fsdecode(machine.files.read(path, contents.LARGEST))
    except (FileNotFoundError, NotADirectoryError):
        return ""
    except OSError as error:
        raise errors.Failed(f"cannot read {path}: {error.strerror}") from None
