#!/usr/bin/python3
# SPDX-License-Identifier: GPL-2.0-or-later
"""Copy the examples to a new directory, with your names, addresses, disks and passwords."""

from __future__ import annotations

import argparse
import difflib
import ipaddress
import os
import re
import secrets
import sys
from pathlib import Path

EXAMPLES = Path(__file__).resolve().parents[1]

CONTEXTS = {
    "prefix-length": ("cidr_netmask={}",),
    "bmc-user": ("username={}",),
    "bmc-password": ("printf '%s\\n' '{}'",),
    "mysql-database": ("ON `{}`.*",),
    "mysql-password": ("IDENTIFIED BY '{}'", "mysql_password = {}"),
}
"""Where the values stand that are also ordinary words of the examples."""

AUTHKEY_BYTES = 256
"""The random bytes of Corosync's key, as many as corosync-keygen takes."""


def read_values(path: Path) -> dict[str, str]:
    """Return the lines "name: value" of a file."""
    values = {}
    for number, line in enumerate(path.read_text("utf-8-sig").splitlines(), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        name, colon, value = line.partition(":")
        name = name.strip().lower()
        if not colon:
            sys.exit(f"line {number} of {path} is not 'name: value'")
        if name in values:
            sys.exit(f"line {number} of {path} sets {name} a second time; remove one line")
        values[name] = value.strip()
    return values


def find_mistake(name: str, value: str, shipped: dict[str, str]) -> str:
    """Return what is wrong with a value, or ""."""
    if name not in shipped:
        similar = difflib.get_close_matches(name, shipped, 1, 0)[0]
        return f"is no known name; did you mean {similar}?"
    if not value:
        return "has no value; keep the example's value if you do not need it"
    if name.endswith("-password"):
        if re.search(r"""['"\\]""", value):
            return "contains a quote or a backslash; write the password without them"
    elif name.endswith(("-address", "gateway")):
        try:
            ipaddress.IPv4Address(value)
        except ValueError:
            return f"is '{value}'; write one IPv4 address, without a prefix length"
    elif name == "prefix-length":
        if not value.isdecimal() or int(value) > 32:
            return f"is '{value}'; write a number, such as 24"
    elif name == "kopano-services":
        if not re.fullmatch(r"[a-z ]+", value):
            return f"is '{value}'; separate the names by spaces, and leave out 'kopano-'"
    elif not re.fullmatch(r"[\w.:/@+-]+", value):
        return f"is '{value}'; write one word, without quotes or a comment"
    return ""


def find_replacements(values: dict[str, str], shipped: dict[str, str]) -> dict[str, str]:
    """Return the site's text for each text of the examples."""
    replacements = {}
    for name, value in values.items():
        for context in CONTEXTS.get(name, ("{}",)):
            replacements[context.format(shipped[name])] = context.format(value)
    return replacements


def adapt(text: str, replacements: dict[str, str]) -> str:
    """Replace whole words, in one pass, so that two values can change places."""
    if not replacements:
        return text
    alternatives = "|".join(map(re.escape, replacements))
    pattern = rf"(?<![A-Za-z0-9])(?:{alternatives})(?![A-Za-z0-9])"
    return re.sub(pattern, lambda match: replacements[match[0]], text)


def copy_examples(target: Path, replacements: dict[str, str]) -> None:
    """Write the copy. Only root can read it, because it has passwords."""
    target.mkdir(mode=0o700)
    for source in sorted(EXAMPLES.rglob("*")):
        name = source.relative_to(EXAMPLES)
        if not source.is_file() or "__pycache__" in name.parts or source.name == "values.conf":
            continue
        text = source.read_text("utf-8")
        if source.suffix not in (".py", ".md"):
            text = adapt(text, replacements)
        copy = target / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text(text, "utf-8")
        if text.startswith("#!"):
            copy.chmod(0o700)
    (target / "nodes/authkey").write_text(secrets.token_hex(AUTHKEY_BYTES))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("values", type=Path, help="your copy of values.conf")
    parser.add_argument("directory", type=Path, help="the new directory")
    options = parser.parse_args()
    if not (EXAMPLES / "values.conf").exists():
        sys.exit(f"{EXAMPLES} is a copy already; run the adapt.py that mailha has installed")
    if options.directory.exists():
        sys.exit(f"{options.directory} exists; remove it, or name another directory")
    shipped = read_values(EXAMPLES / "values.conf")
    values = read_values(options.values)
    for name, value in values.items():
        if mistake := find_mistake(name, value, shipped):
            sys.exit(f"{options.values}: {name} {mistake}")
    os.umask(0o077)
    copy_examples(options.directory, find_replacements(values, shipped))
    print(f"{options.directory} has the examples with your values, and a new key for Corosync.")


if __name__ == "__main__":
    try:
        main()
    except UnicodeDecodeError:
        sys.exit("the file with your values is not UTF-8; save it again as UTF-8")
    except OSError as error:
        sys.exit(f"{error.filename}: {error.strerror}")
