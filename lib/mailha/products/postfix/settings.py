# SPDX-License-Identifier: GPL-2.0-or-later
"""Individual Postfix settings: local domains, mailboxes and source addresses."""

from __future__ import annotations

import os
import re
from typing import Callable

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.postfix.sync_hooks import SUFFIXES

MAIN_CF, MASTER_CF = "/etc/postfix/main.cf", "/etc/postfix/master.cf"

BIND_ADDRESS = re.compile(r"^([^#\n]*\bsmtp_bind_address *= *)([\d.]+)", re.MULTILINE)
BIND_ADDRESS6 = re.compile(r"^([^#\n]*\bsmtp_bind_address6 *= *)(\[?[\da-fA-F]*:[\da-fA-F:]+\]?)",
                           re.MULTILINE)
RELAY_HOST = re.compile(r"^(relayhost = \[)([\d.]+)", re.MULTILINE)
"""In these three patterns, the second group is the address."""


def local_domains(machine: Machine) -> list[str]:
    """Return the local domains that are listed directly; "localhost" if postconf fails."""
    try:
        output = os.fsdecode(machine.children.run(
            ["postconf", "-xh", "virtual_mailbox_domains", "mydestination"], timeout=10).stdout)
    except errors.Failed:
        output = "localhost"
    # A word with ":" or "/" names a table or a file.
    return list(dict.fromkeys(word for word in re.split(r"[\s,]+", output)
                              if word and not re.search("[:/]", word)))


def virtual_mailboxes(machine: Machine) -> list[str]:
    """Return the addresses from those virtual_mailbox_maps tables whose contents can be listed."""
    def words(*argv: str) -> list[str]:
        try:
            output = machine.children.run(argv, timeout=30, accept=(0, 1)).stdout
        except errors.Failed:
            return []
        return re.split(r"[\s,]+", os.fsdecode(output))

    return [word for table in words("postconf", "-xh", "virtual_mailbox_maps")
            if table.partition(":")[0] in (*SUFFIXES, "texthash")
            for word in words("postmap", "-s", table) if re.fullmatch(r"[^@/]+@[^@/]+", word)]


def configuration_files(main_cf: str) -> list[str]:
    """Return the paths of main.cf and master.cf for all instances.

    main_cf: the contents of MAIN_CF.
    """
    match = re.search(r"^multi_instance_directories *=((?:.|\n[ \t])*)", main_cf, re.MULTILINE)
    directories = ["/etc/postfix", *(match[1].replace(",", " ").split() if match else ())]
    return [f"{directory}/{name}" for directory in directories for name in ("main.cf", "master.cf")]


def replace_bind_addresses(path: str, texts: dict[str, str], ip: str, ip6: str,
                           is_old: Callable[[str], bool]) -> str:
    """Return the text of a file with the floating addresses in place of old source addresses.

    texts: the contents of each configuration file, by path.
    ip, ip6: the floating addresses; ip6 is "" if there is none.
    is_old: tells whether a source address must be replaced.
    """
    def replace(match: re.Match[str], address: str) -> str:
        return match[1] + address if is_old(match[2]) else match[0]

    def add_ipv6(match: re.Match[str]) -> str:
        return f"{match[0]}\n    -o smtp_bind_address6={ip6}" if match[2] == ip else match[0]

    text = BIND_ADDRESS.sub(lambda match: replace(match, ip), texts[path])
    text = BIND_ADDRESS6.sub(lambda match: replace(match, ip6), text)
    # Without an IPv6 address the option is now empty, so remove it.
    text = re.sub(r"\n +-o smtp_bind_address6=$", "", text, flags=re.MULTILINE)
    main_cf = texts.get(f"{os.path.dirname(path)}/main.cf", "")
    if ip6 and path.endswith("/master.cf") and not BIND_ADDRESS6.search(text + main_cf):
        text = BIND_ADDRESS.sub(add_ipv6, text)
    return text
